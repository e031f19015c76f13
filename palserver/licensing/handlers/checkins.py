"""Decide on a client's request to return seats, or to give up places in a queue."""

from __future__ import annotations

from dataclasses import replace

from palserver.licensing.decision import BUSY_RESPONSE, MAX_PENDING_RECORDS, RequestDecision
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.sharing import SUITE_PREFIX
from palserver.model.problems import ApiResponse
from palserver.model.requests import Return
from palserver.model.seats import CheckoutTombstone


def handle_checkin(state: MasterTermState, request: Return, now: float) -> RequestDecision:
    """Free the seats of the checkouts that a client returns, and record each id as returned.

    An unknown id is recorded too, because a return can overtake its checkout on the network.
    Without the record, the late checkout would get seats that no program uses.
    """
    version = state.write_log.next_version
    results: dict[str, bool] = {}
    needs_op = 0
    ids = tuple(dict.fromkeys(request.ids))
    returnable = _limit_to_write_capacity(state, ids)
    records, usage = state.release(returnable, now)
    if request.idle:
        # IDLE is set afterwards: `release` lets no seat linger if it is given a reason.
        idle = request.idle | {SUITE_PREFIX + each for each in request.idle}
        usage = [replace(e, reason="IDLE") if e.checkout.id in idle else e for e in usage]
    for checkout_id in returnable:
        seat = state.table.first_seat(checkout_id)
        dead = state.table.get_tombstone(checkout_id)
        results[checkout_id] = seat is not None
        freed, left = state.leave_queue(checkout_id, "GIVEN UP")
        records += freed
        usage += left
        if dead is not None:
            needs_op = max(needs_op, state.get_write_number(dead))
            continue
        records.append(CheckoutTombstone(id=checkout_id, version=version))
    if len(results) < len(ids):
        reply = replace(BUSY_RESPONSE, body={**BUSY_RESPONSE.body, "may_have_acted": True})
    elif request.single:
        reply = ApiResponse(status=200, body={"returned": results[ids[0]]})
    else:
        reply = ApiResponse(status=200, body={"results": results})
    return state.build_decision(reply, records, usage, needs_op)


def _limit_to_write_capacity(state: MasterTermState, ids: tuple[str, ...]) -> tuple[str, ...]:
    """Return the first checkout ``ids`` of a return, as many as the master can handle now.

    Usually that is all of them. But each freed seat is one more record to store, and the master may
    be behind with storing. Once `MAX_PENDING_RECORDS` records are waiting, the result stops before the
    next checkout that has more than one seat. The client must send the remaining ids again.
    """
    backlog = 0
    for index, checkout_id in enumerate(ids):
        seat = state.table.first_seat(checkout_id)
        if seat and seat.grant and seat.grant.count > 1:
            backlog = backlog or state.write_log.count_pending_records()
            if backlog >= MAX_PENDING_RECORDS:
                return ids[:index]
            backlog += seat.grant.count
    return ids
