"""The layout of the test suite, and the helpers that make it independent of the machine."""

import os
import re
import socket
import sys

import pytest

from tests.support.cpus import MAX_WORKERS, count_workers
from tests.support.midnight import DAY_S, pause_before_test_s
from tests.support.ports import closed_port
from tests.support.processes.children import ROOT


def test_test_modules_are_never_imported():
    pattern = re.compile(r"^ *(from|import) tests\b[^#\n]*\btest_", re.MULTILINE)
    files = [
        path for top in ("tests", "benchmarks", "tools") for path in ROOT.glob(f"{top}/**/*.py")
    ]
    assert files
    importers = [path for path in files if pattern.search(path.read_text("utf-8"))]
    assert importers == [], "Move the helpers that these files import to tests/support."


@pytest.mark.parametrize(
    "cpu_count, files, expected_workers",
    [
        (64, {}, MAX_WORKERS),
        (4, {"cpu.max": "max 100000"}, 5),
        (64, {"cpu.max": "200000 100000"}, 3),
        (64, {"pod/cpu.max": "50000 100000", "pod/job/cpu.max": "400000 100000"}, 2),
        (64, {"cpu/cpu.cfs_quota_us": "150000", "cpu/cpu.cfs_period_us": "100000"}, 3),
        (4, {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 5),
    ],
)
def test_pytest_worker_count_respects_cpu_affinity_and_cgroup_quota(
    tmp_path, monkeypatch, cpu_count, files, expected_workers
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: range(cpu_count), raising=False)
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (files | {"proc/self/cgroup": "0::/pod/job"}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    # One worker per usable CPU plus one extra, up to MAX_WORKERS.
    assert count_workers(1, tmp_path) == expected_workers


@pytest.mark.parametrize("from_midnight_s, pause_s", [(-100, 0), (-20, 21), (1, 0)])
def test_suite_pauses_instead_of_starting_test_just_before_midnight(from_midnight_s, pause_s):
    """A test that compares dates could fail if the date changed while it ran."""
    assert pause_before_test_s(20_000 * DAY_S + from_midnight_s) == pause_s


def test_closed_port_helper_leaves_port_unbound_on_macos(monkeypatch):
    """macOS ignores connections to a bound port without a listener, instead of refusing them."""
    with monkeypatch.context() as patch, socket.socket() as other:
        patch.setattr(sys, "platform", "darwin")
        with closed_port() as port:
            other.bind(("127.0.0.1", port))
            assert other.getsockname()[1] == port
