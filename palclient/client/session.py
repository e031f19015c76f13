"""The state of a client after its configuration is read.

Combines what is known of the triad with connections, leases and threads; contains no policy.
Nothing here blocks: longer operations are flows, which run on threads and event loops alike.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar
from weakref import ref

from palclient import logs
from palclient.client.arguments import CheckoutArguments, describe_process, make_closed_error
from palclient.core import checkout as flows
from palclient.core import reports
from palclient.core.flow import Flow, Result
from palclient.core.identity import IdentityFinding, Mismatch, compare_answers, compare_identity
from palclient.core.lease_table import LeaseRecord, LeaseTable
from palclient.core.protocol import MAX_IDS, CheckoutRequest
from palclient.core.retry import RetryPolicy
from palclient.core.server_selection import RequestContext
from palclient.core.topology import Knowledge, Topology, new_topology
from palclient.errors import NoServerReachable, PalError, TriadUnavailable
from palclient.events import Acquired, Event, Listener, Lost, MasterChanged, Returned
from palclient.models import Counters, FeatureUsage, TriadStatus
from palclient.runtime import process_exit
from palclient.runtime.event_dispatch import AnyDispatcher, EventDispatcher
from palclient.runtime.parent_check import new_parent_check
from palclient.runtime.renewal_thread import RenewalThread
from palclient.transport import AnyTransport, monotonic
from palclient.transport.system import new_lock, start_thread
from palclient.values import replace

if TYPE_CHECKING:
    from palclient.config import Config
    from palclient.core.reports import UsagePage
    from palclient.core.signatures import Verifier
    from palclient.models import BorrowedSeat
    from palclient.runtime.flow_run import Stoppable

# Shorter leases do not shorten the attempts of a caller. T, a twelfth of this ttl, is 1 s.
MIN_TTL_S = 12.0
# How long ``close_flow`` waits for the flows of callers to end, and how often it checks.
STOP_S, STOP_POLL_S = 0.1, 0.001
# The limit for returning seats; afterwards the renewal thread repeats the request.
CHECKIN_S = 2.0
NewLease = TypeVar("NewLease")


class NameLog:
    """Logs each wrong entry of SERVERNAME once."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def check(self, topology: Topology) -> None:
        """Log the entries that lead to a wrong server."""
        if not topology.is_in_order:
            self._write(compare_answers(topology))

    def check_silent(self, findings: Iterable[IdentityFinding]) -> None:
        """Log the entries without an answer whose server has another name."""
        self._write(each for each in findings if each.mismatch is Mismatch.OTHER_NAME)

    def _write(self, findings: Iterable[IdentityFinding]) -> None:
        for finding in findings:
            if finding.message not in self._logged:
                self._logged.add(finding.message)
                logs.write("warning", "SERVERNAME: %s", finding.message)


