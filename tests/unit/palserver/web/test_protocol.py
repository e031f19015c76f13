"""An overloaded master must not look unreachable, even if its clients open no new connections."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest

from palserver.model.problems import ApiResponse
from palserver.web import protocol, scheduler
from tests.support.processes.servers import new_checkout_id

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
