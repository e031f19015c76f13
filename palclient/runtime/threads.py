"""Run one flow on the calling thread.

All calls of the flow are multiplexed on that thread. It waits until a call can continue, a deadline
is reached, or it is woken.
"""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from palclient.core.flow import Flow, Result
from palclient.runtime.flow_run import NOTHING, NUDGED, CanCall, FlowRun, Stoppable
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
