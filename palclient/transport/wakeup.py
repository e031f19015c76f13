"""Let one thread wake another. A notification sent before the wait is not lost."""

from __future__ import annotations

import select
import socket
import sys
import threading
from contextlib import suppress

from palclient.platforms.locks import find_gevent, get_unpatched, new_native_lock
from palclient.transport.sockets import NO_SIGNAL, close_socket, socket_creation

# How often a ``SocketWaker`` polls while the process is out of file descriptors.
FALLBACK_POLL_INTERVAL_S = 0.01


class ThreadWaker:
    """A lock-based waker for a single waiting thread."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def notify(self) -> None:
        """Wake the waiter. Never blocks; safe in any thread and in finalizers."""
        with suppress(RuntimeError):  # Already notified.
            self._lock.release()

    def wait(self, timeout_s: float) -> None:
        """Block until notified or the timeout expires. May return early."""
        self._lock.acquire(timeout=max(0.0, timeout_s))

    def close(self) -> None:
        """Release the descriptors, if there are any."""

    def after_fork(self) -> None:
        """Close the waker in a forked child, whatever the parent's threads were doing."""


class SocketWaker(ThreadWaker):
    """A waker based on a socket pair.

    Unlike a lock, it lets the thread's other greenlets run, and its timeout is unaffected by
    changes to the system clock on every platform.
    """

    __slots__ = ("_are_sockets_forbidden", "_sockets", "_sockets_lock")

    def __init__(self) -> None:
        super().__init__()
        self._sockets: tuple[socket.socket, ...] = ()
        self._are_sockets_forbidden = False
        # Prevents a notification from going to a descriptor that has been closed and reused.
        self._sockets_lock = new_native_lock()

    def notify(self) -> None:
        """See ``ThreadWaker``."""
        if self._are_sockets_forbidden:
            super().notify()
            return
        # If the buffer is full, the waiter will wake up anyway.
        with self._sockets_lock, suppress(OSError):
            if self._sockets:
                self._sockets[1].send(b"\0", NO_SIGNAL)

    def wait(self, timeout_s: float) -> None:
        """Block until notified or the timeout expires.

        The first call creates the socket pair and returns immediately. A notification sent before
        then would be lost, so the caller must check its condition again.
        """
        if self._are_sockets_forbidden:
            super().wait(timeout_s)
            return
        try:
            if not self._sockets:
                self._open()
            else:
                wait_ready(self._sockets[0], timeout_s)
                self._sockets[0].recv(4096)
        except BlockingIOError:
            pass  # Timed out, so there was nothing to read.
        except OSError:
            # We are out of descriptors, or the application closed ours. Fall back to polling.
            self.close()
            super().wait(min(timeout_s, FALLBACK_POLL_INTERVAL_S))

    def close(self) -> None:
        """Close the sockets."""
        with socket_creation, self._sockets_lock:
            sockets, self._sockets = self._sockets, ()
            for sock in sockets:
                close_socket(sock)

    def after_fork(self) -> None:
        """See ``ThreadWaker``."""
        self._sockets_lock = new_native_lock()
        self.close()

    def _open(self) -> None:
        with socket_creation:
            try:
                sockets = get_unpatched(socket, "socketpair")()
            except OSError:
                raise
            except Exception:  # noqa: BLE001 - each tool has its own exception
                # A test tool such as pytest-socket forbids sockets. Use the lock from now on,
                # because every further attempt would emit a warning and leak a descriptor.
                self._are_sockets_forbidden = True
                return
            for sock in sockets:
                sock.setblocking(False)
            self._sockets = sockets


def new_waker() -> ThreadWaker:
    """Return the cheapest waker that blocks only the calling thread or greenlet."""
    return ThreadWaker() if find_gevent() is None else SocketWaker()


def wait_ready(sock: socket.socket, timeout_s: float, *, to_write: bool = False) -> bool:
    """Wait until a socket is readable (or writable). Return False on timeout."""
    timeout_s = max(0.0, timeout_s)
    # Prefer ``poll``, as POSIX ``select`` fails for high descriptors. eventlet removes ``poll``.
    if sys.platform != "win32" and hasattr(select, "poll"):
        poll = select.poll()
        poll.register(sock.fileno(), select.POLLOUT if to_write else select.POLLIN)
        return bool(poll.poll(timeout_s * 1000))
    readers = [] if to_write else [sock]
    writers = [sock] if to_write else []
    return any(select.select(readers, writers, [], timeout_s))
