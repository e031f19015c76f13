"""Return all seats when a signal ends the process, since ``atexit`` does not run then.

Normally a signal handler does it, on the main thread. While the main thread is idle in C code (the
event loop of Qt or Tk), Python runs no handler: then a thread that reads the wake-up descriptor of
the interpreter returns the seats and ends the process.
"""

from __future__ import annotations

import os
import selectors
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType

from palclient.errors import ConfigError
from palclient.platforms.console import call_at_session_end
from palclient.platforms.locks import new_lock
from palclient.platforms.main_thread import end_by, is_main_thread_idle, send_to_main_thread
from palclient.runtime.process_exit import EXITS_S, close_all

# Windows has no SIGHUP; its SIGBREAK is Ctrl-Break.
NAMES = ("SIGTERM", "SIGHUP", "SIGBREAK", "SIGINT")
WAIT_S = EXITS_S + 0.5
# A main thread that runs Python code calls the handler within microseconds.
IDLE_AFTER_S = 0.2

DEFAULTS = (signal.SIG_DFL, signal.default_int_handler)  # SIGINT as Python leaves it

Handler = Callable[[int, FrameType | None], object]


def install_signal_handlers() -> None:
    """Release all seats on SIGTERM and SIGHUP.

    On Windows, this also covers Ctrl-Break, closing the console, logoff and shutdown.

    Afterwards the previous handler runs, or the signal terminates the process. This also works
    while the main thread is idle in a Qt or Tk event loop. In that case, SIGINT (Ctrl-C) also
    terminates the process unless the application handles it; elsewhere SIGINT raises
    KeyboardInterrupt as usual.

    Signals that the process ignores (as under nohup) stay ignored. Releasing the seats takes at
    most 2 s; afterwards every client raises ClientClosed. Call this after the application has
    installed its own handlers. Repeated calls have no effect.

    Raises:
        ConfigError: Called from outside the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        raise ConfigError(
            "Signal handlers can be installed on the main thread only: call install_signal_handlers"
            " there, at the start of the program."
        )
    handlers = {}
    for name in NAMES:
        number = getattr(signal, name, None)
        before = None if number is None else signal.getsignal(number)
        if number is None or before is None or before is signal.SIG_IGN:
            continue
        if isinstance(before, ReturnFirst) or (name == "SIGINT" and before not in DEFAULTS):
            continue
        handlers[number] = ReturnFirst(before if callable(before) else None)
        signal.signal(number, handlers[number])
    if handlers:
        _reports.start()
    call_at_session_end(close_all)


@contextmanager
def postpone_interruptions() -> Iterator[None]:
    """Raise what a signal handler raises, such as KeyboardInterrupt, at the end of the block.

    Within a toolkit's event loop the handler runs in the next callback of the program, and its
    exception is dropped (Tk, PySide6) or aborts the process (PyQt6). A second one is raised at
    once, so that it can end a callback that hangs.
    """
    raised: list[BaseException] = []

    def handle(before: Handler, number: int, frame: FrameType | None) -> None:
        try:
            before(number, frame)
        except BaseException as error:
            raised.append(error)
            if len(raised) > 1:
                raise

    replaced: list[tuple[int, Handler, object]] = []
    try:
        if threading.current_thread() is threading.main_thread():
            for number in (getattr(signal, name) for name in NAMES if hasattr(signal, name)):
                before = signal.getsignal(number)
                if callable(before) and not (isinstance(before, ReturnFirst) and before.is_final):
                    replaced.append((number, before, own := partial(handle, before)))
                    signal.signal(number, own)
        yield
    finally:
        for number, former, installed in replaced:
            # A callback may have installed another.
            if signal.getsignal(number) is installed:
                signal.signal(number, former)
        if raised:
            raise raised[0]


class ReturnFirst:
    """A signal handler that returns all seats, then calls the previous handler.

    The seats are returned on a separate thread. The interrupted code of the main thread may hold a
    lock that this thread needs. Therefore the handler returns after a timeout, and the thread sends
    the signal again when the seats are returned.
    """

    def __init__(self, before: Handler | None) -> None:
        self._before = before
        # Whether it ends the process itself, and so raises nothing.
        self.is_final = before is None
        # The first to pop the item starts the thread; ``pop`` is atomic.
        self._first = [True]
        self._returned = threading.Event()
        self._is_awaited = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal, on the main thread."""
        _reports.note_handled()
        # This handler raises KeyboardInterrupt, and the seats are returned at the normal exit.
        if self._before is signal.default_int_handler:
            signal.default_int_handler(number, frame)
        self._begin(number)
        if not self._returned.wait(WAIT_S):
            self._is_awaited = True
            if not self._returned.is_set():
                return
        self._is_awaited = False
        if self._before is not None:
            self._before(number, frame)
            return
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    def take_over(self, number: int) -> None:
        """On the signal thread: replace the handler if the main thread is idle in C code."""
        is_interrupt = self._before is signal.default_int_handler
        if not is_interrupt:
            self._begin(number)
        while not _reports.is_handled_within(IDLE_AFTER_S):
            # A wait or computation in C: KeyboardInterrupt is raised at its end, perhaps just now.
            if is_interrupt and (not is_main_thread_idle() or _reports.is_handled_within(0)):
                if _reports.has_more():  # such as Ctrl-Break, after a Ctrl-C without effect
                    return
                continue
            self._begin(number)
            self._returned.wait(WAIT_S)
            if self._before is None or is_interrupt:
                end_by(number)
            return

    def _begin(self, number: int) -> None:
        with suppress(IndexError):
            self._first.pop()
            threading.Thread(
                target=self._return, args=(number,), name="palclient-signal", daemon=True
            ).start()

    def _return(self, number: int) -> None:
        close_all()
        self._returned.set()
        if self._is_awaited:
            send_to_main_thread(number)


