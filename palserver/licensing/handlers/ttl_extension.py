"""Extend the TTL of existing leases, so that a large site has time to reconnect after a failover.

The ``adaptive_ttl`` module decides when. Two rules ensure that a seat is never freed while in use:

- The longer TTL is stored before the client learns of it, so that the next master honors it.
- A TTL is never shortened again, because the client might miss that response. A server
  with a stalled disk may report a shorter one, but still keeps the seat for the longer TTL.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.model.limits import MAX_SEATS_PER_CHECKOUT
from palserver.model.seats import RecordVersion, SeatRecord, SeatTable, require_grant

MAX_EXTENSIONS_PER_REQUEST = 100
"""Keeps the updated records within one write. Remaining leases are extended at later renewals."""


def build_ttl_extensions(
    table: SeatTable,
    ids: Iterable[str],
    version: RecordVersion,
    *,
    default_ttl_s: float,
    extended_ttl_s: float,
) -> dict[str, tuple[SeatRecord, ...]]:
    """Build the records, by checkout ID, that raise these checkouts' TTL to ``extended_ttl_s``.

    This gives many clients time to reconnect after a failover. A TTL never exceeds what the client
    requested. The batch must fit in one write, so it stops at the size of the largest checkout.
    """
    records: dict[str, tuple[SeatRecord, ...]] = {}
    seats = 0
    for seat in filter(None, map(table.first_seat, ids)):
        grant = require_grant(seat)
        # A TTL below the default must be the client's choice, so keep it. This also covers leases
        # from release 0.3.0, which did not store the requested TTL.
        if grant.borrowed_until or not default_ttl_s <= grant.ttl_s < extended_ttl_s:
            continue
        ttl_s = min(extended_ttl_s, grant.requested_ttl_s)
        if ttl_s > grant.ttl_s:
            # Given a replacement grant, plan_release rewrites the seats instead of freeing them.
            records[grant.id] = table.plan_release(grant.id, version, replace(grant, ttl_s=ttl_s))
            seats += grant.count
        if len(records) >= MAX_EXTENSIONS_PER_REQUEST or seats >= MAX_SEATS_PER_CHECKOUT:
            break
    return records
