"""The leases of a client at one cluster of servers, with the route and the thread that keep them.

It contains no policy. Longer operations are flows, which run on threads and event loops alike.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import TypeVar
from weakref import ref

from palclient import logs
from palclient.client.arguments import make_closed_error, new_id
from palclient.client.family import Family
from palclient.client.local_causes import name_own_seats, name_site_servers
from palclient.client.returns import CHECKIN_S, Returns
from palclient.client.route import UNSET, Route
from palclient.client.settings import Settings
from palclient.config import Config
from palclient.core import checkout as flows
from palclient.core import reports
from palclient.core.flow import Flow, Result, Step
from palclient.core.identity import compare_identity
from palclient.core.lease_table import BorrowedLease, LeaseRecord, LeaseTable
from palclient.core.protocol import UNAUTHORIZED, CheckoutRequest
from palclient.core.reports import UsagePage
from palclient.core.retry import RetryPolicy
from palclient.core.server_selection import RequestContext
from palclient.core.signatures import Verifier
from palclient.core.topology import Knowledge
from palclient.errors import (
    CheckoutDenied,
    ConfigError,
    NoServerReachable,
    PalError,
    SeatsTaken,
    TriadUnavailable,
)
from palclient.events import Acquired, Event, Lost, Returned, Suspect, Waiting
from palclient.folders import has_borrowed_files
from palclient.models import BorrowedSeat, Counters, FeatureUsage, TriadStatus
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import new_lock, start_thread
from palclient.runtime import process_exit
from palclient.runtime.flow_run import FlowRun, Stoppable
from palclient.runtime.renewal_thread import RenewalThread
from palclient.transport import is_urgent
from palclient.values import Value, replace

# Shorter leases do not shorten the attempts of a caller. T, a twelfth of this ttl, is 1 s.
MIN_TTL_S = 12.0
# How long ``close_flow`` waits for the flows of callers to end, and how often it checks.
STOP_S, STOP_POLL_S = 0.1, 0.001
# How long a claim waits for the file that may have a new access key.
KEY_READ_S = 0.1
NewLease = TypeVar("NewLease")


class Successor(Value):
    """The session for the other servers to which the settings led at ``found_at``."""

    session: Session
    cluster: str
    found_at: float


class Session:
    """The leases of one client at one cluster of servers, and the thread that renews them.

    Attributes:
        route: The way to these servers. It changes if the settings give them other names, or TLS.
        settings: The settings that have led to the route.
        successor: Set while these servers are silent and the settings lead to others, which serve.
        config_error: Why there is no configuration, in a session for local licenses; else None.
    """

    def __init__(self, family: Family[Session], route: Route, settings: Settings) -> None:
        self.family = family
        self.route = route
        self.settings = settings
        self.successor: Successor | None = None
        self.config_error: ConfigError | None = None
        self.is_closed = False
        # True once closing has finished: an interrupted checkout must then return its own seats.
        self.has_ended = False
        # True once closing has reported the return of every lease.
        self.has_reported = False
        # True if a request has found no master since the last look at the settings.
        self.is_silent = False
        # The running flows of callers; ``close_flow`` stops them.
        self.runs: set[Stoppable] = set()
        self.loan_lock = family.loan_lock
        self._listeners = family.listeners
        self._tally = family.tally
        # Wakes the flow that follows the settings; None while that flow does not run.
        self._wake_follower: Callable[[], None] | None = None
        self.leases: LeaseTable = LeaseTable(
            family.lock, _random, self._report, self._wake, self.find_sources
        )
        self.context = RequestContext(
            knowledge=route.knowledge,
            policy=family.policy,
            random=_random,
            via=route,
            get_route=lambda: self.route,
            on_silence=self._note_unanswered_return,
        )
        self.returns = Returns(
            self.leases,
            self.context,
            self._report,
            self._keep_returning,
            has_servers=route.config is not UNSET,
        )
        self.renewal_thread = RenewalThread(
            route, self.leases, self.context, self._report, family.has_parent
        )
        process_exit.register(self)
        family.sessions.append(self)

    @property
    def transport(self) -> Route:
        """What a runner sends the calls of this session's flows through."""
        return self.route

    @property
    def config(self) -> Config:
        """The configuration in force."""
        return self.route.config

    @property
    def knowledge(self) -> Knowledge:
        """What is known of the servers."""
        return self.route.knowledge

    @property
    def verifier(self) -> Verifier | None:
        """What checks signed answers; None if unsigned ones count."""
        return self.route.verifier

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child, and the session belongs to its parent."""
        return self.family.pid != os.getpid()

    @property
    def counters(self) -> Counters:
        """The current counts."""
        return Counters(
            checkouts=self._tally.checkouts,
            renewals=sum(each.leases.renewals for each in self.family.sessions),
            failovers=self._tally.failovers,
            spent_s=self._tally.spent_s,
            events_dropped=self._listeners.dropped,
        )

    def list_records(self) -> list[LeaseRecord]:
        """Return the leases of the client, after those that have ended have tried other sources."""
        sessions = tuple(self.family.sessions)
        for each in sessions:
            each.leases.move_expired(monotonic())
        with self.family.lock:
            return [record for each in self.family.sessions for record in each.leases.list_all()]

    # --- the settings; see following.py ---

    def prepare_call(self) -> None:
        """Take a new access key from the file, and bind the listeners. On the caller's thread."""
        self._listeners.bind()
        self.settings.read_if_changed()

    def read_key_flow(self) -> Flow[None]:
        """Take a new access key from the file, without blocking. Many requests share one read."""
        return self.settings.read_flow(KEY_READ_S, fresh_s=KEY_READ_S)

    def may_follow(self, route: Route) -> bool:
        """Return whether to take a route unasked. An edit of a file must not turn TLS off."""
        return route.has_tls or not self.route.has_tls

    def ask_cluster(self, route: Route, timeout_s: float, feature: str = "") -> Flow[str]:
        """Return the cluster id of the master at the end of a route. Raises TriadUnavailable.

        With ``feature``, only a server that is licensed for it counts.
        """
        context = RequestContext(
            knowledge=route.knowledge, policy=self.family.policy, random=_random, via=route
        )
        return reports.fetch_cluster(
            context if feature else _isolate(context),
            new_id(),
            feature,
            now=monotonic(),
            timeout_s=timeout_s,
        )

    def list_clusters(self) -> set[str]:
        """Return the cluster of the servers; if none has answered yet, those of the leases."""
        if (cluster := self.knowledge.topology.cluster) is not None:
            return {cluster}
        return {each.grant.cluster for each in self.leases.list_all() if not each.grant.is_local}

    def take_route(self, route: Route, settings: Settings) -> None:
        """Reach the same servers in another way from now on, also for the requests under way."""
        logs.write("info", "The license servers are now reached as %s.", route.config.servername)
        former, self.route = self.route, route
        self.settings = settings
        self.successor = None
        former.drop_connections()
        self.leases.claim_now()

    def has_successor_since(self, instant: float) -> bool:
        """Return whether the settings were seen to lead to other servers after this instant."""
        successor = self.successor
        return successor is not None and successor.found_at >= instant

    def take_silence(self) -> bool:
        """Return `is_silent`, and reset it."""
        was_silent, self.is_silent = self.is_silent, False
        return was_silent

    def _note_silence(self, leaves_after: float = inf) -> bool:
        """Have the settings read; return whether they have led elsewhere since ``leaves_after``."""
        self.is_silent = True
        self._follow()
        return self.has_successor_since(leaves_after)

    def _note_unanswered_return(self) -> bool:
        """Have the settings read, without the hurry for a caller who waits. Returns False.

        Servers that the client has left may never answer, and the settings have no more to say.
        """
        if self.successor is None and self._wake_follower is None:
            self._note_silence()
        return False

    def _follow(self) -> None:
        """Start the flow that follows the settings, or wake it. Does not block."""
        if self.settings.is_fixed or self.is_closed:
            return
        with self.family.lock:
            wake = self._wake_follower
            self._wake_follower = wake or (lambda: None)
        if wake is not None:
            wake()
        elif run := self.submit(self._run_follower()):
            with self.family.lock:
                if self._wake_follower is not None:  # else the flow has ended already
                    self._wake_follower = run.wake

    def _run_follower(self) -> Flow[None]:
        try:
            yield Step()
            yield from self.family.follow(self)
        finally:
            with self.family.lock:
                self._wake_follower = None

    def submit(self, flow: Flow[None]) -> FlowRun[None] | None:
        """Have the renewal thread run a flow whose first step is empty, or else close the flow."""
        next(flow)  # a generator that is closed before its first step runs no ``finally``
        try:
            return self.renewal_thread.submit(flow)
        except PalError:
            flow.close()
            return None

    # --- checkouts ---

    def has_loans(self) -> bool:
        """Return whether the user has borrowed seats; without a configuration none is checked."""
        return self.config_error is None and has_borrowed_files()

    def shares_loan(self, request: CheckoutRequest) -> bool:
        """Return whether another program uses a loan that a request may share (DUP_GROUP)."""
        with suppress(ImportError, OSError):
            from palclient.client.loans.use import is_used_by_group

            return is_used_by_group(self, request)
        return False

    def context_for(self, policy: RetryPolicy, *, may_leave: bool = False) -> RequestContext:
        """Return the request context for the flows of a caller.

        The ttl of the leases limits the duration of an attempt. Below 12 s it is ignored, since a
        caller can wait longer than a renewal. With ``may_leave`` a request that finds no master
        ends as soon as the session has a successor.
        """
        ttl_s, route, on_silence = self.leases.ttl_s, self.route, None
        if not self.settings.is_fixed:
            on_silence = partial(self._note_silence, monotonic() if may_leave else inf)
        return RequestContext(
            knowledge=route.knowledge,
            policy=policy,
            random=_random,
            ttl_s=ttl_s if ttl_s is not None and ttl_s >= MIN_TTL_S else None,
            via=route,
            get_route=self.context.get_route,
            on_silence=on_silence,
        )

    def ask_flow(
        self,
        request: CheckoutRequest,
        policy: RetryPolicy,
        progress: flows.CheckoutProgress,
        limits: flows.WaitLimits,
        *,
        has_loans: bool = False,
        lease_id: str = "",
        may_leave: bool = False,
        is_needless: Callable[[], bool] = lambda: False,
    ) -> Flow[flows.CheckoutResult]:
        """Ask for seats; if they are taken, learn which loans must not stand in for them.

        ``lease_id`` names the lease that asks, whose listener gets the places in the queue. See
        `context_for` for ``may_leave``. A wait in the queue ends with an error once it
        ``is_needless``.
        """

        def report_place(place: Waiting) -> None:
            if is_needless():
                raise PalError(f"{request.feature}: the lease has got its seats meanwhile.")
            self._report(replace(place, lease_id=lease_id or request.id))

        def ask() -> Flow[flows.CheckoutResult]:
            context, now = self.context_for(policy, may_leave=may_leave), monotonic()
            flow = flows.checkout(
                request, context, limits, progress, now=now, on_waiting=report_place
            )
            return self._tally.time_flow(self.explain_errors(flow))

        try:
            return (yield from ask())
        except SeatsTaken:
            if not (has_loans and (yield from self._settle_loans(request.feature, policy))):
                raise
        # The seats were taken by a loan of this user that nobody could use.
        return (yield from ask())

    def check_loans_later(self, feature: str, policy: RetryPolicy) -> None:
        """Have the renewal thread ask whether the user's loans of a feature still stand."""
        with suppress(PalError):
            self.renewal_thread.submit(self._settle_loans(feature, policy))

    def _settle_loans(self, feature: str, policy: RetryPolicy) -> Flow[bool]:
        with suppress(ImportError, OSError):
            from palclient.client.loans.changes import settle_flow

            return (yield from settle_flow(self, feature, policy))
        return False

    def give_up(self, checkout_id: str) -> None:
        """Have the renewal thread return what a master may hold under an id that no lease uses."""
        self.returns.give_up(checkout_id)

    def register(self, checkout_id: str) -> None:
        """Note the id of a running checkout, which closing returns. Raises ClientClosed."""
        # Before the check, so that a concurrent ``close_flow`` either is noticed or sees the id.
        self.returns.requested.add(checkout_id)
        if self.is_closed:
            raise make_closed_error()

    def start_lease(
        self, record: LeaseRecord, new_lease: Callable[[LeaseRecord], NewLease]
    ) -> NewLease:
        """Start to renew granted seats. Raises ClientClosed if the client was closed meanwhile."""
        # Add, discard, then check: a concurrent ``close_flow`` finds the id in one of the two
        # collections, or this thread sees that the session is closed.
        self.leases.add(record)
        self.returns.requested.discard(record.grant.id)
        if self.is_closed:
            raise make_closed_error()
        self.renewal_thread.start()
        self._tally.add(checkouts=1)
        lease = new_lease(record)
        self._report(Acquired(lease_id=record.id, grant=record.grant, lease_ref=ref(lease)))
        return lease

    def start_borrowed(
        self,
        request: CheckoutRequest,
        new_lease: Callable[[LeaseRecord], NewLease],
        reasons: list[str],
        new_record: Callable[..., LeaseRecord],
    ) -> NewLease | None:
        """Check out a borrowed seat, if one fits; append to ``reasons`` why others do not."""
        # If the process is out of file descriptors, behave as if no seat were borrowed.
        with suppress(ImportError, OSError):
            from palclient.client.loans.use import use_seat

            lease = use_seat(self, request, new_lease, reasons, new_record=new_record)
            if lease is not None and self._announce_unserved(request.id, lease):
                return lease
        return None

    def start_local(
        self, use: BorrowedLease, new_lease: Callable[[LeaseRecord], NewLease]
    ) -> NewLease:
        """Check out from a local license, which takes no request. Raises ClientClosed."""
        lease = new_lease(use.record)
        self.leases.add_borrowed(use.record.id, use)
        if not self._announce_unserved(use.record.id, lease):
            raise make_closed_error()
        return lease

    def _announce_unserved(self, lease_id: str, lease: object) -> bool:
        """Report a new lease that needs no server; False if the client was closed meanwhile."""
        use = self.leases.borrowed.get(lease_id)
        # A concurrent ``close_flow`` either is noticed here, or sees the seat.
        if self.is_closed or use is None:
            self._end_borrowed(lease_id)
            return False
        self.returns.requested.discard(lease_id)
        # The thread only reports expiry; ``valid`` and ``wait_lost`` work without it.
        with suppress(PalError):
            self.renewal_thread.start()
        self._tally.add(checkouts=1)
        self._report(Acquired(lease_id=lease_id, grant=use.record.grant, lease_ref=ref(lease)))
        return True

    def find_sources(self, records: Sequence[LeaseRecord]) -> None:
        """Let leases that are about to be lost go on with another source. Reads files."""
        self._follow()
        has_loans = self.has_loans()
        for record in records:
            if record.origin is not None:
                record.origin.move_without_request(record, has_loans=has_loans)

    def watch_moved(self, lease_id: str, events: Sequence[Event] = ()) -> None:
        """Keep a lease that has moved to another source or to this session, and report that."""
        self._keep_returning()
        self._wake()
        self.report_move(lease_id, list(events))
        if self.is_closed and self.leases.records.get(lease_id):
            self.return_later(lease_id)

    def report_move(self, lease_id: str, events: list[Event]) -> None:
        """Report that a lease has moved to a borrowed seat."""
        for event in events:
            self._report(event)
        self.family.wake_waiters()
        # A concurrent ``close_flow`` either is noticed here, or sees the seat.
        if self.is_closed:
            self._end_borrowed(lease_id)

    # --- returns ---

    def drop(self, lease_id: str) -> None:
        """Return a lease that was garbage-collected. Takes no lock."""
        borrowed = self.leases.borrowed.get(lease_id)
        if borrowed is None or borrowed.record.grant.is_local:
            self.leases.drop(lease_id)
        elif self.leases.borrowed.pop(lease_id, None):
            borrowed.forget()

    def _end_borrowed(self, lease_id: str) -> None:
        """End the use of a borrowed seat; it stays borrowed."""
        self._end_use(self.leases.remove_borrowed(lease_id))

    def _end_use(self, borrowed: BorrowedLease | None) -> None:
        if borrowed is not None:
            borrowed.end()
            if borrowed.record.is_asked:
                self.returns.give_up(borrowed.record.grant.id)
            self._report(Returned(lease_id=borrowed.record.id, confirmed=True))

    def _end_lease(self, lease_id: str) -> str:
        """End a lease. Returns the id under which its seats must be returned, or an empty one."""
        # In one step: a lease can move between the servers' seats and borrowed ones.
        with self.leases.lock:
            record, borrowed = self.leases.remove(lease_id), self.leases.remove_borrowed(lease_id)
            moved_to = [
                each
                for each in self.family.sessions
                if lease_id in each.leases.records or lease_id in each.leases.borrowed
            ]
        for other in moved_to:
            other.return_later(lease_id)
        self._end_use(borrowed)
        # Wake the callers of ``wait_lost``.
        self.family.wake_waiters()
        return "" if record is None else record.grant.id

    def abandon_flow(self, checkout_id: str, *, may_be_taken: bool, can_wait: bool) -> Flow[None]:
        """End a checkout that failed, and return the seats that a master may have granted."""
        if self.leases.remove(checkout_id) is not None or may_be_taken:
            self.returns.give_up(checkout_id)
        self.returns.requested.discard(checkout_id)
        if self.has_ended and may_be_taken and can_wait:
            # The renewal thread of a closed session returns nothing.
            yield from self._tally.time_flow(self.returns.send(checkout_id))
            self.transport.close()

    def return_flow(self, lease_id: str) -> Flow[None]:
        """Return one lease in at most 2 s; then the renewal thread repeats the request."""
        self._listeners.bind()
        checkout_id = ""
        try:
            if checkout_id := self._end_lease(lease_id):
                result = yield from self._tally.time_flow(self.returns.send(checkout_id))
                self.returns.finish(lease_id, checkout_id, is_confirmed=checkout_id in result.ids)
        except BaseException:
            # KeyboardInterrupt, at any point. To return a seat twice is harmless.
            self.returns.finish(lease_id, checkout_id or lease_id)
            raise

    def return_later(self, lease_id: str) -> None:
        """Have the renewal thread return a lease. Does not block."""
        if checkout_id := self._end_lease(lease_id):
            self.returns.finish(lease_id, checkout_id)

    def explain_errors(self, flow: Flow[Result]) -> Flow[Result]:
        """Run the flow, and add to its error what is wrong with SERVERNAME or the access key."""
        try:
            return (yield from flow)
        except TriadUnavailable as error:
            findings = yield from reports.explain_names(
                error, self.context.update(), now=monotonic()
            )
            self.family.names.check_silent(findings)
            if not is_urgent.get():  # a file on a share may hang, and must not delay renewals
                name_site_servers(error, self.settings.config or self.config)
            if isinstance(error, NoServerReachable) and self.config.proxy.hint:
                error.advice += f" {self.config.proxy.hint}"
            raise
        except SeatsTaken as error:
            name_own_seats(error, self.knowledge.topology.cluster)
            raise
        except CheckoutDenied as error:
            if error.reason == UNAUTHORIZED and self.config.key_warning:
                error.advice = f"{self.config.key_warning}\n{error.advice}"
            raise

    def _keep_returning(self) -> None:
        if not self.is_closed:
            # If the system has no thread left, the next start or the exit returns the seats.
            with suppress(PalError):
                self.renewal_thread.start()

    # --- reports and loans ---

    def status_flow(self, timeout_s: float) -> Flow[TriadStatus]:
        """Return the state of every node."""
        self._listeners.bind()
        context = _isolate(self.context.update())
        return self._check_names(
            reports.fetch_status(context, now=monotonic(), timeout_s=timeout_s)
        )

    def _check_names(self, flow: Flow[TriadStatus]) -> Flow[TriadStatus]:
        """Run the flow, and log what it shows to be wrong with SERVERNAME."""
        status = yield from flow
        self.family.names.check_silent(compare_identity(self.config.servername, status.nodes))
        return status

    def usage_flow(self, policy: RetryPolicy, timeout_s: float) -> Flow[tuple[FeatureUsage, ...]]:
        """Return the usage report of the master."""
        self.prepare_call()
        context = _isolate(self.context_for(policy))
        flow = reports.fetch_usage(context, now=monotonic(), timeout_s=timeout_s)
        return self.explain_errors(flow)

    def return_borrowed_flow(
        self, feature: str, policy: RetryPolicy, timeout_s: float, others: Sequence[Session] = ()
    ) -> Flow[tuple[BorrowedSeat, ...]]:
        """Return the borrowed seats of a feature, also if a lease of ``others`` uses them."""
        from palclient.client.loans.changes import return_flow

        self.prepare_call()
        users = [*self.family.sessions, *others]
        return self.explain_errors(return_flow(self, feature, policy, timeout_s, users))

    def return_loan_flow(self, record: LeaseRecord, timeout_s: float) -> Flow[None]:
        """Return the loan of a lease, which goes on with its seats."""
        from palclient.client.loans.changes import return_lease_flow

        self.prepare_call()
        return self.explain_errors(return_lease_flow(self, record, self.context.policy, timeout_s))

    def usage_page_flow(self, policy: RetryPolicy, timeout_s: float, after: int) -> Flow[UsagePage]:
        """Return a page of the usage report of the master."""
        self.prepare_call()
        context, now = _isolate(self.context_for(policy)), monotonic()
        return reports.fetch_usage_page(
            context, after=after, now=now, deadline=now + timeout_s, once=timeout_s <= 0
        )

    # --- the end ---

    def close_flow(self, timeout_s: float = CHECKIN_S, *, is_followed: bool = False) -> Flow[None]:
        """Return all seats in few requests, and stop the threads without waiting for them.

        ``is_followed``: the caller calls ``close_later`` next.
        """
        if self.is_foreign:
            return
        # A signal handler may have interrupted the holder of this lock: that wait does not count.
        with self.leases.lock:
            now = began = monotonic()
            self.family.is_closed = True
        if not self.is_closed:
            # Set before collecting the ids, so that no checkout can start unnoticed.
            self.is_closed, self.returns.until = True, began + CHECKIN_S
        self._listeners.bind()
        # Stop first, so that no seat is renewed or claimed while it is being returned.
        self.renewal_thread.stop()
        for lease_id in tuple(self.leases.borrowed):
            self._end_borrowed(lease_id)
        for run in tuple(self.runs):
            run.stop(make_closed_error())
        try:
            closing = []
            for other in [each for each in self.family.sessions if not each.is_closed]:
                # Each has a transport of its own, so its returns need a thread of their own.
                yield from other.close_flow(0.0, is_followed=True)
                closing += [other] if other.close_later() else []
            while self.runs and now < began + min(STOP_S, timeout_s):
                # The seats of the stopped flows are returned together with the others.
                now = yield from flows.sleep(now, now + STOP_POLL_S)
            yield from self.returns.send_all(began + timeout_s)
            while any(not each.has_ended for each in closing) and now < began + timeout_s:
                now = yield from flows.sleep(now, now + STOP_POLL_S)
        finally:
            self.has_reported = True
            self.has_ended = not (is_followed and self.returns.are_pending)
            if self.has_ended:
                process_exit.unregister(self)
            # Stop the dispatcher after the returns: it must still accept their events.
            if all(each.has_reported for each in self.family.sessions):
                self._listeners.stop()
                self.family.close_routes([each.route for each in self.family.sessions])
            self.transport.close()

    def close_later(self) -> bool:
        """Return what ``close_flow`` had no time for, on a thread; False if none is started."""
        if self.returns.are_pending:
            # If the system has no thread left, the exit of the process returns the seats.
            with suppress(RuntimeError):
                start_thread(
                    partial(process_exit.close_each, [self], CHECKIN_S), "palclient-closing"
                )
                return True
        return False

    def forget(self) -> None:
        """In a forked child: release what belongs to the parent."""
        self.family.forget()
        self.renewal_thread.forget()
        for borrowed in self.leases.borrowed.values():
            borrowed.forget()
        active, self.runs = self.runs, set()
        for run in active:
            run.forget()

    def _report(self, event: Event) -> None:
        self.family.report(event)
        if isinstance(event, Suspect | Lost):
            self._follow()

    def note_new_cluster(self, knowledge: Knowledge) -> None:
        """Mark the leases as lost if another cluster answers at the addresses of their servers."""
        if knowledge is self.knowledge:
            self.leases.replace_cluster(knowledge.topology.cluster, monotonic())
            self._wake()

    def _wake(self) -> None:
        self.renewal_thread.wake()


def open_session(family: Family[Session], route: Route, settings: Settings) -> Session:
    """Return the client's session for a route, which follows ``settings``. Raises ClientClosed."""
    with family.lock:
        # Closing sets this under the lock, so it either sees the new session or prevents it.
        if family.is_closed:
            raise make_closed_error()
        for session in family.sessions:
            if session.route is route:
                session.settings = settings
                return session
        return Session(family, route, settings)


def _isolate(context: RequestContext) -> RequestContext:
    """Return the context for a request that is about no feature, such as a report.

    Each server that the publisher has licensed may answer it, for whatever feature. Until a server
    with a license for a feature in use has answered, no such answer changes what the client knows:
    a wrong term or cluster would make it ignore the real master.
    """
    verifier: Verifier | None = context.via.verifier
    if verifier is None or verifier.has_used_license:
        return context
    knowledge = Knowledge(context.knowledge.topology, new_lock())
    return replace(context, knowledge=knowledge, get_route=None, on_silence=None)


def _random() -> float:
    """Return a random number in [0, 1) from the system, so that forked children differ."""
    return int.from_bytes(os.urandom(6)) / 2**48
