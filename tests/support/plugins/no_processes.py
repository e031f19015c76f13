"""A plugin for ``make test-unit``: a test is skipped at the moment it would start a process."""

import sys

import pytest

STARTS = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"})


def _skip_at_start(event, _arguments):
    if event in STARTS:
        pytest.skip("starts a process; `make test` runs it")


def pytest_collection_finish():
    """From now on; imports and xdist may start their own processes before."""
    sys.addaudithook(_skip_at_start)
