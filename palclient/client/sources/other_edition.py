"""Find out whether a restart would get another edition, after a lease's own is withdrawn.

A lease never changes its edition, so this only decides what the user is told.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from math import inf

from palclient.client.sessions.record_context import get_lease_context
from palclient.core.flow import Flow, FlowStep
from palclient.core.leases.lease_record import LeaseRecord
from palclient.errors import PalError
from palclient.licenses.versions import version_key
from palclient.platforms.clock import monotonic
from palclient.usage import FeatureUsage

# The usage report can be large, and all of a site's clients lose an edition together.
CHECK_INTERVAL_S = 60.0
REQUEST_TIMEOUT_S = 10.0


class OtherEditionCheck:
    """Asks a lease's servers which of its editions they license.

    Attributes:
        found_at: When they last had only other editions, in monotonic time.
    """

    def __init__(self) -> None:
        self.found_at = -inf
        self._due_at = -inf

    def start(self, record: LeaseRecord) -> None:
        """Check in the background, unless that was done recently. Does not block."""
        if monotonic() >= self._due_at:
            self._due_at = monotonic() + CHECK_INTERVAL_S
            get_lease_context(record).session.submit(self._check(record))

    def _check(self, record: LeaseRecord) -> Flow[None]:
        yield FlowStep()  # See `ClusterSession.submit`.
        context = get_lease_context(record)
        with suppress(PalError, ImportError, OSError):
            from palclient.core.usage_report import fetch_usage

            routing = context.session.create_request_context(context.policy, is_isolated=True)
            pools = yield from fetch_usage(routing, now=monotonic(), timeout_s=REQUEST_TIMEOUT_S)
            licensed = _list_usable_features(pools, record).intersection(context.editions)
            is_replaced = licensed and record.grant.feature not in licensed
            self.found_at = monotonic() if is_replaced else -inf


def _list_usable_features(pools: Iterable[FeatureUsage], record: LeaseRecord) -> set[str]:
    """Return the features that have enough seats for the lease, in its version."""
    return {
        pool.feature
        for pool in pools
        if pool.total >= record.count and pool_covers_version(pool, record.version)
    }


def pool_covers_version(pool: FeatureUsage, version: str) -> bool:
    """Return whether a pool is licensed for ``version``, or does not say."""
    return not pool.version or version_key(pool.version) >= version_key(version)
