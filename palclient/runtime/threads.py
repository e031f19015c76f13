"""Run one flow on the calling thread.

All calls of the flow are multiplexed on that thread. It waits until a call can continue, a deadline
is reached, or it is woken. ``thread_loop.py`` and ``event_loop.py`` drive a ``FlowRun``, too. They
differ only in how they wait.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, Protocol

from palclient import logs
from palclient.core.flow import Answered, Call, Event, Failed, Flow, Result, Step, Woke
from palclient.transport.system import (
    NO_SIGNAL,
    close_socket,
    get_unpatched,
    monotonic,
    new_lock,
    socket_creation,
)

if TYPE_CHECKING:
    from palclient.transport import AnyExchange
    from palclient.transport.system import Nudged

NEVER = float("inf")
NOTHING: frozenset[int] = frozenset()
# Stands for the wakeup in a set of ready descriptors.
NUDGED = -1
# The longest wait of ``run``: on Windows, Ctrl-C takes effect only between waits.
SLICE_S = 0.2
# The first wait has no wakeup descriptor, because most replies arrive within this time.
FIRST_SLICE_S = 0.04


class Wakeup:
    """Ends a wait from another thread.

    It has no descriptors until ``open``. ``nudge`` does nothing before that and after ``close``.
    """

    __slots__ = ("_lock", "_reader", "_writer", "fd")

    def __init__(self) -> None:
        self._lock = new_lock()
        self._reader: socket.socket | None = None
        self._writer: socket.socket | None = None
        self.fd = -1

    def open(self) -> None:
        """Create the descriptor to wait for; then check once more whether the work is done."""
        with self._lock, socket_creation:
            if self._reader is None:
                self._reader, self._writer = get_unpatched("socketpair")()
                self._reader.setblocking(False)
                self._writer.setblocking(False)
                self.fd = self._reader.fileno()

    def nudge(self) -> None:
        """End the wait. From any thread.

        Takes no lock, since a finalizer may call it while its thread holds one.
        """
        writer = self._writer
        if writer is not None:
            # The buffer is full, so the wait ends anyway; or the socket was closed just now.
            with suppress(OSError):
                writer.send(b"\0", NO_SIGNAL)

    def drain(self) -> None:
        """Discard the nudges so far. Closes itself if the application closed the descriptors."""
        try:
            if self._reader is not None:
                self._reader.recv(4096)
        except BlockingIOError:
            pass
        except OSError:
            self.close()

    def close(self) -> None:
        """Close the descriptors."""
        with self._lock:
            for end in (self._reader, self._writer):
                if end is not None:
                    close_socket(end)
            self._reader = self._writer = None
            self.fd = -1

    def forget(self) -> None:
        """In a forked child: close, though a thread of the parent may hold the lock."""
        self._lock = new_lock()
        self.close()


class CanCall(Protocol):
    """The part of a transport that a flow uses."""

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call."""


class Stoppable(Protocol):
    """A running flow that can be stopped."""

    def stop(self, error: Exception) -> None:
        """Have the flow raise this error soon. From any thread."""

    def forget(self) -> None:
        """In a forked child: close the descriptors that wake the flow."""


