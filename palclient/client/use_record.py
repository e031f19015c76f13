"""The record of when a local license was first and last used, in the user's state directory."""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import sha256

from palclient.atomic_write import create_file, replace_file
from palclient.core.borrowing import LATEST_S
from palclient.errors import ConfigError, explain
from palclient.file_in_use import open_when_free
from palclient.folders import find_state_directory
from palclient.platforms.files import make_private_directory

FORMAT = 1
_READ_BYTES = 4096


class UseRecord:
    """One file. Times are seconds since 1970, and None before the first use.

    A damaged record counts as none, since a user can delete it anyway.
    """

    def __init__(self, name: str) -> None:
        self._file = f"{sha256(name.encode()).hexdigest()[:32]}.json"
        self.first_at: float | None = None
        self.used_at: float | None = None

    def read(self) -> None:
        """Read the file, if there is one. Raises ConfigError for one that must not be replaced."""
        path = find_state_directory("palclient") / "local" / self._file
        try:
            with open_when_free(str(path)) as file:
                content = file.read(_READ_BYTES)
        except FileNotFoundError:
            return
        except OSError as error:
            raise ConfigError(f"{path} cannot be read: {explain(error)}") from error
        version = FORMAT
        with suppress(ValueError, TypeError, KeyError, OverflowError, RecursionError):
            members = json.loads(content)
            version = int(members["palclient_use"])
            if 0 <= members["first_at"] <= members["used_at"] <= LATEST_S:
                self.first_at, self.used_at = members["first_at"], members["used_at"]
        if version > FORMAT:
            raise ConfigError(f"a newer version of palclient wrote {path}")

    def note(self, at: float) -> None:
        """Record a use; the latest time never goes back. Raises ConfigError."""
        self.read()
        first_at = at if self.first_at is None else self.first_at
        used_at = max(at, self.used_at or 0.0)
        if (first_at, used_at) == (self.first_at, self.used_at):
            return
        path = find_state_directory("palclient") / "local" / self._file
        members = {"palclient_use": FORMAT, "first_at": first_at, "used_at": used_at}
        try:
            make_private_directory(path.parent)
            # Another program may begin at the same moment.
            with suppress(FileExistsError):
                write = replace_file if path.exists() else create_file
                write(str(path), json.dumps(members).encode())
        except OSError as error:
            raise ConfigError(f"{path} cannot be written: {explain(error)}") from error
        self.first_at, self.used_at = first_at, used_at
