"""A node among its peers: votes, terms, following, leading (E1 to E6).

`voting_rules` and `handover` make the decisions. This module keeps the order that makes them safe:
a promise is on disk before any message relies on it. Clients are served elsewhere.
"""

from __future__ import annotations

from collections.abc import Sequence

from fakeserver.consensus.durable_state import BARRIER_OP, DurableState
from fakeserver.consensus.failure_detector import create_failure_detector
from fakeserver.consensus.handover import HandoverCoordinator
from fakeserver.consensus.link_log import PeerConnectionLogger
from fakeserver.consensus.replication import LogReplicator
from fakeserver.consensus.states import (
    LEADER_STATES,
    LEASED_STATES,
    TRANSITIONS,
    ReplicaState,
    Transition,
)
from fakeserver.consensus.table_transfer import SnapshotFetcher, SnapshotSender
from fakeserver.consensus.vote_exchange import ElectionManager
from fakeserver.consensus.voting_rules import VoteDecision
from fakeserver.model.events import DiskImage, Halt, JournalLine, PeerSend, SaveBallot
from fakeserver.model.lineage import Lineage, last_version
from fakeserver.model.node_config import FLEXNET, FakeNodeConfig
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HandoverRequest,
    HandoverResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    PeerRequest,
    PeerResponse,
    TableChunkRequest,
    TableChunkResponse,
    VoteRequest,
    VoteResponse,
)
from fakeserver.model.roles import PEER_ROLES
from palserver.model.digests import digest_configuration
from palserver.model.roles import Role
from palserver.model.seats import Record, RecordVersion
from palserver.model.timing import LONG_AGO, MASTER_LEASE_FRACTION, NEVER, failover_s

RESEND_INTERVALS = 2.0
"""An append or a request for records that is unanswered for this many heartbeats is resent."""

MAX_FETCHES_PER_RUN = 10**6
"""The range of transfer numbers for one run of a node, so that runs do not share numbers."""

MAX_TERM_JUMP = 10**6
"""How far a term may be above all that this node has seen: an election a second for eleven days."""


