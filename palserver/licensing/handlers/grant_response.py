"""Build the response body for a granted checkout."""

from __future__ import annotations

from palserver.licensing.rules.borrowing import borrow_limit_s, borrow_sharing_fields
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.sharing import get_feature
from palserver.model.license_lines import PoolLicenseLine, format_expiry_date
from palserver.model.problems import format_utc
from palserver.model.requests import Checkout
from palserver.model.seats import SeatRecord, require_grant

RENEWALS_PER_TTL = 3
"""How many renewal attempts a client should be able to make within one TTL."""


def build_grant_body(
    state: MasterTermState,
    request: Checkout,
    seat: SeatRecord,
    line: PoolLicenseLine | None,
    *,
    suite: str,
    waited_s: float,
    now: float,
) -> dict[str, object]:
    """Build the response body for a granted checkout.

    Besides the lease itself, it reports the policies that the client needs to know: how long it may
    borrow the feature, who may share a borrowed seat, and the idle timeout. ``suite`` is the suite
    in which the checkout also holds seats, or "" if there is none.
    """
    body = _build_lease_fields(seat, line, waited_s)
    wall_s = state.config.wall_epoch_s + now
    body["borrow_limit_s"] = borrow_limit_s(request, state.config, state.rules, wall_s)
    is_borrow = bool(request.for_s)
    if is_borrow:
        body["shared_by"] = borrow_sharing_fields(request, line, state.config)
    if request.replaces and not state.table.first_seat(request.replaces):
        body["replaced"] = request.replaces  # Confirm that the old checkout is gone.
    if (
        state.rules
        and not is_borrow
        and (idle_s := state.rules.idle_timeout_s(request.feature, suite))
    ):
        body["idle_s"] = idle_s
    return body


def _build_lease_fields(
    seat: SeatRecord, line: PoolLicenseLine | None, waited_s: float
) -> dict[str, object]:
    """Return the JSON fields that describe a granted lease to the client."""
    grant = require_grant(seat)
    optional = {"borrowed_until": format_utc(grant.borrowed_until)} if grant.borrowed_until else {}
    if line is not None and line.shows_terms:
        optional |= {
            "license_expires": format_expiry_date(line.until_s),
            "vendor_string": line.vendor_string,
        }
    return optional | {
        "id": grant.id,
        "feature": get_feature(seat),
        "version": grant.version,
        "count": grant.count,
        "seq": seat.seq,
        "ttl_s": grant.ttl_s,
        "renew_s": grant.ttl_s / RENEWALS_PER_TTL,
        "granted_at": format_utc(grant.granted_at),
        "nonce": grant.nonce,
        "waited_s": waited_s,
    }
