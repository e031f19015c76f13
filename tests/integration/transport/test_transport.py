"""Test the transport against correct and faulty servers, over real sockets on loopback."""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

import palclient
from palclient.core.flow import Exchange, FailureKind, HttpRequest, HttpResponse, RequestFailure
from palclient.platforms.clock import monotonic
from palclient.runtime import asyncio_runner
from palclient.transport.default import DefaultTransport
from palclient.transport.dialer import is_self_connected
from palclient.transport.messages import USER_AGENT, format_authority
from palclient.transport.pool import MAX_IDLE_PER_NODE, MAX_IDLE_S, SURPLUS_IDLE_TIMEOUT_S
from palclient.transport.resolver import Address, CachingResolver, Resolve
from palclient.transport.wakeup import ThreadWaker
from palclient.values import replace
from tests.support import systems
from tests.support.processes.children import wait_until
from tests.support.stubs import faulty_servers
from tests.support.stubs.failed_responses import FAILURE_CASES
from tests.support.transport.calls import (
    LONG_TIMEOUT_S,
    expect_failure,
    expect_response,
    make_request,
    send_request,
)

SHORT_S = 0.4
TURNS = 9000  # bound of each loop in a test
GROWING_S = (SHORT_S, 2.0, 8.0, 30.0)
"""Deadlines that are to pass at a certain step of a call. A busy machine may not get that far."""

needs_linux = systems.needs_linux("dropping connection requests when the queue is full")
needs_descriptors = systems.needs_linux("counting descriptors in /proc")
GET = HttpRequest(method="GET", target="/v1/status")


def resolve_to(addresses: tuple[Address, ...]) -> Resolve:
    """Build a resolver that returns these addresses for every name."""
    return lambda _host, _flags: addresses


@pytest.fixture(params=["threads", "event loop"])
def _each_runner(request, monkeypatch):
    async def on_a_loop(flow, transport):
        return await asyncio_runner.run(flow, transport)

    if request.param == "event loop":
        monkeypatch.setitem(globals(), "run", lambda *each: asyncio.run(on_a_loop(*each)))


on_each_runner = pytest.mark.usefixtures("_each_runner")


def advance_until(
    exchange: Exchange, is_enough: Callable[[], bool]
) -> HttpResponse | RequestFailure | None:
    """Advance one exchange manually until it ends or a condition holds."""
    for _ in range(TURNS):
        end = exchange.advance(monotonic())
        if end is not None or is_enough():
            return end
        ThreadWaker().wait(0.005)
    raise AssertionError("neither ended nor enough")


def open_descriptors() -> int:
    """Return the number of open descriptors of this process."""
    # Path.iterdir would open one more descriptor.
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208


def open_connections(transport: DefaultTransport) -> int:
    """Return the number of sockets that the transport owns, including idle ones."""
    return len(transport.connections._all)


def wait_closed(transport):
    """Wait until the workers have closed every connection."""
    wait_until(lambda: not open_connections(transport), "all connections are closed")


@pytest.fixture
def transport() -> Iterator[DefaultTransport]:
    """Yield a transport that must own nothing once closed."""
    transport = DefaultTransport()
    yield transport
    transport.close()
    wait_closed(transport)


# --------------------------------------------------------------------- how a call can end, one each


@pytest.mark.parametrize(
    "behave,outcome,words", FAILURE_CASES, ids=[behave.__name__ for behave, _, _ in FAILURE_CASES]
)
@on_each_runner
def test_each_invalid_reply_has_its_outcome_and_reason(
    transport: DefaultTransport, behave: faulty_servers.Behavior, outcome: FailureKind, words: str
) -> None:
    """Protocol page, "Problems", last row: an invalid reply is listed with its reason.

    Replies are limited to 4 MiB.
    """
    faulty_servers.skip_if_unsupported(behave)
    with faulty_servers.StubServer(behave) as server:
        end = expect_failure(transport, make_request(server.port))
    assert end.request_id == 7
    assert end.kind == outcome
    assert end.sent is True
    assert words in end.detail
    wait_closed(transport)


