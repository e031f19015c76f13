"""A transport for all event loops, including those that cannot watch descriptors."""

from __future__ import annotations

import asyncio
import socket
import threading
from typing import TYPE_CHECKING

from palclient.core.flow import Answered, Call, Event, Failed, Flow, Step
from palclient.runtime.thread_loop import Loop
from palclient.transport import Transport
from palclient.transport.remote_exchange import RemoteExchange
from palclient.transport.system import monotonic, new_lock

if TYPE_CHECKING:
    from palclient.runtime.flow_run import FlowRun
    from palclient.transport import AnyExchange
    from palclient.transport.remote_exchange import Cancel, OnEnd
    from palclient.transport.system import Nudged
    from palclient.transport.tls import Trust

# The interval at which the thread checks whether it is still needed.
PAUSE_S = 5.0


class LoopTransport:
    """A ``Transport`` for calls from any event loop, and from threads without one.

    Most loops can watch the descriptors of the exchanges. The default loop of Windows and that of
    Qt cannot: their calls run on a thread, which ends after a while without calls.
    """

    def __init__(self, trust: Trust | None = None) -> None:
        self._transport = Transport(trust=trust)
        self._can_watch: dict[type, bool] = {}  # by class of loop
        self._lock = new_lock()
        # None while the thread does not run.
        self._worker: Loop | None = None
        # Ends when the thread should check whether it is still needed.
        self._pause: FlowRun[Event] | None = None

    @property
    def last_sent(self) -> object:
        """A token that changes whenever a request may have reached a server."""
        # The thread may send a call that its caller has already given up.
        return self._transport.last_sent if self._worker is None else object()

    def exchange(self, call: Call, wakeup: Nudged) -> AnyExchange:
        """Create a call for the running loop or, without one, for the current thread."""
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # This is the renewal thread, or the process exits.
            return self._transport.exchange(call, wakeup)
        if self._can_watch.get(type(loop)) or self._does_watch(loop):
            return self._transport.exchange(call, wakeup)
        return RemoteExchange(call, wakeup, self._delegate, is_delegated=True)

    def drop_connections(self) -> None:
        """Reuse no connection that is open now."""
        self._transport.drop_connections()

    def forget(self) -> None:
        """In a forked child: release the parent's connections."""
        self._transport.forget()
        self._lock = new_lock()
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.forget()

    def close(self) -> None:
        """Close the idle connections, and end the thread when its last call has ended."""
        self._transport.close()
        if self._pause is not None:
            self._pause.wake()

    def _does_watch(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether the loop can watch descriptors; tested once for each class of loop."""
        kind = type(loop)
        if kind not in self._can_watch:
            try:
                with socket.socket() as probe:
                    loop.add_reader(probe.fileno(), lambda: None)
                    loop.remove_reader(probe.fileno())
            except NotImplementedError:
                self._can_watch[kind] = False
            except OSError:
                # No descriptor is left: the call itself will report it.
                return True
            else:
                self._can_watch[kind] = True
        return self._can_watch[kind]

    def _delegate(self, call: Call, _now: float, on_end: OnEnd) -> Cancel:
        """Run a call on the thread. Raises RuntimeError if the system has no thread left."""

        def ended(event: Event | None, error: BaseException | None) -> None:
            if error is not None:
                on_end(error)
            elif isinstance(event, Answered | Failed):
                # Any other event means that the call was cancelled.
                on_end(event)

        with self._lock:
            if self._worker is None:
                worker = Loop(self._transport)
                threading.Thread(target=worker.run, name="palclient-calls", daemon=True).start()
                self._worker, self._pause = worker, worker.submit(_pause(), self._stop_if_idle)
            return self._worker.submit(_run_call(call), ended).wake

    def _stop_if_idle(self, _event: Event | None, error: BaseException | None) -> None:
        """On the thread: end it if it has no calls."""
        with self._lock:
            worker = self._worker
            if worker is None or error is not None:
                return
            if worker.is_idle:
                self._worker = self._pause = None
                worker.stop()
            else:
                self._pause = worker.submit(_pause(), self._stop_if_idle)


def _run_call(call: Call) -> Flow[Event]:
    """Run one call; waking this flow cancels the call."""
    return (yield Step(start=(call,)))


def _pause() -> Flow[Event]:
    return (yield Step(wake_at=monotonic() + PAUSE_S))
