"""Test proxy settings, and the responses and requirements of HTTP gateways."""

import asyncio
import time
import urllib.request
from contextlib import closing
from types import SimpleNamespace

import httpx
import pytest

import fakeserver
from palclient import AsyncClient, Client, ConfigError, NoServerReachable, doctor, find_servername
from palclient.core.flow import PROXY_LOGIN_DETAIL, FailureKind
from palclient.formats.proxy import HttpProxy
from palclient.platforms.clock import monotonic
from palclient.transport import is_urgent, proxy_login
from palclient.transport.default import DefaultTransport
from palclient.transport.failures import TransportError
from palclient.transport.proxies import ProxySelector, find_system_proxies
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import build_response
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.transport.calls import (
    checkout_error_message,
    expect_failure,
    expect_response,
    make_request,
)
from tests.support.transport.httpx_calls import send_to_mock


def test_proxy_precedence_is_argument_then_environment_then_ini(tmp_path, monkeypatch):
    ini = tmp_path / "client.ini"
    ini.write_text("[License]\nSERVERNAME=1@lic1\nPROXY=http://ann:secret@[::1]:3128/\n")
    config = find_servername(ini=ini)
    assert str(config.proxy.choice) == "http://***@[::1]:3128"
    assert config.proxy.source == str(ini)
    assert "secret" not in repr(config)

    monkeypatch.setenv("PALCLIENT_PROXY", "System")
    assert find_servername(ini=ini).proxy.choice == "system"

    # An overridden value is not validated.
    monkeypatch.setenv("PALCLIENT_PROXY", "nonsense")
    with Client(ini=ini, proxy="none") as client:
        assert client.config.proxy.choice == "none"


@pytest.mark.parametrize(
    "invalid_url",
    "yes ann:secret@p:1 socks5://ann:secret@p http://ann:secret http://ann:secret@p:99999 http://"
    " http://ann:1/secret@p http://p/secret.pac http://[secret http://p:0 http://a..b".split(),
)
def test_invalid_proxy_url_is_rejected_without_leaking_password(invalid_url, tmp_path):
    ini = tmp_path / "client.ini"
    ini.write_text(f"[License]\nSERVERNAME=1@lic1\nPROXY={invalid_url}\n")
    for load_config in (
        lambda: Client("1@lic1", proxy=invalid_url),
        lambda: find_servername(ini=ini),
    ):
        with pytest.raises(ConfigError, match="must be a URL") as caught:
            load_config()
        assert "secret" not in str(caught.value)
    assert caught.value.line == 3

    # In an unrelated section, the value only causes a warning.
    ini.write_text(f"[License]\nSERVERNAME=1@lic1\n[Updates]\nProxy={invalid_url}\n")
    assert "line 4: This PROXY is ignored" in find_servername(ini=ini).ignored[0]


def test_unreachable_proxy_is_reported_and_not_bypassed(monkeypatch):
    """The server is up, but the proxy is down. The client must not connect directly."""
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        faulty_servers.closed_port() as closed_port,
    ):
        monkeypatch.setenv("PALCLIENT_PROXY", f"http://ann:secret@127.0.0.1:{closed_port}")
        assert f"proxy http://***@127.0.0.1:{closed_port}: " in checkout_error_message(server.port)

        # ``doctor`` diagnoses the same cause: "no-proxy" means that the proxy is unreachable.
        checks = doctor(servers=f"{server.port}@127.0.0.1", timeout=20).checks
        assert [check.reason for check in checks if check.reason] == ["no-proxy"]
        assert not server.connections


def test_system_proxy_is_suggested_in_error_but_not_used(monkeypatch):
    with (
        faulty_servers.StubServer(StubMaster()) as proxy,
        faulty_servers.closed_port() as closed_port,
    ):
        assert "PROXY=system" not in checkout_error_message(closed_port)
        monkeypatch.setenv("HTTP_PROXY", f"http://127.0.0.1:{proxy.port}")
        assert "PROXY=system" in checkout_error_message(closed_port)
        assert not proxy.connections


