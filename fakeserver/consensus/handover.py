"""Planned handover of the master role, like Raft's leadership transfer (T5, E6).

The master first drains: it finishes its pending requests and waits for the successor to catch up.
It then stops serving, votes for the successor in a new term, and resends a `HandoverRequest` until
it gets a response.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.failure_detector import FailureDetector, KnownMaster
from fakeserver.consensus.replication import LogReplicator
from fakeserver.consensus.states import Transition
from fakeserver.consensus.voting_rules import CANDIDATES
from fakeserver.model.events import JournalLine, PeerSend
from fakeserver.model.lineage import last_version
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.peer_messages import HandoverRequest
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, NEVER


@dataclass(frozen=True, slots=True, kw_only=True)
class PendingHandover:
    """A handover request that is resent at ``send_at`` and abandoned at ``deadline``."""

    to: Role
    message: HandoverRequest
    send_at: float
    deadline: float


class HandoverCoordinator:
    """Decides when to hand over, and performs the handover. Times use the node's clock.

    Attributes:
        pending: The handover request that is awaiting a response.
        drain_deadline: When to abort the handover if draining has not finished.
    """

    def __init__(self, config: FakeNodeConfig, durable: DurableState, *, failover_s: float) -> None:
        self._config = config
        self._durable = durable
        self._failover_s = failover_s
        self._successor = Role.SECONDARY if config.role is Role.PRIMARY else Role.PRIMARY
        self._failback_enabled = config.role is Role.SECONDARY and config.primary_is_master
        self.pending: PendingHandover | None = None
        self._next_failback_at = LONG_AGO
        self.drain_deadline = NEVER

    # --- draining ---------------------------------------------------------------------------------

    def start_drain_if_due(
        self,
        replication: LogReplicator,
        detector: FailureDetector,
        now: float,
        *,
        is_stopping: bool,
    ) -> bool:
        """Return whether the master should start draining requests, and set a deadline if so.

        It drains to hand over leadership at shutdown, or to fail back to a recovered primary. The
        successor must be able to take over immediately: in sync, and reachable in both directions.
        """
        wants_handover = is_stopping or (self._failback_enabled and now >= self._next_failback_at)
        is_due = (
            wants_handover
            and replication.followers[self._successor].acked_op is not None
            and detector.was_recently_seen(self._successor, now)
            and self._config.role in detector.peers[self._successor].reachable_peers
        )
        if is_due:
            self.drain_deadline = now + self._failover_s / 2
        return is_due

    def check_drain(
        self, replication: LogReplicator, now: float, *, pending_responses: int
    ) -> Transition | None:
        """Return the outcome of draining before a handover, or None to keep waiting.

        The master hands over once it has responded to every request and its successor has
        acknowledged the last operation. If that times out, it backs off before the next attempt.
        """
        if (
            not pending_responses
            and replication.followers[self._successor].acked_op == replication.op
        ):
            return Transition.HANDED_OVER
        if now < self.drain_deadline:
            return None
        self._next_failback_at = now + self._failover_s
        return Transition.HANDOVER_ABORTED

    def on_master_update(self, before: KnownMaster | None, after: KnownMaster | None) -> None:
        """Reset the failback backoff when the primary starts serving, as it is healthy again."""
        if after is None or after.master is not Role.PRIMARY:
            return
        if before is None or (before.master, before.term) != (after.master, after.term):
            self._next_failback_at = LONG_AGO

    # --- transferring leadership ------------------------------------------------------------------

    def transfer_leadership(self, highest_seen_term: int, now: float) -> None:
        """Vote for the successor in a new term, and schedule a request for it to take over.

        The caller must already have stopped serving.
        """
        durable = self._durable
        term = max(durable.ballot.term, highest_seen_term) + 1
        # Persist the vote before notifying the successor, so that even after a crash this node can
        # neither serve nor vote for another node in that term.
        durable.save_vote(term, self._successor)
        # The successor only accepts if it has caught up with our log position (`lineage`).
        header = durable.message_header()
        header["term"] = term
        message = HandoverRequest(**header, lineage=durable.lineage)
        self.pending = PendingHandover(
            to=self._successor, message=message, send_at=now, deadline=now + self._failover_s
        )
        # Back off, in case the successor fails and this node is elected again.
        self._next_failback_at = now + 4 * self._failover_s
        facts = {"term": term, "to": self._successor.value}
        durable.effects.append(JournalLine(name="handed_over", facts=facts))

    def send_if_due(self, now: float) -> None:
        """Resend the pending handover request once per heartbeat, until its deadline."""
        pending = self.pending
        if pending is None:
            return
        if now >= pending.deadline:
            self.pending = None
        elif now >= pending.send_at:
            self._durable.effects.append(PeerSend(to=pending.to, message=pending.message))
            self.pending = replace(pending, send_at=now + self._config.heartbeat_s)

    def finish(self, term: int) -> bool:
        """Clear the pending handover if its term has been reached, and return True if so."""
        if self.pending is None or term < self.pending.message.term:
            return False
        self.pending = None
        return True

    # --- the successor's side ---------------------------------------------------------------------

    def can_accept(self, request: HandoverRequest, now: float) -> bool:
        """Whether this follower can safely take over leadership from the sender.

        It must be eligible, the term must be new, and its log must be up to date. No other master
        may be alive, and any client leases that this node lost in a crash must have expired.
        """
        durable = self._durable
        blocked_until = max(
            durable.voter.master_alive_until(self._failover_s, request.sender),
            durable.voter.unknown_leases_until(has_history=True),
        )
        return (
            self._config.role in CANDIDATES
            and request.term > durable.ballot.term
            and now >= blocked_until
            and durable.last_applied >= last_version(request.lineage)
        )
