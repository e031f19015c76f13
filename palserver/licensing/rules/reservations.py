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

    Most holders match a single rule, and are counted incrementally. Those who match several are
    reassigned on every query.

    Attributes:
        total: The number of reserved seats, used or not.
    """

    def __init__(self, sizes: Mapping[int, int]) -> None:
        self._sizes = sizes
        self.total = self._total_after_single_matches = sum(sizes.values())
        self._single_match_seats = Counter[int]()
        self._multi_match_seats = Counter[ReserveLines]()
        self._usage_upper_bound = Counter[int]()

    def add(self, rules: ReserveLines, seats: int) -> None:
        """Record that a holder took ``seats`` seats, or released them if the number is negative.

        ``rules`` has the line numbers of the seat reservations that match the holder. A single
        match is charged now. With several, the best one to charge depends on the other holders, so
        it is chosen at query time.
        """
        for line in rules:
            self._usage_upper_bound[line] += seats  # As if every match were charged.
        if len(rules) == 1:
            self._total_after_single_matches -= self._left_after_single_matches(rules[0])
            self._single_match_seats[rules[0]] += seats
            self._total_after_single_matches += self._left_after_single_matches(rules[0])
        elif rules:
            self._multi_match_seats[rules] += seats
            if not self._multi_match_seats[rules]:
                del self._multi_match_seats[rules]

    def is_guaranteed(self, rules: ReserveLines, count: int) -> bool:
        """Whether one of these RESERVE rules is certain to have ``count`` unused seats.

        This fast check can give false negatives, as it charges holders to every rule they match.
        """
        return any(self._sizes[line] - self._usage_upper_bound[line] >= count for line in rules)

    def unused_by_line(self) -> dict[int, int]:
        """Return the unused seats of each RESERVE rule, by line number."""
        unused = {line: self._left_after_single_matches(line) for line in self._sizes}
        return unused | self._unused_after_assignment(Counter())

    def first_unused_line(self) -> int:
        """Return the line number of the first RESERVE rule with an unused seat, or 0."""
        unused = self._unused_after_assignment(Counter())
        for line in self._sizes:
            if unused.get(line, self._left_after_single_matches(line)):
                return line
        return 0

    def preview_checkout(
        self, rules: ReserveLines, count: int, tentative_seats: Counter[ReserveLines]
    ) -> tuple[int, int]:
        """Return how many reserved seats a checkout would use, and how many would remain in total.

        For example, 2 seats are reserved for Ann and 3 for Bob. If Ann requests 1, the result is
        ``(1, 4)``. If she requests 3, it is ``(2, 3)``.

        Args:
            rules: The line numbers of the RESERVE rules that match the client.
            count: The number of seats requested.
            tentative_seats: Seats to treat as held, such as those set aside for queued checkouts,
                keyed by their holder's matching rules.
        """
        unused = self._unused_after_assignment(tentative_seats)
        total_unused = self._total_unused(unused)
        usable = sum(unused.get(line, self._left_after_single_matches(line)) for line in rules)
        if rules and usable < count and (self._multi_match_seats or tentative_seats):
            # Other holders may be able to switch to reservations that this client cannot use.
            with_checkout = tentative_seats.copy()
            with_checkout[rules] += count
            unused_after = self._total_unused(self._unused_after_assignment(with_checkout))
            usable = max(usable, total_unused - unused_after)
        usable = min(usable, count)
        return usable, total_unused - usable

    def _left_after_single_matches(self, line: int, extra_held: int = 0) -> int:
        """Return a rule's unused seats, ignoring holders who also match other rules."""
        return max(0, self._sizes[line] - self._single_match_seats[line] - extra_held)

    def _total_unused(self, overrides: Mapping[int, int]) -> int:
        """Sum the unused seats of all rules, with ``overrides`` replacing the counts of some."""
        return self._total_after_single_matches + sum(
            seats - self._left_after_single_matches(line) for line, seats in overrides.items()
        )

    def _unused_after_assignment(self, tentative_seats: Counter[ReserveLines]) -> dict[int, int]:
        """Charge held seats to reservations, and return the affected ones' unused seats by line.

        A holder can match several reservations, such as one for her team and one for her host, but
        each seat uses up only one. Assign greedily, starting with the holders who have the fewest
        choices. ``tentative_seats`` adds hypothetical holders, keyed by the rules they match.
        """
        demand = self._multi_match_seats.copy()
        demand.update(tentative_seats)
        unused: dict[int, int] = {}
        for rules in sorted(demand, key=lambda rules: (len(rules), rules)):
            if len(rules) == 1:
                (line,) = rules
                unused[line] = self._left_after_single_matches(line, extra_held=demand[rules])
                continue
            unassigned = demand[rules]
            for line in rules:
                available = unused.get(line, self._left_after_single_matches(line))
                used = min(unassigned, available)
                unused[line] = available - used
                unassigned -= used
        return unused
