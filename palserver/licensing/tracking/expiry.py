"""Keep track of when each lease and each place in a queue ends, without scanning them all."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush, heapreplace

from palserver.model.timing import NEVER

MAX_EXPIRY_CHECKS = 1_000
"""The most leases whose expiry the master checks in one go.

Clients' requests wait meanwhile, and this keeps their wait to about a millisecond.
"""


class LeaseExpirySchedule:
    """The time at which each lease expires, in seconds on the master's clock, by checkout id.

    A dictionary has the true times, and a heap finds the earliest. Nearly all leases are renewed
    long before they expire, so a renewal changes only the dictionary. The lease's outdated entry in
    the heap is corrected when it comes to the top.

    Attributes:
        next_check_at: When to call `take_ended` again: no lease ends earlier.
    """

    def __init__(self) -> None:
        self._expiry_by_id: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self.next_check_at = NEVER

    def __contains__(self, checkout_id: str) -> bool:
        return checkout_id in self._expiry_by_id

    def set_expiry(self, checkout_id: str, end: float) -> None:
        """Set the end of a lease."""
        known = self._expiry_by_id.get(checkout_id)
        self._expiry_by_id[checkout_id] = end
        if known is None or end < known:
            heappush(self._heap, (end, checkout_id))
            # The entries of returned leases remain until their time has come.
            if len(self._heap) > 2 * len(self._expiry_by_id) + MAX_EXPIRY_CHECKS:
                self._heap = [(end, checkout_id) for checkout_id, end in self._expiry_by_id.items()]
                heapify(self._heap)
            self.next_check_at = self._heap[0][0]

    def get_expiry(self, checkout_id: str, *, default: float) -> float:
        """Return when a lease ends; ``default`` if it is not known."""
        return self._expiry_by_id.get(checkout_id, default)

    def discard(self, checkout_id: str) -> None:
        """Forget a lease that was returned, if it is known."""
        self._expiry_by_id.pop(checkout_id, None)

    def pop_expired(self, now: float) -> Iterator[str]:
        """Yield and forget the ids of the leases that have expired by ``now``, the earliest first.

        One call looks at no more than `MAX_EXPIRY_CHECKS` leases, and the caller may stop iterating
        earlier. If expired leases are left over, the attribute `next_check_at` stays in the past.
        That tells the caller to call this method again.
        """
        for _ in range(MAX_EXPIRY_CHECKS):
            if not self._heap:
                break
            noted_end, checkout_id = self._heap[0]
            end = self._expiry_by_id.get(checkout_id)
            if end is None:
                heappop(self._heap)
            elif end != noted_end:
                heapreplace(self._heap, (end, checkout_id))
            elif end <= now:
                heappop(self._heap)
                del self._expiry_by_id[checkout_id]
                yield checkout_id
            else:
                break
        self.next_check_at = self._heap[0][0] if self._heap else NEVER
