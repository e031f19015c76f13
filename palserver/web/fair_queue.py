"""Fair scheduling and load shedding by client address. No I/O; times are in seconds.

Each address has a token bucket per priority, kept as a virtual time: every request advances
``ready_at`` by a multiple of its cost, and a bucket whose ``ready_at`` is in the future is in debt.
Debt only matters under contention, so an address that has the server to itself is not throttled.

TLS handshakes are not charged, so addresses simply take turns. After an outage, a whole office
behind one NAT address has to reconnect before its leases expire, and looks just like a flood.

Contention lasts for `CONTENTION_WINDOW_S` after a checkout from another address, and while etcd
traffic is delayed.

A check-in can be rejected as overloaded if it is very large or names no seat that is still held.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from heapq import heappop, heappush
from itertools import count
from typing import Generic, TypeVar

from palserver.model.timing import LONG_AGO, NEVER

SLICE_S = 0.001
"""How much work is admitted per event loop iteration. An etcd call takes dozens of iterations."""

RENEWAL_SLICE_FACTOR = 4
"""Renewals get larger slices, because loop overhead is a large part of their cost."""

STALE_COST_S = SLICE_S / 16
"""How much of a slice it takes to drop a stale request."""

COST_MULTIPLIER = 4
"""Under contention, the waiting buckets of one priority share a quarter of the server's time.

Including socket I/O, which is not measured, that is nearly half.
"""

MAX_CREDIT_S = 2.0
"""A bucket's burst capacity: enough for many hundreds of checkouts."""

MAX_DEBT_S = 0.25

CONTENTION_WINDOW_S = 2.0
"""How long other addresses are held to their fair share after a checkout."""

SAME_ADDRESS_WINDOW_S = 0.1
"""How long an address's own reports are held to their fair share after its checkout."""

MAX_QUEUED = 64
"""The queue length of a bucket that is over its share. The oldest requests are rejected."""

MAX_WAIT_S = 2.0
"""After this wait a request is rejected or, if it must not be, admitted out of order."""

MAX_BACKLOG = 1_000
"""A longer queue is served despite its debt, because each request holds a socket and memory."""


class Priority(IntEnum):
    """Scheduling classes, most urgent first.

    `STATUS` also covers other cheap requests that must not be rejected, such as check-ins.
    """

    RENEWAL = 0
    STATUS = 1
    CHECKOUT = 2
    HANDSHAKE = 3
    REPORT = 4
    REJECTION = 5


_UNCHARGED = frozenset({Priority.RENEWAL, Priority.HANDSHAKE})
_REJECTABLE = frozenset({Priority.CHECKOUT, Priority.REPORT})
_INITIAL_COST_S = {Priority.HANDSHAKE: SLICE_S, Priority.REPORT: SLICE_S}

Ticket = TypeVar("Ticket")


class TokenBucket(Generic[Ticket]):
    """The time budget and request queue of one address at one priority.

    Attributes:
        ready_at: When the bucket is out of debt.
        cost_s: The moving average of its requests' cost, which the next request is charged.
        queue: The waiting requests, as (arrival time, ticket).
    """

    __slots__ = ("address", "cost_s", "priority", "queue", "ready_at")

    def __init__(self, priority: Priority, address: str) -> None:
        self.priority = priority
        self.address = address
        self.ready_at = LONG_AGO
        self.cost_s = _INITIAL_COST_S.get(priority, SLICE_S / 8)
        self.queue: deque[tuple[float, Ticket]] = deque()

    def record_cost(self, cost_s: float) -> None:
        """Add a request's measured cost to the moving average."""
        self.cost_s += (cost_s - self.cost_s) / 4


_BucketHeap = list[tuple[float, int, TokenBucket[Ticket]]]
"""The buckets that have queued requests, as (``ready_at``, tiebreaker, bucket)."""