SLOW = [
    faulty_servers.never_responds,
    faulty_servers.sends_body_slowly,
    faulty_servers.sends_headers_slowly,
    faulty_servers.sends_endless_100_continue,
]


@pytest.mark.parametrize("behave", SLOW, ids=[behave.__name__ for behave in SLOW])
@on_each_runner
def test_slow_bytes_do_not_extend_the_deadline(
    transport: DefaultTransport, behave: faulty_servers.Behavior
) -> None:
    """The read loop checks the deadline of the call.

    A byte from time to time does not extend it.
    """
    with faulty_servers.StubServer(behave) as server:
        for response_timeout_s in GROWING_S:
            call = make_request(server.port, response_timeout_s=response_timeout_s)
            if (end := expect_failure(transport, call)).sent:
                break
    assert end.kind == FailureKind.TIMED_OUT
    assert end.sent is True
    assert end.now >= call.response_deadline
    wait_closed(transport)


@on_each_runner
def test_a_refused_connection_has_the_systems_message_and_is_unsent(
    transport: DefaultTransport,
) -> None:
    """Protocol page, "Who answers what": a request that was never sent may go to the next node."""
    with faulty_servers.closed_port() as port:
        end = expect_failure(transport, make_request(port))
    assert end.kind == FailureKind.REFUSED
    assert end.sent is False
    assert "errno" in end.detail


@needs_linux
@on_each_runner
def test_a_node_that_drops_syns_is_abandoned_at_connect_by(
    transport: DefaultTransport,
) -> None:
    """Contract of a call: TIMED_OUT when it is not connected by ``connect_deadline``."""
    with faulty_servers.blackholed_port() as port:
        call = make_request(port, connect_timeout_s=SHORT_S)
        end = expect_failure(transport, call)
    assert end.kind == FailureKind.TIMED_OUT
    assert end.sent is False
    assert call.connect_deadline <= end.now
    wait_closed(transport)


@pytest.mark.parametrize(
    "behave",
    [
        faulty_servers.sends_chunked_body,
        faulty_servers.sends_close_delimited_body,
        faulty_servers.sends_connection_close,
        faulty_servers.sends_html_page,
        faulty_servers.sends_redirect,
    ],
)
@on_each_runner
def test_any_complete_http_reply_is_returned(
    transport: DefaultTransport, behave: faulty_servers.Behavior
) -> None:
    """The transport checks only HTTP; the flow interprets the reply.

    Examples are a web page, a redirect, which is not followed, and an old server.
    """
    with faulty_servers.StubServer(behave) as server:
        end = expect_response(transport, make_request(server.port))
        assert len(server.requests) == 1
    assert (end.status, end.content_type, end.body) in {
        (200, "", b'{"a":1}'),
        (200, "", b'{"old":true}'),
        (200, "application/json", b'{"good":true}'),
        (200, "text/html; charset=utf-8", b"<html>Hello!</html>"),
        (302, "", b""),
    }


# ------------------------------------------------------------------------------ keeping connections


def test_a_connection_is_reused(transport: DefaultTransport) -> None:
    """A checkout at a known master is one request if connected."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(5):
            assert expect_response(transport, make_request(server.port)).body == b'{"good":true}'
        assert len(server.connections) == 1
        transport.drop_connections()
        expect_response(transport, make_request(server.port))
        assert len(server.connections) == 2


def test_a_request_that_may_be_held_gets_a_new_connection(transport: DefaultTransport) -> None:
    """An idle one may be dead, and would look like a node that holds it."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        expect_response(transport, make_request(server.port))
        expect_response(transport, replace(make_request(server.port), is_long_poll=True))
        assert len(server.connections) == 2


@pytest.mark.parametrize(
    "behave", [faulty_servers.sends_connection_close, faulty_servers.sends_close_delimited_body]
)
def test_a_connection_marked_close_is_not_reused(
    transport: DefaultTransport, behave: faulty_servers.Behavior
) -> None:
    """RFC 9112, 9.3: no request follows ``Connection: close`` or a reply in HTTP/1.0."""
    with faulty_servers.StubServer(behave) as server:
        expect_response(transport, make_request(server.port))
        wait_closed(transport)


