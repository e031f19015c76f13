"""The client's view of the cluster, and how each response or failure updates it.

The view is an immutable `Topology`, and `apply_observation` returns the next one. Terms are only
compared between responses with the same cluster ID. When one node names another as master, the
client finds that node by its role, such as primary. Host names would be unreliable, because
SERVERNAME and the license file often spell them differently.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from math import inf
from typing import Any, NamedTuple

from palclient.core.failover.batch_size import UNLIMITED, AdaptiveBatchSize
from palclient.core.flow import HttpRequest, PendingRequest
from palclient.core.lease_timing import CONNECT_TIMEOUT_S
from palclient.core.wire.protocol import NodeInfo, RelayTarget, Reply
from palclient.events import MasterChanged
from palclient.models import DEFAULT_PORTS, ROLES, Endpoint, Role, ServerName

# A shorter round trip is treated as 0.
MIN_ROUND_TRIP_S = 0.01
# A longer delay is caused by a slow server rather than the network.
MAX_ROUND_TRIP_S = 1.0


class KnownNode(NamedTuple):
    """What the client knows about one server listed in SERVERNAME.

    Attributes:
        endpoint: The SERVERNAME entry.
        port: The entry's port, or the port on which the node responded; None if unknown.
        role: The role that the node reported, or until then the one implied by its position.
        name: The name that the node reported; empty until it responds.
        other_cluster: The cluster ID in its last response, if that differs from the triad's.
    """

    endpoint: Endpoint
    port: int | None
    role: Role | None
    name: str = ""
    other_cluster: str | None = None

    @property
    def addresses(self) -> tuple[Endpoint, ...]:
        """The addresses to try: one, or all the default ports while the port is unknown."""
        ports = DEFAULT_PORTS if self.port is None else (self.port,)
        return tuple(Endpoint(host=self.endpoint.host, port=port) for port in ports)


class KnownRelay(NamedTuple):
    """The standby that last relayed a request, and when the master was last found unreachable."""

    node: int
    sender: NodeInfo
    master_tried_at: float


class Topology(NamedTuple):
    """The nodes of a cluster, and which one the client believes to be the master.

    Nodes are identified by their index in SERVERNAME.

    Attributes:
        cluster: The cluster ID; None before the first response.
        term: The highest term that any node has reported.
        master: The presumed master in ``term``; None if unknown.
        last_master: The node that responded as master in ``term``, even if it has since failed.
        failed_term: The highest term whose master has failed. Hints that still point to that master
            are ignored.
        disputed_term: A term in which two nodes responded as master. Neither is trusted.
        generation: How many times the cluster has been replaced or rolled back.
        round_trip_s: The network round-trip time; 0 if negligible or unknown.
        batch: The limit on checkout IDs per renewal or check-in.
        relay: The way to the master of ``term``, until it responds directly.
    """

    nodes: tuple[KnownNode, ...]
    cluster: str | None = None
    term: int = 0
    master: int | None = None
    last_master: int | None = None
    failed_term: int = 0
    disputed_term: int = -1
    generation: int = 0
    round_trip_s: float = 0.0
    batch: AdaptiveBatchSize = UNLIMITED
    relay: KnownRelay | None = None

    @property
    def presumed_master(self) -> int | None:
        """The master, even if it is only reached through a relay; else that relay, if unlisted."""
        if self.relay is None or self.relay.sender.relays_to is None:
            return self.master
        return next(iter(self.list_possible_masters(self.relay.sender.relays_to)), self.relay.node)

    def list_possible_masters(self, target: RelayTarget) -> list[int]:
        """Return the nodes that may be the master that a standby names, the likeliest first."""
        nodes = [item for item in enumerate(self.nodes) if item[1].other_cluster is None]
        confirmed = [index for index, node in nodes if node.name and node.role is target.role]
        # SERVERNAME may be in any order, so a node that has never responded may have any role.
        silent = [index for index, node in nodes if not node.name]
        name = target.node.lower()
        named = [index for index in silent if str(self.nodes[index].endpoint).lower() == name]
        silent.sort(key=lambda index: self.nodes[index].role is not target.role)
        return confirmed or named or silent

    @property
    def attempt_order(self) -> tuple[int, ...]:
        """The order in which to try the nodes.

        The known master comes first and a failed master last. The rest keep their configured order.
        """
        nodes = range(len(self.nodes))
        return tuple(
            sorted(nodes, key=lambda node: (node != self.master, node == self.last_master))
        )

    @property
    def failed_master(self) -> int | None:
        """The master of the highest known term if it has since failed, else None."""
        return self.last_master if self.master is None else None

    def build_requests(
        self,
        node: int,
        request: HttpRequest,
        *,
        now: float,
        response_deadline: float,
        first_id: int,
        is_isolated: bool = False,
    ) -> tuple[PendingRequest, ...]:
        """Build the HTTP requests that send ``request`` to ``node``, with IDs from ``first_id``.

        There is one request if the node's port is known, and otherwise one per default port.
        """
        connect_deadline = min(now + CONNECT_TIMEOUT_S + self.round_trip_s, response_deadline)
        return tuple(
            PendingRequest(
                id=request_id,
                node=node,
                endpoint=address,
                request=request,
                connect_deadline=connect_deadline,
                response_deadline=response_deadline,
                is_isolated=is_isolated,
            )
            for request_id, address in enumerate(self.nodes[node].addresses, first_id)
        )

    @property
    def is_in_order(self) -> bool:
        """Whether SERVERNAME lists one triad as primary, secondary, tertiary, as far as is known.

        Always True for a single server.
        """
        return len(self.nodes) == 1 or all(
            node.role is role and node.other_cluster is None
            for node, role in zip(self.nodes, ROLES, strict=True)
        )

    def index_of_role(self, role: Role | None) -> int | None:
        """Return the index of the node with ``role``, or None unless exactly one node has it."""
        matches = [index for index, node in enumerate(self.nodes) if node.role is role]
        return matches[0] if role is not None and len(matches) == 1 else None


def new_topology(servername: ServerName) -> Topology:
    """Return the initial topology, before any server has responded.

    Three configured servers are assumed to be the primary, secondary and tertiary, in that order.
    """
    roles = ROLES if servername.is_triad else (None,)
    return Topology(
        nodes=tuple(
            KnownNode(endpoint=endpoint, port=endpoint.port, role=role)
            for endpoint, role in zip(servername.endpoints, roles, strict=True)
        )
    )


class NodeResponded(NamedTuple):
    """An observation that a node responded on ``port``.

    Attributes:
        is_master: Whether it responded as master; None if the response does not say.
        took_s: The response time; None for a long poll.
        batch_size: The number of checkout IDs in the request, for a renewal or check-in.
        master_tried_at: For a relayed response; see `KnownRelay`.
    """

    node: int
    port: int | None
    sender: NodeInfo
    is_master: bool | None
    took_s: float | None = None
    batch_size: int = 0
    master_tried_at: float = -inf


class NodeFailed(NamedTuple):
    """An observation that a node did not respond.

    Attributes:
        term: The term in which the node was presumed to be master; None if it was not.
        batch_size: The number of checkout IDs, if a renewal or check-in was sent and timed out.
    """

    node: int
    term: int | None
    batch_size: int = 0


Observation = NodeResponded | NodeFailed


def make_observation(
    pending: PendingRequest, reply: Reply, *, took_s: float | None = None, batch_size: int = 0
) -> NodeResponded:
    """Extract the information about a node that is needed to update the topology from its reply.

    ``took_s`` is the response time, and ``batch_size`` the number of checkout IDs in the request.
    """
    return NodeResponded(
        node=pending.node,
        port=pending.endpoint.port,
        sender=reply.sender,
        is_master=False if reply.sender.is_relayed else reply.is_master,
        took_s=took_s,
        batch_size=batch_size,
    )


def is_current(topology: Topology, reply: Reply) -> bool:
    """Return whether a reply comes from the known cluster and its latest election term.

    A term in which two different nodes have claimed to be master is never considered current.
    """
    sender = reply.sender
    return (
        sender.cluster == topology.cluster
        and sender.term >= topology.term
        and sender.term != topology.disputed_term
    )


def apply_observation(topology: Topology, observation: Observation) -> Topology:
    """Return the topology updated with one node's response or failure."""
    if isinstance(observation, NodeFailed):
        return _apply_failure(topology, observation)
    topology = _update_cluster_id(topology, observation)
    if observation.sender.cluster != topology.cluster:
        # The node belongs to another cluster, so its term and role are irrelevant.
        return topology
    topology = _update_round_trip(topology, observation.took_s)
    if observation.batch_size:
        topology = _replace_batch(topology, topology.batch.after_response(observation.batch_size))
    topology = _update_master(_update_node_identity(topology, observation), observation)
    return _update_relay(topology, observation)


