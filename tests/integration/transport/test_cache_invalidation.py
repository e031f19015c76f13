"""Test that cached connections, addresses, certificates and proxy settings are invalidated."""

import asyncio
import socket
import ssl
import sys
import threading
import urllib.request
from contextlib import ExitStack, closing
from functools import partial
from unittest.mock import Mock

import pytest
import trustme

from palclient import AsyncClient, Client, TriadUnavailable
from palclient.core.flow import FailureKind, HttpResponse
from palclient.core.wire.signatures import _make_failure
from palclient.formats.proxy import HttpProxy
from palclient.issuing import PublisherKey
from palclient.platforms import resolver
from palclient.platforms.clock import monotonic
from palclient.platforms.resolver import CachingResolver, PendingAddressLookup
from palclient.transport import is_urgent, network, proxies, tls
from palclient.transport.default import DefaultTransport
from palclient.transport.signed import VerifiedExchange
from tests.support import systems
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import build_response
from tests.support.transport.calls import (
    expect_failure,
    expect_response,
    make_request,
    send_request,
)

HOST = "lic1.example"
IPV4_ADDRESS = (socket.AF_INET, ("127.0.0.1", 0))
OTHER_IPV4_ADDRESS = (socket.AF_INET, ("127.0.0.2", 0))
IPV6_ADDRESS = (socket.AF_INET6, ("::1", 0, 0, 0))
needs_second_loopback_address = systems.needs_linux("a second address of loopback")


class ManualClock:
    """A monotonic clock that advances only when a test changes ``now``."""

    def __init__(self):
        self.now = monotonic()

    def __call__(self):
        """Return the time."""
        return self.now


@pytest.fixture
def clock(monkeypatch):
    """Replace the transport modules' clock with one that the test advances."""
    clock = ManualClock()
    for module in ("connection", "dialer", "network", "proxies", "tls"):
        monkeypatch.setattr(f"palclient.transport.{module}.monotonic", clock)
    monkeypatch.setattr(resolver, "monotonic", clock)
    return clock


class StubResolver:
    """Resolves every name to ``addresses``, and counts the IPv4 lookups."""

    def __init__(self, *addresses):
        self.addresses = addresses
        self.lookup_count = 0

    def __call__(self, _host, family):
        """Return the addresses of one family. Count each pair of lookups once, by IPv4."""
        self.lookup_count += family == socket.AF_INET
        return tuple(address for address in self.addresses if address[0] == family)


@pytest.fixture
def dns(monkeypatch):
    """Return a stub resolver, and make lookups synchronous so that tests can count them."""
    monkeypatch.setattr(resolver, "start_thread", lambda lookup, _name: lookup())
    return StubResolver(IPV4_ADDRESS)


@pytest.fixture
def exit_stack():
    with ExitStack() as exit_stack:
        yield exit_stack


def responds_with(response):
    """Return a stub server behavior that sends this raw response to every request."""

    def behavior(connection):
        while connection.read_request():
            connection.send(response)

    return behavior


def start_old_and_new_server(exit_stack, old_response):
    """Start two servers on one port: 127.0.0.1 sends ``old_response``, and 127.0.0.2 sends 200."""
    old_server = exit_stack.enter_context(faulty_servers.StubServer(responds_with(old_response)))
    new_server = faulty_servers.StubServer(
        faulty_servers.responds_ok, host="127.0.0.2", port=old_server.port
    )
    return old_server, exit_stack.enter_context(new_server)


def make_transport(exit_stack, **options):
    """Create a transport that is closed with ``exit_stack``."""
    return exit_stack.enter_context(closing(DefaultTransport(**options)))


# --- responses from the wrong service -------------------------------------------------------------

VALID_USAGE_BODY = '{"node": "n", "role": "primary", "cluster": "c", "term": 1, "features": []}'
WRONG_SERVICE_RESPONSES = {
    "page": build_response(b"200 OK", "<html>"),
    "json": build_response(b"200 OK", '{"node": "n", "cluster": "c", "term": 1, "features": 7}'),
    "gateway": build_response(b"502 Bad Gateway", "<html>"),
    "ssh": b"SSH-2.0-OpenSSH\r\n",
    "unsigned": build_response(b"200 OK", VALID_USAGE_BODY),
}


