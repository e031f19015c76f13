"""Serve one term: decide on each request at once, store the decisions in batches, then answer.

A decision changes the table in memory at once, so the next request already sees the seat as taken.
But no client hears of a decision before the store has confirmed it. If the server dies or is
deposed in between, the next master lacks only grants that no client has received.

Each decision that changes seats is an *operation*, and has the next number of the term. A reply
names in `RequestDecision.needs_op` the operation that must be stored before it may leave.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import Any

from palserver import clock
from palserver.events.causes import DenialExplainer
from palserver.history.recorder import Change
from palserver.licensing.decision import RequestDecision
from palserver.licensing.rules.option_rules import build_option_rules
from palserver.licensing.service import LicenseService
from palserver.licensing.tracking.sharing import get_feature
from palserver.licensing.usage_log import UsageEvent
from palserver.model import timing
from palserver.model.clock_trust import CLOCK_JUMP_THRESHOLD_S
from palserver.model.matched_text import CANNOT_STORE
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout, Request, Return
from palserver.model.seats import (
    Record,
    RecordVersion,
    SeatRecord,
    first_fencing_token,
    require_grant,
)
from palserver.store.base import MasterTerm, SeatStore

LICENSE_GRACE_PERIOD_S = 24 * timing.HOUR_S
"""How long held seats are renewed after their license has ended."""

MIN_TTL_S = 1.0
"""The least ttl that a client can ask for: a shorter lease may end while its grant is stored."""

BATCH_LOOP_ITERATIONS = 3
"""How many turns of the event loop lie between an answer and that client's next decision."""

NOT_COMMITTED = problem_response(
    "electing",
    "The request was not stored in time; ask again.",
    retry_after_s=0.1,
    may_have_acted=True,
)
READ_ONLY = problem_response(
    "overloaded",
    f"The license server {CANNOT_STORE} at the moment; see its log.",
    retry_after_s=1.0,
)

ResponseFuture = asyncio.Future[ApiResponse]


