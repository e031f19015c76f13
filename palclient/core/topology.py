"""What a client knows of its triad, as a value; learning is ``updated(topology, observation)``.

Terms compare within one cluster. Nodes are told apart by their roles: SERVERNAME and the license
file rarely spell host names alike.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from palclient.core.batch_size import UNLIMITED, BatchSize
from palclient.core.flow import Call, HttpRequest
from palclient.core.lease_timing import (
    CONNECT_S,
)
from palclient.core.protocol import NodeInfo, Reply
from palclient.events import MasterChanged
from palclient.models import DEFAULT_PORTS, ROLES, Endpoint, Role, ServerName
from palclient.values import Value, replace

# A shorter round trip changes no time limit; what takes longer is a slow server, not a slow path.
SHORT_ROUND_TRIP_S = 0.01
LONG_ROUND_TRIP_S = 1.0


class NodeView(Value):
    """What is known of one node.

    ``endpoint`` is the entry of SERVERNAME, ``port`` where the node was found, ``role`` what it
    reported, before that its place in SERVERNAME. ``name`` is the name it reports, empty until it
    has answered. ``other_cluster`` is the cluster id of its last answer if that is not the triad's.
    """

    endpoint: Endpoint
    port: int | None
    role: Role | None
    name: str = ""
    other_cluster: str | None = None

    @property
    def addresses(self) -> tuple[Endpoint, ...]:
        """Where to ask it: one address, or all default ports while its port is unknown."""
        ports = DEFAULT_PORTS if self.port is None else (self.port,)
        return tuple(Endpoint(host=self.endpoint.host, port=port) for port in ports)


class Topology(Value):
    """The nodes of a triad, and who is thought to be master.

    Nodes are indices in SERVERNAME. ``master`` is thought to serve in ``term``, the highest term
    seen, or is None. ``claimant`` served in that term, even if it has failed since. ``failed_term``
    is the highest term whose master failed: a hint to a master of such a term is outdated. In
    ``disputed_term`` two nodes claimed to serve, and neither is used. ``generation`` counts the
    clusters that were found at these addresses. ``round_trip_s`` is how long an answer takes over
    the network, in seconds; 0 if that is short, or unknown. ``batch`` limits how many ids a request
    may have.
    """

    nodes: tuple[NodeView, ...]
    cluster: str | None = None
    term: int = 0
    master: int | None = None
    claimant: int | None = None
    failed_term: int = 0
    disputed_term: int = -1
    generation: int = 0
    round_trip_s: float = 0.0
    batch: BatchSize = UNLIMITED

    @property
    def order(self) -> tuple[int, ...]:
        """The order in which to ask: the master, then as in SERVERNAME, a failed master last."""
        nodes = range(len(self.nodes))
        return tuple(sorted(nodes, key=lambda node: (node != self.master, node == self.claimant)))

    @property
    def failed_master(self) -> int | None:
        """The node that served in the highest term and failed."""
        return self.claimant if self.master is None else None

    def calls(
        self,
        node: int,
        request: HttpRequest,
        *,
        now: float,
        answer_by: float,
        first_id: int,
        may_be_held: bool = False,
    ) -> tuple[Call, ...]:
        """Return the calls that bring a request to a node: one for each of its addresses."""
        connect_by = min(now + CONNECT_S + self.round_trip_s, answer_by)
        return tuple(
            Call(
                id=number,
                node=node,
                endpoint=address,
                request=request,
                connect_by=connect_by,
                answer_by=answer_by,
                may_be_held=may_be_held,
            )
            for number, address in enumerate(self.nodes[node].addresses, first_id)
        )

    @property
    def is_in_order(self) -> bool:
        """Whether all answers came from the servers that SERVERNAME says, as far as is known."""
        return len(self.nodes) == 1 or all(
            node.role is role and node.other_cluster is None
            for node, role in zip(self.nodes, ROLES, strict=True)
        )

    def node_of(self, role: Role | None) -> int | None:
        """Return the node in this role, if exactly one has it."""
        found = [index for index, node in enumerate(self.nodes) if node.role is role]
        return found[0] if role is not None and len(found) == 1 else None


def new_topology(servername: ServerName) -> Topology:
    """Return the initial topology: entry n of SERVERNAME is assumed to have role n."""
    roles = ROLES if servername.is_triad else (None,)
    return Topology(
        nodes=tuple(
            NodeView(endpoint=endpoint, port=endpoint.port, role=role)
            for endpoint, role in zip(servername.endpoints, roles, strict=True)
        )
    )


class NodeAnswered(Value):
    """A node answered at ``port``.

    ``serves`` is True if it answered as master, False if it reported that it is not master, None if
    the answer tells neither. ``took_s`` is the time from the request to the answer, None if the
    request was parked. ``ids`` counts those of a batch.
    """

    node: int
    port: int | None
    sender: NodeInfo
    serves: bool | None
    took_s: float | None = None
    ids: int = 0


class NodeFailed(Value):
    """A node did not answer.

    ``term`` is the one in which it was thought to be master, or None. ``ids`` counts those of a
    batch that was sent and not answered in time.
    """

    node: int
    term: int | None
    ids: int = 0


Observation = NodeAnswered | NodeFailed


def observe(call: Call, reply: Reply, *, took_s: float | None = None, ids: int = 0) -> NodeAnswered:
    """Return what a reply to ``call`` tells about the triad."""
    return NodeAnswered(
        node=call.node,
        port=call.endpoint.port,
        sender=reply.sender,
        serves=reply.serves,
        took_s=took_s,
        ids=ids,
    )


def is_current(topology: Topology, reply: Reply) -> bool:
    """Return whether a master's reply counts: our cluster, no older term, no dispute."""
    sender = reply.sender
    return (
        sender.cluster == topology.cluster
        and sender.term >= topology.term
        and sender.term != topology.disputed_term
    )


