"""Decide on checkouts, renewals and returns as the serving master (G2, G3, G6, E3, E4).

Created once the recovery barrier is passed and discarded on step-down. Does not check whether this
node may serve; the caller does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Literal, Protocol

from palserver.licensing.borrowing import below_lowwater, borrowed_until
from palserver.licensing.eligibility import eligible_seats
from palserver.licensing.expiry import LINGER_PREFIX, STEPS_LIMIT, EndTimes
from palserver.licensing.queue import QUEUED_PREFIX, WaitQueue, is_place, place_record
from palserver.licensing.seat_counts import SeatCounts
from palserver.licensing.usage_log import UsageEvent
from palserver.licensing.usage_report import UsageReport
from palserver.model import license_lines, timing
from palserver.model.json_fields import to_json
from palserver.model.limits import IDS_LIMIT, SEATS_LIMIT
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ProblemReply, problem, utc_text
from palserver.model.requests import Checkout, Renew, Request, Return, Usage
from palserver.model.seats import DeadId, Grant, Record, SeatRecord, Table, Version, new_grant
from palserver.model.values import fast_dataclass

if TYPE_CHECKING:
    from palserver.licensing.option_rules import OptionRules

RENEWALS_PER_TTL = 3
"""A client should renew often enough that three tries fit into one ttl."""

EXPIRED_AT_ONCE = 100
"""Leases expired per event: about 5 ms including logging. A heartbeat takes several events."""

BACKLOG_LIMIT = SEATS_LIMIT // 2
"""With this many unreplicated records, only single seats are granted and returned.

