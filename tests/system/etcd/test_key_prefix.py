"""How a triad finds its key prefix in etcd, and stays out of other triads' prefixes."""

import shutil

from palserver.triad.prefix import PREFIX_FILE
from tests.support.etcd.cluster import free_port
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
    wait_until((secondary.state_dir / PREFIX_FILE).exists, "the prefix is stored", TRIAD_TIMEOUT_S)
    prefix = f"/palserver/{triad.vendor}/"
    rename_vendor(triad)
    triad.close()

    # Only the primary keeps its stored prefix. The secondary imitates an upgrade from a release
    # that stored none, and the tertiary a new machine.
    (secondary.state_dir / PREFIX_FILE).unlink()
    shutil.rmtree(tertiary.state_dir)
    secondary.restart()
    log_message = f"etcd key prefix {prefix}"
    wait_until(
        lambda: log_message in secondary.output, "the original prefix is found", TRIAD_TIMEOUT_S
    )
    triad.start(tertiary)
    triad.start(primary)
    assert_grants_preserved(triad, borrowed)
    assert all(
        prefix in (node.state_dir / PREFIX_FILE).read_text() for node in (secondary, tertiary)
    )


def test_new_server_that_starts_first_adopts_prefix_of_peers(triad):
    """Renaming the vendor changes the default etcd key prefix, but the triad keeps its original.

    A wiped server has no record of that prefix, so it must learn it from peers that start later.
    """
    triad.start()
    primary, secondary, tertiary = triad.nodes
    for node in primary, secondary:
        wait_until((node.state_dir / PREFIX_FILE).exists, "the prefix is stored", TRIAD_TIMEOUT_S)
    rename_vendor(triad)
    triad.close()

    shutil.rmtree(tertiary.state_dir)
    tertiary.restart()
    wait_until(tertiary.try_status, "the server responds", TRIAD_TIMEOUT_S)
    triad.start(primary, secondary)

    # It can only be a standby if it uses the same prefix as the master.
    assert tertiary.try_status()["state"] == "standby"


def test_other_vendor_on_same_addresses_forms_separate_cluster(triad, etcd, tmp_path):
    """Another vendor's triad on the same ports and etcd must not inherit the first one's state.

    The long heartbeat keeps the killed servers registered in etcd meanwhile, for 239 s.
    """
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


def test_second_triad_cannot_take_over_prefix_while_owner_is_down(triad, etcd, tmp_path):
    """A triad that is given another triad's etcd prefix must refuse to serve, and name the flag."""
    triad.start()
    grant = triad.checkout(for_s=3600).body
    with PalserverTriad(
        tmp_path / "other", etcd, "--etcd-prefix", f"/palserver/{triad.vendor}"
    ) as other_triad:
        for node in other_triad.nodes[:2]:
            node.restart()
        wait_until(
            lambda: "--etcd-prefix" in other_triad.primary.warnings(),
            "the server refuses to serve",
            TRIAD_TIMEOUT_S,
        )
        for node in triad.nodes:
            node.stop()
        # The long poll outlasts any election.
        assert other_triad.primary.checkout(headers={"Prefer": "wait=8"}).status == 503
        assert "--etcd-prefix" in other_triad.primary.warnings()
        triad.start()
        assert_grants_preserved(triad, grant)

        # With its own prefix, the second triad starts without any of the owner's seats.
        for node in other_triad.nodes:
            node.command += ["--etcd-prefix", "/other"]
            node.kill()
        other_triad.start()
        assert other_triad.pool()["in_use"] == 0


def test_triad_keeps_seat_table_when_all_ports_change(triad):
    """The state directories, not the addresses, identify the owner of the table in etcd."""
    triad.start()
    grant = triad.checkout(for_s=3600).body
    for node in triad.nodes:
        node.stop()
        node.port = free_port()
    triad.write_license()
    triad.start()
    assert_grants_preserved(triad, grant)


def test_second_triad_on_same_prefix_does_not_serve_during_failover(triad, etcd, tmp_path):
    """A triad that is given another triad's etcd prefix must not win that triad's election."""
    master = triad.start()
    with PalserverTriad(
        tmp_path / "other", etcd, "--etcd-prefix", f"/palserver/{triad.vendor}"
    ) as other_triad:
        for node in other_triad.nodes[:2]:
            node.restart()
        wait_until(
            lambda: other_triad.primary.try_status().get("quorum"), "the second triad has a quorum"
        )
        master.stop()
        triad.wait_until_serving()
        assert "--etcd-prefix" in other_triad.primary.warnings()
        assert other_triad.primary.checkout().status == 503
