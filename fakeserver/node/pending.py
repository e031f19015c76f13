"""Requests that are done, but not replicated yet."""

from __future__ import annotations

import heapq

from palserver.licensing.decision import RequestDecision
from palserver.model.timing import NEVER


class UncommittedResponseQueue:
    """Decisions that wait for a second node's acknowledgement (E4).

    Attributes:
        waiting: Deadline and decision by token, oldest first. All wait equally long.
    """

    def __init__(self) -> None:
        self.waiting: dict[int, tuple[float, RequestDecision]] = {}
        self._disconnected: set[int] = set()
        self._by_op: list[tuple[int, int]] = []

    @property
    def next_deadline(self) -> float:
        """When the oldest one has waited for too long."""
        for until, _ in self.waiting.values():
            return until
        return NEVER

    def add(self, token: int, decision: RequestDecision, until: float) -> None:
        """Hold a reply back until its operation is on two nodes, or until a deadline."""
        self.waiting[token] = (until, decision)
        heapq.heappush(self._by_op, (decision.required_write, token))

    def mark_disconnected(self, token: int) -> None:
        """Note that a client disconnected. What was decided for it stands, and is still logged."""
        if token in self.waiting:
            self._disconnected.add(token)

    def pop_committed(self, committed: int) -> list[tuple[int | None, RequestDecision]]:
        """Remove the decisions whose operation is on two nodes.

        Returns:
            Token and decision; None for the token of a client that disconnected.
        """
        confirmed: list[tuple[int | None, RequestDecision]] = []
        while self._by_op and self._by_op[0][0] <= committed:
            _, token = heapq.heappop(self._by_op)
            if token in self.waiting:
                _, decision = self.waiting.pop(token)
                confirmed.append((None if token in self._disconnected else token, decision))
                self._disconnected.discard(token)
        return confirmed

    def pop_timed_out(self, now: float) -> list[int]:
        """Remove the decisions that were not acknowledged in time, and return their tokens."""
        overdue = []
        for token, (until, _) in self.waiting.items():
            if now < until:
                break
            overdue.append(token)
        for token in overdue:
            del self.waiting[token]
            self._disconnected.discard(token)
        return overdue

    def pop_all(self) -> tuple[int, ...]:
        """Remove all: the mastership is lost, and none of these replies may leave (G4)."""
        tokens = tuple(self.waiting)
        self.waiting.clear()
        self._disconnected.clear()
        self._by_op.clear()
        return tokens
