"""What a server under test must serve, and the fixtures that follow from ``nodes``."""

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
    """Checks each reply against openapi.yaml, and remembers the ids that it has used."""

    def __init__(self, node):
        super().__init__(node.port, node.host)
        self.unchecked, self.ids = node, set()

    def request(self, method, path, body=None, headers=None):
        """See `ProtocolClient`."""
        answer = super().request(method, path, body, headers)
        if method == "PUT" and answer.status < 300:
            self.ids.add(answer.body["id"])
        kind = answer.headers["content-type"]
        assert response_schema_errors(method, path, answer.status, kind, answer.body) == []
        return answer


@pytest.fixture
def master(nodes):
    """The master. What a test takes is returned after it."""
    wire = SchemaCheckingClient(nodes[0])
    yield wire
    assert wire.request("POST", "/v1/returns", {"ids": list(wire.ids)}).status == 200


@pytest.fixture
def standby(nodes):
    """A node that follows the master."""
    if nodes[1] is None:
        pytest.skip("a single server has no standby")
    return SchemaCheckingClient(nodes[1])
