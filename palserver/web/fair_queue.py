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

RENEWAL_SLICES = 4
"""Renewals begin in larger slices: each turn of the loop costs a good part of a renewal."""

STRETCH = 4
"""Under pressure, the accounts that wait in one rank share a quarter of the server's time.

With the reading and sending, which are not measured, that is nearly half.
"""

CREDIT_S = 2.0
"""What an account can save up: enough for many hundred checkouts at once."""

DEBT_LIMIT_S = 0.25

WANTED_S = 2.0
"""After a checkout, this is how long other addresses keep to their shares."""

OWN_WANTED_S = 0.1
"""The same for the reports of the address itself."""

QUEUE_LIMIT = 64
"""Waiting requests of an account that is over its share. The oldest are refused."""

WAIT_LIMIT_S = 2.0
"""After this a request is refused. One that cannot be refused begins out of turn."""

PILE_LIMIT = 1_000
"""More requests than this are not held back for a debt: each has a descriptor, and memory."""


class Rank(IntEnum):
    """The kinds of work, the most urgent first.

    `STATUS` has all else that is cheap and is never refused, such as the return of a held seat.
    """

    RENEWAL = 0
    STATUS = 1
    CHECKOUT = 2
    HANDSHAKE = 3
    REPORT = 4
    REFUSAL = 5


_FOR_SEATS = frozenset({Rank.CHECKOUT, Rank.HANDSHAKE})
_REFUSABLE = frozenset({Rank.CHECKOUT, Rank.REPORT})
_FIRST_COST_S = {Rank.HANDSHAKE: SLICE_S, Rank.REPORT: SLICE_S}

Ticket = TypeVar("Ticket")


class Account(Generic[Ticket]):
    """What one address asks for in one rank.

    Attributes:
        free_at: When its debt is paid.
        cost_s: What its last requests took, and so what the next one is charged.
        queue: The waiting requests, each with its time of arrival.
    """

    __slots__ = ("address", "cost_s", "free_at", "queue", "rank")

    def __init__(self, rank: Rank, address: str) -> None:
        self.rank, self.address = rank, address
        self.free_at, self.cost_s = LONG_AGO, _FIRST_COST_S.get(rank, SLICE_S / 8)
        self.queue: deque[tuple[float, Ticket]] = deque()

    def note_cost(self, cost_s: float) -> None:
        """Note what a request took."""
        self.cost_s += (cost_s - self.cost_s) / 4


