"""Give held leases a longer ttl, when the site has grown (``serving.growing_ttl``).

A new master keeps a seat for the ttl in its record. If a client had heard a longer one, its seat
would be freed, and granted again, while it is in use. So the record is stored before the client
hears the new ttl. For the same reason no ttl is shortened: the client may never get that answer.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.model.limits import SEATS_LIMIT
from palserver.model.seats import SeatRecord, Table, Version, grant_of

LENGTHENED_AT_ONCE = 100
"""The records of one request must fit into one write. The other leases follow at later renewals."""


def lengthened(
    table: Table, ids: Iterable[str], version: Version, *, usual_s: float, grown_s: float
) -> dict[str, tuple[SeatRecord, ...]]:
    """Return the new records of those leases that get ``grown_s``, or what their client asked for.

    A ttl below ``usual_s`` stays: a server of 0.3.0 has not noted that its client asked for it.
    """
    records: dict[str, tuple[SeatRecord, ...]] = {}
    seats = 0
    for grant in map(grant_of, filter(None, map(table.holding, ids))):
        if grant.borrowed_until or not usual_s <= grant.ttl_s < grown_s:
            continue
        if (ttl_s := min(grown_s, grant.asked_ttl_s)) > grant.ttl_s:
            records[grant.id] = table.freed(grant.id, version, replace(grant, ttl_s=ttl_s))
            seats += grant.count
        if len(records) >= LENGTHENED_AT_ONCE or seats >= SEATS_LIMIT:
            break
    return records
