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
    """Three members whose IDs are their hosts. The ``blocked`` ones cannot reach the leader."""

    timeout_s = 3

    def __init__(self, *, leader="lic1", blocked=(), down=(), leaderless=()):
        self.leader = leader
        self.blocked = blocked
        self.down = down
        self.leaderless = leaderless
        self.transfer_response = {}
        self.transfers = []

    async def call_member(self, url, path, body, _timeout_s):
        """See `EtcdClient.call_member`."""
        host = HOST_BY_URL[url]
        response = {"header": {"member_id": host}}
        if host in self.down:
            return TIMEOUT
        if path == "maintenance/status":
            return response if host in self.leaderless else response | {"leader": self.leader}
        if path == "lease/timetolive":
            return TIMEOUT if host in self.blocked else response
        assert path == "maintenance/transfer-leadership"
        self.transfers.append((host, body["targetID"]))
        return self.transfer_response


def check_lic1(etcd):
    return asyncio.run(transfer_if_unreachable(etcd, MEMBERS[0], MEMBERS[1:]))


def test_unreachable_leader_transfers_to_tertiary(caplog):
    etcd = StubEtcd(blocked=PEERS)
    assert check_lic1(etcd)
    assert etcd.transfers == [("lic1", "lic3")]
    assert "TCP ports 2379 and 2380" in caplog.text


def test_transfer_skips_member_that_is_down():
    etcd = StubEtcd(blocked=PEERS, down=["lic3"])
    assert check_lic1(etcd)
    assert etcd.transfers == [("lic1", "lic2")]


def test_failed_transfer_is_logged(caplog):
    etcd = StubEtcd(blocked=PEERS)
    etcd.transfer_response = TIMEOUT
    assert check_lic1(etcd)
    assert "did not confirm the leadership transfer: no response in time" in caplog.text


@pytest.mark.parametrize(
    "situation",
    [
        pytest.param({}, id="reachable"),
        pytest.param({"blocked": ["lic3"]}, id="one-follower-connects"),
        pytest.param({"down": PEERS}, id="peers-stopped"),
        pytest.param({"blocked": PEERS, "leaderless": PEERS}, id="peers-starting"),
        pytest.param({"blocked": PEERS, "leader": "lic2"}, id="other-leader"),
        pytest.param({"blocked": PEERS, "leaderless": ["lic1"]}, id="no-leader"),
        pytest.param({"blocked": PEERS, "down": ["lic1"]}, id="local-member-down"),
    ],
)
def test_no_transfer_without_evidence(situation):
    etcd = StubEtcd(**situation)
    assert not check_lic1(etcd)
    assert etcd.transfers == []
