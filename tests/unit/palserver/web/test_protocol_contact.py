"""An overloaded master must not look unreachable, even if its clients open no new connections."""

import asyncio
import json
from unittest.mock import AsyncMock, Mock

import pytest

from palserver.model.problems import ApiResponse
from palserver.web import protocol
from tests.support.processes.servers import new_checkout_id

CHECKOUT = {"feature": "F", "version": "1.0", "count": 1, "holder": {"user": "bo", "host": "pc1"}}


@pytest.mark.parametrize(
    "is_master, is_admitted, queued_s, is_contact",
    [
        pytest.param(True, True, 0.01, False, id="served immediately"),
        pytest.param(True, True, 1.5, True, id="served late"),
        pytest.param(True, False, 0.01, True, id="rejected"),
        pytest.param(False, True, 1.5, False, id="delayed by a standby"),
    ],
)
def test_checkout_on_old_connection_counts_only_if_master_delays_it(
    monkeypatch, is_master, is_admitted, queued_s, is_contact
):
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(protocol, "perf_counter", clock)

    async def wait_for_admission(_bucket):
        clock.return_value = queued_s
        return is_admitted

    node = Mock(master=Mock() if is_master else None, guard=Mock(signer=None))
    node.common_response_fields.return_value = {}
    node.reject_if_unauthorized.return_value = None
    node.handle_call.return_value.result.return_value = ApiResponse(status=201, body={})
    endpoint = protocol.LicenseApiEndpoint(node, Mock(wait_for_admission=wait_for_admission))
    scope = {
        "method": "PUT",
        "path": f"/v1/checkouts/{new_checkout_id()}",
        "query_string": b"",
        "headers": [],
        "client": ("127.0.0.1", 50000),
    }
    message = {"type": "http.request", "body": json.dumps(CHECKOUT).encode()}

    asyncio.run(endpoint(scope, AsyncMock(return_value=message), AsyncMock()))

    assert node.record_contact.called is is_contact
