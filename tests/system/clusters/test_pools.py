"""Seats in the workers of process pools: concurrent.futures and joblib."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.system.clusters.recipes import TRIAD, check_ending, in_use, recipe, start

pytestmark = [pytest.mark.real, TRIAD]

WORK = """
import os, time
import palclient

def work(_):
    with palclient.seat("RISK_IND80", ttl=1):
        print(os.getpid(), flush=True)
        time.sleep(600)
"""
POOLS = {
    "concurrent.futures": WORK
    + """
if __name__ == "__main__":
    from concurrent.futures import ProcessPoolExecutor
    list(ProcessPoolExecutor(1).map(work, [1]))
""",
    "joblib": WORK
    + """
if __name__ == "__main__":
    from joblib import Parallel, delayed
    Parallel(n_jobs=2)(delayed(work)(each) for each in [1, 2])
""",
}


def test_the_joblib_recipe_runs(triad: FakeTriad, tmp_path: Path) -> None:
    """The recipes of concurrent.futures run with all other examples (tests/project/docs)."""
    with start(triad, tmp_path, recipe("joblib_job.py", tmp_path).stem) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stdout_lines == ["[5, 5, 4]"]
    check_ending(triad, "process pool, joblib", "the pool shuts down")


@pytest.mark.parametrize("pool", POOLS)
@pytest.mark.parametrize("victim", ["worker", "parent"])
def test_a_killed_process_of_a_pool(
    pool: str, victim: str, triad: FakeTriad, tmp_path: Path
) -> None:
    """The seat of a killed worker waits for its ttl; orphans return theirs."""
    (tmp_path / "pool_job.py").write_text(POOLS[pool])
    with start(triad, tmp_path, "pool_job") as child:
        workers = [int(child.wait_for_line("")) for _ in range(1 + (pool == "joblib"))]
        assert in_use(triad) == len(workers)
        if victim == "worker":
            for worker in workers:
                os.kill(worker, signal.SIGKILL)
            check_ending(triad, "process pool, joblib", "a worker is killed")
        else:
            child.process.kill()
            check_ending(triad, "process pool, joblib", "the parent is killed")
        for worker in workers:
            _end(worker)


def _end(process_id: int) -> None:
    """End an orphan that still works, since it would keep the output open."""
    with suppress(ProcessLookupError):
        os.kill(process_id, signal.SIGKILL)
