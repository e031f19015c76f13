"""What a lease table keeps or resets between operations, without its background flows."""

from contextlib import nullcontext
from dataclasses import replace
from math import inf
from random import Random
from unittest.mock import Mock

import pytest

from palclient import Grant, PalError
from palclient.core.leases.lease_table import LeaseRecord, LeaseTable
from tests.support.simulated.scripted_triad import grant_body, make_checkout_request

IDLE_TIMEOUT_S = 10.0
BORROW_PERIOD_S = 3600.0


def make_record(lease_id, ttl_s=180.0):
    """Return a lease that was granted at time 0."""
    body = grant_body(lease_id, ttl_s=ttl_s)
    grant = Grant(**body, node="1@lic1", role=None, cluster="one", term=7, idle_s=IDLE_TIMEOUT_S)
    return LeaseRecord(grant, make_checkout_request(lease_id=lease_id), sent_at=0.0, reacquire=True)


@pytest.fixture
def table():
    return LeaseTable(nullcontext(), Random(0).random, emit=Mock(), wake=Mock())


@pytest.fixture
def record(table):
    """The table's only lease, with the ID "a"."""
    record = make_record("a")
    table.add(record)
    return record


def release_as_idle(table, record):
    """Let the lease's idle timeout expire, so that the table releases its seat."""
    record.touched_at = 0.0
    table.update_states(IDLE_TIMEOUT_S)


def deny_claim(table, record):
    """Record that the lease's request to get its seat back was denied, as the pool is full."""
    error = PalError("All seats are taken.")
    table.on_claim_failed(
        record, error.message, now=20.0, is_final=False, denial="seats-taken", error=error
    )


def switch_to_server_seat(table, record):
    """Detach the lease from its current seat, and give it a new grant from the server."""
    table.detach(record, now=30.0, keep_id=True)
    table.attach(record, record.grant, sent_at=30.0)


def switch_to_borrowed_seat(table, record):
    """Move the lease to a borrowed seat that expires at ``BORROW_PERIOD_S``."""
    grant = replace(record.grant, ttl_s=BORROW_PERIOD_S, borrowed_until="2030-01-02T00:00:00Z")
    table.switch_to_borrowed(Mock(record=record), grant, expires_at=BORROW_PERIOD_S)


@pytest.mark.usefixtures("record")
def test_shortest_ttl_is_kept_until_its_lease_is_removed(table):
    table.add(make_record("short", ttl_s=6.0))
    table.add(make_record("medium", ttl_s=60.0))
    assert table.ttl_s == 6.0

    table.remove("short")
    # This call recomputes the shortest TTL.
    table.next_renewal_at()
    assert table.ttl_s == 60.0


def test_each_checkin_is_marked_as_idle_until_confirmed(table, record):
    """``idle_ids`` lists the seats released for idleness whose check-in is still unconfirmed."""
    second_record = make_record("b")
    table.add(second_record)
    release_as_idle(table, record)
    release_as_idle(table, second_record)
    assert table.idle_ids == {"a", "b"}

    table.confirm_checkins(frozenset({"a"}))
    # Building the next batch removes the confirmed IDs.
    table.next_checkin_batch(now=IDLE_TIMEOUT_S)
    assert table.idle_ids == {"b"}


@pytest.mark.parametrize("recover", [switch_to_server_seat, switch_to_borrowed_seat])
def test_recovered_lease_forgets_earlier_loss(table, record, recover):
    release_as_idle(table, record)
    deny_claim(table, record)

    recover(table, record)

    assert record.error is None
    assert record.denial == ""
    assert record.lost_reason == ""
    assert not record.joins_queue


def test_suspended_lease_keeps_its_claim_time_after_earlier_idle_release(table, record):
    """State left from an idle release must not make a later seat request (claim) due early."""
    # The lease loses its seat for being idle, and gets one again.
    release_as_idle(table, record)
    table.confirm_checkins(frozenset({"a"}))
    switch_to_server_seat(table, record)

    table.suspend(record, claim_at=100.0)

    assert table.next_claim() == (100.0, record)


