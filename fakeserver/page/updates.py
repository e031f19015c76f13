"""Poll a fake triad while dashboards are open, and push changes to them as server-sent events.

One thread polls the triad. Each dashboard has a queue, drained by a control API thread. A dashboard
that falls behind is disconnected; the browser then reconnects and receives the full state.
"""

from __future__ import annotations

import json
import queue
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Lock, Thread
from typing import Any

from fakeserver.fake_node import FakeNode
from fakeserver.faults.catalog import FAULTS
from fakeserver.page import snapshot
from fakeserver.runtime.clock import wall_epoch_s
from fakeserver.runtime.journal import Entry
from fakeserver.runtime.log_follower import LogFollower
from fakeserver.triad import FakeTriad
from palclient.platforms.clock import monotonic

MAX_STREAMS = 4  # Browsers allow six connections per server, and commands need some.
MAX_UNSENT_MESSAGES = 64  # Enough for a few seconds of failover under load.
MAX_ENTRIES = 200  # Log entries per update, and per category in the history for new dashboards.
JOURNAL_POLL_INTERVAL_S = 0.02  # Well below the 0.1 s delay that users notice.
STATUS_POLL_INTERVAL_S = 0.1  # Not every state change appears in the journal.
PING_INTERVAL_S = 0.25  # Detects closed pages before repeated reloads exhaust MAX_STREAMS.
USAGE_POLL_INTERVAL_S = 1.0  # Only an options file can change the pools without a log entry.
USAGE_TIME_FRACTION = 0.1  # The share of time that may be spent reading large pools.

SEAT_PREFIXES = ("OUT:", "IN:", "DENIED:", "QUEUED:", "DEQUEUED:")
"""Prefixes of the log lines that report seat activity."""


class EventStream:
    """A bounded queue of server-sent events for one dashboard."""

    def __init__(self) -> None:
        self._messages: queue.Queue[bytes] = queue.Queue(MAX_UNSENT_MESSAGES)
        self.is_new = True
        self.is_dropped = False

    def __iter__(self) -> Iterator[bytes]:
        while not self.is_dropped:
            try:
                yield self._messages.get(timeout=PING_INTERVAL_S)
            except queue.Empty:
                yield b":\n\n"  # An SSE comment, sent as a keepalive.

    def put(self, message: bytes) -> None:
        """Queue a message, or disconnect the dashboard if it has fallen too far behind."""
        try:
            self._messages.put_nowait(message)
        except queue.Full:
            self.is_dropped = True

    def drop(self) -> None:
        """Close the stream and wake its reader."""
        self.is_dropped = True
        self.put(b"")


