"""Measure the screen of the Qt dialog, and keep the dialog on it."""

from __future__ import annotations

from typing import Any

from palclient.dialog.views.screen_fit import TITLE_BAR_HEIGHT, GrowthTracker

# An estimate for the left and right borders together, like ``TITLE_BAR_HEIGHT``.
_BORDERS_WIDTH = 16
# The limits of a dialog that opens while no monitor is connected. They fit a small screen.
_DEFAULT_MAX_SIZE = (1000, 560)


class WindowPlacement:
    """Moves ``dialog`` only if it has grown past the screen's edge. The user may have parked it."""

    def __init__(self, gui: Any, dialog: Any) -> None:
        self._gui = gui
        self._dialog = dialog
        self._width = GrowthTracker()
        self._height = GrowthTracker()
        self._max_size = _DEFAULT_MAX_SIZE
        self._is_move_postponed = False

    def measure_max_size(self) -> tuple[int, int]:
        """Return the largest width and height that fit on the screen, without the window frame."""
        screen = self._find_screen() or self._gui.QGuiApplication.primaryScreen()
        area = screen.availableGeometry()
        frame_size = self._dialog.frameSize() - self._dialog.size()
        # Without a monitor, Qt has an empty placeholder screen. Keep the last monitor's limits.
        if not area.isEmpty():
            self._max_size = (
                area.width() - max(frame_size.width(), _BORDERS_WIDTH),
                area.height() - max(frame_size.height(), TITLE_BAR_HEIGHT),
            )
        return self._max_size

    def keep_on_screen(self, *, is_new_page: bool) -> None:
        """Move the visible dialog left or up if necessary. Call this after each resize."""
        screen = self._find_screen()
        if screen is None:
            return
        area = screen.availableGeometry()
        frame = self._dialog.frameGeometry()
        # Track the size without the frame, which the window manager only reports later.
        size = self._dialog.size()
        border = frame.size() - size
        # On X11, Qt can measure a frame that the window manager has only just created, at 1x1.
        self._is_move_postponed = not border.isValid()
        if self._is_move_postponed:
            return
        columns = range(area.x(), area.x() + area.width() - border.width())
        rows = range(area.y(), area.y() + area.height() - border.height())
        left = self._width.compute_shift(frame.x(), size.width(), columns, is_new_page=is_new_page)
        up = self._height.compute_shift(frame.y(), size.height(), rows, is_new_page=is_new_page)
        if left or up:
            self._dialog.move(frame.x() - left, frame.y() - up)

    def tick(self) -> None:
        """Make a move that had to wait for the window's frame. Call this regularly."""
        if self._is_move_postponed:
            self.keep_on_screen(is_new_page=False)

    def _find_screen(self) -> Any:
        """Return the screen on which the dialog is or will appear, or None."""
        parent = self._dialog.parentWidget()
        if self._dialog.isVisible():
            # Unlike the center, the top edge does not cross to another screen as the dialog grows.
            geometry = self._dialog.geometry()
            top_center = geometry.center()
            top_center.setY(geometry.top())
            points = [top_center, geometry.topLeft(), geometry.topRight()]
        elif parent is not None:
            points = [parent.window().geometry().center()]
        else:
            points = [self._gui.QCursor.pos()]
        # ``QWidget.screen`` would invalidate a QScreen that a PySide6 application has kept.
        return next(filter(None, map(self._gui.QGuiApplication.screenAt, points)), None)
