"""Run an installer's entry point."""

import sys

from palclient.installer import main

sys.exit(main(sys.argv[1:]))
