"""Detect a call from a finalizer or signal handler that has interrupted palclient itself.

Both can run between any two instructions. The interrupted code may hold a lock or be halfway
through an update, and it cannot continue until they return. So they must not wait or change shared
state. Inspecting the stack detects this without any bookkeeping in the interrupted code.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from palclient.platforms.locks import get_unpatched, start_thread

# The longest wait in `hand_off`. It leaves most of a checkin's time for after the interruption.
HAND_OFF_S = 0.5

# The packages whose locks and threads a checkin needs.
_CRITICAL = (
    "palclient.client.",
    "palclient.runtime.",
    "palclient.transport.",
    "httpcore.",
    "logging.",
)
# The methods through which an application reaches ``checkin`` or ``close``.
_ENTRY_POINTS = frozenset({"checkin", "close", "__exit__", "__aexit__"})
# Functions that hold none of those locks while the application's code runs. A signal handler that
# interrupts ``wait_lost`` often exits next, so its checkin must still wait for the server.
_SAFE = frozenset({"call_listener", "Lease.wait_lost"})


def is_reentrant() -> bool:
    """Return whether the calling method has interrupted code that it depends on."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - a documented function
    while frame is not None and _get_module(frame).startswith("palclient."):
        if frame.f_code.co_name not in _ENTRY_POINTS:
            return False  # palclient's own call
        frame = frame.f_back
    outermost = None
    while frame is not None:
        module = _get_module(frame)
        # The signals module only wraps the application's handlers.
        if module.startswith(_CRITICAL) and module != "palclient.runtime.signals.":
            return frame.f_code.co_qualname not in _SAFE
        outermost, frame = frame, frame.f_back
    return outermost is not None and _is_own_thread(outermost)


def hand_off(function: Callable[[], None], timeout_s: float) -> None:
    """Run a reentrant call on a new thread, where it can wait for the interrupted code's locks.

    The main thread waits briefly for it, because a signal handler may end the process next.
    """
    unfinished = get_unpatched(_thread, "allocate_lock")()
    unfinished.acquire()

    def work() -> None:
        try:
            function()
        finally:
            unfinished.release()

    # If no thread can start, the exit of the process releases the seats.
    with suppress(RuntimeError):
        # Indirectly, because ``Thread.start`` needs a lock that the interrupted code may hold.
        get_unpatched(_thread, "start_new_thread")(start_thread, (work, "palclient-closing"))
        if threading.get_ident() == threading.main_thread().ident:
            unfinished.acquire(timeout=min(timeout_s, HAND_OFF_S))


def _get_module(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def _is_own_thread(outermost: FrameType) -> bool:
    """Recognize one of our threads while it starts, when its creator waits for it under a lock.

    ``threading.current_thread`` does not know the thread yet.
    """
    if _get_module(outermost) != "threading.":
        return False
    return str(getattr(outermost.f_locals.get("self"), "name", "")).startswith("palclient-")
