"""Limit the ids in a request, based on the sizes that the network has delivered."""

from __future__ import annotations

from palclient.core.protocol import MAX_IDS, Request, ReturnRequest, limited
from palclient.values import Value, replace

# The number of full batches that must succeed before a larger one is tried. Each failed trial
# multiplies it by four, up to the maximum.
FIRST_NEEDED = 4
MOST_NEEDED = 1024

# With this many ids, request and reply each fit in one packet on any network.
FITS = 8


class BatchSize(Value):
    """The size of the next batch, and how far it is tested.

    Some networks drop large packets without notice (path MTU): there a small batch is answered, and
    a large one never is.

    Args:
        limit: The most ids of the next batch.
        safe: A smaller size that has passed, or 0.
        passed: How many batches of ``limit`` ids have passed.
        needed: How many must, before a batch of twice the size is tried.
    """

    limit: int = MAX_IDS
    safe: int = 0
    passed: int = 0
    needed: int = FIRST_NEEDED

    def next_batch(self, request: Request) -> Request:
        """Return the request, truncated to the number of ids that should get through."""
        if isinstance(request, ReturnRequest) and self.limit < MAX_IDS:
            # A closing client has no time to halve a batch twice.
            return limited(request, min(self.limit, FITS))
        return limited(request, self.limit)

    def after_timeout(self, size: int) -> BatchSize:
        """Return the state after a batch of ``size`` ids was not answered in time."""
        if size == 1:
            return self
        if size > self.safe > 0:
            # The larger size was a trial, and it failed.
            return BatchSize(limit=self.safe, needed=min(4 * self.needed, MOST_NEEDED))
        if self.limit == MAX_IDS:
            # It may have been lost for another reason.
            return BatchSize(limit=size // 2, needed=self.needed)
        # Repeated halving is too slow: use a safe size until a thousand leases are renewed.
        needed = max(self.needed, MAX_IDS // FITS)
        return BatchSize(limit=min(size // 2, FITS), needed=needed)

    def after_answer(self, size: int) -> BatchSize:
        """Return the state after a batch of ``size`` ids was answered."""
        if size < self.limit or self.limit == MAX_IDS:
            return self
        if size > self.limit:
            # It was late, not lost.
            return UNLIMITED
        if self.passed + 1 < self.needed:
            return replace(self, passed=self.passed + 1)
        return BatchSize(limit=min(2 * size, MAX_IDS), safe=size, needed=self.needed)


UNLIMITED = BatchSize()
