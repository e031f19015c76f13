"""``palserver`` and ``python -m palserver``: the command line."""

import sys

from palserver.cli import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
