"""Decide when a search asks a standby to relay its request to a master that it cannot reach.

The request is still a long poll, so a master that has really failed is replaced as quickly as ever.

1. A long poll asks for a relay if the current master is slow or has failed, or if a standby has
   offered one. The standby first gives the master a moment, unless new connections to it fail.
2. The tertiary waits a little longer, because only the other candidate can report a blocked master.
3. The client remembers the standby for the rest of the term, and sends requests there first.
   Renewals and one other request a minute try the master first. Check-ins never do.
4. A client with only one server does not say that the master has failed, so it causes no handover.
5. A search that tries each node once ends with one more request if a standby has offered a relay.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil, inf

from palclient.core.attempt_log import RequestAttempt
from palclient.core.lease_timing import ROUND_TRIPS_PER_ATTEMPT
from palclient.core.protocol import CheckinRequest, LongPoll, NodeInfo, RenewRequest, Request
from palclient.core.routing import RequestRoutingContext
from palclient.core.topology import Topology
from palclient.models import ROLES, Role
from palclient.values import replace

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


def may_have_been_relayed(attempt: RequestAttempt, term: int, now: float) -> bool:
    """Return whether the master of ``term`` may execute a long poll that is cancelled now."""
    long_poll = attempt.long_poll
    if long_poll is None or long_poll.relay_term != term:
        return False
    # The cancellation takes time to arrive.
    return now >= attempt.started_at + long_poll.relay_after_s / 2


class RelayPlanner:
    """The decisions about relaying within one search. Nodes are indexes, as in `MasterSearch`.

    Attributes:
        known: The standby that last relayed a request, when the search began.
        offer: The sender of the latest offer to relay, which names the master and its term.
        call: Lets the master tell copies of this search's request from a later attempt.
        first_choice: The node that should relay without delay, on an open connection if possible.
    """

    def __init__(
        self, request: Request, context: RequestRoutingContext, *, now: float, deadline: float
    ) -> None:
        topology = context.tracker.topology
        self.known = topology.relay
        self.offer: NodeInfo | None = self.known.sender if self.known else None
        self.first_choice: int | None = None
        self._tracker = context.tracker
        self._had_master = topology.master is not None
        max_grace_s = RENEWAL_GRACE_S if isinstance(request, RenewRequest) else MASTER_GRACE_S
        self._grace_s = min(max_grace_s, (context.ttl_s or inf) / 24, (deadline - now) / 4)
        self._grace_ends_at = inf
        self._term = topology.term
        self._offering_node: int | None = None
        self._started_at = now
        self.call = 1 + int(now * 1e6) % 10**9
        self._attempted_at: dict[int, float] = {}
        self._failed_at: dict[int, float] = {}  # When a new connection that then failed was begun.
        self._skipped_master_since: float | None = None
        if self.known and _may_skip_master(request, now - self.known.master_tried_at):
            self.first_choice = self.known.node
            self._skipped_master_since = self.known.master_tried_at

    def order_nodes(self, topology: Topology) -> tuple[int, ...]:
        """Return the order in which to try the entries of SERVERNAME."""
        if self.known is None:
            return topology.attempt_order
        first = self.first_choice, topology.presumed_master, self.known.node
        nodes = (node for node in first if node is not None)
        return tuple(dict.fromkeys([*nodes, *topology.attempt_order]))

    @property
    def is_confirmed(self) -> bool:
        """Whether another search has found the master unreachable since this one began."""
        relay = self._tracker.topology.relay
        return relay is not None and relay.master_tried_at > self._started_at

    def record_attempt(self, node: int, now: float) -> None:
        """Record that an attempt has begun."""
        self._attempted_at[node] = now

    def record_failure(self, node: int, started_at: float) -> None:
        """Record that an attempt on a new connection has failed."""
        self._failed_at[node] = started_at
        if node == self.first_choice:
            self.first_choice = None

    def record_reply(self, attempt: RequestAttempt, sender: NodeInfo, now: float) -> list[int]:
        """Record a reply of the current term. Return the nodes whose failures predate its offer."""
        node = attempt.pending.node
        was_asked = attempt.long_poll is not None and attempt.long_poll.relay_term == sender.term
        self._failed_at.pop(node, None)
        if was_asked and node == self.first_choice:
            self.first_choice = None
        if self.offer and self.offer.term != sender.term:
            self.offer = None
            self.first_choice = None
        if sender.relays_to is None:
            return []
        self.offer = sender
        if not was_asked:
            self._offering_node = node
        if sender.is_relayed:
            self.first_choice = node
        if sender.term == self._term:
            return []
        self._term = sender.term
        self._grace_ends_at = inf
        self._skipped_master_since = None
        if attempt.long_poll and now > attempt.started_at + self._grace_s:
            self._attempted_at.clear()  # The master has only just been elected.
        outdated = [other for other, at in self._failed_at.items() if at < now - MAX_FAILURE_AGE_S]
        for other in outdated:
            del self._failed_at[other]
            self._attempted_at.pop(other, None)
        return outdated

    def get_master_tried_at(self, now: float) -> float:
        """Return when the master was last found to be unreachable, now that a relay has worked."""
        if self._skipped_master_since is not None:
            return self._skipped_master_since
        # A router may only have forgotten the open connection, so try a new one next time.
        return -inf if self._had_master and not self._failed_at else now

    def choose_extra_node(self) -> int | None:
        """Return the node for the last request of a single pass, if any. Call this only once."""
        if self.offer is None or self.first_choice is not None:
            return None
        self.first_choice = self._offering_node
        return self.first_choice

    def add_relay(
        self,
        long_poll: LongPoll,
        node: int,
        now: float,
        *,
        roles: Sequence[Role | None],
        masters: Sequence[int],
    ) -> LongPoll:
        """Add a request for a relay to a long poll, if that could help.

        Args:
            long_poll: The long poll that ``node`` would otherwise get.
            node: Its recipient.
            now: The current time.
            roles: The role of each node, as far as it is known.
            masters: The nodes that may be the master, starting with the likeliest.
        """
        term = self._tracker.topology.term
        has_offer = self.offer is not None and self.offer.term == term
        after_term = long_poll.after_term
        if list(masters) == [node] or not (has_offer or after_term == term > 0):
            return long_poll
        if has_offer and len(roles) == 1:
            after_term = min(after_term, term - 1)
        elif masters and len(roles) >= len(ROLES):
            after_term = max(after_term, term)
        delay_s = 0.0
        if node != self.first_choice and not self.is_confirmed:
            delay_s = self._get_grace_s([other for other in masters if other != node], now)
            has_rival = len(roles) - len(self._failed_at) > 1
            if has_rival and (roles[node] is Role.TERTIARY or self.first_choice is not None):
                delay_s += TERTIARY_DELAY_S * min(1, self._grace_s / MASTER_GRACE_S)
        return replace(
            long_poll,
            after_term=after_term,
            relay_term=term,
            relay_call=self.call,
            relay_after_s=delay_s,
            is_relay_cached=self._skipped_master_since is not None,
        )

    def _get_grace_s(self, masters: Sequence[int], now: float) -> float:
        """Return how much longer the possible masters may take to respond directly."""
        if self._failed_at.keys() >= set(masters):
            return 0.0
        tried_at = max(self._attempted_at.get(node, now) for node in masters)
        self._grace_ends_at = min(self._grace_ends_at, tried_at + self._grace_s)
        grace_s = max(0.0, self._grace_ends_at - now)
        return min(grace_s, UNCERTAIN_GRACE_S) if masters[0] in self._failed_at else grace_s


def _may_skip_master(request: Request, tried_ago_s: float) -> bool:
    if isinstance(request, RenewRequest):
        return tried_ago_s < RENEWAL_RETRY_INTERVAL_S
    return isinstance(request, CheckinRequest) or tried_ago_s < MASTER_RETRY_INTERVAL_S
