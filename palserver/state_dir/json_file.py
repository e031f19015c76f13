"""Read and atomically write the small JSON files in the state directory."""

from __future__ import annotations

import json
import os
import secrets
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from palclient.platforms.file_in_use import rename_with_retries
from palclient.platforms.files import open_private
from palclient.text.source import read_limited

MAX_FILE_BYTES = 4 << 20


def read_json(path: Path, limit_bytes: int = MAX_FILE_BYTES) -> Any:
    """Parse a JSON file. Blocks. Raises OSError, or ValueError if it is corrupt or too large."""
    with path.open("rb") as file:
        content, _ = read_limited(file, limit_bytes)
    if len(content) > limit_bytes:
        raise ValueError("it is too large")
    try:
        return json.loads(content)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def write_json(path: Path, data: Mapping[str, object], *, flush: bool = True) -> None:
    """Atomically replace a JSON file with one that only its owner can read. Blocks.

    Without ``flush``, a power failure can leave the file empty. On OSError, the old file is intact.
    """
    temp_path = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    try:
        with open(temp_path, "x", encoding="ascii", opener=open_private) as file:
            file.write(json.dumps(data))  # Many times faster than json.dump.
            if flush:
                file.flush()
                os.fsync(file.fileno())
            if sys.platform != "win32" and os.geteuid() == 0:
                # Otherwise the service account could not read a file written by root.
                os.fchown(file.fileno(), path.parent.stat().st_uid, -1)
        rename_with_retries(os.replace, str(temp_path), str(path))
    except OSError:
        with suppress(OSError):
            temp_path.unlink()
        raise
