"""Entry point of the bundled ``palserver`` executable."""

import sys

from palserver.__main__ import main

sys.exit(main())
