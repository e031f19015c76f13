"""Detect a call from a finalizer or signal handler that has interrupted palclient itself.

Both can run between any two instructions. The interrupted code may hold a lock or be halfway
through an update, and it cannot continue until they return. So they must not wait or change shared
state. Inspecting the stack detects this without any bookkeeping in the interrupted code.
"""

from __future__ import annotations

import sys
from types import FrameType

# The packages whose locks and threads a checkin needs.
_CRITICAL = (
    "palclient.client.",
    "palclient.runtime.",
    "palclient.transport.",
    "httpcore.",
    "logging.",
)
# The methods through which an application reaches ``checkin``.
_ENTRY_POINTS = frozenset({"checkin", "__exit__", "__aexit__"})
# Functions that hold none of those locks while the application's code runs. A signal handler that
# interrupts ``wait_lost`` often exits next, so its checkin must still wait for the server.
_SAFE = frozenset({"call_listener", "Lease.wait_lost"})


def is_reentrant() -> bool:
    """Return whether the calling ``checkin`` has interrupted code that it depends on."""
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


def _get_module(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def _is_own_thread(outermost: FrameType) -> bool:
    """Recognize one of our threads while it starts, when its creator waits for it under a lock.

    ``threading.current_thread`` does not know the thread yet.
    """
    if _get_module(outermost) != "threading.":
        return False
    return str(getattr(outermost.f_locals.get("self"), "name", "")).startswith("palclient-")
