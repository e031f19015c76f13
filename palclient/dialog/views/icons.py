"""Render the license dialog's icons as PNG data, and load the publisher's logo.

Icons are rendered at the required size, because Tk's built-in icons are always 32 pixels wide.
"""

from __future__ import annotations

import struct
import warnings
import zlib
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from math import hypot

from palclient.dialog.views.colors import blend_colors, parse_color
from palclient.errors import explain
from palclient.messages import logs

PNG_SIGNATURE = b"\x89PNG\r\n\x1a\n"
# A line with round caps in the unit square: (x1, y1, x2, y2, half its width).
Stroke = tuple[float, float, float, float, float]

_WHITE = "#ffffff"
# Icon name -> (disk color, symbol color, strokes of the symbol).
_ICONS: dict[str, tuple[str, str, tuple[Stroke, ...]]] = {
    "information": (
        "#1d70d6",
        _WHITE,
        (
            (0.61, 0.39, 0.61, 0.39, 0.145),
            (0.58, 0.42, 0.31, 0.69, 0.042),
            (0.33, 0.67, 0.39, 0.73, 0.036),
            (0.42, 0.58, 0.47, 0.63, 0.036),
        ),
    ),
    "success": (
        "#1a8a4a",
        _WHITE,
        ((0.31, 0.52, 0.44, 0.65, 0.048), (0.44, 0.65, 0.7, 0.37, 0.048)),
    ),
    "warning": ("#f7b928", "#33280a", ((0.5, 0.29, 0.5, 0.53, 0.05), (0.5, 0.7, 0.5, 0.7, 0.06))),
    "error": (
        "#d13438",
        _WHITE,
        ((0.37, 0.37, 0.63, 0.63, 0.048), (0.37, 0.63, 0.63, 0.37, 0.048)),
    ),
}
_KEY_HOLE: Stroke = (0.635, 0.365, 0.635, 0.365, 0.048)


@lru_cache(maxsize=16)
def draw_icon(name: str, size: int, background: str) -> bytes:
    """Render a round icon, such as ``warning``, as a PNG that is ``size`` pixels wide.

    The icon has a rim in the ``background`` color, so that it stands out when it overlaps a logo.
    """
    disk_color, symbol_color, strokes = _ICONS[name]
    # Each shape is a line with round caps in the unit square: (x1, y1, x2, y2, radius).
    # A line of zero length is therefore a disk.
    disk = (0.5, 0.5, 0.5, 0.5, 0.44)
    disk_with_rim = (0.5, 0.5, 0.5, 0.5, 0.5)
    layers = [(disk_color, disk), *((symbol_color, stroke) for stroke in strokes)]
    if name == "information":  # Its symbol is a key.
        layers.append((disk_color, _KEY_HOLE))
    return _render_strokes(size, background, layers, outline=disk_with_rim)


def draw_arrow(size: int, color: str, background: str) -> bytes:
    """Render the arrow of a drop-down list as a PNG."""
    strokes = ((0.3, 0.42, 0.5, 0.62, 0.045), (0.5, 0.62, 0.7, 0.42, 0.045))
    layers = [(color, stroke) for stroke in strokes]
    return _render_strokes(size, background, layers, outline=(0.5, 0.5, 0.5, 0.5, 1))


def _render_strokes(
    size: int, background: str, layers: Sequence[tuple[str, Stroke]], outline: Stroke
) -> bytes:
    """Render colored strokes as a square, antialiased PNG, transparent outside ``outline``."""

    def render_pixel(column: int, row: int) -> bytes:
        x = (column + 0.5) / size
        y = (row + 0.5) / size
        shapes = ((color, size * _distance_to_stroke(x, y, stroke)) for color, stroke in layers)
        alpha = round(255 * _compute_coverage(size * _distance_to_stroke(x, y, outline)))
        return _composite_pixel(background, shapes) + bytes([alpha])

    rows = [b"".join(render_pixel(column, row) for column in range(size)) for row in range(size)]
    return _encode_png(rows)


