"""Let requests and TLS handshakes wait on the event loop until `FairQueue` gives them their turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter

from palserver.model.timing import NEVER
from palserver.web.fair_queue import FairQueue, Priority, TokenBucket

REJECTION_DELAY_S = 0.5
"""A refusal costs as much as a renewal, so a loop that ignores it must not get the next at once."""

MIN_TIMER_S = 0.001
"""A shorter timer of uvloop fires at once."""

STORE_LAG_PAUSE_S = 0.1
"""Between two slices while the store is late: time for a whole call to etcd."""

ITERATIONS_PER_HANDSHAKE = 16
"""Turns of the loop without a slice, after each TLS handshake."""

Admission = asyncio.Future[bool]


class RequestScheduler:
    """Begins a slice of the waiting work in each turn of the loop.

    What does not pass through it, such as the exchange with etcd, waits for one slice in each
    turn. If that makes it late, the slices pause, and then no address gets more than its share.

    Attributes:
        refused: How many requests were refused since the start.
    """

    def __init__(self, is_store_late: Callable[[], bool], write_cost_s: float) -> None:
        self._is_store_late = is_store_late
        self._loop = asyncio.get_running_loop()
        self.fair_queue: FairQueue[Admission] = FairQueue(_resolve, write_cost_s)
        self.rejected_count = 0
        self._next_slice: asyncio.Handle | None = None
        self._next_slice_at = NEVER
        self._iterations_to_skip = 0

    async def wait_for_admission(self, account: TokenBucket[Admission]) -> bool:
        """Wait until a request may be worked on (True), or until its refusal may be sent."""
        now = perf_counter()
        if self.fair_queue.try_admit(account, now):
            return True
        turn: Admission = self._loop.create_future()
        self.fair_queue.enqueue(account, turn, now)
        # An account that waited already has its time.
        if len(account.queue) == 1:
            self._schedule_slice(now, now)
        if await turn:
            return True
        self.rejected_count += 1
        await asyncio.sleep(REJECTION_DELAY_S)
        await self.wait_for_admission(
            self.fair_queue.get_bucket(Priority.REJECTION, account.address)
        )
        return False

    def on_handshake(self) -> None:
        """Leave the next turns of the loop to the work that does not wait here.

        A handshake computes for several milliseconds, and a call to etcd takes dozens of turns.
        With a handshake in each turn, as after a failover, the new master would not renew its
        lease in etcd in time. An empty turn costs some microseconds.
        """
        self._iterations_to_skip = min(
            self._iterations_to_skip + ITERATIONS_PER_HANDSHAKE, 3 * ITERATIONS_PER_HANDSHAKE
        )

    def _schedule_slice(self, at: float, now: float) -> None:
        if at < self._next_slice_at and self._next_slice_at > now:
            if self._next_slice:
                self._next_slice.cancel()
            self._next_slice_at = at
            if at <= now:
                self._next_slice = self._loop.call_soon(self._run_slice)
            else:
                self._next_slice = self._loop.call_later(
                    max(at - now, MIN_TIMER_S), self._run_slice
                )

    def _run_slice(self) -> None:
        if self._iterations_to_skip:
            self._iterations_to_skip -= 1
            self._next_slice = self._loop.call_soon(self._run_slice)
            return
        now, self._next_slice, self._next_slice_at = perf_counter(), None, NEVER
        is_late = self._is_store_late()
        if is_late:
            self.fair_queue.throttle_all(now)
        next_at = self.fair_queue.run_slice(now)
        self._schedule_slice(max(next_at, now + STORE_LAG_PAUSE_S) if is_late else next_at, now)


def _resolve(turn: Admission, may_begin: bool) -> None:  # noqa: FBT001 - a callback
    if not turn.done():
        turn.set_result(may_begin)
