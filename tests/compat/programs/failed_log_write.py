"""Write ``debug.log`` in the given directory, with one write that fails in between."""

import sys
import time
from pathlib import Path
from unittest.mock import patch

from palserver.state_dir.debug_log import DebugLog

with (
    patch("time.time", return_value=time.time()),  # A new hour would add a TIMESTAMP line.
    DebugLog(Path(sys.argv[1]), "acme").installed() as debug_log,
):
    debug_log.write(["before"])
    with patch.object(debug_log.stream, "write", side_effect=OSError):
        debug_log.write(["lost"])
    debug_log.write(["after"])