Otherwise a few requests could delay a master's heartbeats for seconds.
"""

BUSY = problem("overloaded", "Thousands of seats wait for a second node.", retry_after_s=0.05)


class WriteLog(Protocol):
    """What the service needs to know of the writes in its term."""

    term: int
    next_version: Version

    def unconfirmed_records(self) -> int:
        """Count the records that were decided and are not safe yet."""


@fast_dataclass
class Decision:
    """The result of a request.

    Attributes:
        reply: What to answer.
        needs_op: The operation that must be on two nodes before the reply may leave (E4).
        records: The records to write first, as a new operation.
        usage: What to log when the reply leaves.
    """

    reply: ProblemReply
    needs_op: int = 0
    records: tuple[Record, ...] = ()
    usage: tuple[UsageEvent, ...] = ()


class LicenseService:
    """Serve clients in one term. ``now`` is the master's clock, ``failover`` is E, in seconds.

    The service reads ``table``; the caller writes it, with the versions of ``replication``.
    ``expired`` are features whose licenses a test has declared expired.
    """

    def __init__(
        self,
        config: NodeConfig,
        table: Table,
        replication: WriteLog,
        *,
        failover: float,
        now: float,
        rules: OptionRules | None = None,
        expired: frozenset[str] = frozenset(),
    ) -> None:
        self.config = config
        self._table = table
        self.replication = replication
        self.rules = rules
        self.expired = expired
        self._failover = failover
        self._poll_s = timing.poll_s(config.ttl_s)
        self._ends = EndTimes()
        self._began = now
        # A table of 100,000 leases would delay the first answers if all were scheduled here.
        self._unscheduled = list(table.held())
        self._queue = WaitQueue(self._unscheduled)
        self._counts: SeatCounts | None = None
        self._schedule_some()

    @property
    def next_expiry(self) -> float:
        """When to call `expire` again. No lease expires before this."""
        is_counting = self._counts is not None and not self._counts.is_complete
        return self._began if self._unscheduled or is_counting else self._ends.next_check_at

    def serve(self, request: Request, *, waited_s: float, now: float) -> Decision:
        """Decide on a request. The caller writes and replicates the decision's records at once."""
        decision = self._decide(request, waited_s, now)
        if self._counts is not None:
            self._counts.update(decision.records)
        return decision

    def _decide(self, request: Request, waited_s: float, now: float) -> Decision:
        if isinstance(request, Checkout):
            return self._checkout(request, waited_s, now)
        if isinstance(request, Renew | Return) and len(request.ids) > IDS_LIMIT:
            detail = f"A request must name at most {IDS_LIMIT} ids, got {len(request.ids)}."
            return Decision(reply=problem("bad-request", detail))
        if isinstance(request, Renew):
            return self._renew(request, waited_s, now)
        if isinstance(request, Return):
            return self._return(request, now)
        report = UsageReport(
            config=self.config,
            table=self._table,
            queue=self._queue,
            ends=self._ends,
            counts=self._count_seats(),
            shows_ids=isinstance(request, Usage) and request.shows_ids,
        )
        after = request.after if isinstance(request, Usage) else None
        return Decision(reply=ProblemReply(status=200, body=report.page(after, now)))

    def expire(self, now: float) -> tuple[tuple[Record, ...], tuple[UsageEvent, ...]]:
        """Return the records that free expired leases and places, and what to log.

        Handles a limited number of seats; `next_expiry` says when the next ones are due.
        """
        self._schedule_some()
        if self._counts is not None:
            self._counts.count_some()
        records: list[Record] = []
        usage: list[UsageEvent] = []
        for checkout_id in self._ends.take_ended(now):
            seat = self._table.holding(checkout_id)
            if seat and self._is_borrowed(_grant_of(seat), now):
                # The clock was set back since the end was computed.
                self._extend(_grant_of(seat), now)
                continue
            if seat and not _is_internal(seat):
                usage.append(_return_event(seat, reason="EXPIRED"))
            if checkout_id.startswith(QUEUED_PREFIX):
                request = self._queue.leave(checkout_id.removeprefix(QUEUED_PREFIX))
                usage += [_request_event("DEQUEUED", request, reason="SILENT")] if request else []
            records += self._table.freed(checkout_id, self.replication.next_version)
            if len(records) >= STEPS_LIMIT or len(usage) >= EXPIRED_AT_ONCE:
                break
        if self._counts is not None:
            self._counts.update(records)
        return tuple(records), tuple(usage)

    def _count_seats(self) -> SeatCounts | None:
        """Return the counts for the present options file; None if it needs none.

        The table is scanned once for each options file, when the first request needs the counts.
        `expire` continues the scan of a large table.
        """
        if self.rules is None or not self.rules.needs_counts:
            return None
        if self._counts is None or self._counts.rules is not self.rules:
            self._counts = SeatCounts(self.rules, self._table)
        return self._counts

    def _schedule_some(self) -> None:
        """Give a full ttl from the start of the term to leases of earlier terms (E3).

        Renewals are not replicated, so it is not known when a seat was last renewed, or a place
        polled.
        """
        some = self._unscheduled[-STEPS_LIMIT:]
        del self._unscheduled[-STEPS_LIMIT:]
        for seat in some:
            grant = _grant_of(seat)
            if grant.id not in self._ends and self._table.holding(grant.id):
                self._extend(grant, self._began)

    # --- checkouts --------------------------------------------------------------------------------

    def _checkout(self, request: Checkout, waited_s: float, now: float) -> Decision:
        wall_s = self.config.wall_epoch_s + now
        eligible = eligible_seats(request, self.config, self.rules, wall_s)
        dead = self._table.dead(request.id)
        if dead is not None:
            reply = problem("id-returned", "This checkout was returned or given up; use a new id.")
            return Decision(reply=reply, needs_op=self._op_of(dead))
        held = self._table.holding(request.id)
        if held is not None:
            return self._repeat(request, held, waited_s, now)
        if request.feature in self.expired:
            detail = f"The license of {request.feature!r} has expired."
            return _deny(request, problem("expired", detail, feature=request.feature))
        if isinstance(eligible, ProblemReply):
            return _deny(request, eligible)
        if request.count > 1 and self.replication.unconfirmed_records() >= BACKLOG_LIMIT:
            return Decision(reply=BUSY)
        free = self._table.free(request.feature)
        return self._decide_new(request, free, waited_s, now, eligible=eligible)

    def _decide_new(
        self, request: Checkout, free: int, waited_s: float, now: float, *, eligible: int
    ) -> Decision:
        """Decide on a checkout without seats, given the ``free`` and ``eligible`` ones as bits."""
        queued: Checkout | None = None
        ahead: Iterable[Checkout] = ()
        if self._queue.by_feature:
            queued, ahead = self._queue.find(request.id), self._queue.ahead(request)
        if queued is not None and not _is_same(
            request, queued.feature, queued.version, queued.count, queued.holder
        ):
            return _refuse_other_request("queued")
        counts = self._count_seats()
        if counts is not None:
            if not counts.is_complete and counts.rules.needs_counts_of(request.feature):
                detail = "This new master still counts who holds which seats, for its options file."
                return Decision(reply=problem("overloaded", detail, retry_after_s=self._poll_s))
            free |= counts.lingering(request.feature, request.holder)
        free &= eligible
        shortage = self._shortage(request, free, ahead, now)
        if shortage is None:
            decision = self._grant(request, free, waited_s, now)
            if queued is None:
                return decision
            left, usage = self._leave_queue(request.id)
            usage += decision.usage
            return replace(decision, records=(*decision.records, *left), usage=usage)
        return self._enqueue(request, shortage, now) if request.queue else _deny(request, shortage)

    def _repeat(self, request: Checkout, held: SeatRecord, waited_s: float, now: float) -> Decision:
        """Answer a repeated checkout with the seats that it holds, renewed (G3)."""
        grant = _grant_of(held)
        is_same = _is_same(request, held.feature, grant.version, grant.count, grant.holder)
        if not is_same or bool(request.for_s) != bool(grant.borrowed_until):
            return _refuse_other_request("held")
        self._extend(grant, now)
        reply = ProblemReply(status=200, body=_lease_body(held, grant, waited_s))
        return Decision(reply=reply, needs_op=self._op_of(held))

    def _grant(self, request: Checkout, free: int, waited_s: float, now: float) -> Decision:
        """Take the lowest seats of ``free`` (as bits)."""
        ttl_s = self.config.ttl_s
        if request.ttl_s is not None:
            ttl_s = timing.lease_ttl_s(request.ttl_s, ttl_s=ttl_s, failover_s=self._failover)
        wall_s = self.config.wall_epoch_s + now
        lines = self.config.lines.get(request.feature, ())
        until = borrowed_until(request, lines, self.rules, wall_s) if request.for_s else 0.0
        grant = new_grant(
            request.id,
            version=request.version,
            count=request.count,
            holder_json=to_json(request.holder),
            ttl_s=ttl_s,
            granted_at=wall_s,
            nonce=request.nonce,
            borrowed_until=until,
        )
        version = self.replication.next_version
        seats = self._table.granted(grant, request.feature, version, free=free)
        self._extend(grant, now)
        return Decision(
            needs_op=version.op,
            records=seats,
            usage=(_request_event("OUT", request, seq=seats[0].seq),),
            reply=ProblemReply(status=201, body=_lease_body(seats[0], grant, waited_s)),
        )

    def _shortage(
        self, request: Checkout, free: int, ahead: Iterable[Checkout], now: float
    ) -> ProblemReply | None:
        """Say why there is no seat for this request now; None when there is one.

        ``free`` are the seats that it may take (as bits), ``ahead`` the requests queued before it.
        """
        counts = self._count_seats()
        if counts is not None:
            held_back = self._held_back(request, now)
            if held_back is None and request.for_s:
                total = self._licensed(request.feature, now).bit_count()
                borrowed = counts.borrowed[request.feature]
                held_back = below_lowwater(request, total, borrowed, counts.rules)
            if held_back is not None:
                return held_back
        spare = free.bit_count() - request.count
        for other in ahead:
            # Usually true at once, because a long queue means a full pool.
            if spare < 0:
                break
            # A queued checkout that MAX or RESERVE holds back does not block those behind it.
            if not self._held_back(other, now):
                spare -= other.count
        return None if spare >= 0 else self._seats_taken(request, now)

    def _held_back(self, request: Checkout, now: float) -> ProblemReply | None:
        """Refuse what MAX or RESERVE of the options file does not allow now."""
        feature, counts = request.feature, self._count_seats()
        if counts is None or not counts.rules.is_counting(feature):
            return None
        own = counts.lingering(feature, request.holder)
        held = counts.held(feature, besides=request.holder)
        over = counts.rules.over_max(feature, request.holder, request.count, held)
        if over is not None:
            return replace(over, body={**over.body, "retry_after_s": self._poll_s})
        kept = counts.rules.reserved(feature, held, besides=request.holder)
        licensed = self._licensed(feature, now)
        free = ((self._table.free(feature) | own) & licensed).bit_count()
        if free - kept >= request.count or free < request.count:
            return None
        total = licensed.bit_count()
        return problem(
            "reserved",
            f"{free} seats of {feature!r} are free, {kept} of them reserved for others;"
            f" {request.count} were requested.",
            feature=feature,
            in_use=total - free,
            total=total,
            retry_after_s=self._poll_s,
        )

    def _seats_taken(self, request: Checkout, now: float) -> ProblemReply:
        total = self._licensed(request.feature, now).bit_count()
        in_use = self._table.taken(request.feature).bit_count()
        return problem(
            "seats-taken",
            f"{in_use} of {total} seats of {request.feature!r} are in use,"
            f" {self._queue.length(request.feature)} checkouts are queued;"
            f" {request.count} were requested.",
            feature=request.feature,
            in_use=in_use,
            total=total,
            retry_after_s=self._poll_s,
        )

    def _licensed(self, feature: str, now: float) -> int:
        """Return the seats whose license lines are valid now, for any version, as bits."""
        lines = self.config.lines.get(feature)
        if not lines:
            return (1 << self.config.features[feature]) - 1
        return license_lines.licensed_seats(lines, "0", self.config.wall_epoch_s + now)

    # --- the queue --------------------------------------------------------------------------------

    def _enqueue(self, request: Checkout, shortage: ProblemReply, now: float) -> Decision:
        """Add the request to the queue, or keep its place.

        The place is on two nodes before the reply leaves (E4), so the next master knows it.
        """
        place = self._table.holding(QUEUED_PREFIX + request.id)
        new: tuple[SeatRecord, ...] = ()
        if place is None:
            entry = self._queue.join(request)
            if entry is None:
                return _deny(request, shortage)
            place = place_record(
                entry,
                self.replication.next_version,
                seq=self._table.seq + 1,
                # Three polls and a failover may pass in silence; `_extend` adds the clock margin.
                ttl_s=(3 * self._poll_s + self._failover) / (1 + timing.CLOCK_MARGIN),
                joined_at=self.config.wall_epoch_s + now,
            )
            new = (place,)
        self._extend(_grant_of(place), now)
        position = self._queue.position(request)
        body = {
            "id": request.id,
            "position": position,
            "of": self._queue.length(request.feature),
            "poll_s": self._poll_s,
        }
        return Decision(
            reply=ProblemReply(status=202, body=body),
            needs_op=self._op_of(place),
            records=new,
            usage=(_request_event("QUEUED", request, position=position),) if new else (),
        )

    def _leave_queue(
        self, checkout_id: str, reason: str = ""
    ) -> tuple[tuple[SeatRecord, ...], tuple[UsageEvent, ...]]:
        """The records that free a place, and what to log; nothing for an id without a place."""
        request = self._queue.leave(checkout_id)
        if request is None:
            return (), ()
        self._ends.drop(QUEUED_PREFIX + checkout_id)
        freed = self._table.freed(QUEUED_PREFIX + checkout_id, self.replication.next_version)
        return freed, (_request_event("DEQUEUED", request, reason=reason),)

    # --- renewals, returns, usage -----------------------------------------------------------------

    def _renew(self, request: Renew, waited_s: float, now: float) -> Decision:
        results: dict[str, object] = {}
        needs_op = 0
        for checkout_id in request.ids:
            seat = self._table.holding(checkout_id)
            if seat is None or _grant_of(seat).borrowed_until:
                results[checkout_id] = _LEASE_UNKNOWN
                continue
            grant = _grant_of(seat)
            self._extend(grant, now)
            # A seat that is not on two nodes yet must not be reported as held.
            needs_op = max(needs_op, self._op_of(seat))
            results[checkout_id] = {"ttl_s": grant.ttl_s}
        body = {"results": results, "waited_s": waited_s}
        return Decision(reply=ProblemReply(status=200, body=body), needs_op=needs_op)

    def _return(self, request: Return, now: float) -> Decision:
        """Free the seats, and record every id as dead, known or not: its checkout may be late."""
        version = self.replication.next_version
        results: dict[str, bool] = {}
        records: list[Record] = []
        usage: list[UsageEvent] = []
        needs_op = 0
        ids = tuple(dict.fromkeys(request.ids))
        for checkout_id in self._returnable(ids):
            seat, dead = self._table.holding(checkout_id), self._table.dead(checkout_id)
            results[checkout_id] = seat is not None
            freed, left = self._leave_queue(checkout_id, "GIVEN UP")
            records += freed
            usage += left
            if dead is not None:
                needs_op = max(needs_op, self._op_of(dead))
                continue
            if seat is not None:
                records += self._free_or_linger(seat, version, now)
                usage.append(_return_event(seat))
            records.append(DeadId(id=checkout_id, version=version))
            self._ends.drop(checkout_id)
        if len(results) < len(ids):
            reply = replace(BUSY, body={**BUSY.body, "may_have_acted": True})
        elif request.single:
            reply = ProblemReply(status=200, body={"returned": results[ids[0]]})
        else:
            reply = ProblemReply(status=200, body={"results": results})
        return Decision(
            reply=reply,
            needs_op=version.op if records else needs_op,
            records=tuple(records),
            usage=tuple(usage),
        )

    def _returnable(self, ids: tuple[str, ...]) -> tuple[str, ...]:
        """The first ids, as far as `BACKLOG_LIMIT` allows. The client must ask again for more."""
        backlog = 0
        for index, checkout_id in enumerate(ids):
            seat = self._table.holding(checkout_id)
            if seat and seat.grant and seat.grant.count > 1:
                backlog = backlog or self.replication.unconfirmed_records()
                if backlog >= BACKLOG_LIMIT:
                    return ids[:index]
                backlog += seat.grant.count
        return ids

    def _free_or_linger(
        self, seat: SeatRecord, version: Version, now: float
    ) -> tuple[SeatRecord, ...]:
        """Free a checkout's seats, or (LINGER) keep them for a while under an id of our own."""
        grant = _grant_of(seat)
        linger_s = self.rules.linger_s(seat.feature) if self.rules else 0.0
        if not linger_s:
            return self._table.freed(grant.id, version)
        # No client counts this time, so the clock margin that `_extend` adds is taken off.
        ttl_s = linger_s / (1 + timing.CLOCK_MARGIN)
        lingering = replace(grant, id=LINGER_PREFIX + grant.id, ttl_s=ttl_s, borrowed_until=0.0)
        self._extend(lingering, now)
        return self._table.freed(grant.id, version, lingering)

    # --- leases -----------------------------------------------------------------------------------

    def _extend(self, grant: Grant, now: float) -> None:
        """Keep the seats of a checkout, or its place, for another ttl.

        For a borrowed seat the ttl starts when borrowing ends, to allow for clock differences.
        """
        since = max(now, grant.borrowed_until - self.config.wall_epoch_s)
        self._ends.extend(grant.id, since + timing.held_s(grant.ttl_s))

    def _is_borrowed(self, grant: Grant, now: float) -> bool:
        return grant.borrowed_until > self.config.wall_epoch_s + now

    def _op_of(self, record: Record) -> int:
        """The operation that wrote a record; 0 for older terms, which the barrier replicated."""
        return record.version.op if record.version.term == self.replication.term else 0


