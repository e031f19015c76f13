"""Speed up the start of the Python processes that tests launch.

httpx imports its optional CLI if click and rich are installed, as they are for development. That
takes a sixth of the start-up time, and no test uses it.
"""

import sys


class HttpxCliImportBlocker:
    """A finder for ``sys.meta_path``."""

    @staticmethod
    def find_spec(name, *_):
        """Block the slow import of httpx's CLI, and leave other modules to the next finder."""
        if name == "httpx._main":
            raise ImportError(name)


sys.meta_path.insert(0, HttpxCliImportBlocker)
