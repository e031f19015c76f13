"""Let the holder of a shared suite seat pass the queued checkouts that cannot get that suite.

Suppose that Ann holds the only seat of OFFICE and runs DRAW, while Bob is queued for WRITE. If the
seat of WRITE were kept for Bob, he would wait for Ann's suite, and she would wait for his WRITE.

Planning a full allocation for each queued checkout would stall a server with a long queue, until
clients lose their positions. A single pass over the suite's queue therefore rules out most of them,
and the remaining work is limited, especially for polls, which repeat every few seconds.

A suite's holder does not pass a queued request for several seats. The queue can also keep a suite's
seat for a request that cannot use it, because its user is excluded from the suite, or because it
needs a full component or another version.

A holder only passes others from the first 250 queue positions. It passes at most 32 clients to
which a suite seat is available, or 8 if it is queued itself. Beyond that, arrival order applies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from heapq import merge

from palserver.licensing.allocation.free_seats import FreeSeatCounter
from palserver.licensing.allocation.pool_view import ANY_VERSION, PoolView
from palserver.licensing.allocation.queue_rules import QueueRules
from palserver.model.requests import Checkout

MAX_PASSING_POSITION = 250
"""The last position in a feature's queue from which a suite's holder can pass others."""

MAX_PLANS_PER_POLL = 8
"""For how many queued checkouts a poll plans the suite's seat. Later candidates keep their turn."""

MAX_PLANS_PER_NEW_REQUEST = 32
"""The same limit for a request that is not queued."""


def may_pass_queue(pools: PoolView, request: Checkout, suite: str) -> bool:
    """Whether it is worth examining the queue for checkouts that ``request`` could pass."""
    queue = pools.queue
    if not queue.length(request.feature) or not _has_sharing_group(pools, request, suite):
        return False
    if pools.is_counting_seats(suite):
        return False  # It is not yet known who can get the suite.
    return queue.find(request.id) is None or queue.position(request) <= MAX_PASSING_POSITION


def has_own_seat(pools: PoolView, request: Checkout, suite: str) -> bool:
    """Whether the client has a shared or lingering suite seat, and so may not need a free one."""
    if pools.counts is not None and pools.counts.lingering_seats(suite, request.holder):
        return True
    return _has_sharing_group(pools, request, suite)


def _has_sharing_group(pools: PoolView, request: Checkout, suite: str) -> bool:
    """Whether the client may share a held seat of the suite, regardless of its version."""
    lines = pools.config.lines.get(suite, ())
    line_by_rule = {line.shared_by: line for line in lines if line.shared_by is not None}
    return any(
        pools.groups.find_joinable_owners(suite, line, lines, request.holder)
        for line in line_by_rule.values()
    )


def _describe_kind(queued: Checkout) -> tuple[object, ...]:
    """Return what determines the suite seats that a queued checkout can use."""
    names = (queued.holder.get(name) for name in ("user", "host", "display"))
    return (*names, queued.address, queued.version, queued.count, queued.may_share, queued.for_s)


class SuiteQueueScan:
    """One pass over the checkouts queued before ``request``, which shares a seat of ``suite``."""

    def __init__(self, pools: PoolView, request: Checkout, suite: str) -> None:
        self._pools = pools
        self._rules = QueueRules(pools=pools)
        self._request = request
        self._suite = suite
        licensed = pools.list_licensed_spans(suite)
        self._counter = FreeSeatCounter(pools.table, pools.groups, suite, licensed, pools.counts)
        queues = self._rules.list_queues_ahead(replace(request, feature=suite))
        self._claims = merge(*queues, key=lambda queued: self._rules.queue_order(queued.id))
        self._next_claim: Checkout | None = None

    def queued_ahead(self, can_get_suite: Callable[[Checkout], bool]) -> Iterator[Checkout]:
        """Yield the queued checkouts that the request must still leave seats of its feature for.

        ``can_get_suite`` is the costly, exact test for those that are not ruled out.
        """
        is_poll = self._pools.queue.find(self._request.id) is not None
        plans_left = MAX_PLANS_PER_POLL if is_poll else MAX_PLANS_PER_NEW_REQUEST
        # If one of a client's jobs cannot get the suite, neither can its later jobs of that kind.
        passed: set[tuple[object, ...]] = set()
        for queued in self._rules.queued_ahead(self._request, skip=self._is_ruled_out):
            kind = _describe_kind(queued)
            if kind in passed:
                continue
            if queued.count == 1 and plans_left > 0:
                plans_left -= 1
                if not can_get_suite(queued):
                    passed.add(kind)
                    continue
            yield queued

    def _is_ruled_out(self, queued: Checkout) -> bool:
        """Whether a one-seat checkout has no shared, lingering or free suite seat to use."""
        if queued.count > 1:
            return False  # It must be able to accumulate seats, or it would starve.
        return not (
            has_own_seat(self._pools, queued, self._suite) or self._has_unclaimed_seat(queued)
        )

    def _has_unclaimed_seat(self, queued: Checkout) -> bool:
        """Whether earlier checkouts leave a free suite seat for this one. Call in queue order."""
        if self._counter.is_full:
            return False
        suite_request = replace(queued, feature=self._suite, version=ANY_VERSION)
        order = self._rules.queue_order(queued.id)
        while self._counter.get_availability(suite_request).allowed > 0:
            claim = self._next_claim or next(self._claims, None)
            if claim is None or self._rules.queue_order(claim.id) >= order:
                self._next_claim = claim
                return True
            self._next_claim = None
            self._counter.set_aside_available(claim)
        return False