class SignalReports:
    """The signal numbers that the interpreter reports, whatever the main thread does.

    Each report is read once: by a handler, which has then handled all signals until now, or by the
    signal thread. So two signals that Python passes to one call of a handler count as handled.
    """

    def __init__(self) -> None:
        # Re-entrant, since a signal may interrupt a handler.
        self._lock = new_lock()
        self._handled = threading.Event()
        self._sockets: tuple[socket.socket, ...] = ()  # the reading end and the writing end

    def start(self) -> None:
        """Start the signal thread, unless it runs.

        If the application or an asyncio loop has set a wake-up descriptor, it stays: then the main
        thread runs the handlers in time.
        """
        if self._sockets:
            return
        reader, writer = socket.socketpair()
        for end in (reader, writer):
            end.setblocking(False)
        before = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        if before != -1:
            signal.set_wakeup_fd(before)
            reader.close()
            writer.close()
            return
        self._sockets = (reader, writer)
        self._separate_forks(writer.fileno())
        threading.Thread(
            target=self._run, args=(reader,), name="palclient-signals", daemon=True
        ).start()

    def note_handled(self) -> None:
        """Discard the reports until now: a handler runs on the main thread."""
        with self._lock:
            self._read()
            self._handled.set()

    def is_handled_within(self, limit_s: float) -> bool:
        """Wait until a handler has run since the signal thread read its last reports."""
        return self._handled.wait(limit_s)

    def has_more(self) -> bool:
        """Whether a signal has come that nobody has read yet."""
        with suppress(BlockingIOError):
            return any(reader.recv(1, socket.MSG_PEEK) for reader in self._sockets[:1])
        return False

    def _run(self, reader: socket.socket) -> None:
        """Pass each signal to its handler until the process ends."""
        with selectors.DefaultSelector() as selector:
            selector.register(reader, selectors.EVENT_READ)
            while selector.select():
                with self._lock:
                    numbers = self._read()
                    if numbers:
                        self._handled.clear()
                for number in numbers:
                    handler = signal.getsignal(number)
                    if isinstance(handler, ReturnFirst):
                        handler.take_over(number)

    def _read(self) -> set[int]:
        with suppress(BlockingIOError):
            return {number for reader in self._sockets[:1] for number in reader.recv(4096)}
        return set()

    def _separate_forks(self, descriptor: int) -> None:
        """Keep the signals of a forked child from its parent, which shares the descriptors.

        A signal that comes during the fork waits until the child has closed them.
        """
        if sys.platform != "win32":
            before = threading.local()  # the signal mask of each thread that forks

            def block() -> None:
                before.mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())

            def unblock() -> None:
                signal.pthread_sigmask(signal.SIG_SETMASK, before.mask)

            def let_go() -> None:
                with suppress(ValueError):
                    current = signal.set_wakeup_fd(-1)
                    if current != descriptor:
                        signal.set_wakeup_fd(current)
                for end in self._sockets:
                    end.close()
                self._lock, self._sockets = new_lock(), ()
                unblock()

            os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=let_go)


_reports = SignalReports()