def test_switch_to_borrowed_seat_checks_in_pending_claim(table, record):
    """A pending request for a server seat (a claim) may succeed, so it needs a check-in."""
    # The lease loses its seat, and requests it again.
    table.suspend(record, claim_at=0.0)
    table.begin_claim(record)

    switch_to_borrowed_seat(table, record)

    assert list(table.pending_checkins) == ["a"]
    assert not record.claim_pending


def test_withdrawing_claim_twice_queues_one_checkin(table, record):
    # The lease loses its seat, and its request to get it back (a claim) is denied.
    table.suspend(record, claim_at=0.0)
    table.begin_claim(record)
    deny_claim(table, record)

    table.withdraw_claim(record, now=21.0)
    table.withdraw_claim(record, now=22.0)

    assert list(table.pending_checkins) == ["a"]


def test_removed_lease_leaves_none_of_its_checkout_ids_behind(table, record):
    """The idle release and the withdrawal each give the lease a new checkout ID."""
    release_as_idle(table, record)
    table.begin_claim(record)
    table.withdraw_claim(record, now=20.0)

    table.remove("a")

    assert table._lease_ids == {}


def test_claim_now_skips_retry_delay_of_denied_lease(table, record):
    """A lease whose seat request (claim) was denied normally waits before it retries."""
    table.suspend(record, claim_at=0.0)
    deny_claim(table, record)
    table.claim_now()
    # A due time of -inf means immediately.
    assert table.next_claim() == (-inf, record)


def test_failed_claim_clears_stalled_flag(table, record):
    """A lease is stalled if it expired because the process was not running.

    Once a request to get its seat back (a claim) fails, that no longer explains the loss.
    """
    table.update_states(record.valid_until)  # It expires without ever having been overdue.
    assert table.is_stalled("a")

    table.on_claim_failed(record, "No master.", now=record.valid_until, is_final=False)
    assert not table.is_stalled("a")


def test_returning_borrowed_seat_restarts_idle_timer(table, record):
    record.touched_at = 0.0
    switch_to_borrowed_seat(table, record)
    table.switch_from_borrowed(record, "new-id", ttl_s=180.0, now=1000.0)
    assert record.idle_at == 1000.0 + IDLE_TIMEOUT_S


def test_unconfirmed_return_does_not_extend_lease_beyond_borrow_period(table, record):
    """A borrowed seat is returned 1 s before it expires. The new 180 s TTL must not apply yet."""
    switch_to_borrowed_seat(table, record)
    table.switch_from_borrowed(record, "new-id", ttl_s=180.0, now=BORROW_PERIOD_S - 1)
    assert record.valid_until == BORROW_PERIOD_S


def test_shortening_borrowed_lease_moves_its_claim_too(table, record):
    """If a borrowed seat expires earlier, the request for a server seat is due earlier too."""
    switch_to_borrowed_seat(table, record)
    claim_at, _ = table.next_claim()
    table.shorten(record, by_s=600.0)
    assert table.next_claim() == (claim_at - 600.0, record)


def test_stale_borrow_operation_does_not_affect_operation_on_new_seat(table, record):
    """A lease runs one borrow operation at a time. Beginning a second one returns False."""
    table.begin_borrow_operation(record, "first")
    # The lease moves to a new seat while "first" is still running.
    table.detach(record, now=1.0)
    table.attach(record, replace(record.grant, id="new-id"), sent_at=1.0)
    assert table.begin_borrow_operation(record, "second")

    # The late end of "first" must leave "second" registered.
    table.end_borrow_operation(record, "first")
    assert not table.begin_borrow_operation(record, "third")


def test_pending_claim_of_garbage_collected_local_lease_is_checked_in(table):
    """A node-locked lease was requesting a server seat, which may have been granted."""
    record = make_record("a")
    record.grant = replace(record.grant, is_local=True)
    table.add_offline_lease("a", Mock(record=record))
    table.begin_claim(record)

    table.on_garbage_collected("a")

    assert table.next_checkin_batch(now=1.0) == ("a",)
