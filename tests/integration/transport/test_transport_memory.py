"""All that a transport remembers has an end: connections, addresses, certificates and proxies."""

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
from palclient.core.signatures import _make_failure
from palclient.formats.proxy import HttpProxy
from palclient.issuing import PublisherKey
from palclient.platforms.clock import monotonic
from palclient.transport import is_urgent, network, proxies, resolver, tls
from palclient.transport.default import DefaultTransport
from palclient.transport.resolver import CachingResolver, PendingAddressLookup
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
V4, OTHER_V4 = (socket.AF_INET, ("127.0.0.1", 0)), (socket.AF_INET, ("127.0.0.2", 0))
V6 = (socket.AF_INET6, ("::1", 0, 0, 0))
needs_addresses = systems.needs_linux("a second address of loopback")


class Clock:
    """The clock of the transport's memories, which stands still until a test moves it."""

    def __init__(self):
        self.now = monotonic()

    def __call__(self):
        """Return the time."""
        return self.now


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    for module in ("connection", "dialer", "network", "proxies", "resolver", "tls"):
        monkeypatch.setattr(f"palclient.transport.{module}.monotonic", clock)
    return clock


class NameServer:
    """Answers with ``addresses``, and counts the questions for IPv4."""

    def __init__(self, *addresses):
        self.addresses, self.asked = addresses, 0

    def __call__(self, _host, family):
        """Return the addresses of one family."""
        self.asked += family == socket.AF_INET
        return tuple(each for each in self.addresses if each[0] == family)


@pytest.fixture
def names(monkeypatch):
    """Look-ups end before the call goes on, so that they can be counted."""
    monkeypatch.setattr(resolver, "start_thread", lambda look_up, _name: look_up())
    return NameServer(V4)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def always(answer):
    def behave(visit):
        while visit.read_request():
            visit.send(answer)

    return behave


def start_two(stack, first):
    """Return a server that always answers ``first``, and a good one at the other address."""
    old = stack.enter_context(faulty_servers.StubServer(always(first)))
    new = faulty_servers.StubServer(faulty_servers.responds_ok, host="127.0.0.2", port=old.port)
    return old, stack.enter_context(new)


def connect(stack, *arguments):
    return stack.enter_context(closing(DefaultTransport(*arguments)))


# --- strangers ---

OF_A_SERVER = '{"node": "n", "role": "primary", "cluster": "c", "term": 1, "features": []}'
STRANGERS = {
    "page": build_response(b"200 OK", "<html>"),
    "json": build_response(b"200 OK", '{"node": "n", "cluster": "c", "term": 1, "features": 7}'),
    "gateway": build_response(b"502 Bad Gateway", "<html>"),
    "ssh": b"SSH-2.0-OpenSSH\r\n",
    "unsigned": build_response(b"200 OK", OF_A_SERVER),
}


@needs_addresses
@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("stranger", STRANGERS)
def test_after_a_stranger_the_name_is_looked_up_for_a_new_connection(
    stack, names, monkeypatch, stranger, kind
):
    old, new = start_two(stack, STRANGERS[stranger])
    monkeypatch.setattr(DefaultTransport.__init__, "__defaults__", (names, None, None))
    keys = [PublisherKey.generate().public] * (stranger == "unsigned")

    async def finish(result):
        return await result if kind is AsyncClient else result

    async def ask_twice():
        client = kind(f"{old.port}@{HOST}", publisher_keys=keys)
        # The stranger's address stays, and would still be preferred.
        for addresses in ((V4,), (OTHER_V4, V4)):
            names.addresses = addresses
            with pytest.raises(TriadUnavailable):
                await finish(client.usage(timeout=0))
        await finish(client.aclose() if kind is AsyncClient else client.close())

    asyncio.run(ask_twice())
    assert len(old.requests) == 1
    assert len(new.requests) == 1
    assert names.asked == 2


def test_a_disowned_connection_is_not_kept_by_a_call_that_has_taken_it_meanwhile(stack):
    server, transport = (
        stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok)),
        connect(stack),
    )
    answer, key = expect_response(transport, make_request(server.port)), ("127.0.0.1", server.port)
    taken = transport.connections.acquire_idle(key, monotonic())
    answer.discard_connection()
    transport.connections.release(taken, monotonic())
    assert transport.connections.acquire_idle(key, monotonic()) is None


