"""Take seats through a real forward proxy, with plain requests and with CONNECT."""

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
from tests.system.proxies.programs import PASSWORD, haproxy, tinyproxy

pytestmark = [pytest.mark.slow, pytest.mark.real]


@pytest.fixture(params=["plain", "tls"])
def triad(request, monkeypatch):
    """Run a triad that the environment trusts."""
    with FakeTriad(
        features={"X": 20}, tls=request.param == "tls", ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        if request.param == "tls":
            monkeypatch.setenv("PALCLIENT_CAFILE", str(triad.ca_file))
        yield triad


def url(port, password=PASSWORD):
    """Return the URL of the proxy."""
    return f"http://ann:{password}@127.0.0.1:{port}"


def passed(log):
    """Return the number of requests that the proxy has logged."""
    return log.read_text().count("Request (file descriptor")


def test_a_seat_is_kept_through_a_failover(triad):
    """The proxy answers for the dead master, and passes the parked requests on."""
    with tinyproxy() as (port, log), Client(triad.servername, proxy=url(port)) as client:
        with client.checkout("X") as lease:
            triad.wait_until_serving(WAIT_TIMEOUT_S).kill()
            client.checkout("X", timeout=WAIT_TIMEOUT_S).checkin()
            lease._session.leases.make_all_due(0)
            wait_until(lambda: client.counters.renewals, "the lease is renewed")
            lease.ensure_held()
        assert passed(log) >= 2
        wait_until(lambda: client.usage()[0].in_use == 0, "the seats are back")


def test_asyncio_follows_the_variables_of_the_system(triad, monkeypatch):
    """NO_PROXY exempts the servers."""

    async def take():
        async with AsyncClient(triad.servername, proxy="system") as client:
            assert all(await asyncio.gather(*(client.checkout("X") for _ in range(5))))

    with tinyproxy() as (port, log):
        for name in ("http_proxy", "https_proxy"):
            monkeypatch.setenv(name, url(port))
        for exempt, is_used in (("127.0.0.0/8", False), ("other.example", True)):
            monkeypatch.setenv("no_proxy", exempt)
            asyncio.run(take())
            assert bool(passed(log)) is is_used


def test_the_ini_file_routes_the_commands_and_its_password_stays_there(triad, tmp_path):
    """Also with the most detailed log."""
    ini, bundle, said = tmp_path / "client.ini", tmp_path / "bundle.zip", ""
    other = triad.servername.replace("127.0.0.1", "localhost")
    with tinyproxy() as (port, log):
        trust = f"CAFILE={triad.ca_file}\n" if triad.ca_file else ""
        ini.write_text(f"[License]\nSERVERNAME={other}\nPROXY={url(port)}\n{trust}")
        environment = {"PALCLIENT_LOG": "debug", "PALCLIENT_CAFILE": str(triad.ca_file or "")}
        for *command, asks in (
            ("redirect", "--to", triad.servername, "--verify", "--dry-run", True),
            ("status", "--usage", "--timeout=30", "--ini", True),
            ("doctor", "--timeout=30", "--bundle", str(bundle), "--ini", True),
            ("config", "--ini", False),
            ("config", "--json", "--ini", False),
        ):
            before = passed(log)
            with PythonProcess(
                "palclient", *command, str(ini), module=True, environment=environment
            ) as run:
                assert run.wait_for_exit() == 0, (run.stdout_lines, run.stderr)
            assert (passed(log) > before) is asks
            said += f"{run.stdout_lines}{run.stderr}"
        palclient.checkout("X", ini=ini).checkin()
        assert passed(log) > before
    with zipfile.ZipFile(bundle) as file:
        said += str([file.read(name) for name in file.namelist()])
    assert f"PROXY=http://***@127.0.0.1:{port}" in said
    assert PASSWORD not in said
    assert b64encode(f"ann:{PASSWORD}".encode()).decode() not in said


def test_a_missing_or_wrong_password_is_reported(triad, caplog):
    """For a wrong one, some versions of tinyproxy answer 401."""
    with tinyproxy() as (port, _), caplog.at_level(logging.DEBUG):
        for proxy in (f"http://127.0.0.1:{port}", url(port, "mistyped")):
            with (
                Client(triad.servername, proxy=proxy) as client,
                pytest.raises(NoServerReachable, match=r"HTTP 40[17] .* password") as caught,
            ):
                client.checkout("X", timeout=0)
            assert "mistyped" not in f"{caught.value}{caught.value.probes}{caplog.text}"


def test_a_port_that_connect_may_not_reach_is_reported():
    """Most proxies allow only 443."""
    with (
        faulty_servers.closed_port() as server,
        tinyproxy("ConnectPort 443") as (port, _),
        Client(f"{server}@127.0.0.1", tls=True, proxy=url(port)) as client,
        pytest.raises(NoServerReachable, match=r"HTTP 403 .* does not allow this host or port"),
    ):
        client.checkout("X", timeout=0)


def test_a_proxy_may_itself_speak_tls(triad, tmp_path, monkeypatch):
    """The system must trust its certificate."""
    authority, pem = trustme.CA(), tmp_path / "proxy.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with tinyproxy() as (inner, _), haproxy([inner], "tcp", bind=f"ssl crt {pem}") as (port, _):
        proxy = url(port).replace("http:", "https:")
        with Client(triad.servername, proxy=proxy) as client:
            detail = client.status(timeout=WAIT_TIMEOUT_S).nodes[0].detail
            assert f"{port}: its certificate has an unknown issuer" in detail
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        with Client(triad.servername, proxy=proxy) as client, client.checkout("X") as lease:
            assert lease.valid