def test_a_connection_idle_beyond_the_limit_is_not_reused(transport: DefaultTransport) -> None:
    """Some networks drop idle connections silently; a request on one would reach its deadline."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        expect_response(transport, make_request(server.port))
        key = ("127.0.0.1", server.port)
        assert transport.connections.acquire_idle(key, monotonic() + MAX_IDLE_S) is None
        wait_closed(transport)


def test_a_client_at_rest_keeps_one_connection(
    transport: DefaultTransport,
) -> None:
    """Bounds: after a failover, clients must not keep connections to the former master."""
    stack = transport.connections
    with (
        faulty_servers.StubServer(faulty_servers.responds_ok) as one,
        faulty_servers.StubServer(faulty_servers.responds_ok) as other,
    ):
        expect_response(transport, make_request(one.port))
        expect_response(transport, make_request(other.port))
        warm = stack.acquire_idle(("127.0.0.1", other.port), monotonic())
        assert warm is not None
        stack.release(warm, monotonic() + SURPLUS_IDLE_TIMEOUT_S)
        assert list(stack._all) == [warm]


@on_each_runner
def test_a_request_after_close_leaves_no_connection_open(transport: DefaultTransport) -> None:
    """Closing a client gives up a pending checkout after the idle connections were closed."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        transport.close()
        expect_response(transport, make_request(server.port))
        wait_closed(transport)


def test_calls_that_may_be_held_leave_one_connection(transport):
    """Each needs a new one. If they added up, each failover would leave some at the standbys."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for _ in range(5):
            expect_response(transport, replace(make_request(server.port), is_long_poll=True))
        assert len(server.connections) == 5
        assert open_connections(transport) == 1


def test_idle_connections_are_bounded_and_the_most_recent_is_reused(transport):
    """Here all are in use at once."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        pool, key, used = transport.connections, ("127.0.0.1", server.port), []
        for _ in range(MAX_IDLE_PER_NODE + 3):
            expect_response(transport, make_request(server.port))
            used.append(pool.acquire_idle(key, monotonic()))
        now = monotonic()
        for each in used:
            pool.release(each, now)
        assert open_connections(transport) == MAX_IDLE_PER_NODE
        taken = pool.acquire_idle(key, now)
        assert taken is used[MAX_IDLE_PER_NODE - 1]
        transport.connections.close(taken)


def test_a_busy_connection_is_closed_after_all_were_dropped(
    transport: DefaultTransport,
) -> None:
    """After a sleep, all connections are dropped.

    This includes a connection whose reply is just arriving.
    """
    are_dropped = threading.Event()

    def answers_late(visit: faulty_servers.StubConnection) -> None:
        while visit.read_request():
            are_dropped.wait(LONG_TIMEOUT_S)
            visit.send(faulty_servers.OK_RESPONSE)

    with faulty_servers.StubServer(answers_late) as server:
        exchange = transport.exchange(make_request(server.port), ThreadWaker())
        advance_until(exchange, server.request_received.is_set)
        transport.drop_connections()
        are_dropped.set()
        assert isinstance(advance_until(exchange, lambda: False), HttpResponse)
        wait_closed(transport)


@on_each_runner
def test_a_closed_idle_connection_causes_no_failure(
    transport: DefaultTransport,
) -> None:
    """Protocol page: a reused connection that fails before the first byte is replaced.

    The request is sent again to the same node, and the failure does not count as an attempt.
    """
    with faulty_servers.StubServer(faulty_servers.responds_then_closes) as server:
        for _ in range(5):
            expect_response(transport, make_request(server.port))
        assert len(server.connections) == 5


@on_each_runner
def test_a_request_that_breaks_a_reused_connection_is_repeated_on_a_new_one(
    transport: DefaultTransport,
) -> None:
    """The same, but the server closes after it got the request."""

    def breaks_at_the_second_request(visit: faulty_servers.StubConnection) -> None:
        visit.read_request()
        visit.send(faulty_servers.OK_RESPONSE)
        visit.read_request()

    with faulty_servers.StubServer(breaks_at_the_second_request) as server:
        expect_response(transport, make_request(server.port))
        second = expect_response(transport, make_request(server.port))
        assert len(server.connections) == 2
        assert len(server.requests) == 3
    assert second.body == b'{"good":true}'


