"""Decide on a request that renews leases.

A renewal usually stores nothing: it only changes the end of the lease in the master's memory. So
etcd cannot refuse a renewal by a deposed master, as it refuses the write of a checkout. The caller
must therefore check that this server is still master.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from palserver.licensing.decision import MAX_PENDING_RECORDS, RequestDecision
from palserver.licensing.handlers.ttl_extension import build_ttl_extensions
from palserver.licensing.term_state import LICENSE_ENDED, MasterTermState
from palserver.licensing.tracking.removal import REMOVED_PREFIX
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Renew
from palserver.model.seats import SeatRecord, require_grant

_LEASE_UNKNOWN = {
    name: value for name, value in problem_response("lease-unknown").body.items() if name != "title"
}
_LEASE_REMOVED = {**_LEASE_UNKNOWN, "removed": True}


def handle_renewal(
    state: MasterTermState, request: Renew, waited_s: float, now: float
) -> RequestDecision:
    """Extend each lease that is held, and tell the client which ids are unknown."""
    results: dict[str, object] = {}
    needs_op = 0
    ended = state.find_unlicensed_leases(request.ids, now)
    # An ended lease may pass its shared seats to another lease of this request. With a longer ttl
    # that lease would get two different records in one write, so its ttl grows at the next renewal.
    longer = {} if ended else _plan_ttl_increases(state, request.ids)
    for checkout_id in request.ids:
        seat = state.table.first_seat(checkout_id)
        if seat is None or require_grant(seat).borrowed_until or checkout_id in ended:
            is_removed = state.table.first_seat(REMOVED_PREFIX + checkout_id) is not None
            results[checkout_id] = _LEASE_REMOVED if is_removed else _LEASE_UNKNOWN
            continue
        grant = require_grant(longer[checkout_id][0] if checkout_id in longer else seat)
        state.extend_lease(grant, now)
        # Confirm no seat whose grant is not stored yet: the next master might not know it.
        needs_op = max(needs_op, state.get_write_number(seat))
        results[checkout_id] = {"ttl_s": grant.ttl_s}
    body = {"results": results, "waited_s": waited_s}
    records, usage = state.release(ended, now, reason=LICENSE_ENDED)
    records += chain.from_iterable(longer.values())
    return state.build_decision(ApiResponse(status=200, body=body), records, usage, needs_op)


def _plan_ttl_increases(
    state: MasterTermState, ids: Iterable[str]
) -> Mapping[str, Sequence[SeatRecord]]:
    """Return new records, by checkout id, for the leases that now get a longer ttl.

    The result is empty unless the master has raised the ttl because of the number of clients.
    """
    if not state.extended_ttl_s or state.write_log.count_pending_records() >= MAX_PENDING_RECORDS:
        return {}
    version = state.write_log.next_version
    usual_s = state.config.ttl_s
    return build_ttl_extensions(
        state.table, ids, version, default_ttl_s=usual_s, extended_ttl_s=state.extended_ttl_s
    )