def test_proxy_credentials_are_percent_decoded_for_basic_auth():
    """The example is from RFC 7617, section 2.1."""
    [(_, value)] = HttpProxy("http://test:123%C2%A3@p", "").headers
    assert value == b"Basic dGVzdDoxMjPCow=="


@pytest.mark.parametrize("os_source", ["registry", "macosx_sysconf"])
def test_os_proxy_settings_are_combined_with_no_proxy(os_source, monkeypatch):
    """urllib ignores the Windows and macOS settings once any proxy environment variable is set."""
    for name, stub in (
        ("getproxies_registry", dict),
        (f"getproxies_{os_source}", lambda: {"http": "gate:8080"}),
        (f"proxy_bypass_{os_source}", lambda host: host == "near"),
    ):
        monkeypatch.setattr(urllib.request, name, stub, raising=False)
    monkeypatch.setenv("NO_PROXY", ".corp.test, 10.0.0.0/8,lic:1,far:2,[::1]")

    proxies = find_system_proxies("http")
    # The requests go to port 1, which matches "lic:1" but not "far:2".
    for host in ("near", "a.corp.test", "10.1.2.3", "lic", "::1"):
        assert proxies.select((host, 1)) is None
    for host in ("far", "acorp.test", "11.0.0.1"):
        assert str(proxies.select((host, 1))) == "http://gate:8080"


@pytest.mark.parametrize(
    "value, seconds",
    [("7", 7), ("Fri, 01 Jan 2021 00:00:30 GMT", 30), ("-1", 0), ("soon", 0), ("9" * 400, 1e9)],
    ids=["seconds", "date", "negative", "word", "huge"],
)
def test_retry_after_header_is_parsed(value, seconds):
    """A date is relative to the response's Date header, not to the local clock."""
    headers = {"Retry-After": value, "Date": "Fri, 01 Jan 2021 00:00:00 GMT"}
    assert send_to_mock(lambda _: httpx.Response(503, headers=headers)).retry_after_s == seconds


@pytest.mark.long(each_python=True)
def test_request_is_not_retried_when_retry_after_exceeds_timeout():
    """This uses a pooled connection, on which a failure is normally retried immediately."""
    master = StubMaster()
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        client.checkout("X").checkin()
        master.request_log.clear()
        master.fault = lambda connection: connection.send(
            b"HTTP/1.1 429 No\r\nRetry-After: 3600\r\nContent-Length: 0\r\n\r\n"
        )

        with pytest.raises(NoServerReachable, match=r"429 Too Many Requests.*wait 3600 s"):
            client.checkout("X", timeout=1.5)
    assert [method for _, method, _ in master.request_log] == ["PUT"]


def test_proxy_and_ca_settings_with_injected_transport_are_reported(monkeypatch, caplog):
    """Only ``proxy=`` is an error, so applications that pass a CA file to both keep working."""
    mock = httpx.MockTransport(fakeserver.answer({"X": 1}))
    with pytest.raises(ConfigError, match="cannot be combined"):
        Client("1@a", transport=mock, proxy="system")

    monkeypatch.setenv("PALCLIENT_PROXY", "system")
    with Client("1@a", transport=mock, tls="ca.pem") as client, client.checkout("X"):
        assert "CA file ca.pem is ignored" in caplog.text
        assert "PALCLIENT_PROXY is ignored" in caplog.text


def test_default_headers_of_injected_client_are_sent():
    """A gateway may require a token, for example."""
    requests = []
    with (
        httpx.Client(
            transport=httpx.MockTransport(fakeserver.answer({"X": 1})),
            headers={"X-Token": "7", "User-Agent": "solver"},
            event_hooks={"request": [requests.append]},
        ) as http_client,
        Client("1@a", transport=http_client) as client,
    ):
        client.checkout("X").checkin()
    assert {
        (request.headers["X-Token"], request.headers["User-Agent"]) for request in requests
    } == {("7", "solver")}


