"""Detect signal handlers that were installed in C, which ``signal.getsignal`` does not report."""

from __future__ import annotations

import re
import signal
import sys
from collections.abc import Callable
from functools import cache

# The file names of libraries whose handlers for termination signals always exit: ncurses, and Tk,
# which installs them only on macOS. Either may be linked into its extension module.
_EXITING_LIBRARIES = re.compile(rb"libncurses|_curses\.|Tk$|lib(tcl\d+)?tk\d|_tkinter\.")


def has_native_handler(signum: int) -> bool:
    """Return whether a C library, such as SDL or GLib, has installed a handler for a signal.

    Compares the handler that is actually installed with the one that Python expects. Must be called
    on the main thread. Returns False if the platform offers no way to check.
    """
    get_handler_address = _load_getsig()
    if get_handler_address is None:
        return False
    handler = signal.getsignal(signum)
    if isinstance(handler, signal.Handlers):
        return get_handler_address(signum) != handler
    python_address = _find_python_handler()
    return python_address is not None and get_handler_address(signum) != python_address


def find_exiting_handler(signum: int) -> int | None:
    """Return the address of a termination signal's C handler if it is known to exit, or None.

    The handler is identified by the library that contains it. That of ``faulthandler`` never
    qualifies: it exits only if it chains to a handler that does, which it does not reveal.
    """
    get_handler_address = _load_getsig()
    if get_handler_address is None:
        return None
    address = get_handler_address(signum)
    return address if _EXITING_LIBRARIES.match(_find_library_name(address)) else None


def restore_native_handler(signum: int, address: int) -> None:
    """Reinstall a handler that `find_exiting_handler` returned. Works from any thread."""
    import ctypes

    ctypes.CDLL(None).signal(signum, ctypes.c_void_p(address))


def _find_library_name(address: int) -> bytes:
    """Return the file name of the shared library that contains an address; empty if unknown."""
    if sys.platform != "win32":
        import ctypes

        dladdr = getattr(ctypes.CDLL(None), "dladdr", None)
        info = (ctypes.c_char_p * 4)()  # Dl_info has four pointers, and the first is the path.
        if dladdr is not None and dladdr(ctypes.c_void_p(address), info):
            path: bytes = info[0] or b""
            return path.rpartition(b"/")[2]
    return b""


@cache
def _load_getsig() -> Callable[[int], int] | None:
    """Load ``PyOS_getsig``, which returns the address of a signal's current handler."""
    try:
        import ctypes

        prototype = ctypes.PYFUNCTYPE(ctypes.c_size_t, ctypes.c_int)
        return prototype(("PyOS_getsig", ctypes.pythonapi))
    except (ImportError, AttributeError):  # This build has no ctypes or no exported symbols.
        return None


@cache
def _find_python_handler() -> int | None:
    """Return the address of the C function that the interpreter installs for Python handlers.

    It is not exported, so temporarily install a handler for an unused signal and read it back.
    """
    get_handler_address = _load_getsig()
    if sys.platform != "win32" and get_handler_address is not None:
        for signum in (signal.SIGURG, signal.SIGWINCH):  # Both are ignored by default.
            if signal.getsignal(signum) == get_handler_address(signum) == signal.SIG_DFL:
                signal.signal(signum, lambda *_: None)
                try:
                    return get_handler_address(signum)
                finally:
                    signal.signal(signum, signal.SIG_DFL)
    return None
