"""`RequestDecision`: the master's reply to a request, and the records that it must store first."""

from __future__ import annotations

from dataclasses import replace
from typing import Protocol

from palserver.licensing.rules.option_rules import describe_requester
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.limits import MAX_SEATS_PER_CHECKOUT
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout
from palserver.model.seats import Record, RecordVersion

MAX_PENDING_RECORDS = MAX_SEATS_PER_CHECKOUT // 2
"""How many records may wait to be stored before the master puts off requests for many seats.

Above this number, it grants and takes back only checkouts of one seat. Otherwise a few requests for
thousands of seats could occupy the master for seconds, and the other servers would think that it
had failed.
"""

BUSY_RESPONSE = problem_response(
    "overloaded", "Thousands of seats wait to be stored.", retry_after_s=0.05
)


class SeatWriteLog(Protocol):
    """Tells the licensing rules which of the master's decisions are not stored yet.

    The master stores the records of each decision in one write to the seat table, and numbers these
    writes within its term.

    Attributes:
        next_version: The term and the number of the next write. The records of the next decision
            are stamped with it.
    """

    term: int
    next_version: RecordVersion

    def count_pending_records(self) -> int:
        """Count the records that are decided and not stored yet."""


@fast_dataclass
class RequestDecision:
    """The reply to a request, and what must be stored before it is sent.

    Attributes:
        reply: What to answer.
        needs_op: The serial number of the write to the seat table that must be stored before the
            reply is sent; 0 for none. If a grant were sent before it is stored and the master then
            failed, the next master would grant the same seats to somebody else.
        records: The new records of the seat table, which are stored in one write.
        usage: The events to log when the reply is sent.
    """

    response: ApiResponse
    required_write: int = 0
    records: tuple[Record, ...] = ()
    usage_events: tuple[UsageEvent, ...] = ()


def deny(request: Checkout, error: ApiResponse) -> RequestDecision:
    """Return the decision that answers a checkout with ``refused``, and logs that as a denial."""
    body = {**error.body, "detail": f"{error.body['detail']} {describe_requester(request)}"}
    error = replace(error, body=body)
    reason = str(body["title"])
    kind = body["type"]
    code = body["code"]
    event = request_event("DENIED", request, reason=reason, type=kind, code=code)
    return RequestDecision(response=error, usage_events=(event,))
