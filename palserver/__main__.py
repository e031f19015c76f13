"""The entry point for ``palserver`` and ``python -m palserver``."""

import sys

from palserver.cli import main

__all__ = ["main"]

if __name__ == "__main__":
    sys.exit(main())
