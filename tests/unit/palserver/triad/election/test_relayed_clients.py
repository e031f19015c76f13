"""When relayed machines cause a warning, and when they count as stranded."""

import pytest

from palserver.model.requests import Renew
from palserver.triad.election.relayed_clients import RelayedClientTracker, RelayRecord

TTL_S = 120.0
FIVE = ["pc1", "pc2", "pc3", "pc4", "pc5"]


def relay(tracker, clients, now, *, lists_master=True, is_overload=False):
    """Relay a renewal for each client, whose lease ID is its name, and assess it a second later."""
    for client in clients:
        tracker.record_relay(
            RelayRecord(
                client, client, "lic2", now, lists_master, may_strand=True, is_overload=is_overload
            )
        )
    tracker.review(TTL_S, now + 1)


@pytest.fixture
def tracker():
    return RelayedClientTracker(0.0)


def test_warning_needs_two_distinct_requests_and_lasts_one_ttl(tracker, caplog):
    caplog.set_level("INFO", "palserver")
    relay(tracker, ["pc1", "pc1"], 0)  # Both standbys relay the same request.
    assert tracker.count == 0
    relay(tracker, ["pc1"], 40)
    assert tracker.count == 1
    assert caplog.text.count("pc1") == 1
    tracker.review(TTL_S, 41 + TTL_S)
    assert tracker.count == 0


def test_five_machines_are_stranded_shortly_after_each_request(tracker):
    relay(tracker, FIVE[:4], 0)
    assert tracker.stranded == []
    relay(tracker, FIVE[4:], 30)
    assert tracker.stranded == FIVE
    tracker.review(TTL_S, 60)
    assert tracker.stranded == []


def test_one_machine_is_stranded_once_master_is_idle(tracker):
    tracker.record_served(50)
    relay(tracker, ["pc1"], TTL_S)
    assert tracker.stranded == []
    relay(tracker, ["pc1"], 50 + TTL_S)
    assert tracker.stranded == ["pc1"]


def test_clients_that_list_one_server_only_cause_warning(tracker):
    relay(tracker, FIVE, 2 * TTL_S, lists_master=False)
    relay(tracker, FIVE, 2 * TTL_S + 40, lists_master=False)
    tracker.record_contact("pc1")  # Another application on that machine.
    tracker.review(TTL_S, 2 * TTL_S + 42)
    assert (tracker.count, tracker.stranded) == (5, [])


def test_machine_that_connects_again_no_longer_counts(tracker):
    relay(tracker, FIVE, 0)
    tracker.record_contact("pc1")
    tracker.review(TTL_S, 2)
    assert (tracker.count, tracker.stranded) == (4, [])


@pytest.mark.parametrize("direct_at, count", [(0, 5), (34, 0), (40.3, 0)])
def test_request_that_also_arrived_directly_does_not_count(tracker, direct_at, count):
    for client in FIVE:
        tracker.record_direct(Renew(ids=(client,)), direct_at)
    tracker.review(TTL_S, 39)
    relay(tracker, FIVE, 40)
    assert tracker.count == count


def test_clients_of_overloaded_master_count_only_after_retrying_it(tracker):
    relay(tracker, FIVE, 0, is_overload=True)
    relay(tracker, FIVE, 59)
    assert tracker.count == 0
    tracker.review(TTL_S, 100)
    relay(tracker, FIVE, 100)
    assert tracker.count == 5
