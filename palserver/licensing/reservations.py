"""RESERVE: count how many free seats of a pool are kept for each line of the options file."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

ReserveLines = tuple[int, ...]
"""The numbers of the RESERVE lines that apply to a holder, in the order of the file."""


class Reservations:
    """How much of each reservation is used. ``sizes`` has the seats of each RESERVE line.

    A held seat uses up the first reservation for its holder that has room. Holders with the fewest
    reservations choose first, so the result does not depend on who came first. Most holders match
    one line, and are counted as they come. Those that match several are dealt out to their lines
    anew for each question.

    Attributes:
        total: The reserved seats, used or not.
    """

    def __init__(self, sizes: Mapping[int, int]) -> None:
        self._sizes = sizes
        self.total = self._unused = sum(sizes.values())
        self._of_one = Counter[int]()
        self._of_several = Counter[ReserveLines]()
        self._at_most = Counter[int]()

    def add(self, lines: ReserveLines, seats: int) -> None:
        """Count seats of a holder; a negative number for those that end."""
        for line in lines:
            self._at_most[line] += seats
        if len(lines) == 1:
            self._unused -= self._left(lines[0])
            self._of_one[lines[0]] += seats
            self._unused += self._left(lines[0])
        elif lines:
            self._of_several[lines] += seats
            if not self._of_several[lines]:
                del self._of_several[lines]

    def surely_has(self, lines: ReserveLines, count: int) -> bool:
        """Whether one of these lines keeps ``count`` seats even if all its holders use it."""
        return any(self._sizes[line] - self._at_most[line] >= count for line in lines)

    def by_line(self) -> dict[int, int]:
        """Return how many free seats each line keeps."""
        return {line: self._left(line) for line in self._sizes} | self._deal(Counter())

    def first_keeping(self) -> int:
        """Return the first line that keeps a free seat; 0 if none does."""
        dealt = self._deal(Counter())
        return next((line for line in self._sizes if dealt.get(line, self._left(line))), 0)

    def divide(
        self, lines: ReserveLines, count: int, pending: Counter[ReserveLines]
    ) -> tuple[int, int]:
        """Return how many of ``count`` new seats are reserved for a holder, and what stays kept.

        ``pending`` are seats to count as if they were held.
        """
        left = self._deal(pending)
        before = self._sum(left)
        own = sum(left.get(line, self._left(line)) for line in lines)
        if lines and own < count and (self._of_several or pending):
            # Another holder may make way, and use a reservation that this one does not have.
            with_own = pending.copy()
            with_own[lines] += count
            own = max(own, before - self._sum(self._deal(with_own)))
        own = min(own, count)
        return own, before - own

    def _left(self, line: int, more: int = 0) -> int:
        """Count what a line keeps after the holders that match only it, and ``more`` seats."""
        return max(0, self._sizes[line] - self._of_one[line] - more)

    def _sum(self, left: Mapping[int, int]) -> int:
        """Count the seats that all lines keep, given what `_deal` has left of some."""
        return self._unused + sum(seats - self._left(line) for line, seats in left.items())

    def _deal(self, pending: Counter[ReserveLines]) -> dict[int, int]:
        """Return what is left of the lines that ``pending`` or holders of several may change."""
        claims = self._of_several.copy()
        claims.update(pending)
        left: dict[int, int] = {}
        for lines in sorted(claims, key=lambda lines: (len(lines), lines)):
            if len(lines) == 1:
                left[lines[0]] = self._left(lines[0], claims[lines])
                continue
            rest = claims[lines]
            for line in lines:
                used = min(rest, left.setdefault(line, self._left(line)))
                left[line], rest = left[line] - used, rest - used
        return left
