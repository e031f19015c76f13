"""A pytest plugin for ``mutants.py``: note how long each test takes, and which lines it runs.

``REACH_SOURCES`` lists the files to watch, and ``REACH_RESULT`` is the JSON file to write.
"""

import json
import os
import sys
import threading
import time
from pathlib import Path

import pytest

SOURCES = {str(Path(name).resolve()): name for name in json.loads(os.environ["REACH_SOURCES"])}
_reached, _tests, _failed = set(), {}, set()


def _trace(frame, _event, _argument):
    if name := SOURCES.get(frame.f_code.co_filename):
        _reached.add(f"{name}:{frame.f_lineno}")
        return _trace
    return None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Trace a test with its fixtures and its threads."""
    _reached.clear()
    threading.settrace(_trace)
    sys.settrace(_trace)
    began = time.monotonic()
    try:
        return (yield)
    finally:
        sys.settrace(None)
        _tests[item.nodeid] = time.monotonic() - began, list(_reached)


def pytest_runtest_logreport(report):
    """Note a test that fails. It would seem to notice every mutant."""
    if report.failed:
        _failed.add(report.nodeid)


def pytest_sessionfinish():
    """Write the lines of each test that has passed, the fastest test first."""
    passed = sorted(_tests.keys() - _failed, key=lambda test: _tests[test][0])
    ordered = {test: _tests[test][1] for test in passed}
    Path(os.environ["REACH_RESULT"]).write_text(json.dumps(ordered), encoding="utf-8")
