"""Test proxy settings, and the responses and requirements of HTTP gateways."""

import urllib.request

import httpx
import pytest

import fakeserver
from palclient import Client, ConfigError, NoServerReachable, doctor, find_servername
from palclient.formats.proxy import HttpProxy
from palclient.transport.proxies import find_system_proxies
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.transport.calls import checkout_error_message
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