class FairQueue(Generic[Ticket]):
    """Decides which request to admit next, and which to reject."""

    def __init__(
        self,
        resolve: Callable[[Ticket, bool], None],
        write_cost_s: float = 0.0,
        is_stale: Callable[[Ticket], bool] = lambda _: False,
    ) -> None:
        """Create an empty queue that shares the server's time fairly between client addresses.

        Args:
            resolve: Called once per queued request, with True to admit it or False to reject it.
            write_cost_s: The estimated cost of storing a checkout, which is incurred in another
                process and cannot be measured.
            is_stale: Whether a queued request is no longer worth serving. It is rejected without
                using up its address's turn, or a long queue would never reach a live request.
        """
        self._is_stale = is_stale
        self._resolve = resolve
        self._write_cost_s = write_cost_s
        self._buckets: dict[tuple[Priority, str], TokenBucket[Ticket]] = {}
        # For each priority, a min-heap of the buckets that have queued requests.
        self._heaps: list[_BucketHeap[Ticket]] = [[] for _ in Priority]
        self._tiebreaker = count()
        self._fast_path_spent_s = 0.0  # Work admitted without queuing in this time slice.
        self._overloaded_at = LONG_AGO  # When `throttle_all` was last called.
        # Rate limits only apply while clients compete. To detect that, keep the (address, time) of
        # the latest license checkout, and of the latest one from a different address.
        self._last_checkout = self._last_checkout_by_other_address = "", LONG_AGO

    def get_bucket(self, priority: Priority, address: str) -> TokenBucket[Ticket]:
        """Return an address's bucket. All renewals share a single, unlimited bucket."""
        key = priority, address if priority else ""
        bucket = self._buckets.get(key)
        if bucket is None:
            bucket = self._buckets[key] = TokenBucket(*key)
        return bucket

    def try_admit(self, bucket: TokenBucket[Ticket], now: float) -> bool:
        """Admit a request without queuing if possible. On False, the caller must `enqueue` it."""
        # Rate limits only apply while another client is checking out a license, so remember the
        # last two addresses that did so within their fair share.
        if bucket.priority is Priority.CHECKOUT and not _exceeds_fair_share(bucket, now):
            last_address, _ = self._last_checkout
            if bucket.address != last_address:
                self._last_checkout_by_other_address = self._last_checkout
            self._last_checkout = bucket.address, now
        is_slice_used_up = self._fast_path_spent_s >= SLICE_S
        if bucket.queue or is_slice_used_up or self._is_throttled(bucket, now):
            return False
        self._fast_path_spent_s += self._charge(bucket, now)
        return True

    def enqueue(self, bucket: TokenBucket[Ticket], ticket: Ticket, now: float) -> None:
        """Queue a request, shedding the oldest ones if its client exceeds its fair share.

        ``ticket`` is the caller's handle for the request, such as a future.
        """
        queue = bucket.queue
        if not queue:
            self._push(bucket)
        queue.append((now, ticket))
        # Usage reports can always be shed, but license checkouts only if they delay other work.
        can_shed = bucket.priority is Priority.REPORT or (
            bucket.priority is Priority.CHECKOUT and self._has_contention(bucket, now)
        )
        if can_shed and _exceeds_fair_share(bucket, now):
            while len(queue) > MAX_QUEUED:
                _, oldest = queue.popleft()
                self._resolve(oldest, False)  # Reject.

    def run_slice(self, now: float) -> float:
        """Admit one time slice's worth of queued requests, and return when to run the next."""
        self._fast_path_spent_s = 0.0
        # There is one heap per priority. To prevent starvation, each may admit one overdue request.
        for heap in self._heaps:
            if _is_starved(heap, now):
                self._admit_next(heap, now)
        spent_s = 0.0
        while spent_s < SLICE_S and (next_heap := self._select_heap(now)):
            spent_s += self._admit_next(next_heap, now)
        has_runnable = self._select_heap(now) or any(_is_starved(heap, now) for heap in self._heaps)
        if not has_runnable:
            # Sleep until the first throttled client may proceed.
            ready_times = (heap[0][0] for heap in self._heaps if heap)
            return min(ready_times, default=NEVER)
        # After a large overrun, pause so that the event loop's other tasks can catch up.
        return now + spent_s / 4 if spent_s > 4 * SLICE_S else now

    def throttle_all(self, now: float) -> None:
        """Temporarily hold every address to its fair share, even without competing clients."""
        self._overloaded_at = now

    def prune_idle_buckets(self, now: float) -> None:
        """Discard the buckets that have refilled completely."""
        self._buckets = {
            key: bucket
            for key, bucket in self._buckets.items()
            if bucket.queue or bucket.ready_at > now - MAX_CREDIT_S
        }

    def _select_heap(self, now: float) -> _BucketHeap[Ticket] | None:
        """Return the heap to serve next: by priority, but with indebted buckets last."""
        heaps = [heap for heap in self._heaps if heap]
        for heap in heaps:
            if heap[0][0] <= now:
                return heap
        return next((heap for heap in heaps if not self._has_contention(heap[0][2], now)), None)

    def _admit_next(self, heap: _BucketHeap[Ticket], now: float) -> float:
        """Admit the oldest request of the heap's top bucket, and return its cost in seconds.

        Requests that have waited too long are rejected first, if their priority allows it.
        """
        _, _, bucket = heap[0]
        queue = bucket.queue
        cost_s = 0.0
        is_admitted = False
        while queue and not is_admitted:
            arrived_at, ticket = queue[0]
            if bucket.priority in _REJECTABLE and arrived_at < now - MAX_WAIT_S:
                self._resolve(ticket, False)  # Reject.
            elif self._is_stale(ticket):
                cost_s += STALE_COST_S
                self._resolve(ticket, False)  # Reject.
            else:
                cost_s += self._charge(bucket, now)
                self._resolve(ticket, True)  # Admit.
                is_admitted = True
            queue.popleft()  # Not earlier, or an error could leave an empty bucket in the heap.
        # Charging changed the bucket's sort key, so reinsert it.
        heappop(heap)
        if queue:
            self._push(bucket)
        return cost_s

    def _push(self, bucket: TokenBucket[Ticket]) -> None:
        heappush(self._heaps[bucket.priority], (bucket.ready_at, next(self._tiebreaker), bucket))

    def _charge(self, bucket: TokenBucket[Ticket], now: float) -> float:
        """Charge a request to its bucket, and return how much of the time slice it uses."""
        if bucket.priority not in _UNCHARGED:
            cost_s = bucket.cost_s + self._write_cost_s * (bucket.priority is Priority.CHECKOUT)
            charge_s = cost_s * COST_MULTIPLIER * (len(self._heaps[bucket.priority]) or 1)
            ready_at = max(bucket.ready_at, now - MAX_CREDIT_S) + charge_s
            # Cap the debt, but not below one request's cost, or slow requests evade the limit.
            bucket.ready_at = min(ready_at, now + max(MAX_DEBT_S, cost_s * COST_MULTIPLIER))
        return bucket.cost_s / (RENEWAL_SLICE_FACTOR if bucket.priority <= Priority.STATUS else 1)

    def _is_throttled(self, bucket: TokenBucket[Ticket], now: float) -> bool:
        return bucket.ready_at > now and self._has_contention(bucket, now)

    def _has_contention(self, bucket: TokenBucket[Ticket], now: float) -> bool:
        """Return whether a client's rate limit should be enforced right now.

        Spare capacity is free to use, so limits only apply shortly after the server was overloaded,
        or after a license checkout that this client's requests could have delayed.
        """
        if now < self._overloaded_at + CONTENTION_WINDOW_S:
            return True
        address, checkout_at = self._last_checkout
        if address != bucket.address:
            return now < checkout_at + CONTENTION_WINDOW_S
        # This client made the latest checkout. Its other requests, such as reports, could delay its
        # next one, so limit them briefly too.
        is_checkout = bucket.priority is Priority.CHECKOUT
        if not is_checkout and now < checkout_at + SAME_ADDRESS_WINDOW_S:
            return True
        _, other_address_checkout_at = self._last_checkout_by_other_address
        return now < other_address_checkout_at + CONTENTION_WINDOW_S


def _exceeds_fair_share(bucket: TokenBucket[Ticket], now: float) -> bool:
    # A throttled bucket hovers around zero debt, hence the margin.
    return bucket.ready_at > now - MAX_DEBT_S


def _is_starved(heap: _BucketHeap[Ticket], now: float) -> bool:
    """Return whether the top bucket is starved by higher priorities, or its backlog is too long."""
    if not heap:
        return False
    ready_at, _, bucket = heap[0]
    # A flood of handshakes leaves no idle time, so admit a report before it would be rejected.
    max_wait_s = MAX_WAIT_S / 2 if bucket.priority is Priority.REPORT else MAX_WAIT_S
    is_overdue = bucket.queue[0][0] < now - max_wait_s
    return is_overdue and (ready_at <= now or len(bucket.queue) > MAX_BACKLOG)
