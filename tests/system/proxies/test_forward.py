"""Check out seats through a real forward proxy, with plain HTTP and with CONNECT."""

import asyncio
import logging
import zipfile
from base64 import b64encode

import pytest
import trustme

import palclient
from fakeserver import FakeTriad
from palclient import AsyncClient, Client, NoServerReachable
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.system.proxies.proxy_servers import PASSWORD, haproxy, tinyproxy

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.fixture(params=["plain", "tls"])
def triad(request, monkeypatch):
    """Yield a serving triad, with or without TLS. Clients trust its CA through PALCLIENT_CAFILE."""
    with FakeTriad(
        features={"X": 20}, tls=request.param == "tls", ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        if request.param == "tls":
            monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        yield triad


def proxy_url(port, password=PASSWORD):
    """Return the proxy's URL, including credentials."""
    return f"http://ann:{password}@127.0.0.1:{port}"


def count_proxied_requests(log):
    """Return the number of requests in tinyproxy's log file."""
    return log.read_text().count("Request (file descriptor")


def test_lease_survives_failover_through_proxy(triad):
    """The proxy returns errors for the dead master, and forwards long polls to the other nodes."""
    with tinyproxy() as (port, log), Client(triad.servername, proxy=proxy_url(port)) as client:
        with client.checkout("X") as lease:
            # Kill the master. The next checkout waits for the failover.
            triad.wait_until_serving(WAIT_TIMEOUT_S).kill()
            client.checkout("X", timeout=WAIT_TIMEOUT_S).checkin()
            renewals = client.counters.renewals
            # Force an immediate renewal.
            lease._session.leases.make_all_due(0)
            wait_until(lambda: client.counters.renewals > renewals, "the lease is renewed")
            lease.ensure_held()
        assert count_proxied_requests(log) >= 2
        wait_until(lambda: client.usage()[0].in_use == 0, "the seats are back")


def test_async_client_honors_proxy_environment_variables(triad, monkeypatch):

    async def checkout_five_seats():
        async with AsyncClient(triad.servername, proxy="system") as client:
            assert all(await asyncio.gather(*(client.checkout("X") for _ in range(5))))

    with tinyproxy() as (port, log):
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, proxy_url(port))
        for no_proxy, expects_proxy in (("127.0.0.0/8", False), ("other.example", True)):
            monkeypatch.setenv("no_proxy", no_proxy)
            asyncio.run(checkout_five_seats())
            assert bool(count_proxied_requests(log)) is expects_proxy


def test_commands_use_ini_proxy_without_leaking_its_password(triad, tmp_path):
    """The password must not appear in command output, debug logs or the support bundle."""
    ini = tmp_path / "client.ini"
    bundle = tmp_path / "bundle.zip"
    all_output = ""
    old_servername = triad.servername.replace("127.0.0.1", "localhost")
    with tinyproxy() as (port, log):
        cafile_line = f"CAFILE={triad.ca_file}\n" if triad.ca_file else ""
        ini.write_text(
            f"[License]\nSERVERNAME={old_servername}\nPROXY={proxy_url(port)}\n{cafile_line}"
        )
        environment = {"PALCLIENT_LOG": "debug", "PALCLIENT_CAFILE": str(triad.ca_file or "")}
        # Each row is a command, followed by whether it should send requests through the proxy.
        for *command, sends_requests in (
            ("redirect", "--to", triad.servername, "--verify", "--dry-run", True),
            ("status", "--usage", "--timeout=30", "--ini", True),
            ("doctor", "--timeout=30", "--bundle", str(bundle), "--ini", True),
            ("config", "--ini", False),
            ("config", "--json", "--ini", False),
        ):
            requests_before = count_proxied_requests(log)
            with PythonProcess(
                "palclient", *command, str(ini), module=True, environment=environment
            ) as process:
                assert process.wait_for_exit() == 0, (process.stdout_lines, process.stderr)
            assert (count_proxied_requests(log) > requests_before) is sends_requests
            all_output += f"{process.stdout_lines}{process.stderr}"
        # The Python API uses the INI file's proxy too.
        palclient.checkout("X", ini=ini).checkin()
        assert count_proxied_requests(log) > requests_before

    with zipfile.ZipFile(bundle) as archive:
        all_output += str([archive.read(name) for name in archive.namelist()])
    assert f"PROXY=http://***@127.0.0.1:{port}" in all_output
    assert PASSWORD not in all_output
    assert b64encode(f"ann:{PASSWORD}".encode()).decode() not in all_output


def test_missing_or_wrong_proxy_password_is_reported(triad, caplog):
    """The error must point to the proxy password, without revealing it in messages or logs.

    Some versions of tinyproxy respond to a wrong password with 401 instead of 407.
    """
    with tinyproxy() as (port, _), caplog.at_level(logging.DEBUG):
        for proxy in (f"http://127.0.0.1:{port}", proxy_url(port, "mistyped")):
            with (
                Client(triad.servername, proxy=proxy) as client,
                pytest.raises(NoServerReachable, match=r"HTTP 40[17] .* password") as exc_info,
            ):
                client.checkout("X", timeout=0)
            assert "mistyped" not in f"{exc_info.value}{exc_info.value.probes}{caplog.text}"


def test_forbidden_connect_port_is_reported():
    """Most proxies allow CONNECT only to port 443."""
    with (
        faulty_servers.closed_port() as server_port,
        tinyproxy("ConnectPort 443") as (port, _),
        Client(f"{server_port}@127.0.0.1", tls=True, proxy=proxy_url(port)) as client,
        pytest.raises(NoServerReachable, match=r"HTTP 403 .* does not allow this host or port"),
    ):
        client.checkout("X", timeout=0)


def test_https_proxy_requires_system_trusted_certificate(triad, tmp_path, monkeypatch):
    """haproxy terminates TLS in front of tinyproxy, which makes it an HTTPS proxy."""
    authority = trustme.CA()
    pem = tmp_path / "proxy.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with (
        tinyproxy() as (plain_port, _),
        haproxy([plain_port], "tcp", bind=f"ssl crt {pem}") as (port, _),
    ):
        proxy = proxy_url(port).replace("http:", "https:")
        with Client(triad.servername, proxy=proxy) as client:
            detail = client.status(timeout=WAIT_TIMEOUT_S).nodes[0].detail
            assert f"{port}: its certificate has an unknown issuer" in detail
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        with Client(triad.servername, proxy=proxy) as client, client.checkout("X") as lease:
            assert lease.valid
