"""What one search for the master has found out about each node."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from math import inf

from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.failover.topology import NodeFailed, Topology, TopologyTracker, make_observation
from palclient.core.flow import FailureKind, HttpResponse, PendingRequest, RequestFailure
from palclient.core.wire.protocol import NOT_SERVING, UNAUTHORIZED, ErrorReply, RelayTarget, Reply
from palclient.models import Role


class NodeSearchState:
    """The state of one node during a search for the master."""

    __slots__ = (
        "failures",
        "has_responded",
        "hint_followed_at",
        "hinted_term",
        "is_feature_missing",
        "is_key_rejected",
        "is_master_denial",
        "is_stale_master",
        "is_term_current",
        "knows_of_master",
        "last_immediate_retry_at",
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
        self.is_master_denial = False  # It also denied the feature, as only a master does.
        self.is_key_rejected = False  # It rejected the access key.
        self.paused_until = -inf  # The end of the backoff after an "overloaded" response.
        self.hint_followed_at = -inf  # When it was last tried because a node named it as master.
        self.hinted_term = -1  # The term in which another node has just named it as master.
        self.last_immediate_retry_at = -inf  # When a long poll was last resent without a delay.
        self.stepped_down_in_term = -1  # The term in which it stepped down as master.


class NodeTable:
    """The state and identity of a search's nodes, by index.

    Each node is an entry in SERVERNAME. In the subclass `AddressTable`, it is an IP address.

    Attributes:
        failed_term: The masters of this term and all earlier ones are considered failed.
    """

    def __init__(self, tracker: TopologyTracker) -> None:
        topology = tracker.topology
        self.failed_term = topology.failed_term
        self._tracker = tracker
        self._states = [NodeSearchState() for _ in topology.nodes]

    def __getitem__(self, node: int) -> NodeSearchState:
        return self._states[node]

    def __iter__(self) -> Iterator[NodeSearchState]:
        return iter(self._states)

    def __len__(self) -> int:
        return len(self._states)

    # --- state ---

    @property
    def have_all_failed(self) -> bool:
        """Whether no node has responded to its last attempt."""
        # Use a list, because Python ignores a KeyboardInterrupt raised while closing a generator.
        return 0 not in [state.failures for state in self]

    @property
    def is_feature_unlicensed(self) -> bool:
        """Whether most nodes have no license for the feature, and no other node has responded."""
        # One such node is not enough, because it may be a wrong entry in SERVERNAME.
        count = sum(state.is_feature_missing for state in self)
        return 2 * count > len(self) and not any(state.has_responded for state in self)

    @property
    def has_master_denial(self) -> bool:
        """Whether a master without a license for the feature has denied it."""
        return True in [state.is_master_denial for state in self]

    def record_reply(
        self, attempt: RequestAttempt, response: HttpResponse, reply: Reply, master_tried_at: float
    ) -> Topology:
        """Record a reply here and in the client's topology, and return the new topology."""
        node = attempt.pending.node
        state = self[node]
        state.failures = 0
        state.has_responded = True
        state.is_key_rejected = isinstance(reply, ErrorReply) and reply.name == UNAUTHORIZED
        # The duration of a long poll says nothing about network latency.
        took_s = None if attempt.long_poll else response.now - response.sent_at
        batch_size = len(attempt.request.ids)
        observation = make_observation(attempt.pending, reply, took_s=took_s, batch_size=batch_size)
        return self._tracker.update(
            observation._replace(node=self.get_entry(node), master_tried_at=master_tried_at)
        )

    def record_refusal(self, attempt: RequestAttempt, problem: ErrorReply) -> None:
        """Record what a node that does not serve knows about the master."""
        if problem.name not in NOT_SERVING:
            return
        state = self[attempt.pending.node]
        state.knows_of_master = problem.master is not None
        if attempt.master_term is not None and problem.master is None:
            # The master has stepped down. Mark it as failed, so that later requests ask the
            # standbys to wait for a new master instead of redirecting to this one.
            state.stepped_down_in_term = attempt.master_term
            self.mark_master_failed(attempt.master_term)

    def record_failure(self, attempt: RequestAttempt, failure: RequestFailure) -> None:
        """Record here and in the client's topology that a node gave no usable response."""
        node = attempt.pending.node
        self[node].failures += 1
        if not failure.is_master_denial:  # Otherwise, the standbys would wait for a new master.
            self.mark_master_failed(attempt.master_term)
        if failure.is_feature_missing:
            return  # The server is not down: it can still serve other features.
        # The network may have dropped the request for being too large. This also applies to a long
        # poll, since a node responds to one before it times out.
        was_lost = failure.kind is FailureKind.TIMED_OUT and failure.sent
        batch_size = len(attempt.request.ids) if was_lost else 0
        self._tracker.update(
            NodeFailed(node=self.get_entry(node), term=attempt.master_term, batch_size=batch_size)
        )

    def mark_master_failed(self, term: int | None) -> None:
        """Treat the master of ``term``, if any, as failed for the rest of this search."""
        if term is not None:
            self.failed_term = max(self.failed_term, term)

    def consume_master_term(self, node: int) -> int | None:
        """Return the election term in which ``node`` is presumed to be master, or None.

        The node is either the known master or was just named as master by another node. Such a hint
        is cleared here, so it applies to one request only.
        """
        topology = self._tracker.topology
        if self._is_known_master(node, topology):
            return topology.term
        hinted_term = self[node].hinted_term
        self[node].hinted_term = -1  # No hint.
        # Ignore a hint about a master that is already known to have failed.
        return hinted_term if hinted_term > self.failed_term else None

    def get_after_term(self, node: int) -> int:
        """Return the last term whose master should not end a long poll to ``node``."""
        # A master that stepped down may resume in the same term, so accept that term too.
        has_stepped_down = self[node].stepped_down_in_term == self.failed_term
        return self.failed_term - 1 if has_stepped_down else self.failed_term

    def reset(self, topology: Topology) -> None:
        """Discard the terms and failures of a cluster that was replaced or rolled back."""
        self.failed_term = topology.failed_term
        self._states = [NodeSearchState(has_responded=state.has_responded) for state in self]

    # --- identity; `AddressTable` overrides these ---

    def get_entry(self, node: int, /) -> int:
        """Return the index of the node's entry in SERVERNAME."""
        return node

    def address_request(self, pending: PendingRequest, _node: int, /) -> PendingRequest:
        """Direct a request for a SERVERNAME entry to one of that entry's nodes."""
        return pending

    def find_by_role(self, role: Role | None, _slow_nodes: Collection[int], /) -> int | None:
        """Return the node that a hint names, or None if it is unknown."""
        return self._tracker.topology.index_of_role(role)

    def get_role(self, node: int) -> Role | None:
        """Return the node's role, as far as it is known."""
        return self._tracker.topology.nodes[node].role

    def list_possible_masters(self, target: RelayTarget | None) -> list[int]:
        """Return the nodes that may be the master, the likeliest first.

        ``target`` is the master that a standby has offered to relay to, if any.
        """
        topology = self._tracker.topology
        if target:
            return topology.list_possible_masters(target)
        if topology.last_master is not None:
            return [topology.last_master]
        return [node for node, state in enumerate(self) if not state.has_responded]

    def _is_known_master(self, node: int, topology: Topology) -> bool:
        return topology.master == node
