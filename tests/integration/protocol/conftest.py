"""The servers that the suite runs against. Each serves `FEATURES` and `OPTIONS`, with `TTL_S`."""

import pytest

from fakeserver import FakeTriad
from tests.integration.protocol.server_config import FEATURES, OPTIONS, TTL_S
from tests.support.etcd.cluster import ETCD, EtcdCluster
from tests.support.etcd.triad import PalserverTriad
from tests.support.openapi import response_schema_errors
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import ProtocolClient, ServerProcess


def fakeserver(directory):
    """Start a fake triad, and yield clients for its master and a standby."""
    lines = [f"SERVER 127.0.0.1 ANY {port}" for port in (27000, 27001, 27002)] + ["VENDOR acme"]
    lines[0] += " PRIMARY_IS_MASTER"
    lines += [f"FEATURE {name} acme 1.0 {terms}" for name, terms in FEATURES.items()]
    files = {"license_file": directory / "license.dat", "options_file": directory / "acme.opt"}
    files["license_file"].write_text("\n".join([*lines, ""]))
    files["options_file"].write_text(OPTIONS)
    # The master must outlast a stall, but a slower heartbeat also raises the shortest TTL.
    with FakeTriad(**files, ports=[0, 0, 0], heartbeat_s=0.6, ttl_s=TTL_S) as triad:
        yield (
            ProtocolClient(triad.wait_until_serving(WAIT_TIMEOUT_S).port),
            ProtocolClient(triad.tertiary.port),
        )
        # The tests must not have caused a failover, or a crash (`last_words` is its message).
        assert triad.wait_for_master(WAIT_TIMEOUT_S) is triad.primary
        assert [node.last_words for node in triad.nodes] == [""] * 3


def palserver(directory):
    """Start a single palserver, and yield ``(master, standby)``, where the standby is None."""
    with ServerProcess(directory) as server:
        server.write_license(**FEATURES)
        server.options_file.write_text(OPTIONS)
        yield server.start("--ttl", TTL_S), None
    assert "Traceback" not in server.log


def etcd(directory):
    """Start three palservers on etcd, and yield the master and a standby."""
    with (
        EtcdCluster(directory, 1) as cluster,
        PalserverTriad(directory, cluster, "--ttl", TTL_S) as triad,
    ):
        triad.write_license("PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=3", **FEATURES)
        for node in triad.nodes:
            (node.directory / f"{triad.vendor}.opt").write_text(OPTIONS)

        # Start the secondary last, so that the primary is elected. ``start`` returns the master.
        triad.start(triad.primary, triad.nodes[2])
        yield triad.start(triad.nodes[1]), triad.nodes[2]


ETCD_MARKS = [
    pytest.mark.slow,
    pytest.mark.timeout(420),
    pytest.mark.skipif(not ETCD, reason="needs etcd: make test-triad"),
]


@pytest.fixture(
    scope="module", params=[fakeserver, palserver, pytest.param(etcd, marks=ETCD_MARKS)]
)
def nodes(request, tmp_path_factory):
    """The ``(master, standby)`` of each server implementation. A single server has no standby."""
    yield from request.param(tmp_path_factory.mktemp("site"))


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
