"""Accepting connections, choosing which to keep alive, and shutting down."""

import asyncio
import errno
import sys
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from palserver.web import accept_queue, listener
from palserver.web.connections import REQUEST_TIMEOUT_S
from palserver.web.fair_queue import Priority
from palserver.web.handshakes import CLIENT_TIMEOUT_S
from palserver.web.listener import (
    DEFAULT_MAX_SOCKETS,
    EVICT_SILENT_AFTER_S,
    RELEASE_SILENT_SLOT_AFTER_S,
    RESERVED_DESCRIPTORS,
    RETRY_INTERVAL_S,
    SHUTDOWN_TIMEOUT_S,
    TRANSIENT_DESCRIPTORS,
)
from tests.support.simulated.web_server import CLIENT_ADDRESS, STATUS_REQUEST, StubListener
from tests.support.systems import needs_linux

UNLIMITED = 2**63 - 1


def is_kept_alive(client):
    """Make a request, and return whether the connection stays open."""
    assert client.request().status == 200
    return not client.is_closed


def hold_handshakes(web, loop):
    """Make handshakes wait for their turn, until the returned mock's ``turn`` has a result."""
    turn = loop.create_future()

    async def wait_for_turn(*_):
        return await asyncio.shield(turn)

    web.server.scheduler.wait_for_handshake = AsyncMock(side_effect=wait_for_turn, turn=turn)
    return web.server.scheduler.wait_for_handshake


@pytest.fixture
def one_handshake_slot(monkeypatch):
    monkeypatch.setattr(accept_queue, "HANDSHAKE_SLOTS", 1)


@pytest.mark.parametrize(
    "platform, soft, hard, highest_accepted, max_sockets",
    [
        ("linux", 1024, 65_536, 65_536, 65_536 - RESERVED_DESCRIPTORS),
        ("linux", 100, 300, 300, 200),
        ("darwin", 256, UNLIMITED, 10_240, 10_240 - RESERVED_DESCRIPTORS),
        ("darwin", 20_000, UNLIMITED, 20_000, 20_000 - RESERVED_DESCRIPTORS),
        ("darwin", 256, UNLIMITED, UNLIMITED, DEFAULT_MAX_SOCKETS),
        ("win32", 0, 0, 0, DEFAULT_MAX_SOCKETS),
    ],
)
def test_descriptor_limit_is_raised_as_far_as_system_allows(
    monkeypatch, *, platform, soft, hard, highest_accepted, max_sockets
):
    def setrlimit(_, limits):
        if limits[0] > highest_accepted:
            raise ValueError

    resource = SimpleNamespace(
        RLIMIT_NOFILE=7,
        RLIM_INFINITY=UNLIMITED,
        getrlimit=lambda _: (soft, hard),
        setrlimit=setrlimit,
    )
    monkeypatch.setitem(sys.modules, "resource", resource)
    monkeypatch.setattr(listener, "sys", SimpleNamespace(platform=platform))
    assert listener.raise_descriptor_limit() == max_sockets


@pytest.mark.parametrize(
    "max_sockets, requested, limit, warns",
    [
        (100_000, None, 100_000 - TRANSIENT_DESCRIPTORS, False),
        (100, 10, 10, False),
        (100, 75, 75, False),
        (100, 76, 75, True),
    ],
)
def test_keep_alive_limit_leaves_descriptors_for_new_connections(
    start_web, caplog, *, max_sockets, requested, limit, warns
):
    web = start_web(max_sockets=max_sockets, max_connections=requested)
    assert web.server.max_keepalive == limit
    assert ("ulimit" in caplog.text) == warns


def test_connections_beyond_limit_are_closed_with_one_warning(start_web, caplog):
    web = start_web(max_connections=2)
    clients = [web.connect() for _ in range(4)]
    assert list(map(is_kept_alive, clients)) == [True, True, False, False]
    assert web.connect().request().headers["connection"] == "close"
    assert is_kept_alive(clients[0])
    assert caplog.text.count("--max-connections") == 1


def test_disconnect_frees_keep_alive_slot(start_web):
    web = start_web(max_connections=1)
    web.connect().send(STATUS_REQUEST).close()
    assert is_kept_alive(web.connect())


def test_single_request_connection_takes_no_keep_alive_slot(start_web):
    web = start_web(max_connections=1)
    web.node.is_stalled = True
    web.connect().send(b"GET /v1/status HTTP/1.0\r\nconnection: keep-alive\r\n\r\n")
    web.node.is_stalled = False
    assert is_kept_alive(web.connect())


def test_server_awaiting_contact_makes_clients_reconnect(web):
    web.node.is_awaiting_contact = lambda: True
    assert not is_kept_alive(web.connect())


