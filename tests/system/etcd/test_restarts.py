"""A restart, weeks after a change, finds the same triad."""

import shutil

from palserver.triad.prefix import PREFIX_FILE
from tests.support.etcd.maintenance import signed_triad  # noqa: F401
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, assert_grants_preserved
from tests.support.processes.children import wait_until


def rename_vendor(triad):
    """Reread a license whose vendor sorts first, and that lacks the old name."""
    triad.vendor = f"a{triad.vendor}"
    triad.write_license()
    assert triad.primary.run_command("reread", "--force").returncode == 0


def test_a_triad_keeps_its_prefix_when_the_vendor_changes(triad):
    """One server remembers it, one was upgraded from a release that did not, and one is new."""
    triad.start()
    loan = triad.checkout(for_s=3600).body
    first, second, third = triad.nodes
    wait_until((second.state_dir / PREFIX_FILE).exists, "the memory", TRIAD_TIMEOUT_S)
    prefix = f"/palserver/{triad.vendor}/"
    rename_vendor(triad)
    triad.close()
    (second.state_dir / PREFIX_FILE).unlink()
    shutil.rmtree(third.state_dir)
    second.restart()
    second_alone = f"etcd key prefix {prefix}"
    wait_until(lambda: second_alone in second.output, "it finds its table", TRIAD_TIMEOUT_S)
    triad.start(third)
    triad.start(first)
    assert_grants_preserved(triad, loan)
    assert all(prefix in (node.state_dir / PREFIX_FILE).read_text() for node in (second, third))


def test_a_new_server_that_starts_first_joins_the_others_later(triad):
    """Only the state folders of two servers have the prefix, as after a restore."""
    triad.start()
    first, second, third = triad.nodes
    for node in first, second:
        wait_until((node.state_dir / PREFIX_FILE).exists, "the memory", TRIAD_TIMEOUT_S)
    rename_vendor(triad)
    triad.close()
    shutil.rmtree(third.state_dir)
    third.restart()
    wait_until(third.try_status, "it starts", TRIAD_TIMEOUT_S)
    triad.start(first, second)
    assert third.try_status()["state"] == "standby"


def test_the_triad_of_another_vendor_on_the_same_machines_is_not_joined(triad, etcd, tmp_path):
    """The killed servers stay present in etcd for their whole lease, here of 239 s."""
    triad.write_license("HEARTBEAT_INTERVAL=60")
    triad.start()
    cluster = triad.checkout().body["cluster"]
    triad.close()
    with PalserverTriad(tmp_path / "other", etcd) as other:
        for node, earlier in zip(other.nodes, triad.nodes, strict=True):
            node.port = earlier.port
        other.write_license()
        other.start()
        assert other.pool()["in_use"] == 0
        assert other.checkout().body["cluster"] != cluster


def test_a_new_heartbeat_waits_for_the_restart_of_the_member(signed_triad):  # noqa: F811
    signed_triad.start()
    node = signed_triad.nodes[2]
    node.license_file.write_text(
        node.license_file.read_text().replace("KEY=", "HEARTBEAT_INTERVAL=4 KEY=", 1)
    )
    assert "etcd member needs a restart" in node.run_command("reread").stderr
    signed_triad.start(node)
    assert "etcd member needs a restart" not in node.warnings()


def test_a_reset_of_all_machines_to_snapshots_is_warned_of(signed_triad):  # noqa: F811
    """The program has seen no master fail. It recovers; the remedy for older ones also works."""
    signed_triad.start()
    wait_until_healthy(signed_triad)
    signed_triad.close()
    for node in signed_triad.nodes:
        shutil.copytree(node.state_dir, node.state_dir.with_name("snapshot"))
    signed_triad.start()
    for _ in range(3):
        signed_triad.start(signed_triad.wait_for_master())

    def warnings():
        return " ".join(node.warnings() for node in signed_triad.nodes)

    with signed_triad.hold_seat() as (client, lease):
        assert "snapshots" not in warnings()
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir)
            node.state_dir.with_name("snapshot").rename(node.state_dir)
        term = lease.grant.term
        assert signed_triad.start().status()["term"] < term
        wait_until(lambda: "master as outdated" in warnings(), "the warning", TRIAD_TIMEOUT_S)
        wait_until(lambda: lease.valid and lease.grant.term < term, "the recovery", TRIAD_TIMEOUT_S)
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir / "etcd")
        signed_triad.start()
        client.checkout("F", offline="never").checkin()
        assert "master as outdated" not in warnings()
