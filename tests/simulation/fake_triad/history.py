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
from tests.simulation.fake_triad.checks import InvariantChecker, InvariantViolation
from tests.simulation.fake_triad.clients import START_WALL_S, SimulatedClient
from tests.simulation.fake_triad.nodes import SimulatedFakeNode
from tests.simulation.fake_triad.profiles import HistoryProfile
from tests.simulation.fake_triad.shortcuts import skip_encoding
from tests.simulation.fake_triad.strangers import FORGERIES, SignedResponseChannel
from tests.simulation.fake_triad.world import DriftingClock, SimulatedWorld

FEATURE = "RISK_IND80"
HEARTBEAT_S = 0.8
FAULT_PHASE_S = 25.0  # the virtual seconds in which faults are injected
# A node must serve this long after the faults are healed. One that lost power waits a full TTL
# before it votes (E2).
RECOVERY_S = 12.5
END_S = 41.0
CHECKIN_DELAY_S = 0.05  # Without faults, a check-in takes effect within this time.
MAX_BORROW_S = 18.0  # twice the TTL
NEW_CLIENT_NUMBER = 99
CLUSTER = "5eed0000-0000-4000-8000-000000000000"


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryOutcome:
    """The result of a history."""

    seed: int
    profile: str
    violations: tuple[InvariantViolation, ...]
    grants: int
    masters: int
    events: int
    trace_hash: str
    trace: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class HistorySubset:
    """The faults and busy clients that a shrunk history keeps, by number; None keeps all."""

    faults: frozenset[int] | None = None
    clients: frozenset[int] | None = None


FULL_HISTORY = HistorySubset()


def run_history(
    seed: int,
    profile: HistoryProfile,
    *,
    keep_trace: bool = False,
    subset: HistorySubset = FULL_HISTORY,
    use_codecs: bool | None = None,
) -> HistoryOutcome:
    """Run one history.

    ``subset`` leaves out faults and clients, to shrink a failing history. ``use_codecs`` says
    whether messages are encoded to bytes. By default, one seed in ten encodes them.
    """
    history = BaseHistory(
        seed, profile, keep_trace=keep_trace, subset=subset, use_codecs=use_codecs
    )
    with nullcontext() if history.use_codecs else skip_encoding():
        history.run()
    return build_outcome(seed, history)


def build_outcome(seed: int, history: BaseHistory) -> HistoryOutcome:
    """Return the result of a history that has run."""
    world, checks = history.world, history.checks
    return HistoryOutcome(
        seed=seed,
        profile=history.profile.name,
        violations=tuple(checks.violations),
        grants=checks.grants,
        masters=checks.masters,
        events=world.events,
        trace_hash=world.trace_hash,
        trace=tuple(world.trace or ()),
    )


