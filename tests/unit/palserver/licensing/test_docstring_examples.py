"""Check the examples given in the docstrings of the licensing code."""

import doctest
from dataclasses import replace

import pytest

from palclient.licenses.options import addresses, name_forms, names, networks
from palserver.licensing.allocation import seat_selector
from palserver.licensing.allocation.free_seats import FreeSeatCounter
from palserver.licensing.allocation.seat_selector import SeatSelector
from palserver.licensing.rules import pool_lines, reservations
from palserver.model.license_lines import PoolLicenseLine, all_spans
from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness


def make_master(*terms, **harness_options):
    """Return a master with a license line for each of ``terms``: "<version> <expiry> <seats>"."""
    return DispatcherHarness(
        "\n".join(f"INCREMENT A acme {line_terms}" for line_terms in terms), **harness_options
    )


def lease_ids_by_seat(master):
    return {
        seat.index: seat.grant.id for seat in master.table.held_checkouts() if seat.feature == "A"
    }


def count_free_seats(master, version):
    spans = all_spans(master.config.lines["A"])
    free_seats = FreeSeatCounter(master.table, master.service.state.groups, "A", spans, None)
    return free_seats.get_availability(
        Checkout(id="x", feature="A", version=version, count=1, holder={})
    ).free


@pytest.mark.parametrize(
    "module", [addresses, name_forms, names, networks, reservations, seat_selector, pool_lines]
)
def test_doctests_pass(module):
    results = doctest.testmod(module)
    assert results.failed == 0
    assert results.attempted > 0


def test_two_holders_are_relocated_to_free_highest_version_seat():
    """Seats 0, 1 and 2 are for versions 1.0, 2.0 and 3.0. Both leases move down to free seat 2."""
    master = make_master("1.0 permanent 1", "2.0 permanent 1", "3.0 permanent 1")
    for lease_id, version in ("gone", "1.0"), ("ann", "1.0"), ("bob", "2.0"):
        assert master.checkout(lease_id, holder="ann", version=version) == 201
    master.checkin("gone")
    assert lease_ids_by_seat(master) == {1: "ann", 2: "bob"}
    assert master.checkout("new", holder="ann", version="3.0") == 201
    assert lease_ids_by_seat(master) == {0: "ann", 1: "bob", 2: "new"}


def test_holder_is_relocated_out_of_full_overlapping_orders():
    """Seats 0, 1 and 3 belong to overlapping orders, which allow two checkouts in total.

    Only seat 3 covers 2.0. To grant it, the lease "ann" must move to the independent seat 2.
    """
    master = make_master("1.0 permanent 4")
    lines = (
        PoolLicenseLine(version="1.0", seats=2, overlap_group="A"),
        PoolLicenseLine(version="1.0", seats=1),
        PoolLicenseLine(version="2.0", seats=1, overlap_group="A", overlap_rank=1),
    )
    master.service.reconfigure(replace(master.config, lines={"A": lines}), None)
    assert master.checkout("ann", holder="ann") == 201
    assert master.checkout("bob", holder="ann") == 201
    assert lease_ids_by_seat(master) == {0: "ann", 1: "bob"}
    assert master.checkout("new", holder="ann", version="2.0") == 201
    assert lease_ids_by_seat(master) == {1: "bob", 2: "ann", 3: "new"}


@pytest.mark.parametrize("reserved, expected_order", [(0, [0, 1, 2]), (1, [0, 2, 1])])
def test_reserved_highest_version_seat_is_offered_last(reserved, expected_order):
    """Seats 0 and 1 are for version 2.0, and seat 2 is for 1.0."""
    master = make_master("2.0 permanent 2 sort=1", "1.0 permanent 1")
    spans = all_spans(master.config.lines["A"])
    state = master.service.state
    pool = {"feature": "A", "lines": master.config.lines, "licensed": spans, "eligible": spans}
    selector = SeatSelector(table=master.table, groups=state.groups, holder={}, **pool)
    assert list(selector.iter_free_seats(reserved)) == expected_order


def test_newer_seat_running_old_version_counts_as_free_unless_borrowed():
    """A 2.0 seat that runs 1.0 counts as free if its holder could move to a 1.0 seat.

    A borrower cannot move, because only the 2.0 line allows borrowing.
    """
    master = make_master("1.0 permanent 5", "2.0 permanent 2 BORROW")
    master.checkout("many", version="1.0", count=5)
    assert master.checkout("old", version="1.0") == 201
    assert master.checkout("new", version="2.0") == 201

    master.checkin("many")
    assert count_free_seats(master, "2.0") == 1

    master.checkin("old", "new")
    assert master.checkout("loans", version="1.0", count=2, for_s=60) == 201
    assert count_free_seats(master, "2.0") == 0
    assert count_free_seats(master, "1.0") == 5


def test_line_expiry_revokes_only_leases_beyond_remaining_seats():
    """Five of eight seats expire. After the grace period, three of the four leases still fit."""
    master = make_master("1.0 1-jan-2030 5", "1.0 permanent 3", ttl_s=9 * DAY_S, grace_s=DAY_S)
    assert master.checkout("a") == 201
    assert master.checkout("b") == 201
    assert master.checkout("c") == 201
    assert master.checkout("d") == 201

    master.advance(3 * DAY_S)
    assert master.renew(*"abcd") == ["b", "c", "d"]


@pytest.mark.parametrize("direction, expected", [(1, 201), (-1, "too-many-asked")])
def test_user_max_overrides_all_users_max_only_if_listed_first(direction, expected):
    options = "\n".join(["MAX 5 A USER ann", "MAX 2 A USER ALL_USERS"][::direction])
    assert make_master("1.0 permanent 9", options=options).checkout("a", count=5) == expected


@pytest.mark.parametrize("holds_suite_seat, expect_suite", [(False, 0), (True, 1)])
def test_checkout_uses_suite_only_if_that_costs_no_extra_seat(holds_suite_seat, expect_suite):
    """A is licensed alone and in suite S. A user who runs B already has a suite seat to share."""
    master = DispatcherHarness(
        'PACKAGE S acme 1 COMPONENTS="A B" OPTIONS=SUITE\n'
        "FEATURE S acme 1 permanent 5 SUITE_DUP_GROUP=U sort=1\nFEATURE A acme 1 permanent 5"
    )
    if holds_suite_seat:
        assert master.checkout("b", feature="B") == 201
    assert master.checkout("a") == 201
    assert bool(master.table.first_seat("suite:a")) == bool(expect_suite)