@needs_second_loopback_address
@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("client_class", [Client, AsyncClient])
@pytest.mark.parametrize("response_kind", WRONG_SERVICE_RESPONSES)
def test_response_from_wrong_service_triggers_new_dns_lookup(
    exit_stack, dns, monkeypatch, response_kind, client_class
):
    """Neither stub is a license server, so both calls fail. The second must use the new address."""
    old_server, new_server = start_old_and_new_server(
        exit_stack, WRONG_SERVICE_RESPONSES[response_kind]
    )
    # Make the stub the default resolver.
    monkeypatch.setattr(DefaultTransport.__init__, "__defaults__", (dns, None, None))
    # An unsigned response is wrong only for a client that verifies signatures.
    keys = [PublisherKey.generate().public] if response_kind == "unsigned" else []

    async def maybe_await(result):
        return await result if client_class is AsyncClient else result

    async def request_usage_twice():
        client = client_class(f"{old_server.port}@{HOST}", publisher_keys=keys)
        # The old address stays in DNS, so the client must also stop preferring it.
        for addresses in ((IPV4_ADDRESS,), (OTHER_IPV4_ADDRESS, IPV4_ADDRESS)):
            dns.addresses = addresses
            with pytest.raises(TriadUnavailable):
                await maybe_await(client.usage(timeout=0))
        await maybe_await(client.aclose() if client_class is AsyncClient else client.close())

    asyncio.run(request_usage_twice())
    assert len(old_server.requests) == 1
    assert len(new_server.requests) == 1
    assert dns.lookup_count == 2


def test_connection_discarded_while_in_use_does_not_return_to_pool(exit_stack):
    """One request discards its connection after a second has already taken it from the pool."""
    server = exit_stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok))
    transport = make_transport(exit_stack)
    response = expect_response(transport, make_request(server.port))
    key = ("127.0.0.1", server.port)
    # Act as the second request.
    connection = transport.connections.acquire_idle(key, monotonic())

    response.discard_connection()
    transport.connections.release(connection, monotonic())
    assert transport.connections.acquire_idle(key, monotonic()) is None


def test_verification_failure_for_missing_feature_keeps_connection():
    """The server is genuine, only unlicensed for this feature, so its connection is usable."""
    response = HttpResponse(
        request_id=1,
        now=0,
        sent_at=0,
        status=200,
        content_type="",
        body=b"",
        discard_connection=Mock(),
    )
    exchange = Mock()
    exchange.advance.return_value = response
    verifier = Mock()
    verifier.verify.return_value = _make_failure(response, "", is_feature_missing=True)

    VerifiedExchange(exchange, verifier, "").advance(0)

    response.discard_connection.assert_not_called()


@pytest.mark.parametrize(
    "is_renewal, idle_s, expected_connections", [(0, 4, 1), (0, 6, 2), (1, 45, 1)]
)
def test_only_renewals_reuse_connection_idle_for_over_5_s(
    exit_stack, clock, is_renewal, idle_s, expected_connections
):
    """A router may have dropped the connection, and only renewals have the time to retry."""
    server = exit_stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok))
    transport = make_transport(exit_stack)
    # This context variable marks the requests of the renewal thread.
    token = is_urgent.set(bool(is_renewal))
    exit_stack.callback(is_urgent.reset, token)

    expect_response(transport, make_request(server.port))
    clock.now += idle_s
    # A long timeout keeps the deadline well ahead of the advanced clock.
    expect_response(transport, make_request(server.port, response_timeout_s=100))
    assert len(server.connections) == expected_connections


# --- error responses ------------------------------------------------------------------------------


@pytest.fixture
def busy_connection(monkeypatch):
    """Keep reusing a connection while the clock advances, as if requests were frequent."""
    monkeypatch.setattr(network, "FOREGROUND_MAX_IDLE_S", float("inf"))


@needs_second_loopback_address
@pytest.mark.usefixtures("busy_connection")
@pytest.mark.parametrize(
    "status, later_statuses", [(400, [200, 200]), (500, [500, 200]), (200, [200, 200])]
)
def test_error_status_triggers_dns_check_that_finds_moved_server(
    exit_stack, dns, clock, status, later_statuses
):
    """An error status makes the client check DNS, at most once per interval, and follow a move.

    The old server always responds with ``status``, and the new one with 200. A 4xx request is
    retried at the new address immediately. A 5xx one is not, because it may have taken effect.
    """
    old_server, new_server = start_old_and_new_server(
        exit_stack, build_response(b"%d -" % status, "{}")
    )
    transport = make_transport(exit_stack, resolve=dns)

    def request_status_code():
        return expect_response(transport, make_request(old_server.port, host=HOST)).status

    assert request_status_code() == status

    # The name moves to the new server, but the next DNS check is not due yet.
    dns.addresses = (OTHER_IPV4_ADDRESS,)
    clock.now += network.DNS_CHECK_INTERVAL_S - 1
    assert request_status_code() == status
    assert dns.lookup_count == 1

    # Now the check is due. Only an error response triggers it.
    clock.now += 1
    assert [request_status_code(), request_status_code()] == later_statuses
    if status == 200:
        assert not new_server.requests
        assert dns.lookup_count == 1
    else:
        assert new_server.requests
        assert dns.lookup_count == 2


