"""Checking in several leases in one request."""

import pytest

from palserver.licensing.decision import MAX_PENDING_RECORDS
from palserver.model.requests import Return
from tests.support.simulated.dispatcher import DispatcherHarness


@pytest.mark.parametrize("lease_ids", [("older", "newer"), ("newer", "older")])
def test_repeated_checkin_waits_until_newest_checkin_is_stored(lease_ids):
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.checkin("older")
    newest_write = master.next_version.op
    master.checkin("newer")
    decision = master.service.handle_request(Return(ids=lease_ids), waited_s=0.0, now=0.0)
    assert decision.required_write == newest_write


def test_checkin_of_repeated_and_new_id_waits_for_its_own_write():
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.checkin("repeated")
    decision = master.service.handle_request(Return(ids=("repeated", "new")), waited_s=0.0, now=0.0)
    assert decision.required_write == master.next_version.op


def test_batch_checkin_stops_once_it_fills_write_backlog():
    master = DispatcherHarness("FEATURE A acme 1 permanent 4")
    master.checkout("a", count=2)
    master.checkout("b", count=2)
    master.count_pending_records = lambda: MAX_PENDING_RECORDS - 1
    assert master.request(Return(ids=("a", "b"))) == "overloaded"
    assert master.last_response["may_have_acted"] is True
    assert master.renew("a", "b") == ["b"]


def test_batch_checkin_logs_only_idle_leases_as_idle():
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.checkout("idle")
    master.checkout("active")
    master.request(Return(ids=("idle", "active"), idle=frozenset({"idle"})))
    assert [event.reason for event in master.usage_events if event.kind == "IN"] == ["IDLE", ""]
