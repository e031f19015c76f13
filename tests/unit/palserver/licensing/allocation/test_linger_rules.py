"""LINGER yields to a queue, and the owner of a lingering seat can always reclaim it."""

import pytest

from tests.support.simulated.dispatcher import DispatcherHarness
from tests.support.simulated.pools import pool_lines, suite_lines

LINGER = "LINGER A 3600\n"


def make_full_pool(options=LINGER, lines=None):
    """Ann and Bob hold the two seats of A."""
    master = DispatcherHarness(lines or pool_lines("1 permanent 2"), options)
    assert master.checkout("ann", "ann") == 201
    assert master.checkout("bob", "bob") == 201
    return master


def poll(master, user, **fields):
    return master.checkout(f"{user}-waits", user, queue=True, **fields)


@pytest.mark.parametrize("has_failover", [False, True])
def test_waiter_gets_checked_in_seat(has_failover):
    master = make_full_pool()
    assert poll(master, "cy") == 202
    if has_failover:
        master.restart()
    master.checkin("ann")
    assert master.checkout("again", "ann") == "seats-taken"
    assert poll(master, "cy") == 201


def test_owner_reclaims_lingering_seat_once_while_others_wait():
    master = make_full_pool()
    master.checkin("ann")
    assert poll(master, "cy") == 202
    assert master.checkout("again", "ann") == 201
    master.checkin("again")
    assert poll(master, "cy") == 201


def test_later_jobs_of_owner_do_not_pass_its_queued_one():
    master = make_full_pool()
    assert poll(master, "ann") == 202
    master.checkin("ann")
    assert master.checkout("again", "ann") == "seats-taken"
    assert poll(master, "ann") == 201


def test_owner_does_not_pass_queue_for_more_seats_than_linger():
    master = make_full_pool()
    master.checkin("ann")
    assert poll(master, "cy") == 202
    master.checkin("bob")
    assert master.checkout("both", "ann", count=2) == "seats-taken"
    assert poll(master, "cy") == 201


@pytest.mark.parametrize(
    "rule, waiter",
    [
        ("MAX 1 A USER bob", "bob"),
        ("MAX 1 A USER ALL_USERS", "bob"),
        ("GROUP team bob cy\nMAX 1 A GROUP team", "cy"),
        ("RESERVE 1 A USER ann\nRESERVE 1 A USER bob", "cy"),
    ],
)
def test_seat_lingers_if_no_waiter_could_take_it(rule, waiter):
    master = make_full_pool(LINGER + rule)
    assert poll(master, waiter) == 202
    master.checkin("ann")
    assert master.seats_in_use() == {"A": 2}
    assert master.checkout("again", "ann") == 201


def test_waiter_gets_seat_if_checkin_frees_its_quota():
    master = make_full_pool(LINGER + "GROUP team ann cy\nMAX 1 A GROUP team")
    assert poll(master, "cy") == 202
    master.checkin("ann")
    assert poll(master, "cy") == 201


def test_waiter_behind_one_whom_max_refuses_gets_seat():
    master = make_full_pool(LINGER + "MAX 1 A USER bob")
    assert poll(master, "bob") == 202
    assert poll(master, "cy") == 202
    master.checkin("ann")
    assert poll(master, "cy") == 201


def test_seat_lingers_if_its_checkin_also_cancels_only_waiter():
    master = make_full_pool()
    assert poll(master, "cy") == 202
    master.checkin("ann", "cy-waits")
    assert master.seats_in_use() == {"A": 2}


def test_seat_lingers_while_others_wait_for_another_feature():
    lines = pool_lines("1 permanent 2") + pool_lines("1 permanent 1", feature="B")
    master = make_full_pool(lines=lines)
    assert master.checkout("other", "bob", "B") == 201
    assert poll(master, "cy", feature="B") == 202
    master.checkin("ann")
    assert master.seats_in_use() == {"A": 2, "B": 1}


def test_suite_seat_goes_to_waiter_for_another_component():
    master = make_full_pool("LINGER S 3600", suite_lines("1 permanent 2"))
    assert poll(master, "cy", feature="B") == 202
    master.checkin("ann")
    assert poll(master, "cy", feature="B") == 201


def test_component_lingers_if_max_of_suite_refuses_waiter():
    master = make_full_pool(LINGER + "MAX 1 S USER bob", suite_lines("1 permanent 2"))
    assert poll(master, "bob") == 202
    master.checkin("ann")
    assert master.seats_in_use()["A"] == 2


@pytest.mark.parametrize("lingers, awaited", [("A", "A"), ("S", "A"), ("S", "B")])
def test_owner_reclaims_seat_of_suite_or_component_while_others_wait(lingers, awaited):
    master = make_full_pool(f"LINGER {lingers} 3600", suite_lines("1 permanent 2"))
    master.checkin("ann")
    assert poll(master, "cy", feature=awaited) == 202
    assert master.checkout("again", "ann") == 201
    master.checkin("again")
    assert poll(master, "cy", feature=awaited) == 201


def test_lingering_component_gives_no_claim_to_suite_seat_that_others_can_use():
    master = make_full_pool(lines=suite_lines("1 permanent 2"))
    assert poll(master, "cy", feature="B") == 202
    master.checkin("ann")
    assert master.checkout("again", "ann") == "seats-taken"
    assert poll(master, "cy", feature="B") == 201
