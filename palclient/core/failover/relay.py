"""Decide when a search asks a standby to relay its request to a master that it cannot reach.

The request is still a long poll, so a master that has really failed is replaced as quickly as ever.

1. A long poll asks for a relay if the current master is slow or has failed, or if a standby has
   offered one. The standby first gives the master a moment, unless new connections to it fail.
2. The tertiary waits a little longer, because only the other candidate can report a blocked master.
3. The client remembers the standby for the rest of the term, and sends requests there first.
   Renewals and one other request a minute try the master first. Check-ins never do.
4. A client with only one server does not say that the master has failed, so it causes no handover.
5. A search that tries each node once ends with one more request if a standby has offered a relay.

A client that needs over a second more to connect to the master than to a standby stays relayed.

If packets are dropped, the requests that try the master first take about a second longer.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, inf

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.failover.attempt_tracker import AttemptTracker
from palclient.core.failover.node_table import NodeTable
from palclient.core.failover.routing import RequestRoutingContext
from palclient.core.failover.topology import Topology
from palclient.core.lease_timing import ROUND_TRIPS_PER_ATTEMPT
from palclient.core.wire.protocol import CheckinRequest, LongPoll, NodeInfo, RenewRequest, Request
from palclient.models import ROLES, Role

# How long the master may take. With the tertiary's delay, a request takes under a second longer.
MASTER_GRACE_S = 0.7
TERTIARY_DELAY_S = 0.2
# Nobody waits for a renewal, so it can afford to connect to a distant master.
RENEWAL_GRACE_S = 1.0
# The grace period if the likeliest master refuses connections, but another node could be master.
UNCERTAIN_GRACE_S = 0.1
# Replaces a renewal's long stagger once the master is known to be unreachable.
RELAY_STAGGER_S = 0.05
# A failure from before a server was elected does not show that it is unreachable now.
MAX_FAILURE_AGE_S = 0.25

MASTER_RETRY_INTERVAL_S = 60.0
# Shorter than any renewal interval, so that only the further batches of a renewal skip the master.
RENEWAL_RETRY_INTERVAL_S = 2.0


def build_brief_relay(topology: Topology, term: int) -> LongPoll:
    """Return a long poll that waits just long enough for a relay, and causes no handover."""
    wait_s = ceil(1 + ROUND_TRIPS_PER_ATTEMPT * topology.round_trip_s)
    return LongPoll(wait_s=wait_s, after_term=term - 1, relay_term=term)


class RelayPlanner:
    """Holds one search's state about relaying, and makes its decisions.

    It only reads ``nodes`` and ``attempts``. The search acts on what the methods return.
    """

    def __init__(
        self,
        request: Request,
        context: RequestRoutingContext,
        nodes: NodeTable,
        attempts: AttemptTracker,
        *,
        now: float,
        deadline: float,
    ) -> None:
        self._request = request
        self._tracker = context.tracker
        self._ttl_s = context.ttl_s or inf
        self._nodes = nodes
        self._attempts = attempts
        self._deadline = deadline
        self._may_extend_single_pass = True
        self.reset(now)

    def reset(self, now: float) -> None:
        """Start from the client's current view of the cluster."""
        topology = self._tracker.topology
        self._started_at = now
        self._term = topology.term
        self._had_master = topology.master is not None
        # Lets the master tell copies of this search's request from a later attempt.
        self._call = 1 + int(now * 1e6) % 10**9
        # The standby that relayed an earlier search's request.
        self.known = topology.relay

        # The sender of the latest offer, which names the master and its term.
        self._offer = self.known.sender if self.known else None
        self._offering_node: int | None = None
        self._accepted_terms: dict[int, int] = {}  # Of each node's last accepted offer.

        max_grace_s = RENEWAL_GRACE_S if isinstance(self._request, RenewRequest) else MASTER_GRACE_S
        self._grace_s = min(max_grace_s, self._ttl_s / 24, (self._deadline - now) / 4)
        self._grace_ends_at = inf
        self._attempted_at: dict[int, float] = {}
        self._failed_at: dict[int, float] = {}  # When a new connection that then failed was begun.

        self._first_choice: int | None = None
        self._skipped_master_since: float | None = None
        if self.known and _may_skip_master(self._request, now - self.known.master_tried_at):
            self._first_choice = self.known.node
            self._skipped_master_since = self.known.master_tried_at

    # --- which node to try, and when ---

    def order_nodes(self, topology: Topology) -> tuple[int, ...]:
        """Return the order in which to try the entries of SERVERNAME."""
        if self.known is None:
            return topology.attempt_order
        first = self._first_choice, topology.presumed_master, self.known.node
        nodes = (node for node in first if node is not None)
        return tuple(dict.fromkeys([*nodes, *topology.attempt_order]))

    def is_first_choice(self, node: int) -> bool:
        """Return whether ``node`` should relay without delay, on an open connection if possible."""
        return node == self._first_choice

    def limit_stagger(self, stagger_s: float) -> float:
        """Shorten the wait for each node if the master is known to be unreachable."""
        return min(stagger_s, RELAY_STAGGER_S) if self.known else stagger_s

    @property
    def turn_s(self) -> float:
        """How long an offer waits for each possible master that has not been tried."""
        return RELAY_STAGGER_S + self._tracker.topology.round_trip_s

    def accept_offer(self, attempt: RequestAttempt, sender: NodeInfo, now: float) -> float | None:
        """Return when to go back to a standby, or None unless it has just made a new offer."""
        node = attempt.pending.node
        is_new = self._accepted_terms.get(node, -1) < sender.term
        if sender is not self._offer or not is_new or _requested_relay(attempt, sender.term):
            return None
        self._accepted_terms[node] = sender.term
        idle_masters = set(self._list_possible_masters()) - self._attempts.busy_nodes
        untried = [master for master in idle_masters if not self._nodes[master].failures]
        return now + len(untried) * self.turn_s

    def list_overdue_attempts(self, now: float) -> list[RequestAttempt]:
        """Return the requests to resend without their delay, now that it is known to be futile.

        Long polls share a few threads, so many concurrent ones would wait out their delays in turn.
        """
        if not self._is_confirmed:
            return []
        return [
            attempt
            for attempt in self._attempts
            if attempt.long_poll and 0 < attempt.long_poll.relay_after_s < now - attempt.started_at
        ]

    def extend_single_pass(self) -> int | None:
        """Return the standby, if any, that gets one more request after every node was tried."""
        if not self._may_extend_single_pass:
            return None
        self._may_extend_single_pass = False
        if self._offer is None or self._first_choice is not None or self._is_master_responding:
            return None
        self._first_choice = self._offering_node
        return self._first_choice

    # --- what to request ---

    def choose_single_pass_poll(self, node: int) -> LongPoll | None:
        """Return the only kind of long poll in a single pass: one for an immediate relay."""
        if node != self._first_choice:
            return None
        topology = self._tracker.topology
        return build_brief_relay(topology, topology.term)._replace(relay_call=self._call)

    def add_relay(self, long_poll: LongPoll, node: int, now: float) -> LongPoll:
        """Add a request for a relay to a long poll for ``node``, if that could help."""
        topology = self._tracker.topology
        term = topology.term
        if node == self._first_choice:
            # It may reuse a connection, so it must end soon in case that one is dead.
            wait_s = min(long_poll.wait_s, build_brief_relay(topology, term).wait_s)
            long_poll = long_poll._replace(wait_s=wait_s)
        masters = self._list_possible_masters()
        after_term = long_poll.after_term
        has_offer = self._offer is not None and self._offer.term == term
        has_master_failed = after_term == term > 0
        if masters == [node] or self._is_master_responding or not (has_offer or has_master_failed):
            return long_poll
        # Waiting for a later term reports the master as failed, which can cause a handover.
        if has_offer and len(self._nodes) == 1:
            after_term = min(after_term, term - 1)
        elif masters and len(self._nodes) >= len(ROLES):
            after_term = max(after_term, term)
        return long_poll._replace(
            after_term=after_term,
            relay_term=term,
            relay_call=self._call,
            relay_after_s=self._choose_delay_s(node, masters, now),
            is_relay_cached=self._skipped_master_since is not None,
        )

    def _choose_delay_s(self, node: int, masters: Sequence[int], now: float) -> float:
        """Return how long ``node`` should wait for the master and the other standby."""
        if node == self._first_choice or self._is_confirmed:
            return 0.0
        delay_s = self._get_grace_s([other for other in masters if other != node], now)
        has_alternative = len(self._nodes) - len(self._failed_at) > 1
        is_tertiary = self._nodes.get_role(node) is Role.TERTIARY
        if has_alternative and (is_tertiary or self._first_choice is not None):
            delay_s += TERTIARY_DELAY_S * min(1, self._grace_s / MASTER_GRACE_S)
        return delay_s

    def _get_grace_s(self, masters: Sequence[int], now: float) -> float:
        """Return how much longer the possible masters may take to respond directly."""
        if self._failed_at.keys() >= set(masters):
            return 0.0
        tried_at = max(self._attempted_at.get(node, now) for node in masters)
        self._grace_ends_at = min(self._grace_ends_at, tried_at + self._grace_s)
        grace_s = max(0.0, self._grace_ends_at - now)
        return min(grace_s, UNCERTAIN_GRACE_S) if masters[0] in self._failed_at else grace_s

    # --- what is known about the master ---

    def record_attempt(self, node: int, now: float) -> None:
        """Record that an attempt has begun."""
        self._attempted_at[node] = now

    def record_failure(self, node: int, started_at: float) -> None:
        """Record that an attempt on a new connection has failed."""
        self._failed_at[node] = started_at
        if node == self._first_choice:
            self._first_choice = None

    def record_reply(self, attempt: RequestAttempt, sender: NodeInfo, now: float) -> list[int]:
        """Record a reply of the current term. Return the nodes to retry before any relay."""
        node = attempt.pending.node
        was_requested = _requested_relay(attempt, sender.term)
        self._failed_at.pop(node, None)
        if was_requested and node == self._first_choice:
            self._first_choice = None
        if self._offer and self._offer.term != sender.term:
            self._offer = None
            self._first_choice = None
        if sender.relays_to is None:
            return []
        self._offer = sender
        if not was_requested:
            self._offering_node = node
        if sender.is_relayed:
            self._first_choice = node
        if sender.term == self._term:
            return []
        return self._begin_term(sender.term, attempt, now)

    def _begin_term(self, term: int, attempt: RequestAttempt, now: float) -> list[int]:
        """Restart the grace period. Return the possible masters that failed before the election."""
        self._term = term
        self._grace_ends_at = inf
        self._skipped_master_since = None
        if attempt.long_poll and now > attempt.started_at + self._grace_s:
            self._attempted_at.clear()  # The master has only just been elected.
        outdated = [other for other, at in self._failed_at.items() if at < now - MAX_FAILURE_AGE_S]
        for other in outdated:
            del self._failed_at[other]
            self._attempted_at.pop(other, None)
        return [node for node in outdated if node in self._list_possible_masters()]

    def get_master_tried_at(self, now: float) -> float:
        """Return when the master was last found to be unreachable, now that a relay has worked."""
        if self._skipped_master_since is not None:
            return self._skipped_master_since
        # A router may only have forgotten the open connection, so try a new one next time.
        return -inf if self._had_master and not self._failed_at else now

    @property
    def _is_confirmed(self) -> bool:
        """Whether another search has found the master unreachable since this one began."""
        relay = self._tracker.topology.relay
        return relay is not None and relay.master_tried_at > self._started_at

    @property
    def _is_master_responding(self) -> bool:
        """Whether the master has responded without serving, as when it is overloaded."""
        masters = [self._nodes[node] for node in self._list_possible_masters()]
        responding = [state for state in masters if state.is_term_current and not state.failures]
        return bool(responding) and self._nodes.failed_term < self._tracker.topology.term

    def _list_possible_masters(self) -> list[int]:
        return self._nodes.list_possible_masters(self._offer.relays_to if self._offer else None)


def _requested_relay(attempt: RequestAttempt, term: int) -> bool:
    return attempt.long_poll is not None and attempt.long_poll.relay_term == term


def _may_skip_master(request: Request, tried_ago_s: float) -> bool:
    if isinstance(request, RenewRequest):
        return tried_ago_s < RENEWAL_RETRY_INTERVAL_S
    return isinstance(request, CheckinRequest) or tried_ago_s < MASTER_RETRY_INTERVAL_S
