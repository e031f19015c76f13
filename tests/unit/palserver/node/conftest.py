"""Shared fixtures for the tests of a running server."""

import pytest

from tests.support.simulated.server import SimulatedServer


@pytest.fixture
def server(tmp_path):
    """A running server with three seats of F and a TTL of 120 s."""
    with SimulatedServer(tmp_path, "1.0 permanent 3") as server:
        yield server.start()
