"""A plugin for ``make test-unit``: a test is skipped at the moment it would start a process."""

import sys

import pytest

SPAWN_AUDIT_EVENTS = frozenset(
    {"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"}
)


def _skip_test_on_spawn(event, _arguments):
    if event in SPAWN_AUDIT_EVENTS:
        pytest.skip("starts a process; `make test` runs it")


def pytest_collection_finish():
    """Skip tests that spawn a process. The hook is added late: imports and xdist may spawn some."""
    sys.addaudithook(_skip_test_on_spawn)
