"""A restart, weeks after a change, finds the same triad."""

import shutil

from palserver.triad.prefix import PREFIX_FILE
from tests.support.etcd.maintenance import site  # noqa: F401
from tests.support.etcd.managed_triad import wait_until_whole
from tests.support.etcd.triad import LIMIT_S, Triad, assert_kept
from tests.support.processes.children import wait_until


def rename_vendor(triad):
    """Reread a license whose vendor sorts first, and that lacks the old name."""
    triad.vendor = f"a{triad.vendor}"
    triad.write_license()
    assert triad.primary.administer("reread", "--force").returncode == 0


def test_a_triad_keeps_its_prefix_when_the_vendor_changes(triad):
    """One server remembers it, one was upgraded from a release that did not, and one is new."""
    triad.start()
    loan = triad.take(for_s=3600).body
    first, second, third = triad.nodes
    wait_until((second.state / PREFIX_FILE).exists, "the memory", LIMIT_S)
    prefix = f"/palserver/{triad.vendor}/"
    rename_vendor(triad)
    triad.close()
    (second.state / PREFIX_FILE).unlink()
    shutil.rmtree(third.state)
    second.restart()
    second_alone = f"etcd key prefix {prefix}"
    wait_until(lambda: second_alone in second.said, "it finds its table", LIMIT_S)
    triad.start(third)
    triad.start(first)
    assert_kept(triad, loan)
    assert all(prefix in (node.state / PREFIX_FILE).read_text() for node in (second, third))


def test_a_new_server_that_starts_first_joins_the_others_later(triad):
    """Only the state folders of two servers have the prefix, as after a restore."""
    triad.start()
    first, second, third = triad.nodes
    for node in first, second:
        wait_until((node.state / PREFIX_FILE).exists, "the memory", LIMIT_S)
    rename_vendor(triad)
    triad.close()
    shutil.rmtree(third.state)
    third.restart()
    wait_until(third.seen, "it starts", LIMIT_S)
    triad.start(first, second)
    assert third.seen()["state"] == "standby"


def test_the_triad_of_another_vendor_on_the_same_machines_is_not_joined(triad, etcd, tmp_path):
    """The killed servers stay present in etcd for their whole lease, here of 239 s."""
    triad.write_license("HEARTBEAT_INTERVAL=60")
    triad.start()
    cluster = triad.take().body["cluster"]
    triad.close()
    with Triad(tmp_path / "other", etcd) as other:
        for node, earlier in zip(other.nodes, triad.nodes, strict=True):
            node.port = earlier.port
        other.write_license()
        other.start()
        assert other.pool()["in_use"] == 0
        assert other.take().body["cluster"] != cluster


def test_a_new_heartbeat_waits_for_the_restart_of_the_member(site):  # noqa: F811
    site.start()
    node = site.nodes[2]
    node.license.write_text(
        node.license.read_text().replace("KEY=", "HEARTBEAT_INTERVAL=4 KEY=", 1)
    )
    assert "etcd member needs a restart" in node.administer("reread").stderr
    site.start(node)
    assert "etcd member needs a restart" not in node.warnings()


def test_a_reset_of_all_machines_to_snapshots_is_warned_of(site):  # noqa: F811
    """The program has seen no master fail. It recovers; the remedy for older ones also works."""
    site.start()
    wait_until_whole(site)
    site.close()
    for node in site.nodes:
        shutil.copytree(node.state, node.state.with_name("snapshot"))
    site.start()
    for _ in range(3):
        site.start(site.wait_for_master())

    def warnings():
        return " ".join(node.warnings() for node in site.nodes)

    with site.program() as (client, lease):
        assert "snapshots" not in warnings()
        site.close()
        for node in site.nodes:
            shutil.rmtree(node.state)
            node.state.with_name("snapshot").rename(node.state)
        term = lease.grant.term
        assert site.start().status()["term"] < term
        wait_until(lambda: "master as outdated" in warnings(), "the warning", LIMIT_S)
        wait_until(lambda: lease.valid and lease.grant.term < term, "the recovery", LIMIT_S)
        site.close()
        for node in site.nodes:
            shutil.rmtree(node.state / "etcd")
        site.start()
        client.checkout("F", offline="never").checkin()
        assert "master as outdated" not in warnings()
