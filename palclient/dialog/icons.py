"""The icons of the dialog in Tk, whose own have 32 pixels on every screen."""

from __future__ import annotations

from functools import lru_cache
from math import hypot

Color = tuple[int, ...]
# A line with round ends from (x, y) to (x, y), and half its width, in a square of size 1.
Stroke = tuple[float, float, float, float, float]

_DISK: Stroke = (0.5, 0.5, 0.5, 0.5, 0.47)
_WHITE, _DARK = (255, 255, 255), (48, 40, 16)
# The color of the disk, that of the sign, and the strokes of the sign.
_ICONS: dict[str, tuple[Color, Color, tuple[Stroke, ...]]] = {
    "information": (
        (30, 120, 205),
        _WHITE,
        ((0.5, 0.28, 0.5, 0.28, 0.07), (0.5, 0.47, 0.5, 0.73, 0.06)),
    ),
    "warning": (
        (250, 190, 40),
        _DARK,
        ((0.5, 0.27, 0.5, 0.53, 0.06), (0.5, 0.72, 0.5, 0.72, 0.07)),
    ),
    "error": (
        (210, 45, 45),
        _WHITE,
        ((0.35, 0.35, 0.65, 0.65, 0.055), (0.35, 0.65, 0.65, 0.35, 0.055)),
    ),
}


@lru_cache(maxsize=8)
def draw_icon(name: str, size: int, background: Color) -> str:
    """Return an icon as the rows of colors that a photo image of Tk takes."""
    disk, sign, strokes = _ICONS[name]
    layers = ((disk, _DISK), *((sign, each) for each in strokes))

    def paint(column: int, row: int) -> str:
        color = background
        for ink, stroke in layers:
            # The share of the pixel that the stroke covers; shares between 0 and 1 smooth its edge.
            share = 0.5 - size * _measure((column + 0.5) / size, (row + 0.5) / size, stroke)
            if share > 0:
                mixed = zip(color, ink, strict=True)
                color = tuple(round(old + (new - old) * min(1, share)) for old, new in mixed)
        return f"#{bytes(color).hex()}"

    rows = (" ".join(paint(column, row) for column in range(size)) for row in range(size))
    return " ".join(f"{{{row}}}" for row in rows)


def _measure(x: float, y: float, stroke: Stroke) -> float:
    """Return how far a point lies outside a stroke."""
    left, top, right, bottom, radius = stroke
    across, down = right - left, bottom - top
    along = ((x - left) * across + (y - top) * down) / ((across**2 + down**2) or 1)
    along = min(1, max(0, along))
    return hypot(x - left - along * across, y - top - along * down) - radius
