"""The requests that a search has in flight, and whether a server may have executed any of them."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.flow import FlowStepBuilder, RequestFailure
from palclient.core.wire.protocol import ErrorReply, Reply


class AttemptTracker:
    """Tracks the copies of one request. Iterating yields those that are in flight.

    Only this class decides whether the request may have been executed. Each copy counts as executed
    until that is ruled out, so an overlooked case costs a needless check-in rather than a seat.
    """

    def __init__(self, step: FlowStepBuilder) -> None:
        self._step = step
        self._in_flight: dict[int, RequestAttempt] = {}
        self._possible_executions = 0

    def __iter__(self) -> Iterator[RequestAttempt]:
        return iter(self._in_flight.values())

    @property
    def busy_nodes(self) -> set[int]:
        """The nodes that have a request in flight."""
        return {attempt.pending.node for attempt in self}

    def may_have_acted(self, *, apart_from: Reply | None = None) -> bool:
        """Return whether a copy may have taken effect, apart from the reply the caller receives."""
        is_success = apart_from is not None and not isinstance(apart_from, ErrorReply)
        known_executions = 1 if is_success else 0
        return self._possible_executions > known_executions

    def add(self, attempt: RequestAttempt) -> None:
        """Track a copy that is being sent."""
        self._in_flight[attempt.pending.id] = attempt
        self._possible_executions += 1

    def pop(self, request_id: int) -> RequestAttempt | None:
        """Remove and return a finished attempt; None if it is not in flight."""
        return self._in_flight.pop(request_id, None)

    def record_result(self, result: Reply | RequestFailure) -> None:
        """Rule out a finished attempt if it was never sent, or was refused without any effect.

        A success always counts, even from a stale master or under a provisional cluster ID.
        """
        was_not_sent = isinstance(result, RequestFailure) and not result.sent
        was_refused = isinstance(result, ErrorReply) and not result.may_have_acted
        if was_not_sent or was_refused:
            self._possible_executions -= 1

    def abandon(self, attempt: RequestAttempt) -> None:
        """Cancel an attempt that a server may still execute."""
        del self._in_flight[attempt.pending.id]
        self._step.cancel([attempt.pending.id])

    def abandon_all(self) -> None:
        """Cancel the remaining attempts."""
        for attempt in list(self):
            self.abandon(attempt)

    def cancel_other_ports(self, node: int) -> None:
        """Cancel and rule out the copies for a node's other ports, once one port has responded."""
        for attempt in list(self):
            if attempt.pending.node == node:
                self.abandon(attempt)
                self._possible_executions -= 1

    def recall_long_polls(self, masters: Collection[int], term: int, now: float) -> None:
        """Cancel and rule out the long polls that cannot have reached the master of ``term``.

        Any of the possible ``masters`` would execute one on arrival. So would a standby that is
        elected before the cancellation arrives. That rare seat expires with its TTL, which is
        cheaper than a check-in after every slow denial.
        """
        for attempt in list(self):
            if attempt.pending.node not in masters and _can_be_recalled(attempt, term, now):
                self.abandon(attempt)
                self._possible_executions -= 1


def _can_be_recalled(attempt: RequestAttempt, term: int, now: float) -> bool:
    """Return whether an attempt still waits at a standby, which drops it on cancellation."""
    long_poll = attempt.long_poll
    if long_poll is None:
        return False
    # The cancellation takes time to arrive, so rely on only half of the relay's delay.
    return long_poll.relay_term != term or now < attempt.started_at + long_poll.relay_after_s / 2
