"""Detect a call from a finalizer or signal handler that has interrupted palclient itself.

Both can run between any two instructions. The interrupted code may hold a lock or be halfway
through an update, and it cannot continue until they return. So they must not wait or change shared
state. Inspecting the stack detects this without any bookkeeping in the interrupted code.

In such a call, ``checkin()`` blocks for at most 0.5 s on the main thread, and returns immediately
on other threads.
"""

from __future__ import annotations

import _thread
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

from palclient.messages import logs
from palclient.platforms.locks import get_unpatched, start_thread

# The maximum wait in `hand_off` if palclient itself was interrupted. It leaves most of the check-in
# timeout for after the interrupted code resumes.
HAND_OFF_S = 0.5

# The packages whose locks and threads a check-in needs.
_OWN_PACKAGES = (
    "palclient.client.",
    "palclient.platforms.resolver.",
    "palclient.runtime.",
    "palclient.transport.",
)
_SHARED_PACKAGES = ("httpcore.", "logging.")
# The methods through which an application reaches ``checkin`` or ``close``.
_ENTRY_POINTS = frozenset({"checkin", "close", "__exit__", "__aexit__"})
# Functions that hold none of those locks while the application's code runs. A signal handler that
# interrupts ``wait_lost`` often exits next, so its check-in must still wait for the server.
_SAFE = frozenset({"call_listener", "Lease.wait_lost"})


def is_reentrant() -> bool:
    """Return whether the caller has interrupted code whose locks it may need."""
    frames = _list_outer_frames()
    for frame in frames:
        if _is_palclient_frame(frame) or _get_module_prefix(frame).startswith(_SHARED_PACKAGES):
            return frame.f_code.co_qualname not in _SAFE
    return bool(frames) and _is_palclient_thread(frames[-1])


def is_main_thread() -> bool:
    """Return whether this is the main thread, without registering an unknown thread."""
    return threading.get_ident() == threading.main_thread().ident


def hand_off(function: Callable[[], None], timeout_s: float) -> None:
    """Run a call from a signal handler or finalizer on a new thread, to avoid a deadlock.

    The interrupted code may hold a lock that the call needs. The main thread waits up to
    ``timeout_s``, since the process may exit next, but only briefly if palclient was interrupted.
    """
    if any(map(_is_palclient_frame, _list_outer_frames())):
        # The call may be blocked until the interrupted code resumes, so a long wait is useless.
        timeout_s = min(timeout_s, HAND_OFF_S)
    completion_lock = get_unpatched(_thread, "allocate_lock")()
    completion_lock.acquire()

    def run_function() -> None:
        # The interrupted code may hold a log handler's lock.
        with logs.postpone_background_records():
            try:
                function()
            finally:
                completion_lock.release()

    # If no thread can be started, the seats are released at process exit instead.
    with suppress(RuntimeError):
        # Start it from a raw thread: ``Thread.start`` needs a lock the interrupted code may hold.
        get_unpatched(_thread, "start_new_thread")(
            start_thread, (run_function, "palclient-closing")
        )
        if is_main_thread():
            completion_lock.acquire(timeout=timeout_s)


def _list_outer_frames() -> list[FrameType]:
    """Return the stack frames of the code that called into palclient, innermost first.

    The list is empty if the call came from within palclient rather than through a public method.
    """
    # Skip this function and its caller in this module.
    frame: FrameType | None = sys._getframe(2)  # noqa: SLF001 - a documented function
    while frame is not None and _get_module_prefix(frame).startswith("palclient."):
        if frame.f_code.co_name not in _ENTRY_POINTS:
            return []
        frame = frame.f_back
    frames = []
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames


def _is_palclient_frame(frame: FrameType) -> bool:
    module = _get_module_prefix(frame)
    # These two only wrap the application's signal handlers and the pipes of its pool.
    is_wrapper = module in {"palclient.runtime.signals.", "palclient.runtime.pool_worker."}
    return module.startswith(_OWN_PACKAGES) and not is_wrapper


def _get_module_prefix(frame: FrameType) -> str:
    return f"{frame.f_globals.get('__name__')}."


def _is_palclient_thread(outermost: FrameType) -> bool:
    """Return whether a stack's outermost frame belongs to a palclient thread.

    This catches a thread that is still starting, while its creator waits for it under a lock.
    ``threading.current_thread`` does not know such a thread yet.
    """
    if _get_module_prefix(outermost) != "threading.":
        return False
    return str(getattr(outermost.f_locals.get("self"), "name", "")).startswith("palclient-")
