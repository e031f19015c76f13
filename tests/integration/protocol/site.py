"""The license and options of the servers under test, and clients for their ``nodes``."""

import pytest

from tests.support.openapi import response_schema_errors
from tests.support.processes.servers import ProtocolClient

TTL_S = 90

FEATURES = {
    "F": "permanent 3 BORROW=24",
    "RULED": "permanent 3",
    "CLOSED": "permanent 1",
    "OLD": "1-jan-2020 1",
    "LATER": "permanent 1 START=1-jan-2090",
    "MANY": "permanent 2000",
    "RISK_IND80": "permanent 50",
}
"""The end of each FEATURE line, after the version 1.0."""

OPTIONS = """\
EXCLUDE RULED USER eve
MAX 1 RULED USER ann
RESERVE 2 RULED USER boss
INCLUDE CLOSED USER boss
BORROW_LOWWATER F 2
"""


class SchemaCheckingClient(ProtocolClient):
    """Validates each response against openapi.yaml, and records checkout IDs for cleanup."""

    def __init__(self, node):
        """Wrap ``node``, which stays available as ``unchecked`` for requests outside the schema."""
        super().__init__(node.port, node.host)
        self.unchecked = node
        self.checkout_ids = set()

    def request(self, method, path, body=None, headers=None):
        """Send a request, assert that the response matches the OpenAPI schema, and return it."""
        response = super().request(method, path, body, headers)
        if method == "PUT" and response.status < 300:
            self.checkout_ids.add(response.body["id"])
        content_type = response.headers["content-type"]
        assert (
            response_schema_errors(method, path, response.status, content_type, response.body) == []
        )
        return response


@pytest.fixture
def master(nodes):
    """A client for the master, whose checkouts are checked in after the test."""
    client = SchemaCheckingClient(nodes[0])
    yield client
    assert client.request("POST", "/v1/returns", {"ids": list(client.checkout_ids)}).status == 200


@pytest.fixture
def standby(nodes):
    """A client for a standby server. Skips the test if there is none."""
    if nodes[1] is None:
        pytest.skip("a single server has no standby")
    return SchemaCheckingClient(nodes[1])
