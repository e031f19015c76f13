"""One server grows to three, in each order in which they can start."""

import json
import shutil

import pytest

from palclient import Client, ConfigError, LeaseState
from palclient.redirect import plan_redirect
from tests.support.etcd.growth import (
    TriadMigration,
    wait_for_logged_warning,
)
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_doctor_reports, assert_grants_preserved
from tests.support.processes.children import wait_until


def assert_waits(node, awaited):
    """A checkout is refused with the cause, after longer than any election takes."""
    wait_until(lambda: node.try_status().get("quorum"), "two servers run", TRIAD_TIMEOUT_S)
    refused = node.checkout(headers={"Prefer": "wait=9"})
    assert refused.status == 503
    assert f"waiting for {awaited.servername}" in refused.body["detail"]


def test_a_running_program_follows_the_growth_and_outlives_the_old_server(triad, tmp_path):
    old, ini = TriadMigration(triad), tmp_path / "site.ini"
    old.run_standalone()
    ini.write_text(f"[License]\nSERVERNAME={old.node.servername}\n")
    with Client(ini=ini) as client, client.checkout("F", ttl=60) as lease:
        grant = lease.grant
        old.join_triad()
        triad.start(*old.new_nodes)
        old.wait_until_migrated({"cluster": grant.cluster})
        plan_redirect(ini, to=triad.servername).apply(journal=tmp_path / "journal")
        old.node.kill()
        wait_until(
            lambda: client.config.servername.is_triad, "the program follows", 2 * TRIAD_TIMEOUT_S
        )
        wait_until(lambda: lease.state is LeaseState.HELD, "the seat is renewed", TRIAD_TIMEOUT_S)
        assert lease.grant == grant
        assert triad.pool()["in_use"] == 1


def test_the_old_server_starts_first_and_ends_alone_again(triad):
    """It brings its seats, its cluster id and its term, and nobody is warned."""
    old = TriadMigration(triad)
    grants = old.start_with_grants()
    old.join_triad()
    wait_until(
        lambda: old.node.try_status().get("state") == "no_quorum", "it waits", TRIAD_TIMEOUT_S
    )
    triad.start(*old.new_nodes)
    assert_grants_preserved(triad, *grants)
    assert triad.pool()["in_use"] == 3
    wait_until(lambda: not any(node.warnings() for node in triad.nodes), "no warning is left")
    triad.checkin(grants[0]["id"])
    triad.start(old.node)
    assert triad.pool()["in_use"] == 2
    triad.close()
    old.run_standalone()
    assert_grants_preserved(triad, grants[1])


@pytest.mark.parametrize("line", [0, 2])
def test_the_new_servers_wait_for_one_that_they_have_seen_serve(triad, line):
    """Also while it restarts, and if only one of them has seen it."""
    old = TriadMigration(triad, line)
    grants = old.start_with_grants()
    later, witness = old.new_nodes
    witness.restart()
    wait_for_logged_warning(witness, f"waiting for {old.node.servername}")
    old.node.stop()
    later.restart()
    assert_waits(later, old.node)
    assert_doctor_reports(triad, f"waiting for {old.node.servername}", later)
    old.join_triad()
    old.wait_until_migrated(grants[0])
    assert_grants_preserved(triad, *grants)
    assert triad.checkout(count=3).problem == "seats-taken"
    wait_until(
        lambda: "triad warnings have cleared" in witness.output, "the log says so", TRIAD_TIMEOUT_S
    )
    if line:
        wait_for_logged_warning(old.node, "is a new address for the primary")
        assert old.node.run_command("reread", "--force").returncode == 0
    wait_until(lambda: not any(node.warnings() for node in triad.nodes), "no warning is left")


