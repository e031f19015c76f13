"""Diverged etcd members are reported, and members that lag or do not respond are not."""

import asyncio
import json
from base64 import b64decode, b64encode
from dataclasses import dataclass, field

import pytest

from palclient.core.wire.json_fields import MAX_TEXT
from palserver import clock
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
LOCAL, *PEERS = MEMBERS
KEY_PREFIX = "/triad/checkpoints/"
SHARED_CHECKPOINT = Checkpoint(number=100, revision=40)
CONFLICTING_CHECKPOINT = Checkpoint(number=80, revision=20)


def make_state(revision, *, is_linearizable=False, **checkpoints):
    """Return an etcd member's state. Each keyword is a server's (checkpoint number, revision)."""
    checkpoints = {name: Checkpoint(*values) for name, values in checkpoints.items()}
    return MemberState(
        prefix="/", revision=revision, checkpoints=checkpoints, is_linearizable=is_linearizable
    )


@pytest.mark.parametrize(
    "peer, expected",
    [
        pytest.param(make_state(50, a=(100, 40), b=(101, 45)), False, id="same"),
        pytest.param(make_state(90, a=(100, 40), b=(200, 80), c=(1, 51)), False, id="ahead"),
        pytest.param(make_state(42, a=(100, 40), b=(90, 30)), False, id="lagging"),
        pytest.param(make_state(1), False, id="empty"),
        pytest.param(
            make_state(42, a=(100, 40), is_linearizable=True), True, id="quorum-is-behind"
        ),
        pytest.param(
            make_state(90, a=(80, 20), b=(200, 80)), True, id="ahead-with-older-checkpoint"
        ),
        pytest.param(make_state(90, b=(200, 80)), True, id="ahead-without-checkpoint"),
        pytest.param(
            make_state(30, a=(80, 20), b=(200, 29)), True, id="behind-with-newer-checkpoint"
        ),
        pytest.param(
            make_state(90, a=(100, 40), b=(101, 85)), True, id="same-write-other-revision"
        ),
        pytest.param(
            make_state(50, a=(100, 40), b=(200, 45)), True, id="same-revision-other-write"
        ),
        pytest.param(make_state(90, a=(100, 40), b=(200, 50)), True, id="other-last-write"),
    ],
)
def test_states_have_diverged_only_if_neither_can_precede_other(peer, expected):
    """An etcd member that is merely ahead or behind has not diverged from the local one."""
    # Servers a and b have each written a checkpoint, given as (number, revision).
    local = make_state(revision=50, a=(100, 40), b=(101, 45))
    assert have_diverged(local, peer) is expected


@dataclass
class StubEtcdMember:
    """An etcd member that stores only the local server's checkpoint."""

    revision: int = 50
    checkpoint: Checkpoint = SHARED_CHECKPOINT
    is_up: bool = True
    has_quorum: bool = True
    stale_reads: int = 0
    hash: int = 7
    wrong_hashes: int = 0
    compact_revision: int = -1
    status: dict = field(default_factory=lambda: {"leader": "3", "raftTerm": 2, "raftIndex": 60})
    writes: int = 0
    last_write: dict | None = None
    write_response: dict | EtcdError = field(default_factory=lambda: {"header": {}})

    def respond(self, request, member_id):
        """Imitate etcd's response to a write, a status request or a read of the checkpoint.

        The next ``stale_reads`` quorum reads report an outdated revision.
        """
        # Status requests and serializable reads are served locally. All others need a quorum.
        is_local = request.path == "maintenance/status" or request.body.get("serializable")
        if not self.is_up or not (self.has_quorum or is_local):
            raise EtcdError("no response in time")
        if request.path == "kv/txn":  # A write.
            self.writes += 1
            self.last_write = request.body
            if isinstance(self.write_response, EtcdError):
                raise self.write_response
            return self.write_response
        header = {"revision": self.revision, "member_id": member_id}
        if self.stale_reads and not is_local:
            self.stale_reads -= 1
            header["revision"] -= 1
        if request.path == "maintenance/status":
            return {"header": header, **self.status}
        # What remains is a read of the checkpoint.
        assert b64decode(request.body["key"]).decode() == KEY_PREFIX
        entry = {
            "key": b64encode(f"{KEY_PREFIX}{LOCAL.name}".encode()),
            "value": b64encode(b"%d" % self.checkpoint.number),
            "mod_revision": self.checkpoint.revision,
        }
        return {"header": header, "kvs": [entry]}


