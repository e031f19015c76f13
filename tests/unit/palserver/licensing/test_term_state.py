"""Scheduling and canceling the expiry of leases, including those that a new master inherits."""

from dataclasses import replace

import pytest

from palserver.model.timing import NEVER
from tests.support.simulated.dispatcher import DAY_S, START_S, DispatcherHarness
from tests.support.simulated.pools import make_pool


def test_inherited_leases_beyond_first_batch_also_expire(monkeypatch):
    monkeypatch.setattr("palserver.licensing.term_state.MAX_EXPIRY_CHECKS", 1)
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", ttl_s=120)
    for lease_id in "abc":
        master.checkout(lease_id)
    master.restart()
    master.advance(200)
    assert master.seats_in_use() == {"A": 0}


def test_renewal_after_restart_is_not_overwritten_by_expiry_scheduling(monkeypatch):
    """After a restart, the master schedules the expiry of stored leases in batches, here of one.

    A lease that is renewed before its batch is processed must keep its later expiry time.
    """
    monkeypatch.setattr("palserver.licensing.term_state.MAX_EXPIRY_CHECKS", 1)
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", ttl_s=120)
    master.checkout("a")
    master.checkout("b")
    master.restart()
    master.now += 100  # Unlike `advance`, this leaves the second batch unscheduled.
    master.renew("a", "b")
    master.advance(100)
    assert master.renew("a", "b") == ["a", "b"]


def test_checkin_cancels_timers_of_lease_and_queue_entry():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("holder")
    assert master.checkout("waiter", queue=True) == 202
    master.checkin("holder", "waiter")
    master.service.expire(master.now)
    assert master.service.state.next_expiry == NEVER


@pytest.mark.parametrize("seats_each, expired_count", [(1, 3), (6, 2)])
def test_expiry_batch_is_limited_by_leases_and_by_seats(monkeypatch, seats_each, expired_count):
    monkeypatch.setattr("palserver.licensing.service.EXPIRY_BATCH_SIZE", 3)
    monkeypatch.setattr("palserver.licensing.service.MAX_EXPIRY_CHECKS", 10)
    master = make_pool("1 permanent 99")
    for lease_id in "abcd":
        master.checkout(lease_id, count=seats_each)
    _, events = master.service.expire(now=DAY_S)
    assert len(events) == expired_count


def test_seat_borrowed_while_clock_was_ahead_is_held_for_only_one_period():
    master = make_pool("1 permanent 1 BORROW")
    master.service.reconfigure(replace(master.config, wall_epoch_s=START_S + 365 * DAY_S), None)
    assert master.checkout("a", for_s=DAY_S) == 201
    master.restart()  # With the correct time.
    master.advance(2 * DAY_S)
    assert master.seats_in_use() == {"A": 0}


def test_inheriting_shared_seat_does_not_renew_members_lease():
    master = make_pool("1 permanent 1 DUP_GROUP=U", ttl_s=120)
    master.checkout("owner")
    master.checkout("member")
    master.advance(100)
    master.checkin("owner")
    master.advance(100)
    assert master.seats_in_use() == {"A": 0}
