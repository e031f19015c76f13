"""Search for the master when it is unknown, slow to respond, or has failed.

The search sends a request, such as a checkout, to the nodes until a master responds. A node is
*slow* if it has not responded within ``RetryPolicy.stagger_s`` plus one round trip. A *hint* is a
standby's response that names the master. The rules are:

1. If no master is known, the request initially goes only to the first node in SERVERNAME. A failed
   master is tried last.
2. If a node is slow, fails, or is not the master, the request is also sent to the next node, as a
   long poll that waits for a master (``long_poll.py``). A failed master must first respond to an
   ordinary request.
3. After a hint, the request goes to the named master immediately. The hint is ignored if the master
   of that term or a later one has failed, or if the named node already has a request in flight.
4. A node that did not respond is retried after ``RetryPolicy.delay_s``, without a long poll. A node
   that did respond may get another long poll.
5. The first response from the current master ends the search and cancels all other requests.
6. A response from a stale master also triggers a check for a rollback (``rollback.py``).
7. A long poll may ask its standby to relay the request to the master (``relay.py``).

Within any period of ``RetryPolicy.probe_s``, a node gets the request at most three times: in its
turn, after a hint, and as a long poll.
"""

from __future__ import annotations

from math import inf

from palclient.core.attempt_log import FailedAttemptLog, RequestAttempt
from palclient.core.attempt_schedule import NodeRetrySchedule
from palclient.core.flow import (
    FailureKind,
    FlowEvent,
    FlowStep,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    TimerFired,
)
from palclient.core.json_fields import InvalidReplyError
from palclient.core.lease_timing import attempt_timeout_s
from palclient.core.long_poll import choose_long_poll, should_long_poll_again
from palclient.core.protocol import (
    INVALID_REQUEST,
    NOT_SERVING,
    UNAUTHORIZED,
    ErrorReply,
    LongPoll,
    Reply,
    Request,
    decode,
    encode,
)
from palclient.core.relay import (
    RELAY_STAGGER_S,
    RelayPlanner,
    build_brief_relay,
    may_have_been_relayed,
)
from palclient.core.retry import JITTER
from palclient.core.rollback import RollbackDetector
from palclient.core.routing import MasterResponse, MasterUnavailableResult, RequestRoutingContext
from palclient.core.status_request import StatusReply
from palclient.core.topology import (
    NodeFailed,
    RollbackCandidate,
    Topology,
    is_current,
    make_observation,
)
from palclient.models import Probe, Role
from palclient.values import replace

# Extra time for the runner to report the requests that timed out at the deadline.
DEADLINE_GRACE_S = 0.05
# The stagger is shortened so that this many starts fit before the deadline and every node is tried.
MIN_STAGGERED_STARTS = 4
# With a short timeout, the configuration is checked this many times before the deadline.
CONFIG_CHECKS_PER_TIMEOUT = MIN_STAGGERED_STARTS**2
# ``on_no_response`` is first called after this long, or as soon as every node has failed.
NO_RESPONSE_THRESHOLD_S = 1.0
NO_RESPONSE_POLL_INTERVAL_S = 0.1


class NodeSearchState:
    """The state of one node during a search for the master."""

    __slots__ = (
        "failures",
        "has_responded",
        "hint_followed_at",
        "hinted_term",
        "is_feature_missing",
        "is_key_rejected",
        "is_stale_master",
        "is_term_current",
        "knows_of_master",
        "last_immediate_retry_at",
        "offer_term",
        "paused_until",
        "stepped_down_in_term",
    )

    def __init__(self, *, has_responded: bool = False) -> None:
        """Start tracking one server during a search for the cluster's master."""
        self.failures = 0  # Consecutive attempts without a response.
        self.has_responded = has_responded
        # What the node's last response showed:
        self.is_term_current = False
        self.is_stale_master = False  # It claimed to be master in an outdated or disputed term.
        self.knows_of_master = False
        self.is_feature_missing = False  # Its license does not include the feature.
        self.is_key_rejected = False  # It rejected the access key.
        self.paused_until = -inf  # The end of the backoff after an "overloaded" response.
        self.hint_followed_at = -inf  # When it was last tried because a node named it as master.
        self.hinted_term = -1  # The term in which another node has just named it as master.
        self.last_immediate_retry_at = -inf  # When a long poll was last resent without a delay.
        self.offer_term = -1  # The term in which its offer to relay was last taken up.
        self.stepped_down_in_term = -1  # The term in which it stepped down as master.


