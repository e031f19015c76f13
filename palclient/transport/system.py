"""The clock, the locks, the threads and the error numbers of the system."""

from __future__ import annotations

import _thread
import errno
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import Any, Protocol

from palclient.core.flow import Outcome

NodeKey = tuple[str, int]  # host and port
IS_MACOS = sys.platform == "darwin"

# The clock of all flows, in seconds. It must include the time that the machine sleeps, since leases
# expire meanwhile. On Linux CLOCK_BOOTTIME does. On macOS CLOCK_MONOTONIC does, unlike
# time.monotonic(). On Windows time.monotonic() does.
if sys.platform == "linux":
    monotonic: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "win32":
    monotonic = time.monotonic
else:
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)


def find_gevent() -> Any:
    """Return ``gevent.monkey`` if it has replaced sockets or threads, else None."""
    gevent = sys.modules.get("gevent.monkey")
    if gevent is None:
        return None
    return gevent if any(map(gevent.is_module_patched, ("socket", "threading"))) else None


def get_unpatched(module: ModuleType, name: str) -> Any:
    """Return a member of a module as it was before gevent replaced it."""
    gevent = find_gevent()
    return getattr(module, name) if gevent is None else gevent.get_original(module.__name__, name)


def get_socket_owner() -> int:
    """Return the id of this native thread if sockets are bound to it, as under gevent; else 0."""
    return 0 if find_gevent() is None else _thread.get_native_id()


def start_thread(target: Callable[[], None], name: str) -> None:
    """Start a daemon thread. Raises RuntimeError if the system has no thread left.

    gevent replaces threads by greenlets, which do not run while the application computes. This
    function starts a native thread anyway.
    """
    if find_gevent() is None:
        threading.Thread(target=target, name=name, daemon=True).start()
    else:
        get_unpatched(_thread, "start_new_thread")(target, ())


def start_worker(target: Callable[[], None], name: str) -> None:
    """Start a daemon thread that uses sockets. Raises RuntimeError if no thread is left.

    Under gevent it is a greenlet of the calling thread, to which its sockets then belong.
    """
    if find_gevent() is not None:
        sys.modules["gevent"].spawn(target)
        return
    caller = _thread.get_native_id()

    def work() -> None:
        # A program that embeds Python would die of the signal. eventlet stays on the same thread.
        if sys.platform != "win32" and _thread.get_native_id() != caller:
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})
        target()

    start_thread(work, name)


def close_socket(sock: socket.socket) -> None:
    """Close a socket, unless the application has closed its descriptor.

    Programs that become daemons close all descriptors. A number that was given to a file since then
    is left alone; one that was given to another socket cannot be told from ours.
    """
    # AttributeError: gevent has already destroyed the event loop of the socket's thread.
    with suppress(AttributeError):
        try:
            sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
        except OSError:
            if sock.fileno() >= 0:
                sock.detach()
        else:
            sock.close()


class _InterruptSafeLock(type(threading.RLock())):  # type: ignore[misc]
    """A lock for ``with`` that KeyboardInterrupt never leaves taken.

    Python 3.14 may raise it after the lock was taken and before the block begins (seen in half of
    the attempts with 3.14.8; fixed in 3.15).
    """

    def __enter__(self) -> bool:
        try:
            return bool(self.acquire())
        except BaseException:
            # Not suppress(), whose own code could be interrupted.
            try:  # noqa: SIM105
                self.release()
            except RuntimeError:
                pass  # the lock was not taken
            raise


new_lock: Callable[[], threading.RLock] = (
    _InterruptSafeLock if sys.version_info[:2] == (3, 14) else threading.RLock
)
"""Return a lock for ``with``. Re-entrant, because a signal handler may interrupt its holder."""

new_native_lock: Callable[[], threading.RLock] = (
    new_lock if find_gevent() is None else _thread.RLock
)
"""The same, shared by native threads under gevent. Its holder must not wait for anything."""

socket_creation = new_native_lock()
"""Held while a socket is created and registered; a fork waits for it (``process_exit``).

A forked child closes the registered sockets of its parent, and cannot find others. Re-entrant,
because a signal handler may fork.
"""


def _find_codes(*names: str) -> frozenset[int]:
    """Return the system's numbers of these errors, by both names that Windows has."""
    spellings = (spelling for name in names for spelling in (name, f"WSA{name}"))
    return frozenset(getattr(errno, spelling) for spelling in spellings if hasattr(errno, spelling))


NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0)
"""For ``send``: a program that embeds Python may die of SIGPIPE when the server has hung up."""

SOCKET_OPTIONS = [
    (level, getattr(socket, name), value)
    for level, name, value in (
        # Probe idle connections, in seconds: firewalls drop connections without traffic.
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 60),
        (socket.IPPROTO_TCP, "TCP_KEEPALIVE", 60),  # its name on macOS
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 15),
    )
    if hasattr(socket, name)
]
if IS_MACOS:
    # SO_NOSIGPIPE, which Python does not name: macOS may send the signal to any thread.
    SOCKET_OPTIONS.append((socket.SOL_SOCKET, 0x1022, 1))

_OUTCOMES = (
    (_find_codes("ECONNREFUSED"), Outcome.REFUSED),
    (_find_codes("ECONNRESET", "ECONNABORTED", "EPIPE", "ESHUTDOWN"), Outcome.RESET),
    (_find_codes("ETIMEDOUT"), Outcome.TIMED_OUT),
)


def classify_errno(code: int) -> Outcome:
    """Return the outcome for an error number of the system."""
    return next((outcome for codes, outcome in _OUTCOMES if code in codes), Outcome.UNREACHABLE)


def describe_errno(code: int) -> tuple[Outcome, str]:
    """Return the outcome for an error number, and the system's text for it."""
    # os.strerror does not know the socket errors of Windows.
    words = getattr(socket, "errorTab", {}).get(code) or os.strerror(code)
    return classify_errno(code), f"{words} (errno {code})"


class TransportError(Exception):
    """Why a call failed: its outcome and a description. Never raised outside this package.

    ``is_other_name``: the certificate of the server does not match the host name.
    ``retry_after_s``: the pause that a gateway has asked for.
    """

    def __init__(
        self,
        outcome: Outcome,
        detail: str,
        *,
        is_other_name: bool = False,
        retry_after_s: float = 0.0,
    ) -> None:
        super().__init__(detail)
        self.outcome = outcome
        self.detail = detail
        self.is_other_name = is_other_name
        self.retry_after_s = retry_after_s


def convert_os_error(error: OSError) -> TransportError:
    """Convert an error; on Windows its class may be right while its number is not."""
    outcome, detail = describe_errno(error.errno or 0)
    if outcome is Outcome.UNREACHABLE:
        outcome = next((other for kind, other in _BY_CLASS if isinstance(error, kind)), outcome)
    return TransportError(outcome, detail if error.errno else str(error) or type(error).__name__)


def convert_connect_error(error: OSError) -> TransportError:
    """Convert the error of an attempt to connect."""
    converted = convert_os_error(error)
    if IS_MACOS and error.errno == errno.EHOSTUNREACH:
        converted.detail += ", or no Local Network permission"
    return converted


def find_os_error(error: BaseException | None) -> OSError | None:
    """Return the error of the system that has caused an error of a library."""
    found = None
    # Bounded, since a chain of causes may contain a cycle.
    for _ in range(8):
        if isinstance(error, OSError):
            # anyio wraps the error that has the number in a plain one.
            if error.errno or type(error) is not OSError:
                return error
            found = error
        error = None if error is None else error.__cause__ or error.__context__
    return found


_BY_CLASS = (
    (ConnectionRefusedError, Outcome.REFUSED),
    (TimeoutError, Outcome.TIMED_OUT),
    (ConnectionError, Outcome.RESET),
)


class Nudged(Protocol):
    """What another thread can wake up."""

    def nudge(self) -> None:
        """End the wait. From any thread; never blocks."""


# Sockets and locks refuse an infinite timeout.
LONGEST_WAIT_S = 86400.0
# The limit of the protocol for a body.
REPLY_LIMIT_BYTES = 4 * 1024 * 1024


def reject_length(length: int | str) -> TransportError:
    """Return the error for a body over the limit."""
    detail = f"an answer of {length} bytes; the protocol allows {REPLY_LIMIT_BYTES}"
    return TransportError(Outcome.NOT_OURS, detail)


def add_bounded(body: bytearray, data: bytes) -> None:
    """Add received bytes to a body. Raises TransportError when it gets too long."""
    body += data
    if len(body) > REPLY_LIMIT_BYTES:
        raise reject_length(f"more than {REPLY_LIMIT_BYTES}")
