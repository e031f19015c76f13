"""Seats in the workers of process pools: concurrent.futures and joblib."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.system.clusters.recipes import (
    THREE_SEAT_TRIAD,
    assert_released_as_documented,
    assert_seats_checked_in,
    assert_seats_expire,
    seats_in_use,
    start_module,
)

pytestmark = [pytest.mark.real, THREE_SEAT_TRIAD]

TASK_SOURCE = """
import os, time
import palclient

def work(_):
    with palclient.seat("RISK_IND80", ttl=1):
        os.write(1, b"%d\\n" % os.getpid())  # print() could mix the lines of two workers.
        time.sleep(600)
"""
POOL_SCRIPTS = {
    "concurrent.futures": TASK_SOURCE
    + """
if __name__ == "__main__":
    from concurrent.futures import ProcessPoolExecutor
    list(ProcessPoolExecutor(1).map(work, [1]))
""",
    "joblib": TASK_SOURCE
    + """
if __name__ == "__main__":
    from joblib import Parallel, delayed
    Parallel(n_jobs=2)(delayed(work)(number) for number in [1, 2])
""",
}
JOBLIB_JOB = """
from joblib import Parallel, delayed
import palclient

def price(portfolio):
    with palclient.seat("RISK_IND80", wait=None, ttl=1):
        return len(portfolio)

if __name__ == "__main__":
    print(Parallel(n_jobs=2)(delayed(price)(name) for name in ["bonds", "swaps", "cash"]))
"""


def test_joblib_job_runs_and_releases_seats(triad: FakeTriad, tmp_path: Path) -> None:
    """The cluster guide's concurrent.futures recipe runs in tests/project/docs."""
    (tmp_path / "joblib_job.py").write_text(JOBLIB_JOB, encoding="utf-8")
    with start_module(triad, tmp_path, "joblib_job") as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines == ["[5, 5, 4]"]
    assert_seats_checked_in(triad)


@pytest.mark.parametrize("pool", POOL_SCRIPTS)
@pytest.mark.parametrize("victim", ["worker", "parent"])
def test_seats_are_released_when_worker_or_parent_is_killed(
    pool: str, victim: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """A killed worker's seat expires. Workers whose parent is killed check their seats in."""
    (tmp_path / "pool_job.py").write_text(POOL_SCRIPTS[pool])
    with start_module(triad, tmp_path, "pool_job") as child:
        # Each worker prints its pid once it has a seat. joblib has two workers, the executor one.
        worker_pids = [int(child.wait_for_line("")) for _ in range(1 + (pool == "joblib"))]
        assert seats_in_use(triad) == len(worker_pids)
        if victim == "worker":
            for pid in worker_pids:
                os.kill(pid, signal.SIGKILL)
            assert_seats_expire(triad)
        else:
            child.process.kill()
            assert_released_as_documented(triad, "process pool, joblib", "the parent is killed")
        for pid in worker_pids:
            _kill_if_running(pid)


def _kill_if_running(pid: int) -> None:
    """Kill an orphaned worker, which would otherwise keep the output pipe open."""
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
