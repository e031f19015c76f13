"""Borrowed seats at the servers (B1, B4, B6): who may borrow, until when, and what is kept."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

import pytest

from fakeserver.model.events import Answer, ReloadOptions
from palclient.licenses.file.reader import read_license_file
from palclient.licenses.options.reader import read_options_file
from palserver.licensing.rules.pool_lines import build_pool_lines
from palserver.model.license_lines import PoolLicenseLine
from palserver.model.requests import Checkout, Renew, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import with_drift_margin_s
from tests.support.simulated.fake_triad import (
    PRIMARY,
    SECONDARY,
    TERTIARY,
    TTL_S,
    SimulatedFakeTriad,
)

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S


class Borrowers:
    """A virtual triad with a pool of two seats, and those who borrow from it."""

    def __init__(
        self, *, lines: tuple[PoolLicenseLine, ...] = (), grants: str = "replicated"
    ) -> None:
        self.triad = SimulatedFakeTriad(features={"RISK": 2})
        for host in self.triad.hosts.values():
            licensed = {"RISK": lines} if lines else {}
            host.config = replace(host.config, lines=licensed, grants=grants)
        self.triad.start(*Role)
        self.triad.advance_until_serving(0.1)
        self.triad.advance(0.5)

    def ask(self, request: Checkout | Renew | Return | Usage) -> Answer:
        """Send a request to the master, and wait for the answer."""
        master = self.triad.master()
        assert master is not None
        token = self.triad.send_request(master, request)
        self.triad.advance(0.005)
        return self.triad.responses[token]

    def borrow(self, name: str, for_s: float = HOUR_S, user: str = "ann") -> Answer:
        """Borrow a seat under an id."""
        holder = {"user": user, "host": "pc"}
        return self.ask(
            Checkout(id=name, feature="RISK", version="0", count=1, holder=holder, for_s=for_s)
        )

    def take(self, name: str) -> int:
        """Return the status of a checkout."""
        holder = {"user": "eve", "host": "pc"}
        return self.ask(
            Checkout(id=name, feature="RISK", version="0", count=1, holder=holder)
        ).status

    def reload(self, *lines: str) -> None:
        """Let all nodes apply an options file."""
        options = read_options_file("\n".join(lines).encode())
        assert not options.problems
        for role in Role:
            self.triad._handle(role, ReloadOptions(options=options))


def borrowed_s(answer: Answer) -> float:
    """Return for how long the seat was borrowed."""
    assert answer.status == 201, answer.body
    until, since = (
        datetime.fromisoformat(str(answer.body[name])) for name in ("borrowed_until", "granted_at")
    )
    return (until - since).total_seconds()


def test_a_borrowed_seat_needs_no_renewal_and_comes_back_at_its_end() -> None:
    """B1: it leaves the pool until the instant that the server chose."""
    borrowers = Borrowers()
    assert borrowed_s(borrowers.borrow("a", 100)) == 100
    assert borrowers.take("b") == 201
    borrowers.triad.advance(50)
    assert [borrowers.take("c"), borrowers.take("d")] == [201, 409]
    # One ttl for clocks that differ.
    borrowers.triad.advance(50 + with_drift_margin_s(TTL_S))
    assert [borrowers.take("e"), borrowers.take("f")] == [201, 201]


def test_a_borrowed_seat_survives_failovers_and_restarts() -> None:
    """B1, B6: also the loss of the master with its disk."""
    borrowers = Borrowers()
    triad = borrowers.triad
    first = borrowers.borrow("a").body
    triad.wipe_disk(PRIMARY)
    triad.advance_until_serving(5)
    triad.advance(3 * TTL_S)
    again = borrowers.borrow("a")
    assert again.status == 200
    assert again.body["borrowed_until"] == first["borrowed_until"]
    triad.crash(SECONDARY)
    triad.crash(TERTIARY)
    triad.start(SECONDARY, TERTIARY)
    triad.advance_until_serving(10)
    triad.advance(3 * TTL_S)
    assert [borrowers.take("b"), borrowers.take("c")] == [201, 409]


def test_a_borrowed_seat_can_be_returned_early_but_not_renewed() -> None:
    """B3."""
    borrowers = Borrowers()
    borrowers.borrow("a")
    results = borrowers.ask(Renew(ids=("a",))).body["results"]
    assert isinstance(results, dict)
    assert results["a"]["code"] == -41
    assert borrowers.ask(Return(ids=("a",))).body["results"] == {"a": True}
    assert [borrowers.take("b"), borrowers.take("c")] == [201, 201]
    assert borrowers.borrow("a").status == 410


def test_a_lease_and_a_borrowed_seat_do_not_turn_into_each_other() -> None:
    """G3: one id is one request."""
    borrowers = Borrowers()
    assert borrowers.take("a") == 201
    assert borrowers.borrow("a", user="eve").status == 422


@pytest.mark.parametrize(
    "option, code",
    [
        ("EXCLUDE_BORROW RISK USER ann", -38),
        ("INCLUDE_BORROW RISK USER bob", -39),
        ("BORROW_LOWWATER RISK 2", -117),
        ("MAX_BORROW_HOURS RISK 0", -117),
        ("EXCLUDE RISK USER ann", -38),
    ],
)
def test_the_options_file_says_who_may_borrow(option: str, code: int) -> None:
    """B4: with FLEXnet's numbers."""
    borrowers = Borrowers()
    borrowers.reload(option)
    assert borrowers.borrow("a").body["code"] == code
    assert borrowers.take("b") == 201


