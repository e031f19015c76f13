"""Shared fixtures for the tests of a running server."""

import pytest

from tests.support.simulated.configured_server import other_servers_unreachable
from tests.support.simulated.server import SimulatedServer
from tests.support.virtual_time import virtual_loop

__all__ = ["other_servers_unreachable", "virtual_loop"]


@pytest.fixture
def server(tmp_path):
    """A running server with three seats of F and a TTL of 120 s."""
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        yield server.start()
