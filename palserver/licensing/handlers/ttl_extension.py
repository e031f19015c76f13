"""Give held leases a longer ttl, so that a large site has time to reconnect after a failover.

The module ``serving.growing_ttl`` decides when the ttl grows. Two rules keep the server from
freeing a seat that a client still uses:

- The longer ttl is stored before the client is told of it, so that the next master knows it.
- A ttl is never shortened again, because the client might miss the answer that says so.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.model.limits import MAX_SEATS_PER_CHECKOUT
from palserver.model.seats import RecordVersion, SeatRecord, SeatTable, require_grant

MAX_EXTENSIONS_PER_REQUEST = 100
"""The most leases that get a longer ttl in one request, so that their records fit one write.

The other leases get it at later renewals.
"""


def build_ttl_extensions(
    table: SeatTable,
    ids: Iterable[str],
    version: RecordVersion,
    *,
    default_ttl_s: float,
    extended_ttl_s: float,
) -> dict[str, tuple[SeatRecord, ...]]:
    """Return new records, by checkout id, that raise the ttl of the leases ``ids`` to ``grown_s``.

    The master does that when it has so many clients that they need more time to reconnect after a
    failover. A lease never gets a longer ttl than its client asked for. Loans, and leases whose ttl
    is below the server's default ``usual_s``, are left as they are.
    """
    records: dict[str, tuple[SeatRecord, ...]] = {}
    seats = 0
    for grant in map(require_grant, filter(None, map(table.first_seat, ids))):
        # A ttl below the default can only be the client's own wish. This test also covers leases
        # from release 0.3.0, which did not store what the client asked for.
        if grant.borrowed_until or not default_ttl_s <= grant.ttl_s < extended_ttl_s:
            continue
        if (ttl_s := min(extended_ttl_s, grant.requested_ttl_s)) > grant.ttl_s:
            records[grant.id] = table.plan_release(grant.id, version, replace(grant, ttl_s=ttl_s))
            seats += grant.count
        if len(records) >= MAX_EXTENSIONS_PER_REQUEST or seats >= MAX_SEATS_PER_CHECKOUT:
            break
    return records
