"""Record when a node-locked license was first and last used, in the user's state directory."""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from palclient.core.lease_timing import MAX_TIMESTAMP
from palclient.errors import ConfigError, explain
from palclient.platforms.atomic_write import create_file, replace_file
from palclient.platforms.directories import find_state_directory
from palclient.platforms.file_in_use import open_with_retries
from palclient.platforms.files import make_private_directory

FORMAT = 1
_MAX_FILE_BYTES = 4096


class LicenseUsageRecord:
    """The stored times at which a node-locked license or trial was first and last used.

    ``first_used_at`` and ``last_used_at`` are Unix timestamps, or None if no use is known. They are
    stored redundantly in one or more files in the state directory. Corrupt files are ignored.

    Args:
        names: Identifiers of the license. Each gets its own file.
        trial: For a trial, an identifier that does not include the publisher's key. It gets an
            additional file, so that rotating the key does not restart the trial.
        since: The earliest plausible first use. A file with an earlier time was written while the
            clock was wrong, and is ignored.
    """

    def __init__(self, *names: str, trial: str = "", since: float = 0.0) -> None:
        self._filenames = [_make_filename(name) for name in names]
        if trial:
            self._filenames.append(f"trials/{_make_filename(trial)}")
        self._since = since
        self.first_used_at: float | None = None
        self.last_used_at: float | None = None

    def read(self) -> dict[Path, tuple[float, float] | None]:
        """Load the earliest first use and the latest last use from all copies of the record.

        Returns the two times in each file, or None for a missing or corrupt file. Raises
        ConfigError if a file cannot be read or was written by a newer version of palclient.
        """
        directory = find_state_directory("palclient") / "local"
        paths = [directory / filename for filename in self._filenames]
        times_by_path = {path: _read_times(path, self._since) for path in paths}
        valid_times = [times for times in times_by_path.values() if times]
        if valid_times:
            self.first_used_at = min(first_use for first_use, _ in valid_times)
            self.last_used_at = max(last_use for _, last_use in valid_times)
        return times_by_path

    def record_use(self, timestamp: float) -> None:
        """Store ``timestamp`` as the last use, unless a later one is stored. Raises ConfigError.

        If the license has never been used, it also becomes the first use.
        """
        times_by_path = self.read()
        first_used_at = timestamp if self.first_used_at is None else self.first_used_at
        last_used_at = max(timestamp, self.last_used_at or 0.0)
        for path, times in times_by_path.items():
            if times != (first_used_at, last_used_at):
                _write_times(path, first_used_at, last_used_at)
        self.first_used_at = first_used_at
        self.last_used_at = last_used_at


def _make_filename(name: str) -> str:
    return f"{sha256(name.encode()).hexdigest()[:32]}.json"


def _read_times(path: Path, min_timestamp: float) -> tuple[float, float] | None:
    """Read a license's first and last use times from a JSON file.

    Returns None if the file is missing, corrupt or has implausible times. Raises ConfigError if it
    cannot be read or has a newer format.
    """
    try:
        with open_with_retries(str(path)) as file:
            content = file.read(_MAX_FILE_BYTES)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {explain(error)}") from error
    try:
        data = json.loads(content)
        format_version = int(data["palclient_use"])
        if format_version <= FORMAT:
            first_used_at = data["first_at"]
            last_used_at = data["used_at"]
            is_plausible = min_timestamp <= first_used_at <= last_used_at <= MAX_TIMESTAMP
            return (first_used_at, last_used_at) if is_plausible else None
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return None
    raise ConfigError(f"a newer version of palclient wrote {path}")


def _write_times(path: Path, first_used_at: float, last_used_at: float) -> None:
    """Atomically write the times of first and last use. Raises ConfigError."""
    data = {"palclient_use": FORMAT, "first_at": first_used_at, "used_at": last_used_at}
    try:
        make_private_directory(path.parent)
        # Another process may create the file at the same time.
        with suppress(FileExistsError):
            write_file = replace_file if path.exists() else create_file
            write_file(str(path), json.dumps(data).encode())
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {explain(error)}") from error
