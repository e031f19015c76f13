"""The state directory, with a server's seats, history and log. Read access grants admin rights."""

from __future__ import annotations

import errno
import os
import shutil
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from palclient.errors import ConfigError, explain
from palclient.platforms.directories import find_state_directory
from palclient.platforms.files import make_private, make_private_directory, open_private, try_lock
from palclient.platforms.ownership import explain_unwritable, get_current_account
from palserver.model.alerts import Alert
from palserver.state_dir import admin_channel

SERVICE_STATE_DIR = (
    Path(os.environ.get("PROGRAMDATA", r"C:\ProgramData"), "palserver", "palserver")
    if os.name == "nt"
    else Path("/var/lib/palserver")
)
"""The state directory of a service that runs under a dedicated account."""

_STATE_DIR_ADVICE = "Set --state-dir to a directory that is on a local disk and owned by this user."
DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
_MIN_FREE_BYTES = 256 * 1024  # Roughly what a server writes when it opens its databases.


def default_state_dir() -> Path:
    """Return the user's state directory, or the service's if only that one exists."""
    user_dir = find_state_directory("palserver")
    return (
        SERVICE_STATE_DIR
        if not user_dir.exists() and os.access(SERVICE_STATE_DIR, os.R_OK)
        else user_dir
    )


def last_used_state_dir() -> Path:
    """Return the user's or the service's state directory, whichever is in use or was used last."""

    def recency(state_dir: Path) -> tuple[bool, float]:
        # The admin file exists while a server runs. Creating and deleting it updates the mtime.
        return (state_dir / admin_channel.ADMIN_FILE).exists(), state_dir.stat().st_mtime

    default = default_state_dir()
    readable = [path for path in (default, SERVICE_STATE_DIR) if os.access(path, os.R_OK | os.X_OK)]
    return max(readable, key=recency, default=default)


def is_unused(state_dir: Path) -> bool:
    """Return whether it is certain that no server has ever used this directory."""
    try:
        (state_dir / "lock").stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def is_first_start(state_dir: Path) -> bool:
    """Return whether no server has stored anything here. A restored backup may have no lock."""
    return is_unused(state_dir) and not any(state_dir.glob("*.db"))


def check_state_dir_writable(state_dir: Path) -> list[Alert]:
    """Warn if this account could not start a server in ``state_dir``. Leaves no files behind."""
    if alerts := check_free_space(state_dir):
        return alerts
    try:
        _test_write_access(state_dir)
    except OSError as error:
        text = (
            f"The server would fail to start because the account {get_current_account()} cannot"
            f" create or write to the state directory {state_dir}: {explain(error)}. Correct"
            " --state-dir, or create the directory and make the server's account its owner."
        )
        return [Alert(kind="files", text=text)]
    return []


def check_free_space(state_dir: Path) -> list[Alert]:
    """Warn if the disk of ``state_dir`` is full, or this account has used up its quota."""
    try:
        _test_free_space(_find_nearest_existing(state_dir))
    except OSError as error:
        if error.errno in DISK_FULL_ERRNOS:
            text = (
                f"The server could not store seats because the disk of the state directory"
                f" {state_dir} is full: {explain(error)}. Free some space before you start it."
            )
            return [Alert(kind="files", text=text)]
    return []


def _test_free_space(directory: Path) -> None:
    """Raise OSError unless data can be written to ``directory``."""
    # A write alone would succeed for root, which may use blocks that the server's account cannot.
    usage = shutil.disk_usage(directory)
    if usage.total and usage.free < _MIN_FREE_BYTES:  # Some file systems report no sizes.
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    status = directory.stat()
    path = directory / f".palserver-{uuid.uuid4().hex}"
    try:
        path.write_bytes(os.urandom(_MIN_FREE_BYTES))
    finally:
        with suppress(OSError):
            path.unlink()
            # `last_used_state_dir` relies on the modification time.
            os.utime(directory, ns=(status.st_atime_ns, status.st_mtime_ns))


def _find_nearest_existing(state_dir: Path) -> Path:
    """Return ``state_dir``, or else its nearest existing ancestor. Raises OSError."""
    for path in (state_dir, *state_dir.parents):
        try:
            path.lstat()
        except FileNotFoundError:
            if path == path.parent:  # The Windows drive does not exist.
                raise
        else:
            break
    return path


def _test_write_access(state_dir: Path) -> None:
    """Raise OSError unless ``state_dir``, or else its nearest existing ancestor, is writable."""
    path = _find_nearest_existing(state_dir)
    if path == state_dir and not is_unused(state_dir):
        # Open an existing file, to preserve the directory mtime that `last_used_state_dir` uses.
        (state_dir / "lock").open("ab").close()
    else:
        # os.access is unreliable: it ignores ACLs, and always succeeds for root.
        test_dir = path / f".palserver-{uuid.uuid4().hex}"
        test_dir.mkdir()
        test_dir.rmdir()


def create_state_dir(state_dir: Path) -> None:
    """Create a private directory. Raises OSError, or ConfigError if another user owns it."""
    if sys.platform == "win32":
        from palserver.state_dir.windows_owner import secure_ownership

        secure_ownership(state_dir, SERVICE_STATE_DIR.parent)
    make_private_directory(state_dir)


@contextmanager
def lock_state_dir(state_dir: Path) -> Iterator[None]:
    """Create the state directory if necessary, and lock it exclusively. Raises ConfigError.

    Two servers sharing a directory would overwrite each other's seats.
    """
    try:
        create_state_dir(state_dir)
        # A non-empty directory may be shared, so keep its permissions. Our files stay private.
        if not any(state_dir.iterdir()) and os.access(state_dir, os.W_OK):
            # Only the owner may do this, and a container's volume often belongs to root.
            with suppress(PermissionError):
                make_private(state_dir)
        lock = open(state_dir / "lock", "ab", opener=open_private)  # noqa: SIM115
    except OSError as error:
        raise ConfigError(
            f"Cannot use the state directory {state_dir}: {error.strerror or error}.",
            advice=f"{explain_unwritable(state_dir, 'lock')} {_STATE_DIR_ADVICE}".strip(),
        ) from error
    with lock:
        is_locked = try_lock(lock)
        if is_locked is None:
            advice = "Specify a directory on a local disk with --state-dir DIR."
            raise ConfigError(f"Files in {state_dir} cannot be locked.", advice=advice)
        if not is_locked:
            raise ConfigError(
                f"Another palserver is already running with the state directory {state_dir}.",
                advice="Stop it first. To serve a second license, use a separate --state-dir.",
            )
        yield
