"""Reach the servers through DNS aliases, nginx and haproxy, and from a web page."""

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
from tests.system.proxies.proxy_servers import haproxy, nginx

pytestmark = [pytest.mark.slow, pytest.mark.real]

ALIAS = "licenses.corp.test"


@pytest.fixture
def triad():
    """Yield a serving fake triad with five seats of feature F."""
    with FakeTriad(features={"F": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture(params=["fakeserver", "palserver"])
def master_port(request, tmp_path):
    """Yield the port of a running master: the fake triad's, or a real palserver's."""
    if request.param == "fakeserver":
        yield request.getfixturevalue("triad").wait_until_serving(WAIT_TIMEOUT_S).port
    else:
        with ServerProcess(tmp_path) as server:
            server.start()
            yield server.port


def proxy_location(port, extra_config=""):
    """Return an nginx ``location`` block that forwards API requests, preserving the Host header."""
    host = "proxy_set_header Host $http_host;"
    return f"location /v1/ {{ proxy_pass http://127.0.0.1:{port}; {host} {extra_config} }}"


def test_checkout_through_dns_alias_needs_no_server_setting(master_port, monkeypatch):
    """The alias works both directly, like a CNAME, and through nginx."""
    real_getaddrinfo = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _host, *rest: real_getaddrinfo("127.0.0.1", *rest)
    )
    with nginx(proxy_location(master_port)) as (nginx_port, _):
        for port in (master_port, nginx_port):
            with Client(f"{port}@{ALIAS}") as client, client.checkout("F") as lease:
                assert lease.valid
            # Without palclient's header, an unknown host name is refused as possible DNS rebinding.
            for host, status in (("192.0.2.9:27000", 200), (ALIAS, 403)):
                response = ProtocolClient(port).request("GET", "/v1/usage", headers={"Host": host})
                assert response.status == status


def doctor_verdicts(servers):
    """Run ``doctor``, and return {reason code: verdict} for the problems that it finds."""
    checks = doctor(servers=servers, timeout=WAIT_TIMEOUT_S).checks
    return {check.reason: check.verdict for check in checks if check.reason}


@pytest.mark.parametrize("status", [407, 429, 502, 503, 504])
def test_gateway_error_page_is_reported_as_gateway_error(status):
    """Both the checkout and ``doctor`` must attribute nginx's error page to a gateway.

    There is no retry, because Retry-After exceeds the checkout's timeout.
    """
    with nginx(f"add_header Retry-After 3600 always; return {status};") as (port, _):
        with (
            Client(f"{port}@127.0.0.1") as client,
            pytest.raises(NoServerReachable, match=f"HTTP {status} ") as exc_info,
        ):
            client.checkout("F", timeout=1.5)
        assert [probe.outcome for probe in exc_info.value.probes] == ["gateway error"]
        assert doctor_verdicts(f"{port}@127.0.0.1") == {"gateway": Verdict.FAILURE}


@pytest.mark.parametrize("mode", ["http", "tcp"])
def test_round_robin_balancer_allows_checkout_but_doctor_warns(mode, triad):
    """haproxy picks a node for each request in HTTP mode, and for each connection in TCP mode."""
    with haproxy([node.port for node in triad.nodes], mode) as (port, _):
        # The warning must not depend on which of the three nodes is next in turn.
        for _ in range(3):
            assert doctor_verdicts(f"{port}@127.0.0.1") == {"one-address": Verdict.WARNING}
        with (
            Client(f"{port}@127.0.0.1") as client,
            client.checkout("F", timeout=WAIT_TIMEOUT_S) as lease,
        ):
            assert lease.valid


def test_lease_survives_failover_behind_documented_haproxy_config(triad):
    """The health checks from the guide must route requests to the current master."""
    guide = Path(__file__).parents[3].joinpath("docs/howto/corporate-networks.md").read_text()
    health_checks = re.findall(r"^ +(?:option|http-check|default-server) .*", guide, re.MULTILINE)
    assert health_checks
    with (
        haproxy([node.port for node in triad.nodes], extra_config="\n".join(health_checks)) as (
            port,
            _,
        ),
        Client(f"{port}@127.0.0.1", timeout=WAIT_TIMEOUT_S) as client,
        client.checkout("F") as lease,
    ):
        # Kill the master. The next checkout waits for the failover.
        triad.wait_until_serving(WAIT_TIMEOUT_S).kill()
        client.checkout("F").checkin()
        renewals = client.counters.renewals
        # Force an immediate renewal.
        lease._session.leases.make_all_due(0)
        wait_until(lambda: client.counters.renewals > renewals, "the lease is renewed")
        lease.ensure_held()


REBINDING_PAGE = """<body><script>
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


def test_browser_requests_through_unknown_host_name_are_refused(master_port, tmp_path):
    """Imitate DNS rebinding, in which a web page has the same origin as the license server.

    The page requests the usage report and a seat, and tries to forge palclient's header.
    """
    browser = [
        shutil.which("chromium") or pytest.skip("Chromium is not installed"),
        *"--headless --no-sandbox --no-proxy-server --disable-background-networking".split(),
        f"--user-data-dir={tmp_path / 'profile'}",
        f"--host-resolver-rules=MAP {ALIAS} 127.0.0.1, MAP localhost 127.0.0.1, MAP * ~NOTFOUND",
        "--dump-dom",
    ]
    page = f"location = / {{ default_type text/html; return 200 '{REBINDING_PAGE}'; }}"
    with nginx(page + proxy_location(master_port)) as (port, _):
        # Both requests are refused through the unknown name, and succeed through localhost.
        for host, statuses in ((ALIAS, ["403", "403"]), ("localhost", ["200", "201"])):
            command = [*browser, f"http://{host}:{port}/"]
            result = subprocess.run(command, capture_output=True, text=True, timeout=80, check=True)
            assert re.findall(r"status=(\d+)", result.stdout) == statuses
