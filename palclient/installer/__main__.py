"""``python -m palclient.installer``."""

import sys

from palclient.installer import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
