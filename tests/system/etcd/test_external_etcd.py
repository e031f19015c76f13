"""Certificates and logins for an etcd cluster that palserver does not manage."""

import re
import shlex
import shutil
from contextlib import ExitStack
from datetime import timedelta

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from palserver.triad.etcd import certificates
from tests.support.etcd.cluster import ETCD, HOST, RestartableProcess, free_port
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until
from tests.support.processes.servers import run_palserver


def test_etcd_config_sets_up_mutual_tls_and_rejoins_wiped_member(triad, tmp_path):
    """Run an external etcd cluster from the files that ``palserver etcd-config`` generates.

    It must require client certificates, and ``--join`` must re-add a member that lost its data.
    """
    # Reserve a client port and a peer port for each of the three members.
    port, *_ = (free_port() for _ in range(6))
    primary = triad.primary
    tertiary = triad.nodes[2]
    assert (
        run_palserver(
            "etcd-certificates", "--license", primary.license_file, primary.directory
        ).returncode
        == 0
    )

    def write_etcd_config(node, *extra_flags):
        """Generate a node's etcd.yaml, and return the command's messages."""
        flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
        result = run_palserver(
            "etcd-config", "--license", primary.license_file, *flags, *extra_flags
        )
        (tmp_path / node.role / "etcd.yaml").write_text(result.stdout)
        return result.stderr

    with ExitStack() as stack:
        members = []
        for node in triad.nodes:
            members.append(
                RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            )
            # The command prints the flags for "palserver run".
            node.command += shlex.split(write_etcd_config(node).partition("palserver run")[2])
            stack.callback(members[-1].kill)
            members[-1].restart()
        triad.start(*triad.nodes[:2])
        grant = triad.checkout().body

        # With --etcd-ca but no client certificate, a server cannot connect.
        tertiary.command += ["--etcd-ca", primary.directory / "etcd-ca.pem"]
        tertiary.restart()
        wait_until(lambda: "certificate" in tertiary.warnings(), "the certificate warning")
        assert tertiary.status()["state"] == "no_quorum"
        tertiary.kill()

        # --join is refused until the old member has stopped and its data is gone.
        assert "already contains" in write_etcd_config(tertiary, "--join")
        assert "still running" in write_etcd_config(
            tertiary, "--join", "--data-dir", tmp_path / "empty"
        )
        members[2].kill()
        shutil.rmtree(members[2].directory / "data")
        assert "Removed the member" in write_etcd_config(tertiary, "--join")
        assert "waiting for the new member" in write_etcd_config(tertiary, "--join")
        members[2].restart()
        wait_until(lambda: "ready to serve client" in members[2].output, "the member rejoins")

        # The rejoined member counts toward the quorum.
        members[0].kill()
        assert triad.checkin(grant["id"]).status == 200
        assert triad.pool()["in_use"] == 0


def test_triad_logs_in_to_etcd_again_after_etcd_restart(etcd, tmp_path):
    """The etcd user may only access the triad's prefix. A restart invalidates its auth token."""
    for command in (
        "user add root:secret",
        "user grant-role root root",
        "role add pal",
        "role grant-permission pal readwrite --prefix /ours/",
        "user add pal:word",
        "user grant-role pal pal",
        "auth enable",
    ):
        etcd.etcdctl(*command.split())
    (tmp_path / "login").write_text("pal:word\n")
    flags = "--etcd-prefix", "/ours", "--etcd-login", tmp_path / "login"
    with PalserverTriad(tmp_path, etcd, *flags) as triad:
        triad.start()
        assert triad.checkout().body["count"] == 1
        etcd.members[0].restart()
        assert triad.checkout(count=2).body["count"] == 2


def test_expired_etcd_certificate_is_reported_and_replaced_by_reread(triad, tmp_path, monkeypatch):
    """An expired client certificate locks the servers out of etcd. Renewal needs no restart."""
    # Reserve a client port and a peer port for each of the three members.
    port, *_ = (free_port() for _ in range(6))
    primary = triad.primary
    client_cert = tmp_path / "client.pem"

    # Create the etcd CA, and load it to issue client certificates.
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

    # Start two etcd members, and two servers whose certificate expired an hour ago.
    write_client_cert(-1)
    with ExitStack() as stack:
        for node in triad.nodes[:2]:
            flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / node.role / "data"
            result = run_palserver("etcd-config", "--license", primary.license_file, *flags)
            member = RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
            (member.directory / "etcd.yaml").write_text(result.stdout)
            stack.callback(member.kill)
            member.restart()
            # The command prints the flags for "palserver run". Skip "--license FILE".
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
                lambda n=node: "etcd certificate expired" in n.warnings(),
                "the expiry warning",
                TRIAD_TIMEOUT_S,
            )
        assert primary.status()["state"] == "no_quorum"

        write_client_cert(24 * 365)
        for node in triad.nodes[:2]:
            node.run_command("reread")
        assert triad.checkout().status == 201
        assert "etcd certificate" not in primary.warnings()


def test_expiry_of_ca_that_verifies_etcd_is_reported(triad, tmp_path, monkeypatch):
    """The CA file also has a long-lived CA, so only etcd's certificate tells which one counts."""
    port, *_ = (free_port() for _ in range(6))
    node = triad.primary
    list(certificates.write_missing_certificates(tmp_path / "other", []))
    monkeypatch.setattr(certificates, "LIFETIME", timedelta(days=3))
    list(certificates.write_missing_certificates(node.directory, []))
    run_palserver("etcd-certificates", "--license", node.license_file, node.directory)
    bundle = tmp_path / "bundle.pem"
    authorities = (path / "etcd-ca.pem" for path in (tmp_path / "other", node.directory))
    bundle.write_text("".join(path.read_text() for path in authorities))

    flags = "--node", node.role, "--port", port, "--data-dir", tmp_path / "data"
    result = run_palserver("etcd-config", "--license", node.license_file, *flags)
    member = RestartableProcess([ETCD, "--config-file", "etcd.yaml"], tmp_path / node.role)
    # A member only accepts clients once it has a quorum, so leave out the other two.
    config = re.sub(r'(initial-cluster: "[^,]*).*', r'\1"', result.stdout)
    (member.directory / "etcd.yaml").write_text(config)
    with ExitStack() as stack:
        stack.callback(member.kill)
        member.restart()
        node.command += shlex.split(result.stderr.partition("palserver run")[2])[2:]
        node.command += ["--etcd-ca", bundle]
        node.restart()
        wait_until(lambda: "etcd CA certificate expires" in node.warnings(), "the warning")
