"""The record of when a local license was first and last used, in the user's state directory."""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from palclient.atomic_write import create_file, replace_file
from palclient.core.borrowing import LATEST_S
from palclient.errors import ConfigError, explain
from palclient.file_in_use import open_when_free
from palclient.folders import find_state_directory
from palclient.platforms.files import make_private_directory

FORMAT = 1
_READ_BYTES = 4096


class FirstAndLastUse:
    """When one local license or trial was first and last used, in seconds since 1970, or None.

    The times are stored in one file for each of ``names``. A trial has one name for each publisher
    key, as releases up to 0.3.0 expect, and also the name ``trial``, so that a new key does not
    restart it. A file is ignored if its first use is before ``since``, or if it is damaged: a user
    could delete it anyway.
    """

    def __init__(self, *names: str, trial: str = "", since: float = 0.0) -> None:
        self._files = [_name_file(name) for name in names]
        if trial:
            self._files.append(f"trials/{_name_file(trial)}")
        self._since = since
        self.first_at: float | None = None
        self.used_at: float | None = None

    def read(self) -> dict[Path, tuple[float, float] | None]:
        """Set ``first_at`` and ``used_at`` from the files; return these two times for each file.

        Raises ConfigError if a file cannot be read, or was written by a newer palclient.
        """
        folder = find_state_directory("palclient") / "local"
        stored = {folder / name: _read_times(folder / name, self._since) for name in self._files}
        if times := [each for each in stored.values() if each]:
            self.first_at = min(first_at for first_at, _ in times)
            self.used_at = max(used_at for _, used_at in times)
        return stored

    def note(self, at: float) -> None:
        """Record a use; the latest time never goes back. Raises ConfigError."""
        stored = self.read()
        first_at = at if self.first_at is None else self.first_at
        used_at = max(at, self.used_at or 0.0)
        for path, times in stored.items():
            if times != (first_at, used_at):
                _write_times(path, first_at, used_at)
        self.first_at, self.used_at = first_at, used_at


def _name_file(name: str) -> str:
    return f"{sha256(name.encode()).hexdigest()[:32]}.json"


def _read_times(path: Path, since: float) -> tuple[float, float] | None:
    try:
        with open_when_free(str(path)) as file:
            content = file.read(_READ_BYTES)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {explain(error)}") from error
    try:
        members = json.loads(content)
        if int(members["palclient_use"]) <= FORMAT:
            times = members["first_at"], members["used_at"]
            return times if since <= times[0] <= times[1] <= LATEST_S else None
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return None
    raise ConfigError(f"a newer version of palclient wrote {path}")


def _write_times(path: Path, first_at: float, used_at: float) -> None:
    members = {"palclient_use": FORMAT, "first_at": first_at, "used_at": used_at}
    try:
        make_private_directory(path.parent)
        # Another program may begin at the same moment.
        with suppress(FileExistsError):
            write = replace_file if path.exists() else create_file
            write(str(path), json.dumps(members).encode())
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {explain(error)}") from error