def test_a_request_sent_on_a_broken_connection_stays_sent_after_a_refusal(
    transport: DefaultTransport,
) -> None:
    """``sent`` is False only if no byte was sent; here the first connection had accepted some."""
    served = threading.Event()

    def serve_one(listener: socket.socket) -> None:
        sock, _ = listener.accept()
        visit = faulty_servers.StubConnection(sock, idle_server, 0)
        visit.read_request()
        visit.send(faulty_servers.OK_RESPONSE)
        visit.read_request()
        listener.close()
        visit.reset()
        served.set()

    idle_server = faulty_servers.StubServer(faulty_servers.never_responds)  # only records the visit
    with idle_server:
        listener = socket.create_server(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        thread = threading.Thread(target=serve_one, args=(listener,))
        thread.start()
        expect_response(transport, make_request(port))
        end = expect_failure(transport, make_request(port))
        assert served.wait(LONG_TIMEOUT_S)
        thread.join(LONG_TIMEOUT_S)
    assert end.kind == FailureKind.REFUSED
    assert end.sent is True


@on_each_runner
def test_bytes_after_a_reply_are_not_the_next_reply(
    transport: DefaultTransport,
) -> None:
    """A second reply to one request would be read as the reply to the next one.

    That request may concern another lease.
    """
    with faulty_servers.StubServer(faulty_servers.responds_twice) as server:
        for _ in range(3):
            assert expect_response(transport, make_request(server.port)).body == b'{"good":true}'


@on_each_runner
def test_bytes_received_while_idle_are_not_the_next_reply(
    transport: DefaultTransport,
) -> None:
    """The same, but the second reply arrives later."""
    is_idle = threading.Event()

    def answers_again_later(visit: faulty_servers.StubConnection) -> None:
        visit.read_request()
        visit.send(faulty_servers.OK_RESPONSE)
        is_idle.wait(LONG_TIMEOUT_S)
        visit.send(faulty_servers.OK_RESPONSE.replace(b"true", b"null"))
        visit.wait_for_disconnect()

    with faulty_servers.StubServer(answers_again_later) as server:
        expect_response(transport, make_request(server.port))
        [idle] = transport.connections._all
        is_idle.set()
        select.select([idle.sock], [], [], LONG_TIMEOUT_S)
        assert expect_response(transport, make_request(server.port)).body == b'{"good":true}'
        assert len(server.connections) == 2


@pytest.mark.parametrize(
    "beyond", [b"H", b"\r\n", faulty_servers.OK_RESPONSE[:-3]], ids=["H", "CRLF", "head"]
)
def test_a_fragment_after_a_reply_does_not_spoil_the_next(transport, beyond):
    """Bytes read together with the reply are no longer in the socket."""

    def says_more(visit):
        while visit.read_request():
            visit.send(faulty_servers.OK_RESPONSE + beyond)

    with faulty_servers.StubServer(says_more) as server:
        for _ in range(3):
            assert expect_response(transport, make_request(server.port)).body == b'{"good":true}'


def test_a_request_without_a_reply_on_a_reused_connection_is_not_repeated(
    transport: DefaultTransport,
) -> None:
    """A request is repeated only after a failure, not after a timeout.

    A node that hangs has received the request, and the deadline has passed.
    """

    def answers_then_hangs(visit: faulty_servers.StubConnection) -> None:
        visit.read_request()
        visit.send(faulty_servers.OK_RESPONSE)
        visit.read_request()
        visit.wait_for_disconnect()

    for response_timeout_s in GROWING_S:
        with faulty_servers.StubServer(answers_then_hangs) as server:
            expect_response(transport, make_request(server.port))
            end = expect_failure(
                transport, make_request(server.port, response_timeout_s=response_timeout_s)
            )
        if end.sent:
            break
    assert len(server.connections) == 1
    assert end.kind == FailureKind.TIMED_OUT
    assert end.sent is True
    assert end.detail.startswith("no response within")


@needs_descriptors
def test_a_thousand_exchanges_leak_nothing() -> None:
    """Bounds: one connection serves all calls; no descriptor and no object leaks."""
    transport = DefaultTransport()
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        expect_response(transport, make_request(server.port))
        gc.collect()
        descriptors, objects = open_descriptors(), len(gc.get_objects())
        for _ in range(1000):
            expect_response(transport, make_request(server.port))
        gc.collect()
        server.requests.clear()
        assert open_descriptors() == descriptors
        assert len(gc.get_objects()) - objects < 100
        assert len(server.connections) == 1
    transport.close()
    wait_closed(transport)


@needs_descriptors
@pytest.mark.parametrize(
    "behave",
    [
        faulty_servers.never_responds,
        faulty_servers.sends_body_slowly,
        faulty_servers.sends_endless_body,
    ],
)
def test_a_cancelled_call_closes_its_connection(
    transport: DefaultTransport, behave: faulty_servers.Behavior
) -> None:
    """Protocol page, Parking: a server drops a parked request when its connection closes."""
    before = open_descriptors()
    with faulty_servers.StubServer(behave) as server:
        exchange = transport.exchange(make_request(server.port), ThreadWaker())
        advance_until(exchange, server.request_received.is_set)
        exchange.cancel()
        wait_closed(transport)
        if behave is faulty_servers.never_responds:
            assert server.client_disconnected.wait(LONG_TIMEOUT_S)
    assert open_descriptors() == before


def test_calls_on_one_thread_do_not_wait_for_each_other(transport: DefaultTransport) -> None:
    """Run two exchanges in parallel: the second ends while the first is still open."""
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as silent,
        faulty_servers.StubServer(faulty_servers.responds_ok) as good,
    ):
        first = transport.exchange(make_request(silent.port), ThreadWaker())
        advance_until(first, silent.request_received.is_set)
        assert expect_response(transport, make_request(good.port)).status == 200
        assert first.advance(monotonic()) is None
        first.cancel()


