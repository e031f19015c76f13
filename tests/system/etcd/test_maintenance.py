"""The steps of docs/howto/server-maintenance.md, with signed licenses and a running program."""
# ruff: noqa: F811 - fixtures

import shutil
import subprocess
from functools import partial

from tests.support.etcd.maintenance import (
    site,  # noqa: F401 - a fixture
)
from tests.support.etcd.managed_triad import wait_until_whole
from tests.support.etcd.triad import LIMIT_S, assert_kept
from tests.support.processes.children import wait_until
from tests.support.systems import needs_linux
from tools.markdown import ROOT, blocks

pytestmark = needs_linux("several loopback addresses")


def assert_goes_on(site, client, lease):
    """The program gets another seat, and the server knows the one that it has."""
    client.checkout("F", offline="never").checkin()
    assert lease.valid
    assert site.renews(lease.grant.id)


def checkouts_of_ann(node):
    """Return the number in the machine's report."""
    rows = map(str.split, node.administer("report").stdout.splitlines())
    return sum(int(row[4]) for row in rows if row[:2] == ["F", "ann"])


def test_a_second_order_and_a_move(site):
    """A copy of the order adds nothing. The new machine has another key."""
    old = site.primary
    site.keep_only(old)
    site.start()
    with site.program() as (client, lease):
        loan = site.take(for_s=3600).body
        site.sell("order-2.lic", seats=2, add=True)
        shutil.copy(old.folder / "order-2.lic", old.folder / "copy.lic")
        assert old.administer("check", "--license", old.folder).returncode == 0
        assert old.administer("reread").returncode == 0
        assert site.pool()["total"] == 7

        new = site.new_server("primary", place=old)
        site.keep_only(new)
        old.stop()
        shutil.copytree(old.state, new.state)
        site.start()
        assert_goes_on(site, client, lease)
    assert_kept(site, loan)
    assert checkouts_of_ann(new) == 1
    assert "loan" in new.administer("events").stdout


def test_from_three_servers_to_one(site):
    """The standby that stays has the seats, but not the history of the master."""
    site.start()
    wait_until_whole(site)
    first, second, third = site.nodes
    with site.program() as (client, lease):
        loan = site.take(for_s=3600).body
        wait_until(lambda: checkouts_of_ann(second) == 1, "the report of the triad", LIMIT_S)
        for node in third, first, second:
            node.stop()
        site.keep_only(second)
        site.start()
        assert_goes_on(site, client, lease)
    assert "no seats are checked out" not in second.said
    assert checkouts_of_ann(first) == 1
    assert checkouts_of_ann(second) == 0
    assert_kept(site, loan)


def run_guide_commands(command, node):
    """Run the guide's block that contains ``command`` on a stopped server's directories."""
    page = blocks(ROOT / "docs/howto/server-maintenance.md")
    (script,) = [block.text for block in page if block.kind == "sh" and command in block.text]
    for old, new in (
        ("systemctl", "true"),
        ("palserver", node.state.name),
        ("/var/lib", "."),
        ("/var/backups", "backups"),
    ):
        script = script.replace(old, new)
    subprocess.run(["sh", "-ec", script], cwd=node.state.parent, timeout=LIMIT_S, check=True)


def test_a_triad_is_restored_from_the_backups_of_its_machines(site):
    """The backups have no data of etcd. A program goes on, although it has seen later masters."""
    site.start()
    loan = site.take(for_s=3600).body

    def restart(node, meanwhile=lambda: None):
        wait_until_whole(site)
        node.stop()
        meanwhile()
        site.start(node)

    with site.program() as (client, lease):
        for node in site.nodes:
            restart(node, partial(run_guide_commands, "tar -czf", node))
        assert_goes_on(site, client, lease)
        for _ in range(3):
            restart(site.wait_for_master())
        later = client.checkout("F", offline="never")

        site.close()
        for node in site.nodes:
            run_guide_commands("tar -xzf", node)
            assert not (node.state / "etcd").exists()
        assert site.start().status()["term"] > later.grant.term
        assert_kept(site, loan)
        assert checkouts_of_ann(site.primary) == 1
        assert_goes_on(site, client, lease)
        with client.checkout("F", offline="never") as last:
            assert last.grant.seq > later.grant.seq
        for node in site.nodes:
            assert "restore is complete" in node.warnings()
            assert "delete the etcd" not in node.warnings()
