"""Migrating a standalone server to a triad, with the servers starting in every order."""

import json
import shutil

import pytest

from palclient import Client, ConfigError, LeaseState
from palclient.redirect import plan_redirect
from tests.support.etcd.migration import (
    StandaloneToTriadMigration,
    wait_for_logged_warning,
)
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_doctor_reports, assert_grants_preserved
from tests.support.processes.children import wait_until


def assert_waits_for(node, awaited):
    """Assert that ``node`` has a quorum, but refuses checkouts until ``awaited`` joins."""
    wait_until(lambda: node.try_status().get("quorum"), "a quorum", TRIAD_TIMEOUT_S)
    # The long poll outlasts any election.
    refused = node.checkout(headers={"Prefer": "wait=9"})
    assert refused.status == 503
    assert f"waiting for {awaited.servername}" in refused.body["detail"]


def test_lease_survives_migration_redirect_and_loss_of_old_server(triad, tmp_path):
    """A running client follows its seat from a standalone server to the triad that it joins."""
    migration = StandaloneToTriadMigration(triad)
    ini = tmp_path / "site.ini"
    migration.run_standalone()
    ini.write_text(f"[License]\nSERVERNAME={migration.node.servername}\n")
    with Client(ini=ini) as client, client.checkout("F", ttl=60) as lease:
        grant = lease.grant

        migration.join_triad()
        triad.start(*migration.new_nodes)
        migration.wait_until_migrated({"cluster": grant.cluster})

        # Rewrite the client's INI file, and kill the only server that it knew before.
        plan_redirect(ini, to=triad.servername).apply(journal=tmp_path / "journal")
        migration.node.kill()

        wait_until(
            lambda: client.config.servername.is_triad,
            "the client reloads SERVERNAME",
            2 * TRIAD_TIMEOUT_S,
        )
        wait_until(lambda: lease.state is LeaseState.HELD, "the seat is renewed", TRIAD_TIMEOUT_S)
        assert lease.grant == grant
        assert triad.pool()["in_use"] == 1


def test_grants_survive_migration_to_triad_and_back(triad):
    migration = StandaloneToTriadMigration(triad)
    # One checked-out seat and two borrowed seats.
    grants = migration.start_with_grants()
    migration.join_triad()
    wait_until(
        lambda: migration.node.try_status().get("state") == "no_quorum",
        "the server refuses to serve",
        TRIAD_TIMEOUT_S,
    )
    triad.start(*migration.new_nodes)
    assert_grants_preserved(triad, *grants)
    assert triad.pool()["in_use"] == 3
    wait_until(lambda: not any(node.warnings() for node in triad.nodes), "no warning is left")

    # A restart does not import the returned seat again.
    triad.checkin(grants[0]["id"])
    triad.start(migration.node)
    assert triad.pool()["in_use"] == 2

    # Back on a single-server license, the server still knows the borrowed seats.
    triad.close()
    migration.run_standalone()
    assert_grants_preserved(triad, grants[1])


@pytest.mark.parametrize("line", [0, 2])
def test_new_servers_wait_for_standalone_server_to_join(triad, line):
    """Serving without the old server's seat table could grant its seats twice.

    The new servers keep waiting while it is down, even if only one of them has seen it serving.
    ``line`` is the index of its SERVER line in the triad's license.
    """
    migration = StandaloneToTriadMigration(triad, line)
    grants = migration.start_with_grants()
    late_node, early_node = migration.new_nodes
    early_node.restart()
    wait_for_logged_warning(early_node, f"waiting for {migration.node.servername}")
    migration.node.stop()
    late_node.restart()
    assert_waits_for(late_node, migration.node)
    assert_doctor_reports(triad, f"waiting for {migration.node.servername}", late_node)

    migration.join_triad()
    migration.wait_until_migrated(grants[0])
    assert_grants_preserved(triad, *grants)
    assert triad.checkout(count=3).problem == "seats-taken"
    wait_until(
        lambda: "triad warnings have cleared" in early_node.output,
        "the recovery is logged",
        TRIAD_TIMEOUT_S,
    )

    # If the old server is not on the first SERVER line, the new primary must be confirmed.
    if line:
        wait_for_logged_warning(migration.node, "is a new address for the primary")
        assert migration.node.run_command("reread", "--force").returncode == 0
    wait_until(lambda: not any(node.warnings() for node in triad.nodes), "no warning is left")


def test_new_servers_wait_for_lost_state_until_restarted(triad):
    """If the old server has lost its seat table, the triad waits for it until restarted.

    Restarting the new servers abandons the lost seats.
    """
    migration = StandaloneToTriadMigration(triad)
    migration.start_with_grants()
    for node in migration.new_nodes:
        node.restart()
        wait_for_logged_warning(node, "triad is waiting for")
    # The old server joins without its state directory, so it even waits for its own seat table.
    migration.node.stop()
    migration.node.state_dir.rename(migration.node.directory / "forgotten")
    migration.join_triad()
    assert_waits_for(migration.node, migration.node)
    triad.start(*migration.new_nodes)
    assert triad.pool()["in_use"] == 0


