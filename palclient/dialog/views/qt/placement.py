"""Measure the screen of the Qt dialog, and keep the dialog on it."""

from __future__ import annotations

from typing import Any

from palclient.dialog.views.screen_fit import TITLE_BAR_HEIGHT, compute_shift

# An estimate for the left and right borders together, like ``TITLE_BAR_HEIGHT``.
_BORDERS_WIDTH = 16


class WindowPlacement:
    """Moves ``dialog`` only if it has grown past the screen's edge. The user may have parked it."""

    def __init__(self, gui: Any, dialog: Any) -> None:
        self._gui = gui
        self._dialog = dialog
        self._previous_width = 0
        self._previous_height = 0

    def measure_max_size(self) -> tuple[int, int]:
        """Return the largest width and height that fit on the screen, without the window frame."""
        area = self._find_screen_area()
        frame_size = self._dialog.frameSize() - self._dialog.size()
        return (
            area.width() - max(frame_size.width(), _BORDERS_WIDTH),
            area.height() - max(frame_size.height(), TITLE_BAR_HEIGHT),
        )

    def keep_on_screen(self) -> None:
        """Move the visible dialog left or up if necessary. Call this after each resize."""
        dialog = self._dialog
        area = self._find_screen_area()
        frame = dialog.frameGeometry()
        shift_left = 0
        shift_up = 0
        if dialog.width() > self._previous_width:
            shift_left = compute_shift(frame.x(), frame.width(), area.x(), area.width())
        if dialog.height() > self._previous_height:
            shift_up = compute_shift(frame.y(), frame.height(), area.y(), area.height())
        self._previous_width = dialog.width()
        self._previous_height = dialog.height()
        if shift_left or shift_up:
            dialog.move(frame.x() - shift_left, frame.y() - shift_up)

    def _find_screen_area(self) -> Any:
        """Return the usable area of the screen on which the dialog is, or will appear."""
        parent = self._dialog.parentWidget()
        if self._dialog.isVisible():
            # Unlike the center, the top edge does not cross to another screen as the dialog grows.
            point = self._dialog.geometry().center()
            point.setY(self._dialog.geometry().top())
        elif parent is not None:
            point = parent.window().geometry().center()
        else:
            point = self._gui.QCursor.pos()
        # ``QWidget.screen`` would invalidate a QScreen that a PySide6 application has kept.
        application = self._gui.QGuiApplication
        screen = application.screenAt(point) or application.primaryScreen()
        return screen.availableGeometry()
