"""The folder with a server's seats, history and log. Whoever can read it is the administrator."""

from __future__ import annotations

import os
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from palclient.directories import find_state_directory
from palclient.errors import ConfigError, explain
from palclient.platforms.files import make_private, make_private_directory, open_private, try_lock
from palclient.platforms.ownership import explain_unwritable, get_current_account
from palserver.model.alerts import Alert
from palserver.state_dir import admin_channel

SERVICE_STATE_DIR = (
    Path(os.environ.get("PROGRAMDATA", r"C:\ProgramData"), "palserver", "palserver")
    if os.name == "nt"
    else Path("/var/lib/palserver")
)
"""The state folder of a service that has an account of its own."""

_OTHER_FOLDER = "The folder of --state-dir must be on a local disk, and belong to this user."


def default_state_dir() -> Path:
    """Return this user's state folder, or that of the service if only this exists."""
    own = find_state_directory("palserver")
    return SERVICE_STATE_DIR if not own.exists() and os.access(SERVICE_STATE_DIR, os.R_OK) else own


def last_used_state_dir() -> Path:
    """Return this user's folder or that of the service: where a server runs, or last ran."""

    def use(folder: Path) -> tuple[bool, float]:
        # A start and a stop both change the folder's time.
        return (folder / admin_channel.ADMIN_FILE).exists(), folder.stat().st_mtime

    own = default_state_dir()
    readable = [each for each in (own, SERVICE_STATE_DIR) if os.access(each, os.R_OK | os.X_OK)]
    return max(readable, key=use, default=own)


def is_unused(folder: Path) -> bool:
    """Return whether it is certain that no server has ever started with this folder."""
    try:
        (folder / "lock").stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def check_state_dir_writable(folder: Path) -> list[Alert]:
    """Warn if this account could not start a server with this folder. Leaves nothing behind."""
    try:
        _try_folder(folder)
    except OSError as error:
        text = (
            f"The next start would fail: the account {get_current_account()} cannot make or write"
            f" the state folder {folder}: {explain(error)}. Correct --state-dir, or create the"
            " folder and give it to the server's account."
        )
        return [Alert(kind="files", text=text)]
    return []


def _try_folder(folder: Path) -> None:
    for path in (folder, *folder.parents):
        try:
            path.lstat()
        except FileNotFoundError:
            if path == path.parent:  # a drive that Windows lacks
                raise
        else:
            break
    if path == folder and not is_unused(folder):
        # A trial would change the folder's time, by which `last_used_state_dir` chooses.
        (folder / "lock").open("ab").close()
    else:
        # Only a trial is reliable: os.access knows no access lists, and lets root write anywhere.
        trial = path / f".palserver-{uuid.uuid4().hex}"
        trial.mkdir()
        trial.rmdir()


def create_state_dir(folder: Path) -> None:
    """Create a missing folder as private. Raises OSError, or ConfigError for a foreign one."""
    if sys.platform == "win32":
        from palserver.state_dir.windows_owner import secure_ownership

        secure_ownership(folder, SERVICE_STATE_DIR.parent)
    make_private_directory(folder)


@contextmanager
def lock_state_dir(folder: Path) -> Iterator[None]:
    """Create the folder if it is missing, and keep other servers out. Raises ConfigError.

    Two servers with one folder would overwrite each other's seats.
    """
    try:
        create_state_dir(folder)
        # A folder that has other uses keeps its permissions. Each file of the server is private.
        if not any(folder.iterdir()) and os.access(folder, os.W_OK):
            make_private(folder)
        lock = open(folder / "lock", "ab", opener=open_private)  # noqa: SIM115
    except OSError as error:
        raise ConfigError(
            f"Cannot use the state folder {folder}: {error.strerror or error}.",
            advice=f"{explain_unwritable(folder, 'lock')} {_OTHER_FOLDER}".strip(),
        ) from error
    with lock:
        is_locked = try_lock(lock)
        if is_locked is None:
            advice = "Name a folder on a local disk: --state-dir DIR"
            raise ConfigError(f"Files in {folder} cannot be locked.", advice=advice)
        if not is_locked:
            raise ConfigError(
                f"Another palserver is already running with the state folder {folder}.",
                advice="Stop it first. A server for another license needs its own --state-dir.",
            )
        yield
