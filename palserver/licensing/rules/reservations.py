"""Count the unused seats of each RESERVE rule in the options file."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

ReserveLines = tuple[int, ...]
"""The line numbers of the RESERVE rules that match a holder, in file order."""


class ReservationCounter:
    """Counts the unused seats of each RESERVE rule in one pool.

    ``sizes`` maps each rule's line number to the seats it reserves. A held seat is charged to the
    first matching rule that has seats left. Holders who match fewer rules are charged first, so the
    order of checkouts does not matter.

    For example, line 1 reserves 2 seats for a group, and line 2 reserves 1 for a host. Ann matches
    both, and is charged to line 1. When Bob, who matches only line 1, takes 2 seats, Ann is charged
    to line 2 instead:

    >>> reservations = ReservationCounter({1: 2, 2: 1})
    >>> reservations.add((1, 2), seats=1)
    >>> reservations.unused_by_line()
    {1: 1, 2: 1}
    >>> reservations.add((1,), seats=2)
    >>> reservations.unused_by_line()
    {1: 0, 2: 0}

    Most holders match a single rule, and are counted incrementally in the *base* counts. Those who
    match several are reassigned on every query.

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
        """Record that a holder took ``seats`` seats, or released them if the number is negative.

        ``lines`` identifies the RESERVE rules that match the holder. With a single match, the
        running total of unused seats is updated now. With several, the rule to charge depends on
        the other holders, so it is chosen at query time.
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
        """Whether one of these RESERVE rules is certain to have ``count`` unused seats.

        This fast check can give false negatives, as it charges holders to every rule they match.
        """
        return any(self._sizes[line] - self._usage_upper_bound[line] >= count for line in lines)

    def unused_by_line(self) -> dict[int, int]:
        """Return the unused seats of each RESERVE rule, by line number."""
        base_unused = {line: self._base_unused(line) for line in self._sizes}
        return base_unused | self._assign_holders(Counter())

    def first_unused_line(self) -> int:
        """Return the line number of the first RESERVE rule with an unused seat, or 0."""
        unused = self._assign_holders(Counter())
        return next((line for line in self._sizes if unused.get(line, self._base_unused(line))), 0)

    def preview_checkout(
        self, lines: ReserveLines, count: int, pending: Counter[ReserveLines]
    ) -> tuple[int, int]:
        """Return how many reserved seats a checkout would use, and how many would remain in total.

        For example, 2 seats are reserved for Ann and 3 for Bob. If Ann requests 1, the result is
        ``(1, 4)``. If she requests 3, it is ``(2, 3)``.

        Args:
            lines: The line numbers of the RESERVE rules that match the client.
            count: The number of seats requested.
            pending: Additional seats to treat as held, such as those set aside for queued
                checkouts, keyed by their holder's matching rules.
        """
        unused = self._assign_holders(pending)
        total_unused = self._total_unused(unused)
        usable = sum(unused.get(line, self._base_unused(line)) for line in lines)
        if lines and usable < count and (self._multi_match_seats or pending):
            # Other holders may be able to switch to reservations that this client cannot use.
            with_checkout = pending.copy()
            with_checkout[lines] += count
            unused_after = self._total_unused(self._assign_holders(with_checkout))
            usable = max(usable, total_unused - unused_after)
        usable = min(usable, count)
        return usable, total_unused - usable

    def _base_unused(self, line: int, extra_held: int = 0) -> int:
        """Return a rule's unused seats, ignoring holders who also match other rules."""
        return max(0, self._sizes[line] - self._single_match_seats[line] - extra_held)

    def _total_unused(self, overrides: Mapping[int, int]) -> int:
        """Sum the unused seats of all rules, with ``overrides`` replacing some base counts."""
        return self._base_unused_total + sum(
            seats - self._base_unused(line) for line, seats in overrides.items()
        )

    def _assign_holders(self, pending: Counter[ReserveLines]) -> dict[int, int]:
        """Greedily assign held seats to reservations, for holders who match several RESERVE rules.

        Holders with the fewest choices go first, and use their matching rules in file order.
        ``pending`` has additional seats to treat as held, keyed by the line numbers of the matching
        rules. Return the unused seats of each affected rule, by line number.
        """
        demand = self._multi_match_seats.copy()
        demand.update(pending)
        unused: dict[int, int] = {}
        for lines in sorted(demand, key=lambda lines: (len(lines), lines)):
            if len(lines) == 1:
                (line,) = lines
                unused[line] = self._base_unused(line, extra_held=demand[lines])
                continue
            unassigned = demand[lines]
            for line in lines:
                available = unused.get(line, self._base_unused(line))
                used = min(unassigned, available)
                unused[line] = available - used
                unassigned -= used
        return unused
