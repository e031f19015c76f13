"""What the master knows during one term, and the steps that several kinds of request share.

Only the seat table is stored. Each new master derives the rest from the table and keeps it in
memory: when each lease ends, the order of the queues, the groups that share seats, and the counts
of held seats for MAX and RESERVE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from palserver.licensing.allocation.write_planner import WritePlanner
from palserver.licensing.decision import Decision, WriteLog
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.expiry import STEPS_LIMIT, EndTimes
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.queue import QUEUED_PREFIX, WaitQueue
from palserver.licensing.tracking.removal import outlived
from palserver.licensing.tracking.seat_counts import SeatCounts
from palserver.licensing.tracking.sharing import SUITE_PREFIX, Groups
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model import timing
from palserver.model.node_config import NodeConfig
from palserver.model.problems import Outcome
from palserver.model.seats import Grant, Record, SeatRecord, Table, grant_of

LICENSE_ENDED = "LICENSE ENDED"
"""The reason in the log for a lease that has outlived its license."""


class TermState:
    """The seat table during one term of a master, with the indexes and rules that decisions use.

    In all methods, ``now`` is the master's elapsed time in seconds.

    Attributes:
        config: The license and the settings. The master replaces this object after a reread, and
            when the machine's clock was set.
        table: The seat table, which is only read here. The master applies the records of each
            decision to it.
        grown_ttl_s: Normally 0. When there are so many clients that they need longer to reconnect
            after a failover, the master sets this to a longer ttl, which leases then get.
        failover_s: How long a change of master may take.
        poll_s: How often a queued checkout should ask again.
        has_cutoff: Whether the server ends held leases some time (``grace_s``) after their license
            has ended. Otherwise they can be renewed for ever.
        ends: When each checkout and each place in a queue expires, unless it is renewed.
        counts: How many seats are held under each MAX, RESERVE and LINGER rule. It is None until
            `count_seats` is called, and if there is no such rule.
    """

    def __init__(
        self,
        config: NodeConfig,
        table: Table,
        write_log: WriteLog,
        *,
        failover_s: float,
        now: float,
        rules: OptionRules | None,
        grace_s: float,
    ) -> None:
        self.config = config
        self.table = table
        self.write_log = write_log
        self.rules = rules
        self.grown_ttl_s = 0.0
        self.failover_s = failover_s
        self.poll_s = timing.poll_s(config.ttl_s)
        self._grace_s = grace_s
        self.has_cutoff = grace_s != timing.NEVER
        self.groups = Groups(table)
        self.ends = EndTimes()
        self._began = now
        # A table of 100,000 leases would delay the first answers if all were scheduled here.
        self._unscheduled = list(table.held())
        self.queue = WaitQueue(self._unscheduled)
        self.counts: SeatCounts | None = None
        self.schedule_some()

    @property
    def next_expiry(self) -> float:
        """The time at which `LicenseService.expire` must run again. No lease expires earlier."""
        is_counting = self.counts is not None and not self.counts.is_complete
        return self._began if self._unscheduled or is_counting else self.ends.next_check_at

    def update_indexes(self, records: Sequence[Record]) -> None:
        """Update the index of shared seats, and the counts for MAX and RESERVE, for new records.

        Call this before the records are applied to the table.
        """
        self.groups.update(records)
        if self.counts is not None:
            self.counts.update(records)

    def count_seats(self) -> SeatCounts | None:
        """Return the counts of held seats for MAX, RESERVE and LINGER; None without such rules.

        The counts are made by a scan of the seat table, once for each options file. For a large
        table they are incomplete at first, and `LicenseService.expire` continues the scan in steps.
        """
        if self.rules is None or not self.rules.needs_counts:
            return None
        if self.counts is None or self.counts.rules is not self.rules:
            self.counts = SeatCounts(self.rules, self.table)
        return self.counts

    def planner(self, now: float) -> WritePlanner:
        """Return a `WritePlanner` that makes the records for the next write to the seat table."""
        return WritePlanner(
            config=self.config,
            rules=self.rules,
            table=self.table,
            groups=self.groups,
            version=self.write_log.next_version,
            wall_s=self.config.wall_epoch_s + now,
        )

    # --- what a reply waits for -------------------------------------------------------------------

    def decision(
        self,
        reply: Outcome,
        records: Sequence[Record],
        usage: Sequence[UsageEvent],
        needs_op: int = 0,
    ) -> Decision:
        """Return a `Decision` whose reply the master sends only after ``records`` are stored.

        If there are no records, the reply may still depend on the records of an earlier decision.
        ``needs_op`` is then the serial number of the write that stores them, or 0 for none.
        """
        needs_op = self.write_log.next_version.op if records else needs_op
        return Decision(reply=reply, needs_op=needs_op, records=tuple(records), usage=tuple(usage))

    def op_of(self, record: Record) -> int:
        """Return the serial number of the write that stores ``record`` in the seat table.

        A reply that depends on the record must wait until that write is done. A record from an
        earlier term is already stored, so the result is then 0, which means "do not wait".
        """
        return record.version.op if record.version.term == self.write_log.term else 0

    # --- keeping seats ----------------------------------------------------------------------------

    def schedule_some(self) -> None:
        """Set the expiry times of the next `STEPS_LIMIT` leases that this master has taken over.

        Renewals are not stored, so a new master cannot know when a lease was last renewed. Each
        lease therefore gets a full ttl from the start of this term. So does each place in a queue.
        """
        some = self._unscheduled[-STEPS_LIMIT:]
        del self._unscheduled[-STEPS_LIMIT:]
        for seat in some:
            grant = grant_of(seat)
            # The seats of a suite end with those of the component.
            if grant.id.startswith(SUITE_PREFIX):
                continue
            if grant.id not in self.ends and self.table.holding(grant.id):
                self.extend(grant, self._began)

    def extend(self, grant: Grant, now: float) -> None:
        """Keep the seats of a checkout, or its place in a queue, for another ttl from ``now``.

        A borrowed seat is instead kept until one ttl after the end of the loan, since the
        borrower's clock may be behind (B5).
        """
        lent_s = grant.borrowed_until - grant.granted_at
        # A loan ends at most its own length from now. Suppose that a loan of 3 days was granted
        # while the server's clock was a year ahead. After the clock is corrected, the seat is kept
        # for 3 days, and not for a year.
        since = max(now, min(grant.borrowed_until - self.config.safe_epoch_s, now + lent_s))
        self.ends.extend(grant.id, since + timing.held_s(grant.ttl_s))

    def is_borrowed(self, grant: Grant, now: float) -> bool:
        """Whether this grant is a loan that has not ended yet."""
        return grant.borrowed_until > self.config.safe_epoch_s + now

    def is_on_loan(self, grant: Grant, now: float) -> bool:
        """Whether this grant is a loan that has begun and has not ended yet.

        A loan that begins in the future was dated by a wrong clock, and does not count.
        """
        return grant.granted_at <= self.config.safe_epoch_s + now < grant.borrowed_until

    # --- freeing seats ----------------------------------------------------------------------------

    def release(
        self, ids: Collection[str], now: float, *, reason: str = "", is_replaced: bool = False
    ) -> tuple[list[Record], list[UsageEvent]]:
        """End the checkouts ``ids``, and return the records to store and the events to log.

        ``reason`` says in the log why they end, such as ``EXPIRED``. Empty means that their clients
        have returned them, and only then does a LINGER rule apply to the seats.

        Shared seats normally pass to a remaining sharer. Set ``is_replaced`` to prevent that when a
        new loan or lease takes over the seats.
        """
        if not ids:
            return [], []
        seats, usage = self.planner(now).released(ids, reason, is_replaced=is_replaced)
        for checkout_id in ids:
            self.ends.drop(checkout_id)
        for seat in seats:
            if seat.grant and is_lingering(seat.grant):
                self.extend(seat.grant, now)
        return [*seats], usage

    def leave_queue(
        self, checkout_id: str, reason: str = ""
    ) -> tuple[tuple[SeatRecord, ...], tuple[UsageEvent, ...]]:
        """Take a checkout out of its queue, and return the records to write and the events to log.

        Both results are empty if the checkout is not queued. ``reason`` is for the log.
        """
        request = self.queue.leave(checkout_id)
        if request is None:
            return (), ()
        self.ends.drop(QUEUED_PREFIX + checkout_id)
        freed = self.table.freed(QUEUED_PREFIX + checkout_id, self.write_log.next_version)
        return freed, (request_event("DEQUEUED", request, reason=reason),)

    def outlived(self, ids: Iterable[str], now: float) -> Collection[str]:
        """Return the ``ids`` of the leases that must end because their license line has ended.

        The server lets a lease go on for a grace time after the end of its line. After that, the
        lease may stay only if the feature's other lines cover its version and have enough seats for
        all holders.
        """
        if not self.has_cutoff:
            return ()
        wall_s = self.config.safe_epoch_s + now
        return dict.fromkeys(
            outlived(self.table, self.config, ids, wall_s=wall_s, grace_s=self._grace_s)
        )
