"""Find the long lines of a large text in a fraction of the time that splitting it takes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple


class LongLine(NamedTuple):
    """Its ``number`` from 1, its ``text`` without the end, and what stands ``before`` it."""

    number: int
    text: str
    before: str


_BEFORE = 32  # characters


def find_long_lines(
    chunks: Iterable[str], ends: str, *, longer_than: int, keep: int
) -> Iterator[LongLine]:
    """Yield the stretches between any of the characters ``ends``, cut after ``keep`` characters.

    Lines are numbered by LF, or by CR until the first LF.
    """
    number, line_end = 1, "\r"
    begun: list[str] = []
    size, before, tail = 0, "", ""
    for chunk in chunks:
        if line_end == "\r" and "\n" in chunk:
            line_end = "\n"
        # A stretch that begins and ends within one piece is short.
        for at in range(0, len(chunk), longer_than):
            piece = chunk[at : at + longer_than]
            last = max(map(piece.rfind, ends))
            first = min(piece.find(end) % (len(piece) + 1) for end in ends)
            if size <= keep:
                begun.append(piece[:first])
            size += first
            if last >= 0:
                if size > longer_than:
                    yield LongLine(number, "".join(begun)[:keep], before)
                before = (tail + piece[: last + 1])[-_BEFORE:]
                begun, size = [piece[last + 1 :]], len(piece) - last - 1
            number += piece.count(line_end)
            tail = (tail + piece[-_BEFORE:])[-_BEFORE:]
    if size > longer_than:
        yield LongLine(number, "".join(begun)[:keep], before)
