"""When a master without a valid license line hands over."""

import pytest

from palserver.triad.election.outdated_license import OutdatedLicensePolicy
from tests.support.simulated.election import cluster_state, server_info, table_lineage


def update(*, health="standby", can_elect=True, servers="abc", **peer_fields):
    """Return the policy of the outdated master "a", after a poll that found this peer."""
    policy = OutdatedLicensePolicy()
    policy.is_outdated = lambda _: True
    peer = server_info("b", servers, **{"is_ready": True} | peer_fields)
    cluster = cluster_state(server_info("a"), peer, master="a", lineage=table_lineage(1))
    policy.update(cluster, health, 100.0, can_elect=can_elect)
    return policy


@pytest.mark.parametrize("servers", ["abc", "bac", "abx"])
def test_master_hands_over_to_ready_standby(servers):
    assert update(servers=servers).should_hand_over


@pytest.mark.parametrize(
    "obstacle",
    [
        {"health": ""},
        {"health": "starting"},
        {"health": "certificate_expired"},
        {"can_elect": False},
        {"is_ready": False},
        {"has_vote": False},
        {"servers": "axb"},
        {"servers": "xba"},
    ],
    ids=str,
)
def test_master_keeps_role_unless_peer_would_run_at_once(obstacle):
    policy = update(**obstacle)
    assert policy.is_giving_way
    assert not policy.should_hand_over


def test_server_does_not_give_way_to_unlicensed_peer():
    policy = update(health="unlicensed")
    assert not policy.is_giving_way


@pytest.mark.parametrize("master,is_giving_way", [("", True), ("a", False)])
def test_head_start_outlasts_peer_until_server_is_master(master, is_giving_way):
    policy = update()
    cluster = cluster_state(server_info("a"), server_info("c"), master=master)
    policy.update(cluster, "", 101.0, can_elect=True)
    assert policy.is_giving_way is is_giving_way
