"""Connect the license dialog to Qt's event loop. The widgets are only imported when needed.

This module imports no Qt binding by name, but uses the one that the application has imported,
because PyInstaller refuses to package an application whose import statements name several.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from palclient.errors import ConfigError

if TYPE_CHECKING:
    from palclient.dialog.pages.model import ButtonAction, Page
    from palclient.dialog.views.qt.window import QtWindow

BINDINGS = ("PySide6", "PyQt6", "PyQt5")
_applications: list[object] = []
# PySide6 rejects a second QApplication with "Please destroy the <class name> singleton", so our
# class name carries the advice. Ours cannot be destroyed, because the application may be using it.
_APPLICATION_CLASS_NAME = (
    "QApplication created by the license dialog (create yours before calling acquire, or reuse this"
    " one by calling instance() on QApplication)"
)


def find_binding(module: str) -> str | None:
    """Return the name of the binding from which the application has imported ``module``.

    If there are several, prefer the first one that has a QApplication instance.
    """
    imported = [name for name in BINDINGS if sys.modules.get(f"{name}.{module}")]
    running = [
        name for name in imported if sys.modules[f"{name}.QtCore"].QCoreApplication.instance()
    ]
    return next(iter(running or imported), None)


def is_gui_thread() -> bool:
    """Return whether this thread may create widgets. It need not be the main thread."""
    core = sys.modules[f"{find_binding('QtCore')}.QtCore"]
    application = core.QCoreApplication.instance()
    # A missing QApplication will be created on this thread.
    if application is None:
        return True
    # An application may have overwritten its ``thread`` method with a worker.
    return bool(core.QObject.thread(application) == core.QThread.currentThread())


def _ensure_application() -> tuple[Any, Any]:
    """Create a QApplication if there is none, and return the QtCore and QtWidgets modules."""
    binding = find_binding("QtWidgets")
    if binding is None:
        raise ConfigError(
            "The license dialog needs Qt. Import QtWidgets from PySide6, PyQt6 or PyQt5 first."
        )
    core = sys.modules[f"{binding}.QtCore"]
    widgets = sys.modules[f"{binding}.QtWidgets"]
    application = core.QCoreApplication.instance()
    if application is None:
        # The name of this subclass appears in Qt's error if a second QApplication is created.
        application_class = type(_APPLICATION_CLASS_NAME, (widgets.QApplication,), {})
        _applications.append(application_class(sys.argv))  # Prevent garbage collection.
    elif not isinstance(application, widgets.QApplication):
        raise ConfigError(
            f"The license dialog needs a QApplication, not a {type(application).__name__}."
        )
    return core, widgets


def repeat_in_qt(callback: Callable[[], int | None]) -> None:
    """Call ``callback`` repeatedly from Qt's event loop.

    ``callback`` returns the delay until its next call in milliseconds, or None to stop.
    """
    if (delay_ms := callback()) is not None:
        core, _ = _ensure_application()
        core.QTimer.singleShot(delay_ms, lambda: repeat_in_qt(callback))


def _is_visible(widget: Any) -> bool:
    with suppress(RuntimeError):  # Qt has deleted the widget.
        return widget is not None and bool(widget.window().isVisible())
    return False


class QtView:
    """The ``DialogView`` for Qt. It takes the keyboard focus only if it is modal."""

    def __init__(self, parent: Any, *, is_modal: bool = True) -> None:
        self._is_modal = is_modal
        # The parent passed to ``acquire`` may be a splash screen that has since been closed.
        if not is_modal and not _is_visible(parent):
            parent = None
        self.pressed: deque[ButtonAction] = deque()
        self._core, self._widgets = _ensure_application()
        self._parent = parent
        self._was_parent_visible = parent is not None and parent.window().isVisible()
        self._window: QtWindow | None = None

    def run_events(self, duration_ms: int) -> bool:
        """Process events for ``duration_ms``; return False if the parent window is gone."""
        loop = self._core.QEventLoop()
        timer = self._core.QTimer()
        timer.timeout.connect(loop.quit)
        timer.start(duration_ms)
        # ``exec`` returns -1 if the application is quitting.
        is_running: bool = loop.exec() != -1
        timer.stop()
        if not (is_running and self.is_open()):
            return False
        if self._window is not None and _is_visible(self._window.dialog):
            self._window.stacking.update()
            self._window.tick()
        return True

    def is_open(self) -> bool:
        """Return False if the parent window or the application is gone."""
        try:
            is_visible = self._parent is not None and self._parent.window().isVisible()
        except RuntimeError:  # Qt has deleted the parent.
            return False
        return bool(is_visible or not self._was_parent_visible)

    def load(self) -> None:
        """Import the modules that `draw` needs."""
        import palclient.dialog.views.qt.window  # noqa: F401

    def draw(self, title: str, page: Page) -> None:
        """Display ``page``, creating the window on the first call."""
        if self._window is None:
            from palclient.dialog.views.qt.window import QtWindow

            self._window = QtWindow(self._core, self._widgets, self._parent, self.pressed)
            self._window.dialog.setWindowTitle(title)
            if not self._is_modal:
                self._window.show_without_focus()
            self._window.set_logo(page.logo)
        self._window.draw(page)

    def show_message(self, title: str, text: str) -> None:
        """Show a message box until the user closes it."""
        box = self._widgets.QMessageBox(self._parent)
        box.setIcon(self._widgets.QMessageBox.Icon.Warning)
        box.setWindowTitle(title)
        box.setText(text)
        box.setAttribute(self._core.Qt.WidgetAttribute.WA_DeleteOnClose)
        box.setAttribute(self._core.Qt.WidgetAttribute.WA_QuitOnClose, False)
        box.exec()

    def raise_window(self) -> None:
        """Bring the window to the front, if it has been shown."""
        if self._window is not None and _is_visible(dialog := self._window.dialog):
            dialog.showNormal()
            dialog.raise_()
            dialog.activateWindow()

    def read_field(self) -> str:
        """Return the current value of the page's input field."""
        return self._window.read_field() if self._window else ""

    def ask_for_file(self, title: str) -> str:
        """Show a file chooser; return the path, or an empty string if the user cancels."""
        assert self._window is not None
        path, _ = self._widgets.QFileDialog.getOpenFileName(self._window.dialog, title)
        with suppress(RuntimeError):  # The dialog was deleted with its parent.
            self._window.dialog.activateWindow()
        return str(path)

    def copy(self, text: str) -> None:
        """Copy text to the clipboard."""
        self._widgets.QApplication.clipboard().setText(text)

    def paste(self) -> str:
        """Return the text on the clipboard, or an empty string."""
        return str(self._widgets.QApplication.clipboard().text())

    def close(self) -> None:
        """Destroy the window, if there is one."""
        if self._window is None:
            return
        self._window.stacking.restore()
        dialog = self._window.dialog
        self._window = None
        try:
            dialog.hide()
            dialog.deleteLater()
        except RuntimeError:  # The dialog was deleted with its parent.
            return
        # Process the deletion now, because the application's event loop may not be running yet.
        event_type = self._core.QEvent.Type.DeferredDelete
        # In PyQt5, enum members are plain integers.
        self._core.QCoreApplication.sendPostedEvents(
            dialog, getattr(event_type, "value", event_type)
        )
