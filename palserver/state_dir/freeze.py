"""Keep a frozen file system from blocking more than the thread that writes to it.

A stall can still cost leases. The server blocks if it must update one of its JSON files, as on a
``reread`` of changed files, or when its findings about the configuration or previous servers
change. A logged-in console can block it if even reading hangs. On older kernels, such as Linux 6.1,
it can block if the file system is frozen in the middle of a database write. An application that
borrows or returns a seat before the server has noticed the stall can lose that lease, and a return
can hold up the renewal of its other leases.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path


def wait_until_thawed(database: Path) -> None:
    """Block while a database's file system is frozen, as for a snapshot. Call this before a write.

    SQLite would otherwise block in a page fault on its memory-mapped index. Older kernels, such as
    Linux 6.1, lock the process's address space during that fault, so the event loop would stop as
    soon as it allocates memory. Setting the file's time also waits for the thaw, without that lock.
    """
    if sys.platform == "linux":
        with suppress(OSError):  # The write reports any error.
            os.utime(database)
