"""Run the palclient command. The first release has no ``python -m palclient``."""

import sys

from palclient.cli import main

sys.exit(main())