def test_new_servers_wait_for_old_server_with_wrong_etcd_prefix(triad):
    """The new servers must wait for the old server's seats while a typo keeps it from joining.

    It no longer runs standalone, but the term in its status shows that it has served before.
    """
    migration = StandaloneToTriadMigration(triad)
    migration.start_with_grants()
    migration.join_triad()
    migration.node.command = [*migration.node.command, "--etcd-prefix", "/mistyped"]
    migration.node.restart()
    wait_until(
        lambda: migration.node.try_status().get("term"),
        "the server reports a term",
        TRIAD_TIMEOUT_S,
    )
    for node in migration.new_nodes:
        node.restart()
    assert_waits_for(migration.new_nodes[0], migration.node)


def test_seats_are_merged_when_old_server_joins_late(triad, tmp_path, monkeypatch):
    """Two new servers form a triad while the standalone server that it replaces is down.

    Both sides grant seats. All must stay valid after the merge, even beyond the licensed five.
    """
    for name in "HOME", "XDG_STATE_HOME":
        monkeypatch.setenv(name, str(tmp_path))

    # The standalone server grants four of its five seats, and stops.
    migration = StandaloneToTriadMigration(triad)
    migration.run_standalone()
    with Client(migration.node.servername, timeout=30) as client:
        client.borrow("F", count=3, for_s=3600)
    old_grant = migration.node.checkout().body
    migration.node.stop()

    # The new servers have never seen it, and grant three more.
    master = triad.start(*migration.new_nodes)
    wait_for_logged_warning(master, f"{migration.node.servername} has never joined")
    with Client(triad.servername, timeout=30) as client:
        # Returning the old server's seats here fails. The triad records their ID as returned, which
        # must not make the merge drop them.
        with pytest.raises(ConfigError, match="borrowed from another triad"):
            client.return_borrowed("F")
        client.borrow("F", count=2, for_s=3600)
    new_grant = triad.checkout().body

    # Once it joins, all seven are counted, and the borrowed ones can be returned.
    migration.run_standalone()
    wait_for_logged_warning(master, f"{migration.node.servername} is running as a single server")
    migration.join_triad()
    migration.wait_until_migrated(old_grant)
    assert_doctor_reports(triad, "granted seats independently")
    assert_grants_preserved(triad, old_grant)
    assert triad.renews(new_grant["id"])
    assert triad.pool()["in_use"] == 7
    assert triad.checkout().problem == "seats-taken"
    with Client(triad.servername, timeout=30) as client:
        assert sorted(seat.count for seat in client.return_borrowed("F")) == [2, 3]
    assert triad.pool()["in_use"] == 2
    assert "joined" not in master.warnings()
    assert "single server" not in master.warnings()


def test_history_of_cloned_standalone_server_is_counted_once(triad):
    """The new servers are copies of the old one, taken after its first and second checkouts.

    Their usage histories overlap, so the triad's reports must not simply add them up.
    """

    def read_history(node):
        report = json.loads(node.run_command("report", "--json", "--by-group").stdout)
        checkouts_by_name = [
            (row.get("user") or row["group"], row["checkouts"])
            for row in report["users"] + report["groups"]
        ]
        return report["features"][0]["checkouts"], dict(checkouts_by_name), report["missing"]

    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text("HOST_GROUP lab pc*\n")
    migration = StandaloneToTriadMigration(triad)

    # Make three checkouts on the standalone server, and a fourth on the triad.
    for user, clone in zip(("ann", "bob", "ann"), (*migration.new_nodes, None), strict=True):
        migration.run_standalone()
        migration.node.checkin(migration.node.checkout(user=user).body["id"])
        migration.node.stop()
        if clone:
            shutil.copytree(migration.node.state_dir, clone.state_dir)
    migration.join_triad()
    triad.start(*migration.new_nodes)
    triad.checkout(user="bob")

    # Total checkouts, checkouts by user or group, and gaps in the history.
    expected = 4, {"ann": 2, "bob": 2, "lab": 4}, []
    assert [read_history(node) for node in triad.nodes] == [expected] * 3
    events = json.loads(migration.new_nodes[0].run_command("events", "--json").stdout)["events"]
    assert [event["user"] for event in events if event["kind"] == "checkout"] == ["ann", "bob"] * 2

    # The history stays complete without the old server.
    migration.node.stop()
    assert read_history(triad.wait_until_serving()) == expected
