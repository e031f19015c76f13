"""Decide on a checkout: grant it, repeat its grant, put it into the queue, or deny it.

A checkout that names another one in ``replaces`` turns a lease into a loan, or a loan into a lease.
One decision then ends the old checkout and grants the new one, so the seat is never free.
"""

from __future__ import annotations

from collections.abc import Mapping

from palserver.licensing.allocation.allocator import SeatAllocation, SeatAllocator
from palserver.licensing.allocation.eligibility import find_eligible_seats
from palserver.licensing.decision import BUSY_RESPONSE, MAX_PENDING_RECORDS, RequestDecision, deny
from palserver.licensing.handlers.grant_response import build_grant_body
from palserver.licensing.term_state import LICENSE_ENDED, MasterTermState
from palserver.licensing.tracking.queue import QUEUED_PREFIX, build_queue_record
from palserver.licensing.tracking.removal import REMOVED_PREFIX
from palserver.licensing.tracking.sharing import get_feature
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model import timing
from palserver.model.license_lines import SeatSpan
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout
from palserver.model.seats import CheckoutTombstone, Record, SeatRecord, require_grant

NOW_BORROWED = "NOW BORROWED"
NOW_A_LEASE = "NOW A LEASE"


class CheckoutHandler:
    """Grants, queues or denies the checkouts that reach the master during one term."""

    def __init__(self, state: MasterTermState) -> None:
        self._state = state

    def handle(self, request: Checkout, waited_s: float, now: float) -> RequestDecision:
        """Decide on a checkout, depending on what is known of its id.

        An id that was returned or removed is refused. An id that holds seats gets the same grant
        again. Any other checkout is granted, queued or denied.
        """
        state = self._state
        # A checkout can arrive after its own return. If it were granted, its seats would stay taken
        # for a ttl by a client that no longer wants them.
        dead = state.table.first_seat(REMOVED_PREFIX + request.id) or state.table.get_tombstone(
            request.id
        )
        if dead is not None:
            how = (
                "returned or given up; use a new id"
                if isinstance(dead, CheckoutTombstone)
                else "removed by the administrator"
            )
            reply = problem_response("id-returned", f"This checkout was {how}.")
            return RequestDecision(response=reply, required_write=state.get_write_number(dead))
        held = state.table.first_seat(request.id)
        if held is not None:
            return self._handle_retry(request, held, waited_s, now)
        return self._handle_new(request, waited_s, now)

    def _handle_new(self, request: Checkout, waited_s: float, now: float) -> RequestDecision:
        """Grant, queue or deny a checkout whose id holds no seats."""
        state = self._state
        plan = self._plan(request, now)
        if isinstance(plan, RequestDecision):
            is_denied = request.queue and any(each.kind == "DENIED" for each in plan.usage_events)
            # A denied client does not come back to give up its place, which would hold up those
            # behind it.
            left, dequeued = state.leave_queue(request.id) if is_denied else ((), ())
            return (
                state.build_decision(plan.response, left, (*dequeued, *plan.usage_events))
                if left
                else plan
            )
        allocations, replaced = plan
        left, dequeued = state.leave_queue(request.id)
        ttl_s = max(state.config.ttl_s, 0.0 if request.for_s else state.extended_ttl_s)
        if request.ttl_s is not None:
            ttl_s = timing.clamp_ttl_s(request.ttl_s, ttl_s=ttl_s, failover_s=state.failover_s)
        lent_until = 0.0
        if former := state.table.first_seat(replaced):
            # A client that misses the answer goes on for the ttl of the replaced checkout, so the
            # new checkout must keep the seats at least as long.
            ttl_s = max(ttl_s, min(require_grant(former).ttl_s, request.ttl_s or timing.NEVER))
            lent_until = require_grant(former).borrowed_until
        records, usage, line = state.create_planner(now).plan_grant(
            allocations,
            ttl_s,
            store_license_expiry=state.enforces_license_expiry,
            min_borrowed_until=lent_until,
        )
        state.extend_lease(require_grant(records[0]), now)
        body = build_grant_body(state, request, records[0], line, waited_s=waited_s, now=now)
        if replaced:
            reason = NOW_BORROWED if request.for_s else NOW_A_LEASE
            freed, ended = state.release((replaced,), now, reason=reason, is_replaced=True)
            # A seat that passes to the new checkout must not get a second record that frees it.
            kept = {(seat.feature, seat.index) for seat in records}
            seats = [each for each in freed if isinstance(each, SeatRecord)]
            records += [seat for seat in seats if (seat.feature, seat.index) not in kept]
            usage = [*ended, *usage]
            body["replaced"] = replaced
        dead = self._retire_borrow_id(request) if "replaced" in body else ()
        reply = ApiResponse(status=201, body=body)
        return state.build_decision(reply, (*records, *left, *dead), (*dequeued, *usage))

    def _retire_borrow_id(self, request: Checkout) -> tuple[CheckoutTombstone, ...]:
        """Return a record that marks a loan's id as returned, when a lease takes over its seats.

        ``request`` asks for the lease, and ``request.replaces`` is the loan's id. The record makes
        the server refuse a delayed copy of the request that began the loan. Such a copy would
        otherwise borrow a seat again (B9).

        The result is empty if ``request`` itself asks for a loan.
        """
        if request.for_s:
            return ()
        return (CheckoutTombstone(id=request.replaces, version=self._state.write_log.next_version),)

    def _plan(
        self, request: Checkout, now: float
    ) -> tuple[list[SeatAllocation], str] | RequestDecision:
        """Choose the seats for a new checkout, or return the decision that denies or queues it.

        On success the result is a pair. Its first part lists the chosen seats, with one
        `SeatAllocation` for the feature and one for its suite, if it has one. Its second part is the id
        of the lease or loan whose seats the new checkout takes over, or "" if there is none.
        """
        state = self._state
        wall_s = state.config.wall_epoch_s + now
        eligible = self._eligible_seats(request, wall_s)
        if isinstance(eligible, ApiResponse):
            return deny(request, eligible)
        if request.count > 1 and state.write_log.count_pending_records() >= MAX_PENDING_RECORDS:
            return RequestDecision(response=BUSY_RESPONSE)
        queued = state.queue.find(request.id)
        if queued is not None and not _matches_request(
            request, queued.feature, queued.version, queued.count, queued.holder
        ):
            return _reject_id_conflict("queued")
        allocator = SeatAllocator(
            config=state.config,
            rules=state.rules,
            table=state.table,
            counts=state.get_seat_counts(),
            queue=state.queue,
            groups=state.groups,
            wall_s=wall_s,
        )
        conversion = allocator.plan_conversion(request, eligible) if request.replaces else None
        plan = conversion or allocator.plan(request, eligible)
        if isinstance(plan, ApiResponse):
            return self._queue_or_deny(request, plan, now)
        return plan, request.replaces if conversion else ""

    def _eligible_seats(
        self, request: Checkout, wall_s: float
    ) -> dict[str, list[SeatSpan]] | ApiResponse:
        return find_eligible_seats(request, self._state.config, self._state.rules, wall_s)

    def _queue_or_deny(
        self, request: Checkout, refused: ApiResponse, now: float
    ) -> RequestDecision:
        """Decide what follows when a checkout gets no seats now: a place in the queue, or a denial.

        It is queued if the client has asked for that, and if it could be granted once other
        programs return seats.
        """
        # A busy server has denied nothing: the client asks again.
        if refused.status == BUSY_RESPONSE.status:
            return RequestDecision(response=refused)
        may_wait = request.queue and "retry_after_s" in refused.body
        return self._enqueue(request, refused, now) if may_wait else deny(request, refused)

    def _handle_retry(
        self, request: Checkout, held: SeatRecord, waited_s: float, now: float
    ) -> RequestDecision:
        """Answer a repeated checkout with the seats that its id already holds, and renew them (G3).

        A client sends a checkout again if the first answer was lost. ``held`` is the record of the
        first grant. The reply is not sent before that record is stored.
        """
        state = self._state
        grant = require_grant(held)
        is_same = _matches_request(
            request, get_feature(held), grant.version, grant.count, grant.holder
        )
        if not is_same or bool(request.for_s) != bool(grant.borrowed_until):
            return _reject_id_conflict("held")
        if ended := state.find_unlicensed_leases((request.id,), now):
            released = state.release(ended, now, reason=LICENSE_ENDED)
            return state.build_decision(license_expired_error(request.feature), *released)
        # The client counts the ttl from the repeated request. The server must do the same, or it
        # would free seats that are still in use.
        state.extend_lease(grant, now)
        line = state.create_planner(now).find_license_line(held)
        body = build_grant_body(state, request, held, line, waited_s=waited_s, now=now)
        records: list[Record] = []
        usage: list[UsageEvent] = []
        loan = state.table.first_seat(request.replaces)
        if loan and not request.for_s and require_grant(loan).borrowed_until:
            # The loan got seats of its own, since the lease shares its seats with others.
            records, usage = state.release((request.replaces,), now, reason=NOW_A_LEASE)
            body["replaced"] = request.replaces
        if "replaced" in body:
            records += self._retire_borrow_id(request)
        return state.build_decision(
            ApiResponse(status=200, body=body), records, usage, state.get_write_number(held)
        )

    def _enqueue(self, request: Checkout, shortage: ApiResponse, now: float) -> RequestDecision:
        """Put a checkout into its feature's queue, or renew its place if it is already there.

        A new place is stored before the reply is sent, so the next master knows it. If the queue is
        full, the checkout is denied with ``shortage``, the refusal that says why it got no seats.
        """
        state = self._state
        place = state.table.first_seat(QUEUED_PREFIX + request.id)
        new: tuple[SeatRecord, ...] = ()
        if place is None:
            entry = state.queue.enqueue(request)
            if entry is None:
                return deny(request, shortage)
            place = build_queue_record(
                entry,
                state.write_log.next_version,
                seq=state.table.seq + 1,
                # Three polls and a failover may pass in silence; `extend` adds the clock margin.
                ttl_s=(3 * state.queue_poll_s + state.failover_s) / (1 + timing.CLOCK_DRIFT_MARGIN),
                joined_at=state.config.wall_epoch_s + now,
            )
            new = (place,)
        state.extend_lease(require_grant(place), now)
        position = state.queue.position(request)
        cause = shortage.body["type"]
        body = {
            "id": request.id,
            "position": position,
            "of": state.queue.length(request.feature),
            "poll_s": state.queue_poll_s,
        }
        return RequestDecision(
            response=ApiResponse(status=202, body=body),
            required_write=state.get_write_number(place),
            records=new,
            usage_events=(request_event("QUEUED", request, position=position, type=cause),)
            if new
            else (),
        )


def license_expired_error(feature: str) -> ApiResponse:
    """Return the reply for a feature whose license has ended."""
    return problem_response("expired", f"The license of {feature!r} has expired.", feature=feature)


def _matches_request(
    request: Checkout, feature: str, version: str, count: int, holder: Mapping[str, object]
) -> bool:
    """Whether ``request`` has this feature, version, count and holder."""
    known = feature, version, count, holder
    return (request.feature, request.version, request.count, request.holder) == known


def _reject_id_conflict(how: str) -> RequestDecision:
    return RequestDecision(
        response=problem_response("other-request", f"Another checkout is {how} under this id.")
    )