def test_they_wait_for_its_state_folder_until_they_are_restarted(triad):
    """That is how an administrator gives its seats up."""
    old = TriadMigration(triad)
    old.start_with_grants()
    for node in old.new_nodes:
        node.restart()
        wait_for_logged_warning(node, "triad is waiting for")
    old.node.stop()
    old.node.state_dir.rename(old.node.directory / "forgotten")
    old.join_triad()
    assert_waits(old.node, old.node)
    triad.start(*old.new_nodes)
    assert triad.pool()["in_use"] == 0


def test_they_wait_for_an_old_server_that_cannot_reach_etcd(triad):
    """It is no single server any more, but its status shows that it has had terms."""
    old = TriadMigration(triad)
    old.start_with_grants()
    old.join_triad()
    old.node.command = [*old.node.command, "--etcd-prefix", "/mistyped"]
    old.node.restart()
    wait_until(lambda: old.node.try_status().get("term"), "it answers", TRIAD_TIMEOUT_S)
    for node in old.new_nodes:
        node.restart()
    assert_waits(old.new_nodes[0], old.node)


def test_an_old_server_that_was_down_joins_late(triad, tmp_path, monkeypatch):
    """Each step is warned of. All seats are counted, and all can be returned."""
    for name in "HOME", "XDG_STATE_HOME":
        monkeypatch.setenv(name, str(tmp_path))
    old = TriadMigration(triad)
    old.run_standalone()
    with Client(old.node.servername, timeout=30) as client:
        client.borrow("F", count=3, for_s=3600)
    held = old.node.checkout().body
    old.node.stop()
    master = triad.start(*old.new_nodes)
    wait_for_logged_warning(master, f"{old.node.servername} has never joined")
    with Client(triad.servername, timeout=30) as client:
        # The new triad notes the id as returned, though its seats stay usable.
        with pytest.raises(ConfigError, match="borrowed from another triad"):
            client.return_borrowed("F")
        client.borrow("F", count=2, for_s=3600)
    other = triad.checkout().body

    old.run_standalone()
    wait_for_logged_warning(master, f"{old.node.servername} is running as a single server")
    old.join_triad()
    old.wait_until_migrated(held)
    assert_doctor_reports(triad, "granted seats independently")
    assert_grants_preserved(triad, held)
    assert triad.renews(other["id"])
    assert triad.pool()["in_use"] == 7
    assert triad.checkout().problem == "seats-taken"
    with Client(triad.servername, timeout=30) as client:
        assert sorted(seat.count for seat in client.return_borrowed("F")) == [2, 3]
    assert triad.pool()["in_use"] == 2
    assert "joined" not in master.warnings()
    assert "single server" not in master.warnings()


def test_clones_of_the_single_server_bring_its_past_once(triad):
    """Also if it has gone on after it was cloned, and when it is lost later."""

    def past(node):
        report = json.loads(node.run_command("report", "--json", "--by-group").stdout)
        names = [
            (e.get("user") or e["group"], e["checkouts"])
            for e in report["users"] + report["groups"]
        ]
        return report["features"][0]["checkouts"], dict(names), report["missing"]

    for node in triad.nodes:
        (node.directory / f"{triad.vendor}.opt").write_text("HOST_GROUP lab pc*\n")
    old = TriadMigration(triad)
    for user, clone in zip(("ann", "bob", "ann"), (*old.new_nodes, None), strict=True):
        old.run_standalone()
        old.node.checkin(old.node.checkout(user=user).body["id"])
        old.node.stop()
        if clone:
            shutil.copytree(old.node.state_dir, clone.state_dir)
    old.join_triad()
    triad.start(*old.new_nodes)
    triad.checkout(user="bob")
    expected = 4, {"ann": 2, "bob": 2, "lab": 4}, []
    assert [past(node) for node in triad.nodes] == [expected] * 3
    events = json.loads(old.new_nodes[0].run_command("events", "--json").stdout)["events"]
    assert [each["user"] for each in events if each["kind"] == "checkout"] == ["ann", "bob"] * 2
    old.node.stop()
    assert past(triad.wait_until_serving()) == expected
