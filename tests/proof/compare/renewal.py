"""Renew leases whose client library does not renew them.

A lease is renewed at a third of its ttl, and counts as held until the ttl of the last renewal ends.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar

from palclient.transport import monotonic
from tests.proof.compare.peer import CALL_TIMEOUT_S, POLL_S, TTL_S, Failed

T = TypeVar("T")


@dataclass(slots=True, eq=False)
class RenewedLease:
    """One lease.

    It is lost for good when its server says so, or when no renewal was confirmed for a ttl.
    """

    key: str
    until: float
    due: float
    is_dropped: bool = False
    lost: threading.Event = field(default_factory=threading.Event)

    def believed_until(self) -> float | None:
        """Return until when it is held if no further renewal succeeds; None when it is lost."""
        if self.until <= monotonic():
            self.lost.set()
        return None if self.lost.is_set() else self.until

    def wait_change(self, timeout_s: float) -> None:
        """Block until the lease is lost, at most ``timeout_s``."""
        self.lost.wait(min(timeout_s, max(0.001, self.until - monotonic())))


@dataclass(frozen=True, slots=True)
class RenewedSeat:
    """A seat that lasts as long as its lease; ``bring_back`` returns it."""

    kept: RenewedLease
    bring_back: Callable[[], None]

    def believed_until(self) -> float | None:
        """Return the end according to the last renewal."""
        return self.kept.believed_until()

    def wait_change(self, timeout_s: float) -> None:
        """Block until the lease is lost, at most ``timeout_s``."""
        self.kept.wait_change(timeout_s)

    def give_back(self) -> None:
        """Return the seat as the recipe prescribes."""
        self.bring_back()


class Renewer:
    """A thread that renews leases.

    ``renew`` returns whether the lease still exists, and raises Failed when there was no answer;
    then the renewal is soon repeated.
    """

    def __init__(self, renew: Callable[[str], bool]) -> None:
        self._renew = renew
        self._kept: list[RenewedLease] = []
        self._changed = threading.Condition()
        self._ends = False
        threading.Thread(target=self._run, name="renewer", daemon=True).start()

    def keep(self, key: str, asked_at: float) -> RenewedLease:
        """Renew this lease from now on; the request at ``asked_at`` confirmed it."""
        kept = RenewedLease(key, asked_at + TTL_S, asked_at + TTL_S / 3)
        with self._changed:
            self._kept.append(kept)
            self._changed.notify()
        return kept

    def drop(self, kept: RenewedLease) -> None:
        """Stop renewing this lease."""
        with self._changed:
            kept.is_dropped = True
            if kept in self._kept:
                self._kept.remove(kept)

    def close(self) -> None:
        """Stop renewing all leases."""
        with self._changed:
            self._ends = True
            self._changed.notify()

    def _run(self) -> None:
        while (kept := self._next_due()) is not None:
            asked_at = monotonic()
            try:
                is_there = self._renew(kept.key)
            except Failed:
                kept.due = monotonic() + POLL_S
                is_there = None
            if is_there and kept.believed_until() is not None:
                kept.until, kept.due = asked_at + TTL_S, asked_at + TTL_S / 3
            if is_there is False and not kept.is_dropped:
                kept.lost.set()
            if kept.believed_until() is None:
                self.drop(kept)

    def _next_due(self) -> RenewedLease | None:
        """Block until a renewal is due; None at the end."""
        with self._changed:
            while not self._ends:
                first = min(self._kept, key=lambda kept: kept.due, default=None)
                if first is not None and first.due <= monotonic():
                    return first
                self._changed.wait(None if first is None else first.due - monotonic())
        return None


def retry_until(ask: Callable[[], T | None], until: float | None = None) -> T | None:
    """Retry until there is a seat or the caller's timeout has passed.

    Then raise the last error, or return None if the pool was full.
    """
    deadline = monotonic() + CALL_TIMEOUT_S if until is None else until
    while True:
        error = None
        try:
            answer = ask()
        except Failed as failed:
            answer, error = None, failed
        if answer is not None:
            return answer
        if monotonic() + POLL_S > deadline:
            if error is not None:
                raise error
            return None
        threading.Event().wait(POLL_S)
