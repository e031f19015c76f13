"""Suspend requests and TLS handshakes on the event loop until `FairQueue` admits them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import NamedTuple

from palserver.background import record_overload
from palserver.model.timing import LONG_AGO, NEVER
from palserver.task_errors import TaskErrorLog
from palserver.web.fair_queue import FairQueue, Priority, TokenBucket

REJECTION_DELAY_S = 0.5
"""A rejection costs as much as a renewal, so it is delayed to slow down tight retry loops."""

MIN_TIMER_S = 0.001
"""uvloop fires shorter timers immediately."""

STORE_LAG_PAUSE_S = 0.1
"""The pause between slices while the store is lagging: long enough for a complete etcd call."""

ERROR_PAUSE_S = 0.01

LATE_RENEWAL_S = 0.05
"""Once a renewal has been queued for this long, background jobs must leave it their time."""

ITERATIONS_PER_HANDSHAKE = 16
"""How many event loop iterations admit no queued work after each TLS handshake."""

SLOW_REQUEST_S = 1.0
"""After this long, a standby reports the waiting client as unable to reach the master."""

CONGESTED_HANDSHAKE_S = 0.1
"""Once handshakes wait this long, some clients may be relayed before their turn comes."""

BACKLOG_WINDOW_S = 5.0
"""How long a slow handshake indicates a backlog. Its client retries within this time."""


class Admission(NamedTuple):
    """A queued request's pending decision, and an optional check for whether to drop it."""

    decision: asyncio.Future[bool]
    is_stale: Callable[[], bool] | None


class RequestScheduler:
    """Admits one time slice of queued work per event loop iteration.

    Unscheduled work, such as etcd traffic, is delayed by one slice per iteration. If the store lags
    as a result, the scheduler pauses between slices and holds every address to its fair share.

    Attributes:
        rejected_count: The number of requests rejected since startup.
        handshake_backlog_until: The `perf_counter` time until which clients may fail to connect
            only because too many TLS handshakes are queued.
        congested_until: Likewise, but for clients that ask for a relay, which give up sooner.
    """

    def __init__(self, is_store_lagging: Callable[[], bool], write_cost_s: float) -> None:
        self._is_store_lagging = is_store_lagging
        self._loop = asyncio.get_running_loop()
        self.fair_queue: FairQueue[Admission] = FairQueue(_resolve, write_cost_s, _is_stale)
        self.rejected_count = 0
        self.handshake_backlog_until = LONG_AGO
        self.congested_until = LONG_AGO
        self._next_slice: asyncio.Handle | None = None
        self._next_slice_at = NEVER
        self._iterations_to_skip = 0
        self._errors = TaskErrorLog()

    async def wait_for_admission(self, bucket: TokenBucket[Admission]) -> bool:
        """Wait until a request is admitted (True) or rejected due to overload (False)."""
        now = perf_counter()
        if self.fair_queue.try_admit(bucket, now) or await self._enqueue(bucket, now):
            return True
        self.rejected_count += 1
        # Delay and rate limit the rejection itself, to slow down clients that retry immediately.
        await asyncio.sleep(REJECTION_DELAY_S)
        rejection_bucket = self.fair_queue.get_bucket(Priority.REJECTION, bucket.address)
        await self.wait_for_admission(rejection_bucket)
        return False

    async def wait_for_handshake(self, address: str, is_stale: Callable[[], bool]) -> bool:
        """Wait for an address's turn at a TLS handshake. Return False if it is stale by then."""
        now = perf_counter()
        bucket = self.fair_queue.get_bucket(Priority.HANDSHAKE, address)
        if is_stale():
            return False
        is_admitted = self.fair_queue.try_admit(bucket, now)
        if not is_admitted:
            is_admitted = await self._enqueue(bucket, now, is_stale)
            if perf_counter() > now + CONGESTED_HANDSHAKE_S:
                self.congested_until = perf_counter() + BACKLOG_WINDOW_S
            if perf_counter() > now + SLOW_REQUEST_S:
                self.handshake_backlog_until = perf_counter() + BACKLOG_WINDOW_S
        if is_admitted:
            self._on_handshake()
        return is_admitted

    def _enqueue(
        self, bucket: TokenBucket[Admission], now: float, is_stale: Callable[[], bool] | None = None
    ) -> asyncio.Future[bool]:
        admission = Admission(self._loop.create_future(), is_stale)
        self.fair_queue.enqueue(bucket, admission, now)
        # If the bucket already had queued requests, a wakeup is already scheduled.
        if len(bucket.queue) == 1:
            self._schedule_slice(now, now)
        return admission.decision

    def _on_handshake(self) -> None:
        """Admit no queued work for a few event loop iterations, so that etcd calls can progress.

        A TLS handshake takes milliseconds, and an etcd call takes dozens of iterations. With a
        handshake in each, as after a failover, the master could not renew its etcd lease in time.
        An empty iteration only costs microseconds.
        """
        self._iterations_to_skip = min(
            self._iterations_to_skip + ITERATIONS_PER_HANDSHAKE, 3 * ITERATIONS_PER_HANDSHAKE
        )

    def _schedule_slice(self, run_at: float, now: float) -> None:
        """Schedule the next batch of requests for ``run_at``, unless one is due by then."""
        if self._next_slice_at <= run_at or self._next_slice_at <= now:
            return
        if self._next_slice:
            self._next_slice.cancel()
        self._next_slice_at = run_at
        if run_at <= now:
            self._next_slice = self._loop.call_soon(self._run_slice)
        else:
            delay_s = max(run_at - now, MIN_TIMER_S)
            self._next_slice = self._loop.call_later(delay_s, self._run_slice)

    def _run_slice(self) -> None:
        """Admit a batch of queued requests and reschedule."""
        if self._iterations_to_skip:  # Yield to other tasks after a TLS handshake.
            self._iterations_to_skip -= 1
            self._next_slice = self._loop.call_soon(self._run_slice)
            return
        now = perf_counter()
        self._next_slice = None
        self._next_slice_at = NEVER
        try:
            next_at = self._admit_batch(now)
        except Exception as error:  # noqa: BLE001 - nothing else would wake the queue
            self._errors.report("scheduling requests", error)
            next_at = now + ERROR_PAUSE_S
        self._schedule_slice(next_at, now)

    def _admit_batch(self, now: float) -> float:
        """Return when the next batch is due, backing off if storage is lagging."""
        is_lagging = self._is_store_lagging()
        if is_lagging:
            self.fair_queue.throttle_all(now)
        renewals = self.fair_queue.get_bucket(Priority.RENEWAL, "").queue
        if is_lagging or (renewals and now > renewals[0][0] + LATE_RENEWAL_S):
            record_overload(self._loop)
        next_at = self.fair_queue.run_slice(now)
        if is_lagging:
            next_at = max(next_at, now + STORE_LAG_PAUSE_S)
        return next_at


def _resolve(admission: Admission, is_admitted: bool) -> None:  # noqa: FBT001 - a callback
    if not admission.decision.done():
        admission.decision.set_result(is_admitted)


def _is_stale(admission: Admission) -> bool:
    if admission.is_stale is None:
        return False
    # A cancelled handshake has closed its socket, which can no longer be polled.
    return admission.decision.cancelled() or admission.is_stale()
