"""The files of borrowed seats, in the state directory of the user."""

from __future__ import annotations

import getpass
import os
import platform
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from palclient.core.borrowing import Owner, SeatFile, read_seat_file
from palclient.errors import ConfigError, explain
from palclient.formats.license.machine import read_uuid_ids
from palclient.platforms.files import try_lock
from palclient.redirect.atomic_write import create_file, discard, replace_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

# Our own limit: a real file has a few thousand bytes, mostly the license.
MAX_BYTES = 4 * 1024 * 1024
# Our own limit, far above real use; further files are ignored.
MAX_FILES = 1000


def get_directory() -> Path:
    """Return where the files are."""
    from platformdirs import user_state_path

    return user_state_path("palclient", appauthor=False) / "borrowed"


def get_owner() -> Owner:
    """Return this computer and this user."""
    user = str(os.getuid()) if sys.platform != "win32" else getpass.getuser().lower()
    return Owner(machine=_read_machine_id(), user=user)


def _read_machine_id() -> str:
    """Return the id of this computer: its machine id, or else its first network address."""
    if sys.platform == "win32":
        import winreg

        with (
            suppress(OSError),
            winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, r"SOFTWARE\Microsoft\Cryptography") as key,
        ):
            return str(winreg.QueryValueEx(key, "MachineGuid")[0])
    with suppress(OSError):
        found = Path("/etc/machine-id").read_text("ascii").strip()
        if found:
            return found
    return next((each.hostid.lower() for each in read_uuid_ids()), platform.node())


class StoredSeat:
    """The file of a borrowed seat. ``content`` is why it cannot be read, if it cannot."""

    def __init__(self, path: Path, content: SeatFile | str) -> None:
        self.path = path
        self.content = content
        self._lock: BinaryIO | None = None

    def write(self, content: SeatFile) -> None:
        """Write the file atomically. Raises ConfigError."""
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write = replace_file if self.path.exists() else create_file
            write(str(self.path), content.encode())
        except OSError as error:
            raise ConfigError(
                f"{self.path}: the borrowed seat cannot be written: {explain(error)}.",
                path=str(self.path),
                advice="Borrowing needs a directory that you can write to, with free space.",
            ) from error
        self.content = content

    def remove(self) -> None:
        """Remove the file, and release the seat."""
        self.release()
        discard(str(self.path))
        discard(str(self._lock_path))

    @property
    def _lock_path(self) -> Path:
        return self.path.with_suffix(".lock")

    def take(self) -> bool:
        """Take the seat for this process; return False if it is in use."""
        try:
            file = open(self._lock_path, "ab")  # noqa: SIM115 - open while the seat is used
        except OSError:
            # A directory that cannot be written cannot be locked either.
            return True
        if try_lock(file) is False:
            file.close()
            return False
        self._lock = file
        return True

    def release(self) -> None:
        """Unlock the seat for other programs."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None


def new_file(content: SeatFile) -> StoredSeat:
    """Write the file of a new seat. Raises ConfigError."""
    stored = StoredSeat(get_directory() / f"{content.id}.json", content)
    stored.write(content)
    return stored


def read_seats() -> Iterator[StoredSeat]:
    """Yield the borrowed seats of this user, by file name."""
    for path in sorted(get_directory().glob("*.json"))[:MAX_FILES]:
        try:
            with open(path, "rb") as file:
                content = file.read(MAX_BYTES + 1)
        except OSError as error:
            yield StoredSeat(path, f"it cannot be read: {error.strerror}")
            continue
        too_large = "it is too large"
        yield StoredSeat(path, too_large if len(content) > MAX_BYTES else read_seat_file(content))
