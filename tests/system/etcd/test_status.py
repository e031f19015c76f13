"""The status says whether a machine may be stopped, and why nobody serves."""

import shutil

import pytest

from palserver.model.roles import ROLES
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE
from tests.support.etcd.cluster import ETCD
from tests.support.etcd.keyed_triad import ServerKeyTriad, wait_for_warning
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux

pytestmark = needs_linux("several loopback addresses, and /proc")


@pytest.fixture
def triad(tmp_path):
    """Not started yet."""
    with ServerKeyTriad(tmp_path) as made:
        yield made


def give_program(node, text):
    """Let a server run a script in place of etcd; return the script."""
    program = node.directory / "etcd"
    program.write_text(f"#!/bin/sh\n{text}\n")
    program.chmod(0o755)
    node.command += ["--etcd-program", program]
    return program


def test_the_master_may_be_stopped_as_soon_as_a_new_machine_is_a_standby(triad):
    """The new machine starts before the reread, and its member is held up."""
    master = triad.start()
    loan = triad.checkout(for_s=3600).body
    triad.nodes[2].kill()
    # Its member may have led etcd. A reread without a quorum fails, so the election must be over.
    wait_for_warning(master, "is down")
    triad.nodes[2] = new = triad.new_server(ROLES[2])
    triad.write_license()
    wait = 'while [ "$1" != --version -a ! -e go ]; do sleep 0.1; done'
    give_program(new, f'{wait}; exec {ETCD} "$@"')
    new.restart()
    done = master.run_command("reread")
    assert done.returncode == 0, done.stderr
    wait_for_warning(new, "is not voting")
    wait_until(lambda: new.try_status().get("master"), "it follows the master", TRIAD_TIMEOUT_S)
    assert new.try_status()["state"] != "standby"
    wait_until(
        lambda: new.checkout().problem == "not-master", "it names the master", TRIAD_TIMEOUT_S
    )
    (new.directory / "go").touch()
    triad.wait_until_serving().stop()
    assert_grants_preserved(triad, loan)


def test_the_survivor_of_two_lost_machines_names_a_recipe_that_works(triad):
    """The survivor rereads the license for itself and two empty machines."""
    triad.start()
    loan = triad.checkout(for_s=3600).body
    survivor, *lost = triad.nodes
    for node in lost:
        node.kill()
    wait_for_warning(survivor, "etcd has no quorum")
    assert f"{triad.etcd_port} and {triad.etcd_port + 1}" in survivor.warnings()
    assert "delete" not in survivor.warnings()
    triad.nodes[1:] = [triad.new_server(role) for role in ROLES[1:]]
    triad.write_license()
    assert "Restore a triad" in survivor.run_command("reread").stderr
    wait_for_warning(survivor, REBUILD_ADVICE)
    assert "Cannot reach any etcd member" not in survivor.warnings()
    survivor.stop()
    shutil.rmtree(survivor.state_dir / "etcd")
    survivor.restart()
    wait_until(survivor.try_status, "the survivor runs", TRIAD_TIMEOUT_S)
    triad.start(*triad.nodes[1:])
    assert_grants_preserved(triad, loan)


def test_a_member_that_cannot_read_its_certificate_is_explained(triad):
    """The script ends as a build with Go 1.12 does."""
    node = triad.primary
    give_program(node, '[ "$1" = --version ] && exec echo "etcd Version: 3.4.18"; exit 1')
    node.restart()
    wait_for_warning(node, "etcd 3.4.18 cannot read Ed25519 certificates")
    wait_until(
        lambda: "Ed25519" in node.checkout().body["detail"], "clients hear it too", TRIAD_TIMEOUT_S
    )
