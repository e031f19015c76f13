"""Which waits count as a shortage, also after a failover."""

from collections import Counter

import pytest

from palserver.history.denials import DenialAggregator
from palserver.model.requests import Checkout
from tests.support.simulated.dispatcher import DispatcherHarness

LINES = "FEATURE PRO acme 1.0 permanent 1 SIGN=A\nFEATURE STD acme 1.0 permanent 1 SIGN=A\n"


def make_full_server(options=""):
    server = DispatcherHarness(LINES, options)
    for feature in ("PRO", "STD"):
        assert server.checkout(f"held-{feature}", "bob", feature) == 201
    return server


def poll(server, *features, user="ann"):
    """Poll one checkout's place in the queue of each feature."""
    fields = {"queue": True, "is_tentative": True, "nonce": "n"}
    return [server.checkout(f"{user}-{feature}", user, feature, **fields) for feature in features]


def fail_over(server):
    server.restart()
    server.usage_events.clear()


def count_figures(server):
    """Return ``found_full`` and ``no_seat`` by feature, as a new master counts them."""
    _, counted = DenialAggregator().aggregate(server.usage_events, {"PRO", "STD"}, 0)
    found_full = Counter(entry.feature for entry in counted if entry.event_type == "FULL")
    return found_full, Counter(entry.feature for entry in counted if entry.no_seat)


def list_exit_reasons(server):
    return [event.reason for event in server.usage_events if event.kind == "DEQUEUED"]


@pytest.mark.parametrize("polled", [(), ("PRO",), ("PRO", "STD")])
@pytest.mark.parametrize("is_silent", [False, True])
def test_wait_that_ends_after_failover_is_unserved_once(polled, is_silent):
    server = make_full_server()
    poll(server, "PRO", "STD")
    fail_over(server)
    poll(server, *polled)
    if is_silent:
        server.advance(60)
    else:
        server.checkin("ann-PRO", "ann-STD")
    assert count_figures(server) == ({}, {"STD": 1})


def test_wait_behind_max_is_no_shortage_after_failover():
    server = make_full_server("MAX 1 STD USER bob\n")
    assert poll(server, "STD", user="bob") == [202]
    fail_over(server)
    server.checkin("bob-STD")
    assert count_figures(server) == ({}, {})


def test_wait_behind_max_becomes_shortage_if_pool_is_full_by_then():
    server = make_full_server("MAX 0 STD USER ann\n")
    poll(server, "STD")
    server.reread(LINES)
    poll(server, "STD")
    server.checkin("ann-STD")
    assert count_figures(server) == ({"STD": 1}, {"STD": 1})


@pytest.mark.parametrize("is_grant_lost", [False, True])
def test_wait_that_got_other_edition_is_no_shortage_after_failover(is_grant_lost):
    server = make_full_server()
    poll(server, "PRO", "STD")
    server.checkin("held-STD")
    assert poll(server, "PRO", "STD") == [202, 201]
    fail_over(server)
    if is_grant_lost:
        assert poll(server, "PRO", "STD") == [202, 200]
    server.checkin("ann-PRO")
    assert list_exit_reasons(server) == ["OTHER EDITION"]
    assert count_figures(server) == ({}, {})


def test_withdrawn_edition_leaves_its_queue_and_passes_shortage_on():
    server = make_full_server()
    poll(server, "PRO", "STD")
    server.reread(LINES, "EXCLUDE STD USER ann\n")
    assert poll(server, "STD", "PRO") == ["excluded", 202]
    assert list(server.service.state.queue.by_feature) == ["PRO"]
    server.checkin("ann-PRO")
    assert count_figures(server)[1] == {"PRO": 1}


def test_other_holder_with_same_nonce_is_separate_wait():
    server = make_full_server()
    poll(server, "PRO")
    poll(server, "STD", user="cat")
    server.checkin("ann-PRO", "cat-STD")
    assert count_figures(server)[1] == {"PRO": 1, "STD": 1}


def test_long_wait_is_no_pause():
    server = make_full_server()
    aggregator = DenialAggregator()
    counted = []
    for _ in range(400):
        server.renew("held-STD")
        poll(server, "STD")
        counted += aggregator.aggregate(server.usage_events, {"STD"}, server.now)[1]
        server.usage_events.clear()
        server.advance(10)
    server.checkin("ann-STD")
    counted += aggregator.aggregate(server.usage_events, {"STD"}, server.now)[1]
    assert [entry.event_type for entry in counted].count("FULL") == 1


def test_poll_does_not_wait_for_disk_to_store_new_mark():
    server = make_full_server()
    poll(server, "STD")
    stored_op = server.next_version.op - 1
    server.reread(LINES, "MAX 0 STD USER ann\n")
    holder = {"user": "ann", "host": "pc"}
    request = Checkout(id="ann-STD", feature="STD", version="0", count=1, holder=holder, queue=True)
    decision = server.service.handle_request(request, waited_s=0, now=0)
    assert decision.records
    assert decision.required_write == stored_op
