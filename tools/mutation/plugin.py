"""The pytest side of ``make mutants``: traces the unmodified source, or tests one mutant."""

import json
import os
import sys
import threading
import time
from pathlib import Path

import pytest
from hypothesis import Phase, settings

from tools.mutation.workspace import KILLED_EXIT_CODE, TIMEOUT_EXIT_CODE, TRACE_FILE


def pytest_addoption(parser):
    parser.addoption("--trace-sources", type=Path, help="JSON list of the source files to trace")
    parser.addoption("--select-tests", type=Path, help="JSON list of the test IDs to run, in order")


@pytest.hookimpl(trylast=True)  # after conftest.py has loaded its Hypothesis profile
def pytest_configure(config):
    """Register the requested plugin, and stop Hypothesis from spending time on shrinking."""
    settings.register_profile("mutants", settings(), phases=[Phase.explicit, Phase.generate])
    settings.load_profile("mutants")
    if path := config.getoption("--trace-sources"):
        config.pluginmanager.register(LineTracer(json.loads(path.read_bytes())))
    if path := config.getoption("--select-tests"):
        config.pluginmanager.register(MutantTester(json.loads(path.read_bytes())))


class LineTracer:
    """Records each passing test's duration, and the source lines that it executes."""

    def __init__(self, sources):
        self._sources = {str(Path(source).resolve()): source for source in sources}
        self._lines = {}
        self._traces = {}
        self._excluded_ids = set()

    def _record_line(self, frame, _event, _argument):
        if source := self._sources.get(frame.f_code.co_filename):
            self._lines[source].add(frame.f_lineno)
            return self._record_line
        return None

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        """Trace a test, including its fixtures and threads."""
        self._lines = {source: set() for source in self._sources.values()}
        threading.settrace(self._record_line)
        sys.settrace(self._record_line)
        started_at = time.monotonic()
        try:
            return (yield)
        finally:
            sys.settrace(None)
            self._traces[item.nodeid] = {
                "duration_s": time.monotonic() - started_at,
                "lines": {source: list(lines) for source, lines in self._lines.items() if lines},
            }

    def pytest_runtest_logreport(self, report):
        """Exclude skipped tests, and failing ones, which would appear to kill every mutant."""
        if not report.passed:
            self._excluded_ids.add(report.nodeid)

    def pytest_sessionfinish(self):
        """Save the traces of the tests that passed."""
        for test_id in self._excluded_ids:
            self._traces.pop(test_id, None)
        TRACE_FILE.write_text(json.dumps(self._traces), encoding="utf-8")


class MutantTester:
    """Runs the selected tests, and reports the first failure through a dedicated exit code."""

    def __init__(self, test_ids):
        self._test_ids = test_ids

    @pytest.hookimpl(trylast=True)  # after conftest.py has put the slowest tests first
    def pytest_collection_modifyitems(self, items):
        """Keep only the selected tests, in the requested order."""
        items_by_id = {item.nodeid: item for item in items}
        items[:] = [items_by_id[test_id] for test_id in self._test_ids if test_id in items_by_id]

    def pytest_runtest_logreport(self, report):
        """Exit immediately when a test fails, since the mutant could make its teardown hang."""
        if report.failed:
            timed_out = "from pytest-timeout" in report.longreprtext
            os._exit(TIMEOUT_EXIT_CODE if timed_out else KILLED_EXIT_CODE)
