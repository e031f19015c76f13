"""The consensus state machine of one node: voting, following and leading (E1 to E6).

`voting_rules` and `handover` make the decisions. This module orders their effects so that state is
persisted before any message that depends on it is sent. Clients are served by `fakeserver.node`.
"""

from __future__ import annotations

from collections.abc import Sequence

from fakeserver.consensus.durable_state import INITIAL_NOOP, DurableState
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
"""How many heartbeat intervals to wait before resending an append or chunk request."""

MAX_FETCHES_PER_RUN = 10**6
"""The number of fetch IDs reserved for each run, so that none is reused after a restart."""

MAX_TERM_JUMP = 10**6
"""The largest accepted increase in term: one election per second for eleven days."""


class Replica:
    """The consensus state machine of one node.

    ``now`` is the node's clock in seconds. All I/O is queued in ``effects``.
    """

    def __init__(self, config: FakeNodeConfig, disk: DiskImage, now: float) -> None:
        """Restore the persistent state from ``disk``, and start as a follower."""
        self.role = config.role
        self.state = ReplicaState.FOLLOWING
        self.failover_s = failover_s(config.heartbeat_s, config.heartbeat_interval_s)
        self.durable = DurableState(config, disk, failover_s=self.failover_s, now=now)
        self.detector = create_failure_detector(config.role, config.heartbeat_s, self.failover_s)
        self.replication: LogReplicator | None = None  # Set only while leading.
        self.is_stopping = False
        self.halt: Halt | None = None  # Set when the process should exit.
        self.effects = self.durable.effects  # Queued I/O for the caller to execute.
        self.config_digest = digest_configuration(config, config.options)
        self._config = config
        self._election = ElectionManager(
            self.role, self.durable, heartbeat_s=config.heartbeat_s, failover_s=self.failover_s
        )
        self._handover = HandoverCoordinator(config, self.durable, failover_s=self.failover_s)
        self._snapshot_sender = SnapshotSender(self.durable, chunk_size=config.chunk_size)
        self._fetch: SnapshotFetcher | None = None  # The snapshot download in progress.
        # Each restart (incarnation) uses a new range, so fetch IDs are never reused.
        self._last_fetch_id = self.ballot.incarnation * MAX_FETCHES_PER_RUN
        self._next_heartbeat_at = self._elected_at = self._next_peer_check_at = now
        self._previous_master_seen_at = LONG_AGO
        # A new master steps down unless it commits its first operation by the recovery deadline.
        self._recovery_deadline = self._next_election_at = NEVER
        self._live_peers: tuple[Role, ...] = ()
        # Peers whose last request carried a different cluster ID.
        self._foreign_cluster_ids: dict[Role, str] = {}
        self._connection_logger = PeerConnectionLogger(config)

    # --- interface for the node -------------------------------------------------------------------

    @property
    def ballot(self) -> SaveBallot:
        """The persisted cluster ID, term, vote and restart counter."""
        return self.durable.ballot

    @property
    def lease_until(self) -> float:
        """When the master lease expires, after which this node must not serve (E5).

        The lease starts when the last acknowledged message was *sent*. It is shorter than the
        failover time, so it expires before the peers can elect a new master.
        """
        if self.replication is None:
            return LONG_AGO
        return self.replication.lease_start + MASTER_LEASE_FRACTION * self.failover_s

    def check_lease(self, now: float) -> None:
        """Step down if the master lease has expired, or post-election recovery has timed out.

        Call this before handling any event, so that a suspended master cannot act on a stale lease.
        """
        if self.state in LEASED_STATES and now >= self.lease_until:
            # Report the outage only if noticed promptly. Later, a new master may own debug.log.
            if now < self.lease_until + self._config.heartbeat_s / 2:
                self.effects += self._connection_logger.on_quorum_lost(self.detector, now)
            self._step_down("no second node has acknowledged a heartbeat for too long", now)
        elif self.state is ReplicaState.BARRIER and now >= self._recovery_deadline:
            # Just elected, but no follower confirmed in time that it has this node's seat table.
            self._step_down("no second node took the table of the barrier", now)

    def write(self, records: tuple[Record, ...], now: float) -> None:
        """Apply and log the master's next operation, and queue it for replication (E4)."""
        if self.replication is None:
            raise ValueError("only the master can write")
        self.durable.append(records, now, up_to=self.replication.next_version)
        self.replication.add(records)

    def is_in_startup_delay(self, now: float) -> bool:
        """Whether this node must still wait after startup before it may vote (E2)."""
        voter = self.durable.voter
        return now < max(voter.startup_delay_until, voter.unknown_leases_until(has_history=False))

    # --- messages ---------------------------------------------------------------------------------

    def handle_request(self, request: PeerRequest, now: float) -> PeerResponse:
        """Dispatch a peer's request, rejecting it if its cluster ID or term is invalid."""
        if self._is_foreign(request):
            self._on_foreign_request(request)
            return self._build_response(request, accepted=False)
        self._foreign_cluster_ids.pop(request.sender, None)
        if self._has_implausible_term(request):
            return self._build_response(request, accepted=False)
        self._record_message(request, now, is_response=False)
        match request:
            case Heartbeat():
                return self._on_heartbeat(request, now)
            case AppendRequest():
                return self._on_append(request, now)
            case VoteRequest():
                return self._on_vote_request(request, now)
            case TableChunkRequest():
                return self._on_table_request(request, now)
            case HandoverRequest():
                return self._on_handover_request(request, now)

    def handle_response(self, response: PeerResponse, now: float) -> None:
        """Apply a peer's response to the replication, election or transfer that awaits it."""
        if self._is_foreign(response) or self._has_implausible_term(response):
            return
        self._record_message(response, now, is_response=True)
        match response:
            # Operation numbers restart in each term, so only current acknowledgments count.
            case HeartbeatResponse() if self.replication and response.term == self.ballot.term:
                self.replication.on_heartbeat_response(response)
            case AppendResponse() if self.replication and response.term == self.ballot.term:
                self.replication.on_append_response(response)
            case VoteResponse() if self.state is ReplicaState.FOLLOWING and not self.is_stopping:
                votes = self._election.count_vote(response, now)
                if votes:
                    self._become_master(response.asked_term, votes, how="vote", now=now)
            case TableChunkResponse() if self._fetch and response.term == self.ballot.term:
                self._on_chunk(self._fetch, response, now)
            case HandoverResponse():
                if self._handover.finish(response.term) and response.accepted:
                    # Treat the successor as master even before its first heartbeat arrives.
                    self.durable.voter = self.durable.voter.with_master_seen(response.sender, now)
        self._start_serving_if_ready(now)

    def _record_message(self, message: Message, now: float, *, is_response: bool) -> None:
        """Record the sender's liveness and term. As in Raft, a higher term deposes a leader."""
        if message.term > 0:
            self.durable.adopt_cluster_id(message.cluster)  # Only affects a new node.
        self.detector = self.detector.with_message(message, now, is_response=is_response)
        if message.sender not in self._live_peers:
            self._next_peer_check_at = now
        self._election.highest_seen_term = max(self._election.highest_seen_term, message.term)
        if self.state in LEADER_STATES and message.term > self.ballot.term:
            self._step_down(f"the {message.sender.value} is in term {message.term}", now)

    def _is_foreign(self, message: Message) -> bool:
        """Whether the sender belongs to another cluster, or claims this node's role."""
        if message.sender is self.role:
            return True
        return message.cluster != self.ballot.cluster and self.ballot.term > 0 and message.term > 0

    def _on_foreign_request(self, request: PeerRequest) -> None:
        """Halt if both peers belong to another cluster and the sender is its master.

        The local state must then be wrong. One such peer is not enough evidence, because that peer
        may itself have been started with the wrong files.
        """
        self._foreign_cluster_ids[request.sender] = request.cluster
        is_from_master = isinstance(request, AppendRequest) or (
            isinstance(request, Heartbeat) and request.leading
        )
        is_majority = all(
            self._foreign_cluster_ids.get(peer) == request.cluster for peer in PEER_ROLES[self.role]
        )
        if is_from_master and is_majority and self.state is ReplicaState.FOLLOWING:
            self._halt(
                f"This node's state belongs to cluster {self.ballot.cluster!r}, but both peers are"
                f" in cluster {request.cluster!r}, with the {request.sender.value} as master."
            )

    def _has_implausible_term(self, message: Message) -> bool:
        """Whether a message contains a term too high to have been reached by real elections.

        Such a message is rejected, because storing the maximum term would block all later
        elections.
        """
        highest_term = message.term
        if isinstance(message, VoteRequest | VoteResponse):
            highest_term = max(highest_term, message.asked_term)
        elif isinstance(message, Heartbeat) and message.master is not None:
            highest_term = max(highest_term, message.master_term)
        known_term = max(self._election.highest_seen_term, self.ballot.term)
        return highest_term > known_term + MAX_TERM_JUMP

    def _build_response(self, request: PeerRequest, *, accepted: bool) -> PeerResponse:
        """Build the response type that matches a peer's request.

        Vote and chunk requests are always rejected here; their handlers build successful responses.
        """
        header = self.durable.message_header()
        op = self.durable.last_applied.op
        match request:
            case Heartbeat():
                return HeartbeatResponse(
                    **header, sent_at=request.sent_at, accepted=accepted, op=op
                )
            case AppendRequest():
                return AppendResponse(**header, sent_at=request.sent_at, accepted=accepted, op=op)
            case TableChunkRequest():
                return self._snapshot_sender.reject(request)
            case HandoverRequest():
                # Echo the offered term even when rejecting, so that the sender stops retrying.
                header["term"] = max(self.ballot.term, request.term)
                return HandoverResponse(**header, accepted=accepted)
            case VoteRequest():
                return self._election.build_response(
                    request, VoteDecision(granted=False), has_history=False
                )

    # --- following --------------------------------------------------------------------------------

    def _on_heartbeat(self, request: Heartbeat, now: float) -> PeerResponse:
        """Learn who the master is from a peer's heartbeat, and respond.

        Accepting a heartbeat renews the sender's master lease. It is therefore only accepted from
        the current master, and only once the local log has reached that master's term.
        """
        if self.is_stopping and self.state not in LEADER_STATES:
            return self._build_response(request, accepted=False)
        if request.leading and request.term >= self.ballot.term:
            self._follow(request, now)
        if request.master is None or request.master_term >= self.ballot.term:  # Ignore old masters.
            previous_master = self.detector.known_master(now)
            self.detector = self.detector.with_reported_master(request, now)
            self._handover.on_master_update(previous_master, self.detector.known_master(now))
        if self.state is ReplicaState.SERVING:  # The master logs configuration mismatches.
            self.effects += self._connection_logger.compare_configs(
                self.detector, self.config_digest
            )
        is_in_sync = request.term == self.ballot.term == self.durable.last_applied.term
        return self._build_response(request, accepted=request.leading and is_in_sync)

    def _on_append(self, request: AppendRequest, now: float) -> PeerResponse:
        """Store the records that the master replicates, like Raft's AppendEntries."""
        if request.term < self.ballot.term or self.is_stopping:
            return self._build_response(request, accepted=False)
        self._follow(request, now)
        durable = self.durable
        if not durable.can_append(request.term, request.base_op, request.lineage):
            # Earlier records are missing. Fetch them once the master has sent its log position.
            if request.lineage and self._fetch is None:
                self._start_fetch(request.sender, request.lineage, now)
            return self._build_response(request, accepted=False)
        # Store only new records, because messages may be delayed or duplicated.
        local_version = durable.last_applied
        master_version = RecordVersion(request.term, request.op)
        if local_version < master_version:
            new_records = tuple(
                [record for record in request.records if record.version > local_version]
            )
            durable.append(new_records, now, up_to=master_version)
            self._fetch = None
        durable.mark_log_complete()  # No records are missing now.
        return self._build_response(request, accepted=True)

    def _follow(self, request: Heartbeat | AppendRequest, now: float) -> None:
        """Recognize the sender as master, and abandon any local election or handover."""
        # Use up the new term's vote on its master, so that this node cannot elect a second one.
        if request.term > self.ballot.term:
            self.durable.save_vote(request.term, request.sender)
            self._fetch = None
        self.durable.voter = self.durable.voter.with_master_seen(request.sender, now)
        self.detector = self.detector.without_master_before(request.term)
        self._election.withdraw()
        self._handover.finish(request.term)

    def _on_vote_request(self, request: VoteRequest, now: float) -> PeerResponse:
        """Respond to a candidate, like Raft's RequestVote."""
        if self.is_stopping:
            return self._build_response(request, accepted=False)
        # A leader must not vote until its lease, or its post-election recovery, has timed out.
        is_recovering = self.state is ReplicaState.BARRIER
        leading_until = self._recovery_deadline if is_recovering else self.lease_until
        response = self._election.handle_vote_request(request, leading_until=leading_until, now=now)
        if response.granted:
            # Stop redirecting clients to the previous master, and fetching records from it.
            self.detector = self.detector.without_master_before(request.asked_term)
            self._fetch = None
        return response

    # --- fetching missing records (E2, E3) --------------------------------------------------------

    def _start_fetch(
        self, source: Role, lineage: Lineage, now: float, *, delay_s: float = 0.0
    ) -> None:
        """Start catching up on missing records from the peer ``source``, after ``delay_s``.

        ``lineage`` is that peer's log position. `run_timers` sends the chunk requests.
        """
        self._last_fetch_id += 1
        self._fetch = SnapshotFetcher(
            self.durable,
            source=source,
            lineage=lineage,
            number=self._last_fetch_id,
            now=now + delay_s,
        )

    def _on_table_request(self, request: TableChunkRequest, now: float) -> PeerResponse:
        """Return the next snapshot chunk to a peer that is catching up."""
        # `has` is the peer's last operation. Once it is in this term, replication can resume.
        if self.replication and request.has.term == self.ballot.term:
            self.replication.on_caught_up(request.sender, request.has.op)
        # A new master keeps waiting for the peer only if chunks are arriving (a nonzero offset).
        # Otherwise, a one-way network failure could stall its recovery forever.
        if request.start and request.term == self.ballot.term:
            self._extend_barrier(now)
        return self._snapshot_sender.handle_request(request, now)

    def _extend_barrier(self, now: float) -> None:
        """Allow more time for a transfer in progress, which a new election would restart (E3)."""
        self._recovery_deadline = now + self.failover_s

    def _on_chunk(self, fetch: SnapshotFetcher, response: TableChunkResponse, now: float) -> None:
        """Store a chunk of the snapshot that this node is downloading to catch up with a peer.

        After the last chunk, a follower is in sync, and a newly elected master can begin its term.
        """
        if not fetch.is_expected(response):
            return
        is_new_master = self.state is ReplicaState.BARRIER
        if not fetch.is_usable(response):
            # The peer restarted. A new master retries; a follower waits for the next append.
            self._fetch = None
            if is_new_master:
                delay_s = self._config.heartbeat_s
                self._start_fetch(fetch.source, fetch.lineage, now, delay_s=delay_s)
            return
        self._extend_barrier(now)  # Progress postpones a new master's recovery deadline.
        if fetch.store_chunk(response, now):
            # A final request, past the last chunk, tells the peer that the transfer is complete.
            self.effects.append(fetch.request_next_chunk(retry_at=NEVER))
            self._fetch = None
            if is_new_master:
                self._begin_term(now)
            else:
                self.durable.mark_log_complete()

    def _continue_fetch(self, fetch: SnapshotFetcher, now: float) -> None:
        """Send the next chunk request when due. A follower abandons a stalled transfer."""
        if self.state is ReplicaState.FOLLOWING and now >= fetch.last_progress_at + self.failover_s:
            self._fetch = None
        elif now >= fetch.send_at:
            retry_at = now + RESEND_INTERVALS * self._config.heartbeat_s
            self.effects.append(fetch.request_next_chunk(retry_at=retry_at))

    # --- leading ----------------------------------------------------------------------------------

    def _become_master(
        self, term: int, votes: Sequence[VoteResponse | HandoverRequest], *, how: str, now: float
    ) -> None:
        """Take over after an election or handover, first fetching any newer records from a voter.

        The node does not serve yet. Like a Raft leader, it must first commit a no-op in the new
        term, and it steps down if that takes longer than the failover time.
        """
        self._previous_master_seen_at = self.durable.voter.master_seen_at
        # Persist our vote first, so that a crash cannot lead to a second vote in this term.
        self.durable.save_vote(term, self.role)
        self._fetch = None
        self.detector = self.detector.without_master_before(term)
        self._election.withdraw()
        self._handover.finish(term)
        self._elected_at = now
        self._recovery_deadline = now + self.failover_s
        self._change_state(Transition.ELECTED)
        self.effects.append(JournalLine(name="elected", facts={"term": term, "how": how}))
        # Committed records are on a majority, so the newest log (ours or a voter's) has them all.
        newest_vote = max(votes, key=lambda vote: last_version(vote.lineage))
        if self._config.grants == FLEXNET:
            self.durable.clear(now)  # Emulate FLEXnet, which loses all leases on failover.
        elif last_version(newest_vote.lineage) > self.durable.last_applied:
            self._start_fetch(newest_vote.sender, newest_vote.lineage, now)
            return
        self._begin_term(now)

    def _begin_term(self, now: float) -> None:
        """Log the new term's initial no-op, as a Raft leader does, and start replicating."""
        self.durable.begin_term(self.ballot.term, now)
        self.replication = LogReplicator(
            role=self.role,
            cluster=self.ballot.cluster,
            lineage=self.durable.lineage,
            resend_s=RESEND_INTERVALS * self._config.heartbeat_s,
            chunk_size=self._config.chunk_size,
        )

    def _start_serving_if_ready(self, now: float) -> None:
        """Start serving as the new master once its initial no-op is committed, as in Raft."""
        if self.state is not ReplicaState.BARRIER or self.replication is None:
            return
        # The commit ensures that the next master finds every grant. Check the lease as well,
        # because the acknowledgment may have been delayed until after it expired.
        if self.replication.committed < INITIAL_NOOP or now >= self.lease_until:
            return
        self._change_state(Transition.REPLICATED)
        # Announce this immediately, so that the peers redirect their waiting clients here.
        self._next_heartbeat_at = now
        master_seen_at = self._previous_master_seen_at
        # Record how long the previous master was silent, and how long recovery took.
        timings = {
            "term": self.ballot.term,
            "silent_s": None if master_seen_at == LONG_AGO else now - master_seen_at,
            "barrier_s": now - self._elected_at,
        }
        self.effects += self._connection_logger.on_serving(self.detector, now)
        self.effects.append(JournalLine(name="serving", facts=timings))

    def _step_down(self, reason: str, now: float) -> None:
        # Clearing the replicator makes the node fail all uncommitted requests (G4).
        self.replication = self._fetch = None
        self._change_state(Transition.DEPOSED)
        self._election.on_step_down(now)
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
        """Complete or abort a leadership handover when due. Return True if draining is over."""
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
        # Stop serving first, because the successor may take over as soon as it is notified.
        self.replication = None
        self._change_state(Transition.HANDED_OVER)
        self._handover.transfer_leadership(self._election.highest_seen_term, now)

    def _on_handover_request(self, request: HandoverRequest, now: float) -> PeerResponse:
        """Take over if possible. The sender's vote and this node's vote form a majority."""
        is_leader = self.state in LEADER_STATES and self.ballot.term == request.term
        is_available = self.state is ReplicaState.FOLLOWING and not self.is_stopping
        if is_available and self._handover.can_accept(request, now):
            self._become_master(request.term, [request], how="transfer", now=now)
            is_leader = True
        return self._build_response(request, accepted=is_leader)

    # --- timers -----------------------------------------------------------------------------------

    def run_timers(self, now: float) -> None:
        """Run the tasks that are due: liveness checks, heartbeats, retries and elections."""
        if now >= self._next_peer_check_at:
            self._update_live_peers(now)
        if now >= self._next_heartbeat_at:
            self._send_heartbeats(now)
        if self._handover.pending:
            self._handover.send_if_due(now)
        if self._fetch:
            self._continue_fetch(self._fetch, now)
        self._next_election_at = NEVER
        # Do not exit or start an election during a handover, because the successor may not have
        # received the request yet.
        if self.state is ReplicaState.FOLLOWING and not self._handover.pending:
            if self.is_stopping:
                self._halt("")  # An empty reason means a clean shutdown.
            else:
                self._next_election_at = self._election.start_election_if_due(self.detector, now)
        self._drain_if_due(now)

    @property
    def wake_at(self) -> float:
        """The earliest pending deadline, at which the caller must run the timers again."""
        earliest = min(self._next_heartbeat_at, self._next_peer_check_at, self._next_election_at)
        if pending := self._handover.pending:
            earliest = min(earliest, pending.send_at, pending.deadline)
        if self._fetch:
            earliest = min(earliest, self._fetch.send_at)
        if self.state in LEASED_STATES:
            earliest = min(earliest, self.lease_until)
        if self.state is ReplicaState.BARRIER:
            earliest = min(earliest, self._recovery_deadline)
        if self.state is ReplicaState.DRAINING:
            earliest = min(earliest, self._handover.drain_deadline)
        return earliest

    def _send_heartbeats(self, now: float) -> None:
        """Tell both peers that this node is alive and who the master is.

        Since this runs periodically, it also releases abandoned snapshots.
        """
        self._next_heartbeat_at = now + self._config.heartbeat_s
        self._snapshot_sender.drop_unused(before=now - self.failover_s)
        # Postpone the next liveness check if peers have been seen since the last heartbeat.
        self._next_peer_check_at = self.detector.next_timeout_at(now)
        known = self.detector.master_to_report(now)
        master, master_term = (known.master, known.term) if known else (None, 0)
        if self.state is ReplicaState.SERVING:
            master = self.role
            master_term = self.ballot.term
        message = Heartbeat(
            **self.durable.message_header(),
            sent_at=now,
            leading=self.state in LEADER_STATES,
            master=master,
            master_term=master_term,
            hears=self.detector.responsive_peers(now),  # Reveals one-way network failures.
            configuration=self.config_digest,
        )
        self.effects += [PeerSend(to=peer, message=message) for peer in PEER_ROLES[self.role]]

    def _update_live_peers(self, now: float) -> None:
        """Refresh the list of live peers. Only the master logs the changes (T6, T14)."""
        self._next_peer_check_at = self.detector.next_timeout_at(now)
        self._live_peers = self.detector.live_peers(now)
        if self.state in LEASED_STATES:
            self.effects += self._connection_logger.update(self._live_peers)

    # --- state transitions ------------------------------------------------------------------------

    def _change_state(self, transition: Transition) -> None:
        self.state = TRANSITIONS[self.state, transition]

    def _halt(self, reason: str) -> None:
        self._change_state(Transition.HALT)
        self.halt = Halt(reason=reason)
