"""One simulated history: a triad, clients and faults, drawn from one seed and a profile.

At the end all faults are healed, and every client that requests a seat must be served.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial

from palclient.errors import PalError
from palclient.models import ServerName
from tests.simulation.engine.checks import InvariantChecker, InvariantViolation
from tests.simulation.engine.clients import SimulatedClient
from tests.simulation.engine.forged_responses import ResponseForgeryInjector
from tests.simulation.engine.nodes import SimulatedNode
from tests.simulation.engine.profiles import WorkloadProfile
from tests.simulation.engine.world import DiscreteEventSimulator, DriftingClock

FEATURE = "RISK_IND80"
CHECKIN_DELAY_S = 0.05  # Without faults, a check-in takes effect within this time.
MAX_BORROW_S = 18.0  # twice the TTL
NEW_CLIENT_NUMBER = 99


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


def build_outcome(seed: int, history: BaseTriadSimulation) -> HistoryOutcome:
    """Return the result of a history that has run."""
    world = history.world
    checks = history.checks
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


class BaseTriadSimulation:
    """The client load, fault schedule and final checks that both simulations share.

    A subclass sets the attributes below, and implements the methods that raise NotImplementedError.
    """

    faults: Mapping[str, Fault]
    fault_phase_s: float
    nodes: tuple[SimulatedNode, ...]
    clients: list[SimulatedClient]
    servername: ServerName
    checks: InvariantChecker

    def __init__(
        self, seed: int, profile: WorkloadProfile, *, keep_trace: bool, subset: HistorySubset
    ) -> None:
        self.profile = profile
        self.subset = subset
        self.is_healed = False
        self.world = DiscreteEventSimulator(seed, keep_trace=keep_trace)
        self.rng = self.world.rng

    def run(self) -> None:
        """Run to the end, or to an exception in the product, which counts as a violation."""
        try:
            self._simulate()
        except Exception as error:  # noqa: BLE001  # any exception is a violation
            self.checks.record_exception(error)

    def _simulate(self) -> None:
        """Run the whole history, including the final checks."""
        raise NotImplementedError

    def _fault_weights(self) -> Mapping[str, float]:
        """Return the relative frequency of each fault, by name."""
        raise NotImplementedError

    def _schedule_load_and_faults(self) -> None:
        for client in self.clients * self.profile.checkouts_per_client:
            first_at = self.rng.random() * 2
            if self.subset.clients is None or client.number in self.subset.clients:
                self.world.after(first_at, partial(self._next_checkout, client))
        for number in range(self.profile.faults):
            self._plan_fault(number)

    # --- nodes and clients ---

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
            client.signed_channel = ResponseForgeryInjector(
                FEATURE, partial(self.checks.record_forgery, client)
            )

    def _start_nodes(self) -> None:
        for node in self.nodes:
            self.world.after(self.rng.choice((0.0, 0.0, self.rng.random() * 3)), node.start)

    def _restart_nodes(self) -> None:
        for node in self.nodes:
            node.start()

    def _resume_node(self, node: SimulatedNode) -> None:
        node.resume()

    # --- client load ---

    def _next_checkout(self, client: SimulatedClient) -> None:
        """Start a random checkout or borrow request, and schedule its check-in and the next one."""
        if client.is_dead:
            return
        rng = self.rng
        profile = self.profile
        is_multi_seat = profile.seats > 1 and rng.random() < profile.multi_seat_rate
        count = profile.multi_seat_count if is_multi_seat else 1
        timeout_s = rng.choice((0.0, 0.5, 6.0, 12.0))
        wait_s = rng.choice((0.0, 0.0, 3.0))
        # How long the client holds the seats, and how long it pauses before its next request.
        hold_s = rng.expovariate(1 / profile.hold_s)
        think_s = rng.expovariate(1 / profile.think_s)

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

        # A suspended client tries again later. The random load ends with the fault phase.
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
        for_s = self.rng.uniform(1.0, MAX_BORROW_S)
        return_s = self.rng.uniform(0.0, 2 * MAX_BORROW_S)

        def on_done(seat_id: str, succeeded: bool) -> None:  # noqa: FBT001 - a callback
            if succeeded:
                self.world.after(return_s, lambda: return_seat(seat_id))
            self.world.after(think_s, lambda: self._next_checkout(client))

        def return_seat(seat_id: str) -> None:
            if not (client.is_dead or client.is_asleep or self.world.now >= self.fault_phase_s):
                client.return_borrowed(seat_id)

        client.borrow(FEATURE, for_s=for_s, timeout_s=2.0, on_done=on_done)

    # --- faults ---

    def _plan_fault(self, number: int) -> None:
        """Schedule one fault.

        Each fault draws the same number of random values, whether it is kept or not, so that a
        history can be shrunk.
        """
        rng = self.rng
        profile = self.profile
        weights = self._fault_weights()
        kind = rng.choices(list(weights), list(weights.values()))[0]
        at_s = self._random_fault_time()
        duration_s = rng.uniform(*profile.fault_s)
        randoms = tuple(rng.random() for _ in range(4))
        if self.subset.faults is None or number in self.subset.faults:
            self.world.at(at_s, lambda: self._inject_fault(number, kind, duration_s, randoms))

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

    def _pick_node(self, fraction: float) -> SimulatedNode:
        return self.nodes[int(fraction * 3)]

    def _pick_client(self, fraction: float) -> SimulatedClient:
        return self.clients[int(fraction * len(self.clients))]

    def _blackout(self, _randoms: tuple[float, ...]) -> Callable[[], None]:
        """Kill all nodes at once; their disks keep what was written."""
        for node in self.nodes:
            node.crash()
        return self._restart_nodes

    def _cut_client(self, randoms: tuple[float, ...]) -> Callable[[], None]:
        """Cut a random client off from a node, in one or both directions. Return the undo."""
        client = self._pick_client(randoms[0]).name
        node = self._pick_node(randoms[1]).name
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

    def _set_network(self, *, degraded: bool) -> None:
        profile = self.profile
        network = self.world.network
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
            self._resume_node(node)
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
        """Start the next checkout of the final liveness check.

        Each client requests one seat, except the new client, which requests all free seats.
        """
        free = self.checks.free_seats()
        if not free:
            # No seat is available, so the remaining clients cannot expect a grant.
            self.checks.expect_grants(())
        elif clients:
            client = clients.pop(0)
            client.checkout(
                FEATURE,
                count=free if client.number == NEW_CLIENT_NUMBER else 1,
                timeout_s=2.0,
                wait_s=1.0,
                on_done=partial(self._on_final_checkout, client, clients),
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


Fault = Callable[[BaseTriadSimulation, tuple[float, ...]], Callable[[], None]]
"""Starts a fault, given four random numbers in [0, 1), and returns the function that ends it."""

COMMON_FAULTS: dict[str, Fault] = {
    "blackout": BaseTriadSimulation._blackout,
    "degrade_network": BaseTriadSimulation._degrade_network,
    "cut_client": BaseTriadSimulation._cut_client,
    "client_sleep": BaseTriadSimulation._client_sleep,
    "client_kill": BaseTriadSimulation._client_kill,
}
