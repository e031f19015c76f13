"""Let requests and TLS handshakes wait on the event loop until `Shares` gives them their turn."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter

from palserver.model.timing import NEVER
from palserver.web.fair_queue import Account, Rank, Shares

REFUSAL_DELAY_S = 0.5
"""A refusal costs as much as a renewal, so a loop that ignores it must not get the next at once."""

TIMER_S = 0.001
"""A shorter timer of uvloop fires at once."""

REST_S = 0.1
"""Between two slices while the store is late: time for a whole call to etcd."""

HANDSHAKE_TURNS = 16
"""Turns of the loop without a slice, after each TLS handshake."""

Turn = asyncio.Future[bool]


class Scheduler:
    """Begins a slice of the waiting work in each turn of the loop.

    What does not pass through it, such as the exchange with etcd, waits for one slice in each
    turn. If that makes it late, the slices pause, and then no address gets more than its share.

    Attributes:
        refused: How many requests were refused since the start.
    """

    def __init__(self, is_store_late: Callable[[], bool], storing_s: float) -> None:
        self._is_store_late = is_store_late
        self._loop = asyncio.get_running_loop()
        self.shares: Shares[Turn] = Shares(_decide, storing_s)
        self.refused = 0
        self._next: asyncio.Handle | None = None
        self._next_at = NEVER
        self._turns_to_skip = 0

    async def take_turn(self, account: Account[Turn]) -> bool:
        """Wait until a request may be worked on (True), or until its refusal may be sent."""
        now = perf_counter()
        if self.shares.may_begin(account, now):
            return True
        turn: Turn = self._loop.create_future()
        self.shares.enqueue(account, turn, now)
        # An account that waited already has its time.
        if len(account.queue) == 1:
            self._wake_at(now, now)
        if await turn:
            return True
        self.refused += 1
        await asyncio.sleep(REFUSAL_DELAY_S)
        await self.take_turn(self.shares.account(Rank.REFUSAL, account.address))
        return False

    def note_handshake(self) -> None:
        """Leave the next turns of the loop to the work that does not wait here.

        A handshake computes for several milliseconds, and a call to etcd takes dozens of turns.
        With a handshake in each turn, as after a failover, the new master would not renew its
        lease in etcd in time. An empty turn costs some microseconds.
        """
        self._turns_to_skip = min(self._turns_to_skip + HANDSHAKE_TURNS, 3 * HANDSHAKE_TURNS)

    def _wake_at(self, at: float, now: float) -> None:
        if at < self._next_at and self._next_at > now:
            if self._next:
                self._next.cancel()
            self._next_at = at
            if at <= now:
                self._next = self._loop.call_soon(self._begin_slice)
            else:
                self._next = self._loop.call_later(max(at - now, TIMER_S), self._begin_slice)

    def _begin_slice(self) -> None:
        if self._turns_to_skip:
            self._turns_to_skip -= 1
            self._next = self._loop.call_soon(self._begin_slice)
            return
        now, self._next, self._next_at = perf_counter(), None, NEVER
        is_late = self._is_store_late()
        if is_late:
            self.shares.hold_back(now)
        next_at = self.shares.next_slice(now)
        self._wake_at(max(next_at, now + REST_S) if is_late else next_at, now)


def _decide(turn: Turn, may_begin: bool) -> None:  # noqa: FBT001 - a callback
    if not turn.done():
        turn.set_result(may_begin)
