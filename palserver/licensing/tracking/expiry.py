"""Track when leases and queue entries expire, without scanning them all."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush, heapreplace

from palserver.model.timing import NEVER

MAX_EXPIRY_CHECKS = 1_000
"""The maximum number of leases to check per batch, which then blocks requests for about 1 ms."""


class LeaseExpirySchedule:
    """The expiry time of each lease on the master's monotonic clock, by checkout ID.

    A dictionary holds the authoritative times, and a heap finds the earliest. Almost all leases are
    renewed long before they expire, so a renewal only updates the dictionary. The stale heap entry
    is corrected when it reaches the top.

    Attributes:
        next_check_at: When to call `pop_expired` next. No lease expires earlier.
    """

    def __init__(self) -> None:
        self._expiry_by_id: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        self.next_check_at = NEVER

    def __contains__(self, checkout_id: str) -> bool:
        return checkout_id in self._expiry_by_id

    def set_expiry(self, checkout_id: str, expiry: float) -> None:
        """Set a lease's expiry time.

        To keep renewals cheap, postponing it leaves the heap entry for `pop_expired` to correct.
        """
        previous = self._expiry_by_id.get(checkout_id)
        self._expiry_by_id[checkout_id] = expiry
        if previous is None or expiry < previous:
            heappush(self._heap, (expiry, checkout_id))
            # Released leases leave stale entries behind. Rebuild the heap when they dominate.
            if len(self._heap) > 2 * len(self._expiry_by_id) + MAX_EXPIRY_CHECKS:
                self._heap = [
                    (expiry, checkout_id) for checkout_id, expiry in self._expiry_by_id.items()
                ]
                heapify(self._heap)
            self.next_check_at = self._heap[0][0]

    def get_expiry(self, checkout_id: str, *, default: float) -> float:
        """Return a lease's expiry time, or ``default`` if it is not scheduled."""
        return self._expiry_by_id.get(checkout_id, default)

    def discard(self, checkout_id: str) -> None:
        """Remove a lease from the schedule, if present."""
        self._expiry_by_id.pop(checkout_id, None)

    def pop_expired(self, now: float) -> Iterator[str]:
        """Remove and yield the IDs of the leases that have expired by ``now``, earliest first.

        Each call does a bounded amount of work, and the caller may stop early. If expired leases
        remain, `next_check_at` stays in the past, which tells the caller to call again.
        """
        for _ in range(MAX_EXPIRY_CHECKS):
            if not self._heap:
                break
            heap_expiry, checkout_id = self._heap[0]
            expiry = self._expiry_by_id.get(checkout_id)
            if expiry is None:  # Already released.
                heappop(self._heap)
            elif expiry != heap_expiry:  # Renewed since it was pushed.
                heapreplace(self._heap, (expiry, checkout_id))
            elif expiry <= now:
                heappop(self._heap)
                del self._expiry_by_id[checkout_id]
                yield checkout_id
            else:
                break
        self.next_check_at = self._heap[0][0] if self._heap else NEVER