def test_a_server_of_the_publisher_that_lacks_a_feature_keeps_its_connection():
    members = {
        "request_id": 1,
        "now": 0,
        "sent_at": 0,
        "status": 200,
        "content_type": "",
        "body": b"",
    }
    answer = HttpResponse(**members, discard_connection=Mock())
    verifier = Mock(**{"verify.return_value": _make_failure(answer, "", is_feature_missing=True)})
    VerifiedExchange(Mock(**{"advance.return_value": answer}), verifier, "").advance(0)
    answer.discard_connection.assert_not_called()


@pytest.mark.parametrize("is_renewal, idle_s, count", [(0, 29, 1), (0, 31, 2), (1, 31, 1)])
def test_only_renewals_use_a_connection_that_was_long_idle(stack, clock, is_renewal, idle_s, count):
    server, transport = (
        stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok)),
        connect(stack),
    )
    stack.callback(is_urgent.reset, is_urgent.set(bool(is_renewal)))
    expect_response(transport, make_request(server.port))
    clock.now += idle_s
    expect_response(transport, make_request(server.port, response_timeout_s=100))
    assert len(server.connections) == count


# --- refusals ---


@needs_addresses
@pytest.mark.parametrize("status, then", [(400, [200, 200]), (500, [500, 200]), (200, [200, 200])])
def test_a_refusal_shows_that_the_name_has_moved(stack, names, clock, status, then):
    old, new = start_two(stack, build_response(b"%d -" % status, "{}"))
    transport = connect(stack, names)

    def ask_for_status():
        return expect_response(transport, make_request(old.port, host=HOST)).status

    assert ask_for_status() == status
    names.addresses = (OTHER_V4,)
    clock.now += network.DNS_CHECK_INTERVAL_S - 1
    assert ask_for_status() == status
    assert names.asked == 1
    clock.now += 1
    assert [ask_for_status(), ask_for_status()] == then
    assert (bool(new.requests), names.asked) == ((False, 1) if status == 200 else (True, 2))


@pytest.mark.parametrize("addresses", [(V4,), ()])
def test_a_refusal_is_not_repeated_while_the_name_stays_or_is_unknown(
    stack, names, clock, addresses
):
    server = stack.enter_context(faulty_servers.StubServer(always(build_response(b"409 -", "{}"))))
    transport = connect(stack, names)
    for _ in range(4):
        assert expect_response(transport, make_request(server.port, host=HOST)).status == 409
        names.addresses = addresses
        clock.now += network.DNS_CHECK_INTERVAL_S / 2
    assert len(server.connections) == 1
    assert len(server.requests) == 4
    assert names.asked == 2


def test_a_refusal_waits_for_a_name_server_that_hangs_only_until_its_deadline():
    gate = threading.Event()
    names = CachingResolver(lambda *_: gate.wait(WAIT_TIMEOUT_S) and (V4,))
    names.refresh(HOST, monotonic() + 0.01)
    assert not names.get_cached(HOST)
    threading.Timer(0.01, gate.set).start()
    names.refresh(HOST, monotonic() + WAIT_TIMEOUT_S)
    assert names.get_cached(HOST) == (V4,)


# --- the two families ---


def test_ipv4_comes_first_and_a_preference_ends(names, clock):
    names.addresses = (V6, V4)
    cache = CachingResolver(lambda _host, _family: names.addresses)
    cache.refresh(HOST, clock.now)
    assert cache.get_cached(HOST) == (V4, V6)
    assert cache.resolves_to(HOST, V6) is False
    for _ in range(2):
        cache.prefer(HOST, V6)
        assert cache.get_cached(HOST) == (V6, V4)
        assert cache.resolves_to(HOST, V6) is True
        clock.now += resolver.PREFERENCE_TTL_S / 2 + 0.1
    assert cache.get_cached(HOST) == (V4, V6)


@pytest.mark.parametrize("connect_timeout_s, wait_s", [(5.0, resolver.IPV4_WAIT_S), (0.4, 0.2)])
def test_ipv6_that_is_found_first_waits_for_ipv4(monkeypatch, clock, connect_timeout_s, wait_s):
    pending = []
    monkeypatch.setattr(resolver, "start_thread", lambda look_up, _name: pending.append(look_up))
    cache, now = CachingResolver(NameServer(V6, V4)), clock.now
    search = partial(
        PendingAddressLookup, HOST, cache, Mock(), now=now, deadline=now + connect_timeout_s
    )
    first = search()
    assert first.addresses(now) == ()
    pending.pop()()
    assert first.addresses(now + 0.1) == search().addresses(now + 0.1) == ()
    assert first.get_next_deadline(now + 0.1) == pytest.approx(now + wait_s, abs=0.001)
    assert first.addresses(now + wait_s + 0.001) == (V6,)
    pending.pop()()
    assert first.addresses(now + 0.1) == search().addresses(now + 0.1) == (V4, V6)


