"""How many seats are granted, to whom, and under which line."""

from dataclasses import replace

import pytest

from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

TEN = "FEATURE A acme 1.0 permanent 10 BORROW"


def granted(master, who, **more):
    """Take as many seats as this holder can get."""
    return sum(master.checkout(f"{who}{n}", who, **more) == 201 for n in range(12))


@pytest.mark.parametrize("other", ["", "\nINCREMENT A acme 1 permanent 5"])
def test_after_a_license_shrinks_nothing_is_granted_until_use_is_below_it(other):
    """The two seats in use have numbers that the smaller line lacks."""
    master = DispatcherHarness("INCREMENT A acme 2 permanent 5" + other)
    assert granted(master, "ann", version="2") == 5
    master.checkin("ann0", "ann1", "ann2")
    master.reread("INCREMENT A acme 2 permanent 2" + other)
    assert granted(master, "bob", version="2") == 0
    master.restart()
    assert granted(master, "bob", version="2") == 0
    assert master.renew("ann3", "ann4") == ["ann3", "ann4"]
    master.checkin("ann3")
    assert granted(master, "bob", version="2") == 1


def test_seats_of_an_expired_line_count_against_its_successor():
    """A renewed license does not double the seats at midnight."""
    lines = "INCREMENT A acme 1 1-jan-2030 2\nINCREMENT A acme 1 permanent 3 START=2-jan-2030"
    master = DispatcherHarness(lines, ttl_s=9 * DAY_S)
    assert granted(master, "ann") == 2
    master.advance(DAY_S)
    assert granted(master, "bob") == 1


