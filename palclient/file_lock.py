"""Lock a file against other processes."""

from __future__ import annotations

import errno
import sys
from typing import BinaryIO


def try_lock(file: BinaryIO) -> bool | None:
    """Lock a file until it is closed; the system unlocks it when the process ends.

    Returns:
        Whether it is locked now; False if another process has locked it, None if the file system
        has no locks.
    """
    try:
        if sys.platform == "win32":
            import msvcrt

            at = file.tell()
            # Others may read the file: the locked byte is far behind its end.
            file.seek(1 << 40)
            try:
                msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
            finally:
                file.seek(at)
        else:
            import fcntl

            fcntl.flock(file.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return False if error.errno in {errno.EACCES, errno.EAGAIN, errno.EDEADLK} else None
    return True
