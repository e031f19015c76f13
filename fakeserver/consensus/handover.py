"""Decide when a master hands over to the other candidate, and carry out the handover (T5, E6).

The master drains: it finishes what it took on and waits until the successor has its whole table.
Then it stops serving, votes for the successor in a new term, and sends a `HandoverRequest` until that is
answered.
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
    """A transfer that is not answered yet: sent again at ``send_at``, given up at ``until``."""

    to: Role
    message: HandoverRequest
    send_at: float
    deadline: float


class HandoverCoordinator:
    """The handovers of one node. ``now`` is its clock, in seconds.

    Attributes:
        pending: The transfer that is not answered yet.
        drain_until: When draining is given up.
    """

    def __init__(self, config: FakeNodeConfig, durable: DurableState, *, failover_s: float) -> None:
        self._config = config
        self._durable = durable
        self._failover_s = failover_s
        self._successor = Role.SECONDARY if config.role is Role.PRIMARY else Role.PRIMARY
        self._prefers_primary = config.role is Role.SECONDARY and config.primary_is_master
        self.pending: PendingHandover | None = None
        self._retry_at = LONG_AGO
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
        """Decide whether this serving master starts to drain, for half of E at most.

        It hands over when it is stopped (E6), and to a primary that has returned (T5). The
        successor must be able to lead at once: it is in step, and both nodes hear each other.
        """
        is_due = (
            (is_stopping or (self._prefers_primary and now >= self._retry_at))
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
        """Decide how draining ends; None while it continues.

        The master hands over once every request is answered and the successor has the whole table.
        """
        if (
            not pending_responses
            and replication.followers[self._successor].acked_op == replication.op
        ):
            return Transition.HANDED_OVER
        if now < self.drain_deadline:
            return None
        self._retry_at = now + self._failover_s
        return Transition.HANDOVER_ABORTED

    def on_master_update(self, before: KnownMaster | None, after: KnownMaster | None) -> None:
        """End the back-off when the primary starts to serve: it has shown that it can lead."""
        if after is None or after.master is not Role.PRIMARY:
            return
        if before is None or (before.master, before.term) != (after.master, after.term):
            self._retry_at = LONG_AGO

    # --- the transfer -----------------------------------------------------------------------------

    def transfer_leadership(self, seen_term: int, now: float) -> None:
        """Vote for the successor in a new term. The caller has stopped serving."""
        durable = self._durable
        term = max(durable.ballot.term, seen_term) + 1
        # The vote is on disk before the successor is notified. Should this node crash in between,
        # it can neither serve nor vote for another node in that term.
        durable.save_vote(term, self._successor)
        message = HandoverRequest(
            **durable.message_header() | {"term": term}, lineage=durable.lineage
        )
        self.pending = PendingHandover(
            to=self._successor, message=message, send_at=now, deadline=now + self._failover_s
        )
        # Back off, in case the successor fails to lead.
        self._retry_at = now + 4 * self._failover_s
        facts = {"term": term, "to": self._successor.value}
        durable.effects.append(JournalLine(name="handed_over", facts=facts))

    def send_if_due(self, now: float) -> None:
        """Send the pending transfer again, or give it up."""
        pending = self.pending
        if pending is None:
            return
        if now >= pending.deadline:
            self.pending = None
        elif now >= pending.send_at:
            self._durable.effects.append(PeerSend(to=pending.to, message=pending.message))
            self.pending = replace(pending, send_at=now + self._config.heartbeat_s)

    def finish(self, term: int) -> bool:
        """End the pending transfer if a message shows that its term is reached.

        Returns:
            Whether there was one to end.
        """
        if self.pending is None or term < self.pending.message.term:
            return False
        self.pending = None
        return True

    # --- the successor's side ---------------------------------------------------------------------

    def can_accept(self, ask: HandoverRequest, now: float) -> bool:
        """Whether this node, which leads nothing, may lead the term that it is offered."""
        durable = self._durable
        blocked_until = max(
            durable.voter.master_alive_until(self._failover_s, ask.sender),
            durable.voter.unknown_leases_until(has_history=True),
        )
        return (
            self._config.role in CANDIDATES
            and ask.term > durable.ballot.term
            and now >= blocked_until
            and durable.last_applied >= last_version(ask.lineage)
        )
