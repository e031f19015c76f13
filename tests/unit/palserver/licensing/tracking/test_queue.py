"""Restoring the queues of waiting checkouts from the seat table."""

from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DispatcherHarness


def queued_ids(master):
    """Return the IDs of the checkouts that wait for feature A, first in line first."""
    master.request(Usage())
    return [entry["id"] for entry in master.last_response["features"][0]["queue"]]


def test_restart_restores_arrival_order_after_cancellation():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    for lease_id in ("holder", "canceled", "earlier"):
        master.checkout(lease_id, queue=True)
    master.checkin("canceled")
    master.checkout("later", queue=True)  # Reuses the canceled entry's record, which comes first.
    master.restart()
    assert queued_ids(master) == ["earlier", "later"]


def test_restart_does_not_restore_queue_entry_of_granted_checkout():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("holder")
    assert master.checkout("waiter", queue=True) == 202
    master.checkin("holder")
    assert master.checkout("waiter", queue=True) == 201
    master.restart()
    assert queued_ids(master) == []


def test_restart_does_not_restore_queue_entry_of_denied_checkout():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("holder")
    assert master.checkout("waiter", holder="bob", queue=True) == 202
    master.reread("FEATURE A acme 1 permanent 1", options="EXCLUDE A USER bob")
    assert master.checkout("waiter", holder="bob", queue=True) == "excluded"
    master.restart()
    assert queued_ids(master) == []


def test_address_quota_still_applies_to_queue_entry_after_restart():
    """The queued checkout is over its quota, so the free seat must not be held for it."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", options="MAX 1 A INTERNET 10.*")
    master.checkout("holder", address="10.0.0.1")
    assert master.checkout("waiter", address="10.0.0.2", queue=True) == 202
    master.restart()
    assert master.checkout("other", address="192.0.2.1") == 201


def test_queued_checkout_of_second_feature_can_be_canceled():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1\nFEATURE B acme 1 permanent 1")
    for feature in ("B", "A"):
        master.checkout(f"holds {feature}", feature=feature)
        assert master.checkout(f"awaits {feature}", feature=feature, queue=True) == 202
    master.checkin("awaits A")
    assert queued_ids(master) == []
