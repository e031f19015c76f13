"""The procedures in docs/howto/server-maintenance.md, while an application holds a seat."""

import shutil
import subprocess
from functools import partial

from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = needs_linux("several loopback addresses")


def assert_client_unaffected(signed_triad, client, lease):
    """Assert that the client can check out another seat, and that its lease is still renewed."""
    client.checkout("F", offline="never").checkin()
    assert lease.valid
    assert signed_triad.renews(lease.grant.id)


def reported_checkouts(node):
    """Return the checkouts of F by the default user, ann, in a server's ``palserver report``."""
    rows = map(str.split, node.run_command("report").stdout.splitlines())
    return sum(int(row[4]) for row in rows if row[:2] == ["F", "ann"])


def test_single_server_keeps_seats_through_add_on_and_machine_move(signed_triad):
    """Held and borrowed seats survive an add-on license and a move of the state directory."""
    old = signed_triad.primary
    # Issue a single-server license for this machine.
    signed_triad.shrink_to(old)
    signed_triad.start()
    with signed_triad.hold_seat() as (client, lease):
        borrowed = signed_triad.checkout(for_s=3600).body

        # The add-on raises five seats to seven. A copy of it adds nothing.
        signed_triad.install_license("order-2.lic", seats=2, add=True)
        shutil.copy(old.directory / "order-2.lic", old.directory / "copy.lic")
        assert old.run_command("check", "--license", old.directory).returncode == 0
        assert old.run_command("reread").returncode == 0
        assert signed_triad.pool()["total"] == 7

        # The new machine has the same address, but a different server key.
        new = signed_triad.new_server("primary", address_of=old)
        signed_triad.shrink_to(new)
        old.stop()
        shutil.copytree(old.state_dir, new.state_dir)
        signed_triad.start()
        assert_client_unaffected(signed_triad, client, lease)

    assert_grants_preserved(signed_triad, borrowed)
    # The usage history and the event log have moved too. A "loan" event is a borrowed seat.
    assert reported_checkouts(new) == 1
    assert "loan" in new.run_command("events").stdout


def test_shrinking_triad_to_standby_keeps_seats_but_not_history(signed_triad):
    """The secondary gets a single-server license, and continues alone.

    It has a copy of all seats, but retains usage history only from periods when it was master.
    """
    signed_triad.start()
    wait_until_healthy(signed_triad)
    primary, secondary, tertiary = signed_triad.nodes
    with signed_triad.hold_seat() as (client, lease):
        borrowed = signed_triad.checkout(for_s=3600).body
        wait_until(
            lambda: reported_checkouts(secondary) == 1, "the report of the triad", TRIAD_TIMEOUT_S
        )

        for node in tertiary, primary, secondary:
            node.stop()
        signed_triad.shrink_to(secondary)
        signed_triad.start()
        assert_client_unaffected(signed_triad, client, lease)
    # The secondary did not start with an empty seat table, but only the primary has the history.
    assert "no seats are checked out" not in secondary.output
    assert reported_checkouts(primary) == 1
    assert reported_checkouts(secondary) == 0
    assert_grants_preserved(signed_triad, borrowed)


def run_guide_commands(command, node):
    """Run the guide's block that contains ``command`` on a stopped server's directories."""
    page = blocks(ROOT / "docs/howto/server-maintenance.md")
    (script,) = [block.text for block in page if block.kind == "sh" and command in block.text]
    # Skip systemctl, and map the guide's paths to this server's directories.
    for old, new in (
        ("systemctl", "true"),
        ("palserver", node.state_dir.name),
        ("/var/lib", "."),
        ("/var/backups", "backups"),
    ):
        script = script.replace(old, new)
    subprocess.run(
        ["sh", "-ec", script], cwd=node.state_dir.parent, timeout=TRIAD_TIMEOUT_S, check=True
    )


def test_triad_restored_from_backups_keeps_serving_running_client(signed_triad):
    """Back up and restore all three servers with the maintenance guide's commands.

    The backups contain no etcd data, and the client has seen later terms than they record. Terms
    and sequence numbers must still increase, or the client would reject the restored master.
    """
    signed_triad.start()
    borrowed = signed_triad.checkout(for_s=3600).body

    def restart(node, while_stopped=lambda: None):
        wait_until_healthy(signed_triad)
        node.stop()
        while_stopped()
        signed_triad.start(node)

    with signed_triad.hold_seat() as (client, lease):
        # Back up one server at a time.
        for node in signed_triad.nodes:
            restart(node, partial(run_guide_commands, "tar -czf", node))
        assert_client_unaffected(signed_triad, client, lease)

        # Each failover increases the term.
        for _ in range(3):
            restart(signed_triad.wait_for_master())
        lease_after_backup = client.checkout("F", offline="never")

        # Restore all servers from their backups.
        signed_triad.close()
        for node in signed_triad.nodes:
            run_guide_commands("tar -xzf", node)
            assert not (node.state_dir / "etcd").exists()
        assert signed_triad.start().status()["term"] > lease_after_backup.grant.term
        assert_grants_preserved(signed_triad, borrowed)
        assert reported_checkouts(signed_triad.primary) == 1
        assert_client_unaffected(signed_triad, client, lease)
        with client.checkout("F", offline="never") as lease_after_restore:
            assert lease_after_restore.grant.seq > lease_after_backup.grant.seq
        for node in signed_triad.nodes:
            assert "restore is complete" in node.warnings()
            assert "delete the etcd" not in node.warnings()
