"""The pool of threads: how many it starts, and what it does with jobs that hang (R8)."""

import math
import threading
from time import monotonic, sleep

import pytest

from palclient.redirect import worker_pool
from palclient.redirect.worker_pool import (
    MAX_CONSECUTIVE_TIMEOUTS,
    TimeoutResult,
    TimeoutWorkerPool,
)
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until


@pytest.fixture(autouse=True)
def hang(monkeypatch):
    """Return a function with which a job hangs. No other job ages, however slow the machine is."""
    own, is_over = threading.local(), threading.Event()

    class Job(worker_pool._RunningJob):
        def __init__(self, number, task):
            super().__init__(number, task)
            self.started_at, own.job = math.inf, self

    def hang(until=is_over):
        own.job.started_at = monotonic()
        until.wait(WAIT_TIMEOUT_S)

    monkeypatch.setattr(worker_pool, "_RunningJob", Job)
    yield hang
    is_over.set()


def new_pool(work, tasks, **more):
    """Return a pool with these tasks, whose first letter is their group."""
    usual = {"jobs": 2, "timeout_s": 0.05, "group_of": lambda task: task[0]}
    pool = TimeoutWorkerPool(work, **usual | more)
    pool.add_all(tasks)
    return pool


def test_as_many_jobs_run_at_a_time_as_were_asked_for():
    threads = set()

    def work(*_):
        threads.add(threading.get_ident())
        wait_until(lambda: len(threads) >= 4, "the other threads")

    assert len(list(new_pool(work, map(str, range(40)), jobs=4).results())) == 40
    assert len(threads) == 4


def test_a_single_job_gets_a_single_thread():
    """Neither a running job nor an idle pool needs more."""
    threads = set()

    def work(*_):
        threads.add(threading.get_ident())
        sleep(0.02)

    pool = new_pool(work, ["1"], jobs=4)
    for task, _ in pool.results():
        if task == "1":
            sleep(0.01)  # as long as a caller likes
            pool.add("2")
    assert len(threads) == 1


def test_jobs_that_hang_are_abandoned_and_all_others_run(hang):
    """More jobs hang than there are threads."""

    def work(task, _):
        if task[0] != "z":
            hang()
        return task.upper()

    silent = [f"{place}{number}" for place in "ab" for number in range(3)]
    results = dict(new_pool(work, [*silent, *(f"z{number}" for number in range(50))]).results())
    assert len(results) == 56
    assert all(results[f"z{number}"] == f"Z{number}" for number in range(50))
    assert all(isinstance(results[task], TimeoutResult) for task in silent)


def test_a_group_is_given_up_after_two_timeouts(hang):
    """500 files of a machine that is off must not cost 500 timeouts."""
    begun = []

    def work(task, _):
        begun.append(task)
        hang()

    results = new_pool(work, (f"a{number}" for number in range(500)), jobs=1).results()
    late = [result for _, result in results if isinstance(result, TimeoutResult)]
    assert len(late) == 500
    assert sum(result.was_attempted for result in late) == len(begun) == MAX_CONSECUTIVE_TIMEOUTS


def test_the_rest_is_given_up_if_all_threads_hang(hang):
    """The threads are bounded, and so is the wait."""
    results = new_pool(lambda *_: hang(), "abcdefghi", threads_limit=3).results()
    assert [result.was_attempted for _, result in results] == [True] * 3 + [False] * 6


def test_threads_that_have_ended_do_not_count_towards_the_limit(hang):
    """A long list of machines that are off must not exhaust it."""
    answers, threads, results = {task: threading.Event() for task in "abcd"}, {}, {}

    def work(task, _):
        threads[task] = threading.current_thread()
        if task in answers:
            hang(answers[task])
        return task

    for task, result in new_pool(work, "abcdz", threads_limit=3).results():
        results[task] = result
        if task in threads.keys() & answers:
            answers[task].set()
            threads[task].join(WAIT_TIMEOUT_S)
    assert results == dict.fromkeys("abcd", TimeoutResult(was_attempted=True)) | {"z": "z"}


def test_a_job_is_not_wanted_after_its_timeout(hang):
    """Its file was reported as failed, so it must not be replaced."""
    wanted, late = [], threading.Event()

    def work(_, is_wanted):
        wanted.append(is_wanted())
        hang(late)
        wanted.append(is_wanted())

    assert dict(new_pool(work, "a").results()) == {"a": TimeoutResult(was_attempted=True)}
    late.set()
    wait_until(lambda: len(wanted) == 2, "the job goes on")
    assert wanted == [True, False]


def test_an_unexpected_error_is_raised_where_the_results_are_read():
    """Nothing is swallowed on a thread."""

    def work(task, _):
        raise KeyError(task)

    with pytest.raises(KeyError):
        list(new_pool(work, "a").results())