class FlowRun(Generic[Result]):
    """A flow, its open calls and its next wake-up. Only ``wake`` may be called from any thread.

    The driver calls ``begin`` once, then ``advance`` repeatedly. When that returns False, it waits
    until a descriptor of ``exchanges`` is ready, ``wakeup`` is nudged, or ``due``. At the end of
    the flow, each of these methods raises StopIteration with the result, or the flow's error.
    """

    __slots__ = (
        "_exchanges",
        "_flow",
        "_is_nudged",
        "_is_woken",
        "_transport",
        "_wake_at",
        "_wakeup",
    )

    def __init__(self, flow: Flow[Result], transport: CanCall, wakeup: Nudged) -> None:
        self._flow = flow
        self._transport = transport
        self._wakeup = wakeup
        self._exchanges: dict[int, AnyExchange] = {}
        self._wake_at: float | None = None
        self._is_woken = False
        # Stays set until all calls have seen the nudge: several of them may have ended.
        self._is_nudged = False

    def wake(self) -> None:
        """Resume the flow with ``Woke`` soon, even before ``due``. From any thread."""
        self._is_woken = True
        self._wakeup.nudge()

    def begin(self) -> None:
        """Run the first step of the flow."""
        self._execute(next(self._flow))

    def advance(self, now: float, ready: Collection[int]) -> bool:
        """Pass the first event to the flow. Returns whether there was one.

        Args:
            now: The time of the client's clock, in seconds.
            ready: The descriptors that are ready; -1 if the wakeup was nudged.
        """
        try:
            event = self._poll_event(now, ready)
        except BaseException as error:  # noqa: BLE001 - the flow raises it again
            self.throw(error)
            return True
        if event is None:
            return False
        self._execute(self._flow.send(event))
        return True

    def throw(self, error: BaseException) -> None:
        """Cancel all calls and raise an exception in the flow, which may then start others."""
        self._cancel_all()
        self._execute(self._flow.throw(error))

    @property
    def due(self) -> float:
        """The latest time for the next call of ``advance``."""
        if self._is_nudged:
            return 0.0
        due = NEVER if self._wake_at is None else self._wake_at
        for exchange in self._exchanges.values():
            due = min(due, exchange.due)
        return due

    @property
    def exchanges(self) -> Iterable[AnyExchange]:
        """The open calls."""
        return self._exchanges.values()

    def close(self) -> None:
        """Cancel the open calls and close the flow."""
        self._cancel_all()
        self._flow.close()

    def _execute(self, step: Step) -> None:
        """Cancel and start the calls that the flow requests."""
        for call_id in step.cancel:
            exchange = self._exchanges.pop(call_id, None)
            # None if the call ended before the flow was notified.
            if exchange is not None:
                exchange.cancel()
        for call in step.start:
            self._exchanges[call.id] = self._transport.exchange(call, self._wakeup)
        self._wake_at = step.wake_at

    def _poll_event(self, now: float, ready: Collection[int]) -> Event | None:
        """Advance the calls that are ready or due, until one of them ends."""
        # A nudge may be meant for any call, such as one that waits for a host name.
        self._is_nudged |= NUDGED in ready
        for call_id, exchange in self._exchanges.items():
            if self._is_nudged or now >= exchange.due or exchange.fd in ready:
                ended = exchange.advance(now)
                if ended is not None:
                    del self._exchanges[call_id]
                    if not exchange.is_delegated:
                        log_end(exchange.call, ended)
                    return ended
        self._is_nudged = False
        if self._is_woken or (self._wake_at is not None and now >= self._wake_at):
            self._is_woken = False
            return Woke(now=now)
        return None

    def _cancel_all(self) -> None:
        for exchange in self._exchanges.values():
            exchange.cancel()
        self._exchanges.clear()


def log_end(call: Call, ended: Answered | Failed) -> None:
    """Log how a call ended, with one line for each call."""
    if logs.is_shown("debug"):
        outcome = (
            f"{ended.status}"
            if isinstance(ended, Answered)
            else f"{ended.outcome.value} ({ended.detail})"
        )
        logs.write(
            "debug",
            "%s %s at %s: %s",
            call.request.method,
            call.request.target,
            call.endpoint,
            outcome,
        )


class CallerRun:
    """A flow on its caller's thread, as other threads see it."""

    __slots__ = ("error", "wakeup")

    def __init__(self) -> None:
        self.wakeup = Wakeup()
        self.error: Exception | None = None

    def stop(self, error: Exception) -> None:
        """Have the flow raise this within 50 ms. From any thread."""
        self.error = error
        self.wakeup.nudge()

    def forget(self) -> None:
        """In a forked child: close the descriptors that wake the flow."""
        self.wakeup.forget()


