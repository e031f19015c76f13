"""Decide on checkouts, renewals and returns, for the master of one term.

A master creates its service when it has the whole seat table, and discards it when the term ends.
The service does not know whether this server is still master: its caller checks that.

Three rules keep a seat from being granted twice:

- No reply leaves before the records that it relies on are stored (`RequestDecision.needs_op`). So the next
  master knows each grant that a client has heard of (G2).
- A new master keeps each seat that it finds for a whole ttl, since its holder may have renewed it
  just before the change (`MasterTermState.schedule_some`).
- The client chooses the id of a checkout. A request that is sent again gets the seats that its id
  holds, and no further ones (G3).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from palserver.licensing.decision import RequestDecision, SeatWriteLog
from palserver.licensing.handlers.checkins import handle_checkin
from palserver.licensing.handlers.checkouts import CheckoutHandler
from palserver.licensing.handlers.renewals import handle_renewal
from palserver.licensing.handlers.usage_report import EntryCache, UsageReportBuilder
from palserver.licensing.rules.option_rules import OptionRules
from palserver.licensing.term_state import MasterTermState
from palserver.licensing.tracking.expiry import MAX_EXPIRY_CHECKS
from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.licensing.tracking.removal import build_tombstones, iter_user_grants
from palserver.licensing.tracking.sharing import SUITE_PREFIX
from palserver.licensing.usage_log import UsageEvent, request_event
from palserver.model import timing
from palserver.model.limits import MAX_IDS_PER_REQUEST
from palserver.model.node_config import NodeConfig
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout, Renew, Request, Return, Usage
from palserver.model.seats import Record, SeatTable, require_grant

EXPIRY_BATCH_SIZE = 100
"""The most leases that one call of `expire` ends, so that requests wait about 5 ms at most."""


class LicenseService:
    """Decides the checkouts, renewals and returns of one master's term, one at a time.

    The service only reads the seat ``table``. The caller must apply the records of each decision to
    the table before it asks for the next decision. Otherwise the next checkout would find the same
    seats free. In all methods, ``now`` is the master's elapsed time in seconds.

    Args:
        failover: How long a change of master may take, in seconds.
        grace_s: How long leases are still renewed after the end of their license.

    Attributes:
        state: What the decisions are based on: the seat table, the license, the options file, the
            queues and the times at which leases expire.
    """

    def __init__(
        self,
        config: NodeConfig,
        table: SeatTable,
        write_log: SeatWriteLog,
        *,
        failover_s: float,
        now: float,
        rules: OptionRules | None = None,
        grace_s: float = timing.NEVER,
    ) -> None:
        self.state = MasterTermState(
            config, table, write_log, failover_s=failover_s, now=now, rules=rules, grace_s=grace_s
        )
        self.checkout_handler = CheckoutHandler(self.state)
        self._usage_entry_cache: EntryCache = {}

    @property
    def next_expiry(self) -> float:
        """The time at which the master must run `expire` again. No lease expires earlier."""
        return self.state.next_expiry

    def handle_request(self, request: Request, *, waited_s: float, now: float) -> RequestDecision:
        """Decide on a request. The caller applies and stores the records of the decision."""
        decision = self._dispatch(request, waited_s, now)
        self.state.update_indexes(decision.records)
        return decision

    def _dispatch(self, request: Request, waited_s: float, now: float) -> RequestDecision:
        if isinstance(request, Checkout):
            return self.checkout_handler.handle(request, waited_s, now)
        if isinstance(request, Renew | Return) and len(request.ids) > MAX_IDS_PER_REQUEST:
            detail = (
                f"A request must name at most {MAX_IDS_PER_REQUEST} ids, got {len(request.ids)}."
            )
            return RequestDecision(response=problem_response("bad-request", detail))
        if isinstance(request, Renew):
            return handle_renewal(self.state, request, waited_s, now)
        if isinstance(request, Return):
            return handle_checkin(self.state, request, now)
        report = self._create_report_builder(
            show_ids=isinstance(request, Usage) and request.shows_ids
        )
        after = request.after if isinstance(request, Usage) else None
        return RequestDecision(response=ApiResponse(status=200, body=report.build_page(after, now)))

    def expire(self, now: float) -> tuple[tuple[Record, ...], tuple[UsageEvent, ...]]:
        """Return the records that end expired leases and places in queues, and the events to log.

        One call handles a limited number of seats. `next_expiry` says when to call again.
        """
        state = self.state
        state.schedule_inherited_leases()
        if state.counts is not None:
            state.counts.count_next_batch()
        ids: list[str] = []
        dequeued: list[UsageEvent] = []
        seats = 0
        for checkout_id in state.expiry_schedule.pop_expired(now):
            seat = state.table.first_seat(checkout_id)
            if seat and state.is_within_borrow_period(require_grant(seat), now):
                # The clock was set back since the end was computed. The borrower may still use the
                # seat, so it must not go to anybody else.
                state.extend_lease(require_grant(seat), now)
                continue
            if checkout_id.startswith(QUEUED_PREFIX):
                left = state.queue.remove(checkout_id.removeprefix(QUEUED_PREFIX))
                dequeued += [request_event("DEQUEUED", left, reason="SILENT")] if left else []
            ids.append(checkout_id)
            seats += require_grant(seat).count if seat else 0
            if seats >= MAX_EXPIRY_CHECKS or len(ids) >= EXPIRY_BATCH_SIZE:
                break
        records, usage = state.release(ids, now, reason="EXPIRED")
        state.update_indexes(records)
        return tuple(records), (*usage, *dequeued)

    # --- for the administrator --------------------------------------------------------------------

    def reconfigure(self, config: NodeConfig, rules: OptionRules | None) -> None:
        """Continue with another license and options file. Whoever holds seats keeps them."""
        state = self.state
        state.config, state.rules = config, rules
        state.table.set_features(config.features)
        state.counts = None
        state.get_seat_counts()

    def find_checkout_ids(self, feature: str, user: str, host: str | None) -> list[str]:
        """Return the ids of a user's checkouts of a feature on ``host``, or on any host if None.

        Scans the whole seat table.
        """
        return [grant.id for grant in iter_user_grants(self.state.table, feature, user, host)]

    def remove_checkouts(
        self, wanted: Iterable[str], *, force: bool, now: float
    ) -> RequestDecision:
        """End these checkouts for the administrator, and refuse their ids for a week.

        Borrowed seats are freed only with ``force``. The reply lists the checkouts that were
        ``removed``, and those that stay ``borrowed``. The caller applies and stores the records of
        the decision.
        """
        state = self.state
        body: dict[str, list[object]] = {"removed": [], "borrowed": []}
        ids = []
        for grant in map(require_grant, filter(None, map(state.table.first_seat, wanted))):
            entry = {"holder": grant.holder, "count": grant.count}
            stays = state.is_borrowed(grant, now) and not force
            entry["borrowed"] = bool(grant.borrowed_until)
            body["borrowed" if stays else "removed"].append(entry)
            ids += [] if stays else [grant.id.removeprefix(SUITE_PREFIX)]
        version = state.write_log.next_version
        records, usage = state.release(ids, now, reason="REMOVED")
        for record in build_tombstones(state.table, ids, version, state.config.wall_epoch_s + now):
            state.extend_lease(require_grant(record), now)
            records.append(record)
        state.update_indexes(records)
        return state.build_decision(ApiResponse(status=200, body=body), records, usage)

    def summarize_pools(self, now: float) -> list[dict[str, Any]]:
        """Return the seat counts of each feature, such as how many are licensed, in use and queued.

        Each entry has the form of a feature in the reply to ``/v1/usage``, with empty lists of
        holders.
        """
        return self._create_report_builder(show_ids=False).summarize_pools(now)

    def _create_report_builder(self, *, show_ids: bool) -> UsageReportBuilder:
        state = self.state
        return UsageReportBuilder(
            config=state.config,
            table=state.table,
            queue=state.queue,
            expiry_schedule=state.expiry_schedule,
            counts=state.get_seat_counts(),
            rules=state.rules,
            show_ids=show_ids,
            entry_cache={} if show_ids else self._usage_entry_cache,
        )