def _update_relay(topology: Topology, response: NodeResponded) -> Topology:
    """Remember the sender of a relayed response until the master responds or is replaced."""
    sender = response.sender
    if sender.is_relayed and sender.term == topology.term != topology.disputed_term:
        tried_at = response.master_tried_at
        relay = KnownRelay(node=response.node, sender=sender, master_tried_at=tried_at)
        return topology._replace(master=None, relay=relay)
    if topology.relay is None:
        return topology
    is_obsolete = topology.master is not None or topology.relay.sender.term != topology.term
    return topology._replace(relay=None) if is_obsolete else topology


def _update_round_trip(topology: Topology, took_s: float | None) -> Topology:
    """Update the round-trip estimate with a new measurement.

    An increase takes effect immediately. A decrease only does if it more than halves the estimate,
    so that normal variation does not shorten the timeouts.
    """
    estimate_s = topology.round_trip_s
    if took_s is None or estimate_s / 2 <= took_s <= max(estimate_s, MIN_ROUND_TRIP_S):
        return topology
    # Cap very slow responses, and treat very fast ones as having no network delay.
    measured_s = min(took_s, MAX_ROUND_TRIP_S) if took_s > MIN_ROUND_TRIP_S else 0.0
    return topology if measured_s == estimate_s else topology._replace(round_trip_s=measured_s)


