"""A node's log files, and the journal of events that tests inspect.

Each process appends to its own journal. The journals are merged using the shared monotonic clock.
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

# The debug log repeats the date after this long without output.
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
    """Writes a node's debug log (T14), report log and journal.

    Log lines are buffered until ``flush``, but journal entries are written immediately.
    """

    def __init__(
        self, state_dir: Path, *, wall_s: Callable[[], float] = wall_s, daemon: str = DEFAULT_VENDOR
    ) -> None:
        """Open the log files for appending. ``daemon`` is the name shown in debug log lines."""
        state_dir.mkdir(parents=True, exist_ok=True)
        # All three stay open until ``close``.
        self._debug_file = open(state_dir / DEBUG_LOG_FILE, "ab", buffering=0)  # noqa: SIM115
        self._report_file = open(state_dir / REPORT_LOG_FILE, "ab", buffering=0)  # noqa: SIM115
        self._journal_file = open(state_dir / JOURNAL_FILE, "ab", buffering=0)  # noqa: SIM115
        self._wall_s = wall_s
        self._daemon = daemon
        # The Unix time of the last debug line, and its cached formatting.
        self._last_line_s = 0
        self._date_text = ""
        self._time_text = ""
        self._timestamp_due_s = NEVER  # When to log the date again.
        self._debug_buffer: list[str] = []
        self._report_buffer: list[str] = []

    def debug(self, text: str) -> None:
        """Buffer a debug log line in FLEXnet's format: local time, daemon name and text.

        The date is logged in a separate TIMESTAMP line: first, at midnight, and after an idle hour.
        """
        second = int(self._wall_s())
        if second != self._last_line_s:
            self._set_time(second)
        self._debug_buffer.append(f"{self._time_text} ({self._daemon}) {text}\n")

    def is_timestamp_due(self) -> bool:
        """Whether a TIMESTAMP line is due. Returns True only once for each deadline."""
        is_due = self._wall_s() >= self._timestamp_due_s
        if is_due:
            self._timestamp_due_s = NEVER
        return is_due

    def add_timestamp(self) -> None:
        """Buffer a TIMESTAMP line with the current date."""
        self._date_text = ""
        self._set_time(int(self._wall_s()))

    def _set_time(self, second: int) -> None:
        """Cache the ``HH:MM:SS`` prefix of debug log lines for the Unix time ``second``.

        The prefix has no date, so log a TIMESTAMP line on a new day or after a long gap.
        """
        local_time = datetime.fromtimestamp(second, UTC).astimezone()
        date_text = f"{local_time.month}/{local_time.day}/{local_time.year}"
        self._time_text = f"{local_time:%H:%M:%S}"
        if date_text != self._date_text or second - self._last_line_s > TIMESTAMP_INTERVAL_S:
            self._debug_buffer.append(f"{self._time_text} ({self._daemon}) TIMESTAMP {date_text}\n")
        self._last_line_s = second
        self._date_text = date_text
        tomorrow = local_time.replace(hour=0, minute=0, second=0, tzinfo=None) + timedelta(days=1)
        self._timestamp_due_s = min(tomorrow.timestamp(), second + TIMESTAMP_INTERVAL_S)

    def report(self, fields: Mapping[str, object], at_s: float) -> None:
        """Buffer a JSON line for the report log, starting with an RFC 3339 timestamp in UTC."""
        record = {"at": self._format_utc_now(), "at_s": round(at_s * 1e6) / 1e6, **fields}
        self._report_buffer.append(f"{to_json(record, spaced=True)}\n")

    def flush(self) -> None:
        """Write the buffered lines, using one write per file."""
        if self._debug_buffer:
            lines, self._debug_buffer = self._debug_buffer, []
            self._debug_file.write("".join(lines).encode())
        if self._report_buffer:
            lines, self._report_buffer = self._report_buffer, []
            self._report_file.write("".join(lines).encode())

    def write_journal(self, name: str, facts: Mapping[str, object], at_s: float) -> None:
        """Write an entry to the journal. Facts that JSON cannot encode are written as ``str``."""
        line = json.dumps({"at_s": round(at_s, 6), "name": name, "facts": facts}, default=str)
        self._journal_file.write(f"{line}\n".encode())

    def close(self) -> None:
        """Close the files."""
        self._debug_file.close()
        self._report_file.close()
        self._journal_file.close()

    def _format_utc_now(self) -> str:
        now = self._wall_s()
        second = int(now)
        return f"{format_utc_seconds(second)}.{int((now - second) * 1e6):06d}Z"


def read_entries(state_dir: Path, *, node: str) -> list[Entry]:
    """Return the journal entries written to ``state_dir`` so far."""
    return [
        Entry(node=node, **json.loads(line))
        for line in _read_complete_lines(state_dir / JOURNAL_FILE)
    ]


def read_log_lines(state_dir: Path) -> tuple[str, ...]:
    """Return the debug log lines written so far, without newlines."""
    return tuple(_read_complete_lines(state_dir / DEBUG_LOG_FILE))


def read_report(state_dir: Path) -> tuple[dict[str, Any], ...]:
    """Return the entries of the report log so far."""
    return tuple(json.loads(line) for line in _read_complete_lines(state_dir / REPORT_LOG_FILE))


def merge_journals(journals: Iterable[Iterable[Entry]]) -> Journal:
    """Merge journals chronologically. Simultaneous entries keep their input order."""
    entries = [entry for journal in journals for entry in journal]
    return Journal(entries=tuple(sorted(entries, key=lambda entry: entry.at_s)))


def _read_complete_lines(path: Path) -> list[str]:
    """Return a file's complete lines, or an empty list if it does not exist."""
    try:
        content = path.read_text(encoding="utf-8")
    except FileNotFoundError:
        return []
    return content.split("\n")[:-1]
