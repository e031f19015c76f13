"""The worker pool: how many threads it starts, and how it handles jobs that hang."""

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
    """Return a function that blocks the calling job until an event is set or the test ends.

    A job's timeout starts only when it calls this function, so that other jobs never time out on a
    slow machine.
    """
    thread_state = threading.local()
    test_finished = threading.Event()

    class UntimedJob(worker_pool._RunningJob):
        def __init__(self, number, task):
            super().__init__(number, task)
            self.started_at = math.inf
            thread_state.job = self

    def hang(until=test_finished):
        thread_state.job.started_at = monotonic()
        until.wait(WAIT_TIMEOUT_S)

    monkeypatch.setattr(worker_pool, "_RunningJob", UntimedJob)
    yield hang
    test_finished.set()


def make_pool(work, tasks, **overrides):
    """Return a pool with ``tasks`` queued. Tasks are strings, grouped by their first character."""
    defaults = {"jobs": 2, "timeout_s": 0.05, "group_of": lambda task: task[0]}
    pool = TimeoutWorkerPool(work, **defaults | overrides)
    pool.add_all(tasks)
    return pool


def test_thread_count_equals_jobs_argument():
    threads = set()

    def work(*_):
        threads.add(threading.get_ident())
        wait_until(lambda: len(threads) >= 4, "the other threads")

    assert len(list(make_pool(work, map(str, range(40)), jobs=4).results())) == 40
    assert len(threads) == 4


def test_sequential_tasks_reuse_one_thread():
    threads = set()

    def work(*_):
        threads.add(threading.get_ident())
        sleep(0.02)

    pool = make_pool(work, ["1"], jobs=4)
    for task, _ in pool.results():
        if task == "1":
            sleep(0.01)  # leave the pool idle
            pool.add("2")
    assert len(threads) == 1


def test_hung_jobs_time_out_and_remaining_jobs_complete(hang):
    """Six jobs hang in a pool that runs two at a time. The 50 "z" jobs must still complete."""

    def work(task, _):
        if task[0] != "z":
            hang()
        return task.upper()

    hanging_tasks = [f"{group}{number}" for group in "ab" for number in range(3)]
    results = dict(
        make_pool(work, [*hanging_tasks, *(f"z{number}" for number in range(50))]).results()
    )
    assert len(results) == 56
    assert all(results[f"z{number}"] == f"Z{number}" for number in range(50))
    assert all(isinstance(results[task], TimeoutResult) for task in hanging_tasks)


def test_group_is_abandoned_after_consecutive_timeouts(hang):
    """500 files on an offline machine must not cost 500 timeouts."""
    started = []

    def work(task, _):
        started.append(task)
        hang()

    # Tasks with the same first letter form one group.
    results = make_pool(work, (f"a{number}" for number in range(500)), jobs=1).results()
    timeouts = [result for _, result in results if isinstance(result, TimeoutResult)]
    assert len(timeouts) == 500
    assert (
        sum(result.was_attempted for result in timeouts) == len(started) == MAX_CONSECUTIVE_TIMEOUTS
    )


def test_remaining_tasks_are_abandoned_when_all_threads_hang(hang):
    # Each of the nine letters is a task.
    results = make_pool(lambda *_: hang(), "abcdefghi", threads_limit=3).results()
    assert [result.was_attempted for _, result in results] == [True] * 3 + [False] * 6


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("threads_limit", [1, 3])
def test_exited_threads_do_not_count_toward_thread_limit(hang, threads_limit):
    """Four tasks time out and then exit. The fifth, "z", must run despite the limit."""
    unblock_events = {task: threading.Event() for task in "abcd"}
    threads = {}
    results = {}

    def work(task, _):
        threads[task] = threading.current_thread()
        if task in unblock_events:
            hang(unblock_events[task])
        return task

    for task, result in make_pool(work, "abcdz", threads_limit=threads_limit).results():
        results[task] = result
        if task in threads.keys() & unblock_events:
            unblock_events[task].set()
            threads[task].join(WAIT_TIMEOUT_S)
    assert results == dict.fromkeys("abcd", TimeoutResult(was_attempted=True)) | {"z": "z"}


def test_is_wanted_returns_false_after_job_times_out(hang):
    """The job's file has been reported as failed, so the job must not replace it later."""
    is_wanted_results = []
    unblock = threading.Event()

    def work(_, is_wanted):
        is_wanted_results.append(is_wanted())
        hang(unblock)
        is_wanted_results.append(is_wanted())

    assert dict(make_pool(work, "a").results()) == {"a": TimeoutResult(was_attempted=True)}
    unblock.set()
    wait_until(lambda: len(is_wanted_results) == 2, "the job goes on")
    assert is_wanted_results == [True, False]


def test_job_exception_propagates_to_caller_of_results():

    def work(task, _):
        raise KeyError(task)

    with pytest.raises(KeyError):
        list(make_pool(work, "a").results())


def test_workers_are_daemon_threads_that_exit_after_last_result():
    """A worker that hangs on an offline share must not keep the process alive."""
    threads = dict(make_pool(lambda *_: threading.current_thread(), tasks="abc").results())
    for thread in threads.values():
        thread.join(WAIT_TIMEOUT_S)
        assert thread.daemon
        assert not thread.is_alive()


def test_closing_results_waits_for_running_job_and_skips_queued_tasks():
    slow_job_started = threading.Event()
    finished = []

    def work(task, is_wanted):
        if task == "slow":
            slow_job_started.set()
            wait_until(lambda: not is_wanted(), "the pool is closed")
            sleep(0.02)  # Finish late, so that `close` has to wait.
        finished.append(task)

    results = make_pool(work, ["fast", "slow", "queued"], jobs=1).results()
    next(results)
    slow_job_started.wait(WAIT_TIMEOUT_S)
    results.close()

    assert finished == ["fast", "slow"]


def test_completed_job_resets_consecutive_timeouts_of_its_group(hang):
    def work(task, _):
        if task == "hangs":
            hang()
        return "completed"

    # Add one task at a time, so that each starts after the previous result has been counted.
    tasks = ["hangs", "responds"] * MAX_CONSECUTIVE_TIMEOUTS
    pool = make_pool(work, [tasks.pop(0)], group_of=lambda _: "pc1")
    for task, result in pool.results():
        assert result == (TimeoutResult(was_attempted=True) if task == "hangs" else "completed")
        if tasks:
            pool.add(tasks.pop(0))


def test_stalled_job_frees_its_slot_but_may_finish_before_timeout(hang, monkeypatch):
    """The pool runs one job at a time, and the first can finish only after the second starts."""
    monkeypatch.setattr(worker_pool, "STALL_THRESHOLD_S", 0.01)
    second_started = threading.Event()

    def work(task, _):
        if task == "first":
            hang(until=second_started)
        else:
            second_started.set()
        return second_started.is_set()

    pool = make_pool(work, ["first", "second"], jobs=1, timeout_s=WAIT_TIMEOUT_S)
    assert dict(pool.results()) == {"first": True, "second": True}


def test_queued_task_waits_one_timeout_for_thread_to_become_free(hang):
    """The only thread hangs for one timeout, and the queued task is given up after another."""
    started_at = monotonic()
    list(make_pool(lambda *_: hang(), tasks="ab", threads_limit=1, timeout_s=0.15).results())
    assert monotonic() - started_at > 0.25
