"""Decide on a checkout: grant it, repeat its grant, put it into the queue, or deny it.

A checkout that names another one in ``replaces`` turns a lease into a loan, or a loan into a lease.
One decision then ends the old checkout and grants the new one, so the seat is never free.
"""

from __future__ import annotations

from collections.abc import Mapping

from palserver.licensing.allocation.allocator import Allocation, Allocator
from palserver.licensing.allocation.eligibility import eligible_seats
from palserver.licensing.decision import BACKLOG_LIMIT, BUSY, Decision, deny
from palserver.licensing.handlers.grant_response import grant_body
from palserver.licensing.term_state import LICENSE_ENDED, TermState
from palserver.licensing.tracking.queue import QUEUED_PREFIX, place_record
from palserver.licensing.tracking.removal import REMOVED_PREFIX
from palserver.licensing.tracking.sharing import feature_of
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model import timing
from palserver.model.license_lines import Span
from palserver.model.problems import Outcome, problem
from palserver.model.requests import Checkout
from palserver.model.seats import DeadId, Record, SeatRecord, grant_of

NOW_BORROWED = "NOW BORROWED"
NOW_A_LEASE = "NOW A LEASE"


class Checkouts:
    """Grants, queues or denies the checkouts that reach the master during one term."""

    def __init__(self, state: TermState) -> None:
        self._state = state

    def decide(self, request: Checkout, waited_s: float, now: float) -> Decision:
        """Decide on a checkout, depending on what is known of its id.

        An id that was returned or removed is refused. An id that holds seats gets the same grant
        again. Any other checkout is granted, queued or denied.
        """
        state = self._state
        # A checkout can arrive after its own return. If it were granted, its seats would stay taken
        # for a ttl by a client that no longer wants them.
        dead = state.table.holding(REMOVED_PREFIX + request.id) or state.table.dead(request.id)
        if dead is not None:
            how = (
                "returned or given up; use a new id"
                if isinstance(dead, DeadId)
                else "removed by the administrator"
            )
            reply = problem("id-returned", f"This checkout was {how}.")
            return Decision(reply=reply, needs_op=state.op_of(dead))
        held = state.table.holding(request.id)
        if held is not None:
            return self._repeat(request, held, waited_s, now)
        return self._decide_new(request, waited_s, now)

    def _decide_new(self, request: Checkout, waited_s: float, now: float) -> Decision:
        """Grant, queue or deny a checkout whose id holds no seats."""
        state = self._state
        plan = self._plan(request, now)
        if isinstance(plan, Decision):
            is_denied = request.queue and any(each.word == "DENIED" for each in plan.usage)
            # A denied client does not come back to give up its place, which would hold up those
            # behind it.
            left, dequeued = state.leave_queue(request.id) if is_denied else ((), ())
            return state.decision(plan.reply, left, (*dequeued, *plan.usage)) if left else plan
        allocations, replaced = plan
        left, dequeued = state.leave_queue(request.id)
        ttl_s = max(state.config.ttl_s, 0.0 if request.for_s else state.grown_ttl_s)
        if request.ttl_s is not None:
            ttl_s = timing.lease_ttl_s(request.ttl_s, ttl_s=ttl_s, failover_s=state.failover_s)
        lent_until = 0.0
        if former := state.table.holding(replaced):
            # A client that misses the answer goes on for the ttl of the replaced checkout, so the
            # new checkout must keep the seats at least as long.
            ttl_s = max(ttl_s, min(grant_of(former).ttl_s, request.ttl_s or timing.NEVER))
            lent_until = grant_of(former).borrowed_until
        records, usage, line = state.planner(now).granted(
            allocations, ttl_s, notes_end=state.has_cutoff, lent_until=lent_until
        )
        state.extend(grant_of(records[0]), now)
        body = grant_body(state, request, records[0], line, waited_s=waited_s, now=now)
        if replaced:
            reason = NOW_BORROWED if request.for_s else NOW_A_LEASE
            freed, ended = state.release((replaced,), now, reason=reason, is_replaced=True)
            # A seat that passes to the new checkout must not get a second record that frees it.
            kept = {(seat.feature, seat.index) for seat in records}
            seats = [each for each in freed if isinstance(each, SeatRecord)]
            records += [seat for seat in seats if (seat.feature, seat.index) not in kept]
            usage = [*ended, *usage]
            body["replaced"] = replaced
        dead = self._bar_replaced(request) if "replaced" in body else ()
        reply = Outcome(status=201, body=body)
        return state.decision(reply, (*records, *left, *dead), (*dequeued, *usage))

    def _bar_replaced(self, request: Checkout) -> tuple[DeadId, ...]:
        """Return a record that marks a loan's id as returned, when a lease takes over its seats.

        ``request`` asks for the lease, and ``request.replaces`` is the loan's id. The record makes
        the server refuse a delayed copy of the request that began the loan. Such a copy would
        otherwise borrow a seat again (B9).

        The result is empty if ``request`` itself asks for a loan.
        """
        if request.for_s:
            return ()
        return (DeadId(id=request.replaces, version=self._state.write_log.next_version),)

    def _plan(self, request: Checkout, now: float) -> tuple[list[Allocation], str] | Decision:
        """Choose the seats for a new checkout, or return the decision that denies or queues it.

        On success the result is a pair. Its first part lists the chosen seats, with one
        `Allocation` for the feature and one for its suite, if it has one. Its second part is the id
        of the lease or loan whose seats the new checkout takes over, or "" if there is none.
        """
        state = self._state
        wall_s = state.config.wall_epoch_s + now
        eligible = self._eligible_seats(request, wall_s)
        if isinstance(eligible, Outcome):
            return deny(request, eligible)
        if request.count > 1 and state.write_log.unconfirmed_records() >= BACKLOG_LIMIT:
            return Decision(reply=BUSY)
        queued = state.queue.find(request.id)
        if queued is not None and not _is_same(
            request, queued.feature, queued.version, queued.count, queued.holder
        ):
            return _refuse_other_request("queued")
        allocator = Allocator(
            config=state.config,
            rules=state.rules,
            table=state.table,
            counts=state.count_seats(),
            queue=state.queue,
            groups=state.groups,
            wall_s=wall_s,
        )
        conversion = allocator.plan_conversion(request, eligible) if request.replaces else None
        plan = conversion or allocator.plan(request, eligible)
        if isinstance(plan, Outcome):
            return self._refuse(request, plan, now)
        return plan, request.replaces if conversion else ""

    def _eligible_seats(self, request: Checkout, wall_s: float) -> dict[str, list[Span]] | Outcome:
        return eligible_seats(request, self._state.config, self._state.rules, wall_s)

    def _refuse(self, request: Checkout, refused: Outcome, now: float) -> Decision:
        """Decide what follows when a checkout gets no seats now: a place in the queue, or a denial.

        It is queued if the client has asked for that, and if it could be granted once other
        programs return seats.
        """
        # A busy server has denied nothing: the client asks again.
        if refused.status == BUSY.status:
            return Decision(reply=refused)
        may_wait = request.queue and "retry_after_s" in refused.body
        return self._enqueue(request, refused, now) if may_wait else deny(request, refused)

    def _repeat(self, request: Checkout, held: SeatRecord, waited_s: float, now: float) -> Decision:
        """Answer a repeated checkout with the seats that its id already holds, and renew them (G3).

        A client sends a checkout again if the first answer was lost. ``held`` is the record of the
        first grant. The reply is not sent before that record is stored.
        """
        state = self._state
        grant = grant_of(held)
        is_same = _is_same(request, feature_of(held), grant.version, grant.count, grant.holder)
        if not is_same or bool(request.for_s) != bool(grant.borrowed_until):
            return _refuse_other_request("held")
        if ended := state.outlived((request.id,), now):
            released = state.release(ended, now, reason=LICENSE_ENDED)
            return state.decision(refuse_expired(request.feature), *released)
        # The client counts the ttl from the repeated request. The server must do the same, or it
        # would free seats that are still in use.
        state.extend(grant, now)
        line = state.planner(now).line_of(held)
        body = grant_body(state, request, held, line, waited_s=waited_s, now=now)
        records: list[Record] = []
        usage: list[UsageEvent] = []
        loan = state.table.holding(request.replaces)
        if loan and not request.for_s and grant_of(loan).borrowed_until:
            # The loan got seats of its own, since the lease shares its seats with others.
            records, usage = state.release((request.replaces,), now, reason=NOW_A_LEASE)
            body["replaced"] = request.replaces
        if "replaced" in body:
            records += self._bar_replaced(request)
        return state.decision(Outcome(status=200, body=body), records, usage, state.op_of(held))

    def _enqueue(self, request: Checkout, shortage: Outcome, now: float) -> Decision:
        """Put a checkout into its feature's queue, or renew its place if it is already there.

        A new place is stored before the reply is sent, so the next master knows it. If the queue is
        full, the checkout is denied with ``shortage``, the refusal that says why it got no seats.
        """
        state = self._state
        place = state.table.holding(QUEUED_PREFIX + request.id)
        new: tuple[SeatRecord, ...] = ()
        if place is None:
            entry = state.queue.join(request)
            if entry is None:
                return deny(request, shortage)
            place = place_record(
                entry,
                state.write_log.next_version,
                seq=state.table.seq + 1,
                # Three polls and a failover may pass in silence; `extend` adds the clock margin.
                ttl_s=(3 * state.poll_s + state.failover_s) / (1 + timing.CLOCK_MARGIN),
                joined_at=state.config.wall_epoch_s + now,
            )
            new = (place,)
        state.extend(grant_of(place), now)
        position = state.queue.position(request)
        cause = shortage.body["type"]
        body = {
            "id": request.id,
            "position": position,
            "of": state.queue.length(request.feature),
            "poll_s": state.poll_s,
        }
        return Decision(
            reply=Outcome(status=202, body=body),
            needs_op=state.op_of(place),
            records=new,
            usage=(request_event("QUEUED", request, position=position, type=cause),) if new else (),
        )


def refuse_expired(feature: str) -> Outcome:
    """Return the reply for a feature whose license has ended."""
    return problem("expired", f"The license of {feature!r} has expired.", feature=feature)


def _is_same(
    request: Checkout, feature: str, version: str, count: int, holder: Mapping[str, object]
) -> bool:
    """Whether ``request`` has this feature, version, count and holder."""
    known = feature, version, count, holder
    return (request.feature, request.version, request.count, request.holder) == known


def _refuse_other_request(how: str) -> Decision:
    return Decision(reply=problem("other-request", f"Another checkout is {how} under this id."))
