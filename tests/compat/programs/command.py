"""The command line; 87c3004 has no ``python -m palclient``."""

import sys

from palclient.cli import main

sys.exit(main())
