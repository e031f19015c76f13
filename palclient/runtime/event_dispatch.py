"""Deliver events to listeners on a separate thread."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from inspect import CO_COROUTINE, getattr_static
from types import CoroutineType, FunctionType, MethodType
from typing import Protocol

from palclient.core.renewal import IDLE_TIMEOUT_S
from palclient.events import Acquired, Event, Listener
from palclient.messages import logs
from palclient.platforms.locks import new_lock
from palclient.transport import is_urgent

# When the queue is full, the oldest event is dropped.
MAX_QUEUED_EVENTS = 1000
# The maximum number of idle threads among sibling dispatchers. Any others exit.
MAX_IDLE_THREADS = 2
ASYNC_LISTENER_ADVICE = (
    "Pass a regular function, which can schedule the coroutine with"
    " asyncio.run_coroutine_threadsafe()."
)


class Dispatcher(Protocol):
    """Delivers events to listeners in order, never on the thread that reports them."""

    # The number of events that were dropped because the queue was full.
    dropped: int

    def bind_client(self, listener: Listener) -> Listener:
        """Wrap a client-wide listener for use with ``deliver``."""

    def bind(self, listener: Listener | None) -> Listener | None:
        """Wrap a lease's listener for use with ``deliver``.

        Call this during the checkout. If that runs on an event loop, the lease's events are
        delivered on the same loop.
        """

    def deliver(self, listeners: Iterable[Listener | None], event: Event) -> None:
        """Queue an event once for each distinct listener. Never blocks."""

    def new_sibling(self) -> Dispatcher:
        """Return a dispatcher whose listeners are not delayed by this one's."""

    def stop(self) -> None:
        """Stop accepting events. Those already queued are still delivered."""


class ThreadEventDispatcher:
    """Delivers events in order on its own thread, so that listeners may block or raise."""

    def __init__(self, idle_dispatchers: set[ThreadEventDispatcher] | None = None) -> None:
        # The dispatchers whose threads are waiting for an event. Shared, to limit their number.
        self._idle_dispatchers = set() if idle_dispatchers is None else idle_dispatchers
        self._queue: deque[tuple[Listener, Event]] = deque(maxlen=MAX_QUEUED_EVENTS)
        # Acquire the lock directly: KeyboardInterrupt in a Condition method can leave it held.
        self._lock = new_lock()
        self._has_changed = threading.Condition(self._lock)
        self._thread: threading.Thread | None = None
        self._is_stopped = False
        self.dropped = 0  # The number of events discarded because the queue was full.

    def bind_client(self, listener: Listener) -> Listener:
        """Return the listener unchanged, since it runs on the dispatcher's thread."""
        return listener

    def bind(self, listener: Listener | None) -> Listener | None:
        """Return the listener unchanged, since it runs on the dispatcher's thread."""
        return listener

    def deliver(self, listeners: Iterable[Listener | None], event: Event) -> None:
        """Queue an event for each distinct listener, starting the delivery thread if necessary."""
        for listener in deduplicate(listeners):
            with self._lock:
                if self._is_stopped:
                    return
                if len(self._queue) == MAX_QUEUED_EVENTS:
                    self.dropped += 1  # The append below evicts the oldest event.
                self._queue.append((listener, event))
                if self._thread is None:
                    self._start_thread()
                self._has_changed.notify()

    def new_sibling(self) -> ThreadEventDispatcher:
        """Return a dispatcher with its own thread, which shares the limit on idle threads."""
        return ThreadEventDispatcher(self._idle_dispatchers)

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._dispatch_loop, name="palclient-events", daemon=True)
        # If no thread can be started, the next event tries again.
        with suppress(RuntimeError):
            thread.start()
            self._thread = thread

    def stop(self) -> None:
        """Let the thread exit once the queue is empty. Does not wait, as listeners may be slow."""
        with self._lock:
            self._is_stopped = True
            self._has_changed.notify()

    def join(self) -> None:
        """Wait for the queue to drain. Call ``stop`` first."""
        thread = self._thread
        if thread is not None:
            thread.join()

    def _dispatch_loop(self) -> None:
        """Deliver queued events until the dispatcher is stopped or has been idle for too long."""
        # On free-threaded Python, this thread may have inherited the renewal thread's priority.
        is_urgent.set(False)
        while True:
            with self._lock:
                # If KeyboardInterrupt hit while this thread was starting, another thread may have
                # replaced it.
                if self._thread is not threading.current_thread():
                    return
                if not self._queue and not self._is_stopped:
                    self._idle_dispatchers.add(self)
                    # Wait for more events, unless too many dispatcher threads are already idle.
                    if len(self._idle_dispatchers) <= MAX_IDLE_THREADS:
                        self._has_changed.wait(IDLE_TIMEOUT_S)
                    self._idle_dispatchers.discard(self)
                # Check the queue even after a timeout, in case an event arrived just then.
                if not self._queue:
                    # The next event starts another thread.
                    self._thread = None
                    return
                listener, event = self._queue.popleft()
            # Catch SystemExit too: on this thread it would only stop event delivery.
            call_listener(listener, event, BaseException)


def listener_key(listener: Listener) -> object:
    """Return a key that identifies a listener. Bound methods are compared by equality."""
    return listener if hasattr(listener, "__self__") else id(listener)


def deduplicate(listeners: Iterable[Listener | None]) -> Iterable[Listener]:
    """Drop duplicates and None, so that a listener shared by many leases gets an event once."""
    return {
        listener_key(listener): listener for listener in listeners if listener is not None
    }.values()


def is_async_function(listener: object) -> bool:
    """Return whether a listener is certain to be an ``async def``.

    Exact types are compared, because mocks and proxies can deceive ``inspect``, or make it raise.
    """
    if type(listener) is partial:
        listener = listener.func
    if type(listener) is MethodType:
        listener = listener.__func__
    if type(listener) is not FunctionType:
        listener = getattr_static(type(listener), "__call__", None)
    return type(listener) is FunctionType and bool(listener.__code__.co_flags & CO_COROUTINE)


def call_listener(
    listener: Callable[[Event], object],
    event: Event,
    exception_type: type[BaseException] = Exception,
) -> None:
    """Call a listener, and report any ``exception_type`` it raises instead of propagating it."""
    try:
        result = listener(event)
        # Argument validation cannot see an async function behind a wrapper, such as a lambda.
        if type(result) is CoroutineType and isinstance(event, Acquired):
            message = "on_event returned a coroutine, which never runs. %s"
            logs.warn_visibly("async on_event", message, ASYNC_LISTENER_ADVICE)
    except exception_type as error:
        # A bug in the application's callback must not affect its leases.
        event_name = type(event).__name__
        was_logged = logs.write("error", "on_event callback raised for %s", event_name, error=error)
        if not was_logged:
            thread = threading.current_thread()
            threading.excepthook(
                threading.ExceptHookArgs((type(error), error, error.__traceback__, thread))
            )
