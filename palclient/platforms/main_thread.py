"""The main thread, on which Python handles signals, as other threads see it."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from contextlib import suppress

_SAMPLE_S = 0.05
_EVENT_LOOPS = ("exec", "exec_", "mainloop", "MainLoop")  # of Qt, Tk and wxPython


def is_main_thread_idle() -> bool:
    """Whether the main thread, which has not handled a signal, rests in C code and will stay there.

    On Linux a wait of Python ends at a signal, so any rest counts. Elsewhere only event loops do.
    """
    main = threading.main_thread()
    assert main.ident is not None
    if sys.platform != "linux":
        return _get_called_method(main.ident) in _EVENT_LOOPS
    clock = time.pthread_getcpuclockid(main.ident)
    before = time.clock_gettime(clock)
    threading.Event().wait(_SAMPLE_S)
    is_resting = time.clock_gettime(clock) - before < _SAMPLE_S / 10
    # On a busy machine a thread that computes may get no CPU time for long.
    with suppress(OSError), open(f"/proc/self/task/{main.native_id}/stat", "rb") as file:
        # The state follows the name in brackets; R is running, or ready to run.
        is_resting = is_resting and file.read().rpartition(b")")[2].split()[0] != b"R"
    return is_resting


def _get_called_method(ident: int) -> object:
    """Return the name of the C method that a thread is in, if its arguments are plain."""
    import dis

    frame = sys._current_frames().get(ident)  # noqa: SLF001 - documented
    if frame is None:
        return None
    done = [each for each in dis.get_instructions(frame.f_code) if each.offset < frame.f_lasti]
    for each in reversed(done):
        if not each.opname.startswith(
            ("PRECALL", "PUSH_NULL", "LOAD_FAST", "LOAD_CONST", "LOAD_SMALL_INT")
        ):
            return each.argval if each.opname in {"LOAD_ATTR", "LOAD_METHOD"} else None
    return None


def end_by(number: int) -> None:
    """End the process with this signal, from a thread that cannot set Python handlers."""
    if sys.platform != "win32":
        import ctypes

        ctypes.CDLL(None).signal(number, None)  # None: SIG_DFL
    os.kill(os.getpid(), number)


def send_to_main_thread(number: int) -> None:
    """Send a signal to the main thread, to run its handler and to interrupt a wait."""
    ident = threading.main_thread().ident
    if sys.platform == "win32" or ident is None:
        signal.raise_signal(number)
    else:
        signal.pthread_kill(ident, number)