def _apply_failure(topology: Topology, failure: NodeFailed) -> Topology:
    """Record that a node failed to respond, and clear the master if it was that node."""
    if failure.batch_size:
        topology = _replace_batch(topology, topology.batch.after_timeout(failure.batch_size))
    node = topology.nodes[failure.node]
    if node.port != node.endpoint.port:
        # Forget a discovered port, because the node may restart on a different one.
        topology = _replace_node(topology, failure.node, port=node.endpoint.port)
    # ``failure.term`` is the election term in which the node was presumed to be master, if any.
    # Ignore a term above the current one: it predates a restore of the cluster from a backup.
    if failure.term is None or failure.term > topology.term:
        return topology
    is_current_master = topology.master == failure.node and topology.term <= failure.term
    return topology._replace(
        failed_term=max(topology.failed_term, failure.term),
        master=None if is_current_master else topology.master,
    )


def _replace_batch(topology: Topology, batch: AdaptiveBatchSize) -> Topology:
    return topology if batch is topology.batch else topology._replace(batch=batch)


def _update_cluster_id(topology: Topology, response: NodeResponded) -> Topology:
    """Update the topology with the cluster ID in a response.

    The first ID seen is adopted. The client switches to a different ID once two nodes report it, or
    immediately if only one server is configured. Switching discards the old master and terms.
    """
    cluster = response.sender.cluster
    if topology.cluster is None:
        return topology._replace(cluster=cluster)
    if cluster == topology.cluster:
        return topology
    name = response.sender.node
    topology = _replace_node(topology, response.node, name=name, other_cluster=cluster)
    report_count = sum(node.other_cluster == cluster for node in topology.nodes)
    # Require two reports, so that one misconfigured entry cannot make the client switch clusters.
    if report_count < min(2, len(topology.nodes)):
        return topology
    return Topology(
        nodes=tuple(node._replace(other_cluster=None) for node in topology.nodes),
        cluster=cluster,
        generation=topology.generation + 1,
    )


def _update_node_identity(topology: Topology, response: NodeResponded) -> Topology:
    """Store the role, port and name that a node reported, if they have changed."""
    node = topology.nodes[response.node]
    role = response.sender.role or node.role
    name = response.sender.node
    if (node.role, node.port, node.name, node.other_cluster) == (role, response.port, name, None):
        return topology
    return _replace_node(
        topology, response.node, role=role, port=response.port, name=name, other_cluster=None
    )