class Shares(Generic[Ticket]):
    """All accounts. ``decide`` gets each ticket once: True to begin, False to refuse.

    ``storing_s`` is what a checkout costs outside this process, where it cannot be measured.
    """

    def __init__(self, decide: Callable[[Ticket, bool], None], storing_s: float = 0.0) -> None:
        self._decide, self._storing_s = decide, storing_s
        self._accounts: dict[tuple[Rank, str], Account[Ticket]] = {}
        # For each rank, a heap of the accounts that wait, by `free_at`.
        self._waiting: list[list[tuple[float, int, Account[Ticket]]]] = [[] for _ in Rank]
        self._numbers = count()
        self._direct_s, self._held_at = 0.0, LONG_AGO
        # The last two addresses that wanted a seat within their share, and when.
        self._wanted = self._wanted_before = "", LONG_AGO

    def account(self, rank: Rank, address: str) -> Account[Ticket]:
        """Return an account. Renewals have one for all addresses, and it has no limit."""
        key = rank, address if rank else ""
        found = self._accounts.get(key)
        if found is None:
            found = self._accounts[key] = Account(*key)
        return found

    def may_begin(self, account: Account[Ticket], now: float) -> bool:
        """Note a request. Returns whether it begins at once; if not, `enqueue` it."""
        if account.rank in _FOR_SEATS and not _is_over_share(account, now):
            if account.address != self._wanted[0]:
                self._wanted_before = self._wanted
            self._wanted = account.address, now
        if account.queue or self._direct_s >= SLICE_S or self._is_held_back(account, now):
            return False
        self._direct_s += self._charge(account, now)
        return True

    def enqueue(self, account: Account[Ticket], ticket: Ticket, now: float) -> None:
        """Let a request wait for `next_slice`."""
        queue = account.queue
        if not queue:
            self._push(account)
        queue.append((now, ticket))
        is_limited = account.rank is Rank.REPORT or (
            account.rank is Rank.CHECKOUT and self._has_rival(account, now)
        )
        if is_limited and _is_over_share(account, now):
            while len(queue) > QUEUE_LIMIT:
                self._decide(queue.popleft()[1], False)

    def next_slice(self, now: float) -> float:
        """Begin a slice of the waiting work. Returns when to call this again."""
        self._direct_s = spent_s = 0.0
        for heap in self._waiting:
            if _is_overdue(heap, now):
                self._take_from(heap, now)
        while spent_s < SLICE_S and (chosen := self._choose(now)):
            spent_s += self._take_from(chosen, now)
        if self._choose(now) or any(_is_overdue(heap, now) for heap in self._waiting):
            # After work that fills many slices, the loop gets time for all that is not queued.
            return now + spent_s / 4 * (spent_s > 4 * SLICE_S)
        return min((heap[0][0] for heap in self._waiting if heap), default=NEVER)

    def hold_back(self, now: float) -> None:
        """Keep all addresses to their shares for a while, even one that is alone."""
        self._held_at = now

    def forget_idle(self, now: float) -> None:
        """Drop the accounts that have their whole credit."""
        self._accounts = {
            key: each
            for key, each in self._accounts.items()
            if each.queue or each.free_at > now - CREDIT_S
        }

    def _choose(self, now: float) -> list[tuple[float, int, Account[Ticket]]] | None:
        """Return the heap to take from: by rank, but accounts in debt after all others."""
        heaps = [heap for heap in self._waiting if heap]
        for heap in heaps:
            if heap[0][0] <= now:
                return heap
        return next((heap for heap in heaps if not self._has_rival(heap[0][2], now)), None)

    def _take_from(self, heap: list[tuple[float, int, Account[Ticket]]], now: float) -> float:
        """Begin a request of the first account in a heap, and return its cost."""
        account = heap[0][2]
        queue, cost_s = account.queue, 0.0
        while account.rank in _REFUSABLE and queue and queue[0][0] < now - WAIT_LIMIT_S:
            self._decide(queue.popleft()[1], False)
        if queue:
            cost_s = self._charge(account, now)
            self._decide(queue.popleft()[1], True)
        heappop(heap)
        if queue:
            self._push(account)
        return cost_s

    def _push(self, account: Account[Ticket]) -> None:
        heappush(self._waiting[account.rank], (account.free_at, next(self._numbers), account))

    def _charge(self, account: Account[Ticket], now: float) -> float:
        """Charge a request to its account, and return what it takes of a slice."""
        if account.rank:
            cost_s = account.cost_s + self._storing_s * (account.rank is Rank.CHECKOUT)
            owed_s = cost_s * STRETCH * (len(self._waiting[account.rank]) or 1)
            free_at = max(account.free_at, now - CREDIT_S) + owed_s
            # The limit must not forgive a single long request, or a loop on it exceeds its share.
            account.free_at = min(free_at, now + max(DEBT_LIMIT_S, cost_s * STRETCH))
        return account.cost_s / (RENEWAL_SLICES if account.rank <= Rank.STATUS else 1)

    def _is_held_back(self, account: Account[Ticket], now: float) -> bool:
        return account.free_at > now and self._has_rival(account, now)

    def _has_rival(self, account: Account[Ticket], now: float) -> bool:
        """Whether the work of this account would slow down the store, or a client's checkout."""
        if now < self._held_at + WANTED_S:
            return True
        address, wanted_at = self._wanted
        if address != account.address:
            return now < wanted_at + WANTED_S
        is_own_rival = account.rank not in _FOR_SEATS and now < wanted_at + OWN_WANTED_S
        return is_own_rival or now < self._wanted_before[1] + WANTED_S


def _is_over_share(account: Account[Ticket], now: float) -> bool:
    # An account that is held to its share is always about to be free.
    return account.free_at > now - DEBT_LIMIT_S


def _is_overdue(heap: list[tuple[float, int, Account[Ticket]]], now: float) -> bool:
    """Whether higher ranks starve the first account, or its requests pile up."""
    if not heap:
        return False
    free_at, _, account = heap[0]
    is_late = account.queue[0][0] < now - WAIT_LIMIT_S
    return is_late and (free_at <= now or len(account.queue) > PILE_LIMIT)
