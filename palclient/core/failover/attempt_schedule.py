"""Staggered scheduling of a request across nodes: one node first, then one more at a time."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from math import inf


class NodeRetrySchedule:
    """Decides when a request may be sent to each node during a search for the master.

    Nodes are identified by their index in SERVERNAME.
    """

    def __init__(self, order: tuple[int, ...], *, head_start_until: float, once: bool) -> None:
        """Plan to try the servers (nodes) in ``order``, without retries if ``once`` is set.

        Until the time ``head_start_until``, only the first node is tried.
        """
        self._order = order
        self._head_start_node = order[0]
        self._head_start_until = head_start_until
        self._once = once
        # The earliest retry time of each node that has been tried; `inf` means never.
        self._retry_times: dict[int, float] = {}
        # The earliest time at which the next untried node may be tried.
        self._next_node_at = -inf

    def add_node(self, node: int) -> None:
        """Add a node that was discovered during the search."""
        self._order += (node,)

    def has_head_start(self, now: float) -> bool:
        """Return whether the likely master is still the only node that may be tried."""
        return now < self._head_start_until

    def iter_due_nodes(self, now: float) -> Iterator[int]:
        """Yield the nodes that are due for an attempt.

        Nodes are checked lazily, so calling `record_attempt` during the iteration can postpone the
        remaining ones.
        """
        for node in self._list_eligible(now):
            if self._get_due_at(node) <= now:
                yield node

    def next_attempt_at(self, now: float, busy: Collection[int]) -> float:
        """Return when the next attempt may be due, ignoring the ``busy`` nodes."""
        times = [self._get_due_at(node) for node in self._list_eligible(now) if node not in busy]
        if self.has_head_start(now):
            times.append(self._head_start_until)
        return min(times, default=inf)

    def record_attempt(self, node: int, *, retry_at: float, next_node_at: float) -> None:
        """Record that a request was sent to ``node``, which may be retried at ``retry_at``.

        If this was the node's first attempt, untried nodes must wait until ``next_node_at``, which
        staggers their starts.
        """
        if node not in self._retry_times:
            self._next_node_at = next_node_at
        self.retry_at(node, retry_at)

    def retry_at(self, node: int, at: float) -> None:
        """Schedule a retry of ``node``, or mark it as finished if retries are disabled."""
        self._retry_times[node] = inf if self._once else at

    def add_attempt(self, node: int, now: float) -> None:
        """Make ``node`` due immediately, even if retries are disabled."""
        self._retry_times[node] = now
        self.allow_next_node(now)

    def give_head_start(self, node: int, *, until: float) -> None:
        """Make ``node`` the only node that may be tried until the given time."""
        self._head_start_node = node
        self._head_start_until = until

    def allow_next_node(self, now: float) -> None:
        """End any head start, and let the next untried node be tried immediately."""
        self._head_start_until = min(self._head_start_until, now)
        self._next_node_at = now

    def allow_all_nodes(self, now: float) -> None:
        """Let every node be tried immediately."""
        if not self._once:
            self._retry_times = dict.fromkeys(self._order, now)
        self.allow_next_node(now)

    def expedite(self, node: int, now: float) -> bool:
        """Make ``node`` due immediately; return False if it was tried and cannot be retried."""
        if self._retry_times.get(node) == inf:
            return False
        self._retry_times[node] = now
        return True

    @property
    def is_exhausted(self) -> bool:
        """Whether every node has been tried and none can be retried."""
        return all(self._retry_times.get(node) == inf for node in self._order)

    def _list_eligible(self, now: float) -> tuple[int, ...]:
        return (self._head_start_node,) if self.has_head_start(now) else self._order

    def _get_due_at(self, node: int) -> float:
        return self._retry_times.get(node, self._next_node_at)
