"""Limit how many checkout ids one renewal or return names, on networks that lose big packets."""

from __future__ import annotations

from palclient.core.protocol import MAX_IDS, Request, ReturnRequest, limited
from palclient.values import Value, replace

# How many full batches must be answered before a larger batch is tried. Each larger batch that is
# lost multiplies the number by four, up to MOST_NEEDED.
FIRST_NEEDED = 4
MOST_NEEDED = 1024

# With this many ids, request and reply each fit in one packet on any network.
FITS = 8


class BatchSize(Value):
    """How many checkout ids the next renewal or return may name. Such a request is a *batch*.

    Some networks drop large packets without notice (a wrong path MTU). There a small batch is
    answered, and a large batch never is. So the limit falls after a timeout, and rises again after
    answers.

    For example, a batch of 1000 ids times out, and the limit becomes 500. That batch times out too,
    and the limit becomes 8. After 125 answered batches of 8 ids, a batch of 16 is tried. If that
    times out, the limit returns to 8, and 500 answers are needed for the next try.

    Args:
        limit: The most ids in the next batch.
        safe: The limit before it was last doubled, to return to after a timeout; 0 for none.
        passed: How many batches of ``limit`` ids have been answered.
        needed: How many must be answered before the limit is doubled.
    """

    limit: int = MAX_IDS
    safe: int = 0
    passed: int = 0
    needed: int = FIRST_NEEDED

    def next_batch(self, request: Request) -> Request:
        """Return a renewal or return cut down to as many checkout ids as the network passes."""
        if isinstance(request, ReturnRequest) and self.limit < MAX_IDS:
            # A program that is exiting has no time to find the right size by further timeouts.
            return limited(request, min(self.limit, FITS))
        return limited(request, self.limit)

    def after_timeout(self, size: int) -> BatchSize:
        """Return the new limit on ids after a request with ``size`` checkout ids timed out.

        The limit is lowered, since the network may be dropping large packets.
        """
        if size == 1:
            return self
        if size > self.safe > 0:
            # The limit had been doubled as a test. Go back, and wait longer before the next test.
            return BatchSize(limit=self.safe, needed=min(4 * self.needed, MOST_NEEDED))
        if self.limit == MAX_IDS:
            # The first timeout may have another cause than the size, so only halve the limit.
            return BatchSize(limit=size // 2, needed=self.needed)
        # More halving would take so many timeouts that leases expire. Use a size that fits any
        # network, until a thousand leases have been renewed.
        needed = max(self.needed, MAX_IDS // FITS)
        return BatchSize(limit=min(size // 2, FITS), needed=needed)

    def after_answer(self, size: int) -> BatchSize:
        """Return the new limit on ids after a request with ``size`` checkout ids was answered.

        The limit doubles once enough requests of the full size have been answered.
        """
        if size < self.limit or self.limit == MAX_IDS:
            return self
        if size > self.limit:
            # A batch above the limit was answered after all, so size was not the cause.
            return UNLIMITED
        if self.passed + 1 < self.needed:
            return replace(self, passed=self.passed + 1)
        return BatchSize(limit=min(2 * size, MAX_IDS), safe=size, needed=self.needed)


UNLIMITED = BatchSize()
