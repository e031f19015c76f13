"""Notice a full disk before a checkout does, which on an idle server may take until morning."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from palclient.errors import explain
from palserver.model.alerts import Alert
from palserver.state_dir.directory import DISK_FULL_ERRNOS
from palserver.task_errors import TaskErrorLog

PROBE_INTERVAL_S = 5.0
RETRY_INTERVAL_S = 1.0
PROBE_BYTES = 64 * 1024

# Other errors, such as a shortage of file descriptors, do not affect the open databases.
_DISK_FAULT_ERRNOS = DISK_FULL_ERRNOS | {errno.EROFS, errno.EIO}


async def watch_disk(state_dir: Path, publish: Callable[[Sequence[Alert]], None]) -> None:
    """Test the disk periodically and publish the resulting alerts, until canceled."""

    async def probe_forever() -> None:
        while True:
            alerts = await asyncio.to_thread(probe_disk, state_dir)
            publish(alerts)
            await asyncio.sleep(RETRY_INTERVAL_S if alerts else PROBE_INTERVAL_S)

    await TaskErrorLog().keep_running("testing the disk", probe_forever)


def probe_disk(state_dir: Path) -> list[Alert]:
    """Return an alert if the disk of ``state_dir`` is full or rejects writes. Blocks."""
    try:
        _test_write(state_dir)
    except OSError as error:
        if error.errno in _DISK_FAULT_ERRNOS:
            state = "is full" if error.errno in DISK_FULL_ERRNOS else "rejects writes"
            text = (
                f"The server's disk {state} ({explain(error)}), so checkouts can fail at any time."
                " Free up disk space, or check the disk for errors."
            )
            return [Alert(kind="store", text=text)]
    return []


def _test_write(directory: Path) -> None:
    """Raise OSError unless this account can store more data. Free space would not show a quota."""
    if sys.platform == "win32":
        # There, `tempfile` retries almost forever if access is denied.
        if shutil.disk_usage(directory).free < PROBE_BYTES:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    else:
        # The file has no name, so a backup does not see it vanish, and a crash leaves nothing.
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(os.urandom(PROBE_BYTES))
