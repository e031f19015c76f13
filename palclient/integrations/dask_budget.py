"""A seat budget shared by all workers of a Dask job."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass
from functools import lru_cache, partial
from typing import Any, Self

import dask
from dask.utils import parse_timedelta
from distributed import Semaphore
from tenacity import (
    RetryError,
    Retrying,
    retry_if_result,
    stop_after_delay,
    wait_fixed,
)

from palclient.errors import ConfigError
from palclient.integrations.held_seats import (
    BUDGET_CLOSED,
    RETRY_INTERVAL_S,
    SharedSeatPool,
    TaskSeatAssignment,
    make_budget_closed_error,
    retry_until_done,
)
from palclient.messages import logs
from palclient.platforms.clock import monotonic

# A waiting task retries at this interval, so that it notices when the budget is closed.
ACQUIRE_SLICE_S = 2.0
# How long a process may keep reusing a seat for its own tasks while other tasks are waiting.
MAX_REUSE_S = 1.0
# How long a process keeps an idle seat while no other task is waiting. Its next task can then start
# without asking the scheduler for a seat.
IDLE_TIMEOUT_S = 2.0
# How often a process with idle seats checks whether other tasks are waiting.
POLL_INTERVAL_S = 0.25
# An upper bound for the number of waiting tasks.
MAX_WAITING = 1_000_000


LEASE_TIMEOUT_KEY = "distributed.scheduler.locks.lease-timeout"


class SeatBudget:
    """A pool of seats held by this process and shared by a Dask job's tasks on all workers.

    Use it as a context manager around the job, and pass it to the tasks::

        def price(portfolio, budget):
            with budget.seat():
                ...

        with SeatBudget("RISK_IND80", 20) as budget:
            client.gather(client.map(price, portfolios, budget=budget))

    The job starts with the available seats and acquires the rest as they become free. A Dask
    ``Semaphore`` on the scheduler tracks their use, so a killed worker's seat is freed after
    ``distributed.scheduler.locks.lease-timeout``. If a task was paused for longer, leaving the
    ``with`` block raises ``LeaseLost``. So do all tasks if this process is paused for longer.

    Args:
        feature: The name in the FEATURE line of the license file.
        seats: The maximum number of seats, at least 1.
        wait: Seconds to wait for the first seat if all are in use; None means no limit.
        arguments: As for ``checkout``: ``version``, ``servers``, ``ini``, ``timeout``,
            ``publisher_keys``, ``access_key``, ``license_file``, ``trial_file`` and ``ttl`` (30 s
            by default).

    Raises:
        PalError: The first seat could not be checked out. See ``checkout``.
    """

    def __init__(
        self, feature: str, seats: int, *, wait: float | None = 0.0, **arguments: Any
    ) -> None:
        """Check out the available seats, and create the Dask semaphores that allocate them."""
        # How long the scheduler waits for a semaphore lease to be renewed.
        lease_timeout = dask.config.get(LEASE_TIMEOUT_KEY)
        if lease_timeout == "inf":
            raise ConfigError(f"A seat budget needs a finite {LEASE_TIMEOUT_KEY}, got 'inf'.")
        self._changed = threading.Event()
        self._is_closed = False
        self._pool = SharedSeatPool(
            feature, seats, on_change=self._changed.set, wait=wait, **arguments
        )
        self._loans = Loans(
            feature=feature,
            name=f"palclient-{uuid.uuid4()}",
            limit=seats,
            loan_s=parse_timedelta(lease_timeout),
        )
        # Semaphore slots that this process occupies because it has no seat for them.
        self._blocked_slots = 0
        try:
            # The scheduler uses the lease timeout of the first registration.
            self._loans.semaphore.register()
            self._sync_semaphore()
            self._owner_semaphore = _get_lender(self._loans).owner_semaphore
            self._owner_semaphore.acquire()
        except BaseException:
            self._pool.close()
            raise
        self._thread = threading.Thread(
            target=self._run_sync_loop, name="palclient-budget", daemon=True
        )
        self._thread.start()

    @property
    def lendable(self) -> int:
        """The number of seats currently in the budget, including those in use."""
        return self._loans.limit - self._blocked_slots

    def seat(self) -> AbstractContextManager[TaskSeatAssignment]:
        """Hold a seat for the duration of a ``with`` block. Blocks until one is free.

        Raises ``LeaseLost`` at the end of the block if the seat was lost in the meantime. A long
        task can call ``loan.ensure_held()`` to check earlier.
        """
        return self._loans.seat()

    def close(self) -> None:
        """Release the seats. Tasks that request one afterwards fail with ``LeaseLost``."""
        if self._is_closed:
            return
        self._is_closed = True
        self._changed.set()
        try:
            # Workers treat the release of this semaphore as the shutdown signal. Send it first, so
            # that no new task starts during the cleanup.
            self._owner_semaphore.release()
            # Wait for the thread that keeps the task limit in sync with the seats held.
            self._thread.join(2 * ACQUIRE_SLICE_S)
            # Free the semaphore slots that this process holds, then wait for the workers to free
            # theirs.
            while self._blocked_slots:
                self._unblock_slot()
            self._loans.wait_returned()
            _get_lender(self._loans).close()  # Closes the semaphores.
        finally:
            self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def __reduce__(self) -> tuple[object, ...]:
        # Tasks receive only a lightweight handle. The leases stay in this process.
        return partial(Loans, **asdict(self._loans)), ()

    def _run_sync_loop(self) -> None:
        """Keep the semaphore in sync with the number of seats held, until the budget is closed."""
        warn = partial(logs.write, "warning", "%s: no response from Dask: %s", self._loans.feature)
        while not self._is_closed:
            self._wait_for_change(RETRY_INTERVAL_S)
            # Never give up, or tasks could keep using seats that are lost later.
            retry_until_done(
                self._sync_semaphore, OSError, on_error=warn, sleep=self._wait_for_change
            )

    def _wait_for_change(self, timeout_s: float) -> None:
        self._changed.wait(timeout_s)
        self._changed.clear()

    def _sync_semaphore(self) -> None:
        """Limit the number of running tasks to the number of license seats checked out.

        Each task needs a slot of a Dask semaphore (``_loans.semaphore``), which has one slot per
        requested seat. This process occupies one slot for each seat that it could not get.
        """
        while not self._is_closed:
            missing_seats = self._loans.limit - self._pool.count
            if self._blocked_slots < missing_seats:
                # Join the wait queue, so that workers release their idle slots.
                with self._loans.queue:
                    if self._loans.semaphore.acquire(timeout=ACQUIRE_SLICE_S):
                        self._blocked_slots += 1
            elif self._blocked_slots > missing_seats:
                self._unblock_slot()
            else:
                return

    def _unblock_slot(self) -> None:
        self._loans.semaphore.release()
        self._blocked_slots -= 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Loans:
    """The picklable handle through which tasks use a ``SeatBudget``."""

    feature: str
    name: str
    limit: int
    loan_s: float

    @property
    def semaphore(self) -> Semaphore:
        """The semaphore that counts the loans on the scheduler."""
        return _get_lender(self).semaphore

    @property
    def queue(self) -> Semaphore:
        """A semaphore that every waiter holds, so that other processes can detect contention."""
        return _get_lender(self).queue

    @contextmanager
    def seat(self) -> Iterator[TaskSeatAssignment]:
        """Hold one of the budget's seats during a ``with`` block. Blocks until one is free."""
        allocator = _get_lender(self)
        try:
            assignment = allocator.acquire()
        except RuntimeError as error:
            # The semaphore no longer exists on the scheduler.
            raise make_budget_closed_error(self.feature) from error
        try:
            yield assignment
            assignment.ensure_held()  # Raises if the seat was lost during the block.
        finally:
            allocator.release(assignment)

    def wait_returned(self) -> None:
        """Wait up to 2 s for other processes to release their idle seats."""
        poll_until_zero = Retrying(
            retry=retry_if_result(bool),
            wait=wait_fixed(POLL_INTERVAL_S / 5),
            stop=stop_after_delay(8 * POLL_INTERVAL_S),
        )
        with self.queue, suppress(RetryError):
            poll_until_zero(self.semaphore.get_value)