@pytest.mark.usefixtures("busy_connection")
@pytest.mark.parametrize("addresses", [(IPV4_ADDRESS,), ()])
def test_error_status_is_not_retried_if_dns_is_unchanged_or_empty(
    exit_stack, dns, clock, addresses
):
    server = exit_stack.enter_context(
        faulty_servers.StubServer(responds_with(build_response(b"409 -", "{}")))
    )
    transport = make_transport(exit_stack, resolve=dns)
    for _ in range(4):
        assert expect_response(transport, make_request(server.port, host=HOST)).status == 409
        dns.addresses = addresses
        clock.now += network.DNS_CHECK_INTERVAL_S / 2
    assert len(server.connections) == 1
    assert len(server.requests) == 4
    # The initial lookup, and one check after the interval.
    assert dns.lookup_count == 2


def test_refresh_waits_for_hanging_dns_only_until_deadline():
    unblock = threading.Event()
    cache = CachingResolver(lambda *_: unblock.wait(WAIT_TIMEOUT_S) and (IPV4_ADDRESS,))
    network.refresh_addresses(cache, HOST, monotonic() + 0.01)
    assert not cache.get_cached(HOST)
    threading.Timer(0.01, unblock.set).start()
    network.refresh_addresses(cache, HOST, monotonic() + WAIT_TIMEOUT_S)
    assert cache.get_cached(HOST) == (IPV4_ADDRESS,)


# --- IPv4 and IPv6 --------------------------------------------------------------------------------


def test_ipv4_is_tried_first_again_after_ipv6_preference_expires(dns, clock):
    dns.addresses = (IPV6_ADDRESS, IPV4_ADDRESS)
    cache = CachingResolver(lambda _host, _family: dns.addresses)
    network.refresh_addresses(cache, HOST, clock.now)
    assert cache.get_cached(HOST) == (IPV4_ADDRESS, IPV6_ADDRESS)
    # resolves_to only accepts addresses of the family that is tried first.
    assert cache.resolves_to(HOST, IPV6_ADDRESS) is False

    # Repeating the preference does not extend it.
    for _ in range(2):
        cache.prefer(HOST, IPV6_ADDRESS)
        assert cache.get_cached(HOST) == (IPV6_ADDRESS, IPV4_ADDRESS)
        assert cache.resolves_to(HOST, IPV6_ADDRESS) is True
        clock.now += resolver.PREFERENCE_TTL_S / 2 + 0.1
    assert cache.get_cached(HOST) == (IPV4_ADDRESS, IPV6_ADDRESS)


@pytest.mark.parametrize("connect_timeout_s, wait_s", [(5.0, resolver.IPV4_WAIT_S), (0.4, 0.2)])
def test_early_ipv6_result_waits_briefly_for_ipv4_lookup(
    monkeypatch, clock, connect_timeout_s, wait_s
):
    deferred_lookups = []
    monkeypatch.setattr(
        resolver, "start_thread", lambda lookup, _name: deferred_lookups.append(lookup)
    )
    cache = CachingResolver(StubResolver(IPV6_ADDRESS, IPV4_ADDRESS))
    now = clock.now
    start_attempt = partial(
        PendingAddressLookup, HOST, cache, Mock(), now=now, deadline=now + connect_timeout_s
    )
    attempt = start_attempt()
    assert attempt.addresses(now) == ()

    # The IPv6 lookup finishes. Its result is withheld for wait_s, from new attempts too.
    deferred_lookups.pop()()
    assert attempt.addresses(now + 0.1) == start_attempt().addresses(now + 0.1) == ()
    assert attempt.get_next_deadline(now + 0.1) == pytest.approx(now + wait_s, abs=0.001)
    assert attempt.addresses(now + wait_s + 0.001) == (IPV6_ADDRESS,)

    # The IPv4 lookup finishes, which makes both addresses available without a wait.
    deferred_lookups.pop()()
    assert (
        attempt.addresses(now + 0.1)
        == start_attempt().addresses(now + 0.1)
        == (IPV4_ADDRESS, IPV6_ADDRESS)
    )


def test_ipv4_stays_first_when_all_addresses_time_out(exit_stack, dns, monkeypatch):
    dns.addresses = (IPV4_ADDRESS, IPV6_ADDRESS)
    monkeypatch.setattr(socket, "create_connection", Mock(side_effect=TimeoutError))
    transport = make_transport(exit_stack, resolve=dns)
    assert "::1" in expect_failure(transport, make_request(1, host=HOST)).detail
    assert transport.resolver.get_cached(HOST) == (IPV4_ADDRESS, IPV6_ADDRESS)


# --- certificates ---------------------------------------------------------------------------------


