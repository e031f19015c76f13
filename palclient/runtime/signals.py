"""Release all seats when a signal terminates the process, since ``atexit`` does not run then.

Normally a signal handler does it, on the main thread. While the main thread is idle in C code (the
event loop of Qt or Tk), Python runs no handler. A thread that reads the interpreter's wakeup
descriptor then acts in its place.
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
from palclient.platforms.main_thread import (
    find_native_event_loop,
    has_native_toolkit,
    send_to_main_thread,
    terminate_with_signal,
    wake_tk,
)
from palclient.platforms.native_signals import (
    find_exiting_handler,
    has_native_handler,
    restore_native_handler,
)
from palclient.runtime.process_exit import TOTAL_EXIT_TIMEOUT_S, close_all, resume_callbacks

# Windows has no SIGHUP; its SIGBREAK is Ctrl-Break.
SIGNAL_NAMES = ("SIGTERM", "SIGHUP", "SIGBREAK", "SIGINT")
RELEASE_TIMEOUT_S = TOTAL_EXIT_TIMEOUT_S + 0.5
# A main thread that runs Python code calls the handler within microseconds.
HANDLER_TIMEOUT_S = 0.2

Handler = Callable[[int, FrameType | None], object]


def install_signal_handlers() -> None:
    """Release all seats on SIGTERM and SIGHUP.

    On Windows, this also covers Ctrl-Break, closing the console, logoff and shutdown.

    Releasing the seats takes at most 2 s. Then the application's own Python handler runs, or the
    signal terminates the process. If the process survives, ``checkout``, ``seat``, ``acheckout``
    and ``acquire`` work again once that handler has returned; a ``Client`` stays closed.

    Ctrl-C raises KeyboardInterrupt as usual, even in an idle Tk main loop. An idle Qt event loop
    cannot raise it, so there Ctrl-C releases the seats and terminates the process.

    The handlers of ncurses and of Tk on macOS, which exit, run after the seats are released. Other
    handlers installed in C (as by SDL or GLib) and ignored signals (as under nohup) are left alone.

    Call this after creating the toolkit's application and installing your own handlers, but before
    ``faulthandler.register(..., chain=True)``. Repeated calls are harmless.

    Raises:
        ConfigError: Called from outside the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        raise ConfigError(
            "Signal handlers can only be installed from the main thread. Call"
            " install_signal_handlers there when the application starts."
        )
    for signum in _list_termination_signals():
        _replace_exiting_handler(signum)
        if has_native_handler(signum):
            continue
        previous = signal.getsignal(signum)
        if previous in (None, signal.SIG_IGN) or isinstance(previous, SeatReleaseSignalHandler):
            continue
        if signum != signal.SIGINT or previous is signal.SIG_DFL:
            chained_handler = previous if callable(previous) else None
            signal.signal(signum, SeatReleaseSignalHandler(signum, chained_handler))
        # Only where needed: GLib and asyncio handle Ctrl-C only if they find the default handler.
        elif previous is signal.default_int_handler and has_native_toolkit():
            signal.signal(signum, _raise_interrupt)
    _signal_watcher.start()
    call_at_session_end(close_all)


def _list_termination_signals() -> list[int]:
    return [getattr(signal, name) for name in SIGNAL_NAMES if hasattr(signal, name)]


def _replace_exiting_handler(signum: int) -> None:
    """Take over a signal if its C handler would exit without releasing the seats."""
    address = find_exiting_handler(signum)
    if address is None:
        return
    python_handler = signal.getsignal(signum)
    if signum == signal.SIGINT and callable(python_handler):
        # Tk has displaced the handler that raises KeyboardInterrupt.
        signal.signal(signum, python_handler)
    else:
        signal.signal(signum, SeatReleaseSignalHandler(signum, None, exiting_handler=address))


