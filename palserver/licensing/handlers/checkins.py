"""Handle requests to check in seats or cancel queued checkouts."""

from __future__ import annotations

from dataclasses import replace

from palserver.licensing.decision import BUSY_RESPONSE, MAX_PENDING_RECORDS, RequestDecision
from palserver.licensing.handlers.shortages import describe_exit
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.sharing import SUITE_PREFIX
from palserver.model.problems import ApiResponse
from palserver.model.requests import Return
from palserver.model.seats import CheckoutTombstone


def handle_checkin(state: MasterTermState, request: Return, now: float) -> RequestDecision:
    """Release the checkouts that a client checks in, and store a tombstone for each ID.

    Unknown IDs get a tombstone too, because a check-in can overtake its checkout on the network.
    The late checkout would otherwise be granted seats that nobody uses.
    """
    version = state.write_log.next_version
    results: dict[str, bool] = {}
    required_write = 0
    ids = tuple(dict.fromkeys(request.ids))
    accepted_ids = _limit_to_write_capacity(state, ids)
    records, events = state.release(accepted_ids, now)
    if request.idle:
        # Set the reason afterward, because passing one to `release` would disable LINGER.
        idle_ids = request.idle | {SUITE_PREFIX + checkout_id for checkout_id in request.idle}
        events = [
            replace(event, reason="IDLE") if event.checkout.id in idle_ids else event
            for event in events
        ]
    for checkout_id in accepted_ids:
        seat = state.table.first_seat(checkout_id)
        tombstone = state.table.get_tombstone(checkout_id)
        results[checkout_id] = seat is not None
        if entry := state.queue.find_entry(checkout_id):
            queue_records, _ = state.leave_queue(checkout_id)
            records += queue_records
            events.append(describe_exit(entry, "GIVEN UP"))
        if tombstone is not None:
            required_write = max(required_write, state.get_write_number(tombstone))
            continue
        records.append(CheckoutTombstone(id=checkout_id, version=version))
    if len(results) < len(ids):
        response = replace(BUSY_RESPONSE, body={**BUSY_RESPONSE.body, "may_have_acted": True})
    elif request.single:
        response = ApiResponse(status=200, body={"returned": results[ids[0]]})
    else:
        response = ApiResponse(status=200, body={"results": results})
    return state.build_decision(response, records, events, required_write)


def _limit_to_write_capacity(state: MasterTermState, ids: tuple[str, ...]) -> tuple[str, ...]:
    """Return the leading checkout ``ids`` that can be released without overloading the store.

    Each released seat adds a record to the write backlog. Once the backlog is full, stop at the
    next multi-seat checkout; the client must retry the remaining IDs.
    """
    backlog = 0  # Fetched lazily, since single-seat check-ins are always accepted.
    for index, checkout_id in enumerate(ids):
        seat = state.table.first_seat(checkout_id)
        if seat and seat.grant and seat.grant.count > 1:
            backlog = backlog or state.write_log.count_pending_records()
            if backlog >= MAX_PENDING_RECORDS:
                return ids[:index]
            backlog += seat.grant.count
    return ids
