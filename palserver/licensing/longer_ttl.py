"""Give held leases a longer ttl, so that a large site has time to reconnect after a failover.

``serving.growing_ttl`` decides when. A new master keeps a seat for the ttl in the seat's record. If
the client had been told a longer ttl, its seat would be freed and granted again while still in use.
So the record is stored before the client is told. For the same reason no ttl is shortened: the
client might never get that answer.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.model.limits import SEATS_LIMIT
from palserver.model.seats import SeatRecord, Table, Version, grant_of

LENGTHENED_AT_ONCE = 100
"""The most leases that get a longer ttl in one request, so that their records fit one write.

The other leases get it at later renewals.
"""


def lengthened(
    table: Table, ids: Iterable[str], version: Version, *, usual_s: float, grown_s: float
) -> dict[str, tuple[SeatRecord, ...]]:
    """Return new records, by checkout id, for the leases whose ttl can grow to ``grown_s``.

    A lease never gets a longer ttl than its client asked for. A ttl below the server's ``usual_s``
    is not changed, because the client must have asked for it: a server of release 0.3.0 did not
    store such a wish.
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