def _update_master(topology: Topology, response: NodeResponded) -> Topology:
    """Update the master and the election term from a node's response.

    The master is the node that has responded as master in the highest term.
    """
    node = response.node
    term = response.sender.term
    if response.is_master is False and node == topology.master and term <= topology.term:
        # The master has stepped down or, if its term is lower, has lost its state.
        return topology._replace(master=None)
    if term < topology.term or term == topology.disputed_term:
        return topology
    if not response.is_master:
        if term > topology.term:
            # There has been an election, and the new master is not known yet.
            return topology._replace(term=term, master=None, last_master=None)
        return topology
    if term == topology.term and topology.last_master not in (None, node):
        # A second node claims the same term. Unless it is an alias of the first, trust neither.
        if not _is_same_server(topology, topology.last_master, node):
            return topology._replace(master=None, disputed_term=term)
        if topology.master is not None:
            return topology
    if (term, node) == (topology.term, topology.master):
        return topology
    return topology._replace(term=term, master=node, last_master=node)


def _is_same_server(topology: Topology, first: int | None, second: int) -> bool:
    """Return whether two SERVERNAME entries point to the same server.

    Each server has a unique, fixed role, such as primary. Only valid after both have responded.
    """
    role = topology.nodes[second].role
    return first is not None and role is not None and topology.nodes[first].role is role


def _replace_node(topology: Topology, index: int, **changes: Any) -> Topology:
    nodes = list(topology.nodes)
    nodes[index] = nodes[index]._replace(**changes)
    return topology._replace(nodes=tuple(nodes))


class RollbackCandidate:
    """A node that acts as master in an outdated or disputed term, possibly after a rollback.

    Attributes:
        majority_seen_at: When a majority was first seen to follow it; ``inf`` until then.
    """

    __slots__ = ("majority_seen_at", "node", "sender")

    def __init__(self, node: int, sender: NodeInfo) -> None:
        self.node = node
        self.sender = sender
        self.majority_seen_at = inf

    def is_refuted_by(self, response: NodeResponded) -> bool:
        """Return whether a response shows a higher term, or another master in the same term."""
        sender = response.sender
        if sender.cluster != self.sender.cluster:
            return response.node == self.node
        if sender.term == self.sender.term:
            return bool(response.is_master) and sender.role is not self.sender.role
        return sender.term > self.sender.term


