"""Keep the copies that a pass makes from taking the disk space that seats need."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path

from palserver.events.file import RESERVE_BYTES


def require_free_space(path: Path, copy_bytes: int) -> None:
    """Raise OSError unless the disk of the file ``path`` can take a copy and keep its reserve."""
    disk = shutil.disk_usage(path.resolve().parent)
    required_bytes = copy_bytes + min(RESERVE_BYTES, disk.total // 10)
    if disk.free < required_bytes:
        raise OSError(
            errno.ENOSPC, f"its disk needs {(required_bytes >> 20) + 1} MiB of free space"
        )
