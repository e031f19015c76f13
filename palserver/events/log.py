"""Buffer audit events and write them on a worker thread, so responses never wait for the disk."""

from __future__ import annotations

import asyncio
import logging
import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from palclient.errors import PalError
from palclient.platforms.ownership import explain_unwritable
from palserver import clock
from palserver.background import run_in_background
from palserver.events.event import AuditEvent, EventQuery, build_audit_event
from palserver.events.file import EventDatabase, read_events
from palserver.licensing.usage_log import UsageEvent
from palserver.model.alerts import Alert
from palserver.state_dir.error_suppressor import ErrorSuppressor

FLUSH_INTERVAL_S = 0.25
RETRY_INTERVAL_S = 2.0

MAX_BUFFERED_EVENTS = 20_000
"""Maximum events to buffer while the disk is full or slow. The rest are counted and dropped."""

EVENT_WRITE_ALERT = Alert(kind="history", text="Audit events cannot be written; see the log.")

# Moving a database that is open, or without its write-ahead log, loses events.
_MOVE_ADVICE = "stop the server first, and then move it elsewhere with its -wal and -shm files."

log = logging.getLogger("palserver")


class EventLog:
    """One server's audit log. Write failures never interrupt licensing."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._database = EventDatabase(state_dir)
        self._buffer: deque[tuple[int, UsageEvent | AuditEvent]] = deque()  # (timestamp, event)
        self._write_lock = threading.Lock()
        self._last_us = 0  # The most recently assigned timestamp.
        self._dropped_count = 0  # Events that did not fit in the buffer.
        self.is_failing = False
        self.error_suppressor = ErrorSuppressor("the events")

    def record(self, events: Iterable[UsageEvent | AuditEvent]) -> None:
        """Timestamp events and buffer them for writing, dropping them if the buffer is full."""
        now_us = round(clock.wall_s() * 1e6)
        # Timestamps are primary keys, but the Windows clock ticks only 64 times per second. Keep
        # counting from the last one, unless the clock was set back by a second or more.
        at_us = self._last_us if 0 <= self._last_us - now_us < 1_000_000 else now_us
        with self.error_suppressor:
            for event in events:
                if len(self._buffer) < MAX_BUFFERED_EVENTS:
                    at_us += 1
                    self._buffer.append((_choose_timestamp(event, at_us), event))
                else:
                    self._dropped_count += 1
        self._last_us = at_us

    async def flush_periodically(self) -> None:
        """Write buffered events in the background until canceled."""
        while True:
            await asyncio.sleep(RETRY_INTERVAL_S if self.is_failing else FLUSH_INTERVAL_S)
            await self.flush()

    async def flush(self) -> None:
        """Write all buffered events, or set ``is_failing``."""
        if self._buffer:
            await asyncio.to_thread(self._write_buffer)
        self._record_gap()

    def _record_gap(self) -> None:
        """Buffer an event that says how many were dropped, once writing works again."""
        if self._dropped_count and not self.is_failing:
            dropped, self._dropped_count = self._dropped_count, 0
            detail = f"{dropped} events are missing: the disk was full or too slow. See debug.log."
            self.record([AuditEvent(0, "gap", detail=detail)])

    async def read(
        self, query: EventQuery, server: str, *, is_search: bool = False
    ) -> dict[str, Any]:
        """Return matching events tagged with the server's name, and warnings if any are missing."""
        await self.flush()
        warnings = []
        if self.is_failing or self.error_suppressor.has_failed_recently:
            warnings = [f"Recent events from {server} are missing because writing them failed."]
        try:
            events = await run_in_background(
                partial(read_events, self._state_dir, query, is_search=is_search)
            )
        except PalError as error:
            events = []
            warnings = [f"Events from {server} are missing. {error.message}"]
        return {"events": [event | {"server": server} for event in events], "missing": warnings}

    def call_exclusively(self, job: Callable[[], None]) -> None:
        """Call ``job`` while new events stay in the buffer. Blocks."""
        with self._write_lock:
            job()

    def close(self) -> None:
        """Write the remaining events and close the database. Blocks."""
        self._write_buffer()
        if not self.is_failing:
            self._record_gap()  # The buffer only has room for it after the first write.
            self._write_buffer()
        with self._write_lock, self.error_suppressor:
            self._database.close()

    def _write_buffer(self) -> None:
        """Write buffered events to the database, keeping them for a retry after an I/O error."""
        with self._write_lock:
            batch = self._buffer.copy()
            if not batch:
                return
            # After an unexpected error the batch is dropped, or it would block all later events.
            with self.error_suppressor:
                events = [
                    event._replace(at_us=at_us)
                    if isinstance(event, AuditEvent)
                    else build_audit_event(event, at_us)
                    for at_us, event in batch
                ]
                try:
                    self._database.add(events)
                except (OSError, sqlite3.Error) as error:
                    self._on_write_error(error)
                    return
            self.is_failing = False
            for _ in batch:
                self._buffer.popleft()

    def _on_write_error(self, error: OSError | sqlite3.Error) -> None:
        """Mark the audit log as failing, and log a warning once per outage."""
        was_failing = self.is_failing
        self.is_failing = True
        if not was_failing:
            advice = f"Free up disk space. If the file is corrupt, {_MOVE_ADVICE}"
            path = self._database.path
            advice = explain_unwritable(path.parent, f"{path.name}*") or advice
            if isinstance(error, sqlite3.NotSupportedError):
                advice = f"Reinstall the newer version. To replace the file, {_MOVE_ADVICE}"
            reason = getattr(error, "strerror", error)
            log.warning("Cannot write %s: %s. %s", path, reason, advice)


def _choose_timestamp(event: UsageEvent | AuditEvent, at_us: int) -> int:
    """Return ``at_us``, except that a summary of repeated denials is backdated to the last one."""
    details = {} if isinstance(event, AuditEvent) else event.details
    at_s = details.get("at_s") if "repeats" in details or "others" in details else None
    # Add a few microseconds to keep timestamps distinct within one tick of a coarse clock.
    return round(at_s * 1e6) + at_us % 100 if isinstance(at_s, float) else at_us
