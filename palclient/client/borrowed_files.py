"""The files of borrowed seats, in the state directory of the user."""

from __future__ import annotations

import os
import platform
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from palclient.atomic_write import create_file, discard, replace_file
from palclient.core.borrowing import Owner, SeatFile, read_seat_file
from palclient.errors import ConfigError, explain
from palclient.file_in_use import open_when_free
from palclient.folders import find_borrowed_directory
from palclient.licenses.machine import read_uuid_ids
from palclient.platforms.files import make_private_directory, try_lock
from palclient.platforms.machine import read_machine_id, read_user_id

# Our own limit: a real file has a few thousand bytes, mostly the license.
MAX_BYTES = 4 * 1024 * 1024
# Our own limit, far above real use; further files are ignored.
MAX_FILES = 1000
GONE = "it was returned"


def get_directory() -> Path:
    """Return where the files are. Raises ConfigError."""
    return find_borrowed_directory()


def get_owner(seat: SeatFile | None = None) -> Owner:
    """Return this computer and this user; for a borrowed seat, by the id that it was bound to."""
    owner = Owner(machine=read_machine_id() or _read_address(), user=read_user_id())
    if seat is not None and seat.foreign(owner):
        # Version 0.1.0 found no machine id on macOS, nor with a 32-bit Python on Windows.
        former = Owner(machine=_read_address(), user=owner.user)
        if not seat.foreign(former):
            return former
    return owner


def _read_address() -> str:
    """Return the first network address of this computer, or else its name."""
    return next((each.hostid.lower() for each in read_uuid_ids()), platform.node())


class StoredSeat:
    """The file of a borrowed seat. ``content`` is why it cannot be read, if it cannot."""

    def __init__(self, path: Path, content: SeatFile | str) -> None:
        self.path = path
        self.content = content
        self._lock: BinaryIO | None = None

    @property
    def seat(self) -> SeatFile:
        """The content, which must be readable. Raises ConfigError."""
        if isinstance(self.content, str):
            raise ConfigError(f"{self.path}: {self.content}.", path=str(self.path))
        return self.content

    def write(self, content: SeatFile) -> None:
        """Write the file atomically. Raises ConfigError."""
        try:
            make_private_directory(self.path.parent)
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
        # Under the lock: whoever gets it next must find the file gone.
        discard(str(self.path))
        self.release()
        discard(str(self._lock_path))

    @property
    def _lock_path(self) -> Path:
        return self.path.with_suffix(".lock")

    def take(self) -> bool:
        """Take the seat for this process; return False if it is in use.

        ``content`` is read again, since the last holder of the lock may have returned the seat.
        """
        try:
            file = open(self._lock_path, "ab")  # noqa: SIM115 - open while the seat is used
        except OSError:
            # A directory that cannot be written cannot be locked either.
            self.content = _read_content(self.path)
            return True
        if try_lock(file) is False:
            file.close()
            return False
        self._lock = file
        self.content = _read_content(self.path)
        if self.content is GONE:
            self.remove()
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
    try:
        directory = get_directory()
    except ConfigError:
        return  # a user without a home cannot have borrowed
    for path in sorted(directory.glob("*.json"))[:MAX_FILES]:
        if (content := _read_content(path)) is not GONE:
            yield StoredSeat(path, content)


def _read_content(path: Path) -> SeatFile | str:
    try:
        with open_when_free(str(path)) as file:
            content = file.read(MAX_BYTES + 1)
    except OSError as error:
        return f"it cannot be read: {error.strerror}" if os.path.lexists(path) else GONE
    return "it is too large" if len(content) > MAX_BYTES else read_seat_file(content)
