"""A server that is not started yet."""

import pytest

from tests.support.processes.servers import ServerProcess


@pytest.fixture
def server(tmp_path):
    """Three seats of F, which can be borrowed."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log
