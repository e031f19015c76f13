"""The examples in the docstrings of the licensing rules are true."""

import doctest
from dataclasses import replace

import pytest

from palclient.licenses.options import addresses, names
from palserver.licensing.allocation import seat_selector
from palserver.licensing.allocation.free_seats import FreeSeatCounter
from palserver.licensing.allocation.seat_selector import SeatSelector
from palserver.licensing.rules import pool_lines, reservations
from palserver.model.license_lines import PoolLicenseLine, all_spans
from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness


def licensed(*terms, **policy):
    return DispatcherHarness("\n".join(f"INCREMENT A acme {each}" for each in terms), **policy)


def holders(master):
    return {
        seat.index: seat.grant.id for seat in master.table.held_checkouts() if seat.feature == "A"
    }


def count_free(master, version):
    spans = all_spans(master.config.lines["A"])
    free_seats = FreeSeatCounter(master.table, master.service.state.groups, "A", spans, None)
    return free_seats.get_availability(
        Checkout(id="x", feature="A", version=version, count=1, holder={})
    ).free


@pytest.mark.parametrize("module", [addresses, names, reservations, seat_selector, pool_lines])
def test_the_doctests_run(module):
    tried = doctest.testmod(module)
    assert tried.failed == 0
    assert tried.attempted > 0


def test_two_holders_move_for_one_checkout():
    master = licensed("1.0 permanent 1", "2.0 permanent 1", "3.0 permanent 1")
    for name, version in ("gone", "1.0"), ("ann", "1.0"), ("bob", "2.0"):
        assert master.checkout(name, version=version) == 201
    master.checkin("gone")
    assert holders(master) == {1: "ann", 2: "bob"}
    assert master.checkout("new", version="3.0") == 201
    assert holders(master) == {0: "ann", 1: "bob", 2: "new"}


def test_a_holder_leaves_rival_orders_that_carry_their_limit():
    master = licensed("1.0 permanent 4")
    lines = (
        PoolLicenseLine(version="1.0", seats=2, overlap_group="A"),
        PoolLicenseLine(version="1.0", seats=1),
        PoolLicenseLine(version="2.0", seats=1, overlap_group="A", overlap_rank=1),
    )
    master.service.reconfigure(replace(master.config, lines={"A": lines}), None)
    assert master.checkout("ann") == 201
    assert master.checkout("bob") == 201
    assert holders(master) == {0: "ann", 1: "bob"}
    assert master.checkout("new", version="2.0") == 201
    assert holders(master) == {1: "bob", 2: "ann", 3: "new"}


@pytest.mark.parametrize("kept, order", [(0, [0, 1, 2]), (1, [0, 2, 1])])
def test_a_seat_that_is_kept_for_a_reservation_comes_last(kept, order):
    master = licensed("2.0 permanent 2 sort=1", "1.0 permanent 1")
    spans, state = all_spans(master.config.lines["A"]), master.service.state
    pool = {"feature": "A", "lines": master.config.lines, "licensed": spans, "eligible": spans}
    choice = SeatSelector(table=master.table, groups=state.groups, holder={}, **pool)
    assert list(choice.iter_free_seats(kept)) == order


def test_a_lease_of_an_old_version_leaves_the_new_seat_free_but_a_loan_does_not():
    master = licensed("1.0 permanent 5", "2.0 permanent 2 BORROW")
    master.checkout("many", version="1.0", count=5)
    assert master.checkout("old", version="1.0") == 201
    assert master.checkout("new", version="2.0") == 201
    master.checkin("many")
    assert count_free(master, "2.0") == 1
    master.checkin("old", "new")
    assert master.checkout("loans", version="1.0", count=2, for_s=60) == 201
    assert count_free(master, "2.0") == 0
    assert count_free(master, "1.0") == 5


def test_only_the_leases_beyond_the_remaining_line_end():
    master = licensed("1.0 1-jan-2030 5", "1.0 permanent 3", ttl_s=9 * DAY_S, grace_s=DAY_S)
    assert [master.checkout(name) for name in "abcd"] == [201] * 4
    master.advance(3 * DAY_S)
    assert master.renew(*"abcd") == ["b", "c", "d"]


@pytest.mark.parametrize("step, answer", [(1, 201), (-1, "over-max")])
def test_a_max_for_one_user_counts_only_above_the_max_for_all(step, answer):
    options = "\n".join(["MAX 5 A USER ann", "MAX 2 A USER ALL_USERS"][::step])
    assert licensed("1.0 permanent 9", options=options).checkout("a", count=5) == answer


@pytest.mark.parametrize("shares_suite, of_suite", [(False, 0), (True, 1)])
def test_the_way_with_the_fewest_further_seats_is_taken(shares_suite, of_suite):
    master = DispatcherHarness(
        'PACKAGE S acme 1 COMPONENTS="A B" OPTIONS=SUITE\n'
        "FEATURE S acme 1 permanent 5 SUITE_DUP_GROUP=U sort=1\nFEATURE A acme 1 permanent 5"
    )
    if shares_suite:
        assert master.checkout("b", feature="B") == 201
    assert master.checkout("a") == 201
    assert bool(master.table.first_seat("suite:a")) == bool(of_suite)
