"""When a managed etcd member gives up its leadership."""

import asyncio

import pytest

from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.member_config import build_members
from palserver.triad.managed_etcd.leader_transfer import transfer_if_unreachable

MEMBERS = build_members(["lic1", "lic2", "lic3"])
HOST_BY_URL = {member.url(): member.host for member in MEMBERS}
PEERS = ("lic2", "lic3")
TIMEOUT = EtcdError("no response in time")


class StubEtcd:
    """Three etcd members whose IDs are their hostnames. ``transfers`` holds (from, to) pairs."""

    timeout_s = 3

    def __init__(self, *, leader="lic1", cut_off_from_leader=(), down=(), leaderless=()):
        self.leader = leader
        self.cut_off_from_leader = cut_off_from_leader
        self.down = down
        self.leaderless = leaderless
        self.apply_delay_s = 0  # How long the leader takes to respond to a lease request.
        self.transfer_response = {}
        self.transfers = []

    async def call_member(self, url, path, body, timeout_s):
        """Imitate `EtcdClient.call_member`, which returns errors, and record transfers."""
        host = HOST_BY_URL[url]
        response = {"header": {"member_id": host}}
        if host in self.down:
            return TIMEOUT
        if path == "maintenance/status":
            return response if host in self.leaderless else response | {"leader": self.leader}
        if path == "lease/timetolive":
            if self.apply_delay_s > timeout_s:
                return TIMEOUT
            # A follower forwards this request to the leader, so it fails if that path is blocked.
            return TIMEOUT if host in self.cut_off_from_leader else response
        assert path == "maintenance/transfer-leadership"
        self.transfers.append((host, body["targetID"]))
        return self.transfer_response


def transfer_from_lic1_if_unreachable(etcd):
    """Run the check on member lic1, and return whether it attempted a leadership transfer."""
    return asyncio.run(transfer_if_unreachable(etcd, MEMBERS[0], MEMBERS[1:]))


def test_unreachable_leader_transfers_to_tertiary(caplog):
    etcd = StubEtcd(cut_off_from_leader=PEERS)
    assert transfer_from_lic1_if_unreachable(etcd)
    assert etcd.transfers == [("lic1", "lic3")]
    assert "TCP ports 2379 and 2380" in caplog.text
    assert len(caplog.records) == 1


def test_transfer_skips_member_that_is_down():
    etcd = StubEtcd(cut_off_from_leader=PEERS, down=["lic3"])
    assert transfer_from_lic1_if_unreachable(etcd)
    assert etcd.transfers == [("lic1", "lic2")]


def test_followers_that_stop_between_probes_are_not_blamed_on_firewall(caplog):
    class StoppingEtcd(StubEtcd):
        async def call_member(self, url, path, *arguments):
            if path == "lease/timetolive" and HOST_BY_URL[url] in PEERS:
                self.down = [*self.down, HOST_BY_URL[url]]
            return await super().call_member(url, path, *arguments)

    etcd = StoppingEtcd()
    assert not transfer_from_lic1_if_unreachable(etcd)
    assert etcd.transfers == []
    assert not caplog.records


@pytest.mark.parametrize("delay_s, is_blamed", [(0.4, True), (0.6, False), (20, False)])
def test_firewall_is_blamed_only_if_leader_itself_responds_promptly(caplog, delay_s, is_blamed):
    """Forwarded requests also fail while the leader waits for its disk."""
    etcd = StubEtcd(cut_off_from_leader=PEERS)
    etcd.apply_delay_s = delay_s
    assert transfer_from_lic1_if_unreachable(etcd) == is_blamed
    assert bool(etcd.transfers) == is_blamed
    assert ("TCP ports" in caplog.text) == is_blamed


def test_failed_transfer_is_logged(caplog):
    etcd = StubEtcd(cut_off_from_leader=PEERS)
    etcd.transfer_response = TIMEOUT
    assert transfer_from_lic1_if_unreachable(etcd)
    assert "did not confirm the leadership transfer: no response in time" in caplog.text


@pytest.mark.parametrize(
    "cluster_state",
    [
        pytest.param({}, id="reachable"),
        pytest.param({"cut_off_from_leader": ["lic3"]}, id="one-follower-connects"),
        pytest.param({"down": PEERS}, id="peers-stopped"),
        pytest.param({"cut_off_from_leader": PEERS, "leaderless": PEERS}, id="peers-starting"),
        pytest.param({"cut_off_from_leader": PEERS, "leader": "lic2"}, id="other-leader"),
        pytest.param({"cut_off_from_leader": PEERS, "leaderless": ["lic1"]}, id="no-leader"),
        pytest.param({"cut_off_from_leader": PEERS, "down": ["lic1"]}, id="local-member-down"),
    ],
)
def test_no_transfer_unless_local_leader_is_proven_unreachable(cluster_state):
    etcd = StubEtcd(**cluster_state)
    assert not transfer_from_lic1_if_unreachable(etcd)
    assert etcd.transfers == []
