"""The fake triad's three node state machines, with simulated disks, clocks and network.

A virtual second takes a few milliseconds. This module is deliberately small; the randomized
simulation is in ``tests/simulation/fake_triad``.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import count

from fakeserver.consensus.states import ReplicaState
from fakeserver.model.events import (
    AdoptPieces,
    Answer,
    AppendPiece,
    AppendRecords,
    ClientGone,
    DebugLine,
    DiskImage,
    Effect,
    Event,
    Halt,
    JournalLine,
    OpenLog,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    ReportLine,
    SaveBallot,
    Stop,
    Tick,
)
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.peer_messages import Message
from fakeserver.model.roles import PEER_ROLES
from fakeserver.model.table_log import LogEntry, TableLogReplayer
from fakeserver.node.node import NodeStateMachine
from palserver.model.requests import ClientCall, Request, Status
from palserver.model.roles import Role

PRIMARY, SECONDARY, TERTIARY = Role
HEARTBEAT_S = 0.1
FAILOVER_S = 0.395
TTL_S = 1.0
TRIAD_ADDRESSES = ("27000@lic1", "27001@lic2", "27002@lic3")
HOLDER = {"user": "ann", "host": "pc7"}


class SplitBrainError(AssertionError):
    """Two nodes were ready to serve as master at the same time, which rule T7 forbids."""


@dataclass(slots=True, kw_only=True)
class SimulatedHost:
    """A node's machine, whose disk survives restarts of the node."""

    config: FakeNodeConfig
    disk: DiskImage = field(default_factory=DiskImage)
    log: TableLogReplayer = field(default_factory=TableLogReplayer)
    node: NodeStateMachine | None = None
    start_count: int = 0
    paused: bool = False
    clock_rate: float = 1.0
    backlog: list[Callable[[], None]] = field(default_factory=list)


def _replay_log(disk: DiskImage) -> TableLogReplayer:
    """Return the log of a node that starts from this disk."""
    log = TableLogReplayer()
    log.apply(AppendRecords(records=disk.records, lineage=disk.lineage))
    return log


def _write_log(host: SimulatedHost, effect: LogEntry | OpenLog) -> None:
    """Apply a write to a host's table log and disk. `CompactLog` would change neither."""
    if isinstance(effect, OpenLog):
        host.log = _replay_log(DiskImage() if effect.is_new else host.disk)
    else:
        host.log.apply(effect)
    records = tuple(host.log.records.values())
    host.disk = replace(host.disk, records=records, lineage=host.log.lineage)


