"""The triad fixture, and the table of measured gaps at the end of a run."""

import pytest

from tests.support.etcd.cluster import ETCD
from tests.system.hosts.machines import namespace_skip_reason
from tests.system.partial_failures.faults import use_slow_disk
from tests.system.partial_failures.triad import MultiHostTriad


@pytest.fixture
def ttl_s():
    """The seats' TTL. It is far below the default, so that an outage soon costs leases."""
    return 20


@pytest.fixture
def triad(tmp_path, ttl_s):
    """A triad that has not been started. Each machine's log is in ``tmp_path``."""
    if reason := namespace_skip_reason():
        pytest.skip(reason)
    if not ETCD:
        pytest.skip("needs etcd; run `make etcd`")
    with MultiHostTriad(tmp_path, ttl_s) as triad:
        yield triad


@pytest.fixture
def disks(triad):
    """Each server's disk, which its etcd member shares."""
    return {server: use_slow_disk(triad, server) for server in triad.servers}


@pytest.fixture
def watch(record_property):
    """Return a function that calls `ClientWorkload.watch` and records its outcome."""

    def watch_and_record(workload, **limits):
        outcome = workload.watch(**limits)
        record_property("gap", outcome.describe())
        return outcome

    return watch_and_record


def pytest_terminal_summary(terminalreporter):
    """Print each test's longest gap between successful checkouts."""
    reports = terminalreporter.getreports("passed") + terminalreporter.getreports("failed")
    rows = [
        f"{value}  {report.head_line}"
        for report in sorted(reports, key=lambda report: report.nodeid)
        for name, value in getattr(report, "user_properties", ())
        if name == "gap"
    ]
    if rows:
        terminalreporter.section("longest gap between new checkouts (1 s without a fault)")
        terminalreporter.line("\n".join(rows))
