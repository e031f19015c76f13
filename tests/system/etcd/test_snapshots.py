"""Servers with managed etcd are reverted to snapshots of their state directories."""

import json
import shutil

import pytest

from tests.support.etcd.managed_triad import (
    DIVERGED_WARNING,
    ManagedEtcdTriad,
    started_etcd_pids,
    wait_until_healthy,
)
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import PythonProcess, wait_until
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def triad(tmp_path):
    """A running triad whose etcd members are allowed to diverge."""
    with ManagedEtcdTriad(tmp_path) as triad:
        triad.may_diverge = True
        triad.start()
        yield triad


def take_snapshot(node):
    """Copy a stopped server's state directory, as a disk snapshot would."""
    shutil.copytree(node.state_dir, node.directory / "snapshot")


def revert_to_snapshot(node):
    shutil.rmtree(node.state_dir)
    shutil.copytree(node.directory / "snapshot", node.state_dir)


def checkpoint_files(node):
    """Return the files that a server uses to detect that its etcd member has diverged."""
    return list(node.state_dir.glob("etcd/*/checkpoints.json"))


def wait_for_checkpoint(node):
    """Wait until the server saves a new checkpoint, which it uses to detect a diverged etcd."""

    def read():
        saved = [json.loads(path.read_text()) for path in checkpoint_files(node)]
        return [state["checkpoints"].get(node.host) for state in saved]

    before = read()
    wait_until(lambda: any(read()) and read() != before, "a checkpoint", TRIAD_TIMEOUT_S)


def count_divergence_warnings(triad):
    return sum(node.output.count(DIVERGED_WARNING) for node in triad.nodes)


def run_palclient(triad, command):
    """Return the exit status and the output of a ``palclient`` command."""
    servers = ",".join(f"{node.port}@{node.host}" for node in triad.nodes)
    with PythonProcess(
        "palclient", command, "--timeout=15", "--servers", servers, module=True
    ) as child:
        child.wait_for_exit()
    return child.process.returncode, " ".join(" ".join([*child.stdout_lines, child.stderr]).split())


def assert_divergence_reported(triad):
    """Wait until a server, ``palclient status`` and ``doctor`` report that etcd has diverged."""
    wait_until(
        lambda: any(DIVERGED_WARNING in n.warnings() for n in triad.nodes),
        "a warning",
        TRIAD_TIMEOUT_S,
    )
    wait_until(
        lambda: "rebuild etcd" in run_palclient(triad, "status")[1], "status", TRIAD_TIMEOUT_S
    )

    def doctor_fails():
        status, output = run_palclient(triad, "doctor")
        return status != 0 and "PAL-D10 failure" in output and "rebuild etcd" in output

    wait_until(doctor_fails, "doctor fails", TRIAD_TIMEOUT_S)


def rebuild_etcd(triad, newest):
    """Delete all etcd data and restart, beginning with the server that has the newest state.

    This follows "Restore a triad" in the maintenance guide.
    """
    triad.close()
    for node in triad.nodes:
        shutil.rmtree(node.state_dir / "etcd")
    newest.restart()
    wait_until(newest.try_status, "the first server responds", TRIAD_TIMEOUT_S)
    triad.start(*(node for node in triad.nodes if node is not newest))
    wait_until_healthy(triad)


def test_snapshots_of_different_ages_are_reported_and_fixed_by_rebuild(triad):
    """All three servers are restored from disk snapshots that were taken at different times.

    Their etcd data then conflicts. Rebuilding etcd from the newest server must keep every grant.
    """
    primary, secondary, newest = triad.nodes
    # Each server's snapshot contains one more grant than the previous one.
    grants = []
    for node in primary, secondary:
        grants.append(triad.checkout().body)
        node.stop()
        take_snapshot(node)
        triad.start(node)
    grants.append(triad.checkout().body)
    wait_for_checkpoint(newest)
    triad.close()
    take_snapshot(newest)
    assert count_divergence_warnings(triad) == 0

    # The older two form a quorum. The newest detects the conflict and does not start its member.
    for node in triad.nodes:
        revert_to_snapshot(node)
    triad.start(primary, secondary)
    pids_before = started_etcd_pids(newest)
    newest.restart()
    assert_divergence_reported(triad)
    assert "conflicts with both peers" in newest.warnings()
    assert started_etcd_pids(newest) == pids_before

    rebuild_etcd(triad, newest)
    warning_count = count_divergence_warnings(triad)
    assert_grants_preserved(triad, *grants)

    # A single machine still rejoins automatically, even with a snapshot from before the rebuild.
    wait_for_checkpoint(newest)
    newest.stop()
    revert_to_snapshot(newest)
    triad.start(newest)
    primary.kill()
    # Two of the five seats are free.
    assert [triad.checkout().status for _ in range(3)] == [201, 201, 409]
    assert count_divergence_warnings(triad) == warning_count


def test_two_reverted_servers_are_reported_without_saved_checkpoints(triad):
    """Two servers revert to disk snapshots, so their etcd data diverges from the third's.

    The third would normally detect this from its checkpoint files before starting etcd. Without
    them, its member stops replicating or continues with different data, which must be reported too.
    """
    triad.close()
    for node in triad.nodes:
        take_snapshot(node)
    # Either candidate can win, and only the master is sure to have saved a grant that it confirms.
    newest = triad.start()
    reverted = [node for node in triad.nodes if node is not newest]
    earlier = triad.checkout().body
    triad.close()

    # The reverted servers do not know the earlier grant, and make another one.
    for node in reverted:
        revert_to_snapshot(node)
    for path in checkpoint_files(newest):
        path.unlink()
    triad.start(*reverted)
    later = triad.checkout().body
    newest.restart()
    assert_divergence_reported(triad)

    # The rebuild keeps the grants from both sides.
    rebuild_etcd(triad, newest)
    assert triad.renews(earlier["id"])
    assert triad.renews(later["id"])
    assert triad.pool()["in_use"] == 2
    assert not any(DIVERGED_WARNING in node.warnings() for node in triad.nodes)


def test_reverting_all_servers_to_snapshots_warns_and_client_recovers(signed_triad):
    """Reverting every server lowers the term, so a running client rejects the master as outdated.

    The servers must warn about this, and the client must eventually accept the lower term.
    """
    signed_triad.start()
    wait_until_healthy(signed_triad)
    signed_triad.close()
    for node in signed_triad.nodes:
        shutil.copytree(node.state_dir, node.state_dir.with_name("snapshot"))
    signed_triad.start()
    # Each restart of the master raises the term beyond that of the snapshots.
    for _ in range(3):
        signed_triad.start(signed_triad.wait_for_master())

    def warnings():
        return " ".join(node.warnings() for node in signed_triad.nodes)

    with signed_triad.hold_seat() as (client, lease):
        assert "snapshots" not in warnings()

        # Revert all three servers while the client holds its seat.
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir)
            node.state_dir.with_name("snapshot").rename(node.state_dir)
        term = lease.grant.term
        assert signed_triad.start().status()["term"] < term
        wait_until(lambda: "master as outdated" in warnings(), "the warning", TRIAD_TIMEOUT_S)
        wait_until(lambda: lease.valid and lease.grant.term < term, "the recovery", TRIAD_TIMEOUT_S)

        # Clients behind a load balancer do not recover. The remedy for them is to rebuild etcd.
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir / "etcd")
        signed_triad.start()
        client.checkout("F", offline="never").checkin()
        assert "master as outdated" not in warnings()
