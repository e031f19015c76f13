"""Limit the number of checkout IDs per renewal or check-in on networks that drop large packets."""

from __future__ import annotations

from typing import NamedTuple

from palclient.core.wire.protocol import MAX_IDS, CheckinRequest, Request, limit_batch

# How many full batches must succeed before a larger one is tried. The threshold is quadrupled each
# time a larger batch times out.
INITIAL_SUCCESS_THRESHOLD = 4
MAX_SUCCESS_THRESHOLD = 1024

# With this many IDs, the request and the reply each fit in one packet on any network.
SINGLE_PACKET_BATCH_SIZE = 8


class AdaptiveBatchSize(NamedTuple):
    """An adaptive limit on the number of checkout IDs in one renewal or check-in request.

    Some networks silently drop large packets, so requests with many IDs time out. The limit
    therefore decreases after a timeout, and doubles after enough successful requests. For example,
    two timeouts lower it from 1000 to 500 and then to 8. After 125 successes, the client tries 16.

    Args:
        limit: The maximum number of IDs in the next request.
        last_good_limit: The limit before it was last doubled, restored on a timeout; 0 if none.
        successes: How many full batches have succeeded at this limit.
        success_threshold: How many must succeed before the limit is doubled.
    """

    limit: int = MAX_IDS
    last_good_limit: int = 0
    successes: int = 0
    success_threshold: int = INITIAL_SUCCESS_THRESHOLD

    def next_batch(self, request: Request) -> Request:
        """Truncate a renewal or check-in to the limit; other requests are unchanged."""
        if isinstance(request, CheckinRequest) and self.limit < MAX_IDS:
            # The application may be exiting, with no time to find the size by trial and error.
            return limit_batch(request, min(self.limit, SINGLE_PACKET_BATCH_SIZE))
        return limit_batch(request, self.limit)

    def after_timeout(self, size: int) -> AdaptiveBatchSize:
        """Return a reduced limit after a request with ``size`` IDs timed out.

        The network may have dropped the request for being too large.
        """
        if size == 1:
            return self
        if size > self.last_good_limit > 0:
            # The last increase failed. Revert it, and wait longer before trying again.
            return AdaptiveBatchSize(
                limit=self.last_good_limit,
                success_threshold=min(4 * self.success_threshold, MAX_SUCCESS_THRESHOLD),
            )
        is_first_timeout = self.limit == MAX_IDS
        if is_first_timeout:
            # It may be unrelated to the size, so only halve the limit.
            return AdaptiveBatchSize(limit=size // 2, success_threshold=self.success_threshold)
        # Halving again and again would cost so many timeouts that leases would expire. Instead,
        # drop straight to a batch that fits in one packet, and delay the next increase.
        batches_per_full_request = MAX_IDS // SINGLE_PACKET_BATCH_SIZE
        threshold = max(self.success_threshold, batches_per_full_request)
        return AdaptiveBatchSize(
            limit=min(size // 2, SINGLE_PACKET_BATCH_SIZE), success_threshold=threshold
        )

    def after_response(self, size: int) -> AdaptiveBatchSize:
        """Return the updated limit after a request with ``size`` IDs got a response.

        The limit doubles once enough full batches have succeeded.
        """
        if size < self.limit or self.limit == MAX_IDS:
            return self
        if size > self.limit:
            # An earlier, larger batch succeeded after all, so size was not the problem.
            return UNLIMITED
        if self.successes + 1 < self.success_threshold:
            return self._replace(successes=self.successes + 1)
        return AdaptiveBatchSize(
            limit=min(2 * size, MAX_IDS),
            last_good_limit=size,
            success_threshold=self.success_threshold,
        )


UNLIMITED = AdaptiveBatchSize()
