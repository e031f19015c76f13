"""The slips of an ordinary year that only a triad has."""

import shlex
from contextlib import ExitStack
from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from palserver.triad.etcd import certificates
from tests.support.etcd.cluster import ETCD, HOST, RestartableProcess, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad, assert_grants_preserved
from tests.support.processes.children import wait_until
from tests.support.processes.servers import run_palserver


def test_a_dead_standby_is_a_warning_and_a_backup_leaves_no_harm(triad):
    """``sqlite3 seats.db .backup`` leaves an empty file, which must not replace the copy."""
    master = triad.start()
    triad.checkout(for_s=3600)
    dead = triad.nodes[2]
    wait_until(lambda: not master.warnings(), "all is well", TRIAD_TIMEOUT_S)
    dead.kill()
    wait_until(
        lambda: f"{dead.servername} is down" in master.warnings(), "the warning", TRIAD_TIMEOUT_S
    )
    assert master.request("GET", "/healthz").status == 200
    (dead.state_dir / "seats.db").touch()
    triad.start(dead)
    wait_until(lambda: not master.warnings(), "its end", TRIAD_TIMEOUT_S)
    assert "Migrated the" not in dead.output
    assert triad.pool()["in_use"] == 1


def test_a_standby_knows_whose_seats_a_reread_would_take(triad):
    """``--force`` reaches all three."""
    triad.start()
    triad.checkout()
    triad.write_license(G="permanent 1")
    standby = triad.nodes[2]
    refused = standby.run_command("reread")
    assert refused.returncode == 2
    assert "ann@pc7 would lose F" in refused.stderr
    assert standby.run_command("reread", "--force").returncode == 0
    assert triad.checkout(feature="G").status == 201


def test_a_table_stays_with_its_owner(triad, etcd, tmp_path):
    """Also while the owner is down. The other triad takes nothing along to a prefix of its own."""
    triad.start()
    grant = triad.checkout(for_s=3600).body
    with PalserverTriad(
        tmp_path / "other", etcd, "--etcd-prefix", f"/palserver/{triad.vendor}"
    ) as other:
        for node in other.nodes[:2]:
            node.restart()
        wait_until(lambda: "--etcd-prefix" in other.primary.warnings(), "it waits", TRIAD_TIMEOUT_S)
        for node in triad.nodes:
            node.stop()
        # As long as an election could take.
        assert other.primary.checkout(headers={"Prefer": "wait=8"}).status == 503
        assert "--etcd-prefix" in other.primary.warnings()
        triad.start()
        assert_grants_preserved(triad, grant)
        for node in other.nodes:
            node.command += ["--etcd-prefix", "/other"]
            node.kill()
        other.start()
        assert other.pool()["in_use"] == 0


def test_the_owner_keeps_its_table_when_all_ports_change(triad):
    """Its state folders show who it is."""
    triad.start()
    grant = triad.checkout(for_s=3600).body
    for node in triad.nodes:
        node.stop()
        node.port = free_port()
    triad.write_license()
    triad.start()
    assert_grants_preserved(triad, grant)


def test_the_certificate_for_etcd_is_warned_of_and_reloaded(triad, tmp_path, monkeypatch):
    """The first one has expired, so only the new one can let the servers in."""
    port, *_ = (free_port() for _ in range(6))
    first, own = triad.primary, tmp_path / "client.pem"
    assert (
        run_palserver(
            "etcd-certificates", "--license", first.license_file, first.directory
        ).returncode
        == 0
    )
    issuer = x509.load_pem_x509_certificate((first.directory / "etcd-ca.pem").read_bytes()).subject
    signer = load_pem_private_key((first.directory / "etcd-ca.key").read_bytes(), None)

    def issue(hours):
        monkeypatch.setattr(certificates, "LIFETIME", timedelta(hours=hours))
        own.write_bytes(certificates._issue_certificate(HOST, issuer, signer))

    issue(-1)
    with ExitStack() as stack:
        for node in triad.nodes[:2]:
            flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
            printed = run_palserver("etcd-config", "--license", first.license_file, *flags)
            member = RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            (member.directory / "etcd.yaml").write_text(printed.stdout)
            stack.callback(member.kill)
            member.restart()
            node.command += shlex.split(printed.stderr.partition("palserver run")[2])[2:]
            node.command += ["--etcd-ca", first.directory / "etcd-ca.pem", "--etcd-cert", own]
            node.restart()
        for node in triad.nodes[:2]:
            wait_until(
                lambda n=node: "etcd certificate expired" in n.warnings(), "warned", TRIAD_TIMEOUT_S
            )
        assert first.status()["state"] == "no_quorum"
        issue(24 * 365)
        for node in triad.nodes[:2]:
            node.run_command("reread")
        assert triad.checkout().status == 201
        assert "etcd certificate" not in first.warnings()
