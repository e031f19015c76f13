"""The counts of held seats that MAX, RESERVE, LINGER and BORROW_LOWWATER need."""

from __future__ import annotations

from random import Random

import pytest

from fakeserver.model.events import ReloadOptions
from palclient.licenses.options.reader import read_options_file
from palserver.licensing.tracking import seat_counts
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.model.requests import Checkout, Renew, Request, Return
from palserver.model.roles import Role
from tests.support.simulated.fake_triad import PRIMARY, TTL_S, SimulatedFakeTriad

POOL = "RISK"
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


def new_triad(options: bytes = OPTIONS) -> SimulatedFakeTriad:
    """Return a triad that serves eight seats."""
    triad = SimulatedFakeTriad(features={POOL: 8})
    start(triad, options)
    return triad


def start(triad: SimulatedFakeTriad, options: bytes = OPTIONS) -> None:
    """Start all nodes, and wait for a master."""
    triad.start(*Role)
    for role in Role:
        triad._handle(role, ReloadOptions(options=read_options_file(options)))
    triad.advance_until_serving(5.0)
    triad.advance(0.5)


def ask(triad: SimulatedFakeTriad, request: Request) -> int:
    """Return the status of the master's answer."""
    token = triad.send_request(triad.advance_until_serving(5.0), request)
    triad.advance(0.01)
    return triad.responses[token].status


def checkout(
    name: str, holder: dict[str, str], count: int = 1, *, for_s: float = 0.0, queue: bool = False
) -> Checkout:
    """Return a request for seats."""
    return Checkout(
        id=name, feature=POOL, version="0", count=count, holder=holder, for_s=for_s, queue=queue
    )


def counts_of(triad: SimulatedFakeTriad) -> tuple[int, int, int, int, int]:
    """Return the seats of ann, of bob and of carl, the borrowed ones, and bob's lingering ones.

    They must be the same as after a new scan of the table.
    """
    service = triad.node(triad.advance_until_serving(5.0))._service
    assert service is not None
    kept = service.state.get_seat_counts()
    assert kept is not None
    found = HeldSeatCounts(kept.rules, kept._table)
    while not found.is_complete:
        found.count_next_batch()
    assert kept._held_by_quota == found._held_by_quota
    assert kept.reservations(POOL).unused_by_line() == found.reservations(POOL).unused_by_line()
    borrowed = sum(bool(seat.grant.borrowed_until) for seat in kept._table.held_seats(POOL))
    assert kept._table.count_borrowed(POOL) == borrowed
    assert kept._lingering == found._lingering
    limits = [kept.rules.get_quotas(POOL, holder).limits[-1] for holder in (ANN, BOB, CARL)]
    ann, bob, carl = (kept.count_toward_limit(POOL, limit, requester={}) for limit in limits)
    return ann, bob, carl, borrowed, len(kept.lingering_seats(POOL, BOB))


def test_counts_follow_each_change_of_the_table() -> None:
    """Grant, repeated request, renewal, return, new grant of lingering seats, and expiry."""
    triad = new_triad()
    assert counts_of(triad) == (0, 0, 0, 0, 0)
    assert ask(triad, checkout("1", ANN)) == 201
    assert ask(triad, checkout("2", BOB, 2)) == 201
    assert ask(triad, checkout("3", CARL, for_s=60.0)) == 201
    assert counts_of(triad) == (1, 2, 1, 1, 0)
    assert ask(triad, checkout("2", BOB, 2)) == 200
    assert ask(triad, Renew(ids=("1", "2"))) == 200
    assert counts_of(triad) == (1, 2, 1, 1, 0)
    assert ask(triad, Return(ids=("2", "3", "unknown"))) == 200
    assert counts_of(triad) == (1, 2, 1, 0, 2)
    assert ask(triad, checkout("4", BOB)) == 201
    assert counts_of(triad) == (1, 2, 1, 0, 1)
    triad.advance(3 * TTL_S)
    assert counts_of(triad) == (0, 0, 0, 0, 0)