class DashboardBroadcaster:
    """Pushes a fake triad's state changes and log entries to all open dashboards."""

    def __init__(self, triad: FakeTriad) -> None:
        """Prepare to broadcast a test cluster's changes to dashboards. Call `start` to begin."""
        self._triad = triad
        self._streams: list[EventStream] = []  # One per open dashboard, guarded by the lock.
        self._lock = Lock()
        self._wake = Event()  # Wakes the polling thread for a new subscriber or shutdown.
        self.was_opened = Event()  # Set once the first dashboard has been sent its data.
        self._is_closed = False
        self._log_start_s = 0.0  # Advances when the cluster is reset.
        self._log_follower: LogFollower | None = None
        # The recent log entries and latest state, replayed to new subscribers. Checkouts have
        # their own buffer so that they cannot crowd out other entries.
        self._checkout_history = deque[Entry](maxlen=MAX_ENTRIES)
        self._other_history = deque[Entry](maxlen=MAX_ENTRIES)
        self._state: dict[str, Any] = {}
        # Rate limits for polling, in monotonic time.
        self._status_polled_at = 0.0
        self._usage_polled_at = 0.0
        self._usage_throttled_until = 0.0
        self._is_usage_stale = True
        self._thread = Thread(target=self._run, name="fakeserver page", daemon=True)

    def start(self) -> None:
        """Start the polling thread, which is idle until a dashboard connects."""
        self._thread.start()

    def close(self) -> None:
        """Stop polling and disconnect all dashboards."""
        self._is_closed = True
        self._wake.set()
        self._thread.join()
        for stream in tuple(self._streams):
            stream.drop()

    @contextmanager
    def subscribe(self) -> Iterator[EventStream | None]:
        """Register a dashboard and yield its event stream, or None if at capacity or closed."""
        with self._lock:
            stream = None if len(self._streams) >= MAX_STREAMS or self._is_closed else EventStream()
            if stream is not None:
                self._streams.append(stream)
                self._wake.set()
        try:
            yield stream
        finally:
            with self._lock:
                if stream is not None:
                    self._streams.remove(stream)

    def _run(self) -> None:
        """Broadcast changes to the subscribed dashboards until closed."""
        while not self._is_closed:
            with self._lock:
                streams = tuple(self._streams)
                self._wake.clear()
            if streams:
                self._send_changes(streams)
            # With no subscribers, sleep until one connects.
            self._wake.wait(JOURNAL_POLL_INTERVAL_S if streams else None)

    def _send_changes(self, streams: tuple[EventStream, ...]) -> None:
        """Send incremental updates to existing subscribers, and the full state to new ones."""
        if self._log_follower is None:
            self._log_follower = self._triad.follow()
        entries = self._log_follower.new_entries()
        existing_streams = [stream for stream in streams if not stream.is_new]
        if entries:
            # Send these before polling, since the nodes may be slow or about to exit.
            self._send(existing_streams, entries[-MAX_ENTRIES:], state={})
        for entry in entries:
            history = self._checkout_history if _is_seat_entry(entry) else self._other_history
            history.append(entry)
        changed = self._poll_state(has_new_entries=bool(entries))
        # Resetting the cluster clears the log, possibly after its last entry was already sent.
        previous_start_s = self._log_start_s
        self._log_start_s = self._log_follower.since_s()
        if changed or previous_start_s != self._log_start_s:
            self._send(existing_streams, entries=[], state=changed)
        new_streams = [stream for stream in streams if stream.is_new]
        if new_streams:
            self._send(new_streams, [*self._checkout_history, *self._other_history], self._state)
            self.was_opened.set()

    def _send(
        self, streams: list[EventStream], entries: list[Entry], state: dict[str, Any]
    ) -> None:
        """Send state and log entries to the given dashboards as one server-sent event."""
        assert self._log_follower is not None
        clock_offset_s = wall_epoch_s()  # The offset from monotonic time to Unix time.
        log_start_s = self._log_follower.since_s()  # Older entries predate the last reset.
        body = {
            **state,
            "since_ms": max((log_start_s + clock_offset_s) * 1000, 0),
            "entries": [
                _format_entry(entry, clock_offset_s)
                for entry in sorted(entries, key=lambda entry: entry.at_s)
                if entry.at_s >= log_start_s
            ],
        }
        message = b"data: %b\n\n" % json.dumps(body, default=str).encode("ascii")
        for stream in streams:
            stream.is_new = False
            stream.put(message)

    def _poll_state(self, *, has_new_entries: bool) -> dict[str, Any]:
        """Refresh the cached cluster state, and return the fields that changed.

        Polling is rate-limited, unless new log entries suggest that something has changed.
        """
        now_s = monotonic()
        self._is_usage_stale |= has_new_entries
        is_fresh = now_s < self._status_polled_at + STATUS_POLL_INTERVAL_S
        if self._state and not has_new_entries and is_fresh:
            return {}
        self._status_polled_at = now_s
        state, master = snapshot.read_cluster_state(self._triad)
        if master is not None:
            state |= self._poll_usage(master, now_s)
        changed = {name: new for name, new in state.items() if new != self._state.get(name)}
        self._state |= changed
        return changed

    def _poll_usage(self, master: FakeNode, now_s: float) -> dict[str, Any]:
        """Fetch seat usage from the master if a refresh is due. Otherwise return an empty dict.

        Large pools are slow to read, so each read is followed by a proportionally long pause.
        """
        is_due = self._is_usage_stale or now_s >= self._usage_polled_at + USAGE_POLL_INTERVAL_S
        if not is_due or now_s < self._usage_throttled_until:
            return {}
        pools = snapshot.read_pools(master)
        self._usage_polled_at = monotonic()
        duration_s = self._usage_polled_at - now_s
        self._usage_throttled_until = self._usage_polled_at + duration_s / USAGE_TIME_FRACTION
        self._is_usage_stale = pools is None
        return {} if pools is None else {"pools": pools}


def _is_seat_entry(entry: Entry) -> bool:
    return entry.name == "log" and str(entry.facts["text"]).startswith(SEAT_PREFIXES)


def _format_entry(entry: Entry, clock_offset_s: float) -> dict[str, Any]:
    """Convert an entry in the test cluster's event log to JSON for the dashboard's timeline.

    Log lines are shown verbatim, and structured events as ``key=value`` pairs.
    """
    if entry.name == "log":
        kind = "seat" if _is_seat_entry(entry) else "log"
        name = ""
        text = str(entry.facts["text"])
    else:
        kind = "fault" if entry.name in FAULTS else "event"
        name = entry.name
        text = " ".join(
            f"{key}={value:.3g}" if isinstance(value, float) else f"{key}={value}"
            for key, value in entry.facts.items()
            if key != "id" and value is not None and value is not False
        )
    unix_ms = (entry.at_s + clock_offset_s) * 1000
    return {"at_ms": unix_ms, "node": entry.node, "kind": kind, "name": name, "text": text}