# --- wrong passwords ------------------------------------------------------------------------------


def run_proxy(*statuses, delay_s=0.0):
    """Return a proxy that responds with each of these statuses in turn, and repeats the last."""

    def behavior(connection):
        while connection.read_request():
            time.sleep(delay_s)
            index = min(len(connection.server.requests), len(statuses)) - 1
            connection.send(build_response(b"%d -" % statuses[index], "{}"))

    return faulty_servers.StubServer(behavior)


def login_url(proxy):
    return f"http://licenses:outdated@127.0.0.1:{proxy.port}"


def open_transport(proxy):
    selector = ProxySelector(HttpProxy(login_url(proxy), "the test"))
    return closing(DefaultTransport(proxies=selector))


@pytest.mark.parametrize("tls, status", [(False, 407), (True, 407), (False, 401)])
@pytest.mark.parametrize(
    "servername, logins", [("1@lic1", 1), ("@lic1", 1), ("@lic1,@lic2,@lic3", 3)]
)
def test_wrong_password_is_sent_once_for_each_server(servername, logins, tls, status):
    async def check_out_twice(proxy):
        async with AsyncClient(servername, tls=tls, proxy=login_url(proxy)) as client:
            for _ in range(2):
                with pytest.raises(NoServerReachable, match="password; through the proxy"):
                    await client.checkout("X", timeout=0)

    with run_proxy(status, delay_s=0.02) as proxy:
        asyncio.run(check_out_twice(proxy))
    assert len(proxy.requests) == logins


def test_password_is_tried_again_after_30_s(monkeypatch):
    with run_proxy(407, 200) as proxy, open_transport(proxy) as transport:
        assert expect_failure(transport, make_request(1)).retry_after_s == 30
        monkeypatch.setattr(proxy_login, "monotonic", lambda: monotonic() + 15)
        assert 0 < expect_failure(transport, make_request(1)).retry_after_s <= 15
        monkeypatch.setattr(proxy_login, "monotonic", lambda: monotonic() + 30)
        assert expect_response(transport, make_request(1)).status == 200


@pytest.mark.parametrize("is_renewal", [False, True])
def test_pause_starts_only_after_second_refusal_of_accepted_password(request, is_renewal):
    """A pause after one spurious refusal would lose a seat, a queue position or a check-in."""
    token = is_urgent.set(is_renewal)
    request.addfinalizer(lambda: is_urgent.reset(token))
    with run_proxy(200, 407) as proxy, open_transport(proxy) as transport:
        expect_response(transport, make_request(1))
        pauses = [expect_failure(transport, make_request(1)).retry_after_s for _ in range(3)]
    assert pauses[:2] == [0, 30]
    assert len(proxy.requests) == 3


def test_refusals_of_overlapping_requests_count_as_one():
    login = proxy_login.ProxyLogin(proxy=None)
    exchange = SimpleNamespace(pending=SimpleNamespace(response_deadline=monotonic() + 60))

    def refuse():
        return TransportError(FailureKind.GATEWAY, PROXY_LOGIN_DETAIL, retry_after_s=30)

    def refuse_after_another_request():
        login.send(exchange, refuse)
        return refuse()

    login.send(exchange, lambda: "accepted")
    assert login.send(exchange, refuse_after_another_request).retry_after_s == 0
    assert login.send(exchange, refuse).retry_after_s == 30


def test_silent_port_does_not_hide_server_on_another_default_port(monkeypatch):
    monkeypatch.setattr(proxy_login, "MAX_WAIT_S", 0.05)
    master = StubMaster()

    def behavior(connection):
        while request := connection.read_request():
            if b"http://lic1:27003" in request:
                connection.send(master.respond(request.replace(b"http://lic1:27003", b"")))

    with (
        faulty_servers.StubServer(behavior) as proxy,
        Client("@lic1", proxy=login_url(proxy), timeout=WAIT_TIMEOUT_S) as client,
        client.checkout("X") as lease,
    ):
        assert lease.valid