def updated(topology: Topology, observation: Observation) -> Topology:
    """Return the knowledge after the observation."""
    if isinstance(observation, NodeFailed):
        return _with_failure(topology, observation)
    topology = _with_cluster(topology, observation)
    if observation.sender.cluster != topology.cluster:
        return topology
    topology = _with_round_trip(topology, observation.took_s)
    if observation.ids:
        topology = _with_batch(topology, topology.batch.after_answer(observation.ids))
    return _with_master(_with_node(topology, observation), observation)


def _with_round_trip(topology: Topology, took_s: float | None) -> Topology:
    """Note a longer round trip at once, and a shorter one when it is half as long."""
    known_s = topology.round_trip_s
    if took_s is None or known_s / 2 <= took_s <= max(known_s, SHORT_ROUND_TRIP_S):
        return topology
    measured_s = min(took_s, LONG_ROUND_TRIP_S) if took_s > SHORT_ROUND_TRIP_S else 0.0
    return topology if measured_s == known_s else replace(topology, round_trip_s=measured_s)


def _with_failure(topology: Topology, failure: NodeFailed) -> Topology:
    if failure.ids:
        topology = _with_batch(topology, topology.batch.after_timeout(failure.ids))
    node = topology.nodes[failure.node]
    if node.port != node.endpoint.port:
        # A node without a port in SERVERNAME may come back on another one.
        topology = _with_changed(topology, failure.node, port=node.endpoint.port)
    if failure.term is None:
        return topology
    has_failed = topology.master == failure.node and topology.term <= failure.term
    return replace(
        topology,
        failed_term=max(topology.failed_term, failure.term),
        master=None if has_failed else topology.master,
    )


def _with_batch(topology: Topology, batch: BatchSize) -> Topology:
    return topology if batch is topology.batch else replace(topology, batch=batch)


def _with_cluster(topology: Topology, answer: NodeAnswered) -> Topology:
    """Adopt the first cluster id; another replaces it when two nodes report it, or the only one."""
    cluster = answer.sender.cluster
    if topology.cluster is None:
        return replace(topology, cluster=cluster)
    if cluster == topology.cluster:
        return topology
    name = answer.sender.node
    topology = _with_changed(topology, answer.node, name=name, other_cluster=cluster)
    reports = sum(node.other_cluster == cluster for node in topology.nodes)
    if reports < min(2, len(topology.nodes)):
        return topology
    return Topology(
        nodes=tuple(replace(node, other_cluster=None) for node in topology.nodes),
        cluster=cluster,
        generation=topology.generation + 1,
    )


