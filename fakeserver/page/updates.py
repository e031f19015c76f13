"""Watch a triad while pages are open, and tell each page what has changed.

One thread looks at the triad. Each page has a queue, which a thread of the control port sends. A
page that does not read is dropped; the browser connects again and gets the whole state.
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

MAX_STREAMS = 4  # a browser has six connections to a server, and needs some for commands
MAX_UNSENT_MESSAGES = 64  # enough for a few seconds of a failover under load
ENTRIES_LIMIT = 200  # entries of each kind, kept for new pages and sent at once
JOURNAL_POLL_S = 0.02  # a person notices 0.1 s
STATUS_POLL_S = 0.1  # not every change of a state is in the journal
PING_S = 0.25  # notices a page that was closed, before it is opened again five times
USAGE_POLL_S = 1.0  # without log entries, only an options file changes the pools
USAGE_SHARE = 0.1  # part of the time that reading the usage of large pools may take

SEAT_PREFIXES = ("OUT:", "IN:", "DENIED:", "QUEUED:", "DEQUEUED:")
"""How entries about seats begin."""


class EventStream:
    """What one page is sent: server-sent events, until it is dropped."""

    def __init__(self) -> None:
        self._messages: queue.Queue[bytes] = queue.Queue(MAX_UNSENT_MESSAGES)
        self.is_new = True
        self.is_dropped = False

    def __iter__(self) -> Iterator[bytes]:
        while not self.is_dropped:
            try:
                yield self._messages.get(timeout=PING_S)
            except queue.Empty:
                yield b":\n\n"  # a comment

    def put(self, message: bytes) -> None:
        """Send a message, or drop the page if it has not read the earlier ones."""
        try:
            self._messages.put_nowait(message)
        except queue.Full:
            self.is_dropped = True

    def drop(self) -> None:
        """End the stream."""
        self.is_dropped = True
        self.put(b"")


class DashboardBroadcaster:
    """Tells the open pages what happens to ``triad``, between ``start`` and ``close``."""

    def __init__(self, triad: FakeTriad) -> None:
        self._triad = triad
        self._streams: list[EventStream] = []
        self._lock = Lock()
        self._wake = Event()
        self.was_opened = Event()
        self._is_closed = False
        self._since_s = 0.0
        self._follower: LogFollower | None = None
        self._history = {is_seat: deque[Entry](maxlen=ENTRIES_LIMIT) for is_seat in (True, False)}
        self._state: dict[str, Any] = {}
        self._looked_s = self._usage_due_s = self._usage_read_s = 0.0
        self._has_old_pools = True
        self._thread = Thread(target=self._run, name="fakeserver page", daemon=True)

    def start(self) -> None:
        """Start to watch as soon as a page is open."""
        self._thread.start()

    def close(self) -> None:
        """Drop all pages."""
        self._is_closed = True
        self._wake.set()
        self._thread.join()
        for stream in tuple(self._streams):
            stream.drop()

    @contextmanager
    def subscribe(self) -> Iterator[EventStream | None]:
        """Return the stream for a new page; None if too many are open."""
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
        while not self._is_closed:
            with self._lock:
                streams = tuple(self._streams)
                self._wake.clear()
            if streams:
                self._send_changes(streams)
            # Without pages, it waits for the first one.
            self._wake.wait(JOURNAL_POLL_S if streams else None)

    def _send_changes(self, streams: tuple[EventStream, ...]) -> None:
        """Look at the triad, and send what has changed."""
        if self._follower is None:
            self._follower = self._triad.follow()
        entries = self._follower.new_entries()
        known = [stream for stream in streams if not stream.is_new]
        if entries:
            # The nodes may take a while to answer, or be about to end.
            self._send(known, entries[-ENTRIES_LIMIT:], {})
        for entry in entries:
            self._history[_is_seat(entry)].append(entry)
        changed = self._look(has_new_entries=bool(entries))
        # `reset` may return after its last event was sent.
        since_s, self._since_s = self._since_s, self._follower.since_s()
        if changed or since_s != self._since_s:
            self._send(known, [], changed)
        new = [stream for stream in streams if stream.is_new]
        if new:
            history = [entry for entries in self._history.values() for entry in entries]
            self._send(new, history, self._state)
            self.was_opened.set()

    def _send(
        self, streams: list[EventStream], entries: list[Entry], state: dict[str, Any]
    ) -> None:
        assert self._follower is not None
        epoch_s, since_s = wall_epoch_s(), self._follower.since_s()
        body = {
            **state,
            "since_ms": max((since_s + epoch_s) * 1000, 0),
            "entries": [
                _entry_json(each, epoch_s)
                for each in sorted(entries, key=lambda each: each.at_s)
                if each.at_s >= since_s
            ],
        }
        message = b"data: %b\n\n" % json.dumps(body, default=str).encode("ascii")
        for stream in streams:
            stream.is_new = False
            stream.put(message)

    def _look(self, *, has_new_entries: bool) -> dict[str, Any]:
        """Return the members of the state that have changed, if it is time to look again."""
        now_s = monotonic()
        self._has_old_pools |= has_new_entries
        if self._state and not has_new_entries and now_s < self._looked_s + STATUS_POLL_S:
            return {}
        self._looked_s = now_s
        state, master = snapshot.read_cluster_state(self._triad)
        if master is not None:
            state |= self._read_pools(master, now_s)
        changed = {name: new for name, new in state.items() if new != self._state.get(name)}
        self._state |= changed
        return changed

    def _read_pools(self, master: FakeNode, now_s: float) -> dict[str, Any]:
        """Return the pools if they may have changed, and if reading them is not too expensive."""
        is_due = self._has_old_pools or now_s >= self._usage_read_s + USAGE_POLL_S
        if not is_due or now_s < self._usage_due_s:
            return {}
        pools = snapshot.read_pools(master)
        self._usage_read_s = monotonic()
        self._usage_due_s = self._usage_read_s + (self._usage_read_s - now_s) / USAGE_SHARE
        self._has_old_pools = pools is None
        return {} if pools is None else {"pools": pools}


def _is_seat(entry: Entry) -> bool:
    return entry.name == "log" and str(entry.facts["text"]).startswith(SEAT_PREFIXES)


def _entry_json(entry: Entry, epoch_s: float) -> dict[str, Any]:
    """Return an entry for the timeline."""
    facts = [
        f"{name}={value:.3g}" if isinstance(value, float) else f"{name}={value}"
        for name, value in entry.facts.items()
        if name != "id" and value is not None and value is not False
    ]
    is_log = entry.name == "log"
    kind = "log" if is_log else "fault" if entry.name in FAULTS else "event"
    return {
        "at_ms": (entry.at_s + epoch_s) * 1000,
        "node": entry.node,
        "kind": "seat" if _is_seat(entry) else kind,
        "name": "" if is_log else entry.name,
        "text": str(entry.facts["text"]) if is_log else " ".join(facts),
    }