def draw_box(radius: int, background: str, layers: Sequence[tuple[str, int]]) -> bytes:
    """Render a rounded rectangle as a nine-patch PNG, which Tk tiles to the size of a widget.

    ``layers`` lists nested shapes, such as a border and a fill, as (color, inset in pixels).
    """

    def render_pixel(column: int, row: int) -> bytes:
        dx = max(0, radius - column - 0.5)
        dy = max(0, radius - row - 0.5)
        shapes = ((color, hypot(dx, dy) - radius + inset) for color, inset in layers)
        return _composite_pixel(background, shapes) + b"\xff"

    def mirror(render: Callable[[int], bytes], center_length: int) -> list[bytes]:
        """Return one edge, the repeated center, and the same edge reversed."""
        edge = [render(index) for index in range(radius)]
        center = [render(radius)] * center_length
        return [*edge, *center, *reversed(edge)]

    def render_row(row: int) -> bytes:
        return b"".join(mirror(lambda column: render_pixel(column, row), center_length=96))

    # Tk draws each tile separately, so a small center would be slow.
    return _encode_png(mirror(render_row, center_length=32))


def _composite_pixel(background: str, shapes: Iterable[tuple[str, float]]) -> bytes:
    """Return the RGB value of a pixel after painting antialiased shapes over ``background``.

    Each shape is given as (color, signed distance from the pixel to its edge).
    """
    color = background
    for shape_color, distance in shapes:
        if coverage := _compute_coverage(distance):
            color = shape_color if coverage == 1 else blend_colors(color, shape_color, coverage)
    return parse_color(color)


def _compute_coverage(signed_distance: float) -> float:
    """Return the fraction of a pixel that a shape covers, given the distance to its edge."""
    return min(1, max(0, 0.5 - signed_distance))


def _distance_to_stroke(x: float, y: float, stroke: Stroke) -> float:
    """Return the signed distance from a point to the edge of a stroke, which is negative inside."""
    x1, y1, x2, y2, radius = stroke
    dx = x2 - x1
    dy = y2 - y1
    # Find the nearest point on the center line, as a fraction of its length.
    fraction = ((x - x1) * dx + (y - y1) * dy) / ((dx**2 + dy**2) or 1)
    fraction = min(1, max(0, fraction))
    return hypot(x - x1 - fraction * dx, y - y1 - fraction * dy) - radius


def _encode_png(rows: Sequence[bytes]) -> bytes:
    """Encode rows of RGBA pixels as a PNG file."""
    header = struct.pack(">IIBBBBB", len(rows[0]) // 4, len(rows), 8, 6, 0, 0, 0)
    pixels = zlib.compress(b"".join(b"\0" + row for row in rows))
    return PNG_SIGNATURE + b"".join(
        struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk))
        for chunk in (b"IHDR" + header, b"IDAT" + pixels, b"IEND")
    )


def shrink_image(pixels: bytes, width: int, size: int) -> bytes:
    """Scale an RGB image down to fit a square of ``size`` pixels, and return it as a PNG.

    This uses a box filter, because Tk's own scaling drops pixels and would make a logo jagged.
    """
    row_bytes = width * 3
    height = len(pixels) // row_bytes
    scale = max(1, max(width, height) / size)
    column_ranges = _split_evenly(width, scale)
    output_rows = []
    for top, bottom in _split_evenly(height, scale):
        source_rows = (pixels[y * row_bytes : (y + 1) * row_bytes] for y in range(top, bottom))
        column_sums = list(map(sum, zip(*source_rows, strict=True)))
        output_row = bytearray()
        for left, right in column_ranges:
            pixel_count = (right - left) * (bottom - top)
            for channel in range(3):
                total = sum(column_sums[left * 3 + channel : right * 3 : 3])
                output_row.append(total // pixel_count)
            output_row.append(255)  # Alpha
        output_rows.append(bytes(output_row))
    return _encode_png(output_rows)


def _split_evenly(length: int, step: float) -> list[tuple[int, int]]:
    """Split ``range(length)`` into (start, stop) ranges of about ``step`` items each."""
    count = max(1, round(length / step))
    return [(index * length // count, (index + 1) * length // count) for index in range(count)]


def load_logo(path: str, decode: Callable[[bytes], bool]) -> bool:
    """Read the publisher's PNG logo and pass it to the toolkit's ``decode`` function.

    Returns True on success. Otherwise, emits a warning and returns False.
    """
    try:
        with open(path, "rb") as file:
            header = file.read(len(PNG_SIGNATURE))
            if header == PNG_SIGNATURE and decode(header + file.read()):
                return True
        reason = "the file is damaged" if header == PNG_SIGNATURE else "it is not a PNG file"
    except (OSError, ValueError) as error:
        reason = explain(error)
    message = f"Could not load the product icon {path}: {reason}."
    if not logs.write("warning", "%s", message):
        warnings.warn(message, RuntimeWarning, stacklevel=1)
    return False
