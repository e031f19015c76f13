"""Isolate redirect tests from each other and from the machine's speed."""

from __future__ import annotations

from pathlib import Path

import pytest

from palclient.redirect import worker_pool
from tests.support.processes.children import WAIT_TIMEOUT_S


@pytest.fixture(autouse=True)
def _extend_shutdown_timeout(monkeypatch):
    """Make an interrupted worker pool wait for its running jobs, even on a slow machine."""
    monkeypatch.setattr(worker_pool, "SHUTDOWN_TIMEOUT_S", WAIT_TIMEOUT_S)


@pytest.fixture(autouse=True)
def state_directory(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> Path:
    """Give each test an empty state directory, where journals are stored by default."""
    directory = tmp_path_factory.mktemp("state")
    for name in ("XDG_STATE_HOME", "LOCALAPPDATA", "HOME"):
        monkeypatch.setenv(name, str(directory))
    return directory
