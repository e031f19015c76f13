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


def test_dead_standby_is_reported_and_ignores_empty_database_on_restart(triad):
    """``sqlite3 seats.db .backup`` creates an empty seats.db, which must not be imported."""
    master = triad.start()
    triad.checkout(for_s=3600)
    standby = triad.nodes[2]
    wait_until(lambda: not master.warnings(), "all is well", TRIAD_TIMEOUT_S)

    standby.kill()
    wait_until(
        lambda: f"{standby.servername} is down" in master.warnings(), "the warning", TRIAD_TIMEOUT_S
    )
    assert master.request("GET", "/healthz").status == 200

    (standby.state_dir / "seats.db").touch()
    triad.start(standby)
    wait_until(lambda: not master.warnings(), "its end", TRIAD_TIMEOUT_S)
    assert "Migrated the" not in standby.output
    assert triad.pool()["in_use"] == 1


def test_reread_on_standby_needs_force_to_remove_held_feature(triad):
    triad.start()
    triad.checkout()
    triad.write_license(G="permanent 1")
    standby = triad.nodes[2]
    refused = standby.run_command("reread")
    assert refused.returncode == 2
    assert "ann@pc7 would lose F" in refused.stderr
    assert standby.run_command("reread", "--force").returncode == 0
    assert triad.checkout(feature="G").status == 201


def test_second_triad_cannot_take_over_prefix_while_owner_is_down(triad, etcd, tmp_path):
    triad.start()
    grant = triad.checkout(for_s=3600).body
    with PalserverTriad(
        tmp_path / "other", etcd, "--etcd-prefix", f"/palserver/{triad.vendor}"
    ) as other_triad:
        for node in other_triad.nodes[:2]:
            node.restart()
        wait_until(
            lambda: "--etcd-prefix" in other_triad.primary.warnings(), "it waits", TRIAD_TIMEOUT_S
        )
        for node in triad.nodes:
            node.stop()
        # The long poll outlasts any election.
        assert other_triad.primary.checkout(headers={"Prefer": "wait=8"}).status == 503
        assert "--etcd-prefix" in other_triad.primary.warnings()
        triad.start()
        assert_grants_preserved(triad, grant)

        # With its own prefix, the second triad starts without any of the owner's seats.
        for node in other_triad.nodes:
            node.command += ["--etcd-prefix", "/other"]
            node.kill()
        other_triad.start()
        assert other_triad.pool()["in_use"] == 0


def test_triad_keeps_seat_table_when_all_ports_change(triad):
    """The state directories, not the addresses, identify the owner of the table in etcd."""
    triad.start()
    grant = triad.checkout(for_s=3600).body
    for node in triad.nodes:
        node.stop()
        node.port = free_port()
    triad.write_license()
    triad.start()
    assert_grants_preserved(triad, grant)


def test_expired_etcd_certificate_is_reported_and_replaced_by_reread(triad, tmp_path, monkeypatch):
    # Reserve a client port and a peer port for each of the three members.
    port, *_ = (free_port() for _ in range(6))
    primary, client_cert = triad.primary, tmp_path / "client.pem"
    assert (
        run_palserver(
            "etcd-certificates", "--license", primary.license_file, primary.directory
        ).returncode
        == 0
    )
    issuer = x509.load_pem_x509_certificate(
        (primary.directory / "etcd-ca.pem").read_bytes()
    ).subject
    signer = load_pem_private_key((primary.directory / "etcd-ca.key").read_bytes(), None)

    def write_client_cert(lifetime_hours):
        monkeypatch.setattr(certificates, "LIFETIME", timedelta(hours=lifetime_hours))
        client_cert.write_bytes(certificates._issue_certificate(HOST, issuer, signer))

    write_client_cert(-1)
    with ExitStack() as stack:
        for node in triad.nodes[:2]:
            flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
            result = run_palserver("etcd-config", "--license", primary.license_file, *flags)
            member = RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            (member.directory / "etcd.yaml").write_text(result.stdout)
            stack.callback(member.kill)
            member.restart()
            # The command prints the flags for "palserver run".
            node.command += shlex.split(result.stderr.partition("palserver run")[2])[2:]
            node.command += [
                "--etcd-ca",
                primary.directory / "etcd-ca.pem",
                "--etcd-cert",
                client_cert,
            ]
            node.restart()
        for node in triad.nodes[:2]:
            wait_until(
                lambda n=node: "etcd certificate expired" in n.warnings(), "warned", TRIAD_TIMEOUT_S
            )
        assert primary.status()["state"] == "no_quorum"

        write_client_cert(24 * 365)
        for node in triad.nodes[:2]:
            node.run_command("reread")
        assert triad.checkout().status == 201
        assert "etcd certificate" not in primary.warnings()