class PerProcessSeatAllocator:
    """Assigns a budget's seats to the tasks of one process.

    A finished task's seat is cached for the next task, so most short tasks need no request to the
    scheduler.
    """

    def __init__(self, loans: Loans) -> None:
        """Connect to the Dask semaphores that share a job's license seats between processes.

        ``loans`` is the shared configuration: the feature, the semaphore name, the number of seats,
        and how long a task's seat assignment lasts without renewal.
        """
        self._feature = loans.feature
        self._assignment_ttl_s = loans.loan_s
        # Has one slot per seat.
        self.semaphore = Semaphore(loans.limit, loans.name)
        # Dask renews semaphore leases periodically but does not report success, so wrap the call.
        self._refresh_semaphore = self.semaphore.refresh_callback.callback
        self.semaphore.refresh_callback.callback = self._renew_assignments
        self._assignments: set[TaskSeatAssignment] = set()
        # Counts the waiting tasks: each holds this semaphore, so others can detect contention.
        self.queue = Semaphore(MAX_WAITING, f"{loans.name}-queue")
        # Held by the process that checked out the seats. If it is free, the budget is closed.
        self.owner_semaphore = Semaphore(1, f"{loans.name}-holder")
        self._queue_last_empty_at = 0.0
        # A stack of (assignment, idle since) pairs.
        self._idle_assignments: list[tuple[TaskSeatAssignment, float]] = []
        self._is_cleanup_scheduled = False

    def acquire(self) -> TaskSeatAssignment:
        """Get a seat for a task, preferring a cached one. Raises if the budget is closed."""
        # pop() is atomic, so catching IndexError avoids the need for a lock.
        with suppress(IndexError):
            while True:
                assignment, _ = self._idle_assignments.pop()
                if assignment.valid:
                    return assignment
                self._release_slot(assignment)
        # Try briefly before joining the wait queue.
        return self._try_acquire_slot(POLL_INTERVAL_S / 5) or self._wait_for_slot()

    def release(self, assignment: TaskSeatAssignment) -> None:
        """Cache a seat for this process's next task, or free it if others have waited too long."""
        now = monotonic()
        contended_s = now - max(assignment.since, self._queue_last_empty_at)
        if assignment.valid and contended_s < MAX_REUSE_S:
            self._idle_assignments.append((assignment, now))
            self._schedule_idle_cleanup()
        else:
            self._release_slot(assignment)

    def close(self) -> None:
        """Close the semaphores, which invalidates the seat assignments of all processes."""
        self.semaphore.close()
        self.queue.close()
        # If this one were closed, an in-flight renewal would leave a lease that never expires.
        self.owner_semaphore.refresh_callback.stop()

    def _try_acquire_slot(self, timeout: float) -> TaskSeatAssignment | None:
        """Acquire a semaphore slot, which entitles a task to one seat. Return None on timeout.

        Raises ``LeaseLost`` if the owner (the process that checked out the seats) has closed or
        died.
        """
        assignment = TaskSeatAssignment(self._feature, self._assignment_ttl_s, monotonic())
        with ExitStack() as rollback:
            is_acquired = self.semaphore.acquire(timeout=timeout)
            if is_acquired:
                self._assignments.add(assignment)
                rollback.callback(self._release_slot, assignment)
            # The owner holds its semaphore for as long as it runs. Check that after acquiring,
            # because its exit also frees the slots that it had blocked for lack of a seat.
            is_owner_alive = bool(self.owner_semaphore.get_value())
            if not is_owner_alive:
                raise make_budget_closed_error(self._feature)
            rollback.pop_all()
        return assignment if is_acquired else None

    def _wait_for_slot(self) -> TaskSeatAssignment:
        timeout = min(ACQUIRE_SLICE_S, self._assignment_ttl_s / 5)
        with self.queue:
            while not (assignment := self._try_acquire_slot(timeout)):
                pass
            return assignment

    def _release_slot(self, assignment: TaskSeatAssignment) -> Any:
        self._assignments.discard(assignment)
        return self.semaphore.release()

    async def _renew_assignments(self) -> None:
        """Renew this process's semaphore leases. Mark its seats as lost if the budget is closed."""
        requested_at = monotonic()
        assignments = list(self._assignments)
        await self._refresh_semaphore()
        if assignments and not await self.owner_semaphore.get_value():
            for assignment in assignments:
                assignment.end(BUDGET_CLOSED)
        for assignment in assignments:
            assignment.confirm(requested_at)  # Has no effect on a lost seat.

    def _schedule_idle_cleanup(self) -> None:
        if not self._is_cleanup_scheduled:
            self._is_cleanup_scheduled = True
            self.semaphore.loop.add_callback(self._release_idle_slots)

    async def _release_idle_slots(self) -> None:
        """Free the semaphore slots that this process has cached for reuse by its next tasks.

        If other tasks are waiting, free all of them. Otherwise, free only those that have timed
        out.
        """
        await asyncio.sleep(POLL_INTERVAL_S)
        # Reset the flag first, so that a slot cached during the awaits schedules a new cleanup.
        self._is_cleanup_scheduled = False
        now = monotonic()
        idle_cutoff = now
        # Every waiting task holds the ``queue`` semaphore, so its value is the number of waiters.
        waiter_count = await self.queue.get_value()
        if not waiter_count:
            self._queue_last_empty_at = now
            idle_cutoff -= IDLE_TIMEOUT_S
        # Entries are (assignment, idle since), oldest first. Other threads may empty the list.
        with suppress(IndexError):
            while self._idle_assignments[0][1] < idle_cutoff:
                assignment, _ = self._idle_assignments.pop(0)
                await self._release_slot(assignment)
        if self._idle_assignments:
            self._schedule_idle_cleanup()


@lru_cache(maxsize=64)
def _get_lender(loans: Loans) -> PerProcessSeatAllocator:
    return PerProcessSeatAllocator(loans)
