"""Isolate redirect tests from each other and from the machine's speed."""

import pytest

from palclient.redirect import worker_pool
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.fixture(autouse=True)
def _extend_shutdown_timeout(monkeypatch):
    """Make an interrupted worker pool wait for its running jobs, even on a slow machine."""
    monkeypatch.setattr(worker_pool, "SHUTDOWN_TIMEOUT_S", WAIT_TIMEOUT_S)
