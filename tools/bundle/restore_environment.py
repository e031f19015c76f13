"""A PyInstaller runtime hook that lets child processes load the system's libraries.

PyInstaller adds the bundle to LD_LIBRARY_PATH, which this process has already read. If they
inherited it, ``systemctl`` or a ``palclient exec`` command would load the bundle's OpenSSL.
"""

import os
import sys

if sys.platform == "linux":
    os.environ.pop("LD_LIBRARY_PATH", None)
    if "LD_LIBRARY_PATH_ORIG" in os.environ:
        os.environ["LD_LIBRARY_PATH"] = os.environ.pop("LD_LIBRARY_PATH_ORIG")
    # A bundled executable that inherited these variables would not set the library path again.
    for name in [key for key in os.environ if key.startswith("_PYI_")]:
        del os.environ[name]