@contextmanager
def postpone_interruptions() -> Iterator[None]:
    """Defer exceptions from signal handlers, such as KeyboardInterrupt, to the end of the block.

    Inside a GUI event loop, a handler runs during the application's next callback, where its
    exception is swallowed (Tk, PySide6) or aborts the process (PyQt6). A second exception is
    raised immediately, so that it can interrupt a callback that hangs.
    """
    deferred_errors: list[BaseException] = []

    def call_and_defer(handler: Handler, signum: int, frame: FrameType | None) -> None:
        try:
            handler(signum, frame)
        except BaseException as error:
            deferred_errors.append(error)
            if len(deferred_errors) > 1:
                raise

    replacements: list[tuple[int, Handler, object]] = []
    try:
        if threading.current_thread() is threading.main_thread():
            for signum in _list_termination_signals():
                handler = signal.getsignal(signum)
                never_raises = (
                    isinstance(handler, SeatReleaseSignalHandler) and handler.terminates_process
                )
                if callable(handler) and not never_raises and not has_native_handler(signum):
                    wrapper = partial(call_and_defer, handler)
                    replacements.append((signum, handler, wrapper))
                    signal.signal(signum, wrapper)
        yield
    finally:
        for signum, original, installed in replacements:
            # A callback may have installed its own handler in the meantime.
            if signal.getsignal(signum) is installed:
                signal.signal(signum, original)
        if deferred_errors:
            raise deferred_errors[0]


def _raise_interrupt(signum: int, frame: FrameType | None) -> None:
    """Raise KeyboardInterrupt, and tell the signal thread that the application has received it."""
    _signal_watcher.mark_handled()
    signal.default_int_handler(signum, frame)


def _interrupt_idle_loop(signum: int) -> None:
    """Make Ctrl-C take effect while the main thread is idle in a native GUI event loop.

    Runs on the signal thread. Other native calls are left to finish, so that KeyboardInterrupt can
    unwind the stack.
    """
    event_loop = find_native_event_loop()
    if _signal_watcher.is_handled_within(HANDLER_TIMEOUT_S):
        return
    # If the main thread is still in the same loop, it cannot raise KeyboardInterrupt.
    if event_loop is not None and event_loop == find_native_event_loop():
        SeatReleaseTask(signum).run()
        terminate_with_signal(signum)
    else:
        wake_tk()


class SeatReleaseTask:
    """Releases all seats once, on a separate thread.

    The interrupted code on the main thread may hold a lock that the release needs. So a signal
    handler only waits for a limited time, and the signal is sent again when the release is done.
    """

    def __init__(self, signum: int) -> None:
        self._signum = signum
        self._done = threading.Event()
        # Lists serve as flags that only one caller can take, because ``pop`` is atomic.
        self._start_flag = [True]
        self._resend_flag: list[bool] = []

    def run(self) -> bool:
        """Start the release if necessary, and return whether it finishes in time."""
        if _consume_flag(self._start_flag):
            threading.Thread(target=self._release, name="palclient-signal", daemon=True).start()
        return self._done.wait(RELEASE_TIMEOUT_S)

    def run_or_resend(self) -> bool:
        """Like `run`, but on timeout, resend the signal once the release finishes."""
        if self.run():
            return True
        self._resend_flag.append(True)
        return self._done.is_set() and _consume_flag(self._resend_flag)

    def _release(self) -> None:
        close_all()
        self._done.set()
        if _consume_flag(self._resend_flag):
            send_to_main_thread(self._signum)


def _consume_flag(flag: list[bool]) -> bool:
    try:
        return flag.pop()
    except IndexError:
        return False


class SeatReleaseSignalHandler:
    """A signal handler that releases all seats, then calls the previous handler.

    ``exiting_handler`` is the address of a C handler to run instead of the default action.
    """

    def __init__(
        self, signum: int, previous_handler: Handler | None, exiting_handler: int | None = None
    ) -> None:
        self._previous_handler = previous_handler
        self._exiting_handler = exiting_handler
        # With no previous handler to call, it terminates the process and never raises.
        self.terminates_process = previous_handler is None
        self._release = SeatReleaseTask(signum)

    def __call__(self, signum: int, frame: FrameType | None) -> None:
        """Release all seats, then call the previous handler or perform the default action."""
        _signal_watcher.mark_handled()
        has_released_seats = self._release.run_or_resend()
        if not has_released_seats:
            return  # Timed out. The signal is sent again when the release finishes.
        if self._previous_handler is None:
            if self._exiting_handler is None:
                signal.signal(signum, signal.SIG_DFL)
            else:
                restore_native_handler(signum, self._exiting_handler)
            signal.raise_signal(signum)
            return
        # The signal thread may have noticed the signal only now. Tell it again that the signal is
        # handled, or it would release the seats a second time.
        _signal_watcher.mark_handled()
        try:
            self._previous_handler(signum, frame)
        finally:
            # The process survived: prepare for the next signal, and allow checkouts again.
            self._release = SeatReleaseTask(signum)
            for resume in resume_callbacks:
                resume()

    def handle_if_main_thread_stalls(self, signum: int) -> None:
        """Release the seats from the signal thread if the main thread is stuck in C code."""
        # Read this before waiting, because the main thread's handler may replace it.
        release = self._release
        if _signal_watcher.is_handled_within(HANDLER_TIMEOUT_S):
            return
        release.run()
        if self._exiting_handler is not None:
            restore_native_handler(signum, self._exiting_handler)
            os.kill(os.getpid(), signum)
        elif self.terminates_process:
            terminate_with_signal(signum)
        else:
            wake_tk()  # Let an idle Tk loop run the application's handler.