_LEASE_UNKNOWN = {
    name: value for name, value in problem("lease-unknown").body.items() if name != "title"
}


def _grant_of(seat: SeatRecord) -> Grant:
    """The grant of a seat that is held."""
    if seat.grant is None:
        raise ValueError(f"seat {seat.index} of {seat.feature!r} is free")
    return seat.grant


def _return_event(seat: SeatRecord, *, reason: str = "") -> UsageEvent:
    """The event of a checkout that held seats until now; ``seat`` is its first one."""
    grant, details = _grant_of(seat), {"seq": seat.seq}
    return UsageEvent(
        word="IN",
        feature=seat.feature,
        checkout=grant,
        holder=grant.holder,
        reason=reason,
        details=details,
    )


def _request_event(
    word: Literal["OUT", "DENIED", "QUEUED", "DEQUEUED"],
    request: Checkout,
    *,
    reason: str = "",
    **details: object,
) -> UsageEvent:
    """The event of a checkout that asks for seats."""
    return UsageEvent(
        word=word,
        feature=request.feature,
        checkout=request,
        holder=request.holder,
        reason=reason,
        details=details,
    )


def _is_internal(seat: SeatRecord) -> bool:
    """Whether a record is held by no client: a place, or a seat that lingers."""
    return _grant_of(seat).id.startswith(LINGER_PREFIX) or is_place(seat)


