"""The journal of a triad: what happened, in order.

Each process writes its own file, one line at a time. The files are merged by the common clock.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from fakeserver.model.config import DEFAULT_VENDOR
from fakeserver.runtime.clock import wall_s
from palserver.model.json_fields import to_json
from palserver.model.problems import format_utc_seconds
from palserver.model.timing import NEVER

DEBUG_LOG_FILE = "debug.log"
REPORT_LOG_FILE = "report.jsonl"
JOURNAL_FILE = "journal.jsonl"

# After this much silence, the debug log repeats the date.
TIMESTAMP_INTERVAL_S = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """An event on the node with role ``node``. ``at_s`` uses ``fakeserver.runtime.clock``."""

    at_s: float
    node: str
    name: str
    facts: Mapping[str, object] = field(default_factory=dict)

    def __str__(self) -> str:
        facts = " ".join(f"{name}={value}" for name, value in self.facts.items())
        return f"{self.at_s:.6f} {self.node:9} {self.name} {facts}".rstrip()


@dataclass(frozen=True, slots=True, kw_only=True)
class Journal:
    """A triad's journal entries, in order. ``str()`` gives one line per entry."""

    entries: tuple[Entry, ...]

    def __iter__(self) -> Iterator[Entry]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    def named(self, name: str) -> tuple[Entry, ...]:
        """Return the entries with this name, in order."""
        return tuple(entry for entry in self.entries if entry.name == name)

    def __str__(self) -> str:
        return "\n".join(map(str, self.entries))


class NodeLogWriter:
    """Writes the debug log (T14), report log and journal of one node.

    The lines of both logs are written by ``flush``, an entry of the journal at once.
    ``wall_s`` returns the date, in seconds since 1970; the common clock is an argument.
    ``daemon`` is the vendor daemon that the lines of the debug log name.
    """

    def __init__(
        self, folder: Path, *, wall_s: Callable[[], float] = wall_s, daemon: str = DEFAULT_VENDOR
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        # All three stay open until ``close``.
        self._log = open(folder / DEBUG_LOG_FILE, "ab", buffering=0)  # noqa: SIM115
        self._report = open(folder / REPORT_LOG_FILE, "ab", buffering=0)  # noqa: SIM115
        self._journal = open(folder / JOURNAL_FILE, "ab", buffering=0)  # noqa: SIM115
        self._wall_s, self._daemon = wall_s, daemon
        # The time of the last line of the debug log.
        self._logged_s, self._day, self._time = 0, "", ""
        self._date_due_s = NEVER
        self._log_lines: list[str] = []
        self._report_lines: list[str] = []

    def debug(self, text: str) -> None:
        """Add a line to the debug log: local time, vendor daemon, text.

        The date is in a TIMESTAMP line before the first line, at midnight, and after each hour
        without any.
        """
        second = int(self._wall_s())
        if second != self._logged_s:
            self._set_time(second)
        self._log_lines.append(f"{self._time} ({self._daemon}) {text}\n")

    def is_timestamp_due(self) -> bool:
        """Whether the debug log needs the date before its next line. Returns True only once."""
        is_due = self._wall_s() >= self._date_due_s
        if is_due:
            self._date_due_s = NEVER
        return is_due

    def add_timestamp(self) -> None:
        """Add a line with the date to the debug log."""
        self._day = ""
        self._set_time(int(self._wall_s()))

    def _set_time(self, second: int) -> None:
        """Set the time of the next lines, and add the date if they need it."""
        at = datetime.fromtimestamp(second, UTC).astimezone()
        day, self._time = f"{at.month}/{at.day}/{at.year}", f"{at:%H:%M:%S}"
        if day != self._day or second - self._logged_s > TIMESTAMP_INTERVAL_S:
            self._log_lines.append(f"{self._time} ({self._daemon}) TIMESTAMP {day}\n")
        self._logged_s, self._day = second, day
        tomorrow = at.replace(hour=0, minute=0, second=0, tzinfo=None) + timedelta(days=1)
        self._date_due_s = min(tomorrow.timestamp(), second + TIMESTAMP_INTERVAL_S)

    def report(self, members: Mapping[str, object], at_s: float) -> None:
        """Add a JSON object to the report log, with date and time (RFC 3339, UTC) first."""
        dated = {"at": self._date(), "at_s": round(at_s * 1e6) / 1e6, **members}
        self._report_lines.append(f"{to_json(dated, spaced=True)}\n")

    def flush(self) -> None:
        """Write the new lines of both logs, those of each log in one piece."""
        if self._log_lines:
            lines, self._log_lines = self._log_lines, []
            self._log.write("".join(lines).encode())
        if self._report_lines:
            lines, self._report_lines = self._report_lines, []
            self._report.write("".join(lines).encode())

    def write_journal(self, name: str, facts: Mapping[str, object], at_s: float) -> None:
        """Write an entry to the journal. Facts that JSON cannot encode are written as ``str``."""
        line = json.dumps({"at_s": round(at_s, 6), "name": name, "facts": facts}, default=str)
        self._journal.write(f"{line}\n".encode())

    def close(self) -> None:
        """Close the files."""
        self._log.close()
        self._report.close()
        self._journal.close()

    def _date(self) -> str:
        now = self._wall_s()
        second = int(now)
        return f"{format_utc_seconds(second)}.{int((now - second) * 1e6):06d}Z"


def read_entries(folder: Path, *, node: str) -> list[Entry]:
    """Return the entries that the ``NodeLogWriter`` of ``folder`` has written so far."""
    return [Entry(node=node, **json.loads(line)) for line in _whole_lines(folder / JOURNAL_FILE)]


def read_log_lines(folder: Path) -> tuple[str, ...]:
    """Return the lines of the debug log so far, without line ends."""
    return tuple(_whole_lines(folder / DEBUG_LOG_FILE))


def read_report(folder: Path) -> tuple[dict[str, Any], ...]:
    """Return the entries of the report log so far."""
    return tuple(json.loads(line) for line in _whole_lines(folder / REPORT_LOG_FILE))


def merge_journals(parts: Iterable[Iterable[Entry]]) -> Journal:
    """Merge journals by the common clock. Entries of the same time keep the order of ``parts``."""
    entries = [entry for part in parts for entry in part]
    return Journal(entries=tuple(sorted(entries, key=lambda entry: entry.at_s)))


def _whole_lines(path: Path) -> list[str]:
    """Return the complete lines of a file; none if it does not exist."""
    try:
        content = path.read_text(encoding="utf-8")
    except FileNotFoundError:
        return []
    return content.split("\n")[:-1]
