"""Entry point of the bundled ``palclient`` executable."""

import sys

from palclient.__main__ import main

sys.exit(main())
