"""Priorities, costs and long polls of license requests, and which ones show reachability."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest

from palclient.licenses.file.signing import new_key
from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.model.problems import ApiResponse
from palserver.model.requests import ClientCall, Usage
from palserver.web import protocol, scheduler
from palserver.web.fair_queue import Priority
from palserver.wire.guard import RequestAuthorizer, ResponseSigner
from tests.support.processes.servers import new_checkout_id
from tests.support.simulated.web_server import (
    CLIENT_ADDRESS,
    LEASE_ID,
    STATUS_REQUEST,
    encode_renewal,
    encode_request,
)

CHECKOUT = {"feature": "F", "version": "1.0", "count": 1, "holder": {"user": "bo", "host": "pc1"}}


async def checkout_on_existing_connection(request_scheduler, *, is_master=True):
    """Pass a checkout to the API endpoint, and return the mock server node that handled it."""
    node = Mock(master=Mock() if is_master else None, guard=Mock(signer=None))
    node.common_response_fields.return_value = {}
    node.reject_if_unauthorized.return_value = None
    node.offer_relay.return_value = ApiResponse(status=201, body={})
    endpoint = protocol.LicenseApiEndpoint(node, request_scheduler)
    scope = {
        "method": "PUT",
        "path": f"/v1/checkouts/{new_checkout_id()}",
        "query_string": b"",
        "headers": [],
        "client": ("127.0.0.1", 50000),
    }
    message = {"type": "http.request", "body": json.dumps(CHECKOUT).encode()}

    await endpoint(scope, AsyncMock(return_value=message), AsyncMock())
    return node


@pytest.mark.parametrize(
    "is_master, is_admitted, queued_s, is_contact",
    [
        pytest.param(True, True, 0.01, False, id="served immediately"),
        pytest.param(True, True, 1.5, True, id="served late"),
        pytest.param(True, False, 0.01, True, id="rejected"),
        pytest.param(False, True, 1.5, False, id="delayed by a standby"),
    ],
)
def test_checkout_delayed_or_shed_by_master_counts_as_client_contact(
    monkeypatch, is_master, is_admitted, queued_s, is_contact
):
    """A master that clients cannot reach gives up its role, but an overloaded one must not.

    Normally only new connections prove that it is reachable. A checkout on an existing connection
    also counts (``is_contact``) if the master itself delayed or rejected it.
    """
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(protocol, "perf_counter", clock)

    async def wait_for_admission(_bucket):
        clock.return_value = queued_s
        return is_admitted

    stub_scheduler = Mock(wait_for_admission=wait_for_admission, handshake_backlog_until=0.0)
    node = asyncio.run(checkout_on_existing_connection(stub_scheduler, is_master=is_master))

    assert node.record_contact.called is is_contact


@pytest.mark.parametrize(
    "handshake_wait_s, checkout_at, is_contact",
    [
        pytest.param(0.1, 3.0, False, id="no backlog"),
        pytest.param(2.0, 3.0, True, id="backlog"),
        pytest.param(2.0, 60.0, False, id="backlog has cleared"),
    ],
)
def test_existing_connection_shows_reachability_during_handshake_backlog(
    monkeypatch, handshake_wait_s, checkout_at, is_contact
):
    """A master must not give up its role because it is too busy to accept new TLS connections.

    Shortly after a handshake has had a long wait, a checkout on an existing connection therefore
    counts as proof that clients can reach the master (``is_contact``).
    """
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(protocol, "perf_counter", clock)
    monkeypatch.setattr(scheduler, "perf_counter", clock)

    async def queue_handshake_then_checkout():
        request_scheduler = scheduler.RequestScheduler(lambda: False, write_cost_s=0.0)
        # The first handshake uses up the time slice, so the second waits while the clock advances.
        await request_scheduler.wait_for_handshake("192.0.2.7", is_stale=lambda: False)
        asyncio.get_running_loop().call_soon(setattr, clock, "return_value", handshake_wait_s)
        await request_scheduler.wait_for_handshake("192.0.2.8", is_stale=lambda: False)
        clock.return_value = checkout_at
        return await checkout_on_existing_connection(request_scheduler)

    node = asyncio.run(queue_handshake_then_checkout())

    assert node.record_contact.called is is_contact


REQUESTS = {
    "checkout": encode_request("PUT", f"/v1/checkouts/{LEASE_ID}", CHECKOUT),
    "checkin": encode_request("DELETE", f"/v1/checkouts/{LEASE_ID}"),
    "renewal": encode_request("POST", "/v1/renewals", {"ids": [new_checkout_id(), LEASE_ID]}),
    "status": STATUS_REQUEST,
    "usage": encode_request("GET", "/v1/usage"),
    "invalid": encode_request("GET", "/v1/none"),
}


def with_cost(loop, cost_s, function):
    """Wrap a function so that each call takes ``cost_s`` of virtual time."""

    def call(*arguments):
        loop.now += cost_s
        return function(*arguments)

    return call


@pytest.mark.parametrize(
    "kind, held_id, priority",
    [
        ("checkout", "other", Priority.CHECKOUT),
        ("checkout", LEASE_ID, Priority.STATUS),
        ("checkout", QUEUED_PREFIX + LEASE_ID, Priority.STATUS),
        ("checkin", "other", Priority.CHECKOUT),
        ("checkin", LEASE_ID, Priority.STATUS),
        ("renewal", "other", Priority.STATUS),
        ("renewal", LEASE_ID, Priority.RENEWAL),
        ("status", "other", Priority.STATUS),
        ("usage", "other", Priority.REPORT),
        ("invalid", "other", Priority.REPORT),
    ],
)
def test_priority_depends_on_kind_of_request_and_seat_at_stake(
    web, charges, kind, held_id, priority
):
    web.node.held_ids.add(held_id)
    web.connect().send(REQUESTS[kind])
    assert [charged_as for charged_as, _, _ in charges] == [priority]


def test_rapidly_repeated_renewal_loses_top_priority(web, loop, charges):
    web.node.held_ids.add(LEASE_ID)
    client = web.connect()
    for _ in range(4):
        client.send(encode_renewal())
        loop.advance(0.6 * protocol.REPEAT_RENEWAL_WINDOW_S)
    assert [priority for priority, _, _ in charges] == [Priority.RENEWAL, Priority.STATUS] * 2


@pytest.mark.parametrize("is_stalled", [False, True])
def test_client_is_charged_for_processing_but_not_for_waiting(web, loop, charges, is_stalled):
    node = web.node
    node.is_stalled = is_stalled
    node.record_arrival = with_cost(loop, 0.01, node.record_arrival)
    node.handle_call = with_cost(loop, 0.02, node.handle_call)
    node.offer_relay = with_cost(loop, 0.04, node.offer_relay)
    web.server.scheduler.wait_for_admission = lambda _: asyncio.sleep(1, result=True)

    client = web.connect()
    for part in (encode_renewal()[:-1], b"}"):
        client.send(part)
        loop.advance(2)
    node.respond()

    assert client.read_response().status == 200
    assert charges == [(Priority.STATUS, CLIENT_ADDRESS, 0.07)]


@pytest.mark.parametrize("kind, problem", [("usage", "overloaded"), ("invalid", "bad-request")])
def test_shed_report_is_not_processed_charged_or_counted_as_contact(web, charges, kind, problem):
    web.server.scheduler.wait_for_admission = AsyncMock(return_value=False)
    assert web.connect().request(REQUESTS[kind]).problem == problem
    assert not web.node.calls
    assert not charges
    assert not web.node.record_contact.called


def test_cross_origin_or_unauthorized_request_is_not_processed(web):
    client = web.connect()
    assert client.request(encode_renewal(origin="http://wiki")).status == 403
    web.node.reject_if_unauthorized = lambda *_: ApiResponse(status=401, body={"term": 0})
    assert client.request(REQUESTS["checkout"]).body == {"term": 0}
    assert not web.node.calls


def test_query_starts_only_at_unescaped_question_mark(web):
    client = web.connect()
    assert client.request(encode_request("GET", "/v1/usage%3Fafter=7")).status == 404
    client.send(encode_request("GET", "/v1/usage?after=%37"))
    assert web.node.calls[0].request.after == 7


@pytest.mark.parametrize(
    "is_admitted, headers, status",
    [(True, {}, 200), (False, {}, 503), (True, {"origin": "http://wiki"}, 403)],
)
def test_server_with_key_signs_responses(web, is_admitted, headers, status):
    web.server.scheduler.wait_for_admission = AsyncMock(return_value=is_admitted)
    web.node.guard = RequestAuthorizer(
        signer=ResponseSigner(key=new_key().private, license_text="")
    )
    response = web.connect().request(encode_renewal(nonce=1, **headers))
    assert response.status == status
    assert "palclient-signature" in response.headers


def test_only_request_that_may_wait_is_long_poll(web):
    web.connect().send(encode_renewal()).send(encode_renewal(prefer="wait=5"))
    assert [(raw.method, raw.path) for raw in web.node.long_polls] == [("POST", "/v1/renewals")]


def test_standby_sends_response_when_long_poll_ends(web):
    web.node.master = None
    web.node.is_stalled = True
    client = web.connect()
    assert client.request(encode_renewal(prefer="wait=5")) is None
    web.node.respond()
    assert client.read_response().status == 200


@pytest.mark.parametrize("is_master", [False, True])
def test_disconnect_cancels_pending_request_only_on_standby(web, is_master):
    if not is_master:
        web.node.master = None
    web.node.is_stalled = True
    web.connect().send(encode_renewal(prefer="wait=5")).close()
    assert web.node.futures[0].cancelled() != is_master


@pytest.mark.parametrize(
    "remaining_s, is_lagging, is_congested",
    [(-1, False, False), (1, False, True), (-1, True, True)],
)
def test_server_is_congested_by_handshakes_or_lagging_store(
    web, loop, remaining_s, is_lagging, is_congested
):
    web.server.scheduler.congested_until = loop.now + remaining_s
    web.node.is_store_lagging = lambda: is_lagging
    assert web.node.admission.is_congested == is_congested


def test_relayed_request_is_charged_to_its_client(web, loop, charges):
    call = ClientCall(request=Usage())
    handle = with_cost(loop, 0.02, lambda: web.node.handle_call(call))
    response = loop.run_until_complete(web.node.admission.run_admitted(call, "192.0.2.9", handle))
    assert response.status == 200
    assert charges == [
        (Priority.REPORT, "192.0.2.9", pytest.approx(0.02 + protocol.RELAY_CODEC_COST_S))
    ]


def test_relayed_request_is_shed_under_overload(web, loop):
    web.server.scheduler.wait_for_admission = AsyncMock(return_value=False)
    handle = Mock()
    relayed = web.node.admission.run_admitted(ClientCall(request=Usage()), "192.0.2.9", handle)
    assert loop.run_until_complete(relayed) == protocol.OVERLOADED
    assert not handle.called
