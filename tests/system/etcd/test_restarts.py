"""How a triad finds its key prefix in etcd, and stays out of other triads' prefixes."""

import shutil

from palserver.triad.prefix import PREFIX_FILE
from tests.support.etcd.maintenance import signed_triad  # noqa: F401
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, assert_grants_preserved
from tests.support.processes.children import wait_until


def rename_vendor(triad):
    """Reread a license with a new vendor name, which changes the default etcd prefix."""
    triad.vendor = f"a{triad.vendor}"
    triad.write_license()
    assert triad.primary.run_command("reread", "--force").returncode == 0


def test_triad_keeps_etcd_prefix_when_vendor_changes(triad):
    triad.start()
    borrowed = triad.checkout(for_s=3600).body
    primary, secondary, tertiary = triad.nodes
    wait_until((secondary.state_dir / PREFIX_FILE).exists, "the memory", TRIAD_TIMEOUT_S)
    prefix = f"/palserver/{triad.vendor}/"
    rename_vendor(triad)
    triad.close()

    # Only the primary keeps its stored prefix. The secondary imitates an upgrade from a release
    # that stored none, and the tertiary a new machine.
    (secondary.state_dir / PREFIX_FILE).unlink()
    shutil.rmtree(tertiary.state_dir)
    secondary.restart()
    log_message = f"etcd key prefix {prefix}"
    wait_until(lambda: log_message in secondary.output, "it finds its table", TRIAD_TIMEOUT_S)
    triad.start(tertiary)
    triad.start(primary)
    assert_grants_preserved(triad, borrowed)
    assert all(
        prefix in (node.state_dir / PREFIX_FILE).read_text() for node in (secondary, tertiary)
    )


def test_new_server_that_starts_first_adopts_prefix_of_peers(triad):
    """Only the peers' state directories record the original prefix, as after a restore."""
    triad.start()
    primary, secondary, tertiary = triad.nodes
    for node in primary, secondary:
        wait_until((node.state_dir / PREFIX_FILE).exists, "the memory", TRIAD_TIMEOUT_S)
    rename_vendor(triad)
    triad.close()
    shutil.rmtree(tertiary.state_dir)
    tertiary.restart()
    wait_until(tertiary.try_status, "it starts", TRIAD_TIMEOUT_S)
    triad.start(primary, secondary)
    assert tertiary.try_status()["state"] == "standby"


def test_other_vendor_on_same_addresses_forms_separate_cluster(triad, etcd, tmp_path):
    """The killed servers stay registered in etcd until their leases expire, here after 239 s."""
    triad.write_license("HEARTBEAT_INTERVAL=60")
    triad.start()
    cluster = triad.checkout().body["cluster"]
    triad.close()
    with PalserverTriad(tmp_path / "other", etcd) as other_triad:
        for node, old_node in zip(other_triad.nodes, triad.nodes, strict=True):
            node.port = old_node.port
        other_triad.write_license()
        other_triad.start()
        assert other_triad.pool()["in_use"] == 0
        assert other_triad.checkout().body["cluster"] != cluster


def test_changed_heartbeat_warns_until_etcd_member_restarts(signed_triad):  # noqa: F811
    signed_triad.start()
    node = signed_triad.nodes[2]
    node.license_file.write_text(
        node.license_file.read_text().replace("KEY=", "HEARTBEAT_INTERVAL=4 KEY=", 1)
    )
    assert "etcd member needs a restart" in node.run_command("reread").stderr
    signed_triad.start(node)
    assert "etcd member needs a restart" not in node.warnings()


def test_reverting_all_servers_to_snapshots_warns_and_client_recovers(signed_triad):  # noqa: F811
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
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir)
            node.state_dir.with_name("snapshot").rename(node.state_dir)
        term = lease.grant.term
        assert signed_triad.start().status()["term"] < term
        wait_until(lambda: "master as outdated" in warnings(), "the warning", TRIAD_TIMEOUT_S)
        wait_until(lambda: lease.valid and lease.grant.term < term, "the recovery", TRIAD_TIMEOUT_S)

        # Older clients do not recover automatically. The remedy for them is to rebuild etcd.
        signed_triad.close()
        for node in signed_triad.nodes:
            shutil.rmtree(node.state_dir / "etcd")
        signed_triad.start()
        client.checkout("F", offline="never").checkin()
        assert "master as outdated" not in warnings()
