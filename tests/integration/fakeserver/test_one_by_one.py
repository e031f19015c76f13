"""Nodes that are started one by one, with ``python -m fakeserver --node``."""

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
def nodes(
    folder: Path,
    ports: Sequence[int],
    given: Mapping[str, Sequence[str]],
    environment: Mapping[str, str],
) -> Iterator[list[PythonProcess]]:
    """Start nodes, each with arguments of its own."""
    servers = ",".join(f"{port}@127.0.0.1" for port in ports)
    with ExitStack() as stack:
        started = [
            stack.enter_context(
                PythonProcess(
                    "fakeserver",
                    *("--triad", servers, "--feature", "X=1", "--node", role),
                    *("--state-dir", str(folder / role), *own),
                    module=True,
                    environment={each: text.format(role) for each, text in environment.items()},
                )
            )
            for role, own in given.items()
        ]
        for node in started:
            node.wait_for_line("@127.0.0.1")
        yield started


def wait_for_log(folder: Path, words: str) -> None:
    """Wait until a node has written these words."""
    log = folder / "debug.log"
    wait_until(lambda: words in log.read_text("utf-8"), "a line in the log")


def test_servers_with_different_secrets_are_told(tmp_path: Path) -> None:
    """On standard error and in the log, not as a broken network."""
    ports, given = free_ports(3), dict.fromkeys(ROLES[:2], ())
    secrets = {"FAKESERVER_SECRET": "the secret of the {}"}
    with nodes(tmp_path, ports, given, secrets) as started:
        wait_for_log(tmp_path / "primary", "different secrets")
        started[0].process.terminate()
        started[0].wait_for_exit()
    said = f"{ports[1]}@127.0.0.1 rejected this server because they have different secrets"
    assert started[0].stderr.count(said) == 1
    assert "the secret of" not in started[0].stderr


# ----------------------------------------------------------------------------------- certificates


def certificate(folder: Path, name: str, authority: trustme.CA, host: str) -> tuple[str, ...]:
    """Write a certificate with its key in another file; return the arguments of its server."""
    issued, paths = (
        authority.issue_cert(host),
        [folder / f"{name}.{kind}" for kind in ("crt", "key")],
    )
    issued.cert_chain_pems[0].write_to_path(paths[0])
    issued.private_key_pem.write_to_path(paths[1])
    authority.cert_pem.write_to_path(folder / f"{name}.ca")
    ca_file = str(folder / f"{name}.ca")
    return ("--tls-cert", str(paths[0]), "--tls-key", str(paths[1]), "--tls-ca", ca_file)


def status_of_heartbeat(port: int, authority: trustme.CA, own: trustme.LeafCert | None) -> int:
    """Return how a node answers a message for peers from somebody with this certificate."""
    context = ssl.create_default_context()
    authority.configure_trust(context)
    if own is not None:
        own.configure_cert(context)
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=10)
    connection.request("POST", "/v1/peer/heartbeat", b"{}")
    try:
        return connection.getresponse().status
    finally:
        connection.close()


def test_servers_know_each_other_by_their_certificates(tmp_path: Path) -> None:
    """Without a secret, each with a certificate of its own; strangers are refused."""
    authority, ports = trustme.CA(), free_ports(3)
    beat = "--heartbeat", str(FAST_HEARTBEAT_S)
    given = {role: [*certificate(tmp_path, role, authority, "127.0.0.1"), *beat] for role in ROLES}
    servers = ",".join(f"{port}@127.0.0.1" for port in ports)
    with (
        nodes(tmp_path, ports, given, {}) as started,
        Client(servers, tls=str(tmp_path / "primary.ca")) as client,
    ):
        client.checkout("X", timeout=30).checkin()
        started[0].process.kill()
        client.checkout("X", timeout=30).checkin()
        assert status_of_heartbeat(ports[1], authority, None) == 403
        assert status_of_heartbeat(ports[1], authority, authority.issue_cert("pc7")) == 403
        # A message, but an empty one.
        assert status_of_heartbeat(ports[1], authority, authority.issue_cert("127.0.0.1")) == 400


def test_servers_of_different_authorities_are_told(tmp_path: Path) -> None:
    """On standard error and in the log, not as a broken network."""
    ports = free_ports(3)
    given = {role: certificate(tmp_path, role, trustme.CA(), "127.0.0.1") for role in ROLES[:2]}
    with nodes(tmp_path, ports, given, {}):
        wait_for_log(tmp_path / "primary", f"TLS connection to {ports[1]}@127.0.0.1 failed: ")


def test_servers_sign_with_the_keys_that_the_publisher_has_licensed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """K1: the steps of docs/explanation/security.md."""
    monkeypatch.setenv("FAKESERVER_SECRET", "the same for all three")
    for name in ("publisher", *ROLES):
        assert cli.main(["license", "keygen", f"{tmp_path / name}.pem"]) == 0
    publisher, *keys = capsys.readouterr().out.split()
    file, servers = str(tmp_path / "a.dat"), ",".join(f"{at}@127.0.0.1" for at in free_ports(3))
    sold = f"--servers {servers} --hostids ANY,ANY,ANY --server-keys {','.join(keys)} --feature X=1"
    assert (
        cli.main(["license", "new", file, *sold.split(), f"--sign={tmp_path}/publisher.pem"]) == 0
    )

    def arguments(role: str, key: str) -> list[str]:
        own = [f"--state-dir={tmp_path / role}", f"--server-key={tmp_path / key}.pem"]
        return ["--license", file, "--node", role, *own]

    for key, words in (("publisher", "no SERVER line"), ("missing", "cannot be read")):
        assert main(arguments("primary", key)) == 2
        assert words in capsys.readouterr().err
    with ExitStack() as stack:
        for role in ROLES:
            stack.enter_context(PythonProcess("fakeserver", *arguments(role, role), module=True))
        with Client(servers, publisher_keys=[publisher]) as client:
            client.checkout("X", timeout=30).checkin()
