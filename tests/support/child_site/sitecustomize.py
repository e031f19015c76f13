"""Python runs this at the start of each program that a test gives ``clean_environment``.

httpx imports its command line if click and rich are installed, as they are for development. That
is a sixth of the start of a program, and no test uses it. httpx works without it.
"""

import sys


class WithoutCommandLine:
    """An entry of ``sys.meta_path``."""

    @staticmethod
    def find_spec(name, *_):
        """Refuse that one module, and leave all others to the next entry."""
        if name == "httpx._main":
            raise ImportError(name)


sys.meta_path.insert(0, WithoutCommandLine)