def test_an_outage_does_not_change_the_family(stack, names, monkeypatch):
    names.addresses = (V4, V6)
    monkeypatch.setattr(socket, "create_connection", Mock(side_effect=TimeoutError))
    transport = connect(stack, names)
    assert "::1" in expect_failure(transport, make_request(1, host=HOST)).detail
    assert transport.resolver.get_cached(HOST) == (V4, V6)


# --- certificates ---


@pytest.fixture
def secure_server(stack):
    """Return the port of a server with TLS, and its authority."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)

    def behave(visit):
        with context.wrap_socket(visit.sock.dup(), server_side=True) as secured:
            faulty_servers.sends_connection_close(
                faulty_servers.StubConnection(secured, visit.server, 0)
            )

    return stack.enter_context(faulty_servers.StubServer(behave)).port, authority


def test_a_new_transport_reads_the_ca_file_again(stack, secure_server, tmp_path):
    (port, authority), path = secure_server, str(tmp_path / "ca.pem")
    trustme.CA().cert_pem.write_to_path(path)
    first = connect(stack, resolver.resolve_host, tls.TlsTrustStore(path))
    assert expect_failure(first, make_request(port)).kind is FailureKind.NOT_TRUSTED
    authority.cert_pem.write_to_path(path)
    assert expect_response(
        connect(stack, resolver.resolve_host, tls.TlsTrustStore(path)), make_request(port)
    )


@systems.needs_linux("the system's certificates in SSL_CERT_FILE")
def test_the_certificates_of_the_system_are_read_again_after_a_failure(
    stack, secure_server, tmp_path, monkeypatch, clock
):
    (port, authority), path = secure_server, str(tmp_path / "system.pem")
    monkeypatch.setitem(sys.modules, "truststore", None)
    monkeypatch.setenv("SSL_CERT_FILE", path)
    trustme.CA().cert_pem.write_to_path(path)
    transport = connect(stack, resolver.resolve_host, trust := tls.TlsTrustStore(True))
    authority.cert_pem.write_to_path(path)
    ends = []
    for passed_s in (0, 0, tls.RELOAD_INTERVAL_S + 0.1, 0):
        clock.now += passed_s
        ends.append(isinstance(send_request(transport, make_request(port)), HttpResponse))
    assert ends == [False, False, False, True]
    # The session of the former certificates must not be offered with the new ones.
    clock.now += tls.RELOAD_INTERVAL_S + 0.1
    trust.reload_system_store()
    assert expect_response(transport, make_request(port))


# --- proxies ---


@pytest.mark.parametrize("before", ["none", "dead", "gateway"])
def test_the_proxy_of_the_system_is_read_again_after_a_failure(stack, monkeypatch, clock, before):
    good = stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok))
    gateway = stack.enter_context(faulty_servers.StubServer(always(STRANGERS["gateway"])))
    dead = stack.enter_context(faulty_servers.closed_port())
    ports = {"dead": dead, "gateway": gateway.port}
    setting = {"http": f"127.0.0.1:{ports[before]}"} if before in ports else {}
    monkeypatch.setattr(urllib.request, "getproxies_environment", dict)
    for name, stand_in in (
        ("getproxies_registry", setting.copy),
        ("getproxies_macosx_sysconf", dict),
        ("proxy_bypass_registry", lambda _: False),
    ):
        monkeypatch.setattr(urllib.request, name, stand_in, raising=False)
    transport = connect(stack, resolver.resolve_host, None, proxies.find_system_proxies("http"))
    assert expect_failure(transport, make_request(dead))
    setting["http"] = "socks://unusable"
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_failure(transport, make_request(dead))
    setting["http"] = f"127.0.0.1:{good.port}"
    assert expect_failure(transport, make_request(dead))
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_response(transport, make_request(dead))
    # While the calls succeed, nothing is read.
    setting.clear()
    clock.now += proxies.RELOAD_INTERVAL_S + 0.1
    assert expect_response(transport, make_request(dead))


def test_an_idle_connection_is_not_used_for_another_proxy(stack):
    server, other = (
        stack.enter_context(faulty_servers.StubServer(faulty_servers.responds_ok)) for _ in range(2)
    )
    chosen = Mock(**{"select.side_effect": [None, HttpProxy(f"http://127.0.0.1:{other.port}", "")]})
    transport = connect(stack, resolver.resolve_host, None, chosen)
    for _ in range(2):
        expect_response(transport, make_request(server.port))
    assert len(server.requests) == 1
    assert len(other.requests) == 1
