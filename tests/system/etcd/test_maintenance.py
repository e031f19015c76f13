"""The steps of docs/howto/server-maintenance.md, with signed licenses and a running program."""
# ruff: noqa: F811 - fixtures

import shutil
import subprocess
from functools import partial

from tests.support.etcd.maintenance import (
    signed_triad,  # noqa: F401 - a fixture
)
from tests.support.etcd.managed_triad import wait_until_healthy
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = needs_linux("several loopback addresses")


def assert_goes_on(signed_triad, client, lease):
    """The program gets another seat, and the server knows the one that it has."""
    client.checkout("F", offline="never").checkin()
    assert lease.valid
    assert signed_triad.renews(lease.grant.id)


def checkouts_of_ann(node):
    """Return the number in the machine's report."""
    rows = map(str.split, node.run_command("report").stdout.splitlines())
    return sum(int(row[4]) for row in rows if row[:2] == ["F", "ann"])


def test_a_second_order_and_a_move(signed_triad):
    """A copy of the order adds nothing. The new machine has another key."""
    old = signed_triad.primary
    signed_triad.shrink_to(old)
    signed_triad.start()
    with signed_triad.hold_seat() as (client, lease):
        loan = signed_triad.checkout(for_s=3600).body
        signed_triad.install_license("order-2.lic", seats=2, add=True)
        shutil.copy(old.directory / "order-2.lic", old.directory / "copy.lic")
        assert old.run_command("check", "--license", old.directory).returncode == 0
        assert old.run_command("reread").returncode == 0
        assert signed_triad.pool()["total"] == 7

        new = signed_triad.new_server("primary", address_of=old)
        signed_triad.shrink_to(new)
        old.stop()
        shutil.copytree(old.state_dir, new.state_dir)
        signed_triad.start()
        assert_goes_on(signed_triad, client, lease)
    assert_grants_preserved(signed_triad, loan)
    assert checkouts_of_ann(new) == 1
    assert "loan" in new.run_command("events").stdout


def test_from_three_servers_to_one(signed_triad):
    """The standby that stays has the seats, but not the history of the master."""
    signed_triad.start()
    wait_until_healthy(signed_triad)
    first, second, third = signed_triad.nodes
    with signed_triad.hold_seat() as (client, lease):
        loan = signed_triad.checkout(for_s=3600).body
        wait_until(
            lambda: checkouts_of_ann(second) == 1, "the report of the triad", TRIAD_TIMEOUT_S
        )
        for node in third, first, second:
            node.stop()
        signed_triad.shrink_to(second)
        signed_triad.start()
        assert_goes_on(signed_triad, client, lease)
    assert "no seats are checked out" not in second.output
    assert checkouts_of_ann(first) == 1
    assert checkouts_of_ann(second) == 0
    assert_grants_preserved(signed_triad, loan)


def run_guide_commands(command, node):
    """Run the guide's block that contains ``command`` on a stopped server's directories."""
    page = blocks(ROOT / "docs/howto/server-maintenance.md")
    (script,) = [block.text for block in page if block.kind == "sh" and command in block.text]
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


def test_a_triad_is_restored_from_the_backups_of_its_machines(signed_triad):
    """The backups have no data of etcd. A program goes on, although it has seen later masters."""
    signed_triad.start()
    loan = signed_triad.checkout(for_s=3600).body

    def restart(node, meanwhile=lambda: None):
        wait_until_healthy(signed_triad)
        node.stop()
        meanwhile()
        signed_triad.start(node)

    with signed_triad.hold_seat() as (client, lease):
        for node in signed_triad.nodes:
            restart(node, partial(run_guide_commands, "tar -czf", node))
        assert_goes_on(signed_triad, client, lease)
        for _ in range(3):
            restart(signed_triad.wait_for_master())
        later = client.checkout("F", offline="never")

        signed_triad.close()
        for node in signed_triad.nodes:
            run_guide_commands("tar -xzf", node)
            assert not (node.state_dir / "etcd").exists()
        assert signed_triad.start().status()["term"] > later.grant.term
        assert_grants_preserved(signed_triad, loan)
        assert checkouts_of_ann(signed_triad.primary) == 1
        assert_goes_on(signed_triad, client, lease)
        with client.checkout("F", offline="never") as last:
            assert last.grant.seq > later.grant.seq
        for node in signed_triad.nodes:
            assert "restore is complete" in node.warnings()
            assert "delete the etcd" not in node.warnings()