class StubEtcdCluster:
    """Three members that agree at first, and the monitor of the first one."""

    def __init__(self, state_dir):
        self.state_dir = state_dir
        self.members = [StubEtcdMember() for _ in MEMBERS]
        self.local, *self.peers = self.members
        self.restart_server()

    def restart_server(self):
        """Simulate a restart with a new monitor, which knows only what was saved to disk."""
        self.monitor = DivergenceMonitor(self.state_dir)
        self.monitor.get_prefix = lambda: "/triad/"

    def set_peers(self, **attributes):
        """Set these attributes on both remote etcd members."""
        for peer in self.peers:
            vars(peer).update(attributes)

    async def post(self, request):
        """Replace `Gateway.post`: route the request to the stub member at its URL."""
        index = [member.url() for member in MEMBERS].index(request.url)
        return self.members[index].respond(request, str(index + 1))

    async def query_peer_port(self, member, _path, _tls, body):
        """Return a member's data hash, or None if it is down or has not reached the revision.

        Its next ``wrong_hashes`` responses are deliberately wrong.
        """
        stub = self.members[MEMBERS.index(member)]
        if not stub.is_up or body["revision"] > stub.revision:
            return None
        header = {"revision": stub.revision}
        if stub.wrong_hashes:
            stub.wrong_hashes -= 1
            return {"header": header, "hash": 0, "compact_revision": stub.compact_revision}
        assert body["revision"] in {0, self.local.revision}
        return {"header": header, "hash": stub.hash, "compact_revision": stub.compact_revision}

    def check_warning(self, times=1):
        """Run the monitor, and return the text of its warning, if any."""

        async def run():
            etcd = EtcdClient([member.url() for member in MEMBERS], "", timeout_s=1)
            etcd.gateway.post = self.post
            for _ in range(times):
                await self.monitor.check(etcd, LOCAL, PEERS, None)
            await etcd.close()

        asyncio.run(run())
        return "".join(alert.text for alert in self.monitor.alerts(LOCAL))


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    cluster = StubEtcdCluster(tmp_path)
    monkeypatch.setattr(divergence_monitor, "query_peer_port", cluster.query_peer_port)
    monkeypatch.setattr(divergence_monitor, "MAX_HASH_INTERVAL_S", 0)
    return cluster