def run(flow: Flow[Result], transport: CanCall, active: set[Stoppable] | None = None) -> Result:
    """Run one flow on the calling thread; blocks until it ends.

    Returns the result of the flow or raises its error. The flow sets its own deadlines. On
    KeyboardInterrupt every connection of the flow is closed, and the exception is raised. While the
    flow runs, ``active`` contains an object that can ``stop`` it.
    """
    caller = CallerRun()
    active = set() if active is None else active
    active.add(caller)
    try:
        return drive(FlowRun(flow, transport, caller.wakeup), caller)
    finally:
        active.discard(caller)


def drive(flow_run: FlowRun[Result], caller: CallerRun) -> Result:
    """Run a flow to its end. Other threads can wake or stop it through ``caller``."""
    wakeup = caller.wakeup
    ready: Collection[int] = NOTHING
    try:
        flow_run.begin()
        while True:
            now = monotonic()
            if caller.error is not None:
                stopped, caller.error = caller.error, None
                flow_run.throw(stopped)
            if flow_run.advance(now, ready):
                ready = NOTHING
                continue
            slice_s = SLICE_S if wakeup.fd >= 0 else FIRST_SLICE_S
            try:
                ready = wait(flow_run.exchanges, wakeup, min(flow_run.due - now, slice_s))
                if not ready and wakeup.fd < 0:
                    with suppress(OSError):  # without descriptors, waits stay short
                        wakeup.open()
            except BaseException as error:  # noqa: BLE001
                # KeyboardInterrupt: the flow gets the exception, and raises it again.
                flow_run.throw(error)
    except StopIteration as end:
        result: Result = end.value
        return result
    finally:
        flow_run.close()
        wakeup.close()


def _drain(ready: set[int], wakeup: Wakeup) -> set[int]:
    """Add -1 after a nudge: it stands for calls without a descriptor, as in a look-up."""
    if wakeup.fd in ready:
        wakeup.drain()
        ready.add(NUDGED)
    return ready


def wait(exchanges: Iterable[AnyExchange], wakeup: Wakeup, timeout_s: float) -> Collection[int]:
    """Wait until an exchange can continue, the wakeup is nudged, or ``timeout_s`` is over.

    Returns the descriptors that are ready.
    """
    # Windows has none, and eventlet removes it.
    new_poll = getattr(select, "poll", None)
    if new_poll is None:
        return wait_select(exchanges, wakeup, timeout_s)
    poll = new_poll()
    for exchange in exchanges:
        if exchange.fd >= 0:
            poll.register(exchange.fd, select.POLLOUT if exchange.is_writing else select.POLLIN)
    if wakeup.fd >= 0:
        poll.register(wakeup.fd, select.POLLIN)
    return _drain({fd for fd, _ in poll.poll(max(0.0, timeout_s) * 1000)}, wakeup)


def wait_select(
    exchanges: Iterable[AnyExchange], wakeup: Wakeup, timeout_s: float
) -> Collection[int]:
    """Implement ``wait`` with ``select``, which is slower and handles fewer descriptors.

    Windows reports a failed connect in the third set, and refuses to wait for empty sets.
    """
    open_ = [exchange for exchange in exchanges if exchange.fd >= 0]
    reading = [exchange.fd for exchange in open_ if not exchange.is_writing] + [wakeup.fd] * (
        wakeup.fd >= 0
    )
    writing = [exchange.fd for exchange in open_ if exchange.is_writing]
    if not reading and not writing:
        time.sleep(max(0.0, timeout_s))
        return NOTHING
    try:
        ready = select.select(reading, writing, writing, max(0.0, timeout_s))
    except OSError:
        # The application closed a descriptor; its exchange detects that when it advances.
        ready = (reading, writing, [])
    return _drain({fd for fds in ready for fd in fds}, wakeup)
