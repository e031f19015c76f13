"""Connect the license dialog to Tk's event loop. The widgets are only imported when needed."""

from __future__ import annotations

import sys
import tkinter as tk
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from palclient.dialog.pages.model import ButtonAction, Page
    from palclient.dialog.views.tk.window import TkWindow

# Tcl aborts the process if the garbage collector frees an interpreter on another thread, so the
# interpreters created here are kept alive until exit.
_interpreters: list[Any] = []


class TkView:
    """The ``DialogView`` for Tk.

    Without a parent, it uses the default root or creates a hidden one. A non-modal view neither
    takes the keyboard focus nor blocks the application's windows.
    """

    def __init__(self, parent: tk.Misc | None, *, is_modal: bool = True) -> None:
        self.pressed: deque[ButtonAction] = deque()
        self._is_modal = is_modal
        self._is_closed = False
        # The parent passed to ``acquire`` may be a splash screen that has since been closed.
        if not is_modal and not _exists(parent):
            parent = None
        parent = parent or getattr(tk, "_default_root", None)
        self._hidden_root = None if parent else _create_hidden_root()
        owner = parent or self._hidden_root
        assert owner is not None
        self._owner = owner.winfo_toplevel()
        self._window: TkWindow | None = None
        # Trace Tcl's background error handler, to detect callbacks that call ``sys.exit``.
        error_handler = self._owner.tk.eval("lindex [interp bgerror {}] 0")
        self._error_trace = ("execution", error_handler, "enter", "lappend ::palclient_failed")
        if is_modal:
            self._owner.tk.call("trace", "add", *self._error_trace)

    def run_events(self, duration_ms: int) -> bool:
        """Process events for ``duration_ms``; return False if the parent window is gone."""
        tcl = self._owner.tk
        # ``vwait`` runs the event loop until the timer sets the variable.
        tcl.eval(f"after {duration_ms} {{set ::palclient_tick 1}}; vwait ::palclient_tick")
        if tcl.eval("info exists ::palclient_failed") == "1":  # A callback raised an exception.
            self._reraise_system_exit()
        with suppress(tk.TclError):  # The application has been destroyed.
            return self._tick()
        self._reraise_system_exit()
        return False

    def is_open(self) -> bool:
        """Return False if the parent window or the application is gone."""
        with suppress(tk.TclError):  # The application has been destroyed.
            return self._tick()
        return False

    def _tick(self) -> bool:
        """Update the dialog window; return whether it, or else its owner, still exists."""
        if self._window is None:
            return bool(self._owner.winfo_exists())
        return self._window.tick()

    def _reraise_system_exit(self) -> None:
        """Raise SystemExit if one of the application's Tk callbacks has called ``sys.exit``.

        tkinter stores that exception and raises it only when ``mainloop`` returns, so this runs a
        ``mainloop`` that returns immediately.
        """
        tcl = self._owner.tk
        tcl.eval("unset -nocomplain ::palclient_failed")
        # ``mainloop`` only runs while the number of windows exceeds this threshold.
        tcl.mainloop(2**31 - 1)
        # tkinter now rejects calls from other threads, although an outer loop may still be running.
        tcl.willdispatch()

    def load(self) -> None:
        """Import the modules that `draw` needs."""
        import palclient.dialog.views.tk.window  # noqa: F401

    def draw(self, title: str, page: Page) -> None:
        """Display ``page``, creating the window on the first call."""
        if self._window is None:
            from palclient.dialog.views.tk.window import TkWindow

            # A new owner is only mapped once Tk is idle. Until then, it would be treated as hidden,
            # and would later compete with the dialog for the keyboard focus.
            self._owner.update_idletasks()
            self._window = TkWindow(
                self._owner, title, page.logo, self.pressed, is_modal=self._is_modal
            )
        self._window.draw(page)

    def show_message(self, title: str, text: str) -> None:
        """Show a message box until the user closes it."""
        options = ("-parent", self._owner, "-icon", "warning", "-title", title, "-message", text)
        self._owner.tk.call("tk_messageBox", *options)

    def raise_window(self) -> None:
        """Bring the window to the front, if it has been shown."""
        if self._window is not None:
            with suppress(tk.TclError):  # It was destroyed with its parent.
                self._window.raise_window()

    def read_field(self) -> str:
        """Return the current value of the page's input field."""
        return self._window.field.get() if self._window else ""

    def ask_for_file(self, title: str) -> str:
        """Show a file chooser; return the path, or an empty string if the user cancels."""
        assert self._window is not None
        return self._window.ask_for_file(title)

    def copy(self, text: str) -> None:
        """Copy text to the clipboard."""
        self._owner.clipboard_clear()
        self._owner.clipboard_append(text)
        if sys.platform == "win32":
            from palclient.platforms.windows.clipboard import persist_text

            persist_text()

    def paste(self) -> str:
        """Return the text on the clipboard, or an empty string."""
        with suppress(tk.TclError):  # The clipboard contains no text.
            return self._owner.clipboard_get()
        return ""

    def close(self) -> None:
        """Destroy the window and any hidden root. Safe to call twice."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._is_modal:
            with suppress(tk.TclError):
                self._owner.tk.call("trace", "remove", *self._error_trace)
        with suppress(tk.TclError):
            if self._window is not None:
                self._window.close()
        if self._hidden_root is not None:
            with suppress(tk.TclError):
                self._hidden_root.destroy()


def repeat_in_tk(parent: tk.Misc | None, callback: Callable[[], int | None]) -> None:
    """Call ``callback`` repeatedly from Tk's event loop.

    ``callback`` returns the delay until its next call in milliseconds, or None to stop.
    """
    widget = parent or getattr(tk, "_default_root", None)
    _repeat(widget.tk if widget else _interpreters[-1], callback)


def _repeat(tcl: Any, callback: Callable[[], int | None]) -> None:
    # Unlike ``after``, this timer belongs to the thread and survives the root's destruction.
    if (delay_ms := callback()) is not None:
        tcl.createtimerhandler(delay_ms, partial(_repeat, tcl, callback))


def may_open_reminder(parent: tk.Misc | None) -> bool:
    """Return whether a reminder window can open without stealing the keyboard focus.

    On macOS, Tk activates the application whenever it maps a window, so the application must
    already have the focus.
    """
    if sys.platform == "darwin":
        widget = parent if _exists(parent) else getattr(tk, "_default_root", None)
        return widget is not None and _exists(widget) and bool(str(widget.tk.call("focus")))
    else:  # noqa: RET505 - on macOS, mypy would report unreachable code
        return True


def _exists(widget: tk.Misc | None) -> bool:
    with suppress(tk.TclError):  # Its root has been destroyed.
        return widget is not None and bool(widget.winfo_exists())
    return False


def _create_hidden_root() -> tk.Tk:
    root = tk.Tk()
    root.withdraw()
    _interpreters.append(root.tk)
    return root
