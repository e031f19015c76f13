"""One license server through all its terms.

While it is master, it passes requests to its `Master`. Otherwise it names the master to the client,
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
from palserver.config.files.access_keys import key_alerts
from palserver.config.files.loader import Files
from palserver.config.host.machine import get_server_host
from palserver.config.message_context import name_keys
from palserver.config.settings import Settings
from palserver.events.causes import with_cause
from palserver.events.log import FAILS, EventLog
from palserver.history.denials import Denials, problem_of
from palserver.history.recorder import Change, Recorder
from palserver.licensing.checks.address_families import family_alerts
from palserver.licensing.decision import deny
from palserver.licensing.usage_log import UsageEvent
from palserver.model.addresses import named
from palserver.model.alerts import Alert, Condition, has_valid_line
from palserver.model.clock_trust import JUMP_S, ClockTrust
from palserver.model.digests import digest_configuration, digests_by_part
from palserver.model.license_lines import describe_seats
from palserver.model.long_poll import MasterHint, ParkedRequests
from palserver.model.matched_text import LOG_MASTER
from palserver.model.problems import Outcome, utc_text
from palserver.model.requests import Checkout, ClientCall, Status
from palserver.model.seats import SeatRecord
from palserver.model.timing import HOUR_S, LONG_AGO
from palserver.node import plaintext_clients
from palserver.node.adaptive_ttl import GrowingTtl
from palserver.node.configuration import guard_of, node_config, with_clock
from palserver.node.master import Master, Pending
from palserver.state_dir.clock_file import read_saved_clock, write_saved_clock
from palserver.state_dir.debug_log import DebugLog
from palserver.store.base import Store, StoreError, Term
from palserver.wire.codec import Headers
from palserver.wire.guard import refuse_stranger

TICK_S = 0.25
RETRY_S = 0.1
SETTLE_S = 300.0
"""How often the hours of held seats are added to the history."""

REMIND_S = 24 * HOUR_S

HISTORY_FAILS = Alert(kind="history", text="The usage history cannot be written; see the log.")

log = logging.getLogger("palserver")


class Node:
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

    storing_s = 0.0
    """The CPU time that a checkout and its return take in other processes."""

    def __init__(
        self, settings: Settings, files: Files, store: Store, debug_log: DebugLog, *, port: int
    ) -> None:
        self.settings = settings
        self.store = store
        self.trust = ClockTrust(
            clock.wall_s(), clock.elapsed_s(), read_saved_clock(settings.state_dir)
        )
        self.trust.follow(clock.wall_s(), clock.elapsed_s())
        self.history = Recorder(settings.state_dir, self.trust)
        self.events = EventLog(settings.state_dir)
        self.denials: Counter[tuple[str, str]] = Counter()
        self._repeated_denials = Denials()
        self.growing_ttl = GrowingTtl(is_given=settings.ttl is not None)
        self.plain_clients = plaintext_clients.PlainClients()
        self.addresses: Sequence[str] = ()
        self.notices: dict[str, Sequence[Alert]] = {}
        self.debug_log = debug_log
        self._port = port
        self._master: Master | None = None
        self._leading: asyncio.Task[Term] | None = None
        self.has_served = asyncio.Event()
        self._is_stopping = False
        self.hold_cause = ""
        self.gives_way_to: Sequence[str] = ()
        self.on_state: Callable[[], None] = lambda: None
        self._may_lead = asyncio.Event()
        self._may_lead.set()
        self._parked = ParkedRequests()
        self._answers: dict[int, Pending] = {}
        self._numbers = count(1)
        self.incarnation = int(clock.wall_s() * 1000)
        self._warned_at: dict[tuple[str, str], float] = {}
        self._settled_at = LONG_AGO
        store.on_change = self._follow_store
        self.configure(files)

    @property
    def master(self) -> Master | None:
        """The present term, while this server may decide."""
        master = self._master
        return master if master and master.is_serving and not self.hold_cause else None

    def configure(self, files: Files) -> None:
        """Put these files in force."""
        self.files = files
        self.config = with_clock(node_config(self.settings, files), self.trust)
        self.guard = guard_of(self.settings, files)
        self.digests = digest_configuration(self.config, files.options)
        self.name = named((get_server_host(files.server), self._port))
        self.history.configure(files.options)
        if self._master:
            self._master.reconfigure(self.config)
            self.settle_history()
        self._warned_at.clear()
        for remark in (*files.remarks, *self.settings.remarks):
            log.warning("%s", remark)
        for feature, lines in files.lines.items():
            log.info("%s: %s", feature, describe_seats(lines, self.agreed_s()))
        log.info("Options file: %s", files.options.path if files.options else "none")
        self._warn()

    def agreed_s(self) -> float:
        """Return the time by which licenses end: this clock's, unless two other servers differ."""
        wall_s = clock.wall_s()
        elapsed_s = clock.elapsed_s()
        majority = self.trust.majority_against(wall_s - elapsed_s)
        return majority.wall_s + elapsed_s if majority else wall_s

    def _follow_day(self) -> None:
        """Go over to the license lines that count now, such as a renewal in another file."""
        files = self.files.at(self.agreed_s())
        if files.has_lines_of(self.files):
            self.files = files
        else:
            log.info("Other license lines count from now on.")
            self.follow_clock()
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

    async def _lead(self) -> Term:
        await self._may_lead.wait()
        return await self.store.lead(self.config.features)

    def hold_back(self, cause: str) -> None:
        """End the term, and begin no other until this is called with an empty ``cause``."""
        was_held, self.hold_cause = self.hold_cause, cause
        if not cause:
            self._may_lead.set()
        elif not was_held:
            self._may_lead.clear()
            if self._leading:
                self._leading.cancel()
            self._follow_store()

    def stop(self) -> None:
        """Let `run` return when all decided requests are answered."""
        self._is_stopping = True
        if self._master:
            self._master.end()
        if self._leading:
            self._leading.cancel()
        for parked in self._parked.take_oldest():
            self._answer_parked(parked.call.token, self._hint().refuse_without_master())

    async def _serve_term(self, term: Term) -> None:
        self._master = Master(self.store, term, self.config, self._publish)
        self.settle_history()
        self.history.begin_term(term.table.records())
        self.has_served.set()
        self._note_term(term)
        log.info("%s %s", LOG_MASTER, get_server_host(self.files.server))
        self._follow_store()
        try:
            await self._master.run()
        except StoreError as error:
            log.error("%s %s", error.message, error.advice)  # noqa: TRY400 - not a defect
        finally:
            self.list_repeats()
            self.settle_history(is_last=True)
            self._master = None

    def _note_term(self, term: Term) -> None:
        """Note a change of master as an event. A single server has none."""

    def _follow_store(self) -> None:
        """Serve the parked requests if this server is master; else answer those that are due."""
        self.on_state()
        now = clock.elapsed_s()
        master = self.master
        if master:
            for parked in self._parked.take_oldest():
                answer = self._answers[parked.call.token]
                if not answer.done():
                    master.serve(parked.call.request, answer, waited_s=now - parked.received_at)
            return
        if self._master:
            self._master.end()
        for token, reply in self._parked.take_ended(self._hint(), now):
            self._answer_parked(token, reply)

    # --- clients ----------------------------------------------------------------------------------

    def call(self, call: ClientCall) -> Pending:
        """Return the future reply to a request. Cancel it to drop a request that is parked."""
        loop = asyncio.get_running_loop()
        answer: Pending = loop.create_future()
        self._follow_day()
        if isinstance(call.request, Status):
            answer.set_result(Outcome(status=200, body=self._status()))
        elif master := self.master:
            master.serve(call.request, answer)
        else:
            token = next(self._numbers)
            call = replace(call, token=token, park_s=0.0 if self._is_stopping else call.park_s)
            if refused := self._parked.admit(call, self._hint(), clock.elapsed_s()):
                answer.set_result(refused)
            else:
                self._answers[token] = answer
                # An event loop may run a timer a little early, when the request would not be due
                # yet.
                timer = loop.call_later(call.park_s + 0.002, self._follow_store)
                answer.add_done_callback(lambda _: self._forget_parked(token, timer))
        return answer

    def refuse_stranger(self, call: ClientCall, headers: Headers) -> Outcome | None:
        """Return the refusal of a request that lacks an access key, and log a denied checkout."""
        if self.guard.admits(call.request, headers):
            return None
        refused = refuse_stranger(headers, is_master=self.master is not None)
        if self.master and isinstance(call.request, Checkout):
            self._publish((), with_cause(deny(call.request, refused)).usage)
        return refused

    def about(self) -> dict[str, object]:
        """Return the members of every reply."""
        view = self.store.view()
        role = self.files.role.value
        return {"node": self.name, "role": role, "cluster": view.cluster, "term": view.term}

    def _answer_parked(self, token: int, reply: Outcome) -> None:
        if not self._answers[token].done():
            self._answers[token].set_result(reply)

    def _forget_parked(self, token: int, timer: asyncio.Handle) -> None:
        timer.cancel()
        self._parked.drop(token)
        del self._answers[token]

    def _hint(self) -> MasterHint:
        """Return what a client is told about the master when this server does not serve."""
        view = self.store.view()
        other = None if view.master is self.files.role else view.master
        return MasterHint(
            master=other,
            master_term=view.term,
            quorum=view.quorum and (self.files.license.is_triad or not self.hold_cause),
            retry_s=RETRY_S,
            cause=self.hold_cause or view.cause,
        )

    # --- what it reports --------------------------------------------------------------------------

    def state(self) -> str:
        """Return the ``state`` of the status reply, which is answered also without a quorum."""
        if self.master:
            return "master"
        hint = self._hint()
        if not hint.quorum:
            return "no_quorum"
        if not hint.master:
            return "electing"
        return "standby" if self.store.view().is_ready and not self.hold_cause else "starting"

    def is_in_production(self) -> bool:
        """Whether this server is master or standby with its current SERVER lines."""
        return self.state() in {"master", "standby"}

    def is_store_late(self) -> bool:
        """Whether clients must be held back, so that the store gets the time to keep its term."""
        return False

    def health(self) -> str:
        """Return `state`, or why a server in that state grants nothing."""
        if not has_valid_line(self.files.lines, self.agreed_s()):
            return "unlicensed"
        if clock.wall_s() >= self.files.certificate_until_s:
            return "certificate_expired"
        return "read_only" if self.master and self.master.is_read_only else self.state()

    def held(self) -> Iterable[SeatRecord]:
        """Return the first seat of each checkout, as far as this server knows them."""
        return self._master.held() if self._master else ()

    def in_use(self, feature: str) -> int:
        """Count the taken seats of a feature, as far as this server knows them."""
        return self._master.in_use(feature) if self._master else 0

    def pools(self) -> Sequence[Any]:
        """Return the counts of each feature; only a master knows them."""
        return self._master.service.pools(clock.elapsed_s()) if self._master else ()

    def alerts(self) -> list[Alert]:
        """Return what needs attention now."""
        alerts = [
            *self.store.view().alerts,
            *self.trust.alerts(),
            *([HISTORY_FAILS] if self.history.is_failing else []),
            *([FAILS] if self.events.is_failing or self.events.guard.has_failed else []),
            *key_alerts(self.settings),
            *self.growing_ttl.alerts,
            *self.plain_clients.alerts(self.settings, is_master=bool(self.master)),
            *(alert for alerts in self.notices.values() for alert in alerts),
            *self.files.alerts_at(self.agreed_s()),
            *family_alerts(self.files.one_family, self.addresses),
        ]
        return [replace(e, text=name_keys(e.text, self.settings)) for e in dict.fromkeys(alerts)]

    def conditions(self) -> dict[str, Condition]:
        """Return how this server is, and each other one that it hears; by ``port@host``."""
        return {self.name: Condition(self.health(), [alert.text for alert in self.alerts()])}

    async def share_condition(self) -> None:
        """Tell the other servers how this one is, until cancelled. A single server has none."""

    def _status(self) -> dict[str, object]:
        view = self.store.view()
        master = self.files.role if self.master else self._hint().master
        gives_way_to = [*self.gives_way_to, *(() if self.master else view.gives_way_to)]
        return {
            "state": self.state(),
            "quorum": self._hint().quorum,
            "master": master.value if master else None,
            "incarnation": self.incarnation,
            "seq": next(self._numbers),
            "triad": list(self.config.triad),
            "primary_is_master": self.config.primary_is_master,
            "heartbeat_interval_s": view.heartbeat_interval_s,
            "failover_s": view.failover_s,
            "server_time": utc_text(clock.wall_s()),
            "protocol": "1",
            "software": self.config.software,
            "configuration": digests_by_part(self.digests),
            "hears": [role.value for role in view.hears],
            "warnings": [asdict(alert) for alert in self.alerts()],
            **({"advice": list(view.advice)} if view.advice else {}),
            **({"gives_way_to": gives_way_to} if gives_way_to else {}),
            **({} if self.files.license.is_triad else {"hostid": self.files.server.hostid}),
        }

    def _publish(self, changes: Sequence[Change], events: Sequence[UsageEvent]) -> None:
        """Pass stored changes and events to the history, the list of events and the debug log."""
        with self.events.guard:
            listed, counts = self._repeated_denials.fold(
                events, self.config.features, clock.elapsed_s()
            )
            self.history.note(changes, counts)
            self._list(listed)
            for event in events:
                if event.word == "DENIED":
                    feature = event.feature if event.feature in self.config.features else ""
                    self.denials[feature, problem_of(event)] += 1

    def list_repeats(self) -> None:
        """List the denials that are folded so far, without waiting for the end of their windows."""
        with self.events.guard:
            self._list(self._repeated_denials.take_repeats(clock.elapsed_s(), is_last=True))

    def _list(self, events: Sequence[UsageEvent]) -> None:
        if events:
            self.events.note(events)
            self.debug_log.write([line for event in events for line in event.lines])

    # --- periodic work ----------------------------------------------------------------------------

    async def tick_forever(self) -> None:
        """Call `tick` every `TICK_S`, until cancelled."""
        while True:
            await asyncio.sleep(TICK_S)
            await self.tick()

    async def tick(self) -> None:
        """Do the periodic work: follow the clock and the date, log warnings, write the history."""
        self.follow_clock()
        self._follow_day()
        if master := self.master:
            master.tick(self.config, self.growing_ttl.grown_s)
        self._follow_store()
        with self.events.guard:
            self._list(self._repeated_denials.take_repeats(clock.elapsed_s()))
        self._warn()
        if clock.elapsed_s() >= self._settled_at + SETTLE_S:
            self.settle_history()
        await self.history.flush()

    def follow_clock(self) -> None:
        """Read the clock. After a jump, tell the service, the history and the next run."""
        trust = self.trust
        before = self.trust.own
        trust.follow(clock.wall_s(), clock.elapsed_s())
        self.config = with_clock(self.config, trust)
        self.history.follow_clock()
        if abs(step_s := trust.own.wall_s - before.wall_s) > JUMP_S:
            log.warning("The clock was set by %+.0f seconds.", step_s)
        if abs(step_s) > JUMP_S or abs(trust.own.trusted_s - before.trusted_s) > JUMP_S:
            self._settled_at = LONG_AGO

    def settle_history(self, *, is_last: bool = False) -> None:
        """Add the hours of held seats, and the licensed counts, to the history."""
        self._settled_at = clock.elapsed_s()
        write_saved_clock(self.settings.state_dir, self.trust.to_save(self._settled_at))
        limits = {pool["feature"]: pool["total"] for pool in self.pools()}
        self.history.settle(limits, is_last=is_last)

    def _warn(self) -> None:
        """Log each alert when it appears, and then daily; and when none of its kind is left."""
        alerts = {_topic_of(alert): alert for alert in self.alerts()}
        for kind in sorted({kind for kind, _ in self._warned_at} - {kind for kind, _ in alerts}):
            log.info("The %s warnings are over.", kind)
        self._warned_at = {topic: self._warned_at.get(topic, LONG_AGO) for topic in alerts}
        for topic, alert in alerts.items():
            if clock.elapsed_s() >= self._warned_at[topic] + REMIND_S:
                self._warned_at[topic] = clock.elapsed_s()
                log.warning("%s", alert.text)


def _topic_of(alert: Alert) -> tuple[str, str]:
    """Return what makes an alert new. A count that changes with each client would fill the log."""
    return alert.kind, "" if alert.kind == plaintext_clients.KIND else alert.text
