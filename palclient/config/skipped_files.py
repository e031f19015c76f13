"""Detect a user's INI file that is damaged or inaccessible, and warn that it is skipped."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from palclient.errors import IniError
from palclient.formats.ini import read_ini_bytes
from palclient.formats.ini_corruption import is_zero_filled
from palclient.messages import logs

# The latest warning about each skipped file, so that periodic reloads do not flood the log.
_last_warnings: dict[str, str] = {}


def explain_unusable(path: str) -> str:
    """Return why the user's INI file must be skipped, or "" if there is no reason to. Blocks.

    A file that exists but is unreadable is not skipped, because it might specify other servers or
    require TLS.
    """
    try:
        os.lstat(path)
    except PermissionError:
        return f"The directory {Path(path).parent} is not accessible"
    except (OSError, ValueError):
        pass
    else:
        if read_if_zero_filled(path):
            return f"The file {path} is damaged (filled with NUL bytes)"
    # The file is no longer skipped, so warn again if the problem returns.
    _last_warnings.pop(path, None)
    return ""


def read_if_zero_filled(path: str) -> bytes | None:
    """Return the content of a file that a crash has filled with NUL bytes; else None. Blocks."""
    with suppress(IniError):
        if is_zero_filled(raw := read_ini_bytes(path)):
            return raw
    return None


def warn_about_skipped_file(path: str, message: str) -> None:
    """Warn about a skipped file, unless the message is the same as last time."""
    if _last_warnings.get(path) != message:
        _last_warnings[path] = message
        logs.warn_visibly(message, "%s", message)
