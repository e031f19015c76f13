"""Diverged etcd members are reported, and members that lag or do not respond are not."""

import asyncio
import json
from base64 import b64decode, b64encode
from dataclasses import dataclass, field

import pytest

from palclient.core.json_fields import MAX_TEXT
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.member_config import build_members
from palserver.triad.managed_etcd import divergence_monitor
from palserver.triad.managed_etcd.divergence import Checkpoint, MemberState, have_diverged
from palserver.triad.managed_etcd.divergence_monitor import (
    MAX_STALLED_CHECKS,
    STATE_FILE,
    DivergenceMonitor,
)

MEMBERS = build_members([f"lic{number}.engineering.example.com" for number in (1, 2, 3)])
OWN, *PEERS = MEMBERS
KEY_PREFIX = "/triad/checkpoints/"


def state(revision, *, is_linearizable=False, **checkpoints):
    checkpoints = {name: Checkpoint(*values) for name, values in checkpoints.items()}
    return MemberState(
        prefix="/", revision=revision, checkpoints=checkpoints, is_linearizable=is_linearizable
    )


@pytest.mark.parametrize(
    "peer, expected",
    [
        pytest.param(state(50, a=(100, 40), b=(101, 45)), False, id="same"),
        pytest.param(state(90, a=(100, 40), b=(200, 80), c=(1, 51)), False, id="ahead"),
        pytest.param(state(42, a=(100, 40), b=(90, 30)), False, id="lagging"),
        pytest.param(state(1), False, id="empty"),
        pytest.param(state(42, a=(100, 40), is_linearizable=True), True, id="quorum-is-behind"),
        pytest.param(state(90, a=(80, 20), b=(200, 80)), True, id="ahead-with-older-checkpoint"),
        pytest.param(state(90, b=(200, 80)), True, id="ahead-without-checkpoint"),
        pytest.param(state(30, a=(80, 20), b=(200, 29)), True, id="behind-with-newer-checkpoint"),
        pytest.param(state(90, a=(100, 40), b=(101, 85)), True, id="same-write-other-revision"),
        pytest.param(state(50, a=(100, 40), b=(200, 45)), True, id="same-revision-other-write"),
    ],
)
def test_states_have_diverged_only_if_neither_can_precede_the_other(peer, expected):
    assert have_diverged(state(50, a=(100, 40), b=(101, 45)), peer) is expected


@dataclass
class StubMember:
    """An etcd member that only stores the checkpoint of `OWN`."""

    revision: int = 50
    checkpoint: tuple = (100, 40)
    is_up: bool = True
    has_quorum: bool = True
    stale_reads: int = 0
    hash: int = 7
    wrong_hashes: int = 0
    compact_revision: int = -1
    status: dict = field(default_factory=lambda: {"leader": "3", "raftTerm": 2, "raftIndex": 60})
    writes: int = 0

    def respond(self, request, member_id):
        """Handle a request to the client port."""
        is_local = request.path == "maintenance/status" or request.body.get("serializable")
        if not self.is_up or not (self.has_quorum or is_local):
            raise EtcdError("no response in time")
        if request.path == "kv/txn":
            self.writes += 1
            return {"header": {}}
        header = {"revision": self.revision, "member_id": member_id}
        if self.stale_reads and not is_local:
            self.stale_reads -= 1
            header["revision"] -= 1
        if request.path == "maintenance/status":
            return {"header": header, **self.status}
        assert b64decode(request.body["key"]).decode() == KEY_PREFIX
        entry = {
            "key": b64encode(f"{KEY_PREFIX}{OWN.name}".encode()),
            "value": b64encode(b"%d" % self.checkpoint[0]),
            "mod_revision": self.checkpoint[1],
        }
        return {"header": header, "kvs": [entry]}


class StubCluster:
    """Three members that agree at first, and the monitor of the first one."""

    def __init__(self, folder):
        self.folder = folder
        self.members = [StubMember() for _ in MEMBERS]
        self.own, *self.peers = self.members
        self.restart_server()

    def restart_server(self):
        """Replace the monitor, so that only its file remains."""
        self.monitor = DivergenceMonitor(self.folder)
        self.monitor.get_prefix = lambda: "/triad/"

    def set_peers(self, **attributes):
        """Change both other members."""
        for peer in self.peers:
            vars(peer).update(attributes)

    async def post(self, request):
        """Stand in for `Gateway.post`."""
        index = [member.url() for member in MEMBERS].index(request.url)
        return self.members[index].respond(request, str(index + 1))

    async def ask_peer_port(self, member, _path, _tls, body):
        """Respond to a request for a hash."""
        stub = self.members[MEMBERS.index(member)]
        if not stub.is_up or body["revision"] > stub.revision:
            return None
        header = {"revision": stub.revision}
        if stub.wrong_hashes:
            stub.wrong_hashes -= 1
            return {"header": header, "hash": 0, "compact_revision": stub.compact_revision}
        return {"header": header, "hash": stub.hash, "compact_revision": stub.compact_revision}

    def check(self, times=1):
        """Run the monitor, and return the text of its warning, if any."""

        async def run():
            etcd = EtcdClient([member.url() for member in MEMBERS], "", timeout_s=1)
            etcd.gateway.post = self.post
            for _ in range(times):
                await self.monitor.check(etcd, OWN, PEERS, None)
            await etcd.close()

        asyncio.run(run())
        return "".join(alert.text for alert in self.monitor.alerts(OWN))


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    cluster = StubCluster(tmp_path)
    monkeypatch.setattr(divergence_monitor, "query_peer_port", cluster.ask_peer_port)
    monkeypatch.setattr(divergence_monitor, "MAX_HASH_INTERVAL_S", 0)
    return cluster