@pytest.fixture
def tls_server(exit_stack):
    """Start a TLS server; return its port and the CA that issued its certificate."""
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)

    def behavior(connection):
        with context.wrap_socket(connection.sock.dup(), server_side=True) as tls_socket:
            faulty_servers.sends_connection_close(
                faulty_servers.StubConnection(tls_socket, connection.server, 0)
            )

    return exit_stack.enter_context(faulty_servers.StubServer(behavior)).port, authority


def test_new_transport_rereads_ca_file(exit_stack, tls_server, tmp_path):
    port, authority = tls_server
    path = str(tmp_path / "ca.pem")
    # The file first has an unrelated CA, and then the server's.
    trustme.CA().cert_pem.write_to_path(path)
    first_transport = make_transport(exit_stack, trust=tls.TlsTrustStore(path))
    assert expect_failure(first_transport, make_request(port)).kind is FailureKind.NOT_TRUSTED

    authority.cert_pem.write_to_path(path)
    assert expect_response(
        make_transport(exit_stack, trust=tls.TlsTrustStore(path)),
        make_request(port),
    )


@systems.needs_linux("the system's certificates in SSL_CERT_FILE")
def test_system_certificates_are_reloaded_after_verification_failure(
    exit_stack, tls_server, tmp_path, monkeypatch, clock
):
    port, authority = tls_server
    path = str(tmp_path / "system.pem")
    # Without truststore, OpenSSL reads the system's certificates from SSL_CERT_FILE.
    monkeypatch.setitem(sys.modules, "truststore", None)
    monkeypatch.setenv("SSL_CERT_FILE", path)
    # The transport loads an unrelated CA. The server's CA is installed only afterwards.
    trustme.CA().cert_pem.write_to_path(path)
    trust = tls.TlsTrustStore(True)  # the system's certificates
    transport = make_transport(exit_stack, trust=trust)
    authority.cert_pem.write_to_path(path)

    successes = []
    for elapsed_s in (0, 0, tls.RELOAD_INTERVAL_S + 0.1, 0):
        clock.now += elapsed_s
        successes.append(isinstance(send_request(transport, make_request(port)), HttpResponse))
    # The first failure after the interval triggers the reload, so the next request succeeds.
    assert successes == [False, False, False, True]

    # A TLS session from before a reload must not be resumed with the new context.
    clock.now += tls.RELOAD_INTERVAL_S + 0.1
    trust.reload_system_store()
    assert expect_response(transport, make_request(port))


# --- proxies --------------------------------------------------------------------------------------


@pytest.mark.parametrize("initial_proxy", ["none", "dead", "gateway"])
def test_system_proxy_setting_is_reloaded_after_failure(
    exit_stack, monkeypatch, clock, initial_proxy
):
    """Requests target a closed port, so they succeed only if sent to the working stub proxy."""
    working_proxy = exit_stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok))
    gateway = exit_stack.enter_context(
        faulty_servers.StubServer(responds_with(WRONG_SERVICE_RESPONSES["gateway"]))
    )
    closed_port = exit_stack.enter_context(faulty_servers.closed_port())
    # Initially, the system has no proxy, a dead one, or a gateway that responds with 502.
    ports = {"dead": closed_port, "gateway": gateway.port}
    system_setting = {"http": f"127.0.0.1:{ports[initial_proxy]}"} if initial_proxy in ports else {}
    # Make `system_setting` the only source of proxies, in place of the Windows registry.
    monkeypatch.setattr(urllib.request, "getproxies_environment", dict)
    for name, stub in (
        ("getproxies_registry", system_setting.copy),
        ("getproxies_macosx_sysconf", dict),
        ("proxy_bypass_registry", lambda _: False),
    ):
        monkeypatch.setattr(urllib.request, name, stub, raising=False)
    transport = make_transport(exit_stack, proxies=proxies.find_system_proxies("http"))
    assert expect_failure(transport, make_request(closed_port))

    # Reloading an unsupported setting does not raise.
    system_setting["http"] = "socks://unusable"
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_failure(transport, make_request(closed_port))

    # A corrected setting takes effect only after the reload interval.
    system_setting["http"] = f"127.0.0.1:{working_proxy.port}"
    assert expect_failure(transport, make_request(closed_port))
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_response(transport, make_request(closed_port))

    # While requests succeed, the setting is not reloaded.
    system_setting.clear()
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_response(transport, make_request(closed_port))


def test_direct_connection_is_not_reused_once_proxy_is_selected(exit_stack):
    server, proxy = (
        exit_stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok))
        for _ in range(2)
    )
    proxy_selector = Mock()
    transport = make_transport(exit_stack, proxies=proxy_selector)
    # The first request is direct, and the second uses the proxy.
    for selected in (None, HttpProxy(f"http://127.0.0.1:{proxy.port}", "")):
        proxy_selector.select.return_value = selected
        expect_response(transport, make_request(server.port))
    assert len(server.requests) == 1
    assert len(proxy.requests) == 1
