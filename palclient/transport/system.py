"""The clock, the locks and the error numbers of the system."""

from __future__ import annotations

import errno
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from palclient.core.flow import Outcome

NodeKey = tuple[str, int]  # host and port

# The clock of all flows, in seconds. It must include the time that the machine sleeps, since leases
# expire meanwhile. On Linux CLOCK_BOOTTIME does. On macOS CLOCK_MONOTONIC does, unlike
# time.monotonic(). On Windows time.monotonic() does.
if sys.platform == "linux":
    monotonic: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_BOOTTIME)
elif sys.platform == "win32":
    monotonic = time.monotonic
else:
    monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)


def get_unpatched(name: str) -> Any:
    """Return a function of the module ``socket``, as it was before gevent replaced it.

    All sockets here are non-blocking and watched by their runners; those of gevent also belong to
    one thread.
    """
    gevent = sys.modules.get("gevent.monkey")
    return getattr(socket, name) if gevent is None else gevent.get_original("socket", name)


def close_socket(sock: socket.socket) -> None:
    """Close a socket, unless the application has closed its descriptor.

    Programs that become daemons close all descriptors. A number that was given to a file since then
    is left alone; one that was given to another socket cannot be told from ours.
    """
    try:
        sock.getsockopt(socket.SOL_SOCKET, socket.SO_TYPE)
    except OSError:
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

socket_creation = new_lock()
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

IN_PROGRESS = _find_codes("EINPROGRESS", "EWOULDBLOCK", "EALREADY")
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
    """

    def __init__(self, outcome: Outcome, detail: str, *, is_other_name: bool = False) -> None:
        super().__init__(detail)
        self.outcome = outcome
        self.detail = detail
        self.is_other_name = is_other_name


def convert_os_error(error: OSError) -> TransportError:
    """Convert an error; on Windows its class may be right while its number is not."""
    outcome, detail = describe_errno(error.errno or 0)
    if outcome is Outcome.UNREACHABLE:
        outcome = next((other for kind, other in _BY_CLASS if isinstance(error, kind)), outcome)
    return TransportError(outcome, detail if error.errno else str(error) or type(error).__name__)


_BY_CLASS = (
    (ConnectionRefusedError, Outcome.REFUSED),
    (TimeoutError, Outcome.TIMED_OUT),
    (ConnectionError, Outcome.RESET),
)


class Nudged(Protocol):
    """What another thread can wake up.

    To miss no nudge, call ``open``, check once more whether the work is done, and only then wait.
    """

    def open(self) -> None:
        """Prepare for nudges."""

    def nudge(self) -> None:
        """End the wait. From any thread; never blocks."""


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
