"""Give every relayed copy of a denied checkout the same denial.

A client accepts the first response. If a later copy were granted, its seats would be unavailable
until the client's check-in arrives. A new attempt may reuse the checkout ID, so the copies of one
attempt are recognized by their *call number*. Direct requests have none.
"""

from __future__ import annotations

from collections import OrderedDict

from palserver.model.limits import MAX_LONG_POLL_S
from palserver.model.timing import LONG_AGO
from palserver.node.master import ResponseFuture

MAX_DENIALS = 10_000
DIRECT = 0

MAX_DIRECT_AGE_S = 5.0
"""How long after a direct denial a relayed request with the same ID is taken for a copy."""


class RecentDenials:
    """The responses to recent checkouts that got no seats, including those not yet committed."""

    def __init__(self) -> None:
        self._responses: OrderedDict[tuple[str, int], tuple[float, ResponseFuture | None]]
        self._responses = OrderedDict()

    def record(self, checkout_id: str, call: int, response: ResponseFuture, now: float) -> None:
        """Record the response to a checkout that holds no seats."""
        self._responses[checkout_id, call] = now, response
        if len(self._responses) > MAX_DENIALS:
            self._responses.popitem(last=False)

    def find(self, checkout_id: str, call: int, now: float) -> ResponseFuture | None:
        """Return the response to an earlier copy, unless that was queued or may be retried."""
        for key, max_age_s in {call: MAX_LONG_POLL_S, DIRECT: MAX_DIRECT_AGE_S}.items():
            recorded_at, response = self._responses.get((checkout_id, key), (LONG_AGO, None))
            if response is None or response.cancelled() or now > recorded_at + max_age_s:
                continue
            if not response.done() or 400 <= response.result().status < 500:
                return response
        return None
