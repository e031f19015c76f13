"""One simulated history: a triad, clients and faults, drawn from one seed and a profile.

At the end all faults are healed, and every client that requests a seat must be served.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial

from fakeserver.model.node_config import FakeNodeConfig
from palclient import values
from palclient.errors import PalError
from palclient.models import Endpoint, ServerName
from palserver.model.license_lines import PoolLicenseLine
from palserver.model.roles import Role
from palserver.model.timing import failover_s, min_ttl_for_failover_s
from tests.simulation.fake_triad.checks import Checks, Violation
from tests.simulation.fake_triad.clients import WALL_S, VirtualClient
from tests.simulation.fake_triad.nodes import VirtualNode
from tests.simulation.fake_triad.profiles import Profile
from tests.simulation.fake_triad.shortcuts import values_for_bytes
from tests.simulation.fake_triad.strangers import FORGERIES, Wire
from tests.simulation.fake_triad.world import Clock, World

FEATURE = "RISK_IND80"
HEARTBEAT_S = 0.8
FAULTS_S = 25.0  # the virtual seconds in which faults are injected
# Some node serves this long after everything is healed: a node that lost power waits a whole lease
# time before it votes (E2).
SERVED_S = 12.5
END_S = 41.0
RETURNED_S = 0.05  # without faults, the seats of a return are free after this time
BORROWED_S = 18.0  # the longest time for which a seat is borrowed; twice that of a lease
NEWCOMER = 99
CLUSTER = "5eed0000-0000-4000-8000-000000000000"


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of a history."""

    seed: int
    profile: str
    violations: tuple[Violation, ...]
    grants: int
    masters: int
    events: int
    trace_hash: str
    trace: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Subset:
    """The faults and busy clients that a shrunk history keeps, by number; None keeps all."""

    faults: frozenset[int] | None = None
    clients: frozenset[int] | None = None


WHOLE = Subset()


def play(
    seed: int,
    profile: Profile,
    *,
    keeps_trace: bool = False,
    kept: Subset = WHOLE,
    uses_wire: bool | None = None,
) -> Outcome:
    """Run one history.

    ``kept`` leaves out faults and clients, to shrink a failing history. ``uses_wire`` sends all
    messages through the wire's codecs, or none; by default the seed decides, and one history in ten
    does.
    """
    history = History(seed, profile, keeps_trace=keeps_trace, kept=kept, uses_wire=uses_wire)
    with nullcontext() if history.uses_wire else values_for_bytes():
        history.run()
    return outcome_of(seed, history)


def outcome_of(seed: int, history: History) -> Outcome:
    """Return the result of a history that has run."""
    world, checks = history.world, history.checks
    return Outcome(
        seed=seed,
        profile=history.profile.name,
        violations=tuple(checks.violations),
        grants=checks.grants,
        masters=checks.masters,
        events=world.events,
        trace_hash=world.trace_hash,
        trace=tuple(world.trace or ()),
    )


