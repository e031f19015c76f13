"""Keep the results of a redirect independent of the machine's speed."""

import pytest

from palclient.redirect import worker_pool
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.fixture(autouse=True)
def _let_jobs_end(monkeypatch):
    """After an interrupt, wait for each job that has begun."""
    monkeypatch.setattr(worker_pool, "SHUTDOWN_TIMEOUT_S", WAIT_TIMEOUT_S)
