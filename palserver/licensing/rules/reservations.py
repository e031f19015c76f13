"""Count how many seats each RESERVE line of the options file still keeps free in a pool."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

ReserveLines = tuple[int, ...]
"""The numbers of the RESERVE lines that apply to a holder, in the order of the file."""


class ReservationCounter:
    """Counts how many seats of each RESERVE line of one pool are still unused.

    ``sizes`` maps the number of each RESERVE line in the options file to the seats that it
    reserves. A held seat uses up one reserved seat, of the first line that matches its holder and
    is not used up. Holders who match fewer lines are counted first, so the order of their checkouts
    does not matter.

    For example, line 1 reserves 2 seats for a group, and line 2 reserves 1 seat for a host. Ann
    matches both lines, and her seat counts for line 1. Then Bob, who matches only line 1, takes 2
    seats. Ann's seat now counts for line 2:

    >>> reservations = Reservations({1: 2, 2: 1})
    >>> reservations.add((1, 2), seats=1)
    >>> reservations.by_line()
    {1: 1, 2: 1}
    >>> reservations.add((1,), seats=2)
    >>> reservations.by_line()
    {1: 0, 2: 0}

    Most holders match one line, and are counted as they come. Holders who match several lines are
    assigned to lines anew whenever the unused seats are counted.

    Attributes:
        total: The number of reserved seats, used or not.
    """

    def __init__(self, sizes: Mapping[int, int]) -> None:
        self._sizes = sizes
        self.total = self._base_unused_total = sum(sizes.values())
        self._single_match_seats = Counter[int]()
        self._multi_match_seats = Counter[ReserveLines]()
        self._usage_upper_bound = Counter[int]()

    def add(self, lines: ReserveLines, seats: int) -> None:
        """Count ``seats`` more seats as held by a holder whom the RESERVE ``lines`` match.

        ``seats`` is negative when the holder returns seats.
        """
        for line in lines:
            self._usage_upper_bound[line] += seats
        if len(lines) == 1:
            self._base_unused_total -= self._base_unused(lines[0])
            self._single_match_seats[lines[0]] += seats
            self._base_unused_total += self._base_unused(lines[0])
        elif lines:
            self._multi_match_seats[lines] += seats
            if not self._multi_match_seats[lines]:
                del self._multi_match_seats[lines]

    def is_guaranteed(self, lines: ReserveLines, count: int) -> bool:
        """Whether one of these RESERVE lines certainly has ``count`` unused seats.

        This is a quick test, and False means only "not certain". A holder who matches several lines
        is counted against each of them, although it uses only one.
        """
        return any(self._sizes[line] - self._usage_upper_bound[line] >= count for line in lines)

    def unused_by_line(self) -> dict[int, int]:
        """Return the unused seats of each RESERVE line, by its number in the options file."""
        return {line: self._base_unused(line) for line in self._sizes} | self._assign_holders(
            Counter()
        )

    def first_unused_line(self) -> int:
        """Return the number of the first RESERVE line that has an unused seat; 0 if none has."""
        dealt = self._assign_holders(Counter())
        return next((line for line in self._sizes if dealt.get(line, self._base_unused(line))), 0)

    def preview_checkout(
        self, lines: ReserveLines, count: int, pending: Counter[ReserveLines]
    ) -> tuple[int, int]:
        """Count the reserved seats that a new checkout would use, and those that would stay unused.

        For example, one RESERVE line keeps 2 seats for ann and another keeps 3 for bob, all unused.
        If ann asks for 1 seat, the result is ``(1, 4)``. If she asks for 3, it is ``(2, 3)``.

        Args:
            lines: The line numbers of the RESERVE lines that apply to the checkout's holder.
            count: How many seats the checkout asks for.
            pending: Seats to count as held although they are not, such as those set aside for
                checkouts ahead in the queue. It maps a holder's RESERVE lines to a number of seats.

        Returns:
            How many of the ``count`` seats come out of the holder's reservations, and how many
                reserved seats of all lines are unused after that.
        """
        left = self._assign_holders(pending)
        before = self._total_unused(left)
        own = sum(left.get(line, self._base_unused(line)) for line in lines)
        if lines and own < count and (self._multi_match_seats or pending):
            # Another holder may make way, and use a reservation that this one does not have.
            with_own = pending.copy()
            with_own[lines] += count
            own = max(own, before - self._total_unused(self._assign_holders(with_own)))
        own = min(own, count)
        return own, before - own

    def _base_unused(self, line: int, more: int = 0) -> int:
        """Return the seats of a RESERVE line, minus the seats of holders who match only this line.

        ``more`` is a further number of seats to subtract. The result is never below 0.
        """
        return max(0, self._sizes[line] - self._single_match_seats[line] - more)

    def _total_unused(self, left: Mapping[int, int]) -> int:
        """Count the unused seats of all RESERVE lines together.

        ``left`` maps the numbers of some lines to their unused seats, and these values are used as
        given. Each other line counts with its reserved seats, minus the seats of the holders who
        match only that line.
        """
        return self._base_unused_total + sum(
            seats - self._base_unused(line) for line, seats in left.items()
        )

    def _assign_holders(self, pending: Counter[ReserveLines]) -> dict[int, int]:
        """Work out which RESERVE lines are used up by the holders who match several lines.

        Each seat of such a holder counts against the first matching line that has an unused seat.
        ``pending`` has further seats to count as held, keyed by the lines that match their holder.

        The result maps line numbers to unused seats. It has only the lines that match such a holder
        or occur in ``pending``.
        """
        claims = self._multi_match_seats.copy()
        claims.update(pending)
        left: dict[int, int] = {}
        for lines in sorted(claims, key=lambda lines: (len(lines), lines)):
            if len(lines) == 1:
                left[lines[0]] = self._base_unused(lines[0], claims[lines])
                continue
            rest = claims[lines]
            for line in lines:
                used = min(rest, left.setdefault(line, self._base_unused(line)))
                left[line], rest = left[line] - used, rest - used
        return left