class MasterRequestProcessor:
    """This server during one term: it runs the license service, and stores what that decides.

    The table is ahead of the store by the unwritten records. So if a write fails, the term ends,
    and the next one begins with a new `MasterRequestProcessor` and the table that the store has. ``publish`` gets
    each change and event once it is stored.

    Attributes:
        next_version: The version that the next operation gets. With `count_pending_records`, this is
            the `WriteLog` that the service needs.
    """

    def __init__(
        self,
        store: SeatStore,
        term: MasterTerm,
        config: NodeConfig,
        publish: Callable[[Sequence[Change], Sequence[UsageEvent]], None],
    ) -> None:
        self.term = term.number
        self.next_version = RecordVersion(term.number, 1)
        self.is_read_only = term.is_read_only
        self._store = store
        self._table = term.table
        self._publish = publish
        self._loop = asyncio.get_running_loop()
        self._stored_op = 0
        self._records: list[Record] = []
        self._changes: list[Change] = []
        self._events: list[UsageEvent] = []
        self._waiting: list[tuple[ResponseFuture, RequestDecision]] = []
        self._has_work = asyncio.Event()
        self._is_ending = False
        self._expiry: asyncio.Handle | None = None
        self._expiry_at = timing.NEVER
        self._table.set_features(config.features)
        self._table.advance_fencing_token(first_fencing_token(term.number))
        self._causes = DenialExplainer(self._table)
        self.service = self._new_service(config)

    @property
    def is_serving(self) -> bool:
        """Whether requests may be decided now."""
        return not self._is_ending and self._store.is_master()

    def count_pending_records(self) -> int:
        """See `WriteLog`."""
        return len(self._records)

    def handle_request(
        self, request: Request, answer: ResponseFuture, *, waited_s: float = 0.0
    ) -> None:
        """Decide on a request. ``answer`` gets the reply when all that it relies on is stored."""
        if self.is_read_only and self._would_write(request):
            answer.set_result(READ_ONLY)
            return
        if isinstance(request, Checkout) and request.ttl_s and request.ttl_s < MIN_TTL_S:
            request = replace(request, ttl_s=MIN_TTL_S)
        decision = self.service.handle_request(request, waited_s=waited_s, now=clock.elapsed_s())
        if decision.response.status == HTTPStatus.CONFLICT:
            # A client takes a denial as final, and asks no other server. So the denial waits for
            # all earlier operations: it must not count seats that may never be stored.
            decision = replace(decision, required_write=self.next_version.op - 1)
        if decision.usage_events and decision.response.status >= HTTPStatus.BAD_REQUEST:
            decision = self._causes.add_cause(decision, self.next_version.op)
        self.submit(decision, answer)

    def submit(self, decision: RequestDecision, answer: ResponseFuture) -> None:
        """Apply a decision that the service has just made, and answer now or after its write."""
        if not self.is_read_only:
            self._apply(decision.records, decision.usage_events)
        if self.is_read_only or decision.required_write <= self._stored_op:
            answer.set_result(decision.response)
        else:
            self._waiting.append((answer, decision))

    def held_checkouts(self) -> Iterable[SeatRecord]:
        """Return the first seat of each checkout."""
        return self._table.held_checkouts()

    def count_checkouts(self) -> int:
        """Count the checkouts that hold seats."""
        return self._table.count_checkouts()

    def is_held(self, checkout_id: str) -> bool:
        """Whether seats are held under this id."""
        return self._table.first_seat(checkout_id) is not None

    def seats_in_use(self, feature: str) -> int:
        """Count the taken seats of a feature."""
        return self._table.seats_in_use(feature)

    def holders(self, feature: str) -> Iterator[dict[str, Any]]:
        """Yield who holds seats of a feature. Scans the table."""
        return (
            require_grant(seat).holder
            for seat in self._table.held_checkouts()
            if get_feature(seat) == feature
        )

    def reconfigure(self, config: NodeConfig) -> None:
        """Serve another license and other options from now on."""
        rules = build_option_rules(config.options, config.lines) if config.options else None
        self.service.reconfigure(config, rules)
        self._schedule_expiry()

    def tick(self, config: NodeConfig, extended_ttl_s: float = 0.0) -> None:
        """Follow the wall clock of ``config`` and the grown ttl, and forget old returned ids."""
        if abs(config.safe_epoch_s - self._scheduled_by) > CLOCK_JUMP_THRESHOLD_S:
            # The wall clock has jumped, and borrowed seats end by that clock. A new service
            # schedules their ends again.
            self.service = self._new_service(config)
            self._schedule_expiry()
        self.service.state.config = config
        # A client must not hear a ttl that cannot be stored: the next term would not wait for it.
        self.service.state.extended_ttl_s = 0.0 if self.is_read_only else extended_ttl_s
        if self._expiry is not None and self._expiry_at <= clock.elapsed_s():
            # The timers of an event loop stand still while the machine sleeps.
            self._expiry.cancel()
            self._expire()
        dead_s = timing.with_drift_margin_s(max(config.ttl_s, timing.MIN_TOMBSTONE_LIFETIME_S))
        self._table.prune_tombstones(before=clock.elapsed_s() - dead_s)

    def step_down(self) -> None:
        """Decide nothing more. `run` returns when the decided requests are answered."""
        self._is_ending = True
        self._has_work.set()

    async def run(self) -> None:
        """Write batches and send their answers until the term ends. Raises StoreError.

        A request that still waits then is told to ask again, and that it may have had its effect.
        """
        self._schedule_expiry()
        try:
            while self._store.is_master() and (self._records or not self._is_ending):
                await self._has_work.wait()
                await self._gather()
                self._has_work.clear()
                await self._write_batch()
        finally:
            self._is_ending = True
            if self._expiry is not None:
                self._expiry.cancel()
            for answer, _ in self._waiting:
                if not answer.done():
                    answer.set_result(NOT_COMMITTED)

    async def _gather(self) -> None:
        """Under load, let the requests that have already arrived join the batch."""
        if len(self._waiting) > 1:
            for _ in range(BATCH_LOOP_ITERATIONS):
                await asyncio.sleep(0)

    async def _write_batch(self) -> None:
        """Store what was decided since the last batch, and send the replies that waited."""
        records, changes, events = self._records, self._changes, self._events
        self._records, self._changes, self._events = [], [], []
        last_op = self.next_version.op - 1
        if records:
            await self._store.write(records)
        self._publish(changes, events)
        # The write may have taken so long that another server is master by now. A reply from here
        # could promise a seat that the successor has freed.
        if not self._store.is_master():
            self._is_ending = True
            return
        self._stored_op = last_op
        waiting = self._waiting
        self._waiting = []
        for answer, decision in waiting:
            if decision.required_write > last_op:
                self._waiting.append((answer, decision))
            elif not answer.done():
                answer.set_result(decision.response)

    def _apply(self, records: Sequence[Record], events: Sequence[UsageEvent]) -> None:
        """Change the table as one operation, and add the records and events to the next batch."""
        if records:
            self._changes += [(self._table.current_record(record), -1) for record in records]
            self._changes += [(record, 1) for record in records]
            self._table.apply(records, clock.elapsed_s())
            self._records += records
            self.next_version = RecordVersion(self.term, self.next_version.op + 1)
        if records or events:
            self._events += events
            self._has_work.set()
        self._schedule_expiry()

    def _would_write(self, request: Request) -> bool:
        """Whether a request is a new checkout or a return, which a read-only term refuses."""
        if isinstance(request, Checkout):
            return not self._table.first_seat(request.id)
        return isinstance(request, Return)

    def _new_service(self, config: NodeConfig) -> LicenseService:
        self._scheduled_by = config.safe_epoch_s
        return LicenseService(
            config,
            self._table,
            self,
            failover_s=self._store.view().failover_s,
            now=clock.elapsed_s(),
            rules=build_option_rules(config.options, config.lines) if config.options else None,
            grace_s=LICENSE_GRACE_PERIOD_S,
        )

    def _schedule_expiry(self) -> None:
        """Set the timer for the next seat that expires, unless it is set for an earlier time."""
        due = self.service.next_expiry
        if due < self._expiry_at and not self.is_read_only:
            if self._expiry is not None:
                self._expiry.cancel()
            self._expiry_at = due
            self._expiry = self._loop.call_later(due - clock.elapsed_s(), self._expire)

    def _expire(self) -> None:
        self._expiry_at = timing.NEVER
        if self.is_serving:
            self._apply(*self.service.expire(clock.elapsed_s()))
