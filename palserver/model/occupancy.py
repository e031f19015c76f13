"""An index of the seat table that finds the free and the held seats of one pool quickly."""

from __future__ import annotations

from collections.abc import Iterator

SeatRequirement = tuple[str, bool]
"""What a held seat needs of a license line: this version, and whether it needs BORROW."""


class SeatOccupancyIndex:
    """Which seat numbers of a pool are held, as one byte for each: searching 100,000 takes 1 us.

    It does not know the size of the pool, so a new license changes nothing here.

    Attributes:
        count: The held seats.
        by_use: The same, by what they were granted for.
    """

    def __init__(self) -> None:
        self.count = 0
        self.count_by_requirement: dict[SeatRequirement, int] = {}
        self._held = bytearray()

    def copy(self) -> SeatOccupancyIndex:
        """Return an independent copy."""
        made = SeatOccupancyIndex()
        made.count = self.count
        made.count_by_requirement = self.count_by_requirement.copy()
        made._held = self._held.copy()
        return made

    def add(self, index: int, use: SeatRequirement) -> None:
        """Note that a free seat is held now."""
        if index >= len(self._held):
            self._held += bytes(index + 1 - len(self._held))
        self._held[index] = 1
        self.count += 1
        self.count_by_requirement[use] = self.count_by_requirement.get(use, 0) + 1

    def remove(self, index: int, use: SeatRequirement) -> None:
        """Note that a held seat is free now."""
        self._held[index] = 0
        self.count -= 1
        self.count_by_requirement[use] -= 1
        if not self.count_by_requirement[use]:
            del self.count_by_requirement[use]

    def free_indexes(self, among: range) -> Iterator[int]:
        """Yield the numbers of the free seats, lowest first."""
        yield from self._find(0, among.start, among.stop)
        yield from range(max(among.start, len(self._held)), among.stop)

    def count_free(self, among: range) -> int:
        """Count the free seats."""
        return len(among) - self._held.count(1, among.start, among.stop)

    def held_indexes(self, start: int = 0) -> Iterator[int]:
        """Yield the numbers of the held seats from ``start`` on."""
        return self._find(1, start, len(self._held))

    def _find(self, byte: int, start: int, stop: int) -> Iterator[int]:
        while (start := self._held.find(byte, start, stop)) >= 0:
            yield start
            start += 1
