"""Search for the master when it is unknown, slow to respond, or has failed.

The search sends a request, such as a checkout, to the nodes until a master responds. A node is
*slow* if it has not responded within ``RetryPolicy.stagger_s`` plus one round trip. A *hint* is a
standby's response that names the master. A *stale* master acts in an outdated or disputed term.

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

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.failover.attempt_schedule import NodeRetrySchedule
from palclient.core.failover.attempt_tracker import AttemptTracker
from palclient.core.failover.failure_summary import FailureSummary
from palclient.core.failover.long_poll import choose_long_poll, should_long_poll_again
from palclient.core.failover.node_table import NodeTable
from palclient.core.failover.relay import RelayPlanner
from palclient.core.failover.retry import JITTER
from palclient.core.failover.rollback import RollbackDetector
from palclient.core.failover.routing import (
    MasterResponse,
    MasterUnavailableResult,
    RequestRoutingContext,
)
from palclient.core.failover.search_limits import SearchLimits
from palclient.core.failover.topology import Topology, is_current
from palclient.core.flow import (
    FailureKind,
    FlowEvent,
    FlowStep,
    FlowStepBuilder,
    HttpResponse,
    RequestFailure,
    TimerFired,
)
from palclient.core.lease_timing import attempt_timeout_s
from palclient.core.wire.json_fields import InvalidReplyError
from palclient.core.wire.protocol import (
    INVALID_REQUEST,
    CheckoutRequest,
    ErrorReply,
    LongPoll,
    Reply,
    Request,
    decode,
    encode,
)
from palclient.core.wire.status_request import StatusReply


class MasterSearch:
    """The state machine that decides which node to try next and interprets the responses.

    `dispatch.search_master` drives it in a loop, getting the requests to send from `next_step` and
    passing each resulting event to `handle_event`. The components that it creates keep the records,
    and never call back into it.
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
        self.generation = topology.generation
        self.step = FlowStepBuilder()
        self.nodes = self._create_node_table()
        self.attempts = AttemptTracker(self.step)
        self.limits = SearchLimits(
            context, self.nodes, self.attempts, now=now, deadline=deadline, once=once
        )
        self.relay = RelayPlanner(
            request, context, self.nodes, self.attempts, now=now, deadline=deadline
        )
        self.rollback = RollbackDetector(context.tracker, self.step, deadline)
        self.summary = FailureSummary(request, self.nodes, now=now)
        # Rule 1: try one node alone at first, except during a failover, when any may be master.
        is_failing_over = topology.presumed_master is None and topology.failed_term
        self.schedule = NodeRetrySchedule(
            self.relay.order_nodes(topology),
            head_start_until=now if is_failing_over else now + self._slow_threshold_s,
            once=once,
        )

    def _create_node_table(self) -> NodeTable:
        return NodeTable(self.context.tracker)

    def adopt_attempt(self, attempt: RequestAttempt) -> None:
        """Take over a request that was sent to the known master before the search started."""
        self.step.next_id = attempt.pending.id + 1
        self.attempts.add(attempt)
        self._schedule_after_attempt(attempt.pending.node, attempt.started_at)

    def next_step(self, now: float) -> FlowStep:
        """Return which HTTP requests to start and cancel now, and when to wake up next."""
        for attempt in self.attempts:
            if self._is_slow(attempt, now):
                # Otherwise, the standbys would just point back to an unresponsive master.
                self.nodes.mark_master_failed(attempt.master_term)
        for attempt in self.relay.list_overdue_attempts(now):
            self.attempts.abandon(attempt)
            self.schedule.retry_at(attempt.pending.node, now)
        if now < self.limits.deadline:
            for node in self.schedule.iter_due_nodes(now):
                if node not in self.attempts.busy_nodes:
                    self._start_attempt(node, now)
        next_attempt_at = self.schedule.next_attempt_at(now, self.attempts.busy_nodes)
        return self.step.build(self.limits.get_wake_time(next_attempt_at, now), self.context.route)

    def handle_event(self, event: FlowEvent) -> MasterResponse | MasterUnavailableResult | None:
        """Process a response, failure or timer; return the final result, or None to continue."""
        now = event.now
        if not isinstance(event, TimerFired):
            attempt = self.attempts.pop(event.request_id)
            if attempt is None:
                self._handle_rollback_poll_result(event)
            elif response := self._handle_attempt_result(attempt, event):
                return response
        if self._is_pass_complete and (node := self.relay.extend_single_pass()) is not None:
            self.schedule.add_attempt(node, now)
        is_exhausted = self._is_pass_complete and not self.rollback.is_polling
        # A silent node must not use up the time that the next edition needs. Wait briefly for it,
        # unless both the master and a majority have no license for this edition.
        is_tentative = isinstance(self.request, CheckoutRequest) and self.request.is_tentative
        evidence = (self.nodes.has_master_denial, self.nodes.is_feature_unlicensed)
        is_edition_missing = is_tentative and any(evidence)
        skips_edition = is_edition_missing and (all(evidence) or now >= self.limits.silent_at)
        if not (is_exhausted or skips_edition or self.limits.should_stop(now)):
            return None
        result = self.summary.build_result(
            self.attempts, now, is_rollback_pending=self.rollback.has_seen_majority
        )
        return result._replace(is_feature_missing=True) if is_edition_missing else result

    def last_step(self, now: float) -> FlowStep:
        """Return the step that cancels the remaining requests, once there is a result."""
        self.attempts.abandon_all()
        self.rollback.cancel_polls()
        return self.step.build(wake_at=now)

    # --- sending requests ---

    def _start_attempt(self, node: int, now: float) -> None:
        """Send the request to ``node``, on each port that it may be listening on."""
        topology = self.context.tracker.topology
        master_term = self.nodes.consume_master_term(node)
        is_relay = self.relay.is_first_choice(node)
        # The presumed master should respond immediately. Other nodes may wait for an election.
        may_wait = master_term is None and (is_relay or not self.schedule.has_head_start(now))
        long_poll = self._choose_long_poll(node, now) if may_wait else None
        if long_poll is None:
            failures = self.nodes[node].failures
            timeout_s = attempt_timeout_s(self.context.ttl_s, failures, topology.round_trip_s)
        else:
            timeout_s = long_poll.wait_s + 1
        request = topology.batch.next_batch(self.request)
        for pending in topology.build_requests(
            self.nodes.get_entry(node),
            encode(request, long_poll),
            now=now,
            response_deadline=min(now + timeout_s, self.limits.deadline),
            first_id=self.step.next_id,
            is_isolated=long_poll is not None and not is_relay,
        ):
            attempt = RequestAttempt(
                pending=self.nodes.address_request(pending, node),
                request=request,
                started_at=now,
                long_poll=long_poll,
                master_term=master_term,
            )
            self.attempts.add(attempt)
            self.step.start(attempt.pending)
        self._schedule_after_attempt(node, now)
        self.relay.record_attempt(node, now)

    def _schedule_after_attempt(self, node: int, now: float) -> None:
        """Set when ``node`` may be retried, and when the next node is also tried (rule 2)."""
        stagger_s = self.limits.limit_stagger(self._slow_threshold_s, now)
        retry_at = now + self.context.policy.probe_s
        self.schedule.record_attempt(node, retry_at=retry_at, next_node_at=now + stagger_s)

    def _choose_long_poll(self, node: int, now: float) -> LongPoll | None:
        """Return how ``node`` may wait for a master or relay to it, if at all (rules 2, 4, 7)."""
        if self.limits.is_single_pass:
            return self.relay.choose_single_pass_poll(node)
        state = self.nodes[node]
        topology = self.context.tracker.topology
        is_failed_master = node == topology.failed_master and not self.relay.is_first_choice(node)
        if state.failures or (is_failed_master and not state.has_responded):
            # Ask for an immediate response, to find out quickly whether the node is reachable.
            return None
        long_poll = choose_long_poll(
            self.limits.deadline - now - topology.round_trip_s,
            after_term=self.nodes.get_after_term(node),
            has_responded=state.has_responded,
        )
        return self.relay.add_relay(long_poll, node, now) if long_poll else None

    # --- handling results ---

    def _handle_attempt_result(
        self, attempt: RequestAttempt, event: HttpResponse | RequestFailure
    ) -> MasterResponse | None:
        """Process a completed request; return the response if it came from the current master."""
        state = self.nodes[attempt.pending.node]
        state.is_feature_missing = isinstance(event, RequestFailure) and event.is_feature_missing
        state.is_master_denial = isinstance(event, RequestFailure) and event.is_master_denial
        if isinstance(event, HttpResponse):
            try:
                reply = decode(attempt.request, event)
            except InvalidReplyError as error:
                event = _make_invalid_reply_failure(event, error)
            else:
                self.attempts.record_result(reply)
                return self._handle_reply(attempt, event, reply)
        self.attempts.record_result(event)
        self._handle_failure(attempt, event)
        return None

    def _handle_failure(self, attempt: RequestAttempt, failure: RequestFailure) -> None:
        """Move on from a node without a usable response, and schedule its retry (rules 2, 4)."""
        node = attempt.pending.node
        state = self.nodes[node]
        now = failure.now
        is_last_moment_retry = state.failures and not self._is_slow(attempt, self.limits.deadline)
        if is_last_moment_retry and failure.kind is FailureKind.TIMED_OUT and not failure.sent:
            return  # Even a healthy node needs more time, so report its earlier failure instead.
        self.summary.record_failure(attempt, failure)
        if node in self.attempts.busy_nodes:
            return  # It may still respond on another port.
        self.nodes.record_failure(attempt, failure)
        self.schedule.allow_next_node(now)
        delay_s = self.context.policy.delay_s(
            state.failures, self.context.random, elapsed_s=now - self.limits.started_at
        )
        if failure.reused_connection and failure.kind is not FailureKind.GATEWAY:
            # The pooled connection may have been stale, so retry immediately on a new one.
            self.schedule.retry_at(node, now)
        else:
            self.schedule.retry_at(node, now + max(delay_s, failure.retry_after_s))
            self.relay.record_failure(node, attempt.started_at)

    def _handle_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply
    ) -> MasterResponse | None:
        """Update the topology from a reply, and return the reply if it ends the search (rule 5)."""
        node = attempt.pending.node
        now = response.now
        master_tried_at = self.relay.get_master_tried_at(now)
        topology = self.nodes.record_reply(attempt, response, reply, master_tried_at)
        if topology.generation != self.generation:
            self._restart(topology, now)
        if reply.sender.cluster != topology.cluster:
            self._discard_foreign_reply(attempt, response, reply)
            return None
        self.attempts.cancel_other_ports(node)
        if not _is_final(reply, topology):
            self._handle_standby_or_stale_reply(attempt, reply, topology, now)
            return None
        is_direct = reply.is_master and not reply.sender.is_relayed
        masters = [node] if is_direct else self.nodes.list_possible_masters(reply.sender.relays_to)
        self.attempts.recall_long_polls(masters, topology.term, now)
        return MasterResponse(
            reply=reply,
            node=self.nodes.get_entry(node),
            sent_at=response.sent_at,
            now=now,
            ids=attempt.request.ids,
            may_have_acted=self.attempts.may_have_acted(apart_from=reply),
        )

    def _discard_foreign_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply
    ) -> None:
        """Discard a reply from another cluster, and its connection."""
        known_term = self.context.tracker.topology.term
        self.summary.record_foreign_reply(attempt, reply, known_term, response.now)
        self._try_next_node(attempt, response.now)
        response.discard_connection()

    def _handle_standby_or_stale_reply(
        self, attempt: RequestAttempt, reply: Reply, topology: Topology, now: float
    ) -> None:
        """Continue after a reply that may show a rollback, or offer a relay (rules 6, 7)."""
        node = attempt.pending.node
        state = self.nodes[node]
        state.is_term_current = is_current(topology, reply)
        state.is_stale_master = bool(reply.is_master) and not reply.sender.is_relayed
        self.summary.record_reply(attempt, reply, now)
        if state.is_term_current:
            for master in self.relay.record_reply(attempt, reply.sender, now):
                self.schedule.expedite(master, now)
        if state.is_stale_master:
            self.rollback.check_stale_master(self.nodes.get_entry(node), reply.sender, now)
        if not isinstance(reply, ErrorReply):
            self._try_next_node(attempt, now)
            return
        if reply.name == "overloaded":
            self._back_off(attempt, reply, now)
        else:
            self._handle_refusal(attempt, reply, now)
        relay_at = self.relay.accept_offer(attempt, reply.sender, now)
        if relay_at is not None:
            self.schedule.retry_at(node, relay_at)

    def _handle_refusal(self, attempt: RequestAttempt, problem: ErrorReply, now: float) -> None:
        """Follow a hint, or else try the next node while this one gets a long poll (rule 4)."""
        self.nodes.record_refusal(attempt, problem)
        if problem.name == "not-master" and self._follow_master_hint(problem, now):
            return
        self._try_next_node(attempt, now)
        state = self.nodes[attempt.pending.node]
        # Skip the retry delay at most once per delay, to avoid a busy loop.
        may_skip_delay = now >= state.last_immediate_retry_at + self.context.policy.probe_s
        would_wait = should_long_poll_again(
            attempt, problem, now, failed_term=self.nodes.failed_term
        )
        if may_skip_delay and would_wait:
            state.last_immediate_retry_at = now
            self.schedule.retry_at(attempt.pending.node, now)

    def _follow_master_hint(self, problem: ErrorReply, now: float) -> bool:
        """Try the master that a standby names next; return False to ignore the hint (rule 3)."""
        term = problem.sender.term
        slow_nodes = {
            attempt.pending.node
            for attempt in self.attempts
            if not attempt.long_poll and self._is_slow(attempt, now)
        }
        master = self.nodes.find_by_role(problem.master, slow_nodes)
        if master is None:
            return False
        state = self.nodes[master]
        if state.failures or master in slow_nodes:
            self.nodes.mark_master_failed(term)
        if now < state.paused_until and not self.limits.is_single_pass:
            # The master is overloaded, and its retry is already scheduled.
            self._pause_other_nodes(master, state.paused_until)
            return True
        was_just_tried = now < state.hint_followed_at + self.context.policy.probe_s
        if term <= self.nodes.failed_term or master in self.attempts.busy_nodes or was_just_tried:
            return False
        if not self.schedule.expedite(master, now):
            return False
        state.hint_followed_at = now
        state.hinted_term = term
        self._pause_other_nodes(master, now)
        return True

    def _back_off(self, attempt: RequestAttempt, problem: ErrorReply, now: float) -> None:
        """Pause requests to an overloaded node for the time it asked for, plus jitter."""
        node = attempt.pending.node
        state = self.nodes[node]
        pause_s = max(self.context.policy.probe_s, problem.retry_after_s or 0.0)
        state.paused_until = now + pause_s * (1 + JITTER * self.context.random())
        self.schedule.retry_at(node, state.paused_until)
        # An overloaded master is still the master, so the other nodes cannot help.
        is_master = attempt.master_term is not None or problem.sender.is_relayed
        state.knows_of_master |= is_master
        if is_master and not self.limits.is_single_pass:
            self._pause_other_nodes(node, state.paused_until)
        else:
            self.schedule.allow_next_node(now)

    # --- starting over ---

    def _handle_rollback_poll_result(self, event: HttpResponse | RequestFailure) -> None:
        """Start over if a node's status confirms a rollback (rule 6)."""
        if not self.rollback.handle_event(event):
            return  # The request was cancelled just as it completed.
        topology = self.context.tracker.topology
        if topology.generation != self.generation:
            self._restart(topology, event.now)
            # Use a new schedule, so that the request is resent even if retries are disabled.
            discovered_nodes = range(len(topology.nodes), len(self.nodes))
            order = (*topology.attempt_order, *discovered_nodes)
            self.schedule = NodeRetrySchedule(
                order, head_start_until=event.now, once=self.limits.is_single_pass
            )

    def _restart(self, topology: Topology, now: float) -> None:
        """Start over after the cluster was replaced or rolled back."""
        self.generation = topology.generation
        self.attempts.abandon_all()
        self.rollback.cancel_polls()
        self.nodes.reset(topology)
        self.relay.reset(now)
        self.schedule.allow_all_nodes(now)

    # --- timing ---

    def _try_next_node(self, attempt: RequestAttempt, now: float) -> None:
        """Move on from a node that has responded, and retry it after the minimum delay."""
        self.schedule.retry_at(attempt.pending.node, now + self.context.policy.probe_s)
        self.schedule.allow_next_node(now)

    def _pause_other_nodes(self, node: int, send_at: float) -> None:
        """Hold off the other nodes until ``node``, tried at ``send_at``, has had time to reply."""
        self.schedule.give_head_start(node, until=send_at + self._slow_threshold_s)

    @property
    def _slow_threshold_s(self) -> float:
        """How long to wait for a node's response before also trying the next node."""
        stagger_s = self.relay.limit_stagger(self.context.policy.stagger_s)
        return stagger_s + self.context.tracker.topology.round_trip_s

    def _is_slow(self, attempt: RequestAttempt, now: float) -> bool:
        return now >= attempt.started_at + self._slow_threshold_s

    @property
    def _is_pass_complete(self) -> bool:
        """Whether every node has finished its only attempt of a single pass."""
        has_tried_all = self.limits.is_single_pass and self.schedule.is_exhausted
        return has_tried_all and not self.attempts.busy_nodes


def _is_final(reply: Reply, topology: Topology) -> bool:
    """Return whether a reply is the current master's, or as good as that."""
    if isinstance(reply, ErrorReply) and reply.name in INVALID_REQUEST:
        return True
    # A status request is never relayed, but the standby's own status describes the triad too.
    is_relay_status = isinstance(reply, StatusReply) and topology.relay is not None
    return (reply.is_master or is_relay_status) and is_current(topology, reply)


def _make_invalid_reply_failure(response: HttpResponse, error: InvalidReplyError) -> RequestFailure:
    return RequestFailure(
        request_id=response.request_id,
        now=response.now,
        kind=FailureKind.NOT_OURS,
        sent=True,
        detail=str(error),
    )