def test_least_recently_used_connection_is_evicted_after_one_ttl(start_web, loop):
    web = start_web(max_connections=2)
    active, idle = (web.connect().send(STATUS_REQUEST) for _ in range(2))
    loop.advance(web.node.config.ttl_s - 1)
    assert is_kept_alive(active)
    assert not is_kept_alive(web.connect())

    loop.advance(2)
    assert is_kept_alive(web.connect())
    assert idle.is_closed
    assert not is_kept_alive(web.connect())
    assert not active.is_closed


@pytest.mark.parametrize("extended_ttl_s, is_waiting", [(300, False), (0, True)])
def test_connection_is_not_evicted_within_extended_ttl_or_while_awaiting_response(
    start_web, loop, extended_ttl_s, is_waiting
):
    web = start_web(max_connections=1)
    web.node.is_stalled = is_waiting
    oldest = web.connect().send(STATUS_REQUEST)
    loop.advance(web.node.config.ttl_s + 1.5)
    web.node.adaptive_ttl.extended_ttl_s = extended_ttl_s

    web.connect().send(STATUS_REQUEST)

    assert not oldest.is_closed


@pytest.mark.parametrize("has_tls", [False, True])
def test_full_server_evicts_oldest_silent_connection_after_grace_period(start_web, loop, has_tls):
    web = start_web(max_sockets=2, has_tls=has_tls, allow_plain=True)
    oldest = web.connect()
    loop.advance(0.5 * EVICT_SILENT_AFTER_S)
    newer = web.connect()
    waiting = web.connect().send(STATUS_REQUEST)
    loop.advance(0.4 * EVICT_SILENT_AFTER_S)
    assert waiting.read_response() is None

    loop.advance(0.2 * EVICT_SILENT_AFTER_S)
    assert waiting.read_response().status == 200
    assert oldest.is_closed
    assert not newer.is_closed


def test_full_server_accepts_no_more_until_connection_closes(start_web, loop):
    web = start_web(max_sockets=3, max_connections=1)
    web.node.is_stalled = True
    web.connect().send(STATUS_REQUEST)
    for client in [web.enqueue_client() for _ in range(3)]:
        client.send(STATUS_REQUEST)
    loop.advance(1.1 * EVICT_SILENT_AFTER_S)
    assert len(web.node.calls) == 3

    web.node.respond()
    loop.advance(2 * RETRY_INTERVAL_S)
    assert len(web.node.calls) == 4


def test_burst_of_connections_is_accepted_in_few_loop_iterations(web, loop):
    for _ in range(20):
        web.enqueue_client()
    for _ in range(2):
        loop.advance(0)
    assert not web.listener.backlog


def test_failed_accept_is_logged_and_retried_after_pause(web, loop, caplog):
    web.listener.enqueue(OSError(errno.EMFILE, "Too many open files"))
    client = web.connect()
    assert client.request() is None
    loop.advance(RETRY_INTERVAL_S)
    assert client.read_response().status == 200
    assert "Too many open files" in caplog.text
    caplog.clear()  # The fixture fails on any logged error.


def test_added_listener_accepts_connections(web, loop):
    web.listener = StubListener()
    loop.call_soon(web.server.add_listener, web.listener)
    assert web.connect().request().status == 200


def test_responses_have_date_header(web):
    assert web.connect().request().headers["date"].endswith(" GMT")


def test_tls_client_is_served_and_charged_for_handshake(start_web, charges):
    client = start_web(has_tls=True).connect()
    assert client.try_handshake()
    assert charges == [(Priority.HANDSHAKE, CLIENT_ADDRESS, 0)]
    assert client.request().status == 200


@pytest.mark.parametrize("allow_plain", [False, True])
def test_tls_server_accepts_plain_http_only_if_allowed(start_web, allow_plain):
    client = start_web(has_tls=True, allow_plain=allow_plain).enqueue_client()
    assert client.send(STATUS_REQUEST).is_closed != allow_plain


def test_silent_connections_in_burst_do_not_block_event_loop(start_web):
    web = start_web(has_tls=True)
    clients = [web.enqueue_client() for _ in range(3)]
    for sock, _ in web.listener.backlog:
        sock.settimeout(0.01)  # A blocking read would close the connection instead of hanging.
    assert not any(client.is_closed for client in clients)


def test_failed_handshake_frees_descriptor(start_web, loop):
    web = start_web(has_tls=True, max_sockets=1)
    web.enqueue_client().send(b"This is not TLS.")
    loop.advance(RETRY_INTERVAL_S)
    assert web.connect().try_handshake()


