"""How a status query tests a standby's offer to relay."""

import pytest

from palclient.core.failover.relay_probe import describe_relay
from palclient.core.status_query import fetch_status
from tests.support.simulated.manual_search import (
    ELECTING,
    PRIMARY,
    SECONDARY,
    STARTED_AT,
    TERTIARY,
    SteppedMasterSearch,
    relays_to,
)

STANDBY = {"state": "standby", "quorum": True, "master": "primary"}
OFFER = STANDBY | relays_to("primary")


def query_standbys(status=OFFER):
    """Start a status query to which only the primary has not responded yet."""
    query = SteppedMasterSearch(flow=fetch_status)
    query.respond(SECONDARY, status)
    query.respond(TERTIARY, OFFER, master=None)
    return query


def test_working_relay_stands_for_master_and_is_remembered():
    query = query_standbys()
    query.fail(PRIMARY)
    query.respond(SECONDARY, relays_to("primary", relayed=True, results={}))
    assert query.result.master == query.result.nodes[SECONDARY]
    assert query.tracker.topology.relay.master_tried_at == STARTED_AT
    assert "primary), and is served through the standby 27001@lic2" in describe_relay(query.result)


def test_first_offer_is_probed_once_after_half_of_timeout():
    query = SteppedMasterSearch(flow=fetch_status)
    query.respond(SECONDARY, OFFER, ip_addresses=("192.0.2.2", "192.0.2.9"))
    query.respond(TERTIARY, OFFER)
    query.advance_to(6)
    query.fail(PRIMARY)
    probe = query.requests[-1]
    assert query.request_times(SECONDARY) == [0, 5]
    assert query.long_poll_terms(SECONDARY) == [None, "6"]
    assert probe.request.body == b'{"ids":[]}'
    assert probe.ip_address == "192.0.2.2"
    assert not probe.is_isolated


@pytest.mark.parametrize("body", [ELECTING | relays_to("primary"), {"term": "invalid"}, None])
def test_failed_probe_leaves_status_without_master(body):
    query = query_standbys()
    query.fail(PRIMARY)
    if body:
        query.respond(SECONDARY, body)
    else:
        query.fail(SECONDARY)
    assert query.result.master is None
    assert query.result.nodes[SECONDARY].state == "standby"
    assert describe_relay(query.result) == ""


@pytest.mark.parametrize("status", [STANDBY, OFFER | {"cluster": "other"}])
def test_no_probe_is_sent_without_offer_from_known_cluster(status):
    query = query_standbys(status)
    query.fail(PRIMARY)
    assert query.result.master is None


def test_no_probe_is_sent_if_master_responds():
    query = query_standbys()
    query.respond(PRIMARY, STANDBY, state="master")
    assert query.result.master == query.result.nodes[PRIMARY]
    assert describe_relay(query.result) == ""
