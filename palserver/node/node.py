"""One license server through all its terms.

While it is master, it passes requests to its `MasterRequestProcessor`. Otherwise it names the master to the client,
or *parks* the request: it keeps it unanswered for a while, until there is a master.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, replace
from itertools import count
from typing import Any

from palserver import clock
from palserver.config.files.access_keys import check_access_key_exposure
from palserver.config.files.loader import LoadedFiles
from palserver.config.host.machine import get_server_host
from palserver.config.message_context import replace_flags_with_ini_keys
from palserver.config.settings import Settings
from palserver.events.causes import add_denial_cause
from palserver.events.log import EVENT_WRITE_ALERT, EventLog
from palserver.history.denials import DenialAggregator, get_denial_reason
from palserver.history.recorder import Change, UsageRecorder
from palserver.licensing.checks.address_families import address_family_alerts
from palserver.licensing.decision import deny
from palserver.licensing.usage_log import UsageEvent
from palserver.model.addresses import format_server_name
from palserver.model.alerts import Alert, ServerHealth, has_valid_line
from palserver.model.clock_trust import CLOCK_JUMP_THRESHOLD_S, ClockJumpMonitor
from palserver.model.digests import digest_configuration, digests_by_part
from palserver.model.license_lines import describe_seats
from palserver.model.long_poll import LongPollQueue, MasterHint
from palserver.model.matched_text import LOG_MASTER
from palserver.model.problems import ApiResponse, format_utc
from palserver.model.requests import Checkout, ClientCall, Status
from palserver.model.seats import SeatRecord
from palserver.model.timing import HOUR_S, LONG_AGO
from palserver.node import plaintext_clients
from palserver.node.adaptive_ttl import AdaptiveTtl
from palserver.node.configuration import build_node_config, build_request_guard, with_clock_state
from palserver.node.master import MasterRequestProcessor, ResponseFuture
from palserver.state_dir.clock_file import read_saved_clock, write_saved_clock
from palserver.state_dir.debug_log import DebugLog
from palserver.store.base import MasterTerm, SeatStore, StoreError
from palserver.wire.codec import Headers
from palserver.wire.guard import unauthorized_response

TICK_INTERVAL_S = 0.25
RETRY_AFTER_S = 0.1
HISTORY_UPDATE_INTERVAL_S = 300.0
"""How often the hours of held seats are added to the history."""

ALERT_REPEAT_INTERVAL_S = 24 * HOUR_S

HISTORY_WRITE_ALERT = Alert(
    kind="history", text="The usage history cannot be written; see the log."
)

log = logging.getLogger("palserver")


class ServerNode:
    """A running license server: it takes decoded requests, and keeps the status and the warnings.

    The sockets and HTTP are in `palserver.web`. A node lives on one event loop.

    Attributes:
        files: What is in force; ``config``, ``guard`` and ``digests`` follow from it.
        trust: How far the wall clock can be believed.
        addresses: The IP addresses on which the server listens.
        notices: Alerts from outside the node, by what has found them.
        denials: Since the start, by feature and problem. Unknown features have an empty name.
        hold_cause: Why this server must grant no seat, whatever its store says; see `hold_back`.
        gives_way_to: The servers for which it would hold back, for the status reply.
        on_state: Called whenever `state` may have changed.
    """

    store_cpu_cost_s = 0.0
    """The CPU time that a checkout and its return take in other processes."""

    def __init__(
        self,
        settings: Settings,
        files: LoadedFiles,
        store: SeatStore,
        debug_log: DebugLog,
        *,
        port: int,
    ) -> None:
        self.settings = settings
        self.store = store
        self.clock_monitor = ClockJumpMonitor(
            clock.wall_s(), clock.elapsed_s(), read_saved_clock(settings.state_dir)
        )
        self.clock_monitor.update(clock.wall_s(), clock.elapsed_s())
        self.history = UsageRecorder(settings.state_dir, self.clock_monitor)
        self.events = EventLog(settings.state_dir)
        self.denial_counts: Counter[tuple[str, str]] = Counter()
        self._repeated_denials = DenialAggregator()
        self.adaptive_ttl = AdaptiveTtl(fixed=settings.ttl is not None)
        self.plaintext_clients = plaintext_clients.PlaintextClientTracker()
        self.addresses: Sequence[str] = ()
        self.alerts_by_source: dict[str, Sequence[Alert]] = {}
        self.debug_log = debug_log
        self._port = port
        self._master: MasterRequestProcessor | None = None
        self._leading: asyncio.Task[MasterTerm] | None = None
        self.became_master = asyncio.Event()
        self._is_stopping = False
        self.suspension_reason = ""
        self.yields_to: Sequence[str] = ()
        self.on_state_change: Callable[[], None] = lambda: None
        self._may_lead = asyncio.Event()
        self._may_lead.set()
        self._long_polls = LongPollQueue()
        self._long_poll_futures: dict[int, ResponseFuture] = {}
        self._numbers = count(1)
        self.incarnation = int(clock.wall_s() * 1000)
        self._warned_at: dict[tuple[str, str], float] = {}
        self._settled_at = LONG_AGO
        store.on_change = self._on_store_change
        self.configure(files)

    @property
    def master(self) -> MasterRequestProcessor | None:
        """The present term, while this server may decide."""
        master = self._master
        return master if master and master.is_serving and not self.suspension_reason else None

    def configure(self, files: LoadedFiles) -> None:
        """Put these files in force."""
        self.files = files
        self.config = with_clock_state(build_node_config(self.settings, files), self.clock_monitor)
        self.guard = build_request_guard(self.settings, files)
        self.digests = digest_configuration(self.config, files.options)
        self.name = format_server_name((get_server_host(files.server), self._port))
        self.history.configure(files.options)
        if self._master:
            self._master.reconfigure(self.config)
            self.update_history()
        self._warned_at.clear()
        for remark in (*files.lint_messages, *self.settings.override_warnings):
            log.warning("%s", remark)
        for feature, lines in files.lines.items():
            log.info("%s: %s", feature, describe_seats(lines, self.license_time_s()))
        log.info("Options file: %s", files.options.path if files.options else "none")
        self._log_alerts()

    def license_time_s(self) -> float:
        """Return the time by which licenses end: this clock's, unless two other servers differ."""
        wall_s = clock.wall_s()
        elapsed_s = clock.elapsed_s()
        majority = self.clock_monitor.find_overruling_clock(wall_s - elapsed_s)
        return majority.wall_s + elapsed_s if majority else wall_s

    def _update_active_license_lines(self) -> None:
        """Go over to the license lines that count now, such as a renewal in another file."""
        files = self.files.as_of(self.license_time_s())
        if files.has_same_license_lines(self.files):
            self.files = files
        else:
            log.info("Other license lines count from now on.")
            self.poll_clock()
            self.configure(files)

    # --- terms ------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Serve each term that the store hands out, until `stop`."""
        while not self._is_stopping:
            self._leading = asyncio.create_task(self._lead())
            await asyncio.wait([self._leading])
            if self._leading.cancelled():
                continue
            if not self._is_stopping:
                await self._serve_term(self._leading.result())

    async def _lead(self) -> MasterTerm:
        await self._may_lead.wait()
        return await self.store.become_master(self.config.features)

    def set_suspension(self, reason: str) -> None:
        """End the term, and begin no other until this is called with an empty ``cause``."""
        was_held, self.suspension_reason = self.suspension_reason, reason
        if not reason:
            self._may_lead.set()
        elif not was_held:
            self._may_lead.clear()
            if self._leading:
                self._leading.cancel()
            self._on_store_change()

    def stop(self) -> None:
        """Let `run` return when all decided requests are answered."""
        self._is_stopping = True
        if self._master:
            self._master.step_down()
        if self._leading:
            self._leading.cancel()
        for parked in self._long_polls.pop_oldest():
            self._answer_parked(parked.call.token, self._master_hint().no_master_response())

    async def _serve_term(self, term: MasterTerm) -> None:
        self._master = MasterRequestProcessor(self.store, term, self.config, self._record_usage)
        self.update_history()
        self.history.begin_term(term.table.records())
        self.became_master.set()
        self._record_new_term(term)
        log.info("%s %s", LOG_MASTER, get_server_host(self.files.server))
        self._on_store_change()
        try:
            await self._master.run()
        except StoreError as error:
            log.error("%s %s", error.message, error.advice)  # noqa: TRY400 - not a defect
        finally:
            self.flush_repeated_denials()
            self.update_history(final=True)
            self._master = None

    def _record_new_term(self, term: MasterTerm) -> None:
        """Note a change of master as an event. A single server has none."""

    def _on_store_change(self) -> None:
        """Serve the parked requests if this server is master; else answer those that are due."""
        self.on_state_change()
        now = clock.elapsed_s()
        master = self.master
        if master:
            for parked in self._long_polls.pop_oldest():
                answer = self._long_poll_futures[parked.call.token]
                if not answer.done():
                    master.handle_request(
                        parked.call.request, answer, waited_s=now - parked.received_at
                    )
            return
        if self._master:
            self._master.step_down()
        for token, reply in self._long_polls.pop_finished(self._master_hint(), now):
            self._answer_parked(token, reply)

    # --- clients ----------------------------------------------------------------------------------

    def handle_call(self, call: ClientCall) -> ResponseFuture:
        """Return the future reply to a request. Cancel it to drop a request that is parked."""
        loop = asyncio.get_running_loop()
        answer: ResponseFuture = loop.create_future()
        self._update_active_license_lines()
        if isinstance(call.request, Status):
            answer.set_result(ApiResponse(status=200, body=self._build_status()))
        elif master := self.master:
            master.handle_request(call.request, answer)
        else:
            token = next(self._numbers)
            call = replace(call, token=token, park_s=0.0 if self._is_stopping else call.park_s)
            if refused := self._long_polls.enqueue_or_reject(
                call, self._master_hint(), clock.elapsed_s()
            ):
                answer.set_result(refused)
            else:
                self._long_poll_futures[token] = answer
                # An event loop may run a timer a little early, when the request would not be due
                # yet.
                timer = loop.call_later(call.park_s + 0.002, self._on_store_change)
                answer.add_done_callback(lambda _: self._forget_parked(token, timer))
        return answer

    def reject_if_unauthorized(self, call: ClientCall, headers: Headers) -> ApiResponse | None:
        """Return the refusal of a request that lacks an access key, and log a denied checkout."""
        if self.guard.is_authorized(call.request, headers):
            return None
        refused = unauthorized_response(headers, is_master=self.master is not None)
        if self.master and isinstance(call.request, Checkout):
            self._record_usage((), add_denial_cause(deny(call.request, refused)).usage_events)
        return refused

    def common_response_fields(self) -> dict[str, object]:
        """Return the members of every reply."""
        view = self.store.view()
        role = self.files.role.value
        return {"node": self.name, "role": role, "cluster": view.cluster, "term": view.term}

    def _answer_parked(self, token: int, reply: ApiResponse) -> None:
        if not self._long_poll_futures[token].done():
            self._long_poll_futures[token].set_result(reply)

    def _forget_parked(self, token: int, timer: asyncio.Handle) -> None:
        timer.cancel()
        self._long_polls.discard(token)
        del self._long_poll_futures[token]

    def _master_hint(self) -> MasterHint:
        """Return what a client is told about the master when this server does not serve."""
        view = self.store.view()
        other = None if view.master is self.files.role else view.master
        return MasterHint(
            master=other,
            master_term=view.term,
            quorum=view.quorum and (self.files.license.is_triad or not self.suspension_reason),
            retry_s=RETRY_AFTER_S,
            cause=self.suspension_reason or view.cause,
        )

    # --- what it reports --------------------------------------------------------------------------

    def state(self) -> str:
        """Return the ``state`` of the status reply, which is answered also without a quorum."""
        if self.master:
            return "master"
        hint = self._master_hint()
        if not hint.quorum:
            return "no_quorum"
        if not hint.master:
            return "electing"
        return (
            "standby" if self.store.view().is_ready and not self.suspension_reason else "starting"
        )

    def is_in_production(self) -> bool:
        """Whether this server is master or standby with its current SERVER lines."""
        return self.state() in {"master", "standby"}

    def is_store_lagging(self) -> bool:
        """Whether clients must be held back, so that the store gets the time to keep its term."""
        return False

    def health(self) -> str:
        """Return `state`, or why a server in that state grants nothing."""
        if not has_valid_line(self.files.lines, self.license_time_s()):
            return "unlicensed"
        if clock.wall_s() >= self.files.certificate_until_s:
            return "certificate_expired"
        return "read_only" if self.master and self.master.is_read_only else self.state()

    def held_checkouts(self) -> Iterable[SeatRecord]:
        """Return the first seat of each checkout, as far as this server knows them."""
        return self._master.held_checkouts() if self._master else ()

    def seats_in_use(self, feature: str) -> int:
        """Count the taken seats of a feature, as far as this server knows them."""
        return self._master.seats_in_use(feature) if self._master else 0

    def pool_usage(self) -> Sequence[Any]:
        """Return the counts of each feature; only a master knows them."""
        return self._master.service.summarize_pools(clock.elapsed_s()) if self._master else ()

    def alerts(self) -> list[Alert]:
        """Return what needs attention now."""
        alerts = [
            *self.store.view().alerts,
            *self.clock_monitor.alerts(),
            *([HISTORY_WRITE_ALERT] if self.history.is_failing else []),
            *(
                [EVENT_WRITE_ALERT]
                if self.events.is_failing or self.events.error_suppressor.has_failed_recently
                else []
            ),
            *check_access_key_exposure(self.settings),
            *self.adaptive_ttl.alerts,
            *self.plaintext_clients.alerts(self.settings, is_master=bool(self.master)),
            *(alert for alerts in self.alerts_by_source.values() for alert in alerts),
            *self.files.alerts_at(self.license_time_s()),
            *address_family_alerts(self.files.single_ip_version_rules, self.addresses),
        ]
        return [
            replace(e, text=replace_flags_with_ini_keys(e.text, self.settings))
            for e in dict.fromkeys(alerts)
        ]

    def health_by_server(self) -> dict[str, ServerHealth]:
        """Return how this server is, and each other one that it hears; by ``port@host``."""
        return {self.name: ServerHealth(self.health(), [alert.text for alert in self.alerts()])}

    async def publish_health(self) -> None:
        """Tell the other servers how this one is, until cancelled. A single server has none."""

    def _build_status(self) -> dict[str, object]:
        view = self.store.view()
        master = self.files.role if self.master else self._master_hint().master
        gives_way_to = [*self.yields_to, *(() if self.master else view.yields_to)]
        return {
            "state": self.state(),
            "quorum": self._master_hint().quorum,
            "master": master.value if master else None,
            "incarnation": self.incarnation,
            "seq": next(self._numbers),
            "triad": list(self.config.triad),
            "primary_is_master": self.config.primary_is_master,
            "heartbeat_interval_s": view.heartbeat_interval_s,
            "failover_s": view.failover_s,
            "server_time": format_utc(clock.wall_s()),
            "protocol": "1",
            "software": self.config.software,
            "configuration": digests_by_part(self.digests),
            "hears": [role.value for role in view.reachable_peers],
            "warnings": [asdict(alert) for alert in self.alerts()],
            **({"advice": list(view.advice)} if view.advice else {}),
            **({"gives_way_to": gives_way_to} if gives_way_to else {}),
            **({} if self.files.license.is_triad else {"hostid": self.files.server.hostid}),
        }

    def _record_usage(self, changes: Sequence[Change], events: Sequence[UsageEvent]) -> None:
        """Pass stored changes and events to the history, the list of events and the debug log."""
        with self.events.error_suppressor:
            listed, counts = self._repeated_denials.aggregate(
                events, self.config.features, clock.elapsed_s()
            )
            self.history.record(changes, counts)
            self._list(listed)
            for event in events:
                if event.kind == "DENIED":
                    feature = event.feature if event.feature in self.config.features else ""
                    self.denial_counts[feature, get_denial_reason(event)] += 1

    def flush_repeated_denials(self) -> None:
        """List the denials that are folded so far, without waiting for the end of their windows."""
        with self.events.error_suppressor:
            self._list(self._repeated_denials.pop_summaries(clock.elapsed_s(), flush_all=True))

    def _list(self, events: Sequence[UsageEvent]) -> None:
        if events:
            self.events.record(events)
            self.debug_log.write([line for event in events for line in event.lines])

    # --- periodic work ----------------------------------------------------------------------------

    async def tick_forever(self) -> None:
        """Call `tick` every `TICK_INTERVAL_S`, until cancelled."""
        while True:
            await asyncio.sleep(TICK_INTERVAL_S)
            await self.tick()

    async def tick(self) -> None:
        """Do the periodic work: follow the clock and the date, log warnings, write the history."""
        self.poll_clock()
        self._update_active_license_lines()
        if master := self.master:
            master.tick(self.config, self.adaptive_ttl.extended_ttl_s)
        self._on_store_change()
        with self.events.error_suppressor:
            self._list(self._repeated_denials.pop_summaries(clock.elapsed_s()))
        self._log_alerts()
        if clock.elapsed_s() >= self._settled_at + HISTORY_UPDATE_INTERVAL_S:
            self.update_history()
        await self.history.flush()

    def poll_clock(self) -> None:
        """Read the clock. After a jump, tell the service, the history and the next run."""
        trust = self.clock_monitor
        before = self.clock_monitor.local
        trust.update(clock.wall_s(), clock.elapsed_s())
        self.config = with_clock_state(self.config, trust)
        self.history.sync_clock()
        if abs(step_s := trust.local.wall_s - before.wall_s) > CLOCK_JUMP_THRESHOLD_S:
            log.warning("The clock was set by %+.0f seconds.", step_s)
        if (
            abs(step_s) > CLOCK_JUMP_THRESHOLD_S
            or abs(trust.local.trusted_s - before.trusted_s) > CLOCK_JUMP_THRESHOLD_S
        ):
            self._settled_at = LONG_AGO

    def update_history(self, *, final: bool = False) -> None:
        """Add the hours of held seats, and the licensed counts, to the history."""
        self._settled_at = clock.elapsed_s()
        write_saved_clock(self.settings.state_dir, self.clock_monitor.snapshot(self._settled_at))
        limits = {pool["feature"]: pool["total"] for pool in self.pool_usage()}
        self.history.accrue_time(limits, end_term=final)

    def _log_alerts(self) -> None:
        """Log each alert when it appears, and then daily; and when none of its kind is left."""
        alerts = {_topic_of(alert): alert for alert in self.alerts()}
        for kind in sorted({kind for kind, _ in self._warned_at} - {kind for kind, _ in alerts}):
            log.info("The %s warnings are over.", kind)
        self._warned_at = {topic: self._warned_at.get(topic, LONG_AGO) for topic in alerts}
        for topic, alert in alerts.items():
            if clock.elapsed_s() >= self._warned_at[topic] + ALERT_REPEAT_INTERVAL_S:
                self._warned_at[topic] = clock.elapsed_s()
                log.warning("%s", alert.text)


def _topic_of(alert: Alert) -> tuple[str, str]:
    """Return what makes an alert new. A count that changes with each client would fill the log."""
    return alert.kind, "" if alert.kind == plaintext_clients.ALERT_KIND else alert.text
