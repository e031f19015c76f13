"""The known rules of docs/explanation/high-availability.md."""

import re

import pytest

from palclient import Client
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.children import wait_until


def wait_alone(node):
    """T1, T9: it answers, and grants nothing, though etcd is healthy."""
    wait_until(lambda: node.try_status().get("state") == "no_quorum", "it is alone")
    assert node.checkout().problem == "no-quorum"
    assert node.request("GET", "/healthz").status == 503


@pytest.mark.parametrize("keyword", ["", "PRIMARY_IS_MASTER"])
def test_the_table_of_who_serves(triad, keyword):
    """T1 to T5: each set of running servers. The seat is the same throughout (G2)."""
    triad.write_license(keyword)
    primary, secondary, tertiary = triad.nodes
    preferred = primary if keyword else secondary
    assert triad.start() is primary
    grant = triad.checkout().body

    def served_by(node):
        wait_until(lambda: triad.wait_until_serving() is node, f"the {node.role} serves")
        again = triad.checkout(grant["id"]).body
        assert again["seq"] == grant["seq"]
        assert again["cluster"] == grant["cluster"]

    primary.kill()
    served_by(secondary)
    assert tertiary.checkout().status == 421
    assert tertiary.status()["master"] == "secondary"
    assert tertiary.request("GET", "/healthz").status == 200
    primary.restart()
    served_by(preferred)
    tertiary.stop()
    served_by(preferred)
    primary.stop()
    wait_alone(secondary)
    secondary.stop()
    tertiary.restart()
    wait_alone(tertiary)
    primary.restart()
    served_by(primary)
    tertiary.kill()
    wait_alone(primary)
    # T6, T14
    assert not re.search("OUT:|CONNECTED|Connected to", tertiary.output)
    for words in "Connected to", "CONNECTED, master is", 'OUT: "F"', "Lost conn", "Lost quorum":
        assert words in primary.output


def test_an_orderly_stop_waits_for_no_lease(triad):
    """T10: the lease is longer than this test waits, and the default ttl fits it."""
    triad.write_license("HEARTBEAT_INTERVAL=20")
    master = triad.start()
    status = master.status()
    assert status["heartbeat_interval_s"] == 20
    assert status["failover_s"] == 94.5
    assert master.checkout().body["ttl_s"] == 158
    master.stop()
    assert master.process.returncode == 0
    assert triad.wait_until_serving().pool()["in_use"] == 1


def test_a_client_keeps_all_it_has_through_a_kill(triad):
    """Checkouts beyond the limits of one transaction, a place in the queue, and a returned id."""
    triad.write_license(F="permanent 11000", G="permanent 400")
    triad.start()
    returned = [triad.checkout(feature="G").body["id"] for _ in range(300)]
    triad.send_to_master(lambda master: master.request("POST", "/v1/returns", {"ids": returned}))
    assert triad.checkout(count=10_000).body["count"] == 10_000
    with Client(triad.servername, timeout=30) as client, client.checkout("F", count=1000) as lease:
        assert triad.checkout(queue=True).status == 202
        triad.wait_until_serving().kill()
        with client.checkout("G") as later:
            assert later.grant.seq > lease.grant.seq
        assert triad.renews(lease.id)
        assert triad.pool()["in_use"] == 11_000
        assert triad.pool()["queued"] == 1
        assert triad.pool("G")["in_use"] == 0
        assert triad.checkout(returned[-1], feature="G").problem == "id-returned"


def test_lines_without_ports_in_different_orders(triad):
    """T11, T13."""
    hosts = [f"127.30.{triad.primary.port % 250}.{number}" for number in (1, 2, 3)]
    for node, host, order in zip(triad.nodes, hosts, ("201", "201", "021"), strict=True):
        own = [hosts[int(each)] for each in order]
        rest = node.license_file.read_text().splitlines()[3:]
        node.license_file.write_text(
            "\n".join([*(f"SERVER {each} ANY" for each in own), *rest, ""])
        )
        # One lock of this machine for each position in the file.
        node.license_file.write_text(
            node.license_file.read_text().replace("FEATURE F", f"FEATURE {node.role}")
        )
        node.command[node.command.index("--node") + 1] = triad.nodes[own.index(host)].role
        node.host, node.port = host, 27000
    triad.start()
    names = [f"27000@{host}" for host in hosts]
    for node in triad.nodes:
        wait_until(lambda node=node: node.status()["triad"] == names, "the order is alphabetical")
        assert node.status()["role"] == node.role
        assert "SERVER line order mismatch. Using alphabetical order" in node.warnings()
    wait_until(lambda: triad.wait_until_serving().role != "tertiary", "T2")


def test_a_second_triad_keeps_off_the_keys_of_the_first(triad, etcd, tmp_path):
    """It says what to do."""
    master = triad.start()
    with PalserverTriad(
        tmp_path / "other", etcd, "--etcd-prefix", f"/palserver/{triad.vendor}"
    ) as other:
        for node in other.nodes[:2]:
            node.restart()
        wait_until(lambda: other.primary.try_status().get("quorum"), "both run")
        master.stop()
        triad.wait_until_serving()
        assert "--etcd-prefix" in other.primary.warnings()
        assert other.primary.checkout().status == 503
