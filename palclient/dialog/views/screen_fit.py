"""Calculations that keep the dialog's buttons on the screen. All lengths are in pixels."""

from __future__ import annotations

from math import ceil

MAX_VISIBLE_ROWS = 5
# An estimate, because a window has no title bar to measure until it is shown.
TITLE_BAR_HEIGHT = 40


def shorten_table(row_count: int, row_height: int, excess_height: int) -> int:
    """Return how many table rows to keep in a window that is ``excess_height`` too high."""
    return max(1, row_count - ceil(max(0, excess_height) / row_height))


def compute_shift(start: int, length: int, screen_start: int, screen_length: int) -> int:
    """Return how far to move a window left or up, so that it ends on the screen.

    The window's start is never moved off the screen.
    """
    overhang = start + length - (screen_start + screen_length)
    return max(0, min(overhang, start - screen_start))
