"""The body of the reply that grants a checkout."""

from __future__ import annotations

from palserver.licensing.rules.borrowing import borrow_limit_s, loan_shared_by
from palserver.licensing.term_state import TermState
from palserver.licensing.tracking.sharing import feature_of
from palserver.model.license_lines import LicensedLine, last_day
from palserver.model.problems import utc_text
from palserver.model.requests import Checkout
from palserver.model.seats import SeatRecord, grant_of

RENEWALS_PER_TTL = 3
"""A client should renew often enough that three tries fit into one ttl."""


def grant_body(
    state: TermState,
    request: Checkout,
    seat: SeatRecord,
    line: LicensedLine | None,
    *,
    waited_s: float,
    now: float,
) -> dict[str, object]:
    """Return the body of the reply that grants a checkout.

    The body describes the lease. It also says for how long this client could borrow the feature,
    and after how many idle seconds the program must return its seat.
    """
    body = _lease_body(seat, line, waited_s)
    wall_s = state.config.wall_epoch_s + now
    body["borrow_limit_s"] = borrow_limit_s(request, state.config, state.rules, wall_s)
    if request.for_s:
        body["shared_by"] = loan_shared_by(request, line, state.config)
    if request.replaces and not state.table.holding(request.replaces):
        body["replaced"] = request.replaces
    if state.rules and not request.for_s and (idle_s := state.rules.idle_s(request.feature)):
        body["idle_s"] = idle_s
    return body


def _lease_body(seat: SeatRecord, line: LicensedLine | None, waited_s: float) -> dict[str, object]:
    """Return the part of a grant's reply that describes the lease: its id, seats, ttl and dates."""
    grant = grant_of(seat)
    more = {"borrowed_until": utc_text(grant.borrowed_until)} if grant.borrowed_until else {}
    if line is not None and line.shows_terms:
        more |= {"license_expires": last_day(line.until_s), "vendor_string": line.vendor_string}
    return more | {
        "id": grant.id,
        "feature": feature_of(seat),
        "version": grant.version,
        "count": grant.count,
        "seq": seat.seq,
        "ttl_s": grant.ttl_s,
        "renew_s": grant.ttl_s / RENEWALS_PER_TTL,
        "granted_at": utc_text(grant.granted_at),
        "nonce": grant.nonce,
        "waited_s": waited_s,
    }