def test_a_new_license_adds_seats_and_features_at_once():
    """The new options count the seats that are held already."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1\nFEATURE OLD acme 1 permanent 1")
    assert granted(master, "ann") == granted(master, "old", feature="OLD") == 1
    master.reread(TEN + "\nFEATURE B acme 1 permanent 2", "MAX 3 A HOST pc")
    assert granted(master, "bob") == 2
    assert granted(master, "cy", feature="B") == 2
    assert master.seats_in_use() == {"A": 3, "B": 2, "OLD": 1}


@pytest.mark.parametrize(
    "options, extra", [("", 3), ("MAX_OVERDRAFT A 1", 1), ("MAX_OVERDRAFT A 0", 0)]
)
def test_overdraft_is_granted_but_not_lent(options, extra):
    """MAX_OVERDRAFT lowers it."""
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2 OVERDRAFT=3 BORROW", options)
    assert granted(master, "ann", for_s=60) == 2
    assert granted(master, "bob") == extra
    (pool,) = master.service.summarize_pools(0.0)
    assert pool["total"] == 2 + extra
    assert pool.get("overdraft", 0) == extra


@pytest.mark.parametrize(
    "options, seats",
    [
        ("MAX 2 A USER ALL_USERS", [2, 0, 2, 2]),
        ("MAX 3 A USER ann\nMAX 1 A USER ALL_USERS", [3, 0, 1, 1]),
        ("MAX 2 A USER ALL_USERS\nMAX 3 A USER ann\nMAX 1 A USER cy", [2, 0, 2, 1]),
        ("GROUP g ann bob\nGROUP h cy\nMAX 2 A GROUP ALL_GROUPS", [2, 0, 0, 2]),
        ("GROUP g ann\nGROUP h bob\nMAX 3 A GROUP g\nMAX 1 A GROUP ALL_GROUPS", [3, 0, 1, 6]),
    ],
)
def test_max_for_each_user_and_each_group(options, seats):
    """An earlier line for a name replaces the limit for all; a later one can only lower it."""
    master = DispatcherHarness(TEN, options)
    first = granted(master, "ann")
    master.restart()
    assert [first, *[granted(master, who) for who in ("ann@lab", "bob", "cy")]] == seats


def test_the_last_max_borrow_hours_counts():
    """Neither the lowest nor the highest."""
    master = DispatcherHarness(
        TEN, "MAX_BORROW_HOURS A 1\nMAX_BORROW_HOURS A 9\nMAX_BORROW_HOURS A 5"
    )
    master.checkout("1", for_s=DAY_S)
    assert master.last_response["borrowed_until"] == "2030-01-01T05:00:00.000Z"


@pytest.mark.parametrize(
    "licensed, covered, newer",
    [
        ("8.1", "8.10.0", "8.5.1"),
        ("8.0", "8.0.0", "8.0.1"),
        ("8.1.9", "8.05", "8.1.10"),
        ("8.1.1", "8", "8.2"),
    ],
)
def test_versions_have_one_order(licensed, covered, newer):
    """However many parts the two versions have."""
    master = DispatcherHarness(f"FEATURE A acme {licensed} permanent 2")
    assert master.checkout("1", version=covered) == 201
    assert master.checkout("2", version=newer) == "version-not-covered"


def test_rules_see_the_address_also_after_a_restart_and_reports_do_not():
    """A host name cannot pose as an address, and a holder may change its network."""
    master = DispatcherHarness(TEN, "INCLUDE A HOST 10.*\nMAX 1 A INTERNET 10.1.*")
    assert master.checkout("1", "eve@10.0.0.1", address="192.0.2.1") == "not-included"
    assert master.checkout("2", address="::ffff:10.1.0.1") == 201
    master.restart()
    assert master.checkout("3", "bob", address="10.1.0.2") == "over-max"
    assert master.checkout("2", address="10.2.0.1") == 200
    master.request(Usage())
    assert "10.1.0" not in str(master.last_response)


def test_a_grant_names_the_end_and_the_vendor_string_of_its_line():
    """A repeated request gets the same."""
    master = DispatcherHarness(
        'INCREMENT A acme 1 31-dec-2031 1 VENDOR_STRING="a b"\nINCREMENT A acme 1 permanent 1'
    )
    for name, terms in [("1", ("2031-12-31", "a b")), ("2", ("permanent", ""))] * 2:
        master.checkout(name)
        assert (
            master.last_response["license_expires"],
            master.last_response["vendor_string"],
        ) == terms


def test_a_waiting_checkout_that_is_denied_keeps_no_seat_from_others():
    master = DispatcherHarness("FEATURE A acme 1.0 permanent 2")
    assert master.checkout("1") == 201
    assert master.checkout("2", "bob", count=2, queue=True) == 202
    master.reread("FEATURE A acme 1.0 permanent 1")
    assert master.checkout("2", "bob", count=2, queue=True) == "too-many-asked"
    master.reread("FEATURE A acme 1.0 permanent 2")
    assert master.checkout("3", "eve") == 201


def test_a_held_seat_gets_the_terms_of_a_line_that_covers_it():
    """The new license gives the number of the seat to a line of an older version."""
    master = DispatcherHarness("INCREMENT A acme 2 31-dec-2031 1")
    master.checkout("1", version="2")
    master.reread("INCREMENT A acme 1 1-jan-2031 1\nINCREMENT A acme 2 31-dec-2031 1")
    assert master.checkout("1", version="2") == 200
    assert master.last_response["license_expires"] == "2031-12-31"


def test_after_a_restart_every_silent_lease_ends_also_beside_seats_of_a_suite():
    suite = 'PACKAGE S acme 1 COMPONENTS="A B" OPTIONS=SUITE\nINCREMENT S acme 1 permanent 3'
    master = DispatcherHarness(f"{suite}\nFEATURE Z acme 1 permanent 3")
    assert {master.checkout(f"{name}{n}", feature=name) for n in range(3) for name in "AZ"} == {201}
    master.restart()
    master.advance(300)
    assert set(master.seats_in_use().values()) == {0}


def test_while_the_store_is_far_behind_only_checkouts_of_one_seat_are_granted():
    master = DispatcherHarness(TEN)
    master.count_pending_records = lambda: 10**6
    assert [master.checkout("1", count=2), master.checkout("2")] == ["overloaded", 201]


def test_the_report_shows_the_valid_lines_of_a_pool_or_else_the_ended_ones():
    master = DispatcherHarness("INCREMENT A acme 2 1-jan-2030 1\nINCREMENT A acme 1 2-jan-2030 1")
    for shown in (("2", 2), ("1", 1), ("2", 0)):
        (pool,) = master.service.summarize_pools(master.now)
        assert (pool["version"], pool["total"], pool["vendor"]) == (*shown, "acme")
        master.advance(DAY_S)


def test_a_denial_names_the_first_day_of_a_line_that_has_not_started():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 START=17-feb-2030")
    assert master.checkout("1") == "not-started"
    assert "starts on 2030-02-17" in master.last_response["detail"]


def test_a_loan_lasts_until_its_end_by_a_clock_that_was_set_back():
    """The borrower's file is valid until then, so the seat must not be granted again."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 BORROW")
    master.checkout("1", for_s=7200)
    master.advance(3600)
    earlier = replace(master.config, wall_epoch_s=master.config.wall_epoch_s - 1800)
    master.service.reconfigure(earlier, None)
    master.advance(3600 + 900)
    assert master.checkout("2", "bob") == "seats-taken"
    master.advance(1800)
    assert master.checkout("3", "bob") == 201
