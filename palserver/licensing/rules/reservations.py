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

    Most holders match a single rule. Their usage is *fixed*, and is counted incrementally. The
    usage of those who match several is *flexible*, and is reassigned on every query. A rule's
    *base* unused count is its size minus its fixed usage.

    Attributes:
        total: The number of reserved seats, used or not.
    """

    def __init__(self, sizes: Mapping[int, int]) -> None:
        self._sizes = sizes
        self.total = self._total_base_unused = sum(sizes.values())
        self._fixed_usage = Counter[int]()
        self._flexible_usage = Counter[ReserveLines]()
        self._usage_upper_bound = Counter[int]()

    def add(self, rules: ReserveLines, seats: int) -> None:
        """Record that a client took ``seats`` seats, or released them if the number is negative.

        ``rules`` identifies, by line number, the seat reservations that the client may use. With
        just one, its usage is fixed, and is deducted from the unused seats now. With several, it is
        flexible: the best one to use depends on other clients, so it is chosen at query time.
        """
        for line in rules:
            self._usage_upper_bound[line] += seats
        if len(rules) == 1:
            self._total_base_unused -= self._base_unused(rules[0])
            self._fixed_usage[rules[0]] += seats
            self._total_base_unused += self._base_unused(rules[0])
        elif rules:
            self._flexible_usage[rules] += seats
            if not self._flexible_usage[rules]:
                del self._flexible_usage[rules]

    def is_guaranteed(self, rules: ReserveLines, count: int) -> bool:
        """Whether one of these RESERVE rules is certain to have ``count`` unused seats.

        This fast check can give false negatives, as it charges holders to every rule they match.
        """
        return any(self._sizes[line] - self._usage_upper_bound[line] >= count for line in rules)

    def count_reserved(self, rules: ReserveLines) -> int:
        """Count the seats that these RESERVE rules reserve, used or not."""
        return sum(self._sizes[line] for line in rules)

    def unused_by_line(self) -> dict[int, int]:
        """Return the unused seats of each RESERVE rule, by line number."""
        unused = {line: self._base_unused(line) for line in self._sizes}
        return unused | self._compute_unused_by_rule(Counter())

    def first_unused_line(self) -> int:
        """Return the line number of the first RESERVE rule with an unused seat, or 0."""
        unused = self._compute_unused_by_rule(Counter())
        for line in self._sizes:
            if unused.get(line, self._base_unused(line)):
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
        unused = self._compute_unused_by_rule(tentative_seats)
        total_unused = self._total_unused(unused)
        usable = sum(unused.get(line, self._base_unused(line)) for line in rules)
        if rules and usable < count and (self._flexible_usage or tentative_seats):
            # Other holders may be able to switch to reservations that this client cannot use.
            with_checkout = tentative_seats.copy()
            with_checkout[rules] += count
            unused_after = self._total_unused(self._compute_unused_by_rule(with_checkout))
            usable = max(usable, total_unused - unused_after)
        usable = min(usable, count)
        return usable, total_unused - usable

    def _base_unused(self, line: int, extra_held: int = 0) -> int:
        """Return a rule's unused seats, ignoring holders who also match other rules."""
        return max(0, self._sizes[line] - self._fixed_usage[line] - extra_held)

    def _total_unused(self, overrides: Mapping[int, int]) -> int:
        """Sum the unused seats of all rules, with ``overrides`` replacing the counts of some."""
        return self._total_base_unused + sum(
            seats - self._base_unused(line) for line, seats in overrides.items()
        )

    def _compute_unused_by_rule(self, tentative_seats: Counter[ReserveLines]) -> dict[int, int]:
        """Distribute held seats over reservation rules; return what each affected rule has left.

        A user can match several rules, such as one for her team and one for her host, but each seat
        counts against only one. Assign greedily, starting with the users who have the fewest
        choices. ``tentative_seats`` adds hypothetical usage: ``{(4, 7): 2}`` means two seats for
        users who match the rules on lines 4 and 7 of the options file.
        """
        demand = self._flexible_usage.copy()
        demand.update(tentative_seats)
        unused: dict[int, int] = {}
        for rules in sorted(demand, key=lambda rules: (len(rules), rules)):
            if len(rules) == 1:  # Only tentative seats; real ones are already in the base count.
                (line,) = rules
                unused[line] = self._base_unused(line, extra_held=demand[rules])
                continue
            unassigned = demand[rules]
            for line in rules:
                available = unused.get(line, self._base_unused(line))
                used = min(unassigned, available)
                unused[line] = available - used
                unassigned -= used
        return unused
