"""What the master knows during one term, and the steps that several kinds of request share.

Only the seat table is stored. Each new master derives the rest from the table and keeps it in
memory: when each lease ends, the order of the queues, the groups that share seats, and the counts
of held seats for MAX and RESERVE.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from palserver.licensing.allocation.write_planner import SeatWritePlanner
from palserver.licensing.decision import RequestDecision, SeatWriteLog
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.tracking.expiry import MAX_EXPIRY_CHECKS, LeaseExpirySchedule
from palserver.licensing.tracking.lingering import is_lingering
from palserver.licensing.tracking.queue import QUEUED_PREFIX, CheckoutWaitQueue
from palserver.licensing.tracking.removal import iter_unlicensed_leases
from palserver.licensing.tracking.seat_counts import HeldSeatCounts
from palserver.licensing.tracking.sharing import SUITE_PREFIX, SharingGroupIndex
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model import timing
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse
from palserver.model.seats import Record, SeatGrant, SeatRecord, SeatTable, require_grant

LICENSE_ENDED = "LICENSE ENDED"
"""The reason in the log for a lease that has outlived its license."""


class MasterTermState:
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
        table: SeatTable,
        write_log: SeatWriteLog,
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
        self.extended_ttl_s = 0.0
        self.failover_s = failover_s
        self.queue_poll_s = timing.queue_poll_interval_s(config.ttl_s)
        self._grace_s = grace_s
        self.enforces_license_expiry = grace_s != timing.NEVER
        self.groups = SharingGroupIndex(table)
        self.expiry_schedule = LeaseExpirySchedule()
        self._term_started_at = now
        # A table of 100,000 leases would delay the first answers if all were scheduled here.
        self._unscheduled = list(table.held_checkouts())
        self.queue = CheckoutWaitQueue(self._unscheduled)
        self.counts: HeldSeatCounts | None = None
        self.schedule_inherited_leases()

    @property
    def next_expiry(self) -> float:
        """The time at which `LicenseService.expire` must run again. No lease expires earlier."""
        is_counting = self.counts is not None and not self.counts.is_complete
        return (
            self._term_started_at
            if self._unscheduled or is_counting
            else self.expiry_schedule.next_check_at
        )

    def update_indexes(self, records: Sequence[Record]) -> None:
        """Update the index of shared seats, and the counts for MAX and RESERVE, for new records.

        Call this before the records are applied to the table.
        """
        self.groups.update(records)
        if self.counts is not None:
            self.counts.update(records)

    def get_seat_counts(self) -> HeldSeatCounts | None:
        """Return the counts of held seats for MAX, RESERVE and LINGER; None without such rules.

        The counts are made by a scan of the seat table, once for each options file. For a large
        table they are incomplete at first, and `LicenseService.expire` continues the scan in steps.
        """
        if self.rules is None or not self.rules.needs_counts:
            return None
        if self.counts is None or self.counts.rules is not self.rules:
            self.counts = HeldSeatCounts(self.rules, self.table)
        return self.counts

    def create_planner(self, now: float) -> SeatWritePlanner:
        """Return a `SeatWritePlanner` that makes the records for the next write to the seat table."""
        return SeatWritePlanner(
            config=self.config,
            rules=self.rules,
            table=self.table,
            groups=self.groups,
            version=self.write_log.next_version,
            wall_s=self.config.wall_epoch_s + now,
        )

    # --- what a reply waits for -------------------------------------------------------------------

    def build_decision(
        self,
        response: ApiResponse,
        records: Sequence[Record],
        usage_events: Sequence[UsageEvent],
        required_write: int = 0,
    ) -> RequestDecision:
        """Return a `RequestDecision` whose reply the master sends only after ``records`` are stored.

        If there are no records, the reply may still depend on the records of an earlier decision.
        ``needs_op`` is then the serial number of the write that stores them, or 0 for none.
        """
        required_write = self.write_log.next_version.op if records else required_write
        return RequestDecision(
            response=response,
            required_write=required_write,
            records=tuple(records),
            usage_events=tuple(usage_events),
        )

    def get_write_number(self, record: Record) -> int:
        """Return the serial number of the write that stores ``record`` in the seat table.

        A reply that depends on the record must wait until that write is done. A record from an
        earlier term is already stored, so the result is then 0, which means "do not wait".
        """
        return record.version.op if record.version.term == self.write_log.term else 0

    # --- keeping seats ----------------------------------------------------------------------------

    def schedule_inherited_leases(self) -> None:
        """Set the expiry times of the next `MAX_EXPIRY_CHECKS` leases that this master has taken over.

        Renewals are not stored, so a new master cannot know when a lease was last renewed. Each
        lease therefore gets a full ttl from the start of this term. So does each place in a queue.
        """
        some = self._unscheduled[-MAX_EXPIRY_CHECKS:]
        del self._unscheduled[-MAX_EXPIRY_CHECKS:]
        for seat in some:
            grant = require_grant(seat)
            # The seats of a suite end with those of the component.
            if grant.id.startswith(SUITE_PREFIX):
                continue
            if grant.id not in self.expiry_schedule and self.table.first_seat(grant.id):
                self.extend_lease(grant, self._term_started_at)

    def extend_lease(self, grant: SeatGrant, now: float) -> None:
        """Keep the seats of a checkout, or its place in a queue, for another ttl from ``now``.

        A borrowed seat is instead kept until one ttl after the end of the loan, since the
        borrower's clock may be behind (B5).
        """
        lent_s = grant.borrowed_until - grant.granted_at
        # A loan ends at most its own length from now. Suppose that a loan of 3 days was granted
        # while the server's clock was a year ahead. After the clock is corrected, the seat is kept
        # for 3 days, and not for a year.
        since = max(now, min(grant.borrowed_until - self.config.safe_epoch_s, now + lent_s))
        self.expiry_schedule.set_expiry(grant.id, since + timing.with_drift_margin_s(grant.ttl_s))

    def is_borrowed(self, grant: SeatGrant, now: float) -> bool:
        """Whether this grant is a loan that has not ended yet."""
        return grant.borrowed_until > self.config.safe_epoch_s + now

    def is_within_borrow_period(self, grant: SeatGrant, now: float) -> bool:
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
        seats, usage = self.create_planner(now).plan_release(ids, reason, is_replaced=is_replaced)
        for checkout_id in ids:
            self.expiry_schedule.discard(checkout_id)
        for seat in seats:
            if seat.grant and is_lingering(seat.grant):
                self.extend_lease(seat.grant, now)
        return [*seats], usage

    def leave_queue(
        self, checkout_id: str, reason: str = ""
    ) -> tuple[tuple[SeatRecord, ...], tuple[UsageEvent, ...]]:
        """Take a checkout out of its queue, and return the records to write and the events to log.

        Both results are empty if the checkout is not queued. ``reason`` is for the log.
        """
        request = self.queue.remove(checkout_id)
        if request is None:
            return (), ()
        self.expiry_schedule.discard(QUEUED_PREFIX + checkout_id)
        freed = self.table.plan_release(QUEUED_PREFIX + checkout_id, self.write_log.next_version)
        return freed, (request_event("DEQUEUED", request, reason=reason),)

    def find_unlicensed_leases(self, ids: Iterable[str], now: float) -> Collection[str]:
        """Return the ``ids`` of the leases that must end because their license line has ended.

        The server lets a lease go on for a grace time after the end of its line. After that, the
        lease may stay only if the feature's other lines cover its version and have enough seats for
        all holders.
        """
        if not self.enforces_license_expiry:
            return ()
        wall_s = self.config.safe_epoch_s + now
        return dict.fromkeys(
            iter_unlicensed_leases(
                self.table, self.config, ids, wall_s=wall_s, grace_s=self._grace_s
            )
        )
