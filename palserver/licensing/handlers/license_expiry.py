"""Decide which leases to revoke after their license has expired."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from palserver.licensing.allocation.named_seats import find_full_limits
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import get_feature, is_group_member
from palserver.model.license_lines import (
    SeatSpan,
    all_spans,
    count_named_users,
    count_seats,
    covers_version,
)
from palserver.model.node_config import NodeConfig
from palserver.model.seats import SeatRecord, require_grant
from palserver.model.timing import NEVER

LICENSE_ENDED = "LICENSE ENDED"
"""The reason logged when a lease is revoked because its license has expired."""


def find_unlicensed_leases(
    state: MasterTermState, ids: Iterable[str], now: float
) -> Collection[str]:
    """Return the lease ``ids`` to revoke because their license and its grace period expired.

    Borrowed seats are exempt, as are leases that fit on the feature's remaining license lines. For
    example, if 4 leases use an expired line and another line has 3 seats, only one is revoked. A
    named user who is still licensed always keeps one seat.

    A triad goes by the expiry stored with each lease, because its master may have missed a renewal.
    """
    if not state.enforces_license_expiry:
        return ()
    wall_s = state.config.safe_epoch_s + now
    cutoff = wall_s - state.grace_s
    revoked_ids: dict[str, None] = {}  # A set that keeps the order.
    revoked_seats: dict[str, int] = {}
    for checkout_id in dict.fromkeys(ids):
        seat = state.table.first_seat(checkout_id)
        if seat is None or not _is_past_grace(seat, state.config, cutoff):
            continue
        grant = require_grant(seat)
        feature = get_feature(seat)
        lines = state.config.lines.get(feature, ())
        valid_lines = [line for line in lines if line.from_s <= wall_s and line.until_s > cutoff]
        spans = all_spans(valid_lines)
        revoked = revoked_seats.setdefault(feature, 0)
        has_room = state.table.seats_in_use(feature) - revoked <= count_seats(spans)
        if count_named_users(spans) and (counts := state.get_seat_counts()):
            full = find_full_limits(state.groups, feature, spans, grant.version)
            has_room = all(in_use - revoked <= limit for limit, in_use in full)
            has_room = has_room or _is_own_named_seat(seat, spans, counts)
        if has_room and any(covers_version(line, grant.version) for line in valid_lines):
            continue
        if not is_group_member(seat):  # Members only share another lease's seats.
            revoked_seats[feature] += grant.count
        revoked_ids[checkout_id] = None
    return revoked_ids


def _is_past_grace(seat: SeatRecord, config: NodeConfig, cutoff: float) -> bool:
    """Whether a seat is not borrowed, and its license had expired by the Unix time ``cutoff``."""
    grant = require_grant(seat)
    expiry = grant.license_expires_at
    if len(config.triad) <= 1:
        lines = config.lines.get(get_feature(seat), ())
        expiry = min(expiry, max([line.until_s for line in lines], default=NEVER))
    return expiry <= cutoff and not grant.borrowed_until


def _is_own_named_seat(seat: SeatRecord, spans: list[SeatSpan], counts: HeldSeatCounts) -> bool:
    """Whether the holder is among the named users of ``spans``, and holds no second seat."""
    feature, grant = get_feature(seat), require_grant(seat)
    position = counts.rules.get_quotas(feature, grant.holder_with_metadata).position
    is_licensed = 0 < position <= count_named_users(spans, grant.version)
    return is_licensed and len(counts.named_seats[feature].get(position, ())) <= 1
