"""Checkouts that repeat an earlier request."""

from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import DispatcherHarness


def test_checkout_retry_restarts_lease_ttl():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1", ttl_s=120)
    master.checkout("a")
    master.advance(100)
    assert master.checkout("a") == 200
    master.advance(100)
    assert master.renew("a") == ["a"]


def test_repeated_poll_waits_until_queue_entry_is_stored():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("holder")
    poll = Checkout(id="queued", feature="A", version="1", count=1, holder={}, queue=True)
    queue_write = master.next_version.op
    assert master.request(poll) == 202
    assert master.service.handle_request(poll, waited_s=0.0, now=0.0).required_write == queue_write


def test_rejection_of_checked_in_id_waits_until_checkin_is_stored():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    checkin_write = master.next_version.op
    master.checkin("a")
    late_checkout = Checkout(id="a", feature="A", version="1", count=1, holder={})
    decision = master.service.handle_request(late_checkout, waited_s=0.0, now=0.0)
    assert decision.required_write == checkin_write