# --------------------------------------------------------------------------------- names, addresses


@on_each_runner
def test_a_name_lookup_that_hangs_is_abandoned_at_the_deadline() -> None:
    """A daemon thread resolves names; the deadline abandons it."""
    gate = threading.Event()

    def hangs(_host: str, _flags: int) -> tuple[Address, ...]:
        gate.wait(LONG_TIMEOUT_S)
        raise OSError(0, "released at the end of the test")

    transport = DefaultTransport(resolve=hangs)
    for connect_timeout_s in GROWING_S:
        call = make_request(27000, host="lic1.example", connect_timeout_s=connect_timeout_s)
        if "no time was left" not in (end := expect_failure(transport, call)).detail:
            break
    gate.set()
    assert end.kind == FailureKind.TIMED_OUT
    assert end.sent is False
    assert "lic1.example" in end.detail
    assert call.connect_deadline <= end.now


def test_a_finished_lookup_ends_the_wait_of_all_its_callers() -> None:
    """One lookup per name at a time; its end wakes each caller."""
    gate, asked = threading.Event(), []

    def waits(host: str, _flags: int) -> tuple[Address, ...]:
        asked.append(host)
        gate.wait(LONG_TIMEOUT_S)
        return ((socket.AF_INET, ("127.0.0.1", 0)),)

    names = CachingResolver(waits)
    first, second, third = Mock(), Mock(), Mock()
    lookup = names.start_lookup("lic1.example", first)
    assert names.start_lookup("lic1.example", second) is lookup
    names.unsubscribe(names.start_lookup("lic1.example", third), third)
    gate.set()
    wait_until(
        lambda: not lookup.running and first.notify.called and second.notify.called,
        "both are woken",
    )
    assert lookup.addresses
    assert asked == ["lic1.example"] * 2, "one look-up for each address family"
    assert not third.notify.called, "a cancelled caller is not woken"


@on_each_runner
def test_an_unknown_name_has_the_resolvers_message() -> None:
    """Protocol page, last row of "Problems": name unknown."""

    def finds_no_name(_host: str, _flags: int) -> tuple[Address, ...]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    end = expect_failure(
        DefaultTransport(resolve=finds_no_name), make_request(27000, host="lic1.example")
    )
    assert end.kind == FailureKind.NAME_UNKNOWN
    assert end.sent is False
    assert end.detail == "lic1.example: Name or service not known"


