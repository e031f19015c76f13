"""Decide on checkouts, renewals and returns, for the master of one term.

A master creates its service when it has the whole seat table, and discards it when the term ends.
The service does not know whether this server is still master: its caller checks that.

Three rules keep a seat from being granted twice:

- No reply leaves before the records that it relies on are stored (`Decision.needs_op`). So the next
  master knows each grant that a client has heard of (G2).
- A new master keeps each seat that it finds for a whole ttl, since its holder may have renewed it
  just before the change (`_schedule_some`).
- The client chooses the id of a checkout. A request that is sent again gets the seats that its id
  holds, and no further ones (G3).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, Protocol

from palserver.licensing.allocation import Allocation, Allocator
from palserver.licensing.borrowing import borrow_limit_s, loan_shared_by
from palserver.licensing.eligibility import eligible_seats
from palserver.licensing.expiry import STEPS_LIMIT, EndTimes
from palserver.licensing.lingering import is_lingering
from palserver.licensing.longer_ttl import lengthened
from palserver.licensing.option_rules import OptionRules, describe_seen
from palserver.licensing.queue import QUEUED_PREFIX, WaitQueue, place_record
from palserver.licensing.removal import REMOVED_PREFIX, held_by, outlived, tombstones
from palserver.licensing.seat_counts import SeatCounts
from palserver.licensing.sharing import SUITE_PREFIX, Groups, feature_of
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.licensing.usage_report import MadeEntries, UsageReport
from palserver.licensing.write_planner import WritePlanner
from palserver.model import timing
from palserver.model.fast_dataclass import fast_dataclass
from palserver.model.license_lines import LicensedLine, last_day
from palserver.model.limits import IDS_LIMIT, SEATS_LIMIT
from palserver.model.node_config import NodeConfig
from palserver.model.problems import Outcome, problem, utc_text
from palserver.model.requests import Checkout, Renew, Request, Return, Usage
from palserver.model.seats import DeadId, Grant, Record, SeatRecord, Table, Version, grant_of

RENEWALS_PER_TTL = 3
"""A client should renew often enough that three tries fit into one ttl."""

EXPIRED_AT_ONCE = 100
"""Leases that one call of `expire` ends: about 5 ms, for which no request is served."""

BACKLOG_LIMIT = SEATS_LIMIT // 2
"""While so many records wait to be stored, only single seats are granted and returned.

