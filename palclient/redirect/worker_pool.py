"""A thread pool in which a blocked job cannot delay the others for long (R8).

I/O on an offline network share can block for minutes and cannot be interrupted, so jobs run on
daemon threads that can be abandoned. Only the thread that reads the results detects timeouts.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from queue import Empty, SimpleQueue
from threading import Thread
from time import monotonic, sleep
from typing import Generic, TypeVar

Task = TypeVar("Task")
Result = TypeVar("Result")

STALL_THRESHOLD_S = 1.0  # After this long on one job, a worker is replaced.
# The grace period for running jobs at shutdown. It outlasts the 2.5 s of retries for a file that an
# SMB share has deleted, so that the file is restored or reported.
SHUTDOWN_TIMEOUT_S = 4.0
MAX_CONSECUTIVE_TIMEOUTS = 2  # per group; its remaining tasks are then skipped
MAX_THREADS = 1000  # including stalled threads, which only cost address space
_STALL_CHECK_INTERVAL_S = 0.1
# The polling interval for results. Waking the reader for each would cost more than most jobs do.
_POLL_INTERVAL_S = 0.001


@dataclass(frozen=True, slots=True, kw_only=True)
class TimeoutResult:
    """The result of a task that timed out, or was skipped because others had."""

    was_attempted: bool


class _RunningJob(Generic[Task]):
    """A task in progress. If ``is_stalled``, its worker has been replaced and exits afterwards."""

    __slots__ = ("is_stalled", "number", "started_at", "task")

    def __init__(self, number: int, task: Task) -> None:
        self.number = number
        self.task = task
        self.started_at = monotonic()
        self.is_stalled = False


class TimeoutWorkerPool(Generic[Task, Result]):
    """Run ``work(task, is_wanted)`` for each task in parallel, with a timeout per task.

    Args:
        work: the function to run. ``is_wanted()`` returns False after a timeout or shutdown.
        jobs: the maximum number of workers, not counting stalled ones.
        timeout_s: seconds after which a job is abandoned.
        group_of: returns a key for tasks that tend to fail together, such as their host.
        threads_limit: the maximum number of threads, including stalled ones.
    """

    def __init__(
        self,
        work: Callable[[Task, Callable[[], bool]], Result],
        *,
        jobs: int,
        timeout_s: float,
        group_of: Callable[[Task], str],
        threads_limit: int = MAX_THREADS,
    ) -> None:
        self._work = work
        self._max_workers = jobs
        self._timeout_s = timeout_s
        self._group_of = group_of
        self._task_queue: SimpleQueue[Task | None] = SimpleQueue()
        self._completed_jobs: deque[
            tuple[_RunningJob[Task], Result | TimeoutResult | BaseException]
        ] = deque()
        self._job_numbers = count()
        self._running: dict[int, _RunningJob[Task]] = {}
        self._pending = 0  # tasks without a result
        self._threads: list[Thread] = []
        self._threads_limit = threads_limit
        self._active_workers = 0  # workers that are not stalled
        self._timeouts_by_group: Counter[str] = Counter()
        self._is_closed = False

    def add(self, task: Task) -> None:
        """Add a task. Call it only from the thread that reads the results."""
        self._pending += 1
        self._task_queue.put(task)

    def add_all(self, tasks: Iterable[Task]) -> None:
        """Add tasks, as `add` does."""
        for task in tasks:
            self.add(task)

    def results(self) -> Iterator[tuple[Task, Result | TimeoutResult]]:
        """Yield ``(task, result)`` pairs in completion order. Tasks may be added while iterating.

        Blocks, and also starts workers and detects timeouts. Closing the iterator stops the pool.
        """
        last_progress = monotonic()
        next_timeout_check = last_progress
        try:
            while self._pending:
                now = monotonic()
                previously_pending = self._pending
                for _ in range(len(self._completed_jobs)):
                    yield from self._collect_result(*self._completed_jobs.popleft())
                if self._active_workers < min(self._max_workers, self._pending):
                    self._start_thread()
                if now >= next_timeout_check:
                    next_timeout_check = now + _STALL_CHECK_INTERVAL_S
                    yield from self._check_timeouts(now)
                if self._pending < previously_pending or self._active_workers:
                    last_progress = now
                elif now > last_progress + self._timeout_s:
                    # All workers are stalled, and the thread limit has been reached.
                    yield from self._cancel_queued_tasks()
                sleep(_POLL_INTERVAL_S)
        finally:
            self._shut_down()

    def _shut_down(self) -> None:
        """Stop the workers from starting new jobs, and give running jobs a grace period."""
        self._is_closed = True
        for _ in self._threads:
            self._task_queue.put(None)
        # After an interrupt, let running jobs finish so that their results can be recorded.
        if self._pending:
            deadline = monotonic() + SHUTDOWN_TIMEOUT_S
            for thread in self._threads:
                thread.join(max(0.0, deadline - monotonic()))

    def _start_thread(self) -> None:
        if len(self._threads) >= self._threads_limit:
            self._threads = [thread for thread in self._threads if thread.is_alive()]
        if len(self._threads) < self._threads_limit:
            self._active_workers += 1
            self._threads.append(
                Thread(target=self._run_worker, name="palclient-redirect", daemon=True)
            )
            self._threads[-1].start()

    def _collect_result(
        self, job: _RunningJob[Task], result: Result | TimeoutResult | BaseException
    ) -> Iterator[tuple[Task, Result | TimeoutResult]]:
        """Yield a completed job's result, or re-raise its exception on the calling thread."""
        if self._running.pop(job.number, None) is None:
            return  # It has already been reported as timed out.
        if isinstance(result, BaseException):
            raise result
        self._pending -= 1
        # A response resets the group's count of consecutive timeouts.
        if self._timeouts_by_group and not isinstance(result, TimeoutResult):
            self._timeouts_by_group.pop(self._group_of(job.task), None)
        yield job.task, result

    def _cancel_queued_tasks(self) -> Iterator[tuple[Task, TimeoutResult]]:
        with suppress(Empty):
            while (task := self._task_queue.get_nowait()) is not None:
                self._pending -= 1
                yield task, TimeoutResult(was_attempted=False)

    def _check_timeouts(self, now: float) -> Iterator[tuple[Task, TimeoutResult]]:
        """Mark slow jobs as stalled so that their workers are replaced, and yield expired jobs."""
        for job in self._running.copy().values():
            elapsed_s = now - job.started_at
            if elapsed_s > min(STALL_THRESHOLD_S, self._timeout_s) and not job.is_stalled:
                job.is_stalled = True
                self._active_workers -= 1
            if elapsed_s > self._timeout_s and self._running.pop(job.number, None) is not None:
                self._pending -= 1
                self._timeouts_by_group[self._group_of(job.task)] += 1
                yield job.task, TimeoutResult(was_attempted=True)

    def _run_worker(self) -> None:
        while (task := self._task_queue.get()) is not None and not self._is_closed:
            job = _RunningJob(next(self._job_numbers), task)
            self._running[job.number] = job
            self._completed_jobs.append((job, self._run_job(job)))
            # A replacement worker has taken over.
            if job.is_stalled:
                return

    def _run_job(self, job: _RunningJob[Task]) -> Result | TimeoutResult | BaseException:
        """Run a job on this worker, or skip it if its group keeps timing out."""
        try:
            if (
                self._timeouts_by_group
                and self._timeouts_by_group[self._group_of(job.task)] >= MAX_CONSECUTIVE_TIMEOUTS
            ):
                return TimeoutResult(was_attempted=False)
            return self._work(job.task, lambda: job.number in self._running and not self._is_closed)
        except BaseException as error:  # noqa: BLE001
            # Re-raised on the thread that reads the results.
            return error