def test_an_unexpected_resolver_error_ends_the_lookup() -> None:
    """An unexpected exception goes to ``threading.excepthook``, and no caller hangs."""

    def breaks(_host: str, _flags: int) -> tuple[Address, ...]:
        raise ZeroDivisionError

    reported = threading.Semaphore(0)
    threading.excepthook, hook = lambda _: reported.release(), threading.excepthook
    try:
        end = expect_failure(
            DefaultTransport(resolve=breaks), make_request(27000, host="lic1.example")
        )
        # One for each address family.
        assert all(reported.acquire(timeout=LONG_TIMEOUT_S) for _ in range(2))
    finally:
        threading.excepthook = hook
    assert end.kind is FailureKind.NAME_UNKNOWN


@pytest.mark.parametrize("host", ["a..b", "x" * 64 + ".example", "caf\u00e9..x"])
def test_an_invalid_name_is_reported_as_unknown(host: str) -> None:
    """For invalid labels, the resolver raises other errors than for unknown names."""

    def strict(host: str, _flags: int) -> tuple[Address, ...]:
        host.encode("idna")
        raise AssertionError("not a bad name")

    assert (
        expect_failure(DefaultTransport(resolve=strict), make_request(27000, host=host)).kind
        is FailureKind.NAME_UNKNOWN
    )


def test_known_addresses_are_used_while_the_resolver_is_slow(monkeypatch) -> None:
    """Use the last working addresses while the resolver is slow."""
    monkeypatch.setattr("palclient.transport.resolver.CACHE_TTL_S", LONG_TIMEOUT_S)
    gate, asked = threading.Event(), []

    def slower_each_time(host: str, _flags: int) -> tuple[Address, ...]:
        asked.append(host)
        if len(asked) > 2:
            gate.wait(LONG_TIMEOUT_S)
        return ((socket.AF_INET, ("127.0.0.1", 0)),)

    transport = DefaultTransport(resolve=slower_each_time)
    with faulty_servers.StubServer(faulty_servers.sends_connection_close) as server:
        expect_response(transport, make_request(server.port, host="lic1.example"))
        wait_until(lambda: not transport.resolver._running, "both address families are looked up")
        expect_response(
            transport, make_request(server.port, host="lic1.example")
        )  # fresh, so no second lookup
        assert len(asked) == 2
        transport.resolver.expire("lic1.example")
        expect_response(transport, make_request(server.port, host="lic1.example"))
        wait_until(lambda: len(asked) == 4, "the name is looked up again")
        assert transport.resolver._running["lic1.example"].running == 2
    gate.set()


@on_each_runner
def test_addresses_are_tried_in_turn_and_the_working_one_first_next_time() -> None:
    """An address that refuses costs one round trip, once."""
    good, bad = (socket.AF_INET, ("127.0.0.1", 0)), (socket.AF_INET, ("127.0.0.2", 0))
    transport = DefaultTransport(resolve=lambda _host, _flags: (bad, good))
    with faulty_servers.StubServer(faulty_servers.sends_connection_close) as server:
        expect_response(transport, make_request(server.port, host="lic1.example"))
        assert transport.resolver.get_cached("lic1.example") == (good, bad)
        expect_response(transport, make_request(server.port, host="lic1.example"))
        assert len(server.connections) == 2
    end = expect_failure(transport, make_request(server.port, host="lic1.example"))
    assert end.kind is FailureKind.REFUSED
    assert end.detail.startswith("127.0.0.1: ")
    assert "; 127.0.0.2: " in end.detail