class SignalWatcher:
    """Watches the interpreter's wakeup descriptor for signals that the main thread misses.

    Each notification is consumed once, either by a handler or by the signal thread. A handler
    consumes all pending ones, so two signals that Python merges into one call both count as
    handled.
    """

    def __init__(self) -> None:
        # Reentrant, because a signal can interrupt a handler.
        self._lock = new_lock()
        self._handled = threading.Event()
        self._sockets: tuple[socket.socket, ...] = ()  # (reader, writer)

    def start(self) -> None:
        """Start the signal thread unless it is already running.

        If the application or an asyncio loop has already set a wakeup descriptor, leave it in place
        and start nothing: the main thread will then run the handlers promptly.
        """
        if self._sockets:
            return
        reader, writer = socket.socketpair()
        for sock in (reader, writer):
            sock.setblocking(False)
        previous_fd = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        if previous_fd != -1:
            signal.set_wakeup_fd(previous_fd)
            reader.close()
            writer.close()
            return
        self._sockets = (reader, writer)
        self._register_fork_hooks(writer.fileno())
        threading.Thread(
            target=self._watch_signals, args=(reader,), name="palclient-signals", daemon=True
        ).start()

    def mark_handled(self) -> None:
        """Record that a handler ran on the main thread, and discard pending notifications."""
        with self._lock:
            self._read_signals()
            self._handled.set()

    def is_handled_within(self, timeout_s: float) -> bool:
        """Wait for a handler to run for the latest signal. Return False on timeout."""
        return self._handled.wait(timeout_s)

    def _watch_signals(self, reader: socket.socket) -> None:
        """Watch for signals, and act on any that the main thread does not handle promptly."""
        with selectors.DefaultSelector() as selector:
            selector.register(reader, selectors.EVENT_READ)
            while selector.select():
                with self._lock:
                    signums = self._read_signals()
                    if signums:
                        self._handled.clear()
                for signum in signums:
                    handler = signal.getsignal(signum)
                    if isinstance(handler, SeatReleaseSignalHandler):
                        handler.handle_if_main_thread_stalls(signum)
                    elif handler in (_raise_interrupt, signal.default_int_handler):
                        _interrupt_idle_loop(signum)

    def _read_signals(self) -> set[int]:
        with suppress(BlockingIOError):
            return {signum for reader in self._sockets[:1] for signum in reader.recv(4096)}
        return set()

    def _register_fork_hooks(self, wakeup_fd: int) -> None:
        """Stop a forked child from reporting its signals through the parent's wakeup socket.

        Signals are blocked during the fork, until the child has closed its copies of the sockets.
        """
        if sys.platform != "win32":
            saved = threading.local()  # the signal mask of each thread that forks

            def block_signals() -> None:
                saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())

            def restore_signal_mask() -> None:
                signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

            def reset_in_child() -> None:
                """Close the parent's signal sockets in a forked child, and unblock signals."""
                # Clear the wakeup descriptor, unless someone else has replaced ours.
                with suppress(ValueError):
                    current_fd = signal.set_wakeup_fd(-1)
                    if current_fd != wakeup_fd:
                        signal.set_wakeup_fd(current_fd)
                for sock in self._sockets:
                    sock.close()
                self._lock = new_lock()
                self._sockets = ()
                restore_signal_mask()

            os.register_at_fork(
                before=block_signals,
                after_in_parent=restore_signal_mask,
                after_in_child=reset_in_child,
            )


_signal_watcher = SignalWatcher()