class BaseHistory:
    """The nodes, clients and faults of one history."""

    fault_phase_s = FAULT_PHASE_S

    def __init__(
        self,
        seed: int,
        profile: HistoryProfile,
        *,
        keep_trace: bool = False,
        subset: HistorySubset = FULL_HISTORY,
        use_codecs: bool | None = None,
    ) -> None:
        self.profile = profile
        self.subset = subset
        self.is_healed = False
        self.world = world = SimulatedWorld(seed, keep_trace=keep_trace)
        self.rng = rng = world.rng
        self.ttl_s = min_ttl_for_failover_s(failover_s(HEARTBEAT_S))
        self.primary_is_master = rng.random() < 0.7
        random_use_codecs = rng.random() < 0.1
        # Signatures need encoded messages.
        self.use_codecs = profile.is_signed or (
            random_use_codecs if use_codecs is None else use_codecs
        )
        fsync = rng.random() < 0.3 or profile.flush_s > 0
        self.nodes = tuple(self._new_node(role, fsync=fsync) for role in Role)
        for node in self.nodes:
            node.peers = {other.config.role: other for other in self.nodes}
        endpoints = tuple(Endpoint(host=node.name, port=27000) for node in self.nodes)
        servername = ServerName(endpoints=endpoints)
        self.clients = [
            SimulatedClient(number, world, self.nodes, servername, self._random_clock())
            for number in range(profile.clients)
        ]
        recovery_s = (
            -1.0 if profile.forbids_lease_loss else 2 * failover_s(HEARTBEAT_S) + self.ttl_s
        )
        self.checks = InvariantChecker(
            world, profile.seats, self.nodes, self.clients, self.ttl_s, recovery_s
        )
        self.checks.seats_shared_by_user = profile.clients_per_user > 1
        for node in self.nodes:
            node.after_step = self.checks.after_node
        for client in self.clients:
            client.user = self.clients[client.number // profile.clients_per_user].name
            self._attach_checks(client)
        self.servername = servername
        self._set_network(degraded=False)
        self._trace_configuration()

    def _trace_configuration(self) -> None:
        master_policy = (
            "the primary serves when it can"
            if self.primary_is_master
            else "the current master stays master"
        )
        world, failover = self.world, failover_s(HEARTBEAT_S)
        world.record(
            "triad",
            f"{self.profile.seats} seats; a lease lasts {self.ttl_s:.2f} s; a silent node is lost"
            f" after {failover:.2f} s; {master_policy}",
        )
        processes: tuple[SimulatedFakeNode | SimulatedClient, ...] = (*self.nodes, *self.clients)
        drifts = ", ".join(f"{process.name} {process.clock.rate - 1:+.2%}" for process in processes)
        world.record("clocks", f"off by {drifts}")

    def run(self) -> None:
        """Run to the end, or to an exception in the product, which counts as a violation."""
        try:
            self._simulate()
        except Exception as error:  # noqa: BLE001  # any exception is a violation
            self.checks.record_exception(error)

    def _simulate(self) -> None:
        """Schedule the client load and the faults, run them, and perform the final checks."""
        self._start_nodes()
        for client in self.clients * self.profile.checkouts_per_client:
            first_at = self.rng.random() * 2
            if self.subset.clients is None or client.number in self.subset.clients:
                self.world.after(first_at, partial(self._next_checkout, client))
        for number in range(self.profile.faults):
            self._plan_fault(number)
        self.world.at(self.fault_phase_s, self._heal)
        self.world.at(self.fault_phase_s + RECOVERY_S, self._start_final_checkouts)
        self.world.run_until(END_S)
        self.checks.check_final_state()

    # --- nodes and clients ---

    def _new_node(self, role: Role, *, fsync: bool) -> SimulatedFakeNode:
        """Return a node whose wall clock is correct despite the offset of its monotonic clock."""
        clock = self._random_clock()
        config = replace(self._node_config(role), wall_epoch_s=START_WALL_S - clock.offset_s)
        return SimulatedFakeNode(
            config,
            self.world,
            clock,
            fsync=fsync,
            use_codecs=self.use_codecs,
            flush_s=self.profile.flush_s,
        )

    def _node_config(self, role: Role) -> FakeNodeConfig:
        shared = PoolLicenseLine(version="1", seats=self.profile.seats, shared_by=("user",))
        return FakeNodeConfig(
            role=role,
            triad=("27000@primary", "27000@secondary", "27000@tertiary"),
            cluster=CLUSTER,
            features={FEATURE: self.profile.seats},
            lines={FEATURE: (shared,)} if self.profile.clients_per_user > 1 else {},
            heartbeat_s=HEARTBEAT_S,
            ttl_s=self.ttl_s,
            primary_is_master=self.primary_is_master,
            grants=self.profile.grants,
            chunk_size=self.profile.chunk_size,
        )

    def _random_clock(self) -> DriftingClock:
        drift = self.profile.drift
        return DriftingClock(
            offset_s=self.rng.uniform(10, 1000), rate=1 + self.rng.uniform(-drift, drift)
        )

    def _attach_checks(self, client: SimulatedClient) -> None:
        client.after_step = self.checks.after_client
        client.on_response = self.checks.on_response
        client.on_event = self.checks.on_event
        if self.profile.is_signed:
            client.signed_channel = SignedResponseChannel(
                FEATURE, partial(self.checks.record_forgery, client)
            )

    def _start_nodes(self) -> None:
        for node in self.nodes:
            self.world.after(self.rng.choice((0.0, 0.0, self.rng.random() * 3)), node.start)

    # --- client load ---

    def _next_checkout(self, client: SimulatedClient) -> None:
        """Start a random checkout or borrow request, and schedule its check-in and the next one."""
        if client.is_dead:
            return
        rng, profile = self.rng, self.profile
        is_multi_seat = profile.seats > 1 and rng.random() < profile.multi_seat_rate
        count = profile.multi_seat_count if is_multi_seat else 1
        timeout_s, wait_s = rng.choice((0.0, 0.5, 6.0, 12.0)), rng.choice((0.0, 0.0, 3.0))
        hold_s, think_s = (
            rng.expovariate(1 / profile.hold_s),
            rng.expovariate(1 / profile.think_s),
        )

        def on_done(lease_id: str, error: PalError | None) -> None:
            if error is not None:
                self.world.after(think_s, lambda: self._next_checkout(client))
            else:
                self.world.after(hold_s, lambda: check_in(lease_id))

        def check_in(lease_id: str) -> None:
            if client.is_asleep:
                self.world.after(0.5, lambda: check_in(lease_id))
            elif not client.is_dead:
                client.checkin(lease_id)
                self.world.after(think_s, lambda: self._next_checkout(client))

        if client.is_asleep:
            self.world.after(0.5, lambda: self._next_checkout(client))
        elif self.world.now >= self.fault_phase_s:
            return
        elif profile.borrow_rate and rng.random() < profile.borrow_rate:
            self._borrow(client, think_s)
        else:
            client.checkout(FEATURE, count, timeout_s, wait_s, on_done)

    def _borrow(self, client: SimulatedClient, think_s: float) -> None:
        """Borrow a seat for a random period, and possibly return it early."""
        for_s, return_s = (
            self.rng.uniform(1.0, MAX_BORROW_S),
            self.rng.uniform(0.0, 2 * MAX_BORROW_S),
        )

        def on_done(seat_id: str, succeeded: bool) -> None:  # noqa: FBT001 - a callback
            if succeeded:
                self.world.after(return_s, lambda: return_seat(seat_id))
            self.world.after(think_s, lambda: self._next_checkout(client))

        def return_seat(seat_id: str) -> None:
            if not (client.is_dead or client.is_asleep or self.world.now >= self.fault_phase_s):
                client.return_borrowed(seat_id)

        client.borrow(FEATURE, for_s, 2.0, on_done)

    # --- faults ---

    def _plan_fault(self, number: int) -> None:
        """Schedule one fault.

        Each fault draws the same number of random values, whether it is kept or not, so that a
        history can be shrunk.
        """
        rng, profile = self.rng, self.profile
        weights = self._fault_weights()
        kind = rng.choices(list(weights), list(weights.values()))[0]
        at_s, duration_s = self._random_fault_time(), rng.uniform(*profile.fault_s)
        randoms = tuple(rng.random() for _ in range(4))
        if self.subset.faults is None or number in self.subset.faults:
            self.world.at(at_s, lambda: self._inject_fault(number, kind, duration_s, randoms))

    @property
    def faults(self) -> Mapping[str, Fault]:
        """The faults that can occur, by name."""
        return FAULTS

    def _fault_weights(self) -> Mapping[str, float]:
        return {name: getattr(self.profile, name) for name in FAULTS}

    def _random_fault_time(self) -> float:
        return self.rng.uniform(0, self.fault_phase_s)

    def _inject_fault(
        self, number: int, kind: str, duration_s: float, randoms: tuple[float, ...]
    ) -> None:
        """Start a fault and schedule its end."""
        if self.world.now >= self.fault_phase_s:
            return
        self.world.record("FAULT", f"{number} {kind} for {duration_s:.2f} s")
        self.checks.record_fault()
        heal = self.faults[kind](self, randoms)

        def end_fault() -> None:
            self.checks.record_fault()
            heal()

        self.world.at(min(self.fault_phase_s, self.world.now + duration_s), end_fault)

    def _pick_node(self, fraction: float) -> SimulatedFakeNode:
        return self.nodes[int(fraction * 3)]

    def _pick_client(self, fraction: float) -> SimulatedClient:
        return self.clients[int(fraction * len(self.clients))]

    def _kill(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Kill a random node. Return the function that restarts it."""
        node = self._pick_node(randoms[0])
        node.crash()
        return node.start

    def _power_cut(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Cut a random node's power, keeping up to three unflushed entries. Return its restart."""
        node = self._pick_node(randoms[0])
        node.crash(power_cut=True, keep=int(randoms[1] * 4))
        return node.start

    def _power_cut_in_flush(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Cut a random node's power during its next flush. Return the function that heals it."""
        node = self._pick_node(randoms[0])
        node.entries_surviving_flush = int(randoms[1] * 2)

        def heal() -> None:
            node.entries_surviving_flush = None
            node.start()

        return heal

    def _crash_mid_step(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Kill a random node after up to three effects of its next step. Return its restart."""
        node = self._pick_node(randoms[0])
        node.crash_after_effects = int(randoms[1] * 4)
        return node.start

    def _blackout(self, _randoms: tuple[float, ...]) -> Callable[[], None]:
        """Kill all nodes at once; their disks keep what was written."""
        for node in self.nodes:
            node.crash()
        return self._restart_nodes

    def _restart_nodes(self) -> None:
        for node in self.nodes:
            node.start()

    def _freeze(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Freeze a random node. Return the function that resumes it."""
        node = self._pick_node(randoms[0])
        node.pause()
        return node.resume

    def _stop(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Shut a random node down gracefully. Return the function that restarts it."""
        node = self._pick_node(randoms[0])
        if node.is_up:
            node.stop()
        return node.start

    def _cut_link(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Cut the link between two random nodes. Return the function that heals it."""
        pairs = (("primary", "secondary"), ("primary", "tertiary"), ("secondary", "tertiary"))
        source, target = pairs[int(randoms[0] * 3)]
        return self.cut_links({(source, target), (target, source)})

    def _cut_one_way(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Drop the messages from one random node to another. Return the undo function."""
        source, target = self._pick_node(randoms[0]).name, self._pick_node(randoms[1]).name
        return self.cut_links(
            {(source, target)} if source != target else {("primary", "secondary")}
        )

    def _isolate(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Partition a random node from the other two. Return the undo function."""
        name = self._pick_node(randoms[0]).name
        others = [node.name for node in self.nodes if node.name != name]
        return self.cut_links(
            {(name, other) for other in others} | {(other, name) for other in others}
        )

    def _cut_client(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Cut a random client off from a node, in one or both directions. Return the undo."""
        client, node = self._pick_client(randoms[0]).name, self._pick_node(randoms[1]).name
        requests = {(client, node)}
        responses = {(node, client)}
        if randoms[2] < 0.5:
            return self.cut_links(requests | responses)
        return self.cut_links(responses if randoms[2] < 0.75 else requests)

    def cut_links(self, links: set[tuple[str, str]]) -> Callable[[], None]:
        """Drop all messages on these (source, target) links. Return the undo function."""
        description = ", ".join(f"{source} to {target}" for source, target in sorted(links))
        self.world.record("FAULT", f"messages are lost from {description}")
        self.world.network.cut_links |= links

        def heal() -> None:
            self.world.record("healed", description)
            self.world.network.cut_links -= links

        return heal

    def _degrade_network(self, _randoms: tuple[float, ...]) -> Callable[[], None]:
        """Make the network lose, duplicate and delay many messages. Return the undo function."""
        self._set_network(degraded=True)
        return lambda: self._set_network(degraded=False)

    def _client_sleep(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Suspend a random client's machine. Return the function that resumes it."""
        client = self._pick_client(randoms[0])
        client.sleep()
        return client.wake_up

    def _client_kill(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Kill a random client permanently, so the returned undo function does nothing."""
        client = self._pick_client(randoms[0])
        if not client.is_dead:
            client.kill()
        return lambda: None

    def _copy_seats(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Copy one client's borrowed seats to another, which tampers with owner and expiry."""
        client = self._pick_client(randoms[0])
        others = [other for other in self.clients if other is not client]
        thief = others[int(randoms[1] * len(others))]
        for seat in client.borrowed.values():
            copy = seat
            if thief.signed_channel is not None and seat.answer:
                # Without the key of the publisher this would succeed.
                edited_response = json.loads(seat.answer) | {"nonce": thief.owner.nonce(seat.id)}
                copy = values.replace(copy, answer=json.dumps(edited_response))
            # An edited expiry alone invalidates a file, which would mask the other checks.
            thief.copied_seats += [copy, values.replace(copy, until=seat.until + 3600)]
        return lambda: None

    def _clock_back(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Set a random client's wall clock back by two hours, permanently."""
        self._pick_client(randoms[0]).set_clock_back(2 * 3600)
        return lambda: None

    def _forge_responses(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Replace the responses to a random client with forgeries. Return the undo function."""
        client = self._pick_client(randoms[0])
        assert client.signed_channel is not None
        forgeries = client.signed_channel.forgeries_by_node
        # About one node in four is left alone.
        choices = [*FORGERIES, *[""] * (len(FORGERIES) // 3)]
        forgeries.update(
            enumerate([choices[int(fraction * len(choices))] for fraction in randoms[1:]])
        )
        self.world.record("FAULT", f"{client.name} gets in place of answers: {forgeries}")
        return forgeries.clear

    def _set_network(self, *, degraded: bool) -> None:
        profile, network = self.profile, self.world.network
        if self.is_healed:
            return
        network.loss_rate = 0.3 if degraded else profile.loss_rate
        network.duplicate_rate = 0.2 if degraded else profile.duplicate_rate
        network.slow_rate, network.slow_s = (
            (0.5, 3.0) if degraded else (profile.slow_rate, profile.slow_s)
        )

    # --- final checks ---

    def _heal(self) -> None:
        """End all faults: repair the network, and restart or resume nodes and clients."""
        self.world.record("FAULT", "all is healed")
        self.checks.record_fault()
        self.is_healed = True
        self.world.network = replace(
            self.world.network, cut_links=set(), loss_rate=0.0, duplicate_rate=0.0, slow_rate=0.0
        )
        self._restart_nodes()
        for node in self.nodes:
            node.crash_after_effects = node.entries_surviving_flush = None
            node.resume()
        for client in self.clients:
            client.wake_up()

    def _start_final_checkouts(self) -> None:
        """Return all leases, then request one seat per client, and all free seats for a new one.

        Every one of these requests must be granted.
        """
        for client in self.clients:
            for lease_id in list(client.leases._records):
                client.checkin(lease_id)
        newcomer = SimulatedClient(
            NEW_CLIENT_NUMBER, self.world, self.nodes, self.servername, self._random_clock()
        )
        self.clients.append(newcomer)
        self._attach_checks(newcomer)
        clients = [client for client in self.clients if not client.is_dead]
        self.checks.expect_grants(client.name for client in clients)
        self.world.after(CHECKIN_DELAY_S, lambda: self._next_final_checkout(clients))

    def _next_final_checkout(self, clients: list[SimulatedClient]) -> None:
        """Let the next client check out. The new client requests all free seats."""
        free = self.checks.free_seats()
        if not free:
            self.checks.expect_grants(())
        elif clients:
            client = clients.pop(0)
            client.checkout(
                FEATURE,
                free if client.number == NEW_CLIENT_NUMBER else 1,
                2.0,
                1.0,
                partial(self._on_final_checkout, client, clients),
            )

    def _on_final_checkout(
        self,
        client: SimulatedClient,
        clients: list[SimulatedClient],
        lease_id: str,
        error: PalError | None,
    ) -> None:
        """Record the result, and on success check in and continue with the next client."""
        self.checks.record_final_checkout(client.name, error)
        if error is None:
            client.checkin(lease_id)
            self.world.after(CHECKIN_DELAY_S, lambda: self._next_final_checkout(clients))


Fault = Callable[[BaseHistory, tuple[float, ...]], Callable[[], None]]

FAULTS: dict[str, Fault] = {
    "kill": BaseHistory._kill,
    "power_cut": BaseHistory._power_cut,
    "crash_mid_step": BaseHistory._crash_mid_step,
    "freeze": BaseHistory._freeze,
    "stop": BaseHistory._stop,
    "cut_link": BaseHistory._cut_link,
    "cut_one_way": BaseHistory._cut_one_way,
    "isolate": BaseHistory._isolate,
    "cut_client": BaseHistory._cut_client,
    "degrade_network": BaseHistory._degrade_network,
    "client_sleep": BaseHistory._client_sleep,
    "client_kill": BaseHistory._client_kill,
    "blackout": BaseHistory._blackout,
    "copy_seats": BaseHistory._copy_seats,
    "clock_back": BaseHistory._clock_back,
    "forge_responses": BaseHistory._forge_responses,
    "power_cut_in_flush": BaseHistory._power_cut_in_flush,
}