class MasterSearch:
    """The state machine that decides which node to try next and interprets the responses.

    `dispatch.search_master` drives it in a loop, getting the requests to send from `next_step` and
    passing each resulting event to `handle_event`.
    """

    def __init__(
        self,
        request: Request,
        context: RequestRoutingContext,
        *,
        now: float,
        deadline: float,
        once: bool,
    ) -> None:
        """Start a search from the client's current view of the cluster."""
        topology = context.tracker.topology
        self.request = request
        self.context = context
        self.started_at = now
        self.deadline = deadline
        self.is_single_pass = once  # Try each node only once.
        self.generation = topology.generation
        self.nodes = [NodeSearchState() for _ in topology.nodes]
        self.relay = RelayPlanner(request, context, now=now, deadline=deadline)
        self._may_add_attempt = once
        # Try the preferred node alone at first, except during a failover, when any may be master.
        is_failing_over = topology.presumed_master is None and topology.failed_term
        self.schedule = NodeRetrySchedule(
            self.relay.order_nodes(topology),
            head_start_until=now if is_failing_over else now + self._slow_threshold_s,
            once=once,
        )
        self.in_flight: dict[int, RequestAttempt] = {}
        self.ids_to_cancel: list[int] = []
        self.attempt_log = FailedAttemptLog()
        # The masters of this election term and all earlier ones are considered failed.
        self.failed_term = topology.failed_term
        # Whether a node may have executed the request without the client learning the result.
        self.may_have_been_executed = False
        self.last_request_id = 0
        # Status polls that check whether a stale master was restored from a backup, by node.
        self.rollback_polls: dict[int, RollbackDetector] = {}
        self.unsent_poll_requests: list[PendingRequest] = []

    # --- identifying nodes; `AddressSearch` overrides these ---

    def _get_entry(self, node: int, /) -> int:
        """Return the index of the node's entry in SERVERNAME."""
        return node

    def _address_request(self, pending: PendingRequest, _node: int, /) -> PendingRequest:
        """Direct a request for a SERVERNAME entry to one of that entry's nodes."""
        return pending

    def _is_known_master(self, node: int, topology: Topology) -> bool:
        return topology.master == node

    def _find_named_master(self, problem: ErrorReply, _now: float, /) -> int | None:
        """Return the node that a standby names as master, or None if it is unknown."""
        return self.context.tracker.topology.index_of_role(problem.master)

    def _list_roles(self) -> list[Role | None]:
        return [node.role for node in self.context.tracker.topology.nodes]

    def _list_possible_masters(self) -> list[int]:
        """Return the nodes that may be the current master, the likeliest first."""
        topology = self.context.tracker.topology
        if self.relay.offer and self.relay.offer.relays_to:
            return topology.list_possible_masters(self.relay.offer.relays_to)
        if topology.last_master is not None:
            return [topology.last_master]
        return [node for node, state in enumerate(self.nodes) if not state.has_responded]

    # --- sending requests ---

    def next_step(self, now: float) -> FlowStep:
        """Return which HTTP requests to start and cancel now, and when to wake up next.

        A node that already has a request in flight is skipped.
        """
        self._suspect_slow_master(now)
        self._hurry_delayed_relays(now)
        to_start = self.unsent_poll_requests
        self.unsent_poll_requests = []
        if now < self.deadline:
            for node in self.schedule.iter_due_nodes(now):
                if not self._has_request_in_flight(node):
                    to_start += self._start_attempt(node, now)
        to_cancel = tuple(self.ids_to_cancel)
        self.ids_to_cancel = []
        return FlowStep(
            start=tuple(to_start),
            cancel=to_cancel,
            wake_at=self._get_wake_time(now),
            route=self.context.route,
        )

    def adopt_attempt(self, attempt: RequestAttempt) -> None:
        """Take over a request that was sent to the known master before the search started."""
        self.last_request_id = attempt.pending.id
        self.in_flight[attempt.pending.id] = attempt
        self._schedule_after_attempt(attempt.pending.node, attempt.started_at)

    def _get_wake_time(self, now: float) -> float | None:
        """Return when the next attempt, configuration check or timeout is due; None if never."""
        if now < self.deadline:
            busy_nodes = {attempt.pending.node for attempt in self.in_flight.values()}
            wake_at = min(self.schedule.next_attempt_at(now, busy_nodes), self.deadline)
            if self.context.on_no_response is not None:
                # This callback checks whether the configuration now lists other servers. With a
                # short timeout, call it more often so that there is still time to try them.
                timeout_s = self.deadline - self.started_at
                interval_s = min(NO_RESPONSE_POLL_INTERVAL_S, timeout_s / CONFIG_CHECKS_PER_TIMEOUT)
                wake_at = min(wake_at, max(self._first_config_check_at, now + interval_s))
        else:
            wake_at = self._hard_deadline  # The end of the grace period for requests in flight.
        return None if wake_at == inf else wake_at

    def _suspect_slow_master(self, now: float) -> None:
        """Treat the known master as failed if it is slow to respond.

        Requests to the other nodes then ask them to wait for a newly elected master. Otherwise they
        would just point the client back to the unresponsive one.
        """
        for attempt in self.in_flight.values():
            if self._is_slow(attempt, now):
                self._mark_master_failed(attempt.master_term)

    def _hurry_delayed_relays(self, now: float) -> None:
        """Resend overdue requests for a relay without their delay, once it is known to be futile.

        Long polls share a few threads, so many concurrent ones would wait out their delays in turn.
        """
        for attempt in list(self.in_flight.values()) if self.relay.is_confirmed else ():
            delay_s = attempt.long_poll.relay_after_s if attempt.long_poll else 0.0
            if 0 < delay_s < now - attempt.started_at:
                self.may_have_been_executed = True
                self._cancel_other_ports(attempt.pending.node)
                self.schedule.retry_at(attempt.pending.node, now)

    def _start_attempt(self, node: int, now: float) -> list[PendingRequest]:
        """Build and track the HTTP requests for one attempt on ``node``, one per possible port."""
        topology = self.context.tracker.topology
        master_term = self._consume_master_term(node)
        # The presumed master should respond immediately. Other nodes may wait for an election.
        long_poll = None
        may_wait = node == self.relay.first_choice or not self.schedule.has_head_start(now)
        if master_term is None and may_wait:
            long_poll = self._choose_long_poll(node, now)
        if long_poll is None:
            timeout_s = attempt_timeout_s(
                self.context.ttl_s, self.nodes[node].failures, topology.round_trip_s
            )
        else:
            timeout_s = long_poll.wait_s + 1
        request = topology.batch.next_batch(self.request)
        entry_requests = topology.build_requests(
            self._get_entry(node),
            encode(request, long_poll),
            now=now,
            response_deadline=min(now + timeout_s, self.deadline),
            first_id=self.last_request_id + 1,
            is_isolated=long_poll is not None and node != self.relay.first_choice,
        )
        pending_requests = [self._address_request(pending, node) for pending in entry_requests]
        self.last_request_id += len(pending_requests)
        for pending in pending_requests:
            self.in_flight[pending.id] = RequestAttempt(
                pending=pending,
                request=request,
                started_at=now,
                long_poll=long_poll,
                master_term=master_term,
            )
        self._schedule_after_attempt(node, now)
        self.relay.record_attempt(node, now)
        return pending_requests

    def _schedule_after_attempt(self, node: int, now: float) -> None:
        """Set when ``node`` may be retried, and when the next node may be tried."""
        stagger_s = 0.0
        if not self.is_single_pass:
            stagger_s = min(self._slow_threshold_s, (self.deadline - now) / MIN_STAGGERED_STARTS)
        retry_at = now + self.context.policy.probe_s
        self.schedule.record_attempt(node, retry_at=retry_at, next_node_at=now + stagger_s)

    def _consume_master_term(self, node: int) -> int | None:
        """Return the election term in which ``node`` is presumed to be master, or None.

        The node is either the known master or was just named as master by another node. Such a hint
        is cleared here, so it applies to one request only.
        """
        topology = self.context.tracker.topology
        if self._is_known_master(node, topology):
            return topology.term
        hinted_term = self.nodes[node].hinted_term
        self.nodes[node].hinted_term = -1  # No hint.
        # Ignore a hint about a master that is already known to have failed.
        return hinted_term if hinted_term > self.failed_term else None

    def _choose_long_poll(self, node: int, now: float) -> LongPoll | None:
        """Return the long-poll parameters for a request to ``node``, or None for a plain request.

        In a long poll, the node delays its response until a master is elected in a term later than
        ``after_term``. Terms increase with each election, as in Raft.
        """
        state = self.nodes[node]
        topology = self.context.tracker.topology
        is_relay = node == self.relay.first_choice
        if self.is_single_pass and is_relay:
            return replace(build_brief_relay(topology, topology.term), relay_call=self.relay.call)
        is_failed_master = node == topology.failed_master and not is_relay
        if self.is_single_pass or state.failures or (is_failed_master and not state.has_responded):
            # Ask for an immediate response, to find out quickly whether the node is reachable.
            return None
        after_term = self.failed_term  # The term of the most recent master that failed.
        if state.stepped_down_in_term == self.failed_term:
            # A master that stepped down may resume in the same term, so accept that term too.
            after_term -= 1
        long_poll = choose_long_poll(
            self.deadline - now - topology.round_trip_s,
            after_term=after_term,
            has_responded=state.has_responded,
        )
        if long_poll and is_relay:
            # It may reuse a connection, so it must end soon in case that one is dead.
            brief = build_brief_relay(topology, topology.term)
            long_poll = replace(long_poll, wait_s=min(long_poll.wait_s, brief.wait_s))
        if long_poll is None or self._is_master_responding:
            return long_poll
        return self.relay.add_relay(
            long_poll, node, now, roles=self._list_roles(), masters=self._list_possible_masters()
        )

    @property
    def _is_master_responding(self) -> bool:
        """Whether the master has responded without serving, as when it is overloaded."""
        masters = [self.nodes[node] for node in self._list_possible_masters()]
        responding = [state for state in masters if state.is_term_current and not state.failures]
        return bool(responding) and self.failed_term < self.context.tracker.topology.term

    def _has_request_in_flight(self, node: int) -> bool:
        return any(attempt.pending.node == node for attempt in self.in_flight.values())

    @property
    def _slow_threshold_s(self) -> float:
        """How long to wait for a node's response before also trying the next node."""
        stagger_s = self.context.policy.stagger_s
        if self.relay.known:
            stagger_s = min(stagger_s, RELAY_STAGGER_S)
        return stagger_s + self.context.tracker.topology.round_trip_s

    def _is_slow(self, attempt: RequestAttempt, now: float) -> bool:
        return now >= attempt.started_at + self._slow_threshold_s

    # --- handling responses ---

    def handle_event(self, event: FlowEvent) -> MasterResponse | MasterUnavailableResult | None:
        """Process a response, failure or timer; return the final result, or None to continue."""
        if not isinstance(event, TimerFired):
            attempt = self.in_flight.pop(event.request_id, None)
            if attempt is None:
                # Either a status request that checks for a restore from backup, or a request that
                # was cancelled just as it completed.
                self._handle_rollback_poll_result(event)
            else:
                response = self._handle_attempt_result(attempt, event)
                if response is not None:
                    return response
        self._extend_single_pass(event.now)
        if self._should_stop(event.now):
            return self._build_failure_result(event.now)
        return None

    def _extend_single_pass(self, now: float) -> None:
        """After each node has had its only attempt, take up an offer to relay the request."""
        if self._may_add_attempt and self.schedule.is_exhausted and not self.in_flight:
            self._may_add_attempt = False
            node = None if self._is_master_responding else self.relay.choose_extra_node()
            if node is not None:
                self.schedule.add_attempt(node, now)

    def _handle_attempt_result(
        self, attempt: RequestAttempt, event: HttpResponse | RequestFailure
    ) -> MasterResponse | None:
        """Process a completed request; return the response if it came from the current master."""
        index = attempt.pending.node
        is_feature_missing = isinstance(event, RequestFailure) and event.is_feature_missing
        self.nodes[index].is_feature_missing = is_feature_missing
        if isinstance(event, HttpResponse):
            try:
                return self._handle_reply(attempt, event, decode(attempt.request, event))
            except InvalidReplyError as error:
                kind, detail, was_sent = FailureKind.NOT_OURS, str(error), True
        else:
            kind, detail, was_sent = event.kind, event.detail, event.sent
        self.may_have_been_executed |= was_sent
        timed_out = kind is FailureKind.TIMED_OUT
        if timed_out and not was_sent and self._is_last_moment_retry(attempt):
            return None
        if timed_out and attempt.long_poll and self.nodes[index].has_responded:
            detail = f"held the request: {detail}"
        self._log_attempt(attempt, event.now, kind.value, detail, responded=False)
        if self._has_request_in_flight(index):
            # The node may still respond on another port.
            return None
        # The network may have dropped the request for being too large. This also applies to a long
        # poll, since a node responds to one before it times out.
        lost_batch_size = len(attempt.request.ids) if timed_out and was_sent else 0
        min_delay_s = event.retry_after_s if isinstance(event, RequestFailure) else 0.0
        self._handle_node_failure(attempt, event.now, min_delay_s, lost_batch_size=lost_batch_size)
        reused_connection = isinstance(event, RequestFailure) and event.reused_connection
        if reused_connection and kind is not FailureKind.GATEWAY:
            # The pooled connection may have been stale, so retry immediately on a new one.
            self.schedule.retry_at(index, event.now)
        else:
            self.relay.record_failure(index, attempt.started_at)
        return None

    def _is_last_moment_retry(self, attempt: RequestAttempt) -> bool:
        """Return whether ``attempt`` retried a failed node just before the deadline.

        Even a healthy node could not have responded in time, so the error message omits this
        timeout and shows the node's earlier failure instead.
        """
        has_failed = self.nodes[attempt.pending.node].failures > 0
        return has_failed and not self._is_slow(attempt, self.deadline)

    def _handle_node_failure(
        self, attempt: RequestAttempt, now: float, min_delay_s: float, *, lost_batch_size: int
    ) -> None:
        """Record that a node gave no usable response, schedule its retry, and try the next node.

        If the request timed out, ``lost_batch_size`` is the number of checkout IDs that it carried,
        so that later batches can be made smaller. Otherwise it is 0.
        """
        index = attempt.pending.node
        state = self.nodes[index]
        state.failures += 1
        delay_s = self.context.policy.delay_s(
            state.failures, self.context.random, elapsed_s=now - self.started_at
        )
        self.schedule.retry_at(index, now + max(delay_s, min_delay_s))
        # If the response was only rejected because the server has no license for this feature, do
        # not report the server as down: it can still serve other features.
        if not state.is_feature_missing:
            entry = self._get_entry(index)
            self.context.tracker.update(
                NodeFailed(node=entry, term=attempt.master_term, batch_size=lost_batch_size)
            )
        # This has no effect unless the node was presumed to be the master.
        self._mark_master_failed(attempt.master_term)
        self.schedule.allow_next_node(now)

    def _mark_master_failed(self, term: int | None) -> None:
        """Treat the master of ``term`` as failed for the rest of this search."""
        if term is not None:
            self.failed_term = max(self.failed_term, term)

    def _handle_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply
    ) -> MasterResponse | None:
        """Update the topology from a node's reply, and return the reply if it ends the search."""
        index = attempt.pending.node
        entry = self._get_entry(index)
        now = response.now
        ids = attempt.request.ids
        # The duration of a long poll says nothing about network latency.
        took_s = None if attempt.long_poll else now - response.sent_at
        observation = make_observation(attempt.pending, reply, took_s=took_s, batch_size=len(ids))
        observation = replace(
            observation, node=entry, master_tried_at=self.relay.get_master_tried_at(now)
        )
        topology = self.context.tracker.update(observation)
        state = self.nodes[index]
        state.failures = 0
        state.has_responded = True
        state.is_key_rejected = isinstance(reply, ErrorReply) and reply.name == UNAUTHORIZED
        if topology.generation != self.generation:
            self._restart(topology, now)
        if reply.sender.cluster != topology.cluster:
            self._discard_foreign_reply(attempt, response, reply)
            return None
        self._cancel_other_ports(index)
        is_invalid_request = isinstance(reply, ErrorReply) and reply.name in INVALID_REQUEST
        # A status request is never relayed, but the standby's own status describes the triad too.
        is_relay_status = isinstance(reply, StatusReply) and topology.relay is not None
        is_final = (reply.is_master or is_relay_status) and is_current(topology, reply)
        if is_invalid_request or is_final:
            self.may_have_been_executed |= isinstance(reply, ErrorReply) and reply.may_have_acted
            return MasterResponse(
                reply=reply,
                node=entry,
                sent_at=response.sent_at,
                now=now,
                ids=ids,
                may_have_acted=self.may_have_been_executed or self._may_act_after_cancel(now),
            )
        self._handle_standby_or_stale_reply(attempt, reply, topology, now)
        return None

    def _discard_foreign_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply
    ) -> None:
        """Discard a reply from another cluster, and its connection."""
        topology = self.context.tracker.topology
        now = response.now
        # The request may still have been executed, because servers report provisional cluster
        # IDs until their first election.
        self.may_have_been_executed |= not isinstance(reply, ErrorReply) or reply.may_have_acted
        if isinstance(reply, ErrorReply) and not reply.sender.term and not topology.term:
            # Both IDs are provisional, so the server's own error is the real cause.
            self._discard_reply(attempt, now, reply.name, reply.description)
        else:
            detail = f"{reply.sender.node} belongs to another triad"
            self._discard_reply(attempt, now, "another cluster", detail)
        response.discard_connection()

    def _may_act_after_cancel(self, now: float) -> bool:
        """Return whether a request in flight could still be executed if it were cancelled now."""
        # A node drops a long poll when the client cancels it, but cannot recall a relayed copy.
        term = self.context.tracker.topology.term
        return any(
            attempt.long_poll is None or may_have_been_relayed(attempt, term, now)
            for attempt in self.in_flight.values()
        )

    def _handle_standby_or_stale_reply(
        self, attempt: RequestAttempt, reply: Reply, topology: Topology, now: float
    ) -> None:
        """Record a reply that is not from the current master, and schedule the next attempts.

        The sender is either a standby, or a stale master: a node that claims to be master in an
        outdated or disputed election term.
        """
        index = attempt.pending.node
        state = self.nodes[index]
        state.is_term_current = is_current(topology, reply)
        state.is_stale_master = bool(reply.is_master) and not reply.sender.is_relayed
        if state.is_term_current:
            for node in self.relay.record_reply(attempt, reply.sender, now):
                if node in self._list_possible_masters():
                    self.schedule.expedite(node, now)
        if state.is_stale_master:
            # Restoring the whole cluster from a backup also lowers the term. Ask the other nodes
            # whether they follow this master, in which case it is legitimate.
            entry = self._get_entry(index)
            stale_master = self.context.tracker.record_rejected_master(entry, reply.sender)
            self._start_backup_restore_check(stale_master, now)
        if isinstance(reply, ErrorReply):
            self._log_attempt(attempt, now, reply.name, reply.description, responded=True)
            self._handle_error_reply(attempt, reply, now)
            self._take_up_offer(attempt, reply, now)
        else:
            # A stale master accepted the request, but its response cannot be trusted.
            self.may_have_been_executed = True
            detail = "its term is outdated or another node also claims to be master"
            self._discard_reply(attempt, now, "stale master", detail)

    def _take_up_offer(self, attempt: RequestAttempt, problem: ErrorReply, now: float) -> None:
        """Return to a standby that offers a relay as soon as the master has had its turn."""
        sender = problem.sender
        was_asked = attempt.long_poll is not None and attempt.long_poll.relay_term == sender.term
        node = attempt.pending.node
        if (
            sender is self.relay.offer
            and not was_asked
            and self.nodes[node].offer_term < sender.term
        ):
            self.nodes[node].offer_term = sender.term
            untried = [
                other
                for other in self._list_possible_masters()
                if not (self.nodes[other].failures or self._has_request_in_flight(other))
            ]
            self.schedule.retry_at(node, now + len(untried) * self._relay_stagger_s)

    @property
    def _relay_stagger_s(self) -> float:
        return RELAY_STAGGER_S + self.context.tracker.topology.round_trip_s

    def _start_backup_restore_check(self, candidate: RollbackCandidate, now: float) -> None:
        """Queue status requests to check whether the cluster really follows a stale master.

        If it does, the cluster was restored from a backup. A new poll replaces the previous one.
        """
        previous = self.rollback_polls.get(candidate.node)
        if now >= self.deadline or (previous is not None and not previous.may_repeat(now)):
            return
        if previous is not None:
            self.ids_to_cancel += previous.in_flight
        poll = RollbackDetector(
            self.context.tracker,
            candidate,
            now=now,
            deadline=self.deadline,
            first_id=self.last_request_id + 1,
        )
        self.rollback_polls[candidate.node] = poll
        self.last_request_id += len(poll.in_flight)
        self.unsent_poll_requests += poll.in_flight.values()

    def _handle_rollback_poll_result(self, event: HttpResponse | RequestFailure) -> None:
        """Pass a node's status to the check of whether the cluster was restored from a backup.

        If that confirms the restore, the search for the master starts over.
        """
        polls = self.rollback_polls.values()
        poll = next((poll for poll in polls if event.request_id in poll.in_flight), None)
        if poll is None:
            return
        poll.handle_event(event)
        topology = self.context.tracker.topology
        was_cluster_reset = topology.generation != self.generation
        if was_cluster_reset:
            self._restart(topology, event.now)
            # Use a new schedule, so that the request is resent even if retries are disabled.
            discovered_nodes = range(len(topology.nodes), len(self.nodes))
            order = (*topology.attempt_order, *discovered_nodes)
            self.schedule = NodeRetrySchedule(
                order, head_start_until=event.now, once=self.is_single_pass
            )

    def _list_status_request_ids(self) -> list[int]:
        return [
            request_id for poll in self.rollback_polls.values() for request_id in poll.in_flight
        ]

    def _discard_reply(
        self, attempt: RequestAttempt, now: float, outcome: str, detail: str
    ) -> None:
        """Log an unusable reply, such as a deposed master's, and move on to the next node.

        The node that sent it is retried after the minimum delay.
        """
        self._log_attempt(attempt, now, outcome, detail, responded=True)
        self.schedule.retry_at(attempt.pending.node, now + self.context.policy.probe_s)
        self.schedule.allow_next_node(now)

    def _restart(self, topology: Topology, now: float) -> None:
        """Restart the search after the cluster was replaced or rolled back.

        All requests in flight are cancelled, and the terms and failures seen so far are discarded.
        """
        self.generation = topology.generation
        self.failed_term = topology.failed_term
        # A server may still execute a request after it is cancelled.
        self.may_have_been_executed |= self._may_act_after_cancel(now)
        self.relay = RelayPlanner(self.request, self.context, now=now, deadline=self.deadline)
        self.ids_to_cancel += [*self.in_flight, *self._list_status_request_ids()]
        self.in_flight.clear()
        self.rollback_polls.clear()
        self.nodes = [NodeSearchState(has_responded=state.has_responded) for state in self.nodes]
        self.schedule.allow_all_nodes(now)

    def _handle_error_reply(self, attempt: RequestAttempt, problem: ErrorReply, now: float) -> None:
        """Handle an error response by backing off, following a redirect, or scheduling a retry.

        Also records whether the request may have been executed and whether a master seems to exist,
        which are both reported if the search fails.
        """
        index = attempt.pending.node
        state = self.nodes[index]
        self.may_have_been_executed |= problem.may_have_acted
        if problem.name == "overloaded":
            # An overloaded master is still a master.
            was_sent_to_master = attempt.master_term is not None or problem.sender.is_relayed
            state.knows_of_master |= was_sent_to_master
            self._back_off(attempt, problem, now)
            return
        if problem.name in NOT_SERVING:
            state.knows_of_master = problem.master is not None
            if attempt.master_term is not None and problem.master is None:
                # The master has stepped down. Mark it as failed, so that later requests ask the
                # standbys to wait for a new master instead of redirecting to this one.
                state.stepped_down_in_term = attempt.master_term
                self._mark_master_failed(attempt.master_term)
        if problem.name == "not-master" and self._follow_master_hint(problem, now):
            return
        self._schedule_retry_after_refusal(attempt, problem, now)
        self.schedule.allow_next_node(now)

    def _schedule_retry_after_refusal(
        self, attempt: RequestAttempt, problem: ErrorReply, now: float
    ) -> None:
        """Schedule the next request to a node that refused because it is not the master.

        Retry immediately if the node is likely to accept a long poll, but at most once per retry
        delay, to avoid a busy loop. Otherwise, wait for that delay.
        """
        index = attempt.pending.node
        state = self.nodes[index]
        min_delay_s = self.context.policy.probe_s
        may_skip_delay = now >= state.last_immediate_retry_at + min_delay_s
        if may_skip_delay and should_long_poll_again(
            attempt, problem, now, failed_term=self.failed_term
        ):
            state.last_immediate_retry_at = now
            self.schedule.retry_at(index, now)
        else:
            self.schedule.retry_at(index, now + min_delay_s)

    def _back_off(self, attempt: RequestAttempt, problem: ErrorReply, now: float) -> None:
        """Pause requests to an overloaded node for the time it asked for, plus jitter.

        If it is the master and will be retried, the other nodes are paused too, since they cannot
        help. Otherwise, the search moves on to the next node.
        """
        index = attempt.pending.node
        min_delay_s = self.context.policy.probe_s
        pause_s = max(min_delay_s, problem.retry_after_s or 0.0)
        resume_at = now + pause_s * (1 + JITTER * self.context.random())
        self.nodes[index].paused_until = resume_at
        self.schedule.retry_at(index, resume_at)
        is_master = attempt.master_term is not None or problem.sender.is_relayed
        if is_master and not self.is_single_pass:
            self._pause_other_nodes(index, resume_at)
        else:
            self.schedule.allow_next_node(now)

    def _pause_other_nodes(self, node: int, send_at: float) -> None:
        """Hold off the other nodes until ``node``, tried at ``send_at``, has had time to reply."""
        self.schedule.give_head_start(node, until=send_at + self._slow_threshold_s)

    def _follow_master_hint(self, problem: ErrorReply, now: float) -> bool:
        """Follow a standby's redirect to the master; return whether that node will be tried next.

        An overloaded master is retried when its backoff ends. Any other is tried immediately,
        unless it is unknown, has failed in this election term, is already being tried or was just
        tried, or may not be retried.
        """
        term = problem.sender.term
        master = self._find_named_master(problem, now)
        if master is None:
            return False
        state = self.nodes[master]
        is_unresponsive = state.failures or self._has_slow_request(master, now)
        if is_unresponsive:
            self._mark_master_failed(term)
        if now < state.paused_until and not self.is_single_pass:
            # The master is overloaded, and its retry is already scheduled.
            self._pause_other_nodes(master, state.paused_until)
            return True
        was_just_tried = now < state.hint_followed_at + self.context.policy.probe_s
        if term <= self.failed_term or self._has_request_in_flight(master) or was_just_tried:
            return False
        if not self.schedule.expedite(master, now):
            return False
        state.hint_followed_at = now
        state.hinted_term = term
        self._pause_other_nodes(master, now)
        return True

    def _has_slow_request(self, node: int, now: float) -> bool:
        return any(
            attempt.pending.node == node and not attempt.long_poll and self._is_slow(attempt, now)
            for attempt in self.in_flight.values()
        )

    def _cancel_other_ports(self, node: int) -> None:
        request_ids = [
            request_id
            for request_id, attempt in self.in_flight.items()
            if attempt.pending.node == node
        ]
        for request_id in request_ids:
            del self.in_flight[request_id]
        self.ids_to_cancel += request_ids

    # --- stopping ---

    def list_unfinished_ids(self) -> tuple[int, ...]:
        """Return the IDs of the HTTP requests that must be cancelled when the search stops."""
        unsent_ids = {pending.id for pending in self.unsent_poll_requests}
        poll_ids = [
            poll_id for poll_id in self._list_status_request_ids() if poll_id not in unsent_ids
        ]
        return (*self.ids_to_cancel, *self.in_flight, *poll_ids)

    @property
    def _hard_deadline(self) -> float:
        return self.deadline + (DEADLINE_GRACE_S if self.in_flight else 0.0)

    def _should_stop(self, now: float) -> bool:
        """Return whether to stop searching for the master and report a failure.

        The search stops when a single pass has tried every node, when retrying cannot help, at the
        deadline, or when the client's server settings have changed.
        """
        has_pending_requests = bool(self.in_flight or self._list_status_request_ids())
        if self.is_single_pass and not has_pending_requests and self.schedule.is_exhausted:
            return True
        # Retrying cannot fix a missing license or a rejected access key, so stop once every node
        # has either refused the request or failed.
        is_denied = self._is_feature_unlicensed or any(node.is_key_rejected for node in self.nodes)
        refused_or_failed = [
            node.failures or node.is_feature_missing or node.is_key_rejected for node in self.nodes
        ]
        if is_denied and all(refused_or_failed):
            return True
        return now >= self._hard_deadline or self._has_config_changed(now)

    @property
    def _first_config_check_at(self) -> float:
        """When to start checking whether the configuration now lists other servers.

        Checks start immediately if every node has failed, and otherwise after a short delay.
        """
        # Use a list, because Python ignores a KeyboardInterrupt raised while closing a generator.
        if 0 not in [node.failures for node in self.nodes]:
            return self.started_at
        timeout_s = self.deadline - self.started_at
        return self.started_at + min(NO_RESPONSE_THRESHOLD_S, timeout_s / MIN_STAGGERED_STARTS)

    def _has_config_changed(self, now: float) -> bool:
        """Return whether a configuration change has made this search obsolete.

        Either the connection settings for these servers have changed, or the ``on_no_response``
        callback reports that other servers are now configured.
        """
        context = self.context
        have_settings_changed = context.with_current_route() is not context
        if have_settings_changed:
            return True
        is_check_due = not self.is_single_pass and now >= self._first_config_check_at
        return is_check_due and context.on_no_response is not None and context.on_no_response()

    @property
    def _is_feature_unlicensed(self) -> bool:
        """Whether most nodes have no license for the feature, and no other node has responded."""
        # One such node is not enough, because it may be a wrong entry in SERVERNAME.
        count = sum(node.is_feature_missing for node in self.nodes)
        return 2 * count > len(self.nodes) and not any(node.has_responded for node in self.nodes)

    def _build_failure_result(self, now: float) -> MasterUnavailableResult:
        """Log the requests still in flight as timed out, and summarize why no master was found."""
        for attempt in self.in_flight.values():
            self.may_have_been_executed = True  # The node may have received the request.
            detail = "held the request" if attempt.long_poll else "no answer"
            self._log_attempt(attempt, now, FailureKind.TIMED_OUT.value, detail, responded=False)
        # If every node reports an outdated election term, the cluster may have been rolled back to
        # a backup. That is being confirmed once a majority was seen to follow the stale master.
        all_outdated = not any(node.is_term_current for node in self.nodes)
        checks = self.rollback_polls.values()
        has_seen_majority = any(check.candidate.majority_seen_at < inf for check in checks)
        return MasterUnavailableResult(
            server_count=len(self.nodes),
            may_be_rolled_back=all_outdated and any(node.is_stale_master for node in self.nodes),
            is_rollback_pending=has_seen_majority,
            is_feature_missing=self._is_feature_unlicensed,
            probes=self.attempt_log.probes(),
            responding_nodes=sum(node.has_responded for node in self.nodes),
            master_reported=any(node.knows_of_master for node in self.nodes),
            may_have_acted=self.may_have_been_executed,
            took_s=now - self.started_at,
            now=now,
        )

    def _log_attempt(
        self, attempt: RequestAttempt, now: float, outcome: str, detail: str, *, responded: bool
    ) -> None:
        """Record a failed attempt, for the error that is raised if no master is found."""
        self.attempt_log.add(
            Probe(
                endpoint=attempt.pending.endpoint,
                asked=self.request.name,
                began_s=attempt.started_at - self.started_at,
                took_s=now - attempt.started_at,
                outcome=outcome,
                detail=detail,
                answered=responded,
            )
        )
