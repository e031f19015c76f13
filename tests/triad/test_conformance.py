"""The conformance suite of the protocol, against palserver on etcd."""

import pytest

from tests.conformance.site import FEATURES, OPTIONS, TTL_S, master, standby  # noqa: F401
from tests.conformance.test_protocol import *  # noqa: F403
from tests.conformance.test_schemathesis import *  # noqa: F403
from tests.triad.members import Cluster
from tests.triad.servers import Triad


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """The master and a standby."""
    folder = tmp_path_factory.mktemp("site")
    with Cluster(folder, 1) as etcd, Triad(folder, etcd, "--ttl", TTL_S) as triad:
        triad.write_license("PRIMARY_IS_MASTER HEARTBEAT_INTERVAL=3", **FEATURES)
        for node in triad.nodes:
            (node.folder / f"{triad.vendor}.opt").write_text(OPTIONS)
        triad.start(triad.primary, triad.nodes[2])
        yield triad.start(triad.nodes[1]), triad.nodes[2]