Otherwise a few requests for thousands of seats could occupy the master for seconds, and its peers
would take it for lost.
"""

LICENSE_ENDED = "LICENSE ENDED"
NOW_BORROWED = "NOW BORROWED"
NOW_A_LEASE = "NOW A LEASE"

BUSY = problem("overloaded", "Thousands of seats wait to be stored.", retry_after_s=0.05)


class WriteLog(Protocol):
    """How far the master has got with storing the decisions of its term.

    Attributes:
        next_version: The version for the records of the next decision. Each decision with records
            is one *operation*, and `Version.op` counts them.
    """

    term: int
    next_version: Version

    def unconfirmed_records(self) -> int:
        """Count the records that are decided and not stored yet."""


@fast_dataclass
class Decision:
    """The reply to a request, and what must be stored before it is sent.

    Attributes:
        reply: What to answer.
        needs_op: The operation that must be stored before the reply may leave; 0 for none. If the
            reply left earlier and the master failed, the next master would grant the same seats to
            somebody else.
        records: The records to write first, as a new operation.
        usage: What to log when the reply leaves.
    """

    reply: Outcome
    needs_op: int = 0
    records: tuple[Record, ...] = ()
    usage: tuple[UsageEvent, ...] = ()


class LicenseService:
    """Decides the requests of one term, one at a time. ``now`` is the master's elapsed time.

    The service only reads ``table``. The caller applies the records of each decision to it before
    the next call, or the next checkout would find the same seats free.

    Args:
        failover: How long a change of master may take, in seconds.
        expired: Features whose checkouts are denied as expired, whatever their license says.
        grace_s: How long leases are still renewed after the end of their license.

    Attributes:
        grown_ttl_s: Set by the caller while leases are to last longer than the ttl of ``config``.
    """

    def __init__(
        self,
        config: NodeConfig,
        table: Table,
        write_log: WriteLog,
        *,
        failover: float,
        now: float,
        rules: OptionRules | None = None,
        expired: frozenset[str] = frozenset(),
        grace_s: float = timing.NEVER,
    ) -> None:
        self.config = config
        self._table = table
        self.write_log = write_log
        self.rules = rules
        self.expired = expired
        self.grown_ttl_s = 0.0
        self._failover = failover
        self._poll_s = timing.poll_s(config.ttl_s)
        self._grace_s = grace_s
        self._has_cutoff = grace_s != timing.NEVER
        self._groups = Groups(table)
        self._ends = EndTimes()
        self._entries: MadeEntries = {}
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
        """Decide on a request. The caller applies and stores the records of the decision."""
        decision = self._decide(request, waited_s, now)
        self._update_indexes(decision.records)
        return decision

    def reconfigure(self, config: NodeConfig, rules: OptionRules | None) -> None:
        """Continue with another license and options file. Whoever holds seats keeps them."""
        self.config, self.rules = config, rules
        self._table.resize(config.features)
        self._counts = None
        self._count_seats()

    def ids_of(self, feature: str, user: str, host: str | None) -> list[str]:
        """Return the checkouts of a user, on ``host`` or (None) on any. Scans the table."""
        return [grant.id for grant in held_by(self._table, feature, user, host)]

    def remove_ids(self, wanted: Iterable[str], *, force: bool, now: float) -> Decision:
        """Free these checkouts, and refuse their ids for a week. Write the records as for `serve`.

        The reply lists what was ``removed``, and what stays ``borrowed`` for lack of ``force``.
        """
        body: dict[str, list[object]] = {"removed": [], "borrowed": []}
        ids = []
        for grant in map(grant_of, filter(None, map(self._table.holding, wanted))):
            entry = {"holder": grant.holder, "count": grant.count}
            stays = self._is_borrowed(grant, now) and not force
            entry["borrowed"] = bool(grant.borrowed_until)
            body["borrowed" if stays else "removed"].append(entry)
            ids += [] if stays else [grant.id.removeprefix(SUITE_PREFIX)]
        version = self.write_log.next_version
        records, usage = self._release(ids, now, reason="REMOVED")
        for record in tombstones(self._table, ids, version, self.config.wall_epoch_s + now):
            self._extend(grant_of(record), now)
            records.append(record)
        self._update_indexes(records)
        return self._written(Outcome(status=200, body=body), records, usage)

    def pools(self, now: float) -> list[dict[str, Any]]:
        """Return the pools as the usage report has them, without holders."""
        return self._report(shows_ids=False).pools(now)

    def _update_indexes(self, records: Sequence[Record]) -> None:
        """Update the groups and the counts. They need the table as it is before these records."""
        self._groups.update(records)
        if self._counts is not None:
            self._counts.update(records)

    def _written(
        self,
        reply: Outcome,
        records: Sequence[Record],
        usage: Sequence[UsageEvent],
        needs_op: int = 0,
    ) -> Decision:
        """Return a decision whose reply waits for its records; without any, for ``needs_op``."""
        needs_op = self.write_log.next_version.op if records else needs_op
        return Decision(reply=reply, needs_op=needs_op, records=tuple(records), usage=tuple(usage))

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
        report = self._report(shows_ids=isinstance(request, Usage) and request.shows_ids)
        after = request.after if isinstance(request, Usage) else None
        return Decision(reply=Outcome(status=200, body=report.page(after, now)))

    def _report(self, *, shows_ids: bool) -> UsageReport:
        return UsageReport(
            config=self.config,
            table=self._table,
            queue=self._queue,
            ends=self._ends,
            counts=self._count_seats(),
            rules=self.rules,
            shows_ids=shows_ids,
            made={} if shows_ids else self._entries,
        )

    def expire(self, now: float) -> tuple[tuple[Record, ...], tuple[UsageEvent, ...]]:
        """Return the records that free expired leases and places, and what to log.

        Handles a limited number of seats; `next_expiry` says when the next ones are due.
        """
        self._schedule_some()
        if self._counts is not None:
            self._counts.count_some()
        ids: list[str] = []
        dequeued: list[UsageEvent] = []
        seats = 0
        for checkout_id in self._ends.take_ended(now):
            seat = self._table.holding(checkout_id)
            if seat and self._is_on_loan(grant_of(seat), now):
                # The clock was set back since the end was computed. The borrower may still use the
                # seat, so it must not go to anybody else.
                self._extend(grant_of(seat), now)
                continue
            if checkout_id.startswith(QUEUED_PREFIX):
                left = self._queue.leave(checkout_id.removeprefix(QUEUED_PREFIX))
                dequeued += [request_event("DEQUEUED", left, reason="SILENT")] if left else []
            ids.append(checkout_id)
            seats += grant_of(seat).count if seat else 0
            if seats >= STEPS_LIMIT or len(ids) >= EXPIRED_AT_ONCE:
                break
        records, usage = self._release(ids, now, reason="EXPIRED")
        self._update_indexes(records)
        return tuple(records), (*usage, *dequeued)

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
        """Give some more of the leases of earlier terms a full ttl from the start of this one.

        Renewals are not stored, so nobody knows when a seat was last renewed. The last master may
        have confirmed a renewal just before it failed, and that client goes on for a whole ttl. The
        same holds for the polls that keep a place in a queue.
        """
        some = self._unscheduled[-STEPS_LIMIT:]
        del self._unscheduled[-STEPS_LIMIT:]
        for seat in some:
            grant = grant_of(seat)
            # The seats of a suite end with those of the component.
            if grant.id.startswith(SUITE_PREFIX):
                continue
            if grant.id not in self._ends and self._table.holding(grant.id):
                self._extend(grant, self._began)

    # --- checkouts --------------------------------------------------------------------------------

    def _checkout(self, request: Checkout, waited_s: float, now: float) -> Decision:
        """Refuse an id that has ended, repeat the grant of a held id, or decide on a new one."""
        # A checkout can arrive after its own return. If it were granted, its seats would stay taken
        # for a ttl by a client that no longer wants them.
        dead = self._table.holding(REMOVED_PREFIX + request.id) or self._table.dead(request.id)
        if dead is not None:
            how = (
                "returned or given up; use a new id"
                if isinstance(dead, DeadId)
                else "removed by the administrator"
            )
            reply = problem("id-returned", f"This checkout was {how}.")
            return Decision(reply=reply, needs_op=self._op_of(dead))
        held = self._table.holding(request.id)
        if held is not None:
            return self._repeat(request, held, waited_s, now)
        return self._decide_new(request, waited_s, now)

    def _decide_new(self, request: Checkout, waited_s: float, now: float) -> Decision:
        """Grant, queue or deny a checkout whose id holds no seats."""
        plan = self._plan(request, now)
        if isinstance(plan, Decision):
            is_denied = request.queue and any(each.word == "DENIED" for each in plan.usage)
            # A denied client does not come back to give up its place, which would hold up those
            # behind it.
            left, dequeued = self._leave_queue(request.id) if is_denied else ((), ())
            return self._written(plan.reply, left, (*dequeued, *plan.usage)) if left else plan
        allocations, replaced = plan
        left, dequeued = self._leave_queue(request.id)
        ttl_s = max(self.config.ttl_s, 0.0 if request.for_s else self.grown_ttl_s)
        if request.ttl_s is not None:
            ttl_s = timing.lease_ttl_s(request.ttl_s, ttl_s=ttl_s, failover_s=self._failover)
        lent_until = 0.0
        if former := self._table.holding(replaced):
            # A client that misses the answer goes on for as long as the former grant allows.
            ttl_s = max(ttl_s, min(grant_of(former).ttl_s, request.ttl_s or timing.NEVER))
            lent_until = grant_of(former).borrowed_until
        records, usage, line = self._planner(now).granted(
            allocations, ttl_s, notes_end=self._has_cutoff, lent_until=lent_until
        )
        self._extend(grant_of(records[0]), now)
        body = self._grant_body(request, records[0], line, waited_s, now)
        if replaced:
            reason = NOW_BORROWED if request.for_s else NOW_A_LEASE
            freed, ended = self._release((replaced,), now, reason=reason)
            # A seat that passes to the new checkout must not get a second record that frees it.
            kept = {(seat.feature, seat.index) for seat in records}
            seats = [each for each in freed if isinstance(each, SeatRecord)]
            records += [seat for seat in seats if (seat.feature, seat.index) not in kept]
            usage = [*ended, *usage]
            body["replaced"] = replaced
        dead = self._bar_replaced(request) if "replaced" in body else ()
        reply = Outcome(status=201, body=body)
        return self._written(reply, (*records, *left, *dead), (*dequeued, *usage))

    def _bar_replaced(self, request: Checkout) -> tuple[DeadId, ...]:
        """Return the record that ends the id of the loan which this lease replaces (B9).

        The request for that loan may still be on its way. Without the record it would be granted,
        and take the seats of the lease.
        """
        if request.for_s:
            return ()
        return (DeadId(id=request.replaces, version=self.write_log.next_version),)

    def _grant_body(
        self,
        request: Checkout,
        seat: SeatRecord,
        line: LicensedLine | None,
        waited_s: float,
        now: float,
    ) -> dict[str, object]:
        """Return the body of a grant, with what the client must know to borrow and to idle."""
        body = _lease_body(seat, line, waited_s)
        wall_s = self.config.wall_epoch_s + now
        body["borrow_limit_s"] = borrow_limit_s(request, self.config, self.rules, wall_s)
        if request.for_s:
            body["shared_by"] = loan_shared_by(request, line, self.config)
        if request.replaces and not self._table.holding(request.replaces):
            body["replaced"] = request.replaces
        if self.rules and not request.for_s and (idle_s := self.rules.idle_s(request.feature)):
            body["idle_s"] = idle_s
        return body

    def _plan(self, request: Checkout, now: float) -> tuple[list[Allocation], str] | Decision:
        """Return the seats for a new checkout, or the decision that denies or queues it.

        The seats come with the id of the checkout that they replace, or with an empty one.
        """
        wall_s = self.config.wall_epoch_s + now
        eligible = eligible_seats(request, self.config, self.rules, wall_s)
        if request.feature in self.expired:
            eligible = _expired(request.feature)
        if isinstance(eligible, Outcome):
            return deny(request, eligible)
        if request.count > 1 and self.write_log.unconfirmed_records() >= BACKLOG_LIMIT:
            return Decision(reply=BUSY)
        queued = self._queue.find(request.id)
        if queued is not None and not _is_same(
            request, queued.feature, queued.version, queued.count, queued.holder
        ):
            return _refuse_other_request("queued")
        allocator = Allocator(
            config=self.config,
            rules=self.rules,
            table=self._table,
            counts=self._count_seats(),
            queue=self._queue,
            groups=self._groups,
            wall_s=wall_s,
        )
        conversion = allocator.plan_conversion(request, eligible) if request.replaces else None
        plan = conversion or allocator.plan(request, eligible)
        if isinstance(plan, Outcome):
            return self._refuse(request, plan, now)
        return plan, request.replaces if conversion else ""

    def _refuse(self, request: Checkout, refused: Outcome, now: float) -> Decision:
        """Queue a checkout that may wait for what it lacks, and deny any other."""
        # A busy server has denied nothing: the client asks again.
        if refused.status == BUSY.status:
            return Decision(reply=refused)
        may_wait = request.queue and "retry_after_s" in refused.body
        return self._enqueue(request, refused, now) if may_wait else deny(request, refused)

    def _repeat(self, request: Checkout, held: SeatRecord, waited_s: float, now: float) -> Decision:
        """Answer a repeated checkout with the seats that it holds, and renew them (G3).

        The client counts its ttl from this request, so without the renewal the seats would be freed
        while it uses them. The reply waits for the first grant, which may not be stored yet.
        """
        grant = grant_of(held)
        is_same = _is_same(request, feature_of(held), grant.version, grant.count, grant.holder)
        if not is_same or bool(request.for_s) != bool(grant.borrowed_until):
            return _refuse_other_request("held")
        if ended := self._outlived((request.id,), now):
            released = self._release(ended, now, reason=LICENSE_ENDED)
            return self._written(_expired(request.feature), *released)
        self._extend(grant, now)
        body = self._grant_body(request, held, self._planner(now).line_of(held), waited_s, now)
        records: list[Record] = []
        usage: list[UsageEvent] = []
        loan = self._table.holding(request.replaces)
        if loan and not request.for_s and grant_of(loan).borrowed_until:
            # The loan got seats of its own, since the lease shares its seats with others.
            records, usage = self._release((request.replaces,), now, reason=NOW_A_LEASE)
            body["replaced"] = request.replaces
        if "replaced" in body:
            records += self._bar_replaced(request)
        return self._written(Outcome(status=200, body=body), records, usage, self._op_of(held))

    # --- the queue --------------------------------------------------------------------------------

    def _enqueue(self, request: Checkout, shortage: Outcome, now: float) -> Decision:
        """Add the request to the queue, or keep its place.

        The place is stored before the reply leaves, so the next master knows it.
        """
        place = self._table.holding(QUEUED_PREFIX + request.id)
        new: tuple[SeatRecord, ...] = ()
        if place is None:
            entry = self._queue.join(request)
            if entry is None:
                return deny(request, shortage)
            place = place_record(
                entry,
                self.write_log.next_version,
                seq=self._table.seq + 1,
                # Three polls and a failover may pass in silence; `_extend` adds the clock margin.
                ttl_s=(3 * self._poll_s + self._failover) / (1 + timing.CLOCK_MARGIN),
                joined_at=self.config.wall_epoch_s + now,
            )
            new = (place,)
        self._extend(grant_of(place), now)
        position = self._queue.position(request)
        cause = shortage.body["type"]
        body = {
            "id": request.id,
            "position": position,
            "of": self._queue.length(request.feature),
            "poll_s": self._poll_s,
        }
        return Decision(
            reply=Outcome(status=202, body=body),
            needs_op=self._op_of(place),
            records=new,
            usage=(request_event("QUEUED", request, position=position, type=cause),) if new else (),
        )

    def _leave_queue(
        self, checkout_id: str, reason: str = ""
    ) -> tuple[tuple[SeatRecord, ...], tuple[UsageEvent, ...]]:
        """The records that free a place, and what to log; nothing for an id without a place."""
        request = self._queue.leave(checkout_id)
        if request is None:
            return (), ()
        self._ends.drop(QUEUED_PREFIX + checkout_id)
        freed = self._table.freed(QUEUED_PREFIX + checkout_id, self.write_log.next_version)
        return freed, (request_event("DEQUEUED", request, reason=reason),)

    # --- renewals, returns, usage -----------------------------------------------------------------

    def _renew(self, request: Renew, waited_s: float, now: float) -> Decision:
        """Extend each lease that is held, and tell the client which ids are unknown."""
        results: dict[str, object] = {}
        needs_op = 0
        ended = self._outlived(request.ids, now)
        # A release may hand seats to another of these leases, which must not be written twice.
        longer = {} if ended else self._lengthened(request.ids)
        for checkout_id in request.ids:
            seat = self._table.holding(checkout_id)
            if seat is None or grant_of(seat).borrowed_until or checkout_id in ended:
                is_removed = self._table.holding(REMOVED_PREFIX + checkout_id) is not None
                results[checkout_id] = _LEASE_REMOVED if is_removed else _LEASE_UNKNOWN
                continue
            grant = grant_of(longer[checkout_id][0] if checkout_id in longer else seat)
            self._extend(grant, now)
            # Confirm no seat whose grant is not stored yet: the next master might not know it.
            needs_op = max(needs_op, self._op_of(seat))
            results[checkout_id] = {"ttl_s": grant.ttl_s}
        body = {"results": results, "waited_s": waited_s}
        records, usage = self._release(ended, now, reason=LICENSE_ENDED)
        records += chain.from_iterable(longer.values())
        return self._written(Outcome(status=200, body=body), records, usage, needs_op)

    def _lengthened(self, ids: Iterable[str]) -> Mapping[str, Sequence[SeatRecord]]:
        if not self.grown_ttl_s or self.write_log.unconfirmed_records() >= BACKLOG_LIMIT:
            return {}
        version = self.write_log.next_version
        usual_s = self.config.ttl_s
        return lengthened(self._table, ids, version, usual_s=usual_s, grown_s=self.grown_ttl_s)

    def _return(self, request: Return, now: float) -> Decision:
        """Free the seats, and record each id as returned.

        An unknown id is recorded too: its checkout may still be on its way, and would take seats
        that nobody returns.
        """
        version = self.write_log.next_version
        results: dict[str, bool] = {}
        needs_op = 0
        ids = tuple(dict.fromkeys(request.ids))
        returnable = self._returnable(ids)
        records, usage = self._release(returnable, now)
        if request.idle:
            # Not as the reason of the release, which would keep the seats from lingering.
            idle = request.idle | {SUITE_PREFIX + each for each in request.idle}
            usage = [replace(e, reason="IDLE") if e.checkout.id in idle else e for e in usage]
        for checkout_id in returnable:
            seat = self._table.holding(checkout_id)
            dead = self._table.dead(checkout_id)
            results[checkout_id] = seat is not None
            freed, left = self._leave_queue(checkout_id, "GIVEN UP")
            records += freed
            usage += left
            if dead is not None:
                needs_op = max(needs_op, self._op_of(dead))
                continue
            records.append(DeadId(id=checkout_id, version=version))
        if len(results) < len(ids):
            reply = replace(BUSY, body={**BUSY.body, "may_have_acted": True})
        elif request.single:
            reply = Outcome(status=200, body={"returned": results[ids[0]]})
        else:
            reply = Outcome(status=200, body={"results": results})
        return self._written(reply, records, usage, needs_op)

    def _returnable(self, ids: tuple[str, ...]) -> tuple[str, ...]:
        """The first ids, as far as `BACKLOG_LIMIT` allows. The client must ask again for more."""
        backlog = 0
        for index, checkout_id in enumerate(ids):
            seat = self._table.holding(checkout_id)
            if seat and seat.grant and seat.grant.count > 1:
                backlog = backlog or self.write_log.unconfirmed_records()
                if backlog >= BACKLOG_LIMIT:
                    return ids[:index]
                backlog += seat.grant.count
        return ids

    def _release(
        self, ids: Collection[str], now: float, *, reason: str = ""
    ) -> tuple[list[Record], list[UsageEvent]]:
        """End these checkouts. Without a ``reason`` they were returned, so seats may linger."""
        if not ids:
            return [], []
        seats, usage = self._planner(now).released(ids, reason)
        for checkout_id in ids:
            self._ends.drop(checkout_id)
        for seat in seats:
            if seat.grant and is_lingering(seat.grant):
                self._extend(seat.grant, now)
        return [*seats], usage

    def _outlived(self, ids: Iterable[str], now: float) -> Collection[str]:
        """Return those of these leases whose license has ended, and whose grace is over."""
        if not self._has_cutoff:
            return ()
        wall_s = self.config.safe_epoch_s + now
        return dict.fromkeys(
            outlived(self._table, self.config, ids, wall_s=wall_s, grace_s=self._grace_s)
        )

    def _planner(self, now: float) -> WritePlanner:
        return WritePlanner(
            config=self.config,
            rules=self.rules,
            table=self._table,
            groups=self._groups,
            version=self.write_log.next_version,
            wall_s=self.config.wall_epoch_s + now,
        )

    # --- leases -----------------------------------------------------------------------------------

    def _extend(self, grant: Grant, now: float) -> None:
        """Keep the seats of a checkout, or its place in a queue, for another ttl.

        The ttl of a borrowed seat starts when the loan ends, since the borrower's clock may be
        behind (B5). But the wait for that end is never longer than the loan was: a loan dated by a
        clock that was years ahead would otherwise keep its seat for years.
        """
        lent_s = grant.borrowed_until - grant.granted_at
        since = max(now, min(grant.borrowed_until - self.config.safe_epoch_s, now + lent_s))
        self._ends.extend(grant.id, since + timing.held_s(grant.ttl_s))

    def _is_borrowed(self, grant: Grant, now: float) -> bool:
        return grant.borrowed_until > self.config.safe_epoch_s + now

    def _is_on_loan(self, grant: Grant, now: float) -> bool:
        """Whether a loan lasts now. One that begins in the future was dated by a wrong clock."""
        return grant.granted_at <= self.config.safe_epoch_s + now < grant.borrowed_until

    def _op_of(self, record: Record) -> int:
        """Return the operation that a reply about this record must wait for.

        That is 0 for a record of an earlier term: it was stored before this term began.
        """
        return record.version.op if record.version.term == self.write_log.term else 0


_LEASE_UNKNOWN = {
    name: value for name, value in problem("lease-unknown").body.items() if name != "title"
}
_LEASE_REMOVED = {**_LEASE_UNKNOWN, "removed": True}


def _expired(feature: str) -> Outcome:
    return problem("expired", f"The license of {feature!r} has expired.", feature=feature)


def _is_same(
    request: Checkout, feature: str, version: str, count: int, holder: Mapping[str, object]
) -> bool:
    """Whether a repeated request equals the one that is known under its id."""
    known = feature, version, count, holder
    return (request.feature, request.version, request.count, request.holder) == known


def deny(request: Checkout, refused: Outcome) -> Decision:
    """Return the decision that refuses a checkout for good, with its event for the log."""
    body = {**refused.body, "detail": f"{refused.body['detail']} {describe_seen(request)}"}
    refused = replace(refused, body=body)
    reason = str(body["title"])
    kind = body["type"]
    code = body["code"]
    event = request_event("DENIED", request, reason=reason, type=kind, code=code)
    return Decision(reply=refused, usage=(event,))


def _refuse_other_request(state: str) -> Decision:
    return Decision(reply=problem("other-request", f"Another checkout is {state} under this id."))


def _lease_body(seat: SeatRecord, line: LicensedLine | None, waited_s: float) -> dict[str, object]:
    """Return the members that every grant has in the protocol."""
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
