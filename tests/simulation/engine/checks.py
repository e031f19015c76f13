"""Invariants checked while a simulated history runs."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from traceback import extract_tb
from typing import TYPE_CHECKING, Any

from fakeserver.model.events import Answer, Effect, ReportLine
from palclient.core.flow import HttpResponse, PendingRequest
from palclient.errors import PalError
from palclient.events import Event, Lost, Reacquired

if TYPE_CHECKING:
    from collections.abc import Iterable

    from tests.simulation.engine.clients import SimulatedClient
    from tests.simulation.engine.nodes import SimulatedNode
    from tests.simulation.engine.world import DiscreteEventSimulator

from tests.simulation.engine.nodes import seats_by_checkout, users_holding_seats

CLOCK_MARGIN = 0.02  # The protocol has clients shorten their leases by 2%.
MAX_BORROW_DELAY_S = 10.0  # How late a borrow request may still be served.
TRACEBACK_FRAMES = 4

CHECKERS = {
    "over-issue": ("clients hold more seats than the pool has, by the product's own `valid` (G1)"),
    "exactly once": ("a checkout ID holds more seats than requested, or any after its return (G3)"),
    "lost grant": "a master does not know a lease that its client validly holds (G2)",
    "two serve": "a node serves while another may (T7)",
    "fencing": "`seq` decreases or identifies two grants, or `same_seat` is wrong (G3)",
    "abandoned": "a seat expires that its client, alive and awake, no longer knows",
    "overstay": (
        "a seat is held longer than its ttl after its last renewal or the last change of master"
    ),
    "valid too long": "`valid` after the deadline that the confirmed requests allow",
    "needless loss": "a lease expired without a fault, or with a single fault at the nodes",
    "liveness": "some time after all faults have ended, a client's request is not granted",
    "forgery": "a client with the publisher's key accepts a response that no node sent (K3)",
    "false rollback": "a client accepts a lower term although no server was rolled back",
    "stopped": "the product or the simulator raised an exception",
}


@dataclass(frozen=True, slots=True)
class InvariantViolation:
    """A broken invariant: which one, when, and the evidence."""

    checker: str
    at: float
    detail: str


@dataclass(slots=True)
class InvariantChecker:
    """Observes the nodes and clients of a history, and records violated invariants."""

    world: DiscreteEventSimulator
    pool_size: int
    nodes: tuple[SimulatedNode, ...]
    clients: list[SimulatedClient]
    ttl_s: float
    recovery_s: float  # everything must work this long after the last fault
    violations: list[InvariantViolation] = field(default_factory=list)
    seats_shared_by_user: bool = False  # DUP_GROUP=U
    grants: int = 0
    masters: int = 0
    last_fault_at: float = 0.0
    _deadlines: dict[str, float] = field(default_factory=dict)
    _returned: set[str] = field(default_factory=set)
    _highest_seq: int = 0
    _confirmed_seqs: dict[str, int] = field(default_factory=dict)  # by lease ID
    _expected_same_seat: bool = False  # according to the last response
    _last_master: tuple[str, object] = ("", 0)
    _serving_since: float = 0.0
    _known_terms: dict[str, tuple[str | None, int]] = field(default_factory=dict)  # by client
    _waiting_clients: set[str] = field(default_factory=set)

    def fail(self, checker: str, detail: str) -> None:
        """Record a violation."""
        self.world.record("VIOLATION", f"{checker}: {detail}")
        self.violations.append(InvariantViolation(checker, self.world.now, detail))

    def record_exception(self, error: Exception) -> None:
        """Record the exception that ended the history early, and where it was raised."""
        frames = extract_tb(error.__traceback__)[-TRACEBACK_FRAMES:]
        location = " < ".join(
            f"{frame.name} ({Path(frame.filename).name}:{frame.lineno})"
            for frame in reversed(frames)
        )
        self.fail("stopped", f"{type(error).__name__}: {error}, in {location}")

    def record_fault(self) -> None:
        """Record that a fault began or ended just now."""
        self.last_fault_at = self.world.now

    def allow_lease_loss(self) -> None:
        """Stop reporting lost leases, for scenarios whose faults never end."""
        self.last_fault_at = float("inf")

    @property
    def has_recovered(self) -> bool:
        """Whether enough time has passed since the last fault that everything must work."""
        network = self.world.network
        return (
            network.slow_rate < 0.1
            and network.loss_rate < 0.02
            and self.world.now - self.last_fault_at > self.recovery_s
        )

    # --- after a client's step ---

    def after_client(self, client: SimulatedClient) -> None:
        """Check a client's deadlines and term, and that valid leases do not exceed the pool.

        The number of valid leases only grows when a client receives a response.
        """
        self.check_deadlines(client)
        self._check_term_never_decreases(client)
        held = sum(
            [client.valid_seats() for client in self.clients if client.records or client.borrowed]
        )
        if held > self.pool_size and self.seats_shared_by_user:
            held = self._count_shared_seats()
        if held > self.pool_size:
            holders = [client.name for client in self.clients if client.valid_seats()]
            self.fail("over-issue", f"{held} of {self.pool_size} seats are held, by {holders}")

    def _check_term_never_decreases(self, client: SimulatedClient) -> None:
        topology = client.tracker.topology
        cluster, term = self._known_terms.get(client.name, (None, 0))
        if topology.cluster == cluster and topology.term < term:
            self.fail("false rollback", f"{client.name} went from term {term} to {topology.term}")
        self._known_terms[client.name] = topology.cluster, topology.term

    def _count_shared_seats(self) -> int:
        """Count the largest valid lease of each user."""
        largest = Counter[str]()
        for client in self.clients:
            for record in () if client.is_dead else client.records.values():
                if record.is_valid(client.local_now):
                    largest |= {client.user: record.grant.count}
        return largest.total()

    def on_response(
        self, client: SimulatedClient, call: PendingRequest, response: HttpResponse
    ) -> None:
        """Record confirmed check-ins, and the latest lease deadlines that a response allows.

        The deadlines are computed independently of the product. Also check denied renewals.
        """
        # A check-in. A batch lists its IDs in the response, and a single one has it in the URL.
        if response.status == 200 and (
            call.request.method == "DELETE" or call.request.target == "/v1/returns"
        ):
            results = _parse_body(response.body).get(
                "results", {call.request.target.rsplit("/", 1)[-1]: True}
            )
            self._returned.update(results)
            return

        # Otherwise, only successful checkouts (PUT) and renewals matter.
        is_about_leases = call.request.method == "PUT" or call.request.target == "/v1/renewals"
        if response.status >= 300 or not is_about_leases:
            return
        body = _parse_body(response.body)
        # Only a grant has a sequence number. An unchanged number means that it is the same seat.
        if "seq" in body and body["id"] in client.records:
            self._expected_same_seat = client.records[body["id"]].grant.seq == body["seq"]
        if "results" in body:
            results = body["results"]
        elif "seq" in body:
            results = {body["id"]: body}
        else:
            results = {}

        # The TTL counts from the sending of the request, plus the time it waited on the server.
        for lease_id, result in results.items():
            if "ttl_s" in result:
                deadline = response.sent_at + (1 - CLOCK_MARGIN) * (
                    result["ttl_s"] + body.get("waited_s", 0.0)
                )
                self._deadlines[lease_id] = max(deadline, self._deadlines.get(lease_id, 0.0))
            elif result.get("code") == -41:  # unknown lease
                self._check_denied_renewal(client, lease_id, body, response.sent_at)

    def _check_denied_renewal(
        self, client: SimulatedClient, lease_id: str, body: dict[str, Any], sent_at: float
    ) -> None:
        """Record a lost grant if the current master does not know a valid lease.

        A request sent before the lease was last confirmed is ignored, because the lease may since
        have been granted again under the same ID.
        """
        record = client.records.get(lease_id)
        if (
            record is not None
            and lease_id in client.leases._records
            and record.is_valid(client.local_now)
            and sent_at > record.confirmed_at
            and body["term"] >= client.tracker.topology.term
        ):
            self.fail(
                "lost grant", f"{body['node']} does not know {lease_id}, which {client.name} holds"
            )

    def record_forgery(self, client: SimulatedClient, forgery: str) -> None:
        """Record that a client accepted a forged response."""
        self.fail("forgery", f"{client.name} accepted a response with {forgery}")

    def on_event(self, client: SimulatedClient, event: Event) -> None:
        """Check that leases are only lost after a fault, and that ``same_seat`` is accurate."""
        if isinstance(event, Lost) and self.has_recovered and not client.is_asleep:
            self.fail("needless loss", f"{client.name} lost {event.lease_id}: {event.reason}")
        elif isinstance(event, Reacquired) and event.same_seat != self._expected_same_seat:
            self.fail(
                "fencing", f"{client.name} gets same_seat={event.same_seat} of {event.lease_id}"
            )

    def check_deadlines(self, client: SimulatedClient) -> None:
        """Check that no lease is valid for longer than its confirmed requests allow."""
        now = client.local_now
        for lease_id, record in client.records.items():
            # A returned or unconfirmed lease gets deadline 0, so it must not be valid at all.
            deadline = (
                self._deadlines.get(lease_id, 0.0) if lease_id in client.leases._records else 0.0
            )
            if record.is_valid(now) and (now > deadline or record.valid_until > deadline):
                self.fail(
                    "valid too long",
                    f"{client.name} considers {lease_id} valid until {record.valid_until:.3f}, past"
                    f" {deadline:.3f}",
                )

    # --- after a node's step ---

    def after_node(self, node: SimulatedNode, effects: tuple[Effect, ...]) -> None:
        """Check the grants and expiries of a node's step, and that there is only one master."""
        serving_term: object = None
        for effect in effects:
            if isinstance(effect, Answer):
                # Success means that the node acts as master, except in a status response ("state").
                if effect.status < 300 and "state" not in effect.body:
                    serving_term = effect.body["term"]
                    # Only a grant has a sequence number.
                    if "seq" in effect.body:
                        self._check_grant(node, effect)
            elif isinstance(effect, ReportLine) and effect.members.get("reason") == "EXPIRED":
                self._check_expiry(node, effect.members)
        if serving_term is not None:
            self._check_single_master(node, serving_term)

    def _check_single_master(self, node: SimulatedNode, term: object) -> None:
        """Record a change of master, and a violation if another node could also serve now."""
        if (node.name, term) != self._last_master:
            self._last_master = (node.name, term)
            self.masters += 1
            self._serving_since = self.world.now
        for other in self.nodes:
            if other is not node and other.may_serve:
                self.fail("two serve", f"{node.name} responds while {other.name} may serve")

    def _check_grant(self, node: SimulatedNode, response: Answer) -> None:
        """Check that a grant allocates its seats once, and has a valid sequence number.

        A new grant (201) must have the highest number so far. The number of a repeated grant must
        not decrease.
        """
        lease_id: Any = response.body["id"]
        seq: Any = response.body["seq"]
        if response.status == 201:
            self.grants += 1
            if node.node and seats_by_checkout(node).get(lease_id, 0) > response.body["count"]:
                self.fail("exactly once", f"{lease_id} holds more seats than it requested")
            users = users_holding_seats(node) if self.seats_shared_by_user and node.node else []
            if len(users) > len(set(users)):
                self.fail("exactly once", f"{node.name} counts a user twice: {users}")
            if lease_id in self._returned:
                self.fail("exactly once", f"{node.name} grants {lease_id}, which was returned")

            if seq <= self._highest_seq:
                self.fail(
                    "fencing",
                    f"{node.name} grants {lease_id} with number {seq}, after {self._highest_seq}",
                )
            self._highest_seq = max(seq, self._highest_seq)
        elif seq < self._confirmed_seqs.get(lease_id, 0):
            self.fail(
                "fencing",
                f"{node.name} reports number {seq} for {lease_id},"
                f" not {self._confirmed_seqs[lease_id]}",
            )
        self._confirmed_seqs[lease_id] = seq

    def _check_expiry(self, node: SimulatedNode, fields: Any) -> None:
        """Check that no lease expires on a master because a running client forgot to return it.

        The client is not at fault if a power cut lost its confirmed check-in. Nor can it know of a
        request that the network duplicated, or that a second node served after the first denied it.
        Each of these blocks a seat for one TTL.
        """
        lease_id = fields["id"]
        client = next(client for client in self.clients if client.name == fields["holder"]["host"])
        is_known = (
            lease_id in client.leases.list_checkout_ids()
            or lease_id in client.in_flight_ids
            or lease_id in client.borrowed
        )
        checkin_was_lost = lease_id in self._returned and any(
            peer.disk.has_lost_records for peer in self.nodes
        )
        is_late = lease_id in client.duplicated_ids or any(
            lease_id in peer.late_checkout_ids for peer in self.nodes
        )
        if not (client.is_dead or client.is_asleep or is_known or checkin_was_lost or is_late):
            self.fail(
                "abandoned", f"{node.name} frees {lease_id}, which {client.name} no longer knows"
            )

    # --- at the end ---

    def free_seats(self) -> int:
        """Return the master's number of free seats, or record a violation if there is no master."""
        serving = [node for node in self.nodes if node.may_serve]
        if not serving:
            self.fail("liveness", "no node serves long after all faults were healed")
            return 0
        return self.pool_size - sum(seats_by_checkout(serving[0]).values())

    def expect_grants(self, names: Iterable[str]) -> None:
        """Record the clients that are about to request free seats."""
        self._waiting_clients = set(names)

    def record_final_checkout(self, name: str, error: PalError | None) -> None:
        """Record the result of a client's final checkout, which must succeed."""
        self._waiting_clients.discard(name)
        if error is not None:
            self._waiting_clients.clear()
            self.fail("liveness", f"after all faults were healed {name} was refused: {error}")

    def check_final_state(self) -> None:
        """Check that all clients were served and that the master's table matches their leases."""
        if self._waiting_clients:
            self.fail(
                "liveness",
                "no response after all faults were healed to "
                + ", ".join(sorted(self._waiting_clients)),
            )
        for client in self.clients:
            self.check_deadlines(client)
        for node in self.nodes:
            if node.may_serve:
                self._check_seat_table(node)

    def _check_seat_table(self, node: SimulatedNode) -> None:
        """Check that each seat in the table belongs to one lease of a living client.

        By now, seats of killed clients and returned seats must have been freed.
        """
        live_ids = {
            lease_id
            for client in self.clients
            if not client.is_dead
            for lease_id in (*client.leases._records, *client.leases.pending_checkins)
        } | {
            seat.id
            for client in self.clients
            for seat in client.borrowed.values()
            # A request that timed out may have been served late.
            if client.wall_s < seat.until + 2 * self.ttl_s + MAX_BORROW_DELAY_S
        }
        # A master is only recorded once it has responded to a request.
        is_start_known = self._last_master == (node.name, node.term)
        for lease_id, count in seats_by_checkout(node).items():
            # A seat without a holder must be gone once this master has served for a TTL plus 5%.
            if (
                lease_id not in live_ids
                and is_start_known
                and self.world.now - self._serving_since > self.ttl_s * 1.05
            ):
                self.fail(
                    "overstay",
                    f"{node.name} still counts {lease_id}, which has had no holder for a ttl",
                )
            requested = next(
                (
                    client.records[lease_id].grant.count
                    for client in self.clients
                    if lease_id in client.records
                ),
                count,
            )
            # A checkout that shares another one's seats counts as zero.
            if count != requested and (count or not self.seats_shared_by_user):
                self.fail(
                    "exactly once", f"{lease_id} holds {count} seats but requested {requested}"
                )


def _parse_body(body: Any) -> dict[str, Any]:
    return json.loads(body) if isinstance(body, bytes) else body  # type: ignore[no-any-return]