@pytest.mark.usefixtures("one_handshake_slot")
@pytest.mark.parametrize("sent", [b"", b"\x16"], ids=["silent", "stalled"])
def test_unfinished_handshake_frees_its_slot_and_later_times_out(start_web, loop, sent):
    web = start_web(has_tls=True)
    slow = web.enqueue_client().send(sent)
    loop.advance(RELEASE_SILENT_SLOT_AFTER_S)
    assert web.connect().try_handshake()
    assert not slow.is_closed
    loop.advance(REQUEST_TIMEOUT_S)
    assert slow.is_closed


@pytest.mark.usefixtures("one_handshake_slot")
def test_queued_handshakes_keep_their_slots_and_descriptors(start_web, loop):
    web = start_web(has_tls=True, max_sockets=2)
    handshakes = hold_handshakes(web, loop)
    first, second, _ = (web.enqueue_client().send(b"\x16") for _ in range(3))
    loop.advance(1.1 * EVICT_SILENT_AFTER_S)
    assert handshakes.call_count == 1
    assert len(web.listener.backlog) == 1

    # The time in the queue does not count as silence.
    handshakes.turn.set_result(True)
    loop.advance(EVICT_SILENT_AFTER_S / 2)
    assert handshakes.call_count == 2
    assert not first.is_closed
    assert not second.is_closed


@pytest.mark.usefixtures("one_handshake_slot")
def test_dropped_handshake_passes_its_slot_on(start_web, loop):
    web = start_web(has_tls=True)
    handshakes = hold_handshakes(web, loop)
    first, _ = (web.enqueue_client().send(b"\x16") for _ in range(2))
    first.close()
    handshakes.turn.set_result(False)
    loop.advance()
    assert handshakes.call_count == 2


@needs_linux("POLLRDHUP")
@pytest.mark.usefixtures("one_handshake_slot")
def test_overdue_connection_leaves_accept_queue_without_free_slot(start_web, loop):
    web = start_web(has_tls=True)
    handshakes = hold_handshakes(web, loop)
    for _ in range(2):
        web.enqueue_client().send(b"\x16")
    loop.advance(CLIENT_TIMEOUT_S + 1)
    assert handshakes.call_count == 2


def test_housekeeping_prunes_idle_buckets_and_limits_garbage(web, loop, monkeypatch):
    monkeypatch.setattr(listener.GarbageCollectionLimiter, "update", update := AsyncMock())
    get_bucket = web.server.scheduler.fair_queue.get_bucket
    idle_bucket = get_bucket(Priority.REPORT, CLIENT_ADDRESS)
    web.connect().send(STATUS_REQUEST)
    loop.advance(1)
    assert get_bucket(Priority.REPORT, CLIENT_ADDRESS) is not idle_bucket
    update.assert_awaited_once_with(1)


@pytest.mark.parametrize(
    "leases, connections, is_master, clients",
    [
        pytest.param(9, 2, True, 2, id="several leases per client"),
        pytest.param(1, 2, True, 1, id="connection without lease"),
        pytest.param(9, 3, True, 9, id="connection limit reached"),
        pytest.param(9, 2, False, 0, id="standby"),
    ],
)
def test_ttl_adapts_to_number_of_clients_with_leases(
    start_web, loop, monkeypatch, *, leases, connections, is_master, clients
):
    estimate_s = AsyncMock(return_value=30.0)
    monkeypatch.setattr(listener.ReconnectTimeEstimator, "estimate_s", estimate_s)
    web = start_web(max_connections=3)
    web.node.held_ids.update(range(leases))
    if not is_master:
        web.node.master = None
    for _ in range(connections):
        web.connect().send(STATUS_REQUEST)

    loop.advance(1)

    estimate_s.assert_awaited_once_with(clients, None)
    assert web.node.adaptive_ttl.extended_ttl_s > 30


@pytest.mark.parametrize(
    "response_s, is_sent", [(SHUTDOWN_TIMEOUT_S / 2, True), (SHUTDOWN_TIMEOUT_S * 2, False)]
)
def test_shutdown_waits_briefly_for_pending_response(web, loop, response_s, is_sent):
    web.node.is_stalled = True
    client = web.connect().send(STATUS_REQUEST)
    loop.call_later(response_s, web.node.respond)
    loop.run_until_complete(web.server.close())
    assert bool(client.read_response()) == is_sent
    assert client.is_closed


@pytest.mark.usefixtures("one_handshake_slot")
def test_shutdown_closes_listener_and_connections_awaiting_handshake(start_web, loop):
    web = start_web(has_tls=True)
    clients = [web.connect() for _ in range(3)]
    loop.run_until_complete(asyncio.wait_for(web.server.close(), SHUTDOWN_TIMEOUT_S))
    assert web.listener.fileno() == -1
    assert all(client.is_closed for client in clients)
