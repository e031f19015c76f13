"""Keep track of which waits the usage history counts as a shortage of seats.

A client that accepts several editions has an entry in each of their queues, all with one nonce. Its
wait counts once, under the last edition that is full, because a seat of that one would be enough.
A wait behind MAX does not count. The cause can change, so each poll decides again.

The result is stored in the entries' records, so that a failover invents no shortage.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.queue import (
    QUEUED_PREFIX,
    QueueEntry,
    WaitMark,
    build_queue_record,
)
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model.requests import Checkout
from palserver.model.seats import SeatRecord, require_grant

OTHER_EDITION = "OTHER EDITION"
"""The reason logged when a client leaves a queue because it has a seat of another edition."""

REPORT_INTERVAL_S = 60.0
"""How often a poll tells the history that its user is still waiting, so that this is no pause."""

_SHORTAGE_RANKS = {"seats-taken": 2, "reserved": 1}


def record_poll(
    state: MasterTermState, request: Checkout, entry: QueueEntry, error_type: str, now: float
) -> tuple[list[SeatRecord], list[UsageEvent]]:
    """Record why a queued checkout has no seat; return the records to store and events to count."""
    cause = error_type.rpartition(":")[2]
    events = []
    if cause != entry.cause or now >= entry.reported_at + REPORT_INTERVAL_S:
        event = request_event("TRIED", request, type=error_type)
        event.is_inherited = entry.is_inherited
        events.append(event)
        entry.cause = cause
        entry.reported_at = now
    entries = state.queue.list_editions(request) or [entry]
    last_full = max(reversed(entries), key=lambda other: _SHORTAGE_RANKS.get(other.cause, 0))
    shortages = [last_full] if last_full.cause in _SHORTAGE_RANKS else []
    others = [other for other in entries if other not in shortages]
    return [*_set_marks(state, shortages, "shortage"), *_set_marks(state, others, "")], events


def record_grant(state: MasterTermState, request: Checkout) -> list[SeatRecord]:
    """Record that a client's entries for other editions are no longer needed.

    They stay queued until the client cancels them, because it may not receive this grant.
    """
    return _set_marks(state, state.queue.list_editions(request), "served")


def describe_exit(entry: QueueEntry, reason: str) -> UsageEvent:
    """Build the event for a client that has canceled its queue entry, or stopped polling."""
    reason = OTHER_EDITION if entry.mark == "served" else reason
    event = request_event("DEQUEUED", entry.request, reason=reason)
    return replace(event, is_shortage=entry.mark == "shortage", is_inherited=entry.is_inherited)


def _set_marks(
    state: MasterTermState, entries: Iterable[QueueEntry], mark: WaitMark
) -> list[SeatRecord]:
    """Mark queue entries, and return the stored records that this changes."""
    records = []
    for entry in entries:
        if entry.mark == mark:
            continue
        entry.mark = mark
        if stored := state.table.first_seat(QUEUED_PREFIX + entry.request.id):
            grant = require_grant(stored)
            version = state.write_log.next_version
            records.append(
                build_queue_record(
                    entry, version, seq=stored.seq, ttl_s=grant.ttl_s, joined_at=grant.granted_at
                )
            )
    return records