def test_a_refusal_outranks_other_failures(monkeypatch) -> None:
    """A refusal is the most specific failure: a host exists, and no byte was sent."""
    refuses, unreachable = ((socket.AF_INET, (host, 0)) for host in ("127.0.0.1", "127.0.0.2"))

    def connect(address, *_, **_more):
        raise OSError(errno.ECONNREFUSED if address[0] == "127.0.0.1" else errno.ENETUNREACH, "no")

    monkeypatch.setattr(socket, "create_connection", connect)
    for order in ((refuses, unreachable), (unreachable, refuses)):
        transport = DefaultTransport(resolve=resolve_to(order))
        with faulty_servers.closed_port() as port:
            end = expect_failure(transport, make_request(port, host="lic1.example"))
        assert end.kind == FailureKind.REFUSED
        assert end.sent is False
        assert "127.0.0.2: " in end.detail


def test_addresses_of_one_family_do_not_wait_for_those_of_the_other() -> None:
    """RFC 8305, 3: some resolvers never answer for IPv6, some never for IPv4."""
    for silent in (socket.AF_INET6, socket.AF_INET):
        gate = threading.Event()

        def resolves_one(_host: str, family: int) -> tuple[Address, ...]:
            if family == silent:  # noqa: B023 - called before the next turn
                gate.wait(LONG_TIMEOUT_S)  # noqa: B023
            return ((socket.AF_INET, ("127.0.0.1", 0)),)

        transport = DefaultTransport(resolve=resolves_one)
        with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
            expect_response(transport, make_request(server.port, host="lic1.example"))
            assert transport.resolver._running["lic1.example"].running == 1
        gate.set()
        transport.close()


@needs_linux
def test_a_good_address_behind_many_dead_ones_is_reached() -> None:
    """RFC 8305, 5: a few addresses at a time, so that all have their turn in one attempt."""
    hosts = [f"127.0.0.{number}" for number in range(2, 12)]
    addresses = tuple((socket.AF_INET, (host, 0)) for host in (*hosts, "127.0.0.1"))
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server, ExitStack() as dead:
        for host in hosts:
            dead.enter_context(faulty_servers.blackholed_port(host, server.port))
        for _ in range(5):  # a stall of this machine may take the last turn
            with closing(DefaultTransport(resolve=resolve_to(addresses))) as transport:
                end = send_request(
                    transport, make_request(server.port, host="lic1.example", connect_timeout_s=2.0)
                )
            if isinstance(end, HttpResponse):
                break
    assert isinstance(end, HttpResponse), end
    assert transport.resolver.get_cached("lic1.example")[0] == addresses[-1]


@needs_linux
def test_the_address_that_had_the_least_time_is_tried_first_next_time() -> None:
    """Over a long path, the last of many addresses has no time to answer in the first attempt."""
    addresses = tuple((socket.AF_INET, (f"127.0.0.{number}", 0)) for number in range(2, 5))
    transport = DefaultTransport(resolve=resolve_to(addresses))
    with faulty_servers.closed_port() as port, ExitStack() as dead:
        for _, (host, _) in addresses:
            dead.enter_context(faulty_servers.blackholed_port(host, port))
        end = expect_failure(
            transport, make_request(port, host="lic1.example", connect_timeout_s=2.0)
        )
        assert end.kind is FailureKind.TIMED_OUT
        assert transport.resolver.get_cached("lic1.example") == (addresses[-1], *addresses[:-1])
    transport.close()


@needs_linux
def test_a_silent_first_address_does_not_use_up_the_connect_time() -> None:
    """The next address is tried beside it."""
    bad, good = (socket.AF_INET, ("127.0.0.2", 0)), (socket.AF_INET, ("127.0.0.1", 0))
    transport = DefaultTransport(resolve=lambda _host, _flags: (bad, good))
    with (
        faulty_servers.StubServer(faulty_servers.responds_ok) as server,
        faulty_servers.blackholed_port("127.0.0.2", server.port),
    ):
        call = make_request(
            server.port,
            host="lic1.example",
        )
        assert expect_response(transport, call).status == 200
    transport.close()


@needs_linux
def test_a_self_connection_is_detected() -> None:
    """On loopback, a request to a free ephemeral port can connect to itself.

    Kept open, the connection would hold the port of a node that wants to restart.
    """
    with faulty_servers.closed_port() as port:
        pass
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", port))
        sock.connect(("127.0.0.1", port))
        assert is_self_connected(sock)
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as server,
        socket.create_connection(("127.0.0.1", server.port)) as sock,
    ):
        assert not is_self_connected(sock)


