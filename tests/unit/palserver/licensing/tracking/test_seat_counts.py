"""The counts of held seats that MAX, RESERVE, LINGER and BORROW_LOWWATER need."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

import pytest

from fakeserver.model.events import ReloadOptions
from palclient.licenses.options.reader import read_options_file
from palserver.licensing.tracking import seat_counts
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.model.requests import Checkout, Renew, Request, Return
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import PRIMARY, TTL_S, InMemoryTriad

FEATURE = "RISK"
OPTIONS = b"""\
GROUP staff ann bob
MAX 5 RISK GROUP staff
RESERVE 1 RISK USER ann
LINGER RISK 2
BORROW_LOWWATER RISK 1
MAX 9 RISK USER ALL_USERS
"""
ANN = {"user": "ann", "host": "pc1"}
BOB = {"user": "bob", "host": "pc2"}
CARL = {"user": "carl", "host": "pc3"}


def make_triad(options: bytes = OPTIONS) -> InMemoryTriad:
    """Return a triad that serves eight seats."""
    triad = InMemoryTriad(features={FEATURE: 8})
    start_triad(triad, options)
    return triad


def start_triad(triad: InMemoryTriad, options: bytes = OPTIONS) -> None:
    """Start all nodes with this options file, and wait for a master."""
    triad.start(*Role)
    for role in Role:
        triad._handle(role, ReloadOptions(options=read_options_file(options)))
    triad.advance_until_serving(5.0)
    triad.advance(0.5)


def send(triad: InMemoryTriad, request: Request) -> int:
    """Send a request to the master, and return the HTTP status."""
    token = triad.send_request(triad.advance_until_serving(5.0), request)
    triad.advance(0.01)
    return triad.responses[token].status


def checkout_request(
    lease_id: str,
    holder: dict[str, str],
    count: int = 1,
    *,
    for_s: float = 0.0,
    queue: bool = False,
) -> Checkout:
    """Build a checkout request. A nonzero ``for_s`` borrows the seats for that many seconds."""
    return Checkout(
        id=lease_id,
        feature=FEATURE,
        version="0",
        count=count,
        holder=holder,
        for_s=for_s,
        queue=queue,
    )


class SeatCounts(NamedTuple):
    """The seats charged to each user's quota, and how many are borrowed or linger for Bob."""

    ann: int = 0
    bob: int = 0
    carl: int = 0
    borrowed: int = 0
    lingering_for_bob: int = 0


def verified_counts(triad: InMemoryTriad) -> SeatCounts:
    """Assert that the master's running seat counts match a fresh table scan, and return them."""
    service = triad.node(triad.advance_until_serving(5.0))._service
    assert service is not None
    running = service.state.get_seat_counts()
    assert running is not None

    # Count the same table from scratch.
    scanned = HeldSeatCounts(running.rules, running._table)
    while not scanned.is_complete:
        scanned.count_next_batch()

    # Compare the quota usage, and the reserved, borrowed and lingering seats.
    assert running._held_by_quota == scanned._held_by_quota
    assert (
        running.reservations(FEATURE).unused_by_line()
        == scanned.reservations(FEATURE).unused_by_line()
    )
    borrowed = sum(bool(seat.grant.borrowed_until) for seat in running._table.held_seats(FEATURE))
    assert running._table.count_borrowed(FEATURE) == borrowed
    assert running._lingering == scanned._lingering

    # Read each user's usage from the last MAX rule that applies to that user.
    limits = [running.rules.get_quotas(FEATURE, holder).limits[-1] for holder in (ANN, BOB, CARL)]
    ann, bob, carl = (running.count_toward_limit(FEATURE, limit, requester={}) for limit in limits)
    return SeatCounts(ann, bob, carl, borrowed, len(running.lingering_seats(FEATURE, BOB)))


def test_counts_track_checkout_renewal_checkin_and_expiry() -> None:
    triad = make_triad()
    assert verified_counts(triad) == SeatCounts()
    assert send(triad, checkout_request("1", ANN)) == 201
    assert send(triad, checkout_request("2", BOB, count=2)) == 201
    assert send(triad, checkout_request("3", CARL, for_s=60.0)) == 201
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, carl=1, borrowed=1)

    # A retry and a renewal change nothing.
    assert send(triad, checkout_request("2", BOB, count=2)) == 200
    assert send(triad, Renew(ids=("1", "2"))) == 200
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, carl=1, borrowed=1)

    # Checked-in seats linger, and count for their user until they expire or are reused.
    assert send(triad, Return(ids=("2", "3", "unknown"))) == 200
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, carl=1, lingering_for_bob=2)
    assert send(triad, checkout_request("4", BOB)) == 201
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, carl=1, lingering_for_bob=1)

    triad.advance(3 * TTL_S)
    assert verified_counts(triad) == SeatCounts()


