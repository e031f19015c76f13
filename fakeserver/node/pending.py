"""Responses that are held back until their writes are replicated."""

from __future__ import annotations

import heapq

from palserver.licensing.decision import RequestDecision
from palserver.model.timing import NEVER


class UncommittedResponseQueue:
    """Holds responses until a follower acknowledges their writes (E4).

    Attributes:
        waiting: (deadline, decision) by request token. All requests have the same timeout, so
            insertion order is also deadline order.
    """

    def __init__(self) -> None:
        self.waiting: dict[int, tuple[float, RequestDecision]] = {}
        self._disconnected: set[int] = set()
        self._commit_heap: list[tuple[int, int]] = []  # (required operation, token)

    @property
    def next_deadline(self) -> float:
        """When the oldest response times out."""
        for deadline, _ in self.waiting.values():
            return deadline
        return NEVER

    def add(self, token: int, decision: RequestDecision, deadline: float) -> None:
        """Hold a response until its operation is committed or the deadline passes."""
        self.waiting[token] = (deadline, decision)
        heapq.heappush(self._commit_heap, (decision.required_write, token))

    def mark_disconnected(self, token: int) -> None:
        """Record that a client disconnected. Its request still takes effect, and is logged."""
        if token in self.waiting:
            self._disconnected.add(token)

    def pop_committed(self, commit_index: int) -> list[tuple[int | None, RequestDecision]]:
        """Remove and return the decisions whose writes are committed, so they can be sent.

        Each is paired with its request token, or with None if the client has disconnected.
        """
        ready: list[tuple[int | None, RequestDecision]] = []
        # The heap holds (required operation, token) pairs, including requests that timed out.
        while self._commit_heap and self._commit_heap[0][0] <= commit_index:
            _, token = heapq.heappop(self._commit_heap)
            if token in self.waiting:
                _, decision = self.waiting.pop(token)
                ready.append((None if token in self._disconnected else token, decision))
                self._disconnected.discard(token)
        return ready

    def pop_timed_out(self, now: float) -> list[int]:
        """Remove the requests that were not replicated in time, and return their tokens."""
        timed_out = []
        for token, (deadline, _) in self.waiting.items():
            if now < deadline:
                break  # Entries are in deadline order.
            timed_out.append(token)
        for token in timed_out:
            del self.waiting[token]
            self._disconnected.discard(token)
        return timed_out

    def pop_all(self) -> tuple[int, ...]:
        """Remove and return all tokens. A deposed master must not send these responses (G4)."""
        tokens = tuple(self.waiting)
        self.waiting.clear()
        self._disconnected.clear()
        self._commit_heap.clear()
        return tokens