class History:
    """The nodes, clients and faults of one history."""

    faults_s = FAULTS_S

    def __init__(
        self,
        seed: int,
        profile: Profile,
        *,
        keeps_trace: bool = False,
        kept: Subset = WHOLE,
        uses_wire: bool | None = None,
    ) -> None:
        self.profile = profile
        self.kept = kept
        self.is_healed = False
        self.world = world = World(seed, keeps_trace=keeps_trace)
        self.rng = rng = world.rng
        self.ttl_s = min_ttl_for_failover_s(failover_s(HEARTBEAT_S))
        self.primary_is_master = rng.random() < 0.7
        by_dice = rng.random() < 0.1
        # Bytes are signed, not values.
        self.uses_wire = profile.is_signed or (by_dice if uses_wire is None else uses_wire)
        fsync = rng.random() < 0.3 or profile.flush_s > 0
        self.nodes = tuple(self._new_node(role, fsync=fsync) for role in Role)
        for node in self.nodes:
            node.peers = {other.config.role: other for other in self.nodes}
        endpoints = tuple(Endpoint(host=node.name, port=27000) for node in self.nodes)
        servername = ServerName(endpoints=endpoints)
        self.clients = [
            VirtualClient(number, world, self.nodes, servername, self._clock())
            for number in range(profile.clients)
        ]
        calm_s = -1.0 if profile.spares_leases else 2 * failover_s(HEARTBEAT_S) + self.ttl_s
        self.checks = Checks(world, profile.seats, self.nodes, self.clients, self.ttl_s, calm_s)
        self.checks.users_share = profile.windows > 1
        for node in self.nodes:
            node.after_turn = self.checks.after_node
        for client in self.clients:
            client.user = self.clients[client.number // profile.windows].name
            self._watch(client)
        self.servername = servername
        self._set_network(stormy=False)
        self._introduce()

    def _introduce(self) -> None:
        whose = (
            "the primary serves when it can"
            if self.primary_is_master
            else "the current master stays master"
        )
        world, failover = self.world, failover_s(HEARTBEAT_S)
        world.record(
            "triad",
            f"{self.profile.seats} seats; a lease lasts {self.ttl_s:.2f} s; a silent node is lost"
            f" after {failover:.2f} s; {whose}",
        )
        parties: tuple[VirtualNode | VirtualClient, ...] = (*self.nodes, *self.clients)
        paces = ", ".join(f"{each.name} {each.clock.rate - 1:+.2%}" for each in parties)
        world.record("clocks", f"off by {paces}")

    def run(self) -> None:
        """Run to the end, or to an exception in the product, which counts as a violation."""
        try:
            self._play()
        except Exception as error:  # noqa: BLE001  # any exception is a violation
            self.checks.stopped(error)

    def _play(self) -> None:
        self._start_nodes()
        for client in self.clients * self.profile.strands:
            first_at = self.rng.random() * 2
            if self.kept.clients is None or client.number in self.kept.clients:
                self.world.after(first_at, partial(self._next_checkout, client))
        for number in range(self.profile.faults):
            self._plan_fault(number)
        self.world.at(self.faults_s, self._heal)
        self.world.at(self.faults_s + SERVED_S, self._ask_everyone)
        self.world.run_until(END_S)
        self.checks.at_the_end()

    # --- nodes and clients ---

    def _new_node(self, role: Role, *, fsync: bool) -> VirtualNode:
        """Return a node whose date is right, whatever its clock counts from."""
        clock = self._clock()
        config = replace(self._config(role), wall_epoch_s=WALL_S - clock.offset_s)
        return VirtualNode(
            config,
            self.world,
            clock,
            fsync=fsync,
            uses_wire=self.uses_wire,
            flush_s=self.profile.flush_s,
        )

    def _config(self, role: Role) -> FakeNodeConfig:
        shared = PoolLicenseLine(version="1", seats=self.profile.seats, shared_by=("user",))
        return FakeNodeConfig(
            role=role,
            triad=("27000@primary", "27000@secondary", "27000@tertiary"),
            cluster=CLUSTER,
            features={FEATURE: self.profile.seats},
            lines={FEATURE: (shared,)} if self.profile.windows > 1 else {},
            heartbeat_s=HEARTBEAT_S,
            ttl_s=self.ttl_s,
            primary_is_master=self.primary_is_master,
            grants=self.profile.grants,
            chunk_size=self.profile.piece_records,
        )

    def _clock(self) -> Clock:
        drift = self.profile.drift
        return Clock(offset_s=self.rng.uniform(10, 1000), rate=1 + self.rng.uniform(-drift, drift))

    def _watch(self, client: VirtualClient) -> None:
        client.after_turn = self.checks.after_client
        client.on_answer = self.checks.on_answer
        client.on_event = self.checks.on_event
        if self.profile.is_signed:
            client.wire = Wire(FEATURE, partial(self.checks.believed, client))

    def _start_nodes(self) -> None:
        for node in self.nodes:
            self.world.after(self.rng.choice((0.0, 0.0, self.rng.random() * 3)), node.start)

    # --- client load ---

    def _next_checkout(self, client: VirtualClient) -> None:
        if client.is_dead:
            return
        rng, profile = self.rng, self.profile
        takes_more = profile.seats > 1 and rng.random() < profile.two_seats
        count = profile.most_seats if takes_more else 1
        timeout_s, wait_s = rng.choice((0.0, 0.5, 6.0, 12.0)), rng.choice((0.0, 0.0, 3.0))
        hold_s, think_s = (
            rng.expovariate(1 / profile.hold_s),
            rng.expovariate(1 / profile.think_s),
        )

        def done(lease_id: str, error: PalError | None) -> None:
            if error is not None:
                self.world.after(think_s, lambda: self._next_checkout(client))
            else:
                self.world.after(hold_s, lambda: leave(lease_id))

        def leave(lease_id: str) -> None:
            if client.is_asleep:
                self.world.after(0.5, lambda: leave(lease_id))
            elif not client.is_dead:
                client.checkin(lease_id)
                self.world.after(think_s, lambda: self._next_checkout(client))

        if client.is_asleep:
            self.world.after(0.5, lambda: self._next_checkout(client))
        elif self.world.now >= self.faults_s:
            return
        elif profile.borrows and rng.random() < profile.borrows:
            self._borrow(client, think_s)
        else:
            client.checkout(FEATURE, count, timeout_s, wait_s, done)

    def _borrow(self, client: VirtualClient, think_s: float) -> None:
        """Borrow a seat, and return half of them early."""
        for_s, return_s = self.rng.uniform(1.0, BORROWED_S), self.rng.uniform(0.0, 2 * BORROWED_S)

        def done(seat_id: str, is_lent: bool) -> None:  # noqa: FBT001 - a callback
            if is_lent:
                self.world.after(return_s, lambda: give_back(seat_id))
            self.world.after(think_s, lambda: self._next_checkout(client))

        def give_back(seat_id: str) -> None:
            if not (client.is_dead or client.is_asleep or self.world.now >= self.faults_s):
                client.return_borrowed(seat_id)

        client.borrow(FEATURE, for_s, 2.0, done)

    # --- faults ---

    def _plan_fault(self, number: int) -> None:
        """Schedule one fault.

        Each fault draws the same number of random values, whether it is kept or not, so that a
        history can be shrunk.
        """
        rng, profile = self.rng, self.profile
        weights = self._weights()
        kind = rng.choices(list(weights), list(weights.values()))[0]
        at_s, length_s = self._fault_at(), rng.uniform(*profile.fault_s)
        rolls = tuple(rng.random() for _ in range(4))
        if self.kept.faults is None or number in self.kept.faults:
            self.world.at(at_s, lambda: self._break(number, kind, length_s, rolls))

    @property
    def faults(self) -> Mapping[str, Fault]:
        """The faults that can occur, by name."""
        return FAULTS

    def _weights(self) -> Mapping[str, float]:
        return {name: getattr(self.profile, name) for name in FAULTS}

    def _fault_at(self) -> float:
        return self.rng.uniform(0, self.faults_s)

    def _break(self, number: int, kind: str, length_s: float, rolls: tuple[float, ...]) -> None:
        if self.world.now >= self.faults_s:
            return
        self.world.record("FAULT", f"{number} {kind} for {length_s:.2f} s")
        self.checks.note_fault()
        heal = self.faults[kind](self, rolls)

        def end_fault() -> None:
            self.checks.note_fault()
            heal()

        self.world.at(min(self.faults_s, self.world.now + length_s), end_fault)

    def _node(self, roll: float) -> VirtualNode:
        return self.nodes[int(roll * 3)]

    def _client(self, roll: float) -> VirtualClient:
        return self.clients[int(roll * len(self.clients))]

    def _kill(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        node = self._node(rolls[0])
        node.crash()
        return node.start

    def _power_cut(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        node = self._node(rolls[0])
        node.crash(power_cut=True, keep=int(rolls[1] * 4))
        return node.start

    def _cut_in_flush(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        """Cut the power while records are on their way to the disk, and to the other nodes."""
        node = self._node(rolls[0])
        node.keep_in_flush = int(rolls[1] * 2)

        def heal() -> None:
            node.keep_in_flush = None
            node.start()

        return heal

    def _crash_in_midst(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        node = self._node(rolls[0])
        node.crash_after = int(rolls[1] * 4)
        return node.start

    def _blackout(self, _rolls: tuple[float, ...]) -> Callable[[], None]:
        """Kill all nodes at once; their disks keep what was written."""
        for node in self.nodes:
            node.crash()
        return self._start_again

    def _start_again(self) -> None:
        for node in self.nodes:
            node.start()

    def _freeze(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        node = self._node(rolls[0])
        node.pause()
        return node.thaw

    def _stop(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        node = self._node(rolls[0])
        if node.is_up:
            node.stop()
        return node.start

    def _cut(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        pairs = (("primary", "secondary"), ("primary", "tertiary"), ("secondary", "tertiary"))
        one, other = pairs[int(rolls[0] * 3)]
        return self._cut_links({(one, other), (other, one)})

    def _one_way(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        one, other = self._node(rolls[0]).name, self._node(rolls[1]).name
        return self._cut_links({(one, other)} if one != other else {("primary", "secondary")})

    def _isolate(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        name = self._node(rolls[0]).name
        others = [node.name for node in self.nodes if node.name != name]
        return self._cut_links(
            {(name, other) for other in others} | {(other, name) for other in others}
        )

    def _cut_client(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        client, node = self._client(rolls[0]).name, self._node(rolls[1]).name
        both = {(client, node), (node, client)}
        return self._cut_links(
            both if rolls[2] < 0.5 else {(node, client)} if rolls[2] < 0.75 else {(client, node)}
        )

    def _cut_links(self, links: set[tuple[str, str]]) -> Callable[[], None]:
        ways = ", ".join(f"{one} to {other}" for one, other in sorted(links))
        self.world.record("FAULT", f"messages are lost from {ways}")
        self.world.conditions.cut |= links

        def heal() -> None:
            self.world.record("healed", ways)
            self.world.conditions.cut -= links

        return heal

    def _storm(self, _rolls: tuple[float, ...]) -> Callable[[], None]:
        self._set_network(stormy=True)
        return lambda: self._set_network(stormy=False)

    def _client_sleep(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        client = self._client(rolls[0])
        client.sleep()
        return client.wake_up

    def _client_kill(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        client = self._client(rolls[0])
        if not client.is_dead:
            client.die()
        return lambda: None

    def _copy_seats(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        """Copy the borrowed seats of a client to another one, which edits their end."""
        client = self._client(rolls[0])
        others = [other for other in self.clients if other is not client]
        thief = others[int(rolls[1] * len(others))]
        for seat in client.borrowed.values():
            copy = seat
            if thief.wire is not None and seat.answer:
                # Without the key of the publisher this would succeed.
                own = json.loads(seat.answer) | {"nonce": thief.owner.nonce(seat.id)}
                copy = values.replace(copy, answer=json.dumps(own))
            # A later end alone gives a file away, which would hide the other checks.
            thief.copied += [copy, values.replace(copy, until=seat.until + 3600)]
        return lambda: None

    def _clock_back(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        self._client(rolls[0]).set_clock_back(2 * 3600)
        return lambda: None

    def _stranger(self, rolls: tuple[float, ...]) -> Callable[[], None]:
        """Let somebody else answer what a client asks the nodes."""
        client = self._client(rolls[0])
        assert client.wire is not None
        strangers = client.wire.strangers
        # One node of four is left alone.
        ways = [*FORGERIES, *[""] * (len(FORGERIES) // 3)]
        strangers.update(enumerate([ways[int(roll * len(ways))] for roll in rolls[1:]]))
        self.world.record("FAULT", f"{client.name} gets in place of answers: {strangers}")
        return strangers.clear

    def _set_network(self, *, stormy: bool) -> None:
        profile, conditions = self.profile, self.world.conditions
        if self.is_healed:
            return
        conditions.loss = 0.3 if stormy else profile.loss
        conditions.double = 0.2 if stormy else profile.double
        conditions.slow_share, conditions.slow_s = (
            (0.5, 3.0) if stormy else (profile.slow_share, profile.slow_s)
        )

    # --- the end ---

    def _heal(self) -> None:
        self.world.record("FAULT", "all is healed")
        self.checks.note_fault()
        self.is_healed = True
        self.world.conditions = replace(
            self.world.conditions, cut=set(), loss=0.0, double=0.0, slow_share=0.0
        )
        self._start_again()
        for node in self.nodes:
            node.crash_after = node.keep_in_flush = None
            node.thaw()
        for client in self.clients:
            client.wake_up()

    def _ask_everyone(self) -> None:
        """Return all leases, then request one seat per client, and all free seats for a new one.

        Every one of these requests must be granted.
        """
        for client in self.clients:
            for lease_id in list(client.leases._records):
                client.checkin(lease_id)
        newcomer = VirtualClient(NEWCOMER, self.world, self.nodes, self.servername, self._clock())
        self.clients.append(newcomer)
        self._watch(newcomer)
        askers = [client for client in self.clients if not client.is_dead]
        self.checks.expects_service(client.name for client in askers)
        self.world.after(RETURNED_S, lambda: self._ask_next(askers))

    def _ask_next(self, askers: list[VirtualClient]) -> None:
        free = self.checks.free_seats()
        if not free:
            self.checks.expects_service(())
        elif askers:
            client = askers.pop(0)
            client.checkout(
                FEATURE,
                free if client.number == NEWCOMER else 1,
                2.0,
                1.0,
                partial(self._asked, client, askers),
            )

    def _asked(
        self,
        client: VirtualClient,
        askers: list[VirtualClient],
        lease_id: str,
        error: PalError | None,
    ) -> None:
        self.checks.was_served(client.name, error)
        if error is None:
            client.checkin(lease_id)
            self.world.after(RETURNED_S, lambda: self._ask_next(askers))


Fault = Callable[[History, tuple[float, ...]], Callable[[], None]]

FAULTS: dict[str, Fault] = {
    "kill": History._kill,
    "power_cut": History._power_cut,
    "crash_in_midst": History._crash_in_midst,
    "freeze": History._freeze,
    "stop": History._stop,
    "cut": History._cut,
    "one_way": History._one_way,
    "isolate": History._isolate,
    "cut_client": History._cut_client,
    "storm": History._storm,
    "client_sleep": History._client_sleep,
    "client_kill": History._client_kill,
    "blackout": History._blackout,
    "copy_seats": History._copy_seats,
    "clock_back": History._clock_back,
    "stranger": History._stranger,
    "cut_in_flush": History._cut_in_flush,
}
