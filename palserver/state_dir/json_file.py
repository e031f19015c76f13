"""Read and write the small JSON files of the state folder. A reader never sees half of one."""

from __future__ import annotations

import json
import os
import secrets
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from palclient.file_in_use import rename_with_retries
from palclient.platforms.files import open_private
from palclient.text.source import read_limited

MAX_FILE_BYTES = 4 << 20


def read_json(path: Path) -> Any:
    """Return the content of a file. Blocks. Raises OSError, and ValueError for any damage."""
    with path.open("rb") as file:
        content, _ = read_limited(file, MAX_FILE_BYTES)
    if len(content) > MAX_FILE_BYTES:
        raise ValueError("it is too large")
    try:
        return json.loads(content)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def write_json(path: Path, members: Mapping[str, object], *, flush: bool = True) -> None:
    """Replace a file in one step with one that only its owner can read. Blocks.

    Unless it ``flushes``, a power cut can leave the file empty. Raises OSError, and the old file
    then stays as it was.
    """
    new = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    try:
        with open(new, "x", encoding="ascii", opener=open_private) as file:
            json.dump(members, file)
            if flush:
                file.flush()
                os.fsync(file.fileno())
            if sys.platform != "win32" and os.geteuid() == 0:
                # A service with an account of its own could not read a file that root has written.
                os.fchown(file.fileno(), path.parent.stat().st_uid, -1)
        rename_with_retries(os.replace, str(new), str(path))
    except OSError:
        with suppress(OSError):
            new.unlink()
        raise
