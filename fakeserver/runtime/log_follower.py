"""Follow the journal and the report logs of a triad while they grow."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from fakeserver.runtime.journal import JOURNAL_FILE, REPORT_LOG_FILE, Entry

MAX_READ_BYTES = 64 * 1024  # per file and call: a few hundred lines


class FileTailer:
    """Reads the lines appended to a file since the last call; if there are many, the latest."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def new_lines(self) -> list[str]:
        """Return the new complete lines."""
        try:
            size = self._path.stat().st_size
            if size == self._position:
                return []
            begin = max(self._position, size - MAX_READ_BYTES)
            with open(self._path, "rb") as file:
                file.seek(begin)
                content = file.read(MAX_READ_BYTES)
        except FileNotFoundError:
            return []
        complete, newline, _ = content.rpartition(b"\n")
        lines = complete.decode("utf-8", "replace").split("\n") if newline else []
        if begin > self._position:
            del lines[:1]  # its beginning may be missing
        self._position = begin + len(complete) + len(newline)
        return lines


class LogFollower:
    """Reads what is new in the journal and the report logs, in order.

    Args:
        folders: the folder of each node, by role.
        commands: the part of the journal that the owner of the triad writes.
        since_s: returns the time of the last reset; earlier entries do not count.
    """

    def __init__(
        self,
        folders: Mapping[str, Path],
        commands: Sequence[Entry],
        since_s: Callable[[], float],
    ) -> None:
        self._journals = {role: FileTailer(path / JOURNAL_FILE) for role, path in folders.items()}
        self._logs = {role: FileTailer(path / REPORT_LOG_FILE) for role, path in folders.items()}
        self._commands = commands
        self._command_count = 0
        self.since_s = since_s

    def new_entries(self) -> list[Entry]:
        """Return the new entries. A line of a report log is an entry ``log`` with a ``text``."""
        if len(self._commands) < self._command_count:  # after a reset
            self._command_count = 0
        entries = list(self._commands[self._command_count :])
        self._command_count += len(entries)
        for role, file in self._journals.items():
            entries += [Entry(node=role, **json.loads(line)) for line in file.new_lines()]
        for role, file in self._logs.items():
            for line in file.new_lines():
                event = json.loads(line)
                facts = {"text": _text(event)}
                entries.append(Entry(at_s=event["at_s"], node=role, name="log", facts=facts))
        since_s = self.since_s()
        return sorted((each for each in entries if each.at_s >= since_s), key=lambda e: e.at_s)


def _text(event: Mapping[str, Any]) -> str:
    """Return an event of a report log in words."""
    if "feature" not in event:
        return f"{event['event']}, master is the {event['master']}"
    holder = event["holder"]
    reason = f" ({event['reason']})" if "reason" in event else ""
    who = f"{holder.get('user', '?')}@{holder.get('host', '?')}"
    return f"{event['event']}: {event['feature']} {who}{reason}"