class TopologyTracker:
    """Holds the client's current `Topology` and notifies listeners when it changes.

    The client's flows share one tracker. They read ``topology``, and report every response or
    failure to `update`.
    """

    __slots__ = (
        "_last_master_and_term",
        "_lock",
        "_on_cluster_replaced",
        "_on_master_changed",
        "_on_nodes_changed",
        "_on_response",
        "_rollback_candidates",
        "ip_addresses",
        "last_responses",
        "topology",
    )

    def __init__(
        self,
        topology: Topology,
        lock: AbstractContextManager[object],
        on_master_changed: Callable[[MasterChanged], None] = lambda _: None,
        on_cluster_replaced: Callable[[], None] = lambda: None,
        on_nodes_changed: Callable[[Topology], None] = lambda _: None,
        *,
        on_response: Callable[[], None] = lambda: None,
    ) -> None:
        """Start tracking which servers form the cluster, and which of them is the master.

        The callbacks run when the master or its election term changes, when the cluster ID changes,
        when a node's details change, and for every response. ``lock`` is held during an update.
        """
        self.topology = topology
        self._lock = lock
        self._on_master_changed = on_master_changed
        self._on_cluster_replaced = on_cluster_replaced
        self._on_nodes_changed = on_nodes_changed
        self._on_response = on_response
        self._last_master_and_term: tuple[int, int] | None = None
        # The (cluster ID, leads to a master) of each node's last response. The ID is None if the
        # last request to that node failed.
        self.last_responses: dict[int, tuple[str | None, bool]] = {}
        # The addresses of SERVERNAME's only entry, once a search has needed several of them. The
        # last master's comes first. See `address_search`.
        self.ip_addresses: tuple[str, ...] = ()
        # The nodes that act as master with an outdated term. Each is kept until the client knows
        # whether it was deposed or the whole cluster was restored from a backup.
        self._rollback_candidates: dict[int, RollbackCandidate] = {}

    def isolated_copy(self) -> TopologyTracker:
        """Return a copy without listeners, whose updates leave this topology unchanged."""
        copy = TopologyTracker(self.topology, self._lock, on_response=self._on_response)
        copy.ip_addresses = self.ip_addresses
        copy.last_responses = self.last_responses
        copy._rollback_candidates = self._rollback_candidates
        return copy

    @property
    def is_superseded(self) -> bool:
        """Whether the known cluster is gone and a different one has taken its place.

        For example, a triad was shut down and a new single server now runs under one of its names.
        Only one node then reports the new cluster ID, whereas an automatic switch requires two. The
        client checks this property so that it can reconnect to the new server anyway.
        """
        responses = list(self.last_responses.values())
        topology = self.topology
        all_nodes_tried = len(responses) == len(topology.nodes)
        is_cluster_gone = all(cluster != topology.cluster for cluster, _ in responses)
        has_new_master = any(is_master for _, is_master in responses)
        return all_nodes_tried and is_cluster_gone and has_new_master and bool(topology.cluster)

    def update(self, observation: Observation) -> Topology:
        """Apply a node's response or failure, notify the listeners, and return the new topology."""
        if isinstance(observation, NodeResponded):
            self._on_response()
            if self._rollback_candidates:
                # The response may disprove a suspected restore of the cluster from a backup.
                self.drop_refuted_rollbacks(observation)
        with self._lock:
            previous = self.topology
            if isinstance(observation, NodeResponded):
                sender = observation.sender
                leads_to_master = bool(observation.is_master or sender.relays_to)
                self.last_responses[observation.node] = (sender.cluster, leads_to_master)
            else:
                self.last_responses[observation.node] = (None, False)  # No cluster, not master.
            topology = apply_observation(previous, observation)
            self.topology = topology
            master_change = self._detect_master_change(topology, previous.relay or topology.relay)
        if topology is previous:
            return topology
        if topology.generation != previous.generation:
            self._on_cluster_replaced()
        if topology.nodes is not previous.nodes:
            self._on_nodes_changed(topology)
        if master_change is not None:
            self._on_master_changed(master_change)
        return topology

    def record_rejected_master(self, node: int, sender: NodeInfo) -> RollbackCandidate:
        """Record that ``node`` acts as master with an outdated term, and return that record."""
        with self._lock:
            stale_master = self._rollback_candidates.get(node)
            if stale_master is None or stale_master.sender != sender:
                stale_master = RollbackCandidate(node, sender)
                self._rollback_candidates[node] = stale_master
            return stale_master

    def drop_refuted_rollbacks(self, response: NodeResponded) -> None:
        """Forget each suspected restore from a backup that this response disproves."""
        with self._lock:
            for stale_master in list(self._rollback_candidates.values()):
                if stale_master.is_refuted_by(response):
                    self._rollback_candidates.pop(stale_master.node, None)

    def accept_rollback(self, candidate: RollbackCandidate) -> None:
        """Go back to an older election term, because the cluster was restored from a backup.

        ``candidate`` is the master that reported this term. Does nothing if a later response has
        disproved the restore, or if the cluster ID has changed.
        """
        with self._lock:
            previous = self.topology
            is_refuted = self._rollback_candidates.get(candidate.node) is not candidate
            if is_refuted or candidate.sender.cluster != previous.cluster:
                return
            # Assign a new dict instead of calling clear(): copies of this object share the old one.
            self._rollback_candidates = {}
            self.topology = previous._replace(
                term=candidate.sender.term,
                master=None,
                last_master=None,
                relay=None,
                failed_term=0,
                disputed_term=-1,  # No term is disputed.
                generation=previous.generation + 1,
            )

    def _detect_master_change(
        self, topology: Topology, relay: KnownRelay | None
    ) -> MasterChanged | None:
        """Return an event if the master or its term has changed since the last known master."""
        previous = self._last_master_and_term
        master = topology.presumed_master
        if master is None or previous == (master, topology.term):
            return None
        self._last_master_and_term = (master, topology.term)
        if previous is None:
            return None
        previous_master, previous_term = previous
        if relay and previous_term == topology.term:
            return None  # Only the guess of which entry is the unreachable master has changed.
        return MasterChanged(
            old=topology.nodes[previous_master].endpoint,
            new=topology.nodes[master].endpoint,
            term=topology.term,
        )