def _is_same(
    request: Checkout, feature: str, version: str, count: int, holder: Mapping[str, object]
) -> bool:
    """Whether a repeated request equals the one that is known under its id."""
    known = feature, version, count, holder
    return (request.feature, request.version, request.count, request.holder) == known


def _deny(request: Checkout, refused: ProblemReply) -> Decision:
    """Refuse a checkout, and log it."""
    body = refused.body
    reason, kind, code = str(body["title"]), body["type"], body["code"]
    event = _request_event("DENIED", request, reason=reason, type=kind, code=code)
    return Decision(reply=refused, usage=(event,))


def _refuse_other_request(state: str) -> Decision:
    return Decision(reply=problem("other-request", f"Another checkout is {state} under this id."))


def _lease_body(seat: SeatRecord, grant: Grant, waited_s: float) -> dict[str, object]:
    borrowed = {"borrowed_until": utc_text(grant.borrowed_until)} if grant.borrowed_until else {}
    return borrowed | {
        "id": grant.id,
        "feature": seat.feature,
        "version": grant.version,
        "count": grant.count,
        "seq": seat.seq,
        "ttl_s": grant.ttl_s,
        "renew_s": grant.ttl_s / RENEWALS_PER_TTL,
        "granted_at": utc_text(grant.granted_at),
        "nonce": grant.nonce,
        "waited_s": waited_s,
    }
