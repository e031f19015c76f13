"""Note events at once, and write them on a thread, so that no answer waits for them."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from palclient.errors import PalError
from palserver import clock
from palserver.events.event import AuditEvent, EventQuery, build_audit_event
from palserver.events.file import EventDatabase, read_events
from palserver.licensing.usage_log import UsageEvent
from palserver.model.alerts import Alert
from palserver.state_dir.error_suppressor import ErrorSuppressor

WRITE_S = 0.25
RETRY_S = 2.0

UNWRITTEN_LIMIT = 20_000
"""Events that wait in memory while the disk is full or slow. Further ones are only counted."""

EVENT_WRITE_ALERT = Alert(kind="history", text="The events cannot be written; see the log.")

log = logging.getLogger("palserver")


class EventLog:
    """The events of one server. Seats are served even if they cannot be written."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._file = folder, EventDatabase(folder)
        self._unwritten: deque[tuple[int, UsageEvent | AuditEvent]] = deque()
        self._writing = threading.Lock()
        self._last_us = self._lost = 0
        self.is_failing = False
        self.error_suppressor = ErrorSuppressor("the events")

    def record(self, events: Iterable[UsageEvent | AuditEvent]) -> None:
        """Note what has just happened. An `AuditEvent` gets its time here."""
        now_us = round(clock.wall_s() * 1e6)
        # The clock of Windows ticks only 64 times a second; more than a second is a jump.
        at_us = self._last_us if 0 <= self._last_us - now_us < 1_000_000 else now_us
        with self.error_suppressor:
            for event in events:
                if len(self._unwritten) < UNWRITTEN_LIMIT:
                    at_us += 1
                    self._unwritten.append((_time_of(event, at_us), event))
                else:
                    self._lost += 1
        self._last_us = at_us

    async def flush_periodically(self) -> None:
        """Write what is noted, until cancelled."""
        while True:
            await asyncio.sleep(RETRY_S if self.is_failing else WRITE_S)
            await self.flush()

    async def flush(self) -> None:
        """Write all that was noted before this call, or set ``is_failing``."""
        if self._unwritten:
            await asyncio.to_thread(self._write)
        if self._lost and not self.is_failing:
            lost, self._lost = self._lost, 0
            detail = f"{lost} events are missing: the disk was full or too slow. See debug.log."
            self.record([AuditEvent(0, "gap", detail=detail)])

    async def read(self, query: EventQuery, server: str) -> dict[str, Any]:
        """Return the ``events`` that match, and what is ``missing`` from them, in sentences."""
        await self.flush()
        missing = [f"The latest events of {server} are missing: they cannot be written."]
        missing *= self.is_failing or self.error_suppressor.has_failed_recently
        try:
            found = await asyncio.to_thread(read_events, self._folder, query)
        except PalError as error:
            found, missing = [], [f"The events of {server} are missing. {error.message}"]
        return {"events": [each | {"server": server} for each in found], "missing": missing}

    def close(self) -> None:
        """Write the rest, and close the file. Blocks."""
        self._write()
        with self._writing, self.error_suppressor:
            self._file.close()

    def _write(self) -> None:
        with self._writing:
            noted = self._unwritten.copy()
            if not noted:
                return
            # After an unexpected error the batch is dropped, or it would block all later events.
            with self.error_suppressor:
                events = [
                    each._replace(at_us=at_us)
                    if isinstance(each, AuditEvent)
                    else build_audit_event(each, at_us)
                    for at_us, each in noted
                ]
                try:
                    self._file.add(events)
                except (OSError, sqlite3.Error) as error:
                    self._note_failure(error)
                    return
            self.is_failing = False
            for _ in noted:
                self._unwritten.popleft()

    def _note_failure(self, error: OSError | sqlite3.Error) -> None:
        was_failing, self.is_failing = self.is_failing, True
        if not was_failing:
            advice = "Free space on this disk. If the file is damaged, move it away."
            if isinstance(error, sqlite3.NotSupportedError):
                advice = "Install that version again, or move the file away."
            reason = getattr(error, "strerror", error)
            log.warning("Cannot write %s: %s. %s", self._file.path, reason, advice)


def _time_of(event: UsageEvent | AuditEvent, at_us: int) -> int:
    """Folded denials are listed late, and get the time of the last one."""
    details = {} if isinstance(event, AuditEvent) else event.details
    at_s = details.get("at_s") if "repeats" in details or "others" in details else None
    # A few microseconds keep those apart that have the same tick of a coarse clock.
    return round(at_s * 1e6) + at_us % 100 if isinstance(at_s, float) else at_us