def test_the_lowwater_mark_counts_borrowed_seats_only() -> None:
    """B4: BORROW_LOWWATER."""
    borrowers = Borrowers()
    borrowers.reload("BORROW_LOWWATER RISK 1")
    assert borrowers.borrow("a").status == 201
    assert borrowers.borrow("b").body["code"] == -117
    assert borrowers.take("c") == 201


def test_the_shortest_time_counts() -> None:
    """B1: what was asked, BORROW, MAX_BORROW_HOURS, and the end of the license."""
    borrowers = Borrowers()
    assert borrowed_s(borrowers.borrow("a", 30 * DAY_S)) == 7 * DAY_S
    borrowers.ask(Return(ids=("a",)))
    borrowers.reload("MAX_BORROW_HOURS RISK 5")
    assert borrowed_s(borrowers.borrow("b", DAY_S)) == 5 * HOUR_S
    line = PoolLicenseLine(version="9", seats=2, max_borrow_s=2 * HOUR_S)
    assert borrowed_s(Borrowers(lines=(line,)).borrow("a", DAY_S)) == 2 * HOUR_S
    ending = PoolLicenseLine(version="9", seats=2, max_borrow_s=DAY_S, until_s=2000.0)
    assert borrowed_s(Borrowers(lines=(ending,)).borrow("a", DAY_S)) < 1000


def test_only_the_seats_of_lines_with_borrow_can_be_borrowed() -> None:
    """B1: the keyword BORROW."""
    plain = PoolLicenseLine(version="9", seats=1)
    assert Borrowers(lines=(plain, plain)).borrow("a").body["code"] == -117
    borrowers = Borrowers(lines=(plain, PoolLicenseLine(version="9", seats=1, max_borrow_s=DAY_S)))
    assert borrowers.borrow("a").status == 201
    assert borrowers.borrow("b").body["code"] == -4


def test_servers_that_forget_their_seats_lend_none() -> None:
    """G5: the next master would grant the seat again."""
    assert Borrowers(grants="flexnet").borrow("a").body["code"] == -117


def test_usage_shows_a_borrowed_seat_as_lingering() -> None:
    """B4: as lmstat does."""
    borrowers = Borrowers()
    borrowers.borrow("a", 100)
    pools = borrowers.ask(Usage(shows_ids=False)).body["features"]
    assert isinstance(pools, list)
    (seat,) = pools[0]["lingering"]
    assert pools[0]["in_use"] == 1
    assert pools[0]["holders"] == []
    assert seat["holder"]["user"] == "ann"
    assert 99 < seat["linger_s"] < seat["linger_total_s"] == 100
    assert seat["id"].startswith("seat-")


def test_borrow_is_read_from_the_license_file() -> None:
    """B1: ``BORROW`` alone is a week."""
    text = (
        "SERVER a ANY 1\nSERVER b ANY 2\nSERVER c ANY 3\nVENDOR v\nFEATURE A v 1 permanent 1\n"
        "FEATURE B v 1 permanent 1 BORROW\nFEATURE C v 1 permanent 1 BORROW=3\n"
    )
    lines = build_pool_lines(read_license_file(text.encode()))
    assert [lines[name][0].max_borrow_s for name in "ABC"] == [0, 7 * DAY_S, 3 * HOUR_S]
    wrong = read_license_file(text.replace("BORROW=3", "BORROW=long").encode())
    assert [problem.message for problem in wrong.errors] == [
        "BORROW must be a number of hours, got long."
    ]
