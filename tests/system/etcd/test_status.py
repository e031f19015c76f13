"""A server's status shows whether a machine can be stopped, and why the triad is not serving."""

import shutil

import pytest

from palserver.model.roles import ROLES
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE
from tests.support.etcd.cluster import ETCD
from tests.support.etcd.keyed_triad import KeyAuthenticatedTriad, wait_for_warning
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux

linux_only = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def keyed_triad(tmp_path):
    """A triad with managed etcd and server keys, not started yet."""
    with KeyAuthenticatedTriad(tmp_path) as triad:
        yield triad


def use_etcd_script(node, script):
    """Make a server run a shell script instead of etcd, and return the script's path."""
    program = node.directory / "etcd"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    node.command += ["--etcd-program", program]
    return program


@linux_only
def test_new_server_reports_standby_only_once_its_etcd_member_votes(keyed_triad):
    """Administrators take "standby" to mean that the master can be stopped safely."""
    master = keyed_triad.start()
    borrowed = keyed_triad.checkout(for_s=3600).body
    keyed_triad.nodes[2].kill()
    # Its member may have been the etcd leader. A reread would fail during the election.
    wait_for_warning(master, "is down")

    # The replacement's etcd member does not start until the file "go" exists.
    keyed_triad.nodes[2] = new = keyed_triad.new_server(ROLES[2])
    keyed_triad.write_license()
    wait_for_go_file = 'while [ "$1" != --version -a ! -e go ]; do sleep 0.1; done'
    use_etcd_script(new, f'{wait_for_go_file}; exec {ETCD} "$@"')
    new.restart()
    result = master.run_command("reread")
    assert result.returncode == 0, result.stderr
    # Without its member, the new server redirects clients to the master, but is not a standby.
    wait_for_warning(new, "is not voting")
    wait_until(lambda: new.try_status().get("master"), "it follows the master", TRIAD_TIMEOUT_S)
    assert new.try_status()["state"] != "standby"
    wait_until(
        lambda: new.checkout().problem == "not-master", "it names the master", TRIAD_TIMEOUT_S
    )

    # As soon as it reports "standby", the triad must survive stopping the master.
    (new.directory / "go").touch()
    keyed_triad.wait_until_serving().stop()
    assert_grants_preserved(keyed_triad, borrowed)


@linux_only
def test_sole_survivor_advises_rebuild_after_both_peers_are_replaced(keyed_triad):
    keyed_triad.start()
    borrowed = keyed_triad.checkout(for_s=3600).body
    survivor, *lost = keyed_triad.nodes

    # While the peers may still return, the warning only points to the etcd ports.
    for node in lost:
        node.kill()
    wait_for_warning(survivor, "etcd has no quorum")
    # The ports are named once a poll has found the members unreachable.
    wait_for_warning(survivor, f"{keyed_triad.etcd_port} and {keyed_triad.etcd_port + 1}")
    assert "delete" not in survivor.warnings()

    # Once the license replaces both peers, the quorum cannot return without a rebuild.
    keyed_triad.nodes[1:] = [keyed_triad.new_server(role) for role in ROLES[1:]]
    keyed_triad.write_license()
    assert "Restore a triad" in survivor.run_command("reread").stderr
    wait_for_warning(survivor, REBUILD_ADVICE)
    assert "Cannot reach any etcd member" not in survivor.warnings()

    # Following the advice restores the seats.
    survivor.stop()
    shutil.rmtree(survivor.state_dir / "etcd")
    survivor.restart()
    wait_until(survivor.try_status, "the survivor runs", TRIAD_TIMEOUT_S)
    keyed_triad.start(*keyed_triad.nodes[1:])
    assert_grants_preserved(keyed_triad, borrowed)


@linux_only
def test_etcd_without_ed25519_support_is_explained_in_status(keyed_triad):
    """If etcd is too old to read the server's Ed25519 certificate, the server must say so.

    The script exits at startup, like an etcd that was built with Go 1.12.
    """
    node = keyed_triad.primary
    use_etcd_script(node, '[ "$1" = --version ] && exec echo "etcd Version: 3.4.18"; exit 1')
    node.restart()
    wait_for_warning(node, "etcd 3.4.18 cannot read Ed25519 certificates")
    wait_until(
        lambda: "Ed25519" in node.checkout().body["detail"],
        "refusals give the cause",
        TRIAD_TIMEOUT_S,
    )


def test_dead_standby_is_reported_and_ignores_empty_database_on_restart(triad):
    """The master warns while a standby is down, and its restart changes no seats.

    Backing up a missing seats.db with ``sqlite3`` leaves an empty file, which the standby must not
    import as a standalone server's seat table.
    """
    master = triad.start()
    triad.checkout(for_s=3600)
    standby = triad.nodes[2]
    wait_until(lambda: not master.warnings(), "no warnings", TRIAD_TIMEOUT_S)

    standby.kill()
    wait_until(
        lambda: f"{standby.servername} is down" in master.warnings(), "the warning", TRIAD_TIMEOUT_S
    )
    assert master.request("GET", "/healthz").status == 200

    (standby.state_dir / "seats.db").touch()
    triad.start(standby)
    wait_until(lambda: not master.warnings(), "the warning clears", TRIAD_TIMEOUT_S)
    assert "Migrated the" not in standby.output
    assert triad.pool()["in_use"] == 1
