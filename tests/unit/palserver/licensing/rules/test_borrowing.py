"""Who may borrow seats, for how long, and how the servers keep them (B1, B4, B6)."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

import pytest

from fakeserver.model.events import Answer, ReloadOptions
from palclient.licenses.options.reader import read_options_file
from palserver.model.license_lines import PoolLicenseLine
from palserver.model.requests import Checkout, Renew, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import with_drift_margin_s
from tests.support.simulated.fake_triad import (
    PRIMARY,
    SECONDARY,
    TERTIARY,
    TTL_S,
    InMemoryTriad,
)

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S

# FLEXnet's error codes.
SEATS_TAKEN = -4
EXCLUDED = -38
NOT_INCLUDED = -39
LEASE_UNKNOWN = -41
NOT_BORROWABLE = -117


class TriadBorrowClient:
    """A client of its own simulated triad, which has two seats of RISK."""

    def __init__(
        self, *, lines: tuple[PoolLicenseLine, ...] = (), grants: str = "replicated"
    ) -> None:
        """Start a triad with two seats of RISK, and wait until it has a master.

        ``lines`` are the feature's license lines, and ``grants`` is the replication mode.
        """
        self.triad = InMemoryTriad(features={"RISK": 2})
        for host in self.triad.hosts.values():
            licensed = {"RISK": lines} if lines else {}
            host.config = replace(host.config, lines=licensed, grants=grants)
        self.triad.start(*Role)
        self.triad.advance_until_serving(0.1)
        self.triad.advance(0.5)

    def request(self, request: Checkout | Renew | Return | Usage) -> Answer:
        """Send a request to the master, and return its response."""
        master = self.triad.master()
        assert master is not None
        token = self.triad.send_request(master, request)
        self.triad.advance(0.005)
        return self.triad.responses[token]

    def borrow(self, checkout_id: str, for_s: float = HOUR_S, user: str = "ann") -> Answer:
        """Request to borrow one seat for ``for_s`` seconds."""
        holder = {"user": user, "host": "pc"}
        return self.request(
            Checkout(
                id=checkout_id, feature="RISK", version="0", count=1, holder=holder, for_s=for_s
            )
        )

    def checkout(self, checkout_id: str) -> int:
        """Request a lease for the user eve, and return the HTTP status."""
        holder = {"user": "eve", "host": "pc"}
        return self.request(
            Checkout(id=checkout_id, feature="RISK", version="0", count=1, holder=holder)
        ).status

    def reload_options(self, *lines: str) -> None:
        """Apply an options file with these lines on all nodes."""
        options = read_options_file("\n".join(lines).encode())
        assert not options.problems
        for role in Role:
            self.triad._handle(role, ReloadOptions(options=options))


def borrow_period_s(response: Answer) -> float:
    """Assert that a borrow request was granted, and return its period in seconds."""
    assert response.status == 201, response.body
    until, since = (
        datetime.fromisoformat(str(response.body[field]))
        for field in ("borrowed_until", "granted_at")
    )
    return (until - since).total_seconds()


def test_borrowed_seat_is_held_without_renewal_until_expiry() -> None:
    """One of two seats is borrowed for 100 s. It stays taken, while unrenewed leases expire."""
    client = TriadBorrowClient()
    assert borrow_period_s(client.borrow("a", for_s=100)) == 100
    assert client.checkout("b") == 201

    client.triad.advance(50)
    # Lease "b" has expired, so exactly one seat is free.
    assert client.checkout("c") == 201
    assert client.checkout("d") == 409

    # The server keeps the seat for one more TTL, in case the borrower's clock is behind.
    client.triad.advance(50 + with_drift_margin_s(TTL_S))
    assert client.checkout("e") == 201
    assert client.checkout("f") == 201


def test_borrowed_seat_survives_disk_loss_and_restart() -> None:
    client = TriadBorrowClient()
    triad = client.triad
    original_grant = client.borrow("a").body
    triad.wipe_disk(PRIMARY)
    triad.advance_until_serving(5)
    triad.advance(3 * TTL_S)
    retry = client.borrow("a")
    assert retry.status == 200
    assert retry.body["borrowed_until"] == original_grant["borrowed_until"]

    triad.crash(SECONDARY)
    triad.crash(TERTIARY)
    triad.start(SECONDARY, TERTIARY)
    triad.advance_until_serving(10)
    triad.advance(3 * TTL_S)

    # One of the two seats is still borrowed.
    assert client.checkout("b") == 201
    assert client.checkout("c") == 409


def test_borrowed_seat_can_be_checked_in_but_not_renewed() -> None:
    client = TriadBorrowClient()
    client.borrow("a")
    results = client.request(Renew(ids=("a",))).body["results"]
    assert isinstance(results, dict)
    assert results["a"]["code"] == LEASE_UNKNOWN
    assert client.request(Return(ids=("a",))).body["results"] == {"a": True}

    # Both seats are free again, and the ID cannot be reused.
    assert client.checkout("b") == 201
    assert client.checkout("c") == 201
    assert client.borrow("a").status == 410


def test_borrow_request_with_id_of_active_lease_is_rejected() -> None:
    client = TriadBorrowClient()
    assert client.checkout("a") == 201
    assert client.borrow("a", user="eve").status == 422


@pytest.mark.parametrize(
    "option, error_code",
    [
        ("EXCLUDE_BORROW RISK USER ann", EXCLUDED),
        ("INCLUDE_BORROW RISK USER bob", NOT_INCLUDED),
        ("BORROW_LOWWATER RISK 2", NOT_BORROWABLE),
        ("MAX_BORROW_HOURS RISK 0", NOT_BORROWABLE),
        ("EXCLUDE RISK USER ann", EXCLUDED),
    ],
)
def test_options_rule_denies_borrow_but_not_other_users_lease(option: str, error_code: int) -> None:
    client = TriadBorrowClient()
    client.reload_options(option)
    assert client.borrow("a").body["code"] == error_code
    assert client.checkout("b") == 201


def test_borrow_lowwater_keeps_last_seat_for_leases() -> None:
    """The pool has two seats."""
    client = TriadBorrowClient()
    client.reload_options("BORROW_LOWWATER RISK 1")
    assert client.borrow("a").status == 201
    assert client.borrow("b").body["code"] == NOT_BORROWABLE
    assert client.checkout("c") == 201


def test_borrow_period_is_capped_by_default_and_max_borrow_hours() -> None:
    client = TriadBorrowClient()
    assert borrow_period_s(client.borrow("a", for_s=30 * DAY_S)) == 7 * DAY_S
    client.request(Return(ids=("a",)))
    client.reload_options("MAX_BORROW_HOURS RISK 5")
    assert borrow_period_s(client.borrow("b", for_s=DAY_S)) == 5 * HOUR_S


def test_borrow_period_is_capped_by_license_limit_and_expiry() -> None:
    line = PoolLicenseLine(version="9", seats=2, max_borrow_s=2 * HOUR_S)
    assert borrow_period_s(TriadBorrowClient(lines=(line,)).borrow("a", DAY_S)) == 2 * HOUR_S
    # The simulated wall clock is already past 1000 s.
    expiring_line = PoolLicenseLine(version="9", seats=2, max_borrow_s=DAY_S, until_s=2000.0)
    assert borrow_period_s(TriadBorrowClient(lines=(expiring_line,)).borrow("a", DAY_S)) < 1000


def test_only_seats_of_borrowable_lines_can_be_borrowed() -> None:

    plain_line = PoolLicenseLine(version="9", seats=1)
    assert (
        TriadBorrowClient(lines=(plain_line, plain_line)).borrow("a").body["code"] == NOT_BORROWABLE
    )
    client = TriadBorrowClient(
        lines=(plain_line, PoolLicenseLine(version="9", seats=1, max_borrow_s=DAY_S))
    )
    assert client.borrow("a").status == 201
    assert client.borrow("b").body["code"] == SEATS_TAKEN


def test_borrowing_is_denied_when_grants_are_not_replicated() -> None:
    """In "flexnet" mode a new master starts empty, so it would grant the borrowed seat again."""
    assert TriadBorrowClient(grants="flexnet").borrow("a").body["code"] == NOT_BORROWABLE


def test_usage_lists_borrowed_seat_as_lingering() -> None:
    """As in FLEXnet's lmstat, it is in use but not among the holders, and shows its time left."""
    client = TriadBorrowClient()
    client.borrow("a", for_s=100)
    pools = client.request(Usage(shows_ids=False)).body["features"]
    assert isinstance(pools, list)

    (seat,) = pools[0]["lingering"]
    assert pools[0]["in_use"] == 1
    assert pools[0]["holders"] == []
    assert seat["holder"]["user"] == "ann"
    assert 99 < seat["linger_s"] < seat["linger_total_s"] == 100
    assert seat["id"].startswith("seat-")
