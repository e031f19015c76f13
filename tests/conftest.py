"""Distribute the fast suite over the processor cores, and keep its tests independent."""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Generator, Iterator

import pytest

from fakeserver.pytest_plugin import TriadCache

# The tests start hundreds of programs, and each would compile palclient again without bytecode.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

WAITING = 2
"""Number of workers beyond the number of cores; tests with processes wait half of the time."""


@pytest.hookimpl(optionalhook=True)  # `make test-engines` has no xdist
def pytest_xdist_auto_num_workers() -> int:
    """Return the number of workers for ``-n auto``."""
    return (os.cpu_count() or 1) + WAITING


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exempt the collected tests from garbage collection.

    They stay until the end, and each full collection would look at all of them again.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_configure() -> None:
    """Handle Ctrl-C also in a background job, for which the shell ignores it.

    The programs that the tests interrupt would inherit that.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None, None, None]:
    """Fail the test that leaves a handler for Ctrl-C, instead of a later test of its worker."""
    before = signal.getsignal(signal.SIGINT)
    try:
        yield
    finally:
        after = signal.signal(signal.SIGINT, before)
    assert after is before, "The handler of SIGINT was not restored."


@pytest.fixture(scope="module")
def _triad_cache() -> Iterator[TriadCache]:
    """Keep the triads of the plugin for one module instead of the session.

    An idle triad sends heartbeats, which take about 5% of a core. Few modules use the plugin.
    """
    cache = TriadCache()
    yield cache
    cache.close()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start with the longest tests, so that short ones fill the gaps at the end.

    First come tests with a longer timeout, then tests that start processes.
    """
    items.sort(key=_shortness)


def _shortness(item: pytest.Item) -> tuple[float, bool]:
    limit = item.get_closest_marker("timeout")
    return (-limit.args[0] if limit else 0.0, item.get_closest_marker("real") is None)
