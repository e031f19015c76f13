"""Scheduling and canceling the expiry of leases, including those that a new master inherits."""

from palserver.model.timing import NEVER
from tests.support.simulated.dispatcher import DispatcherHarness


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
    assert master.service.next_expiry == NEVER
