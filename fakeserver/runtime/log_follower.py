"""Follows a triad's journals and report logs, like ``tail -f``."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from fakeserver.runtime.journal import JOURNAL_FILE, REPORT_LOG_FILE, Entry

MAX_READ_BYTES = 64 * 1024  # Per file and call, which is a few hundred lines.


class FileTailer:
    """Reads a growing file incrementally."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def new_lines(self) -> list[str]:
        """Return the complete lines added since the last call, skipping ahead if far behind."""
        try:
            size = self._path.stat().st_size
            if size == self._position:
                return []
            start = max(self._position, size - MAX_READ_BYTES)
            with open(self._path, "rb") as file:
                file.seek(start)
                content = file.read(MAX_READ_BYTES)
        except FileNotFoundError:
            return []
        complete, newline, _ = content.rpartition(b"\n")
        lines = complete.decode("utf-8", "replace").split("\n") if newline else []
        if start > self._position:
            del lines[:1]  # After skipping ahead, the first line may be partial.
        self._position = start + len(complete) + len(newline)
        return lines


class LogFollower:
    """Reads new journal and report log entries from all nodes.

    Args:
        folders: Each node's state directory, by role.
        commands: The journal entries written by the parent process.
        since_s: Returns the time of the last reset. Earlier entries are ignored.
    """

    def __init__(
        self,
        folders: Mapping[str, Path],
        commands: Sequence[Entry],
        since_s: Callable[[], float],
    ) -> None:
        """Tail each node's logs, and the parent process's in-memory journal (``commands``)."""
        self._journals = {role: FileTailer(path / JOURNAL_FILE) for role, path in folders.items()}
        self._report_logs = {
            role: FileTailer(path / REPORT_LOG_FILE) for role, path in folders.items()
        }
        self._parent_entries = commands
        self._parent_position = 0
        self.since_s = since_s  # Returns the cutoff time for old entries.

    def new_entries(self) -> list[Entry]:
        """Return the entries added to all journals since the last call, in chronological order.

        Report log lines are included as entries named ``log``, with the message in ``text``.
        """
        if len(self._parent_entries) < self._parent_position:  # A reset cleared the list.
            self._parent_position = 0
        entries = list(self._parent_entries[self._parent_position :])
        self._parent_position += len(entries)
        for role, tailer in self._journals.items():
            entries += [Entry(node=role, **json.loads(line)) for line in tailer.new_lines()]
        for role, tailer in self._report_logs.items():
            for line in tailer.new_lines():
                event = json.loads(line)
                facts = {"text": _format_report_event(event)}
                entries.append(Entry(at_s=event["at_s"], node=role, name="log", facts=facts))
        since_s = self.since_s()
        return sorted(
            (entry for entry in entries if entry.at_s >= since_s), key=lambda entry: entry.at_s
        )


def _format_report_event(event: Mapping[str, Any]) -> str:
    if "feature" not in event:
        return f"{event['event']}, master is the {event['master']}"
    holder = event["holder"]
    reason = f" ({event['reason']})" if "reason" in event else ""
    user_at_host = f"{holder.get('user', '?')}@{holder.get('host', '?')}"
    return f"{event['event']}: {event['feature']} {user_at_host}{reason}"
