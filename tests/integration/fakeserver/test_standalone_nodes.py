"""Authentication between nodes that are started separately with ``fakeserver --node``."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import trustme

from fakeserver.__main__ import main
from palclient import Client, cli
from tests.support.ports import free_ports
from tests.support.processes.children import FAST_HEARTBEAT_S, PythonProcess, wait_until

pytestmark = [pytest.mark.long, pytest.mark.real]

ROLES = ("primary", "secondary", "tertiary")


@contextmanager
def run_nodes(
    directory: Path,
    ports: Sequence[int],
    arguments_by_role: Mapping[str, Sequence[str]],
    environment: Mapping[str, str],
) -> Iterator[list[PythonProcess]]:
    """Run one node process per role. ``{}`` in an environment value is replaced by the role."""
    servers = ",".join(f"{port}@127.0.0.1" for port in ports)
    with ExitStack() as stack:
        processes = [
            stack.enter_context(
                PythonProcess(
                    "fakeserver",
                    *("--triad", servers, "--feature", "X=1", "--node", role),
                    *("--state-dir", str(directory / role), *extra_arguments),
                    module=True,
                    environment={
                        name: template.format(role) for name, template in environment.items()
                    },
                )
            )
            for role, extra_arguments in arguments_by_role.items()
        ]
        for node in processes:
            node.wait_for_line("@127.0.0.1")
        yield processes


def wait_for_log(directory: Path, message: str) -> None:
    """Wait until the debug log in a node's state directory contains the message."""
    log = directory / "debug.log"
    wait_until(lambda: message in log.read_text("utf-8"), "a line in the log")


def test_secret_mismatch_is_reported_once_without_revealing_secret(tmp_path: Path) -> None:
    ports = free_ports(3)
    arguments_by_role = dict.fromkeys(ROLES[:2], ())
    secrets = {"FAKESERVER_SECRET": "the secret of the {}"}  # Formatted with each role.
    with run_nodes(tmp_path, ports, arguments_by_role, secrets) as processes:
        wait_for_log(tmp_path / "primary", "different secrets")
        processes[0].process.terminate()
        processes[0].wait_for_exit()
    message = f"{ports[1]}@127.0.0.1 rejected this server because they have different secrets"

    assert processes[0].stderr.count(message) == 1
    assert "the secret of" not in processes[0].stderr


# ----------------------------------------------------------------------------------- certificates


def write_tls_files(
    directory: Path, name: str, authority: trustme.CA, host: str
) -> tuple[str, ...]:
    """Write a certificate, its key and its CA; return the node options that use them."""
    cert_file = str(directory / f"{name}.crt")
    key_file = str(directory / f"{name}.key")
    ca_file = str(directory / f"{name}.ca")
    certificate = authority.issue_cert(host)
    certificate.cert_chain_pems[0].write_to_path(cert_file)
    certificate.private_key_pem.write_to_path(key_file)
    authority.cert_pem.write_to_path(ca_file)
    return ("--tls-cert", cert_file, "--tls-key", key_file, "--tls-ca", ca_file)


def post_heartbeat(port: int, authority: trustme.CA, client_cert: trustme.LeafCert | None) -> int:
    """Send an empty peer heartbeat with an optional client certificate; return the status."""
    context = ssl.create_default_context()
    authority.configure_trust(context)
    if client_cert is not None:
        client_cert.configure_cert(context)
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=10)
    connection.request("POST", "/v1/peer/heartbeat", b"{}")
    try:
        return connection.getresponse().status
    finally:
        connection.close()


def test_nodes_authenticate_peers_by_certificate_without_secret(tmp_path: Path) -> None:
    authority = trustme.CA()
    ports = free_ports(3)
    heartbeat_option = "--heartbeat", str(FAST_HEARTBEAT_S)
    arguments_by_role = {
        role: [*write_tls_files(tmp_path, role, authority, "127.0.0.1"), *heartbeat_option]
        for role in ROLES
    }
    servers = ",".join(f"{port}@127.0.0.1" for port in ports)
    with (
        run_nodes(tmp_path, ports, arguments_by_role, {}) as processes,
        Client(servers, tls=str(tmp_path / "primary.ca")) as client,
    ):
        client.checkout("X", timeout=30).checkin()
        processes[0].process.kill()
        client.checkout("X", timeout=30).checkin()
        # Without a certificate for one of the triad's hosts, a peer message is forbidden.
        assert post_heartbeat(ports[1], authority, None) == 403
        assert post_heartbeat(ports[1], authority, authority.issue_cert("pc7")) == 403
        # With one, it passes authentication, and fails only because it is empty.
        assert post_heartbeat(ports[1], authority, authority.issue_cert("127.0.0.1")) == 400


def test_nodes_with_different_cas_log_tls_failure(tmp_path: Path) -> None:
    """Otherwise the mistake would look like a network failure."""
    ports = free_ports(3)
    arguments_by_role = {
        role: write_tls_files(tmp_path, role, trustme.CA(), "127.0.0.1") for role in ROLES[:2]
    }
    with run_nodes(tmp_path, ports, arguments_by_role, {}):
        wait_for_log(tmp_path / "primary", f"TLS connection to {ports[1]}@127.0.0.1 failed: ")


def test_nodes_require_licensed_server_key_and_client_verifies_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node starts only with the key on its SERVER line, and a verifying client accepts it.

    The keys and the signed license are created as in docs/explanation/security.md.
    """
    monkeypatch.setenv("FAKESERVER_SECRET", "the same for all three")
    for name in ("publisher", *ROLES):
        assert cli.main(["license", "keygen", f"{tmp_path / name}.pem"]) == 0

    publisher_key, *server_keys = capsys.readouterr().out.split()
    license_file = str(tmp_path / "a.dat")
    servers = ",".join(f"{port}@127.0.0.1" for port in free_ports(3))
    license_options = (
        f"--servers {servers} --hostids ANY,ANY,ANY"
        f" --server-keys {','.join(server_keys)} --feature X=1"
    )
    sign_option = f"--sign={tmp_path}/publisher.pem"
    assert cli.main(["license", "new", license_file, *license_options.split(), sign_option]) == 0

    def node_arguments(role: str, key_name: str) -> list[str]:
        path_options = [f"--state-dir={tmp_path / role}", f"--server-key={tmp_path / key_name}.pem"]
        return ["--license", license_file, "--node", role, *path_options]

    # A node does not start with an unlicensed key or a missing key file.
    for key_name, message in (("publisher", "no SERVER line"), ("missing", "cannot be read")):
        assert main(node_arguments("primary", key_name)) == 2
        assert message in capsys.readouterr().err
    with ExitStack() as stack:
        for role in ROLES:
            stack.enter_context(
                PythonProcess("fakeserver", *node_arguments(role, role), module=True)
            )
        with Client(servers, publisher_keys=[publisher_key]) as client:
            client.checkout("X", timeout=30).checkin()