class Replica:
    """The consensus state of one node.

    ``now`` is the node's clock in seconds. Effects are collected in ``out``.
    """

    def __init__(self, config: FakeNodeConfig, disk: DiskImage, now: float) -> None:
        self.role = config.role
        self.state = ReplicaState.FOLLOWING
        self.failover_s = failover_s(config.heartbeat_s, config.heartbeat_interval_s)
        self.durable = DurableState(config, disk, failover_s=self.failover_s, now=now)
        self.detector = create_failure_detector(config.role, config.heartbeat_s, self.failover_s)
        self.replication: LogReplicator | None = None
        self.is_stopping = False
        self.halt: Halt | None = None
        self.effects = self.durable.effects
        self.configuration = digest_configuration(config, config.options)
        self._config = config
        self._election = ElectionManager(
            self.role, self.durable, heartbeat_s=config.heartbeat_s, failover_s=self.failover_s
        )
        self._handover = HandoverCoordinator(config, self.durable, failover_s=self.failover_s)
        self._snapshot_sender = SnapshotSender(self.durable, chunk_size=config.chunk_size)
        self._fetch: SnapshotFetcher | None = None
        self._fetch_number = self.ballot.incarnation * MAX_FETCHES_PER_RUN
        self._next_heartbeat_at = self._elected_at = self._next_peer_check_at = now
        self._previous_master_seen_at = LONG_AGO
        self._barrier_deadline = self._next_election_at = NEVER
        self._live_peers: tuple[Role, ...] = ()
        # The cluster id of each peer whose last request came from another cluster.
        self._foreign_cluster_ids: dict[Role, str] = {}
        self._connection_logger = PeerConnectionLogger(config)

    # --- for the node -----------------------------------------------------------------------------

    @property
    def ballot(self) -> SaveBallot:
        """Cluster, term, vote and incarnation, as they are on disk."""
        return self.durable.ballot

    @property
    def lease_until(self) -> float:
        """Until when this node may answer as master (E5).

        It counts from when the newest acknowledged message was *sent*, and ends before E does.
        """
        if self.replication is None:
            return LONG_AGO
        return self.replication.lease_start + MASTER_LEASE_FRACTION * self.failover_s

    def check_lease(self, now: float) -> None:
        """Step down if the lease or the barrier's time is over (E5).

        Must come first in every event: a master that was frozen must notice before it acts.
        """
        if self.state in LEASED_STATES and now >= self.lease_until:
            # After a longer freeze another node may be master, and only that one writes logs (T6).
            if now < self.lease_until + self._config.heartbeat_s / 2:
                self.effects += self._connection_logger.on_quorum_lost(self.detector, now)
            self._step_down("no second node has acknowledged a heartbeat for too long", now)
        elif self.state is ReplicaState.BARRIER and now >= self._barrier_deadline:
            self._step_down("no second node took the table of the barrier", now)

    def write(self, records: tuple[Record, ...], now: float) -> None:
        """Write the next operation of this master: table, log, then the followers (E4)."""
        if self.replication is None:
            raise ValueError("only a leading node writes")
        self.durable.append(records, now, up_to=self.replication.next_version)
        self.replication.add(records)

    def is_in_startup_delay(self, now: float) -> bool:
        """Whether this node may not vote yet (E2)."""
        voter = self.durable.voter
        return now < max(voter.startup_delay_until, voter.unknown_leases_until(has_history=False))

    # --- messages ---------------------------------------------------------------------------------

    def handle_request(self, ask: PeerRequest, now: float) -> PeerResponse:
        """Answer a request of another node."""
        if self._is_foreign(ask):
            self._on_foreign_request(ask)
            return self._build_response(ask, accepted=False)
        self._foreign_cluster_ids.pop(ask.sender, None)
        if self._has_implausible_term(ask):
            return self._build_response(ask, accepted=False)
        self._record_message(ask, now, is_reply=False)
        match ask:
            case Heartbeat():
                return self._on_heartbeat(ask, now)
            case AppendRequest():
                return self._on_append(ask, now)
            case VoteRequest():
                return self._on_vote_request(ask, now)
            case TableChunkRequest():
                return self._on_table_request(ask, now)
            case HandoverRequest():
                return self._on_transfer(ask, now)

    def handle_response(self, reply: PeerResponse, now: float) -> None:
        """Handle another node's reply, which may be late or repeated."""
        if self._is_foreign(reply) or self._has_implausible_term(reply):
            return
        self._record_message(reply, now, is_reply=True)
        match reply:
            # Each term numbers its operations from 1. A reply of an older one confirms nothing.
            case HeartbeatResponse() if self.replication and reply.term == self.ballot.term:
                self.replication.on_heartbeat_response(reply)
            case AppendResponse() if self.replication and reply.term == self.ballot.term:
                self.replication.on_append_response(reply)
            case VoteResponse() if self.state is ReplicaState.FOLLOWING and not self.is_stopping:
                votes = self._election.count_vote(reply, now)
                if votes:
                    self._become_master(reply.asked_term, votes, how="vote", now=now)
            case TableChunkResponse() if self._fetch and reply.term == self.ballot.term:
                self._on_chunk(self._fetch, reply, now)
            case HandoverResponse():
                if self._handover.finish(reply.term) and reply.accepted:
                    # The successor leads: respect it even before its first heartbeat comes.
                    self.durable.voter = self.durable.voter.with_master_seen(reply.sender, now)
        self._start_serving_if_ready(now)

    def _record_message(self, message: Message, now: float, *, is_reply: bool) -> None:
        if message.term > 0:
            self.durable.adopt_cluster_id(message.cluster)
        self.detector = self.detector.with_message(message, now, is_response=is_reply)
        if message.sender not in self._live_peers:
            self._next_peer_check_at = now
        self._election.highest_seen_term = max(self._election.highest_seen_term, message.term)
        if self.state in LEADER_STATES and message.term > self.ballot.term:
            self._step_down(f"the {message.sender.value} is in term {message.term}", now)

    def _is_foreign(self, message: Message) -> bool:
        """Whether this comes from another cluster, or from a second node with this role."""
        if message.sender is self.role:
            return True
        return message.cluster != self.ballot.cluster and self.ballot.term > 0 and message.term > 0

    def _on_foreign_request(self, ask: PeerRequest) -> None:
        """Halt on a message of another cluster's master, if the third node is of that cluster too.

        A single node may have been started with the wrong files.
        """
        self._foreign_cluster_ids[ask.sender] = ask.cluster
        leads = isinstance(ask, AppendRequest) or (isinstance(ask, Heartbeat) and ask.leading)
        is_majority = all(
            self._foreign_cluster_ids.get(each) == ask.cluster for each in PEER_ROLES[self.role]
        )
        if leads and is_majority and self.state is ReplicaState.FOLLOWING:
            self._halt(
                f"The state here belongs to cluster {self.ballot.cluster!r}; the {ask.sender.value}"
                f" is master of cluster {ask.cluster!r}, as the third node confirms."
            )

    def _has_implausible_term(self, message: Message) -> bool:
        """Whether a message names a term that no election can have reached since the last one.

        If the highest possible term were stored, no later election could succeed.
        """
        named = message.term
        if isinstance(message, VoteRequest | VoteResponse):
            named = max(named, message.asked_term)
        elif isinstance(message, Heartbeat) and message.master is not None:
            named = max(named, message.master_term)
        return named > max(self._election.highest_seen_term, self.ballot.term) + MAX_TERM_JUMP

    def _build_response(self, ask: PeerRequest, *, accepted: bool) -> PeerResponse:
        """Accept or refuse a request; a vote can only be refused here."""
        header, op = self.durable.message_header(), self.durable.last_applied.op
        match ask:
            case Heartbeat():
                return HeartbeatResponse(**header, sent_at=ask.sent_at, accepted=accepted, op=op)
            case AppendRequest():
                return AppendResponse(**header, sent_at=ask.sent_at, accepted=accepted, op=op)
            case TableChunkRequest():
                return self._snapshot_sender.reject(ask)
            case HandoverRequest():
                # The offered term is known from now on, even if it was refused.
                header["term"] = max(self.ballot.term, ask.term)
                return HandoverResponse(**header, accepted=accepted)
            case VoteRequest():
                return self._election.build_response(
                    ask, VoteDecision(granted=False), has_history=False
                )

    # --- following --------------------------------------------------------------------------------

    def _on_heartbeat(self, ask: Heartbeat, now: float) -> PeerResponse:
        if self.is_stopping and self.state not in LEADER_STATES:
            return self._build_response(ask, accepted=False)
        if ask.leading and ask.term >= self.ballot.term:
            self._follow(ask, now)
        if ask.master is None or ask.master_term >= self.ballot.term:
            before = self.detector.known_master(now)
            self.detector = self.detector.with_reported_master(ask, now)
            self._handover.on_master_update(before, self.detector.known_master(now))
        if self.state is ReplicaState.SERVING:
            self.effects += self._connection_logger.compare_configs(
                self.detector, self.configuration
            )
        is_in_step = ask.term == self.ballot.term == self.durable.last_applied.term
        return self._build_response(ask, accepted=ask.leading and is_in_step)

    def _on_append(self, ask: AppendRequest, now: float) -> PeerResponse:
        if ask.term < self.ballot.term or self.is_stopping:
            return self._build_response(ask, accepted=False)
        self._follow(ask, now)
        durable = self.durable
        if not durable.can_append(ask.term, ask.base_op, ask.lineage):
            if ask.lineage and self._fetch is None:
                self._start_fetch(ask.sender, ask.lineage, now)
            return self._build_response(ask, accepted=False)
        # Store what is new; ignore late and repeated messages.
        has, offered = durable.last_applied, RecordVersion(ask.term, ask.op)
        if has < offered:
            new = tuple([record for record in ask.records if record.version > has])
            durable.append(new, now, up_to=offered)
            self._fetch = None
        durable.mark_complete()
        return self._build_response(ask, accepted=True)

    def _follow(self, ask: Heartbeat | AppendRequest, now: float) -> None:
        """Follow a live master (E1)."""
        # Spend the vote of a newer term on its master, so that this node cannot help to elect a
        # second one in it.
        if ask.term > self.ballot.term:
            self.durable.save_vote(ask.term, ask.sender)
            self._fetch = None
        self.durable.voter = self.durable.voter.with_master_seen(ask.sender, now)
        self.detector = self.detector.without_master_before(ask.term)
        self._election.withdraw()
        self._handover.finish(ask.term)

    def _on_vote_request(self, ask: VoteRequest, now: float) -> PeerResponse:
        if self.is_stopping:
            return self._build_response(ask, accepted=False)
        is_in_barrier = self.state is ReplicaState.BARRIER
        leading_until = self._barrier_deadline if is_in_barrier else self.lease_until
        reply = self._election.handle_vote_request(ask, leading_until=leading_until, now=now)
        if reply.granted:
            self.detector = self.detector.without_master_before(ask.asked_term)
            self._fetch = None
        return reply

    # --- fetching what this node lacks (E2, E3) ---------------------------------------------------

    def _start_fetch(
        self, source: Role, lineage: Lineage, now: float, *, after_s: float = 0.0
    ) -> None:
        """Begin to fetch the table of another node; `do_due` sends the requests."""
        self._fetch_number += 1
        self._fetch = SnapshotFetcher(
            self.durable,
            source=source,
            lineage=lineage,
            number=self._fetch_number,
            now=now + after_s,
        )

    def _on_table_request(self, ask: TableChunkRequest, now: float) -> PeerResponse:
        if self.replication and ask.has.term == self.ballot.term:
            self.replication.on_caught_up(ask.sender, ask.has.op)
        # Only after a piece has arrived there: a link that fails in one direction must not keep
        # this node in its barrier.
        if ask.start and ask.term == self.ballot.term:
            self._extend_barrier(now)
        return self._snapshot_sender.handle_request(ask, now)

    def _extend_barrier(self, now: float) -> None:
        """Wait for a transfer that makes progress (E3). Another election would restart it."""
        self._barrier_deadline = now + self.failover_s

    def _on_chunk(self, fetch: SnapshotFetcher, reply: TableChunkResponse, now: float) -> None:
        if not fetch.is_expected(reply):
            return
        is_elected = self.state is ReplicaState.BARRIER
        if not fetch.is_usable(reply):
            # The other node was restarted. A follower waits for the master's next message.
            self._fetch = None
            if is_elected:
                after_s = self._config.heartbeat_s
                self._start_fetch(fetch.source, fetch.lineage, now, after_s=after_s)
            return
        self._extend_barrier(now)
        if fetch.store_chunk(reply, now):
            # Tell the other node that it is done.
            self.effects.append(fetch.request_next_chunk(retry_at=NEVER))
            self._fetch = None
            if is_elected:
                self._begin_term(now)
            else:
                self.durable.mark_complete()

    def _continue_fetch(self, fetch: SnapshotFetcher, now: float) -> None:
        if self.state is ReplicaState.FOLLOWING and now >= fetch.last_progress_at + self.failover_s:
            self._fetch = None
        elif now >= fetch.send_at:
            again_at = now + RESEND_INTERVALS * self._config.heartbeat_s
            self.effects.append(fetch.request_next_chunk(retry_at=again_at))

    # --- leading ----------------------------------------------------------------------------------

    def _become_master(
        self, term: int, votes: Sequence[VoteResponse | HandoverRequest], *, how: str, now: float
    ) -> None:
        """Begin the recovery barrier (E3)."""
        self._previous_master_seen_at = self.durable.voter.master_seen_at
        # First this node's own vote, on disk: after a crash it must not vote for another node in
        # the term that it led.
        self.durable.save_vote(term, self.role)
        self._fetch = None
        self.detector = self.detector.without_master_before(term)
        self._election.withdraw()
        self._handover.finish(term)
        self._elected_at, self._barrier_deadline = now, now + self.failover_s
        self._change_state(Transition.ELECTED)
        self.effects.append(JournalLine(name="elected", facts={"term": term, "how": how}))
        # Every answered grant is on two nodes. So it is in the furthest of these tables.
        furthest = max(votes, key=lambda vote: last_version(vote.lineage))
        if self._config.grants == FLEXNET:
            self.durable.clear(now)
        elif last_version(furthest.lineage) > self.durable.last_applied:
            self._start_fetch(furthest.sender, furthest.lineage, now)
            return
        self._begin_term(now)

    def _begin_term(self, now: float) -> None:
        """Replicate the first operation of this term: the table as it is."""
        self.durable.begin_term(self.ballot.term, now)
        self.replication = LogReplicator(
            role=self.role,
            cluster=self.ballot.cluster,
            lineage=self.durable.lineage,
            resend_s=RESEND_INTERVALS * self._config.heartbeat_s,
            chunk_size=self._config.chunk_size,
        )

    def _start_serving_if_ready(self, now: float) -> None:
        """Start to serve once a second node has the table of this term (E3)."""
        if self.state is not ReplicaState.BARRIER or self.replication is None:
            return
        # Both are needed: the table on two nodes, so that the next master finds every grant, and a
        # lease, since the acknowledgement may have travelled for too long (E5).
        if self.replication.committed < BARRIER_OP or now >= self.lease_until:
            return
        self._change_state(Transition.REPLICATED)
        # A heartbeat at once: the other nodes have parked clients to send here.
        self._next_heartbeat_at = now
        last_heard_at = self._previous_master_seen_at
        facts = {
            "term": self.ballot.term,
            "silent_s": None if last_heard_at == LONG_AGO else now - last_heard_at,
            "barrier_s": now - self._elected_at,
        }
        self.effects += self._connection_logger.on_serving(self.detector, now)
        self.effects.append(JournalLine(name="serving", facts=facts))

    def _step_down(self, reason: str, now: float) -> None:
        # Without replication nothing more is confirmed: the node refuses the requests that wait for
        # an acknowledgement (G4).
        self.replication = self._fetch = None
        self._change_state(Transition.DEPOSED)
        self._election.postpone_until(now)
        facts = {"term": self.ballot.term, "reason": reason}
        self.effects.append(JournalLine(name="deposed", facts=facts))

    # --- handing over (E6) ------------------------------------------------------------------------

    def stop(self, now: float) -> None:
        """Stop gracefully: a master first hands over, if the other candidate is ready."""
        self.is_stopping = True
        self._drain_if_due(now)
        if self.state in {ReplicaState.SERVING, ReplicaState.BARRIER}:
            self._step_down("stopped", now)

    def _drain_if_due(self, now: float) -> None:
        replication = self.replication
        if self.state is not ReplicaState.SERVING or replication is None:
            return
        if self._handover.start_drain_if_due(
            replication, self.detector, now, is_stopping=self.is_stopping
        ):
            self._change_state(Transition.DRAIN)

    def finish_drain(self, now: float, *, pending_responses: int) -> bool:
        """End draining if it is time, with or without a handover. Return whether it has ended."""
        if self.state is not ReplicaState.DRAINING or self.replication is None:
            return False
        outcome = self._handover.check_drain(
            self.replication, now, pending_responses=pending_responses
        )
        if outcome is Transition.HANDED_OVER:
            self._hand_over(now)
        elif outcome is Transition.HANDOVER_ABORTED:
            self._change_state(outcome)
            if self.is_stopping:
                self._step_down("stopped", now)
        return outcome is not None

    def _hand_over(self, now: float) -> None:
        # Stop serving before the successor hears anything: from then on it may lead at any moment.
        self.replication = None
        self._change_state(Transition.HANDED_OVER)
        self._handover.transfer_leadership(self._election.highest_seen_term, now)

    def _on_transfer(self, ask: HandoverRequest, now: float) -> PeerResponse:
        """Lead the offered term: the sender's vote and this node's own are two of three."""
        leads = self.state in LEADER_STATES and self.ballot.term == ask.term
        is_free = self.state is ReplicaState.FOLLOWING and not self.is_stopping
        if is_free and self._handover.can_accept(ask, now):
            self._become_master(ask.term, [ask], how="transfer", now=now)
            leads = True
        return self._build_response(ask, accepted=leads)

    # --- time -------------------------------------------------------------------------------------

    def run_timers(self, now: float) -> None:
        """Do everything that is due."""
        if now >= self._next_peer_check_at:
            self._update_live_peers(now)
        if now >= self._next_heartbeat_at:
            self._send_heartbeats(now)
        if self._handover.pending:
            self._handover.send_if_due(now)
        if self._fetch:
            self._continue_fetch(self._fetch, now)
        self._next_election_at = NEVER
        # While a transfer is pending the node neither halts nor asks for votes: its successor may
        # not have heard yet that it leads.
        if self.state is ReplicaState.FOLLOWING and not self._handover.pending:
            if self.is_stopping:
                self._halt("")
            else:
                self._next_election_at = self._election.start_election_if_due(self.detector, now)
        self._drain_if_due(now)

    @property
    def wake_at(self) -> float:
        """When `do_due` next has something to do."""
        soonest = min(self._next_heartbeat_at, self._next_peer_check_at, self._next_election_at)
        if pending := self._handover.pending:
            soonest = min(soonest, pending.send_at, pending.deadline)
        if self._fetch:
            soonest = min(soonest, self._fetch.send_at)
        if self.state in LEASED_STATES:
            soonest = min(soonest, self.lease_until)
        if self.state is ReplicaState.BARRIER:
            soonest = min(soonest, self._barrier_deadline)
        if self.state is ReplicaState.DRAINING:
            soonest = min(soonest, self._handover.drain_deadline)
        return soonest

    def _send_heartbeats(self, now: float) -> None:
        self._next_heartbeat_at = now + self._config.heartbeat_s
        self._snapshot_sender.drop_unused(before=now - self.failover_s)
        # What was heard since the last heartbeat only delays the next change.
        self._next_peer_check_at = self.detector.next_timeout_at(now)
        known = self.detector.master_to_report(now)
        master, master_term = (known.master, known.term) if known else (None, 0)
        if self.state is ReplicaState.SERVING:
            master, master_term = self.role, self.ballot.term
        message = Heartbeat(
            **self.durable.message_header(),
            sent_at=now,
            leading=self.state in LEADER_STATES,
            master=master,
            master_term=master_term,
            hears=self.detector.responsive_peers(now),
            configuration=self.configuration,
        )
        self.effects += [PeerSend(to=other, message=message) for other in PEER_ROLES[self.role]]

    def _update_live_peers(self, now: float) -> None:
        """Note which nodes are alive; a master logs the changes (T14), and only a master (T6)."""
        self._next_peer_check_at = self.detector.next_timeout_at(now)
        self._live_peers = self.detector.live_peers(now)
        if self.state in LEASED_STATES:
            self.effects += self._connection_logger.update(self._live_peers)

    # --- changes of state -------------------------------------------------------------------------

    def _change_state(self, transition: Transition) -> None:
        self.state = TRANSITIONS[self.state, transition]

    def _halt(self, reason: str) -> None:
        self._change_state(Transition.HALT)
        self.halt = Halt(reason=reason)
