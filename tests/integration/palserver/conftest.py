"""Fixtures for tests that run a real ``palserver`` process."""

import pytest

from tests.support.processes.servers import ServerProcess


@pytest.fixture
def server(tmp_path):
    """An unstarted server with three borrowable seats of F. Its log must have no traceback."""
    with ServerProcess(tmp_path) as server:
        yield server
    assert "Traceback" not in server.log
