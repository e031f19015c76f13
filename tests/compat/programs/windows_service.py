"""Print the command of the Windows service for the flags in the arguments, on any system."""

import sys
from unittest.mock import Mock, patch

import platformdirs  # noqa: F401 - must be imported before sys.platform is patched

import palserver.cli

with (
    patch.object(sys, "platform", "win32"),
    patch.dict(sys.modules, {"palclient.platforms.windows": Mock()}),
):
    sys.exit(palserver.cli.main(["service", *sys.argv[1:]]))
