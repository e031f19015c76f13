"""Decide whose request is worked on next, and whose is refused. Pure; times are in seconds.

Each address has an account for each rank of work. Work moves the account's ``free_at`` on by a
multiple of its cost, so an account that uses more than its share runs into debt. That matters only
while somebody else wants a seat: alone, an address gets the whole server.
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
"""The work that begins in one turn of the event loop. The exchange with etcd takes dozens."""

RENEWAL_SLICE_FACTOR = 4
"""Renewals begin in larger slices: each turn of the loop costs a good part of a renewal."""

COST_MULTIPLIER = 4
"""Under pressure, the accounts that wait in one rank share a quarter of the server's time.

With the reading and sending, which are not measured, that is nearly half.
"""

MAX_CREDIT_S = 2.0
"""What an account can save up: enough for many hundred checkouts at once."""

MAX_DEBT_S = 0.25

CONTENTION_WINDOW_S = 2.0
"""After a checkout, this is how long other addresses keep to their shares."""

SAME_ADDRESS_WINDOW_S = 0.1
"""The same for the reports of the address itself."""

MAX_QUEUED = 64
"""Waiting requests of an account that is over its share. The oldest are refused."""

MAX_WAIT_S = 2.0
"""After this a request is refused. One that cannot be refused begins out of turn."""

MAX_BACKLOG = 1_000
"""More requests than this are not held back for a debt: each has a descriptor, and memory."""


class Priority(IntEnum):
    """The kinds of work, the most urgent first.

    `STATUS` has all else that is cheap and is never refused, such as the return of a held seat.
    """

    RENEWAL = 0
    STATUS = 1
    CHECKOUT = 2
    HANDSHAKE = 3
    REPORT = 4
    REJECTION = 5


_CHECKOUT_PRIORITIES = frozenset({Priority.CHECKOUT, Priority.HANDSHAKE})
_REJECTABLE = frozenset({Priority.CHECKOUT, Priority.REPORT})
_INITIAL_COST_S = {Priority.HANDSHAKE: SLICE_S, Priority.REPORT: SLICE_S}

Ticket = TypeVar("Ticket")


class TokenBucket(Generic[Ticket]):
    """What one address asks for in one rank.

    Attributes:
        free_at: When its debt is paid.
        cost_s: What its last requests took, and so what the next one is charged.
        queue: The waiting requests, each with its time of arrival.
    """

    __slots__ = ("address", "cost_s", "priority", "queue", "ready_at")

    def __init__(self, rank: Priority, address: str) -> None:
        self.priority, self.address = rank, address
        self.ready_at, self.cost_s = LONG_AGO, _INITIAL_COST_S.get(rank, SLICE_S / 8)
        self.queue: deque[tuple[float, Ticket]] = deque()

    def record_cost(self, cost_s: float) -> None:
        """Note what a request took."""
        self.cost_s += (cost_s - self.cost_s) / 4


class FairQueue(Generic[Ticket]):
    """All accounts. ``decide`` gets each ticket once: True to begin, False to refuse.

    ``storing_s`` is what a checkout costs outside this process, where it cannot be measured.
    """

    def __init__(self, decide: Callable[[Ticket, bool], None], write_cost_s: float = 0.0) -> None:
        self._resolve, self._write_cost_s = decide, write_cost_s
        self._buckets: dict[tuple[Priority, str], TokenBucket[Ticket]] = {}
        # For each rank, a heap of the accounts that wait, by `free_at`.
        self._heaps: list[list[tuple[float, int, TokenBucket[Ticket]]]] = [[] for _ in Priority]
        self._tiebreaker = count()
        self._fast_path_spent_s, self._throttled_at = 0.0, LONG_AGO
        # The last two addresses that wanted a seat within their share, and when.
        self._last_checkout = self._previous_checkout = "", LONG_AGO

    def get_bucket(self, rank: Priority, address: str) -> TokenBucket[Ticket]:
        """Return an account. Renewals have one for all addresses, and it has no limit."""
        key = rank, address if rank else ""
        found = self._buckets.get(key)
        if found is None:
            found = self._buckets[key] = TokenBucket(*key)
        return found

    def try_admit(self, account: TokenBucket[Ticket], now: float) -> bool:
        """Note a request. Returns whether it begins at once; if not, `enqueue` it."""
        if account.priority in _CHECKOUT_PRIORITIES and not _is_over_share(account, now):
            if account.address != self._last_checkout[0]:
                self._previous_checkout = self._last_checkout
            self._last_checkout = account.address, now
        if account.queue or self._fast_path_spent_s >= SLICE_S or self._is_throttled(account, now):
            return False
        self._fast_path_spent_s += self._charge(account, now)
        return True

    def enqueue(self, account: TokenBucket[Ticket], ticket: Ticket, now: float) -> None:
        """Let a request wait for `next_slice`."""
        queue = account.queue
        if not queue:
            self._push(account)
        queue.append((now, ticket))
        is_limited = account.priority is Priority.REPORT or (
            account.priority is Priority.CHECKOUT and self._has_contention(account, now)
        )
        if is_limited and _is_over_share(account, now):
            while len(queue) > MAX_QUEUED:
                self._resolve(queue.popleft()[1], False)

    def run_slice(self, now: float) -> float:
        """Begin a slice of the waiting work. Returns when to call this again."""
        self._fast_path_spent_s = spent_s = 0.0
        for heap in self._heaps:
            if _is_starved(heap, now):
                self._admit_next(heap, now)
        while spent_s < SLICE_S and (chosen := self._select_heap(now)):
            spent_s += self._admit_next(chosen, now)
        if self._select_heap(now) or any(_is_starved(heap, now) for heap in self._heaps):
            # After work that fills many slices, the loop gets time for all that is not queued.
            return now + spent_s / 4 * (spent_s > 4 * SLICE_S)
        return min((heap[0][0] for heap in self._heaps if heap), default=NEVER)

    def throttle_all(self, now: float) -> None:
        """Keep all addresses to their shares for a while, even one that is alone."""
        self._throttled_at = now

    def prune_idle_buckets(self, now: float) -> None:
        """Drop the accounts that have their whole credit."""
        self._buckets = {
            key: each
            for key, each in self._buckets.items()
            if each.queue or each.ready_at > now - MAX_CREDIT_S
        }

    def _select_heap(self, now: float) -> list[tuple[float, int, TokenBucket[Ticket]]] | None:
        """Return the heap to take from: by rank, but accounts in debt after all others."""
        heaps = [heap for heap in self._heaps if heap]
        for heap in heaps:
            if heap[0][0] <= now:
                return heap
        return next((heap for heap in heaps if not self._has_contention(heap[0][2], now)), None)

    def _admit_next(self, heap: list[tuple[float, int, TokenBucket[Ticket]]], now: float) -> float:
        """Begin a request of the first account in a heap, and return its cost."""
        account = heap[0][2]
        queue, cost_s = account.queue, 0.0
        while account.priority in _REJECTABLE and queue and queue[0][0] < now - MAX_WAIT_S:
            self._resolve(queue.popleft()[1], False)
        if queue:
            cost_s = self._charge(account, now)
            self._resolve(queue.popleft()[1], True)
        heappop(heap)
        if queue:
            self._push(account)
        return cost_s

    def _push(self, account: TokenBucket[Ticket]) -> None:
        heappush(self._heaps[account.priority], (account.ready_at, next(self._tiebreaker), account))

    def _charge(self, account: TokenBucket[Ticket], now: float) -> float:
        """Charge a request to its account, and return what it takes of a slice."""
        if account.priority:
            cost_s = account.cost_s + self._write_cost_s * (account.priority is Priority.CHECKOUT)
            owed_s = cost_s * COST_MULTIPLIER * (len(self._heaps[account.priority]) or 1)
            free_at = max(account.ready_at, now - MAX_CREDIT_S) + owed_s
            # The limit must not forgive a single long request, or a loop on it exceeds its share.
            account.ready_at = min(free_at, now + max(MAX_DEBT_S, cost_s * COST_MULTIPLIER))
        return account.cost_s / (RENEWAL_SLICE_FACTOR if account.priority <= Priority.STATUS else 1)

    def _is_throttled(self, account: TokenBucket[Ticket], now: float) -> bool:
        return account.ready_at > now and self._has_contention(account, now)

    def _has_contention(self, account: TokenBucket[Ticket], now: float) -> bool:
        """Whether the work of this account would slow down the store, or a client's checkout."""
        if now < self._throttled_at + CONTENTION_WINDOW_S:
            return True
        address, wanted_at = self._last_checkout
        if address != account.address:
            return now < wanted_at + CONTENTION_WINDOW_S
        is_own_rival = (
            account.priority not in _CHECKOUT_PRIORITIES and now < wanted_at + SAME_ADDRESS_WINDOW_S
        )
        return is_own_rival or now < self._previous_checkout[1] + CONTENTION_WINDOW_S


def _is_over_share(account: TokenBucket[Ticket], now: float) -> bool:
    # An account that is held to its share is always about to be free.
    return account.ready_at > now - MAX_DEBT_S


def _is_starved(heap: list[tuple[float, int, TokenBucket[Ticket]]], now: float) -> bool:
    """Whether higher ranks starve the first account, or its requests pile up."""
    if not heap:
        return False
    free_at, _, account = heap[0]
    is_late = account.queue[0][0] < now - MAX_WAIT_S
    return is_late and (free_at <= now or len(account.queue) > MAX_BACKLOG)