def _with_node(topology: Topology, answer: NodeAnswered) -> Topology:
    node = topology.nodes[answer.node]
    role, name = answer.sender.role or node.role, answer.sender.node
    if (node.role, node.port, node.name, node.other_cluster) == (role, answer.port, name, None):
        return topology
    return _with_changed(
        topology, answer.node, role=role, port=answer.port, name=name, other_cluster=None
    )


def _with_master(topology: Topology, answer: NodeAnswered) -> Topology:
    """Decide who is thought to be master: the node that served in the highest term."""
    node, term = answer.node, answer.sender.term
    if answer.serves is False and node == topology.master and term <= topology.term:
        # In a lower term: it was restarted and has lost its state.
        return replace(topology, master=None)
    if term < topology.term or term == topology.disputed_term:
        return topology
    if not answer.serves:
        is_new = term > topology.term
        return replace(topology, term=term, master=None, claimant=None) if is_new else topology
    if term == topology.term and topology.claimant not in (None, node):
        if not _is_same_server(topology, topology.claimant, node):
            return replace(topology, master=None, disputed_term=term)
        if topology.master is not None:
            return topology
    if (term, node) == (topology.term, topology.master):
        return topology
    return replace(topology, term=term, master=node, claimant=node)


def _is_same_server(topology: Topology, one: int | None, other: int) -> bool:
    """Return whether two entries of SERVERNAME lead to one server: a triad has one for each role.

    Both have answered.
    """
    role = topology.nodes[other].role
    return one is not None and role is not None and topology.nodes[one].role is role


def _with_changed(topology: Topology, index: int, **changes: object) -> Topology:
    nodes = list(topology.nodes)
    # Replace() checks the names.
    nodes[index] = replace(nodes[index], **changes)
    return replace(topology, nodes=tuple(nodes))


class Knowledge:
    """The current topology of a client: flows read ``topology`` and report by ``learn``.

    Args:
        topology: What is known at first.
        lock: Held during an update; any context manager.
        on_master_changed: Called when the master or its term changes.
        on_cluster_replaced: Called when another cluster answers at the triad's addresses.
        on_nodes_changed: Called when an answer tells something new about its sender.
    """

    __slots__ = (
        "_lock",
        "_on_cluster_replaced",
        "_on_master_changed",
        "_on_nodes_changed",
        "_served",
        "topology",
    )

    def __init__(
        self,
        topology: Topology,
        lock: AbstractContextManager[object],
        on_master_changed: Callable[[MasterChanged], None] = lambda _: None,
        on_cluster_replaced: Callable[[], None] = lambda: None,
        on_nodes_changed: Callable[[Topology], None] = lambda _: None,
    ) -> None:
        self.topology = topology
        self._lock = lock
        self._on_master_changed = on_master_changed
        self._on_cluster_replaced = on_cluster_replaced
        self._on_nodes_changed = on_nodes_changed
        self._served: tuple[int, int] | None = None

    def learn(self, observation: Observation) -> Topology:
        """Update the topology and return it."""
        with self._lock:
            before = self.topology
            topology = self.topology = updated(before, observation)
            changed = self._detect_master_change(topology)
        if topology.generation != before.generation:
            self._on_cluster_replaced()
        if topology.nodes is not before.nodes:
            self._on_nodes_changed(topology)
        if changed is not None:
            self._on_master_changed(changed)
        return topology

    def _detect_master_change(self, topology: Topology) -> MasterChanged | None:
        if topology.master is None or self._served == (topology.master, topology.term):
            return None
        before, self._served = self._served, (topology.master, topology.term)
        if before is None:
            return None
        return MasterChanged(
            old=topology.nodes[before[0]].endpoint,
            new=topology.nodes[topology.master].endpoint,
            term=topology.term,
        )
