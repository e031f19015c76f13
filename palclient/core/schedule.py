"""When a search for the master may ask each node: one node at first, then one more at a time."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from math import inf


class Schedule:
    """The earliest instant at which each node may be asked, during one search for the master.

    Nodes are indices in SERVERNAME.

    Args:
        order: The nodes, the first to ask first.
        alone_until: Until when only the first of them is asked.
        once: Whether each node is asked only once.
    """

    def __init__(self, order: tuple[int, ...], *, alone_until: float, once: bool) -> None:
        self._order = order
        self._alone = order[0]
        self._alone_until = alone_until
        self._once = once
        # For each node that was asked: from when on it may be asked again.
        self._again_at: dict[int, float] = {}
        # From when on the next node may be asked for the first time.
        self._more_at = -inf

    def is_alone(self, now: float) -> bool:
        """Return whether only one node may be asked at ``now``, while the others must wait."""
        return now < self._alone_until

    def due(self, now: float) -> Iterator[int]:
        """Yield the nodes that may be asked at ``now``.

        The nodes are checked lazily. If the caller asks a yielded node and calls `note_asked`, the
        following nodes may no longer be due.
        """
        for node in self._list_eligible(now):
            if self._get_due_at(node) <= now:
                yield node

    def next_at(self, now: float, busy: Collection[int]) -> float:
        """Return the next instant at which `due` may yield a node that is not in ``busy``.

        ``busy`` has the nodes that have not answered their last request yet.
        """
        dues = [self._get_due_at(node) for node in self._list_eligible(now) if node not in busy]
        return min([*dues, self._alone_until] if self.is_alone(now) else dues, default=inf)

    def note_asked(self, node: int, *, again_at: float, more_at: float) -> None:
        """Note that a node has just been asked, and may be asked again at ``again_at``.

        If that was its first request, the nodes that were not asked yet must wait until
        ``more_at``.
        """
        if node not in self._again_at:
            self._more_at = more_at
        self.ask_again(node, again_at)

    def ask_again(self, node: int, at: float) -> None:
        """Let a node be asked again from ``at`` on."""
        self._again_at[node] = inf if self._once else at

    def ask_alone(self, node: int, *, until: float) -> None:
        """Allow no other node than this one to be asked before the instant ``until``."""
        self._alone, self._alone_until = node, until

    def ask_others(self, now: float) -> None:
        """End the wait for the first node, so that the search may ask a further node at ``now``."""
        self._alone_until = min(self._alone_until, now)
        self._more_at = now

    def ask_all(self, now: float) -> None:
        """Let every node be asked at once."""
        if not self._once:
            self._again_at = dict.fromkeys(self._order, now)
        self.ask_others(now)

    def expedite(self, node: int, now: float) -> bool:
        """Allow a node to be asked at once, and return True.

        Return False instead if each node is asked only once, and this node has had its turn.
        """
        if self._again_at.get(node) == inf:
            return False
        self._again_at[node] = now
        return True

    @property
    def is_exhausted(self) -> bool:
        """Whether no node is left to ask, in a search that asks each node only once."""
        return all(self._again_at.get(node) == inf for node in self._order)

    def _list_eligible(self, now: float) -> tuple[int, ...]:
        return (self._alone,) if self.is_alone(now) else self._order

    def _get_due_at(self, node: int) -> float:
        return self._again_at.get(node, self._more_at)