@pytest.mark.parametrize(
    "own, peers",
    [
        pytest.param({}, {}, id="healthy"),
        pytest.param({"is_up": False}, {"is_up": False}, id="starting"),
        pytest.param({"has_quorum": False, "status": {}}, {"is_up": False}, id="partitioned"),
        pytest.param({"has_quorum": False}, {"revision": 900}, id="lagging"),
        pytest.param({}, {"has_quorum": False, "revision": 45}, id="peers-lagging"),
        pytest.param({}, {"hash": 8, "compact_revision": 30}, id="compacting"),
        pytest.param({}, {"stale_reads": 1}, id="one-stale-read"),
        pytest.param({}, {"wrong_hashes": 1}, id="one-wrong-hash"),
        pytest.param({"has_quorum": False}, {"is_up": False}, id="one-follower-stalled"),
    ],
)
def test_no_false_alarm(cluster, own, peers):
    assert not cluster.check()
    vars(cluster.own).update(own)
    cluster.set_peers(**peers)
    for _ in range(MAX_STALLED_CHECKS + 2):
        assert not cluster.check()
        assert not cluster.monitor.is_isolated


def test_a_conflict_with_one_peer_is_reported_and_not_overwritten(cluster):
    cluster.peers[0].checkpoint = (80, 20)
    assert f"data on {PEERS[0].name}." in cluster.check()
    assert not cluster.monitor.is_isolated
    assert cluster.own.writes == 0


def test_a_member_that_conflicts_with_both_stays_isolated_until_one_agrees(cluster):
    cluster.check()
    assert cluster.own.writes == 1
    cluster.own.is_up = False
    cluster.set_peers(revision=900, checkpoint=(80, 20), compact_revision=800)
    cluster.restart_server()
    warning = cluster.check()
    assert "rebuild etcd" in warning
    assert len(warning) <= MAX_TEXT
    assert cluster.monitor.is_isolated is True
    assert cluster.monitor.is_outdated is False

    cluster.set_peers(is_up=False)
    assert cluster.check() == warning
    cluster.set_peers(is_up=True, checkpoint=(100, 40))
    assert not cluster.check()
    assert not cluster.monitor.is_isolated


def test_a_member_from_before_a_rebuild_is_replaced_without_a_warning(cluster):
    cluster.set_peers(revision=10, checkpoint=(500, 9))
    assert not cluster.check()
    assert cluster.monitor.is_outdated


def test_a_hash_mismatch_is_reported_until_the_hashes_match(cluster):
    peer = cluster.peers[1]
    peer.hash = 8
    warning = cluster.check()
    assert f"data on {PEERS[1].name}." in warning
    peer.compact_revision = 30
    assert cluster.check() == warning
    cluster.own.compact_revision = 30
    peer.hash = cluster.own.hash
    assert not cluster.check()


def test_followers_that_never_accept_the_log_of_their_leader_are_reported(cluster):
    cluster.own.has_quorum = False
    cluster.set_peers(has_quorum=False)
    assert not cluster.check(MAX_STALLED_CHECKS)
    cluster.own.status["raftIndex"] += 1
    assert not cluster.check(MAX_STALLED_CHECKS)
    assert "has stalled" in cluster.check()
    cluster.set_peers(is_up=False)
    assert "has stalled" in cluster.check()
    cluster.own.has_quorum = True
    assert not cluster.check()


def test_a_stall_is_not_blamed_on_divergence_while_the_disk_fails(cluster):
    cluster.own.has_quorum = False
    cluster.set_peers(has_quorum=False)
    cluster.folder.rmdir()
    assert not cluster.check(MAX_STALLED_CHECKS + 2)


@pytest.mark.parametrize(
    "content",
    ["", "[]", '{"version": 1}', json.dumps({"version": 1, "checkpoints": {"a": [1e999, 2]}})],
)
def test_a_damaged_file_is_ignored(cluster, content):
    (cluster.folder / STATE_FILE).write_text(content)
    cluster.own.is_up = False
    assert not cluster.check()
