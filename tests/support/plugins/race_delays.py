"""A plugin for ``make races`` that exposes flaky tests by delaying one side of each race.

``--late=tests`` pauses before each line of a test, which exposes assertions on a transient state.
``--late=threads`` pauses background threads, which exposes assertions that do not wait for them.
"""

import os
import sys
import threading
from functools import wraps
from itertools import count
from time import sleep

import pytest

from palclient.client.sessions.session import ClusterSession
from palclient.core.leases.lease_table import LeaseTable
from palclient.runtime import event_dispatch

LINE_PAUSE_S = 0.1
THREAD_PAUSE_S = 0.04  # several of these must fit into the shortest deadline of a test
MAX_THREAD_PAUSES = 50  # per test; one with a thousand events would otherwise time out
DELAYED_FUNCTIONS = {
    threading.Thread: ["run"],
    event_dispatch: ["call_listener"],
    ClusterSession: ["_report"],
    LeaseTable: ["apply_renewal", "confirm_checkins", "on_claim_granted", "on_claim_failed"],
}


def pytest_addoption(parser):
    parser.addoption("--late", choices=["tests", "threads"], required=True)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item):
    """Run the test with delays in its own lines or in background threads, as ``--late`` selects."""
    delay = _delay_lines if item.config.getoption("late") == "tests" else _delay_threads
    return (yield from delay(item))


def _delay_lines(item):
    """Pause once before each line of a test, so that other threads and processes get ahead."""
    pid = os.getpid()
    earlier_threads = set(threading.enumerate())
    seen_lines = set()
    may_use_servers = item.get_closest_marker("real") or "/integration/" in item.nodeid

    def trace_line(frame, event, _argument):
        """Pause on the first visit to each line, if a server or another thread could be racing."""
        if event == "line" and frame.f_lineno not in seen_lines and os.getpid() == pid:
            seen_lines.add(frame.f_lineno)
            if may_use_servers or set(threading.enumerate()) - earlier_threads:
                sleep(LINE_PAUSE_S)
        return trace_line

    def trace_call(frame, _event, _argument):
        """Trace only the test function and its nested functions, except lambdas."""
        code = frame.f_code
        is_test = code.co_qualname.startswith(item.originalname) and code.co_name != "<lambda>"
        return trace_line if is_test else None

    sys.settrace(trace_call)
    try:
        yield
    finally:
        sys.settrace(None)


def _delay_threads(_item):
    """Pause background threads before selected functions, so that the test gets ahead of them."""
    pause_counter = count()

    def with_delay(function):
        """Wrap a function so that background threads pause before it, up to a limit per test."""

        @wraps(function)
        def wrapper(*args, **kwargs):
            if (
                threading.current_thread() is not threading.main_thread()
                and next(pause_counter) < MAX_THREAD_PAUSES
            ):
                sleep(THREAD_PAUSE_S)
            return function(*args, **kwargs)

        return wrapper

    with pytest.MonkeyPatch.context() as patch:
        for owner, names in DELAYED_FUNCTIONS.items():
            for name in names:
                patch.setattr(owner, name, with_delay(getattr(owner, name)))
        yield
