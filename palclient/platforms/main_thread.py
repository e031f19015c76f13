"""Inspect, wake and signal the main thread, which is where Python runs signal handlers."""

from __future__ import annotations

import _thread
import os
import signal
import sys
import threading
from contextlib import suppress
from types import FrameType
from typing import TYPE_CHECKING

from palclient.platforms.locks import get_unpatched, start_thread

if TYPE_CHECKING:
    from dis import Instruction

# The event loops of these packages run no Python code while idle, and `wake_tk` has no equivalent.
_NATIVE_TOOLKITS = ("PySide6", "PyQt6", "PyQt5", "PySide2", "wx")
_EVENT_LOOP_METHODS = ("exec", "exec_", "MainLoop")
# Opcodes between loading a method and calling it, if the arguments are variables or constants.
_ARGUMENT_OPCODES = (
    "PRECALL",
    "PUSH_NULL",
    "LOAD_FAST",
    "LOAD_NAME",
    "LOAD_CONST",
    "LOAD_SMALL_INT",
)
_VARIABLE_OPCODES = ("LOAD_FAST", "LOAD_NAME", "LOAD_GLOBAL", "LOAD_DEREF")

# Kept alive, because Tcl aborts the process if another thread drops the last reference.
_woken_interpreters: set[object] = set()


def get_main_frame() -> FrameType | None:
    """Return the innermost Python frame of the main thread."""
    thread_id = threading.main_thread().ident or 0
    if thread_id == get_unpatched(_thread, "get_ident")():
        # Return the caller's frame: Nuitka clears `f_back` once a compiled function has returned.
        return sys._getframe(1)  # noqa: SLF001 - documented
    return sys._current_frames().get(thread_id)  # noqa: SLF001 - documented


def has_native_toolkit() -> bool:
    """Return whether the application has imported Qt or wxPython."""
    return any(name in sys.modules for name in _NATIVE_TOOLKITS)


def find_native_event_loop() -> int | None:
    """Return an ID for the Qt or wxPython event loop that the main thread is running, or None.

    The frame itself is not returned, since a reference to it could cause its widgets to be
    destroyed on the calling thread.
    """
    frame = get_main_frame()
    if frame is None or not has_native_toolkit():
        return None
    if _get_called_method(frame) not in _EVENT_LOOP_METHODS or _may_be_sql_query(frame):
        return None
    return id(frame)


def wake_tk() -> None:
    """Wake Tk's main loop, if it is running, so that pending signal handlers run. Does not block.

    tkinter forwards calls from other threads to the main loop, which checks for signals after every
    event. The call runs on a separate thread, because it hangs if the loop has just exited.
    """
    tkinter = sys.modules.get("tkinter")
    frame = get_main_frame()
    if tkinter is None or frame is None or _get_called_method(frame) != "mainloop":
        return
    widget = getattr(tkinter, "_default_root", None)
    if frame.f_globals is vars(tkinter):
        widget = frame.f_locals.get("self", widget)
    if widget is None:
        return
    interpreter = widget.tk
    _woken_interpreters.add(interpreter)

    def send_event() -> None:
        with suppress(RuntimeError, tkinter.TclError):  # The main loop has exited.
            interpreter.call("info", "tclversion")

    with suppress(RuntimeError):  # No thread could be started.
        start_thread(send_event, "palclient-wake-tk")


def _get_called_method(frame: FrameType) -> object:
    """Return the name of the C method that a frame is currently calling, or None if unknown."""
    instructions = _list_instructions_to_method(frame)
    return instructions[-1].argval if instructions else None


def _list_instructions_to_method(frame: FrameType) -> list[Instruction]:
    """Return a frame's bytecode up to the lookup of the method it is calling; empty if unknown.

    C methods have no frame, so scan the bytecode backward from the call to the attribute lookup.
    This works only if the arguments are variables or constants.
    """
    import dis

    preceding = [op for op in dis.get_instructions(frame.f_code) if op.offset < frame.f_lasti]
    while preceding and preceding[-1].opname.startswith(_ARGUMENT_OPCODES):
        preceding.pop()
    is_method = preceding and preceding[-1].opname in {"LOAD_ATTR", "LOAD_METHOD"}
    return preceding if is_method else []


def _may_be_sql_query(frame: FrameType) -> bool:
    """Return whether the ``.exec()`` call in ``frame`` may be a SQL query, not a Qt event loop.

    Qt uses the same method name for both, so this inspects the object that it is called on. Returns
    True if that object cannot be determined.
    """
    import inspect

    sql_modules = {f"{toolkit}.QtSql" for toolkit in _NATIVE_TOOLKITS}
    if not any(name in sys.modules for name in sql_modules):
        return False
    # Walk the bytecode backward: for self.app.exec(), find the attribute app, then the name self.
    instructions = _list_instructions_to_method(frame)[:-1]
    attributes = []
    while instructions and instructions[-1].opname == "LOAD_ATTR":
        attributes.append(instructions.pop().argval)
    if not instructions or not instructions[-1].opname.startswith(_VARIABLE_OPCODES):
        return True
    variable = instructions[-1].argval
    target = frame.f_locals.get(variable, frame.f_globals.get(variable))
    for attribute in reversed(attributes):
        # A static lookup, so that none of the application's code runs on this thread.
        target = inspect.getattr_static(target, attribute, None)
    # Anything but a wrapped C++ object or class, such as a property, leaves the object unknown.
    classes = target.__mro__ if isinstance(target, type) else type(target).__mro__
    modules = {base.__module__ for base in classes}
    is_toolkit_object = any(module.startswith(_NATIVE_TOOLKITS) for module in modules)
    return not is_toolkit_object or bool(modules & sql_modules)


def terminate_with_signal(signum: int) -> None:
    """Terminate the process with a signal, from a thread that cannot call ``signal.signal``."""
    if sys.platform != "win32":
        import ctypes

        ctypes.CDLL(None).signal(signum, None)  # None is SIG_DFL.
    os.kill(os.getpid(), signum)


def send_to_main_thread(signum: int) -> None:
    """Send a signal to the main thread, to run its handler and to interrupt a wait."""
    thread_id = threading.main_thread().ident
    if sys.platform == "win32" or thread_id is None:
        signal.raise_signal(signum)
    else:
        signal.pthread_kill(thread_id, signum)
