"""Keep checked-in seats from lingering while checkouts are queued for them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import cache

from palserver.licensing.allocation.pool_view import ANY_VERSION, PoolView
from palserver.licensing.allocation.queue_rules import QueueRules
from palserver.licensing.allocation.suite_queue import has_own_seat
from palserver.licensing.rules.option_rules import MaxSeatLimit
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.model.requests import Checkout
from palserver.model.seats import SeatRecord

_SeatsByQuota = Counter[tuple[str, MaxSeatLimit]]


def free_awaited_seats(
    pools: PoolView, records: list[SeatRecord], leaving: Collection[str]
) -> list[SeatRecord]:
    """Return a check-in's ``records``, in which the seats that are awaited do not linger.

    Call this before the records are applied. Queued checkouts in ``leaving`` do not count. The
    owner's own do, or its later jobs could reclaim the seat ahead of them indefinitely.
    """
    counts = pools.counts
    if counts is None:
        return records
    released = _count_released_seats(pools, counts, records)

    @cache
    def is_awaited(pool: str) -> bool:
        return any(
            all(_is_allowed(pools, counts, request, released) for request in requests)
            for requests in _iter_waiters(pools, pool)
            if requests[0].id not in leaving
        )

    def must_be_freed(record: SeatRecord) -> bool:
        grant = record.grant
        return grant is not None and is_lingering(grant) and is_awaited(record.feature)

    return [replace(record, grant=None) if must_be_freed(record) else record for record in records]


def _count_released_seats(
    pools: PoolView, counts: HeldSeatCounts, records: Sequence[SeatRecord]
) -> _SeatsByQuota:
    """Count the seats that each MAX quota gets back if none of them lingers."""
    released = _SeatsByQuota()
    for record in records:
        held = pools.table.get_seat(record.feature, record.index)
        is_transferred = record.grant is not None and not is_lingering(record.grant)
        if held is not None and held.grant is not None and not is_transferred:
            quotas = counts.rules.get_quotas(held.feature, held.grant.holder_with_metadata)
            released.update((held.feature, limit) for limit in quotas.limits)
    return released


def _iter_waiters(pools: PoolView, pool: str) -> Iterator[list[Checkout]]:
    """Yield each way to serve a queued checkout for ``pool`` or one of its components.

    That is the checkout itself, followed by its request for a suite's seat if it needs one.
    """
    for feature, entries in pools.queue.by_feature.items():
        lines = pools.config.lines.get(feature, ())
        for suite in {line.suite for line in lines if pool in {feature, line.suite}}:
            for entry in entries.values():
                queued = entry.request
                if suite and not has_own_seat(pools, queued, suite):
                    yield [queued, replace(queued, feature=suite, version=ANY_VERSION)]
                else:
                    yield [queued]


def _is_allowed(
    pools: PoolView, counts: HeldSeatCounts, request: Checkout, released: _SeatsByQuota
) -> bool:
    """Whether MAX would admit a queued request after the check-in, and RESERVE ever could."""
    feature = request.feature
    for limit in counts.rules.get_quotas(feature, request.client).limits:
        held = counts.count_toward_limit(feature, limit, requester=request.client)
        if held - released[feature, limit] + request.count > limit.seats:
            return False
    return not QueueRules(pools=pools).is_blocked_in_empty_pool(request)