@pytest.mark.parametrize(
    "local_state, peer_state",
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
def test_lag_outage_or_transient_error_is_not_reported_as_divergence(
    cluster, local_state, peer_state
):
    assert not cluster.check_warning()
    vars(cluster.local).update(local_state)
    cluster.set_peers(**peer_state)
    for _ in range(MAX_STALLED_CHECKS + 2):
        assert not cluster.check_warning()
        assert not cluster.monitor.is_isolated


def test_conflict_with_one_peer_is_reported_and_not_overwritten(cluster):
    cluster.peers[0].checkpoint = CONFLICTING_CHECKPOINT
    assert f"data on {PEERS[0].name}." in cluster.check_warning()
    assert not cluster.monitor.is_isolated
    # Writing a new checkpoint would erase the evidence.
    assert cluster.local.writes == 0


def test_member_that_conflicts_with_both_peers_is_isolated_until_resolved(cluster):
    """The local etcd member's history contradicts that of both peers, so its data has diverged."""
    # A first check of the healthy cluster writes a checkpoint for later comparisons.
    cluster.check_warning()
    assert cluster.local.writes == 1

    # The local member is down, so the conflict is detected from the state saved on disk.
    cluster.local.is_up = False
    cluster.set_peers(revision=900, checkpoint=CONFLICTING_CHECKPOINT, compact_revision=800)
    cluster.restart_server()
    warning = cluster.check_warning()
    assert "rebuild etcd" in warning
    assert len(warning) <= MAX_TEXT
    assert cluster.monitor.is_isolated is True
    assert cluster.monitor.is_outdated is False

    # Unreachable peers do not clear the warning. Peers that agree again do.
    cluster.set_peers(is_up=False)
    assert cluster.check_warning() == warning
    cluster.set_peers(is_up=True, checkpoint=SHARED_CHECKPOINT)
    assert not cluster.check_warning()
    assert not cluster.monitor.is_isolated


def test_member_that_missed_rebuild_is_marked_outdated_without_warning(cluster):
    # Rebuilt peers have a newer checkpoint than the local member, at a lower revision.
    cluster.set_peers(revision=10, checkpoint=Checkpoint(number=500, revision=9))
    assert not cluster.check_warning()
    assert cluster.monitor.is_outdated


def test_hash_mismatch_is_reported_until_hashes_match(cluster):
    peer = cluster.peers[1]
    peer.hash = cluster.local.hash + 1
    warning = cluster.check_warning()
    assert f"data on {PEERS[1].name}." in warning

    # Hashes cannot be compared while the members are compacted to different revisions.
    peer.compact_revision = 30
    assert cluster.check_warning() == warning

    cluster.local.compact_revision = 30
    peer.hash = cluster.local.hash
    assert not cluster.check_warning()


def test_stalled_replication_is_reported_until_quorum_returns(cluster):
    """All members know a leader, but cannot commit anything."""
    cluster.local.has_quorum = False
    cluster.set_peers(has_quorum=False)
    assert not cluster.check_warning(times=MAX_STALLED_CHECKS)
    # Progress in the Raft log restarts the count.
    cluster.local.status["raftIndex"] += 1
    assert not cluster.check_warning(times=MAX_STALLED_CHECKS)
    assert "has stalled" in cluster.check_warning()

    cluster.set_peers(is_up=False)
    assert "has stalled" in cluster.check_warning()
    cluster.local.has_quorum = True
    assert not cluster.check_warning()


def test_stall_is_not_blamed_on_divergence_while_disk_is_failing(cluster):
    cluster.local.has_quorum = False
    cluster.set_peers(has_quorum=False)
    # Removing the directory makes the monitor's own writes fail.
    cluster.state_dir.rmdir()
    assert not cluster.check_warning(times=MAX_STALLED_CHECKS + 2)
    cluster.state_dir.mkdir()
    assert "has stalled" in cluster.check_warning(times=MAX_STALLED_CHECKS + 2)


@pytest.mark.parametrize(
    "content",
    ["", "[]", '{"version": 1}', json.dumps({"version": 1, "checkpoints": {"a": [1e999, 2]}})],
)
def test_corrupt_state_file_is_ignored(cluster, content):
    (cluster.state_dir / STATE_FILE).write_text(content)
    cluster.local.is_up = False
    assert not cluster.check_warning()


def test_state_file_from_newer_release_is_ignored(cluster):
    state = {"version": 2, "prefix": "/triad/", "revision": 900, "checkpoints": {}}
    (cluster.state_dir / STATE_FILE).write_text(json.dumps(state))
    cluster.local.is_up = False
    cluster.check_warning()
    assert not cluster.monitor.is_isolated


@pytest.mark.parametrize(
    "previous, wall_s, expected",
    [
        pytest.param(100, 5000.5, b"5000", id="timestamp"),
        pytest.param(100, 20, b"101", id="clock-set-back"),
        pytest.param(0, 5000, b"5000", id="first"),
    ],
)
def test_checkpoint_increases_by_compare_and_swap(cluster, monkeypatch, previous, wall_s, expected):
    monkeypatch.setattr(clock, "wall_s", lambda: wall_s)
    for member in cluster.members:
        member.checkpoint = Checkpoint(previous, revision=40)
    cluster.check_warning()
    write = cluster.local.last_write
    assert b64decode(write["success"][0]["request_put"]["value"]) == expected
    assert b64decode(write["compare"][0].get("value", "")) == (b"100" if previous else b"")


@pytest.mark.parametrize(
    "response, saved_revision",
    [
        ({"header": {"revision": 51}, "succeeded": True}, 51),
        ({"header": {"revision": 51}}, 50),
        (EtcdError("no response in time"), 50),
    ],
)
def test_saved_state_includes_only_confirmed_write(cluster, response, saved_revision):
    cluster.local.write_response = response
    cluster.check_warning()
    assert json.loads((cluster.state_dir / STATE_FILE).read_text())["revision"] == saved_revision


def test_checkpoint_is_not_written_while_no_peer_can_be_compared(cluster):
    cluster.set_peers(is_up=False)
    cluster.check_warning()
    assert cluster.local.writes == 0


def test_member_is_outdated_only_while_both_peers_have_newer_checkpoint(cluster):
    cluster.set_peers(revision=10, checkpoint=Checkpoint(number=500, revision=9))
    cluster.check_warning()
    cluster.peers[0].checkpoint = SHARED_CHECKPOINT._replace(revision=9)
    assert "both peers" in cluster.check_warning()
    assert not cluster.monitor.is_outdated


def test_isolation_ends_only_when_peer_with_quorum_agrees(cluster):
    cluster.set_peers(revision=10, checkpoint=Checkpoint(number=500, revision=9))
    cluster.check_warning()
    vars(cluster.peers[0]).update(revision=50, checkpoint=SHARED_CHECKPOINT, has_quorum=False)
    cluster.check_warning()
    assert cluster.monitor.is_isolated

    cluster.peers[0].has_quorum = True
    assert PEERS[1].name in cluster.check_warning()
    assert not cluster.monitor.is_isolated


def test_deleting_data_of_stopped_member_ends_isolation(cluster):
    cluster.set_peers(revision=10, checkpoint=Checkpoint(number=500, revision=9))
    cluster.check_warning()
    cluster.local.is_up = False
    (cluster.state_dir / STATE_FILE).unlink()
    assert not cluster.check_warning()
    assert not cluster.monitor.is_outdated


def test_reset_clears_all_conflicts(cluster):
    cluster.set_peers(checkpoint=CONFLICTING_CHECKPOINT, hash=8)
    assert cluster.check_warning()
    asyncio.run(cluster.monitor.reset())
    assert cluster.monitor.alerts(LOCAL) == []


@pytest.mark.parametrize("uptime_s, delay_s", [(40, 20), (100_000, 300)])
def test_hashes_are_compared_less_often_with_uptime_unless_they_differ(
    cluster, monkeypatch, uptime_s, delay_s
):
    monkeypatch.setattr(divergence_monitor, "MAX_HASH_INTERVAL_S", 300)
    now = 1_000
    monkeypatch.setattr(clock, "elapsed_s", lambda: now)
    cluster.restart_server()
    now += uptime_s
    cluster.check_warning()

    cluster.set_peers(hash=8)
    now += delay_s / 4
    assert not cluster.check_warning()
    now += delay_s
    assert cluster.check_warning()
    cluster.set_peers(hash=cluster.local.hash)
    assert not cluster.check_warning()


@pytest.mark.parametrize(
    "leaders",
    [
        pytest.param(["1", "1", "1"], id="local-member-leads"),
        pytest.param(["3", None, "3"], id="one-follower"),
        pytest.param([None, None, None], id="no-leader"),
    ],
)
def test_stall_is_reported_only_by_one_of_two_followers(cluster, leaders):
    for member, leader in zip(cluster.members, leaders, strict=True):
        member.has_quorum = False
        member.status["leader"] = leader
    assert not cluster.check_warning(times=MAX_STALLED_CHECKS + 2)


def test_stall_is_reported_while_leader_does_not_respond_to_clients(cluster):
    for member in cluster.members:
        member.has_quorum = False
        member.status["leader"] = "2"
    cluster.peers[0].is_up = False
    assert "has stalled" in cluster.check_warning(times=MAX_STALLED_CHECKS + 1)


@pytest.mark.parametrize("fault", ["stale_reads", "wrong_hashes"])
def test_single_wrong_response_from_one_peer_is_not_reported(cluster, fault):
    setattr(cluster.peers[0], fault, 1)
    assert not cluster.check_warning()


def test_lagging_peer_does_not_prolong_isolation(cluster):
    cluster.set_peers(checkpoint=CONFLICTING_CHECKPOINT)
    assert cluster.check_warning()
    cluster.set_peers(checkpoint=SHARED_CHECKPOINT)
    cluster.peers[0].has_quorum = False
    assert not cluster.check_warning()