def test_the_next_master_counts_the_table_that_it_received() -> None:
    """G2: and a triad that was reset counts nothing."""
    triad = new_triad()
    assert ask(triad, checkout("1", ANN, for_s=60.0)) == 201
    assert ask(triad, checkout("2", BOB, 2)) == 201
    assert ask(triad, Return(ids=("2",))) == 200
    triad.crash(PRIMARY)
    assert counts_of(triad) == (1, 2, 0, 1, 2)
    assert ask(triad, Return(ids=("1",))) == 200
    assert counts_of(triad) == (1, 2, 0, 0, 2)
    for role in Role:
        triad.wipe_disk(role)
    start(triad)
    assert counts_of(triad) == (0, 0, 0, 0, 0)


def test_another_options_file_is_counted_anew() -> None:
    """G7: a reread changes who is counted together."""
    triad = new_triad(b"MAX 9 RISK USER ann\nMAX 9 RISK HOST pc2\nMAX 9 RISK HOST pc3\n")
    assert ask(triad, checkout("1", ANN)) == 201
    assert ask(triad, checkout("2", BOB)) == 201
    assert counts_of(triad)[:3] == (1, 1, 0)
    other = read_options_file(b"MAX 9 RISK HOST pc*\nMAX 9 RISK USER bob*\n")
    triad._handle(PRIMARY, ReloadOptions(options=other))
    assert counts_of(triad)[:3] == (2, 1, 2)
    assert ask(triad, checkout("3", BOB)) == 201
    assert counts_of(triad)[:3] == (3, 2, 3)


def test_a_large_table_is_counted_in_steps_while_leases_are_renewed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """100,000 seats under twenty rules take seconds, and heartbeats must go on."""
    monkeypatch.setattr(seat_counts, "COUNT_BATCH_SIZE", 1)
    triad = new_triad()
    for number in range(7):
        assert ask(triad, checkout(str(number), CARL)) == 201
    triad.crash(PRIMARY)
    master = triad.advance_until_serving(5.0)
    node = triad.node(master)
    tokens = [
        triad.send_request(master, request) for request in (checkout("a", ANN), Renew(ids=("1",)))
    ]
    # Before it is counted.
    tokens.append(triad.send_request(master, Return(ids=("0",))))
    assert node._service is not None
    assert node._service.state.counts is not None
    assert not node._service.state.counts.is_complete
    triad.advance(0.01)
    assert [triad.responses[token].status for token in tokens] == [503, 200, 200]
    # One of them lingers.
    assert counts_of(triad) == (0, 0, 7, 0, 0)
    assert ask(triad, checkout("b", ANN)) == 201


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
    """The first scan of a table of 100,000 seats takes a tenth of a second."""
    triad = new_triad(options)
    assert ask(triad, checkout("1", ANN)) == 201
    service = triad.node(PRIMARY)._service
    assert service is not None
    assert (service.state.counts is not None) is expected


@pytest.mark.parametrize("seed", range(4))
def test_counts_are_those_of_a_scan_whatever_happens(seed: int) -> None:
    """Random requests, also from the queue, with leases that expire and masters that die."""
    rng, triad, granted = Random(seed), new_triad(), 0
    for number in range(80):
        holder = rng.choice((ANN, BOB, CARL))
        for_s = rng.choice((0.0, 0.0, 2.0))
        known = str(rng.randrange(number + 1))
        kind = rng.choice(("take", "take", "take", "again", "return", "wait", "kill"))
        if kind == "take":
            request = checkout(str(number), holder, rng.randint(1, 3), for_s=for_s, queue=not for_s)
            granted += ask(triad, request) == 201
        elif kind == "again":
            ask(triad, checkout(known, holder, queue=True))
        elif kind == "return":
            ask(triad, Return(ids=(known, str(number - 1))))
        elif kind == "wait":
            triad.advance(rng.random() * TTL_S)
        elif number % 4 == 0:
            master = triad.advance_until_serving(5.0)
            triad.crash(master)
            triad.advance_until_serving(5.0)
            triad.start(master)
            triad._handle(master, ReloadOptions(options=read_options_file(OPTIONS)))
            triad.advance(1.0)
        counts_of(triad)
    assert granted > 5
