"""A peer's last known address outlasts DNS trouble, and a new address replaces it."""

import socket
import ssl
import threading
import time
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx
import pytest

from palclient.platforms import resolver as dns
from palserver import process
from palserver.config.host import resolver
from palserver.config.split_brain.status_probe import fetch_unverified
from palserver.triad.etcd import health
from palserver.triad.etcd.client import EtcdClient
from palserver.triad.etcd.gateway import open_session
from palserver.triad.etcd.health import EtcdHealthMonitor
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.stubs.scripted_http import http_response, scripted_server

HOST = "lic1.example"


@pytest.fixture
def site(monkeypatch):
    """A server's event loop, and a name server that it asks for each connection."""
    site = SimpleNamespace(ipv4="127.0.0.1", ipv6="", ipv6_delay_s=0)
    site.may_respond = threading.Event()
    site.may_respond.set()

    parse_numeric = dns.resolve_host

    def resolve_host(host, family, flags=0):
        if flags:
            return parse_numeric(host, family, flags)
        site.may_respond.wait(WAIT_TIMEOUT_S)
        if family == socket.AF_INET and site.ipv4:
            return ((family, (site.ipv4, 0)),)
        if family == socket.AF_INET6 and site.ipv6:
            time.sleep(site.ipv6_delay_s)
            return ((family, (site.ipv6, 0, 0, 0)),)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure")

    monkeypatch.setattr(dns, "resolve_host", resolve_host)
    monkeypatch.setattr(dns, "CACHE_TTL_S", -1)
    monkeypatch.setattr(resolver, "MAX_LOOKUP_S", WAIT_TIMEOUT_S)
    site.resolver = resolver.PeerResolver()
    monkeypatch.setattr(health, "peer_resolver", site.resolver)
    with closing(process._new_loop()) as site.loop:
        site.resolver.install(site.loop)
        yield site
        site.may_respond.set()
        finish_lookups(site)
        site.loop.run_until_complete(site.loop.shutdown_asyncgens())


def finish_lookups(site):
    wait_until(lambda: not site.resolver._cache._running, "the lookups have finished")


def resolve(site):
    """Return the addresses that a connection would use."""
    results = site.loop.run_until_complete(site.loop.getaddrinfo(HOST, 2379))
    if site.may_respond.is_set():
        finish_lookups(site)
    return [address[0] for *_, address in results]


async def fetch_with_aiohttp(url):
    async with open_session(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)) as http:
        return await (await http.get(url)).read()


async def fetch_with_status_probe(url):
    return await fetch_unverified(httpx.URL(url), "/")


@pytest.mark.parametrize("fetch", [fetch_with_aiohttp, fetch_with_status_probe])
@pytest.mark.parametrize("is_silent", [False, True])
def test_request_uses_known_address_during_dns_outage(site, fetch, is_silent):
    resolve(site)
    site.ipv4 = ""
    if is_silent:
        site.may_respond.clear()

    async def send():
        async with scripted_server(http_response(b"hello")) as server:
            return await fetch(f"http://{HOST}:{server.port}")

    assert site.loop.run_until_complete(send()) == b"hello"


def test_unknown_name_fails_with_cause(site):
    site.ipv4 = ""
    with pytest.raises(socket.gaierror, match=r"DNS lookup failed.*Temporary failure"):
        resolve(site)


def test_slow_dns_delays_nothing_and_still_delivers_new_address(site):
    resolve(site)
    site.ipv4 = "127.0.0.2"
    site.may_respond.clear()
    assert resolve(site) == ["127.0.0.1"]
    site.may_respond.set()
    finish_lookups(site)
    site.may_respond.clear()
    assert resolve(site) == ["127.0.0.2"]


def test_ipv6_address_that_arrives_second_is_included(site, monkeypatch):
    monkeypatch.setattr(dns, "SLOW_LOOKUP_S", WAIT_TIMEOUT_S)
    site.ipv6 = "::1"
    site.ipv6_delay_s = 0.02
    assert resolve(site) == ["127.0.0.1", "::1"]


def test_lookups_that_succeed_slowly_count_as_failures(site, monkeypatch):
    monkeypatch.setattr(resolver, "MAX_LOOKUP_S", 0)
    resolve(site)
    resolve(site)
    assert site.resolver.is_failing(HOST)


def test_warning_starts_after_two_failures_and_ends_without_new_connection(site):
    etcd = EtcdClient([f"https://{HOST}:2379", "https://127.0.0.1:2379"], "/test/", timeout_s=30)
    etcd.call_member = AsyncMock(return_value={})
    monitor = EtcdHealthMonitor(etcd)
    resolve(site)
    site.ipv4 = ""
    resolve(site)
    assert not list(monitor.warnings())
    resolve(site)
    [warning] = monitor.warnings()
    assert warning.startswith(f"DNS is slow or fails for {HOST}, so ")
    assert "hosts file" in warning

    site.ipv4 = "127.0.0.1"
    site.loop.run_until_complete(monitor.check(reclaim_space=False))
    finish_lookups(site)
    assert not list(monitor.warnings())
