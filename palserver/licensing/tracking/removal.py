"""End checkouts that their clients have not returned.

That happens when the administrator removes them, and some time after their license has ended.

A client that has lost its lease asks for the seats again under the same id, which would undo a
removal. So a removed id gets a *tombstone*, a record in a separate pool, and is refused for as long
as that record lasts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from palserver.licensing.tracking.sharing import MEMBER_POOL_PREFIX, get_feature, is_group_member
from palserver.model.license_lines import all_spans, count_seats, covers_version
from palserver.model.node_config import NodeConfig
from palserver.model.seats import RecordVersion, SeatGrant, SeatRecord, SeatTable, require_grant
from palserver.model.timing import HOUR_S, NEVER

REMOVED_PREFIX = "removed:"
"""The prefix of a checkout id in the record which says that the administrator has removed it.

No client can use an id with this prefix.
"""

REMOVED_POOL = "removed ids"

TOMBSTONE_TTL_S = 7 * 24 * HOUR_S
"""How long the server refuses the id of a checkout that the administrator has removed.

It is long because the client's computer may be asleep, and would claim the seat again on waking.
"""


def iter_user_grants(
    table: SeatTable, feature: str, user: str, host: str | None
) -> Iterator[SeatGrant]:
    """Yield a user's checkouts of a feature on ``host``, or on any host if that is None.

    Scans the whole seat table.
    """
    pools = feature, MEMBER_POOL_PREFIX + feature
    for seat in table.held_checkouts():
        if seat.feature in pools:
            holder = require_grant(seat).holder
            if holder.get("user") == user and host in {None, holder.get("host")}:
                yield require_grant(seat)


def build_tombstones(
    table: SeatTable, ids: Iterable[str], version: RecordVersion, wall_s: float
) -> Iterator[SeatRecord]:
    """Yield records that mark these checkout ids as removed, so that they are refused for a week.

    Each record is written like a loan of one week, because a loan ends on a fixed date. If it were
    written like a lease with a ttl of one week, the week would begin anew at each restart of the
    server.
    """
    for checkout_id, index in zip(ids, table.free_indexes(REMOVED_POOL), strict=False):
        grant = SeatGrant(
            id=REMOVED_PREFIX + checkout_id,
            version="0",
            count=1,
            holder_json="{}",
            ttl_s=1.0,
            granted_at=wall_s,
            borrowed_until=wall_s + TOMBSTONE_TTL_S,
        )
        yield SeatRecord(
            feature=REMOVED_POOL, index=index, version=version, seq=table.seq, grant=grant
        )


def iter_unlicensed_leases(
    table: SeatTable, config: NodeConfig, ids: Iterable[str], *, wall_s: float, grace_s: float
) -> Iterator[str]:
    """Yield the ``ids`` of the leases that must end because their license line has ended.

    A lease must end ``grace_s`` seconds after its line. It may stay, though, if the feature's other
    lines cover its version and have enough seats for all holders. Loans are never yielded.

    For example, 4 leases hold seats of a line that has ended, and another line has 3 seats. One
    lease is yielded, and the other three stay.
    """
    since_s = wall_s - grace_s
    freed: dict[str, int] = {}
    for checkout_id in dict.fromkeys(ids):
        seat = table.first_seat(checkout_id)
        if seat is None or require_grant(seat).borrowed_until:
            continue
        grant = require_grant(seat)
        feature = get_feature(seat)
        lines = config.lines.get(feature, ())
        last_s = max([line.until_s for line in lines], default=NEVER)
        if min(grant.license_expires_at, last_s) > since_s:
            continue
        left = [line for line in lines if line.from_s <= wall_s and line.until_s > since_s]
        seats = count_seats(all_spans(left))
        has_room = table.seats_in_use(feature) - freed.setdefault(feature, 0) <= seats
        if not (has_room and any(covers_version(line, grant.version) for line in left)):
            freed[feature] += 0 if is_group_member(seat) else grant.count
            yield checkout_id
