"""Reach the servers under other names: behind nginx and haproxy, and from a web page."""

import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from palclient import Client, NoServerReachable, Verdict, doctor
from tests.support.processes.children import FAST_HEARTBEAT_S, WAIT_TIMEOUT_S, wait_until
from tests.support.processes.servers import ProtocolClient, ServerProcess
from tests.system.proxies.programs import haproxy, nginx

pytestmark = [pytest.mark.slow, pytest.mark.real]

ALIAS = "licenses.corp.test"


@pytest.fixture
def triad():
    """Run a triad."""
    with FakeTriad(features={"F": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture(params=["fakeserver", "palserver"])
def master_port(request, tmp_path):
    """Run each kind of server."""
    if request.param == "fakeserver":
        yield request.getfixturevalue("triad").wait_until_serving(WAIT_TIMEOUT_S).port
    else:
        with ServerProcess(tmp_path) as server:
            server.start()
            yield server.port


def passing_on(port, more=""):
    """Return a location of nginx that keeps the Host of the client."""
    host = "proxy_set_header Host $http_host;"
    return f"location /v1/ {{ proxy_pass http://127.0.0.1:{port}; {host} {more} }}"


def test_an_alias_gets_a_seat_without_a_setting(master_port, monkeypatch):
    """Directly, as with a CNAME, and through nginx."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *rest: resolve("127.0.0.1", *rest))
    with nginx(passing_on(master_port)) as (front, _):
        for port in (master_port, front):
            with Client(f"{port}@{ALIAS}") as client, client.checkout("F") as lease:
                assert lease.valid
            for host, status in (("192.0.2.9:27000", 200), (ALIAS, 403)):
                assert (
                    ProtocolClient(port).request("GET", "/v1/usage", headers={"Host": host}).status
                    == status
                )


def complaints(servers):
    """Return the verdict of the doctor for each reason that it finds."""
    checks = doctor(servers=servers, timeout=WAIT_TIMEOUT_S).checks
    return {check.reason: check.verdict for check in checks if check.reason}


@pytest.mark.parametrize("status", [407, 429, 502, 503, 504])
def test_the_error_page_of_a_gateway_is_reported_as_such(status):
    """And its Retry-After is longer than the call may take."""
    with nginx(f"add_header Retry-After 3600 always; return {status};") as (port, _):
        with (
            Client(f"{port}@127.0.0.1") as client,
            pytest.raises(NoServerReachable, match=f"HTTP {status} ") as caught,
        ):
            client.checkout("F", timeout=1.5)
        assert [probe.outcome for probe in caught.value.probes] == ["gateway error"]
        assert complaints(f"{port}@127.0.0.1") == {"gateway": Verdict.FAILURE}


@pytest.mark.parametrize("mode", ["http", "tcp"])
def test_a_balancer_that_takes_turns_gives_seats_and_only_a_warning(mode, triad):
    """It chooses a server for each request, or for each connection."""
    with haproxy([node.port for node in triad.nodes], mode) as (port, _):
        for _ in range(3):
            assert complaints(f"{port}@127.0.0.1") == {"one-address": Verdict.WARNING}
        with (
            Client(f"{port}@127.0.0.1") as client,
            client.checkout("F", timeout=WAIT_TIMEOUT_S) as lease,
        ):
            assert lease.valid


def test_the_balancer_of_the_manual_keeps_a_seat_through_a_failover(triad):
    """Its health check finds the master."""
    page = Path(__file__).parents[3].joinpath("docs/howto/corporate-networks.md").read_text()
    checks = re.findall(r"^ +(?:option|http-check|default-server) .*", page, re.MULTILINE)
    assert checks
    with (
        haproxy([node.port for node in triad.nodes], more="\n".join(checks)) as (port, _),
        Client(f"{port}@127.0.0.1", timeout=WAIT_TIMEOUT_S) as client,
        client.checkout("F") as lease,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S).kill()
        client.checkout("F").checkin()
        renewals = client.counters.renewals
        lease._session.leases.make_all_due(0)
        wait_until(lambda: client.counters.renewals > renewals, "the lease is renewed")
        lease.ensure_held()


PAGE = """<body><script>
const seat = {feature: "F", version: "1.0", count: 1, holder: {user: "page", host: "pc"}};
for (const [method, path, body] of [
  ["GET", "/v1/usage", null],
  ["PUT", "/v1/checkouts/00000000-0000-4000-8000-000000000001", JSON.stringify(seat)],
]) {
  const request = new XMLHttpRequest();
  request.open(method, path, false);
  request.setRequestHeader("Sec-Palclient", "1");
  request.send(body);
  document.body.append("status=" + request.status + " ");
}
</script>"""


def test_a_web_page_under_a_foreign_name_is_refused(master_port, tmp_path):
    """Page and server have one origin, and the page tries to send the header of the client."""
    browser = [
        shutil.which("chromium") or pytest.skip("Chromium is not installed"),
        *"--headless --no-sandbox --no-proxy-server --disable-background-networking".split(),
        f"--user-data-dir={tmp_path / 'profile'}",
        f"--host-resolver-rules=MAP {ALIAS} 127.0.0.1, MAP localhost 127.0.0.1, MAP * ~NOTFOUND",
        "--dump-dom",
    ]
    page = f"location = / {{ default_type text/html; return 200 '{PAGE}'; }}"
    with nginx(page + passing_on(master_port)) as (port, _):
        for host, statuses in ((ALIAS, ["403", "403"]), ("localhost", ["200", "201"])):
            command = [*browser, f"http://{host}:{port}/"]
            shown = subprocess.run(command, capture_output=True, text=True, timeout=80, check=True)
            assert re.findall(r"status=(\d+)", shown.stdout) == statuses
