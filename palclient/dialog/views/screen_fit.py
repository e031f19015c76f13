"""Calculations that keep the dialog's buttons on the screen. All lengths are in pixels.

The dialog resizes for each page, and moves only if it grows past the edge of the screen.
"""

from __future__ import annotations

from math import ceil

MAX_VISIBLE_ROWS = 5
# An estimate, because a window has no title bar to measure until it is shown.
TITLE_BAR_HEIGHT = 40


def shorten_table(row_count: int, row_height: int, excess_height: int) -> int:
    """Return how many table rows to keep in a window that is ``excess_height`` too high."""
    return max(1, row_count - ceil(max(0, excess_height) / row_height))


class GrowthTracker:
    """Follows a window's width or height, to move it only when it grows past the screen's edge."""

    def __init__(self) -> None:
        self._length = 0
        self._max_length = 0  # On the current page.

    def compute_shift(self, start: int, length: int, screen: range, *, is_new_page: bool) -> int:
        """Return how far to move the window left or up. Its start never leaves the screen."""
        # The user has parked a window that overhangs already. It must not jump back whenever its
        # table loses a row and regains it.
        was_parked = start + self._length > screen.stop
        has_grown = length > (self._max_length if was_parked and not is_new_page else self._length)
        self._length = length
        self._max_length = length if is_new_page else max(length, self._max_length)
        overhang = start + length - screen.stop
        return max(0, min(overhang, start - screen.start)) if has_grown else 0