class Session:
    """The leases, connections and threads of one client in one process."""

    def __init__(
        self,
        config: Config,
        policy: RetryPolicy,
        on_event: Listener | None,
        transport: AnyTransport,
        new_dispatcher: Callable[[], AnyDispatcher] = EventDispatcher,
        *,
        keeps_orphans: bool = False,
    ) -> None:
        self.config = config
        self.transport = transport
        self.verifier: Verifier | None = getattr(transport, "verifier", None)
        self.pid = os.getpid()
        self.holder = describe_process()
        self._changing_dispatcher = new_lock()
        self._new_dispatcher = new_dispatcher
        self._dispatcher: AnyDispatcher | None = None  # until there is a listener
        self._on_event = None if on_event is None else self._get_dispatcher().bind_client(on_event)
        # The listeners of leases, by lease id.
        self._listeners: dict[str, Listener] = {}
        self.is_closed = False
        # The deadline for returning seats, set by the first ``close_flow``.
        self._returns_until = 0.0
        # True once closing has finished: an interrupted checkout must then return its own seats.
        self._has_ended = False
        # The running flows of callers; ``close_flow`` stops them.
        self.runs: set[Stoppable] = set()
        # The ids of running checkouts: a master may have granted them already.
        self._requested: set[str] = set()
        self._counting = new_lock()
        self._checkouts, self._failovers, self._spent_s = 0, 0, 0.0
        self.changing = new_lock()
        self.changed = threading.Condition(self.changing)
        # Called at every event; they must not block.
        self.watchers: set[Callable[[], None]] = set()
        self._names = NameLog()
        topology = new_topology(config.servername)
        self.knowledge = Knowledge(
            topology, new_lock(), self._report, self._on_new_cluster, self._names.check
        )
        self.leases = LeaseTable(new_lock(), _random, self._report, self._wake)
        self.context = RequestContext(knowledge=self.knowledge, policy=policy, random=_random)
        has_parent = (lambda: True) if keeps_orphans else new_parent_check()
        self.renewal_thread = RenewalThread(
            self.transport, self.leases, self.context, self._report, has_parent
        )
        logs.register()
        logs.show_if_asked()
        process_exit.register(self)

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child, and the session belongs to its parent."""
        return self.pid != os.getpid()

    @property
    def counters(self) -> Counters:
        """The current counts."""
        return Counters(
            checkouts=self._checkouts,
            renewals=self.leases.renewals,
            failovers=self._failovers,
            spent_s=self._spent_s,
            events_dropped=0 if self._dispatcher is None else self._dispatcher.dropped,
        )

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
        arguments: CheckoutArguments,
        policy: RetryPolicy,
        on_event: Listener | None,
        new_lease: Callable[[LeaseRecord], NewLease],
    ) -> Flow[NewLease]:
        """Check out seats and renew them; if interrupted at any point, return them."""
        request, progress = arguments.request, flows.CheckoutProgress()
        last_sent = self.transport.last_sent
        try:
            self._register(request.id, self._bind(on_event))
            if arguments.offline == "prefer":
                lease = self._use_borrowed(request, new_lease, [])
                if lease is not None:
                    return lease
            context, now = self.context_for(policy), monotonic()
            flow = flows.checkout(
                request, context, arguments.limits, progress, now=now, on_waiting=self._report
            )
            result = yield from self._time_flow(self._explain_errors(flow))
            return self.start_lease(request, result, new_lease, reacquire=arguments.reacquire)
        except BaseException as error:
            # An interrupted checkout assumes a grant, but there is none if nothing was sent.
            progress.may_be_taken &= self.transport.last_sent is not last_sent
            if isinstance(error, TriadUnavailable) and arguments.offline != "never":
                reasons: list[str] = []
                lease = self._use_borrowed(request, new_lease, reasons)
                if lease is not None:
                    if progress.may_be_taken:
                        # Return the seat that the master may have granted anyway.
                        self._give_up(request.id)
                    return lease
                error.advice = "\n".join([*reasons, error.advice])
            self._abandon(request.id, progress)
            if self._has_ended and progress.may_be_taken and not isinstance(error, GeneratorExit):
                yield from self._send_return(request.id)
                self.transport.close()
            if self.is_closed and isinstance(error, PalError):
                # The master refused the checkout because ``close_flow`` had returned its id.
                raise make_closed_error() from error
            raise

    def _register(self, lease_id: str, on_event: Listener | None) -> None:
        """Register a new checkout and its listener. Raises ClientClosed."""
        # Before the check, so that a concurrent ``close_flow`` either is noticed or sees the id.
        self._requested.add(lease_id)
        if self.is_closed:
            raise make_closed_error()
        if on_event is not None:
            self._listeners[lease_id] = on_event

    def start_lease(
        self,
        request: CheckoutRequest,
        result: flows.CheckoutResult,
        new_lease: Callable[[LeaseRecord], NewLease],
        *,
        reacquire: bool,
    ) -> NewLease:
        """Start to renew granted seats. Raises ClientClosed if the client was closed meanwhile."""
        record = LeaseRecord(result.grant, request, sent_at=result.sent_at, reacquire=reacquire)
        # Add, discard, then check: a concurrent ``close_flow`` finds the id in one of the two
        # collections, or this thread sees that the session is closed.
        self.leases.add(record)
        self._requested.discard(request.id)
        if self.is_closed:
            raise make_closed_error()
        self.renewal_thread.start()
        self._count(checkouts=1)
        lease = new_lease(record)
        self._report(Acquired(lease_id=request.id, grant=record.grant, lease_ref=ref(lease)))
        return lease

    def _use_borrowed(
        self,
        request: CheckoutRequest,
        new_lease: Callable[[LeaseRecord], NewLease],
        reasons: list[str],
    ) -> NewLease | None:
        """Check out a borrowed seat, if one fits; append to ``reasons`` why others do not."""
        # If the process is out of file descriptors, behave as if no seat were borrowed.
        with suppress(ImportError, OSError):
            from palclient.client.borrowing import use_seat

            lease = use_seat(self, request, new_lease, reasons)
            use = self.leases.borrowed.get(request.id)
            # A concurrent ``close_flow`` either is noticed here, or sees the seat.
            if self.is_closed:
                self._end_borrowed(request.id)
            elif lease is not None and use is not None:
                self._requested.discard(request.id)
                # The thread only reports expiry; ``valid`` and ``wait_lost`` work without it.
                with suppress(PalError):
                    self.renewal_thread.start()
                self._count(checkouts=1)
                grant = use.record.grant
                self._report(Acquired(lease_id=request.id, grant=grant, lease_ref=ref(lease)))
                return lease
        return None

    def drop(self, lease_id: str) -> None:
        """Return a lease that was garbage-collected. Takes no lock."""
        borrowed = self.leases.borrowed.pop(lease_id, None)
        if borrowed is None:
            self.leases.drop(lease_id)
        else:
            borrowed.forget()

    def _end_borrowed(self, lease_id: str) -> None:
        """End the use of a borrowed seat; it stays borrowed."""
        borrowed = self.leases.remove_borrowed(lease_id)
        if borrowed is not None:
            borrowed.end()
            self._report(Returned(lease_id=lease_id, confirmed=True))

    def _abandon(self, lease_id: str, progress: flows.CheckoutProgress) -> None:
        """End a checkout that failed, and return the seats that a master may have granted."""
        self._listeners.pop(lease_id, None)
        if self.leases.remove(lease_id) is not None or progress.may_be_taken:
            self._give_up(lease_id)
        self._requested.discard(lease_id)

    def return_flow(self, lease_id: str) -> Flow[None]:
        """Return one lease in at most 2 s; then the renewal thread repeats the request."""
        self._bind(None)
        try:
            if self.leases.remove(lease_id) is not None:
                # Wake the callers of ``wait_lost``.
                self._wake_waiters()
                result = yield from self._send_return(lease_id)
                self._finish_return(lease_id, result.ids)
            else:
                self._end_borrowed(lease_id)
        except BaseException:
            # KeyboardInterrupt, at any point. To return a seat twice is harmless.
            self._finish_return(lease_id, frozenset())
            raise

    def return_later(self, lease_id: str) -> None:
        """Have the renewal thread return a lease. Does not block."""
        if self.leases.remove(lease_id) is not None:
            self._wake_waiters()
            self._finish_return(lease_id, frozenset())
        else:
            self._end_borrowed(lease_id)

    def _send_return(self, lease_id: str) -> Flow[flows.ReturnResult]:
        return self._time_flow(
            flows.give_back((lease_id,), self.context, now=monotonic(), timeout_s=CHECKIN_S)
        )

    def _time_flow(self, flow: Flow[Result]) -> Flow[Result]:
        """Run the flow, and add its duration to the counters."""
        began = monotonic()
        try:
            return (yield from flow)
        finally:
            self._count(spent_s=monotonic() - began)

    def _explain_errors(self, flow: Flow[Result]) -> Flow[Result]:
        """Run the flow, and add to its error what is wrong with SERVERNAME."""
        try:
            return (yield from flow)
        except TriadUnavailable as error:
            findings = yield from reports.explain_names(error, self.context, now=monotonic())
            self._names.check_silent(findings)
            if isinstance(error, NoServerReachable) and self.config.proxy.hint:
                error.advice += f" {self.config.proxy.hint}"
            raise

    def _finish_return(self, lease_id: str, confirmed: frozenset[str]) -> None:
        """Report the return of a lease; if no master confirmed it, have it repeated."""
        is_confirmed = lease_id in confirmed
        if not is_confirmed:
            self._give_up(lease_id)
        self._report(Returned(lease_id=lease_id, confirmed=is_confirmed))

    def _give_up(self, lease_id: str) -> None:
        """Have the renewal thread return the seats until a master confirms it or they expire."""
        self.leases.give_up(lease_id, now=monotonic())
        if not self.is_closed:
            # If the system has no thread left, the next start or the exit returns the seats.
            with suppress(PalError):
                self.renewal_thread.start()

    def status_flow(self, timeout_s: float) -> Flow[TriadStatus]:
        """Return the state of every node."""
        self._bind(None)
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
        self._bind(None)
        context = self._isolate_context(self.context_for(policy))
        flow = reports.fetch_usage(context, now=monotonic(), timeout_s=timeout_s)
        return self._explain_errors(flow)

    def borrow_flow(
        self, arguments: CheckoutArguments, policy: RetryPolicy, for_s: float
    ) -> Flow[BorrowedSeat]:
        """Borrow seats, and keep them in a file."""
        from palclient.client import borrowing

        self._bind(None)
        return self._explain_errors(borrowing.borrow_flow(self, arguments, policy, for_s))

    def return_borrowed_flow(
        self, feature: str, policy: RetryPolicy, timeout_s: float
    ) -> Flow[tuple[BorrowedSeat, ...]]:
        """Return the borrowed seats of a feature before they end."""
        from palclient.client import borrowing

        self._bind(None)
        return self._explain_errors(borrowing.return_flow(self, feature, policy, timeout_s))

    def usage_page_flow(self, policy: RetryPolicy, timeout_s: float, after: int) -> Flow[UsagePage]:
        """Return a page of the usage report of the master."""
        self._bind(None)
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
        now = began = monotonic()
        if not self.is_closed:
            # Set before collecting the ids, so that no checkout can start unnoticed.
            self.is_closed, self._returns_until = True, began + CHECKIN_S
        self._bind(None)
        # Stop first, so that no seat is renewed or claimed while it is being returned.
        self.renewal_thread.stop()
        for lease_id in tuple(self.leases.borrowed):
            self._end_borrowed(lease_id)
        for run in tuple(self.runs):
            run.stop(make_closed_error())
        try:
            while self.runs and now < began + min(STOP_S, timeout_s):
                # The seats of the stopped flows are returned together with the others.
                now = yield from flows.sleep(now, now + STOP_POLL_S)
            yield from self._return_all(min(began + timeout_s, self._returns_until))
        finally:
            self._has_ended = not (is_followed and self._has_pending_returns)
            # Stop the dispatcher after the returns: it must still accept their events.
            if self._dispatcher is not None:
                self._dispatcher.stop()
            self.transport.close()

    def _return_all(self, until: float) -> Flow[None]:
        """Return all leases and the running checkouts, which masters refuse from then on."""
        ids = tuple({**dict.fromkeys(tuple(self._requested)), **dict.fromkeys(self.leases.ids())})
        # Only these leases still need a ``Returned`` event.
        removed = [lease_id for lease_id in ids if self.leases.remove(lease_id) is not None]
        for lease_id in removed:
            # Queue the return before sending it, so that ``close_later`` finds it after a timeout.
            self.leases.give_up(lease_id, now=monotonic())
        confirmed = frozenset[str]()
        while ids and (now := monotonic()) < until:
            batch, ids = ids[:MAX_IDS], ids[MAX_IDS:]
            result = yield from flows.give_back(batch, self.context, now=now, timeout_s=until - now)
            self.leases.confirm_returns(result.ids)
            confirmed |= result.ids
        for lease_id in removed:
            self._report(Returned(lease_id=lease_id, confirmed=lease_id in confirmed))

    @property
    def _has_pending_returns(self) -> bool:
        """Whether ``close_later`` has something to return, and the time for it.

        That includes what a master may have granted to checkouts that are just being stopped.
        """
        is_left = bool(self._requested or self.leases.returns)
        return is_left and monotonic() < self._returns_until

    def close_later(self) -> None:
        """Return what ``close_flow`` had no time for, on a thread. Does not block."""
        if self._has_pending_returns:
            # If the system has no thread left, the exit of the process returns the seats.
            with suppress(RuntimeError):
                start_thread(
                    partial(process_exit.close_each, [self], CHECKIN_S), "palclient-closing"
                )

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

    def _count(self, *, checkouts: int = 0, failovers: int = 0, spent_s: float = 0.0) -> None:
        with self._counting:
            self._checkouts += checkouts
            self._failovers += failovers
            self._spent_s += spent_s

    def _get_dispatcher(self) -> AnyDispatcher:
        """Return the dispatcher, created with the first listener."""
        with self._changing_dispatcher:
            if self._dispatcher is None:
                self._dispatcher = self._new_dispatcher()
            return self._dispatcher

    def _bind(self, listener: Listener | None) -> Listener | None:
        """Return the listener to notify for this one. Called on the caller's thread or loop."""
        if listener is None and self._dispatcher is None:
            return None
        return self._get_dispatcher().bind(listener)

    def _report(self, event: Event) -> None:
        logs.write("warning" if isinstance(event, Lost) else "info", "%r", event)
        self._wake_waiters()
        if self._dispatcher is not None:
            lease_id = getattr(event, "lease_id", None)
            own = self._listeners.values() if lease_id is None else [self._listeners.get(lease_id)]
            self._dispatcher.deliver([self._on_event, *own], event)
        if isinstance(event, Returned):
            self._listeners.pop(event.lease_id, None)
        elif isinstance(event, MasterChanged):
            self._count(failovers=1)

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
