"""Three nodes in virtual time: their messages, disks, clocks and processes.

Nothing waits: a second of the triad takes a few milliseconds. This module is small on purpose;
random histories are in ``history``.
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
    """Two nodes would have served at one instant (T7)."""


@dataclass(slots=True, kw_only=True)
class SimulatedHost:
    """The machine of one node: the disk outlives the process."""

    config: FakeNodeConfig
    disk: DiskImage = field(default_factory=DiskImage)
    log: TableLogReplayer = field(default_factory=TableLogReplayer)
    node: NodeStateMachine | None = None
    start_count: int = 0
    paused: bool = False
    rate: float = 1.0
    backlog: list[Callable[[], None]] = field(default_factory=list)


def _replay_log(disk: DiskImage) -> TableLogReplayer:
    """Return the log of a node that starts from this disk."""
    log = TableLogReplayer()
    log.apply(AppendRecords(records=disk.records, lineage=disk.lineage))
    return log


def _write_log(host: SimulatedHost, effect: LogEntry | OpenLog) -> None:
    """Write to the log of a node. `CompactLog` would not change its state."""
    if isinstance(effect, OpenLog):
        host.log = _replay_log(DiskImage() if effect.is_new else host.disk)
    else:
        host.log.apply(effect)
    records = tuple(host.log.records.values())
    host.disk = replace(host.disk, records=records, lineage=host.log.lineage)


class SimulatedFakeTriad:
    """The three hosts and the network between them.

    ``now`` is true time in seconds; a host's own clock runs at its ``rate``.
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
        self.message_delays: Callable[[], Iterable[float]] = lambda: (
            0.001,
        )  # one entry per copy: none is a loss, two are a duplicate
        self.responses: dict[int, Answer] = {}
        self.journal: list[tuple[float, Role, JournalLine]] = []
        self.debug_lines: list[tuple[float, Role, str]] = []
        self.report_lines: list[tuple[float, Role, Mapping[str, object]]] = []
        self.halt_reasons: dict[Role, str] = {}
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._ticks: dict[Role, float] = {}
        self._order = count()
        self._tokens = count(1)
        self._asked: dict[int, tuple[Role, int, Role]] = {}

    # --- actions of a test ------------------------------------------------------------------------

    def start(self, *roles: Role) -> None:
        """Start nodes from the contents of their disks."""
        for role in roles:
            host = self.hosts[role]
            host.node = NodeStateMachine(host.config, host.disk, self.clock(role))
            host.start_count += 1
            host.paused = False
            host.backlog.clear()
            self._ticks[role] = self.now

    def crash(self, role: Role) -> None:
        """Kill the process as SIGKILL does; its disk keeps what was written."""
        self.hosts[role].node = None

    def wipe_disk(self, role: Role) -> None:
        """Erase the disk too."""
        self.crash(role)
        self.hosts[role].disk = DiskImage()

    def pause(self, role: Role) -> None:
        """Stop the process as SIGSTOP does: the clock runs on, messages wait."""
        self.hosts[role].paused = True

    def resume(self, role: Role) -> None:
        """Continue the process as SIGCONT does; it first reads the waiting messages."""
        host = self.hosts[role]
        host.paused = False
        backlog, host.backlog = host.backlog, []
        for deliver in backlog:
            deliver()
        self._ticks[role] = self.now

    def stop(self, role: Role) -> None:
        """Shut down in order."""
        self._handle(role, Stop())

    def cut_link(self, one: Role, other: Role, *, bidirectional: bool = True) -> None:
        """Lose all messages from ``one`` to ``other``; with ``bidirectional``, in both directions."""
        self.cut_links |= {(one, other), (other, one)} if bidirectional else {(one, other)}

    def isolate(self, role: Role) -> None:
        """Cut both links of a node."""
        for other in PEER_ROLES[role]:
            self.cut_link(role, other)

    def heal(self) -> None:
        """Restore all links."""
        self.cut_links.clear()

    def send_request(
        self, role: Role, request: Request, *, park_s: float = 0.0, after_term: int = 0
    ) -> int:
        """Send a client's request; ``answers`` has its answer under the returned token."""
        token = next(self._tokens)
        self._handle(
            role, ClientCall(token=token, request=request, park_s=park_s, after_term=after_term)
        )
        return token

    def disconnect_client(self, role: Role, token: int) -> None:
        """Close the client's connection of a request."""
        self._handle(role, ClientGone(token=token))

    def advance(self, seconds: float) -> None:
        """Advance the virtual time."""
        end = self.now + seconds
        while True:
            tick_at, ticking = self._next_tick()
            at = self._agenda[0][0] if self._agenda else end
            if min(at, tick_at) >= end:
                break
            self.now = max(self.now, min(at, tick_at))
            if ticking is None or at <= tick_at:
                heapq.heappop(self._agenda)[2]()
            else:
                self._handle(ticking, Tick())
        self.now = end
        self._check()

    def _next_tick(self) -> tuple[float, Role | None]:
        """Return which running node has the next timer, and when."""
        tick_at, ticking = float("inf"), None
        for role, at in self._ticks.items():
            if at < tick_at and self._runs(role):
                tick_at, ticking = at, role
        return tick_at, ticking

    def advance_until(self, has_happened: Callable[[], object], step_s: float = 0.001) -> None:
        """Run in steps until a condition holds; raise AssertionError after 10 virtual seconds."""
        end = self.now + 10.0
        while not has_happened():
            assert self.now < end, "it did not happen in time"
            self.advance(step_s)

    def advance_until_serving(self, limit_s: float) -> Role:
        """Run until a node serves; raise AssertionError if none does within ``limit_s``."""
        end = self.now + limit_s
        while self.now < end:
            master = self.master()
            if master is not None:
                return master
            self.advance(0.001)
        raise AssertionError(f"no node serves after {limit_s} s")

    # --- state that a test reads ------------------------------------------------------------------

    def clock(self, role: Role) -> float:
        """Return the time on a host's monotonic clock."""
        return 1000.0 + self.now * self.hosts[role].rate

    def serving_roles(self) -> list[Role]:
        """Return the nodes that would answer as master at this instant."""
        return [
            role
            for role, host in self.hosts.items()
            if host.node is not None and self._would_serve(role, host.node)
        ]

    def master(self) -> Role | None:
        """Return the one node that serves."""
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
        """Return the journal's entries of this name: time, node and facts."""
        return [entry for entry in self.journal if entry[2].name == name]

    # --- implementation ---------------------------------------------------------------------------

    def call_later(self, delay_s: float, do: Callable[[], None]) -> None:
        """Schedule an action."""
        heapq.heappush(self._agenda, (self.now + delay_s, next(self._order), do))

    def _would_serve(self, role: Role, node: NodeStateMachine) -> bool:
        replica = node._replica
        return (
            replica.state in {ReplicaState.SERVING, ReplicaState.DRAINING}
            and self.clock(role) < replica.lease_until
        )

    def _runs(self, role: Role) -> bool:
        return self.hosts[role].node is not None and not self.hosts[role].paused

    def _check(self) -> None:
        serving = self.serving_roles()
        if len(serving) > 1:
            raise SplitBrainError(f"{self.now:.4f}: {', '.join(role.value for role in serving)}")

    def _handle(self, role: Role, event: Event) -> None:
        host = self.hosts[role]
        if host.node is None:
            return
        if host.paused:
            start_count = host.start_count
            host.backlog.append(
                lambda: self._handle(role, event) if host.start_count == start_count else None
            )
            return
        for effect in host.node.handle(event, self.clock(role)):
            self._apply_effect(role, host, effect)
        if host.node is not None:
            self._ticks[role] = (
                self.now + max(0.0, (host.node.wake_at - self.clock(role)) / host.rate) + 1e-9
            )
        self._check()

    def _apply_effect(self, role: Role, host: SimulatedHost, effect: Effect) -> None:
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
                self._log(role, effect)
            case Halt():
                self.halt_reasons[role] = effect.reason
                host.node = None

    def _log(self, role: Role, line: DebugLine | ReportLine) -> None:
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
        if (sender, to) in self.cut_links or self.hosts[to].node is None:
            return
        token = next(self._tokens)
        self._asked[token] = sender, start_count, to
        self._handle(to, PeerCall(token=token, message=message))

    def _send_peer_response(self, effect: PeerAnswer) -> None:
        asker, start_count, answerer = self._asked.pop(effect.token)
        for delay_s in self.message_delays():
            self.call_later(
                delay_s, lambda: self._return(asker, start_count, answerer, effect.message)
            )

    def _return(self, asker: Role, start_count: int, answerer: Role, message: Message) -> None:
        if (answerer, asker) not in self.cut_links and self.hosts[asker].start_count == start_count:
            self._handle(asker, PeerReply(message=message))