class InMemoryTriad:
    """Three hosts and their network, by default with two seats of feature RISK.

    ``now`` is the virtual time in seconds; each host's clock runs at its ``clock_rate``. Every
    event is followed by a check for split-brain.
    """

    def __init__(
        self,
        *,
        primary_is_master: bool = True,
        features: dict[str, int] | None = None,
        ttl_s: float = TTL_S,
    ) -> None:
        self.now = 0.0
        self.hosts = {
            role: SimulatedHost(
                config=FakeNodeConfig(
                    role=role,
                    triad=TRIAD_ADDRESSES,
                    cluster="c1",
                    features={"RISK": 2} if features is None else features,
                    heartbeat_s=HEARTBEAT_S,
                    ttl_s=ttl_s,
                    primary_is_master=primary_is_master,
                )
            )
            for role in Role
        }
        self.cut_links: set[tuple[Role, Role]] = set()
        # Returns a delay for each copy of a peer message: none drops it, and two duplicate it.
        self.message_delays: Callable[[], Iterable[float]] = lambda: (0.001,)
        self.responses: dict[int, Answer] = {}
        self.journal: list[tuple[float, Role, JournalLine]] = []
        self.debug_lines: list[tuple[float, Role, str]] = []
        self.report_lines: list[tuple[float, Role, Mapping[str, object]]] = []
        self.halt_reasons: dict[Role, str] = {}
        self._scheduled: list[tuple[float, int, Callable[[], None]]] = []
        self._next_tick_at: dict[Role, float] = {}
        self._sequence = count()
        self._tokens = count(1)
        # By token: the requester, its start count and the responder.
        self._peer_requests: dict[int, tuple[Role, int, Role]] = {}

    # --- Actions ---

    def start(self, *roles: Role) -> None:
        """Start nodes from the contents of their disks."""
        for role in roles:
            host = self.hosts[role]
            host.node = NodeStateMachine(host.config, host.disk, self.clock(role))
            host.start_count += 1
            host.paused = False
            host.backlog.clear()
            self._next_tick_at[role] = self.now

    def crash(self, role: Role) -> None:
        """Kill the process as SIGKILL does; its disk keeps what was written."""
        self.hosts[role].node = None

    def wipe_disk(self, role: Role) -> None:
        """Kill a node and erase its disk."""
        self.crash(role)
        self.hosts[role].disk = DiskImage()

    def pause(self, role: Role) -> None:
        """Suspend a node as SIGSTOP does: its clock keeps running, and its messages are queued."""
        self.hosts[role].paused = True

    def resume(self, role: Role) -> None:
        """Resume a node as SIGCONT does. It handles the queued messages first."""
        host = self.hosts[role]
        host.paused = False
        backlog = host.backlog
        host.backlog = []
        for deliver in backlog:
            deliver()
        self._next_tick_at[role] = self.now

    def stop(self, role: Role) -> None:
        """Shut down a node gracefully."""
        self._handle(role, Stop())

    def cut_link(self, source: Role, target: Role, *, bidirectional: bool = True) -> None:
        """Drop messages from ``source`` to ``target``, and by default in the other direction."""
        self.cut_links |= (
            {(source, target), (target, source)} if bidirectional else {(source, target)}
        )

    def isolate(self, role: Role) -> None:
        """Cut both links of a node."""
        for peer in PEER_ROLES[role]:
            self.cut_link(role, peer)

    def heal(self) -> None:
        """Restore all links."""
        self.cut_links.clear()

    def send_request(
        self, role: Role, request: Request, *, park_s: float = 0.0, after_term: int = 0
    ) -> int:
        """Send a client request to a node, and return its token, the key in `responses`."""
        token = next(self._tokens)
        self._handle(
            role, ClientCall(token=token, request=request, park_s=park_s, after_term=after_term)
        )
        return token

    def disconnect_client(self, role: Role, token: int) -> None:
        """Close the connection of the client that sent the request with this token."""
        self._handle(role, ClientGone(token=token))

    def advance(self, seconds: float) -> None:
        """Advance the virtual clock, delivering messages and firing node timers in time order."""
        deadline = self.now + seconds
        while True:
            # Run whichever is due first: a node's timer or a scheduled (time, order, action).
            tick_at, tick_role = self._next_tick()
            due_at = self._scheduled[0][0] if self._scheduled else deadline
            if min(due_at, tick_at) >= deadline:
                break
            self.now = max(self.now, min(due_at, tick_at))
            if tick_role is None or due_at <= tick_at:
                heapq.heappop(self._scheduled)[2]()
            else:
                self._handle(tick_role, Tick())
        self.now = deadline
        self._check_single_master()

    def _next_tick(self) -> tuple[float, Role | None]:
        """Return the time of the earliest timer of a running node, and that node's role."""
        tick_at = float("inf")
        tick_role = None
        for role, due_at in self._next_tick_at.items():
            if due_at < tick_at and self._is_running(role):
                tick_at = due_at
                tick_role = role
        return tick_at, tick_role

    def advance_until(self, condition: Callable[[], object], step_s: float = 0.001) -> None:
        """Run in steps until a condition holds; raise AssertionError after 10 virtual seconds."""
        deadline = self.now + 10.0
        while not condition():
            assert self.now < deadline, "the condition is still false after 10 virtual seconds"
            self.advance(step_s)

    def advance_until_serving(self, limit_s: float) -> Role:
        """Advance until a node serves as master, and return its role. Fail after ``limit_s``."""
        deadline = self.now + limit_s
        while self.now < deadline:
            master = self.master()
            if master is not None:
                return master
            self.advance(0.001)
        raise AssertionError(f"no node serves after {limit_s} s")

    # --- Inspection ---

    def clock(self, role: Role) -> float:
        """Return the time on a host's monotonic clock."""
        return 1000.0 + self.now * self.hosts[role].clock_rate

    def serving_roles(self) -> list[Role]:
        """Return the roles of the nodes that would currently respond as master."""
        return [
            role
            for role, host in self.hosts.items()
            if host.node is not None and self._would_serve(role, host.node)
        ]

    def master(self) -> Role | None:
        """Return the role of the serving master, or None."""
        return next(iter(self.serving_roles()), None)

    def status(self, role: Role) -> dict[str, object]:
        """Return a node's status."""
        return dict(self.responses[self.send_request(role, Status())].body)

    def node(self, role: Role) -> NodeStateMachine:
        """Return the running node."""
        node = self.hosts[role].node
        assert node is not None, f"the {role.value} is down"
        return node

    def events_of(self, name: str) -> list[tuple[float, Role, JournalLine]]:
        """Return (time, role, journal line) for each journal event with this name."""
        return [entry for entry in self.journal if entry[2].name == name]

    # --- Scheduling and message delivery ---

    def call_later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Schedule an action."""
        heapq.heappush(self._scheduled, (self.now + delay_s, next(self._sequence), action))

    def _would_serve(self, role: Role, node: NodeStateMachine) -> bool:
        """Return whether a node acts as master, and its master lease is valid by its own clock."""
        replica = node._replica
        return (
            replica.state in {ReplicaState.SERVING, ReplicaState.DRAINING}
            and self.clock(role) < replica.lease_until
        )

    def _is_running(self, role: Role) -> bool:
        return self.hosts[role].node is not None and not self.hosts[role].paused

    def _check_single_master(self) -> None:
        serving = self.serving_roles()
        if len(serving) > 1:
            raise SplitBrainError(f"{self.now:.4f}: {', '.join(role.value for role in serving)}")

    def _handle(self, role: Role, event: Event) -> None:
        """Pass an event to a node and apply the effects. A paused node queues the event."""
        host = self.hosts[role]
        if host.node is None:
            return
        if host.paused:
            # The queued event is dropped if the node restarts in the meantime.
            start_count = host.start_count
            host.backlog.append(
                lambda: self._handle(role, event) if host.start_count == start_count else None
            )
            return
        for effect in host.node.handle(event, self.clock(role)):
            self._apply_effect(role, host, effect)
        if host.node is not None:
            # Convert the node's timer to simulation time. The 1e-9 guards against rounding down.
            self._next_tick_at[role] = (
                self.now + max(0.0, (host.node.wake_at - self.clock(role)) / host.clock_rate) + 1e-9
            )
        self._check_single_master()

    def _apply_effect(self, role: Role, host: SimulatedHost, effect: Effect) -> None:
        """Simulate the network, disk or log operation that a node requested."""
        match effect:
            case PeerSend():
                self._send_peer_request(role, effect.to, effect.message)
            case PeerAnswer():
                self._send_peer_response(effect)
            case SaveBallot():
                host.disk = replace(host.disk, ballot=effect)
            case OpenLog() | AppendRecords() | AppendPiece() | AdoptPieces():
                _write_log(host, effect)
            case Answer():
                self.responses[effect.token] = effect
            case JournalLine():
                self.journal.append((self.now, role, effect))
            case DebugLine() | ReportLine():
                self._record_log_line(role, effect)
            case Halt():
                self.halt_reasons[role] = effect.reason
                host.node = None

    def _record_log_line(self, role: Role, line: DebugLine | ReportLine) -> None:
        if isinstance(line, DebugLine):
            self.debug_lines.append((self.now, role, line.text))
        else:
            self.report_lines.append((self.now, role, line.members))

    def _send_peer_request(self, sender: Role, to: Role, message: Message) -> None:
        start_count = self.hosts[sender].start_count
        for delay_s in self.message_delays():
            self.call_later(
                delay_s, lambda: self._deliver_request(sender, start_count, to, message)
            )

    def _deliver_request(self, sender: Role, start_count: int, to: Role, message: Message) -> None:
        """Deliver a peer request, unless the link is cut or the receiver is down."""
        if (sender, to) in self.cut_links or self.hosts[to].node is None:
            return
        token = next(self._tokens)
        self._peer_requests[token] = sender, start_count, to
        self._handle(to, PeerCall(token=token, message=message))

    def _send_peer_response(self, effect: PeerAnswer) -> None:
        requester, start_count, responder = self._peer_requests.pop(effect.token)
        for delay_s in self.message_delays():
            self.call_later(
                delay_s,
                lambda: self._deliver_response(requester, start_count, responder, effect.message),
            )

    def _deliver_response(
        self, requester: Role, start_count: int, responder: Role, message: Message
    ) -> None:
        """Deliver a peer response, unless the link is cut or the requester has restarted."""
        if (responder, requester) not in self.cut_links and self.hosts[
            requester
        ].start_count == start_count:
            self._handle(requester, PeerReply(message=message))
