"""Replacing one server of a triad that uses an external etcd cluster."""

import json
import shutil

import pytest

from tests.support.etcd.triad import assert_grants_preserved
from tests.support.processes.children import wait_until


@pytest.mark.parametrize("lost", ["machine", "disk"])
def test_usage_history_survives_loss_of_machine_or_disk(triad, lost):
    """The secondary must report a checkout that was made before it first started.

    The primary is either replaced (``lost`` is "machine"), or restarted with an empty disk.
    """
    primary, secondary, tertiary = triad.nodes
    triad.start(primary, tertiary)
    triad.checkout(user="bob")

    def checkouts_and_gaps():
        usage = json.loads(secondary.run_command("report", "--json").stdout)
        return [(line["user"], line["checkouts"]) for line in usage["users"]], usage["missing"]

    # Both servers that were running during the checkout lose their state, one after the other.
    primary.stop()
    triad.start(secondary)
    saved = primary.state_dir.rename(primary.directory / "saved")
    if lost == "machine":
        triad.nodes[0] = triad.new_server("primary")
        triad.write_license()
        assert secondary.run_command("reread").returncode == 0
    triad.start(triad.primary)
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    triad.start(tertiary)
    assert checkouts_and_gaps() == ([("bob", 1)], [])

    # The checkout is not counted twice when the lost state directory reappears.
    tertiary.stop()
    shutil.rmtree(tertiary.state_dir)
    saved.rename(tertiary.state_dir)
    triad.start(tertiary)
    assert checkouts_and_gaps() == ([("bob", 1)], [])


def test_replacing_dead_primary_keeps_grants_and_locks_out_old_machine(triad):
    master = triad.start()
    # Four of the five seats: one checked out and three borrowed.
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    master.kill()
    triad.wait_until_serving()

    # A new license names another machine as the primary and preferred master.
    old_primary = triad.primary
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license("PRIMARY_IS_MASTER")
    assert triad.nodes[2].run_command("reread").returncode == 0
    triad.primary.restart()
    wait_until(lambda: triad.wait_until_serving() is triad.primary, "the new machine serves")
    assert_grants_preserved(triad, *grants)

    # They also survive a restart of all servers.
    triad.start()
    assert_grants_preserved(triad, *grants)
    assert triad.checkout(count=2).problem == "seats-taken"

    # If the old primary comes back with the old license, it must not serve.
    triad.primary.stop()
    old_primary.restart()
    wait_until(
        lambda: "licenses have different SERVER lines" in old_primary.warnings(),
        "the server refuses to serve",
    )
    assert old_primary.checkout().problem == "no-quorum"
    assert_grants_preserved(triad, *grants)


@pytest.mark.parametrize("reread_index", [0, 1])
def test_surviving_servers_change_roles_when_server_lines_move_up(triad, reread_index):
    """The dead primary's line is removed, so each survivor's --node flag names the wrong role.

    A reread on either survivor (``reread_index``) must update both, and advise the new flag.
    """
    triad.start()
    grants = triad.checkout().body, triad.checkout(count=3, for_s=3600).body
    triad.primary.kill()
    triad.wait_until_serving()

    triad.nodes = [*triad.nodes[1:], triad.new_server("tertiary")]
    triad.write_license()
    result = triad.nodes[reread_index].run_command("reread")
    roles = ["primary", "secondary"]
    assert result.returncode == 0
    assert f"Use --node {roles[reread_index]}" in result.stderr
    wait_until(lambda: [node.status()["role"] for node in triad.nodes[:2]] == roles, "new roles")
    assert_grants_preserved(triad, *grants)

    # The replacement joins as the tertiary.
    triad.start(triad.nodes[2])
    assert_grants_preserved(triad, *grants)


def test_master_steps_down_when_removed_from_license(triad):
    """A replaced master must stop serving, since clients with the new list could not find it."""
    old_master = triad.start()
    grant = triad.checkout().body
    triad.nodes[0] = triad.new_server("primary")
    triad.write_license()
    assert triad.nodes[2].run_command("reread").returncode == 0
    assert_grants_preserved(triad, grant)
    assert old_master.status()["state"] == "no_quorum"
