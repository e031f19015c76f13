"""Explain why a server cannot write to its directory, for example after a restore by root."""

from __future__ import annotations

import getpass
import os
import sys
from contextlib import suppress
from pathlib import Path

from palclient.platforms.cifs import is_on_cifs


def explain_unwritable(directory: Path, pattern: str = "*") -> str:
    """Return the cause and fix if a directory or its files are not writable, otherwise ""."""
    if is_on_cifs(directory):
        return (
            "The server cannot lock its databases on an SMB share. Keep the state directory on a"
            " local disk."
        )
    with suppress(OSError):
        for path in (directory, *sorted(directory.glob(pattern))):
            if path.exists() and not os.access(path, os.R_OK | os.W_OK):
                return _describe_permission_problem(path, directory)
    return ""


def get_current_account() -> str:
    """Return the name of the account that this process runs as."""
    if sys.platform != "win32":
        return _get_user_name(os.geteuid())
    with suppress(OSError, ImportError):  # No environment variable contains the user name.
        return getpass.getuser()
    return "unknown"


def _describe_permission_problem(path: Path, directory: Path) -> str:
    if sys.platform != "win32" and (owner_uid := path.stat().st_uid) != os.geteuid():
        server_user = _get_user_name(os.geteuid())
        return (
            f"{path} belongs to {_get_user_name(owner_uid)}, but the server runs as {server_user}."
            f" As root, run: chown -R {server_user} {directory}"
        )
    return f"The server's account cannot write to {path}. Correct its permissions."


def _get_user_name(uid: int) -> str:
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):
            return pwd.getpwuid(uid).pw_name
    return str(uid)