@pytest.mark.skipif(not socket.has_ipv6, reason="no IPv6 in this Python")
def test_ipv6_works_and_is_written_in_brackets(transport: DefaultTransport) -> None:
    """RFC 9110, 7.2: the Host header has an IPv6 address in brackets."""
    try:
        server = faulty_servers.StubServer(faulty_servers.responds_ok, host="::1")
    except OSError:
        pytest.skip("this machine has no ::1")
    with server:
        expect_response(transport, make_request(server.port, host="::1"))
        assert f"Host: [::1]:{server.port}\r\n".encode() in server.requests[0]


# -------------------------------------------------------------------------------------- the request


def test_the_request_has_only_the_required_headers(transport) -> None:
    """RFC 9112 and the protocol page: JSON requests; JSON or problem details as replies."""
    request = HttpRequest(
        method="PUT",
        target="/v1/checkouts/x",
        body=b"{}",
        headers=(("After-Term", "7"),),
    )
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        for each in (request, GET, HttpRequest(method="POST", target="/v1/returns")):
            expect_response(transport, make_request(server.port, each))
    put, get, post = server.requests
    assert put.split(b"\r\n") == [
        b"PUT /v1/checkouts/x HTTP/1.1",
        b"Host: 127.0.0.1:%d" % server.port,
        f"User-Agent: {USER_AGENT}".encode(),
        b"Accept: application/json, application/problem+json",
        b"Sec-Palclient: 1",
        b"After-Term: 7",
        b"Content-Type: application/json",
        b"Content-Length: 2",
        b"",
        b"{}",
    ]
    assert b"Content" not in get
    assert b"Content-Length: 0\r\n" in post


def test_the_user_agent_contains_the_version() -> None:
    """Protocol, Requests."""
    assert f"palclient/{palclient.__version__}" == USER_AGENT


def test_non_ascii_hosts_and_link_local_zones_are_encoded() -> None:
    """RFC 5890 for names; RFC 6874: a zone is valid on this machine only."""
    assert (
        format_authority(make_request(1, host="lizenz\u00e9.example")) == "xn--lizenz-gva.example:1"
    )
    assert format_authority(make_request(1, host="fe80::1%eth0")) == "[fe80::1]:1"


@pytest.mark.parametrize("target", ["/a\r\nX: y", "/a\nX: y", "/a\rb"])
def test_a_line_break_cannot_be_injected_into_the_head(transport, target: str) -> None:
    """RFC 9112, 11.1: a line break in a header value would start another request."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        assert not expect_failure(
            transport, make_request(server.port, HttpRequest(method="GET", target=target))
        ).sent
    assert not server.requests


def test_a_request_larger_than_the_socket_buffers_is_sent_completely(
    transport: DefaultTransport,
) -> None:
    """Requests have at most 64 KiB; the system may accept them in parts."""
    body = b"x" * 8_000_000
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        expect_response(
            transport,
            make_request(server.port, HttpRequest(method="POST", target="/v1/returns", body=body)),
        )
        assert server.requests[0].endswith(body)


# ------------------------------------------------------------------------------------- after a fork


@systems.needs_posix("fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")
def test_a_forked_child_does_not_touch_its_parents_connection(
    transport: DefaultTransport,
) -> None:
    """After fork, the child neither uses nor shuts down a socket."""
    with faulty_servers.StubServer(faulty_servers.responds_ok) as server:
        expect_response(transport, make_request(server.port))
        pid = os.fork()
        if pid == 0:
            with_status = 1
            try:
                transport.after_fork()
                with_status = int(
                    open_connections(transport) != 0
                    or not isinstance(
                        send_request(transport, make_request(server.port)), HttpResponse
                    )
                )
                transport.close()
            finally:
                os._exit(with_status)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        expect_response(transport, make_request(server.port))
        assert len(server.connections) == 2, (
            "the child's own, and the parent's first one, still good"
        )


def test_the_clock_is_monotonic() -> None:
    readings = [monotonic() for _ in range(1000)]
    assert readings == sorted(readings)
