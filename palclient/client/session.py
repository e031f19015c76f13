"""The state of a client after its configuration is read.

Combines what is known of the triad with connections, leases and threads; contains no policy.
Nothing here blocks: longer operations are flows, which run on threads and event loops alike.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar
from weakref import ref

from palclient import logs
from palclient.client.arguments import CheckoutArguments, describe_process, make_closed_error
from palclient.client.listeners import Listeners, Tally
from palclient.client.local_causes import name_own_seats, name_site_servers
from palclient.client.name_log import NameLog
from palclient.client.returns import CHECKIN_S, Returns
from palclient.config import Config
from palclient.core import checkout as flows
from palclient.core import reports
from palclient.core.flow import Flow, Result
from palclient.core.identity import compare_identity
from palclient.core.lease_table import BorrowedLease, LeaseRecord, LeaseTable
from palclient.core.protocol import UNAUTHORIZED, CheckoutRequest
from palclient.core.reports import UsagePage
from palclient.core.retry import RetryPolicy
from palclient.core.server_selection import RequestContext
from palclient.core.signatures import Verifier
from palclient.core.topology import Knowledge, new_topology
from palclient.errors import (
    CheckoutDenied,
    ConfigError,
    NoServerReachable,
    PalError,
    SeatsTaken,
    TriadUnavailable,
)
from palclient.events import Acquired, Event, Listener, Lost, MasterChanged, Returned, Waiting
from palclient.folders import has_borrowed_files
from palclient.models import BorrowedSeat, Counters, FeatureUsage, LeaseState, TriadStatus
from palclient.platforms.clock import monotonic
from palclient.platforms.locks import new_lock, start_thread
from palclient.runtime import process_exit
from palclient.runtime.event_dispatch import AnyDispatcher, EventDispatcher
from palclient.runtime.flow_run import Stoppable
from palclient.runtime.parent_check import new_parent_check
from palclient.runtime.renewal_thread import RenewalThread
from palclient.transport import AnyTransport
from palclient.values import replace

# Shorter leases do not shorten the attempts of a caller. T, a twelfth of this ttl, is 1 s.
MIN_TTL_S = 12.0
# How long ``close_flow`` waits for the flows of callers to end, and how often it checks.
STOP_S, STOP_POLL_S = 0.1, 0.001
NewLease = TypeVar("NewLease")


class Session:
    """The leases, connections and threads of one client in one process, for one configuration.

    A lease follows a changed configuration, while the client's other leases stay with their
    servers. The client then has several sessions, its ``family``: each is made ``beside`` another,
    with which it shares listeners, counts and locks, and they close together.
    """

    def __init__(
        self,
        config: Config,
        policy: RetryPolicy,
        on_event: Listener | None,
        transport: AnyTransport,
        new_dispatcher: Callable[[], AnyDispatcher] = EventDispatcher,
        *,
        keeps_orphans: bool = False,
        beside: Session | None = None,
    ) -> None:
        self.config = config
        # Set if ``config`` is only a placeholder, in a session for local licenses.
        self.config_error: ConfigError | None = None
        # Equal for sessions that reach the same servers in the same way.
        self.route: object = None
        self.transport = transport
        self.verifier: Verifier | None = getattr(transport, "verifier", None)
        self.pid = os.getpid()
        self.holder = describe_process()
        self.family: list[Session] = beside.family if beside else []
        self.outlets: tuple[Listeners, Tally] = (
            beside.outlets if beside else (Listeners(on_event, new_dispatcher), Tally())
        )
        self._listeners, self._tally = self.outlets
        self.is_closed = False
        # True once closing has finished: an interrupted checkout must then return its own seats.
        self.has_ended = False
        # True once closing has reported the return of every lease.
        self.has_reported = False
        # The running flows of callers; ``close_flow`` stops them.
        self.runs: set[Stoppable] = set()
        self.changing: Any = beside.changing if beside else new_lock()
        self.changed: threading.Condition = (
            beside.changed if beside else threading.Condition(self.changing)
        )
        # Called at every event; they must not block.
        self.watchers: set[Callable[[], None]] = beside.watchers if beside else set()
        self._names = NameLog()
        topology = new_topology(config.servername)
        self.knowledge = Knowledge(
            topology, new_lock(), self._report, self._on_new_cluster, self._names.check
        )
        lock = beside.leases.lock if beside else new_lock()
        self.leases: LeaseTable = LeaseTable(
            lock, _random, self._report, self._wake, self.find_sources
        )
        self.moving = new_lock()
        self.context = RequestContext(knowledge=self.knowledge, policy=policy, random=_random)
        self.returns = Returns(self.leases, self.context, self._report, self._keep_returning)
        has_parent = (lambda: True) if keeps_orphans else new_parent_check()
        self.renewal_thread = RenewalThread(
            self.transport, self.leases, self.context, self._report, has_parent
        )
        logs.register()
        logs.show_if_asked()
        process_exit.register(self)
        self.family.append(self)

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child, and the session belongs to its parent."""
        return self.pid != os.getpid()

    @property
    def counters(self) -> Counters:
        """The current counts."""
        return Counters(
            checkouts=self._tally.checkouts,
            renewals=sum(each.leases.renewals for each in self.family),
            failovers=self._tally.failovers,
            spent_s=self._tally.spent_s,
            events_dropped=self._listeners.dropped,
        )

    def states(self) -> dict[str, LeaseState]:
        """Return the state of each lease of the client by its id."""
        tables = [each.leases.states(monotonic()) for each in self.family]
        return {lease_id: state for table in tables for lease_id, state in table.items()}

    def has_loans(self) -> bool:
        """Return whether the user has borrowed seats; without a configuration none is checked."""
        return self.config_error is None and has_borrowed_files()

    def shares_loan(self, request: CheckoutRequest) -> bool:
        """Return whether another program uses a loan that a request may share (DUP_GROUP)."""
        with suppress(ImportError, OSError):
            from palclient.client.loans.use import is_used_by_group

            return is_used_by_group(self, request)
        return False

    def context_for(self, policy: RetryPolicy) -> RequestContext:
        """Return the request context for the flows of a caller.

        The ttl of the leases limits the duration of an attempt. Below 12 s it is ignored, since a
        caller can wait longer than a renewal.
        """
        ttl_s = self.leases.ttl_s
        return RequestContext(
            knowledge=self.knowledge,
            policy=policy,
            random=_random,
            ttl_s=ttl_s if ttl_s is not None and ttl_s >= MIN_TTL_S else None,
        )

    def _isolate_context(self, context: RequestContext) -> RequestContext:
        """Return the context for a report, which is about no feature.

        Each server that the publisher has licensed may answer it, for whatever feature. Until one
        with a license for a feature in use has answered, no report changes what the client knows: a
        wrong term or cluster would make it ignore the real master.
        """
        if self.verifier is None or self.verifier.has_used_license:
            return context
        return replace(context, knowledge=Knowledge(self.knowledge.topology, new_lock()))

    def checkout_flow(
        self,
        lease_id: str,
        progress: flows.CheckoutProgress,
        on_event: Listener | None,
        choice: Flow[NewLease],
    ) -> Flow[NewLease]:
        """Run the choice of a new lease's source; if it ends early at any point, return seats."""
        last_sent = self.transport.last_sent
        try:
            self._register(lease_id, self._listeners.bind(on_event))
            lease = yield from choice
        except BaseException as error:
            # An interrupted checkout assumes a grant, but there is none if nothing was sent.
            progress.may_be_taken &= self.transport.last_sent is not last_sent
            self._abandon(lease_id, progress)
            if self.has_ended and progress.may_be_taken and not isinstance(error, GeneratorExit):
                yield from self._tally.time_flow(self.returns.send(lease_id))
                self.transport.close()
            if self.is_closed and isinstance(error, PalError):
                # The master refused the checkout because ``close_flow`` had returned its id.
                raise make_closed_error() from error
            raise
        return lease

    def ask_flow(
        self,
        request: CheckoutRequest,
        policy: RetryPolicy,
        progress: flows.CheckoutProgress,
        limits: flows.WaitLimits,
        *,
        has_loans: bool = False,
        lease_id: str = "",
    ) -> Flow[flows.CheckoutResult]:
        """Ask for seats; if they are taken, learn which loans must not stand in for them.

        ``lease_id`` names the running lease that asks, whose listener gets the places in the queue.
        """

        def report_place(place: Waiting) -> None:
            self._report(replace(place, lease_id=lease_id or request.id))

        def ask() -> Flow[flows.CheckoutResult]:
            context, now = self.context_for(policy), monotonic()
            flow = flows.checkout(
                request, context, limits, progress, now=now, on_waiting=report_place
            )
            return self._tally.time_flow(self._explain_errors(flow))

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

    def _register(self, lease_id: str, on_event: Listener | None) -> None:
        """Register a new checkout and its listener. Raises ClientClosed."""
        # Before the check, so that a concurrent ``close_flow`` either is noticed or sees the id.
        self.returns.requested.add(lease_id)
        if self.is_closed:
            raise make_closed_error()
        if on_event is not None:
            self._listeners.add(lease_id, on_event)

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
        self._wake_waiters()
        # A concurrent ``close_flow`` either is noticed here, or sees the seat.
        if self.is_closed:
            self._end_borrowed(lease_id)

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
                for each in self.family
                if lease_id in each.leases.records or lease_id in each.leases.borrowed
            ]
        for other in moved_to:
            other.return_later(lease_id)
        self._end_use(borrowed)
        # Wake the callers of ``wait_lost``.
        self._wake_waiters()
        return "" if record is None else record.grant.id

    def _abandon(self, lease_id: str, progress: flows.CheckoutProgress) -> None:
        """End a checkout that failed, and return the seats that a master may have granted."""
        self._listeners.remove(lease_id)
        if self.leases.remove(lease_id) is not None or progress.may_be_taken:
            self.returns.give_up(lease_id)
        self.returns.requested.discard(lease_id)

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

    def _explain_errors(self, flow: Flow[Result]) -> Flow[Result]:
        """Run the flow, and add to its error what is wrong with SERVERNAME or the access key."""
        try:
            return (yield from flow)
        except TriadUnavailable as error:
            findings = yield from reports.explain_names(error, self.context, now=monotonic())
            self._names.check_silent(findings)
            name_site_servers(error, self.config)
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

    def status_flow(self, timeout_s: float) -> Flow[TriadStatus]:
        """Return the state of every node."""
        self._listeners.bind()
        context = self._isolate_context(self.context)
        return self._check_names(
            reports.fetch_status(context, now=monotonic(), timeout_s=timeout_s)
        )

    def _check_names(self, flow: Flow[TriadStatus]) -> Flow[TriadStatus]:
        """Run the flow, and log what it shows to be wrong with SERVERNAME."""
        status = yield from flow
        self._names.check_silent(compare_identity(self.config.servername, status.nodes))
        return status

    def usage_flow(self, policy: RetryPolicy, timeout_s: float) -> Flow[tuple[FeatureUsage, ...]]:
        """Return the usage report of the master."""
        self._listeners.bind()
        context = self._isolate_context(self.context_for(policy))
        flow = reports.fetch_usage(context, now=monotonic(), timeout_s=timeout_s)
        return self._explain_errors(flow)

    def borrow_flow(
        self,
        arguments: CheckoutArguments,
        policy: RetryPolicy,
        for_s: float,
        record: LeaseRecord | None = None,
    ) -> Flow[BorrowedSeat]:
        """Borrow seats, and keep them in a file; those of ``record``, if it is given."""
        from palclient.client.loans.changes import borrow_flow

        self._listeners.bind()
        return self._explain_errors(borrow_flow(self, arguments, policy, for_s, record))

    def return_borrowed_flow(
        self, feature: str, policy: RetryPolicy, timeout_s: float, others: Sequence[Session] = ()
    ) -> Flow[tuple[BorrowedSeat, ...]]:
        """Return the borrowed seats of a feature, also if a lease of ``others`` uses them."""
        from palclient.client.loans.changes import return_flow

        self._listeners.bind()
        users = [*self.family, *others]
        return self._explain_errors(return_flow(self, feature, policy, timeout_s, users))

    def return_loan_flow(self, record: LeaseRecord, timeout_s: float) -> Flow[None]:
        """Return the loan of a lease, which goes on with its seats."""
        from palclient.client.loans.changes import return_lease_flow

        self._listeners.bind()
        return self._explain_errors(return_lease_flow(self, record, self.context.policy, timeout_s))

    def usage_page_flow(self, policy: RetryPolicy, timeout_s: float, after: int) -> Flow[UsagePage]:
        """Return a page of the usage report of the master."""
        self._listeners.bind()
        context, now = self._isolate_context(self.context_for(policy)), monotonic()
        return reports.fetch_usage_page(
            context, after=after, now=now, deadline=now + timeout_s, once=timeout_s <= 0
        )

    def close_flow(self, timeout_s: float = CHECKIN_S, *, is_followed: bool = False) -> Flow[None]:
        """Return all seats in few requests, and stop the threads without waiting for them.

        ``is_followed``: the caller calls ``close_later`` next.
        """
        if self.is_foreign:
            return
        # A signal handler may have interrupted the holder of this lock: that wait does not count.
        with self.leases.lock:
            now = began = monotonic()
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
            for other in [each for each in self.family if not each.is_closed]:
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
            if all(each.has_reported for each in self.family):
                self._listeners.stop()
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
        self.changing = new_lock()
        self.changed = threading.Condition(self.changing)
        self.transport.forget()
        self.renewal_thread.forget()
        for borrowed in self.leases.borrowed.values():
            borrowed.forget()
        active, self.runs = self.runs, set()
        for run in active:
            run.forget()

    def _report(self, event: Event) -> None:
        logs.write("warning" if isinstance(event, Lost) else "info", "%r", event)
        self._wake_waiters()
        self._listeners.deliver(event)
        if isinstance(event, MasterChanged):
            self._tally.add(failovers=1)

    def _wake_waiters(self) -> None:
        # Acquired directly: KeyboardInterrupt in a method of Condition would leave it locked.
        with self.changing:
            self.changed.notify_all()
        for wake in tuple(self.watchers):
            wake()

    def _on_new_cluster(self) -> None:
        """Mark the leases of the old cluster as lost."""
        self.leases.replace_cluster(self.knowledge.topology.cluster, monotonic())
        self._wake()

    def _wake(self) -> None:
        self.renewal_thread.wake()


def _random() -> float:
    """Return a random number in [0, 1) from the system, so that forked children differ."""
    return int.from_bytes(os.urandom(6)) / 2**48