def test_counts_are_rebuilt_after_failover_and_disk_wipe() -> None:
    """A new master must recount each user's seats from the replicated table.

    The options file has a LINGER rule, so checked-in seats still count for their user.
    """
    triad = make_triad()
    assert send(triad, checkout_request("1", ANN, for_s=60.0)) == 201
    assert send(triad, checkout_request("2", BOB, count=2)) == 201
    assert send(triad, Return(ids=("2",))) == 200

    triad.crash(PRIMARY)
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, borrowed=1, lingering_for_bob=2)
    assert send(triad, Return(ids=("1",))) == 200
    assert verified_counts(triad) == SeatCounts(ann=1, bob=2, lingering_for_bob=2)

    for role in Role:
        triad.wipe_disk(role)
    start_triad(triad)
    assert verified_counts(triad) == SeatCounts()


def test_counts_are_rebuilt_after_options_reload() -> None:
    """The master counts held seats per MAX rule, so new rules require a recount.

    Ann, Bob and Carl use pc1, pc2 and pc3. Each count is for the last rule that matches the user.
    """
    triad = make_triad(b"MAX 9 RISK USER ann\nMAX 9 RISK HOST pc2\nMAX 9 RISK HOST pc3\n")
    assert send(triad, checkout_request("1", ANN)) == 201
    assert send(triad, checkout_request("2", BOB)) == 201
    assert verified_counts(triad) == SeatCounts(ann=1, bob=1)

    # Ann and Carl now share the quota of all hosts, which includes Bob's seats.
    new_options = read_options_file(b"MAX 9 RISK HOST pc*\nMAX 9 RISK USER bob*\n")
    triad._handle(PRIMARY, ReloadOptions(options=new_options))
    assert verified_counts(triad) == SeatCounts(ann=2, bob=1, carl=2)
    assert send(triad, checkout_request("3", BOB)) == 201
    assert verified_counts(triad) == SeatCounts(ann=3, bob=2, carl=3)


def test_recount_after_failover_defers_only_checkouts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Counting a large table takes seconds, during which renewals and check-ins must continue."""
    monkeypatch.setattr(seat_counts, "COUNT_BATCH_SIZE", 1)
    triad = make_triad()
    for number in range(7):
        assert send(triad, checkout_request(str(number), CARL)) == 201

    triad.crash(PRIMARY)
    master = triad.advance_until_serving(5.0)
    node = triad.node(master)
    tokens = [
        triad.send_request(master, request)
        for request in (checkout_request("a", ANN), Renew(ids=("1",)))
    ]

    # Check in a seat that has not been counted yet.
    tokens.append(triad.send_request(master, Return(ids=("0",))))
    assert node._service is not None
    assert node._service.state.counts is not None
    assert not node._service.state.counts.is_complete

    triad.advance(0.01)
    assert [triad.responses[token].status for token in tokens] == [503, 200, 200]

    # The checked-in seat lingers, so it still counts.
    assert verified_counts(triad) == SeatCounts(carl=7)
    assert send(triad, checkout_request("b", ANN)) == 201


@pytest.mark.parametrize(
    "options, expected",
    [
        (b"EXCLUDE RISK USER eve\n", False),
        (b"MAX 1 RISK USER eve\n", True),
        (b"RESERVE 1 RISK USER eve\n", True),
        (b"LINGER RISK 2\n", True),
        (b"BORROW_LOWWATER RISK 1\n", False),
    ],
)
def test_seats_are_counted_only_for_rules_that_need_it(options: bytes, *, expected: bool) -> None:
    """Counting held seats scans the whole table, so only MAX, RESERVE and LINGER may cause it."""
    triad = make_triad(options)
    assert send(triad, checkout_request("1", ANN)) == 201
    service = triad.node(PRIMARY)._service
    assert service is not None
    assert (service.state.counts is not None) is expected


@pytest.mark.parametrize("seed", range(4))
def test_running_counts_match_table_scan_after_random_operations(seed: int) -> None:
    """The master updates its seat counts incrementally. They must never drift from its table."""
    rng = Random(seed)
    triad = make_triad()
    granted = 0
    for number in range(80):
        holder = rng.choice((ANN, BOB, CARL))
        borrow_s = rng.choice((0.0, 0.0, 2.0))
        earlier_id = str(rng.randrange(number + 1))
        action = rng.choice(
            ("checkout", "checkout", "checkout", "retry", "return", "wait", "crash")
        )
        if action == "checkout":
            request = checkout_request(
                str(number), holder, count=rng.randint(1, 3), for_s=borrow_s, queue=not borrow_s
            )
            granted += send(triad, request) == 201
        elif action == "retry":
            send(triad, checkout_request(earlier_id, holder, queue=True))
        elif action == "return":
            send(triad, Return(ids=(earlier_id, str(number - 1))))
        elif action == "wait":
            triad.advance(rng.random() * TTL_S)
        elif number % 4 == 0:
            # Only a quarter of the "crash" actions run: fail over, then restart the old master.
            master = triad.advance_until_serving(5.0)
            triad.crash(master)
            triad.advance_until_serving(5.0)
            triad.start(master)
            triad._handle(master, ReloadOptions(options=read_options_file(OPTIONS)))
            triad.advance(1.0)
        # This asserts that the counts match a fresh scan.
        verified_counts(triad)
    # Make sure that the run was not trivial.
    assert granted > 5
