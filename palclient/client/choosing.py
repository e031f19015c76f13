"""Try the sources of a lease in the order that ``core/source_choice.py`` gives.

`Checkout` makes a new lease, and `Refresh` moves a running one at its holder's request.
`SourceFinder` moves a lease whose source ends; ``core/renewal.py`` claims the seats, except at the
end of a loan.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Generic, TypeVar

from palclient.client.arguments import CheckoutArguments, make_closed_error, new_id
from palclient.client.origin import Origin
from palclient.client.session import Session
from palclient.config import TypedServers
from palclient.core.checkout import (
    LEAST_POLL_S,
    CheckoutProgress,
    CheckoutResult,
    WaitLimits,
    sleep,
)
from palclient.core.flow import Flow
from palclient.core.lease_states import Phase
from palclient.core.lease_table import HANDOVER_S, LeaseRecord
from palclient.core.protocol import CheckoutRequest
from palclient.core.source_choice import (
    AllowedSources,
    Answer,
    Source,
    choose_refusal,
    choose_source,
    read_answer,
)
from palclient.errors import (
    CheckoutTimeout,
    ConfigError,
    LocalLicenseRefused,
    PalError,
    SeatsTaken,
    TriadUnavailable,
)
from palclient.events import Listener, Reacquired
from palclient.platforms.clock import monotonic
from palclient.values import replace

if TYPE_CHECKING:
    from palclient.client.local_license import LocalLicense

NewLease = TypeVar("NewLease")


class SourceFinder(Origin):
    """Finds a running lease another source; see ``LeaseOrigin``."""

    __slots__ = ()

    def move_without_request(self, record: LeaseRecord, *, has_loans: bool) -> None:
        """Move a lease that has ended, or has a trial, to a source that needs no request."""
        if has_loans or self.sources.has_files:
            # If the process is out of file descriptors, behave as if there were no such source.
            with suppress(ImportError, OSError):
                _MoveWithoutRequest(record, has_loans=has_loans).try_without_request()

    def prepare_claim(self, record: LeaseRecord) -> bool:
        """Return whether this session is to claim seats now for a lease with a local license."""
        session, now, grant = self.session, monotonic(), record.grant
        # A license that was installed meanwhile goes before a seat.
        self.move_without_request(record, has_loans=False)
        if record.grant is not grant:
            return False
        if now < record.valid_until <= now + HANDOVER_S and self._is_renewed(record):
            session.leases.cancel_claim(record)
            return False
        try:
            # A server may have been set since the checkout.
            found = self.sources.find_session(self.sources.search, session)
        except PalError as error:
            session.leases.refuse_claim(record, "", now=now, is_final=False, error=copy(error))
            return False
        if found is not session:
            with session.leases.lock:
                if self.session is session and session.leases.hand_over(record, found.leases, now):
                    self.session = found
            found.watch_moved(record.id)
        return found is session

    def end_loan(self, record: LeaseRecord) -> None:
        """Have the renewal thread look for the source that follows a loan."""
        session = self.session
        with session.leases.lock:
            if record.id not in session.leases.borrowed or record.grant.is_local:
                return
            session.leases.cancel_claim(record)
        with suppress(PalError):
            session.renewal_thread.submit(_LoanEnd(record).flow())

    def _is_renewed(self, record: LeaseRecord) -> bool:
        """Return whether ``license_file`` has a license for the instant at which this one ends."""
        from palclient.client.local_license import find_license

        sources, present = self.sources, get_local_license(record)
        if sources.license_file is None or present is None:
            return False
        try:
            find_license(
                sources.license_file,
                record.grant.feature,
                record.version,
                sources.keys,
                only="bought" if sources.trial_file else None,
                at=present.ends_at,
            )
        except LocalLicenseRefused:
            return False
        return True


def get_local_license(record: LeaseRecord) -> LocalLicense | None:
    """Return the local license that a lease has, or had until it ended; None for other leases."""
    use = record.origin.session.leases.borrowed.get(record.id)
    return getattr(use, "found", None)


class _Choice:
    """One pass through the sources. Subclasses say what it means to use each of them."""

    def __init__(self, origin: Origin, request: CheckoutRequest, allowed: AllowedSources) -> None:
        self.origin = origin
        self.request = request
        self.allowed = allowed
        self.tried: set[Source] = set()
        # Why the servers gave no seat, and what that means for the other sources.
        self.error: PalError | None = None
        self.answer: Answer | None = None
        self.refusals: dict[Source, LocalLicenseRefused] = {}
        self.loan_problems: list[str] = []

    def use_local(self, found: LocalLicense, source: Source) -> bool:
        raise NotImplementedError

    def use_loan(self) -> bool:
        raise NotImplementedError

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """Take seats of the servers; return the error if they give none."""
        raise NotImplementedError

    def try_without_request(self) -> Source | None:
        """Try sources until one gives seats or needs a request; return it, or None at the end."""
        while source := choose_source(self.allowed, self.tried, self.answer):
            self.tried.add(source)
            if source in {Source.SERVER, Source.QUEUE}:
                break
            if self.use_loan() if source is Source.LOAN else self._try_local(source):
                break
        return source

    def take_any(self, limits: WaitLimits) -> Flow[None]:
        """Try all sources. Raises the error of the servers, with the reasons of the others."""
        try:
            while (source := self.try_without_request()) in {Source.SERVER, Source.QUEUE}:
                waits = source is Source.QUEUE or not limits.wait_s
                self.error = yield from self.use_servers(
                    limits if waits else replace(limits, wait_s=0.0)
                )
                if self.error is None:
                    return
                self.answer = read_answer(self.error)
                # Another program may have released a loan meanwhile.
                self.tried.discard(Source.LOAN)
                self.loan_problems.clear()
            if source is None:
                raise self._explain()
        finally:
            # Their tracebacks refer to this object, and such a cycle would keep a dropped lease.
            self.error, self.refusals = None, {}

    def _explain(self) -> PalError:
        error, refusals = self.error, self.refusals
        assert error is not None  # the servers are always among the sources
        error.advice = "\n".join([*self.loan_problems, error.advice])
        refusal = choose_refusal(refusals.get(Source.FILE), refusals.get(Source.TRIAL), self.answer)
        if refusal is not None:
            error.local_license, error.args = refusal, (f"{refusal.message}\n{error.message}",)
        return error

    def _try_local(self, source: Source) -> bool:
        from palclient.client.local_license import begin_use

        sources, request = self.origin.sources, self.request
        wanted = (request.feature, request.version, sources.keys)
        try:
            if source is Source.TRIAL:
                assert sources.trial_file is not None
                found = begin_use(
                    sources.trial_file, *wanted, only="trial", beside=sources.license_file
                )
            else:
                assert sources.license_file is not None
                found = begin_use(
                    sources.license_file, *wanted, only="bought" if sources.trial_file else None
                )
        except LocalLicenseRefused as refusal:
            self.refusals[source] = copy(refusal)
            return False
        return self.use_local(found, source)

    def explain_trial(self, source: Source) -> PalError | None:
        """Return why the servers gave no seat, if that is the reason for this source."""
        return copy(self.error) if source is Source.TRIAL else None


class Checkout(_Choice, Generic[NewLease]):
    """The choice for a new lease."""

    def __init__(
        self,
        origin: SourceFinder,
        arguments: CheckoutArguments,
        kind: Callable[[Session, LeaseRecord], NewLease],
    ) -> None:
        sources, session = origin.sources, origin.session
        has_loans = arguments.offline != "never" and session.has_loans()
        allowed = AllowedSources(
            has_file=sources.license_file is not None,
            has_trial=sources.trial_file is not None,
            has_loans=has_loans,
            shares_loan=has_loans and session.shares_loan(arguments.request),
            offline=arguments.offline,
            may_wait=arguments.limits.wait_s > 0,
        )
        super().__init__(origin, arguments.request, allowed)
        self._session = session
        self._arguments = arguments
        self._kind = kind
        self._progress = CheckoutProgress()
        self._last_sent = session.transport.last_sent
        self._leases: list[NewLease] = []
        self._new_record = partial(
            LeaseRecord,
            lease_id=arguments.request.id,
            origin=origin,
            reacquire=arguments.reacquire,
            may_borrow=arguments.offline != "never",
        )

    def flow(self, on_event: Listener | None) -> Flow[NewLease]:
        """Return the flow of the checkout."""
        return self._session.checkout_flow(self.request.id, self._progress, on_event, self._run())

    def _run(self) -> Flow[NewLease]:
        yield from self.take_any(self._arguments.limits)
        return self._leases.pop()

    def _new_lease(self, record: LeaseRecord) -> NewLease:
        return self._kind(self._session, record)

    def _withdraw(self) -> None:
        """Return the seats that a master may have granted without its answer arriving."""
        if self._progress.may_be_taken and self._session.transport.last_sent is not self._last_sent:
            self._session.give_up(self.request.id)

    def use_local(self, found: LocalLicense, source: Source) -> bool:
        """See `_Choice`."""
        from palclient.client.local_license import LocalUse

        # Servers refuse an id that was returned, so a later claim needs another.
        was_asked = self.error is not None and self._session.config_error is None
        request = replace(self.request, id=new_id()) if was_asked else self.request
        grant, until = LocalUse.make_grant(found, request)
        record = self._new_record(
            grant, request, sent_at=monotonic(), until=until, error=self.explain_trial(source)
        )
        self._leases.append(self._session.start_local(LocalUse(found, record), self._new_lease))
        self._withdraw()
        return True

    def use_loan(self) -> bool:
        """See `_Choice`."""
        session = self._session
        lease = session.start_borrowed(
            self.request, self._new_lease, self.loan_problems, self._new_record
        )
        if lease is None:
            return False
        self._leases.append(lease)
        self._withdraw()
        if self.error is None:
            session.check_loans_later(self.request.feature, self.origin.policy)
        return True

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """See `_Choice`."""
        session, request, policy = self._session, self.request, self.origin.policy
        if session.config_error is not None:
            return copy(session.config_error)
        has_loans = self.allowed.has_loans
        try:
            result = yield from session.ask_flow(
                request, policy, self._progress, limits, has_loans=has_loans and not limits.wait_s
            )
        except PalError as error:
            return error
        record = self._new_record(result.grant, request, sent_at=result.sent_at)
        self._leases.append(session.start_lease(record, self._new_lease))
        if has_loans:
            session.check_loans_later(request.feature, policy)
        return None


class _Move(_Choice):
    """The choice for a lease that exists."""

    def __init__(self, record: LeaseRecord, allowed: AllowedSources) -> None:
        super().__init__(record.origin, replace(record.request(), reclaim=None), allowed)
        self.record = record

    def use_local(self, found: LocalLicense, source: Source) -> bool:
        from palclient.client.local_license import LocalUse

        record, now = self.record, monotonic()
        grant, until = LocalUse.make_grant(found, replace(self.request, id=new_id()))
        with self.origin.session.leases.lock:
            session, present = self.origin.session, get_local_license(record)
            if not self.may_move(found, grant.ttl_s) or not session.leases.has(record):
                return record.is_valid(now)
            is_same = present is not None and present.line.sign == found.line.sign
            is_news = not is_same or record.phase is not Phase.HELD
            former = session.leases.take_out(record, now)
            use = LocalUse(found, record)
            session.leases.hold_local(use, grant, until, now, self.explain_trial(source))
        if former is not None:
            former.end()
        moved = Reacquired(lease_id=record.id, grant=grant, same_seat=False)
        session.watch_moved(record.id, [moved] if is_news else [])
        return True

    def may_move(self, found: LocalLicense, left_s: float) -> bool:
        """Return whether the lease is to take a local license. Called under the table's lock."""
        raise NotImplementedError

    def use_loan(self) -> bool:
        record, now = self.record, monotonic()
        # If the process is out of file descriptors, behave as if the loans had not changed.
        with suppress(ImportError, OSError):
            from palclient.client.loans.use import follow_extension, move_to_unused_loan

            if self.allowed.held is Source.LOAN:
                follow_extension(self.origin.session, record)
            else:
                move_to_unused_loan(self.origin.session, [record])
        return record.is_valid(now) and bool(record.grant.borrowed_until)


class _MoveWithoutRequest(_Move):
    """The choice for a lease whose source has ended, or whose claim has failed."""

    def __init__(self, record: LeaseRecord, *, has_loans: bool) -> None:
        sources, session = record.origin.sources, record.origin.session
        may_borrow = record.may_borrow or bool(record.grant.borrowed_until)
        allowed = AllowedSources(
            has_file=record.reacquire and sources.license_file is not None,
            has_trial=record.reacquire and sources.trial_file is not None,
            has_loans=has_loans,
            # A loan leaves no invalid moment, as a request would.
            offline="prefer" if may_borrow else "never",
        )
        super().__init__(record, allowed)
        self.error = record.error or session.config_error
        # A lease that ran out without an overdue renewal has slept: the servers may be well.
        if record.phase is Phase.SUSPECT:
            self.error = TriadUnavailable(f"{record.grant.feature}: no master renewed the seat.")
        self.answer = read_answer(self.error)

    def may_move(self, found: LocalLicense, left_s: float) -> bool:
        record, ended = self.record, get_local_license(self.record)
        if record.is_valid(monotonic()):
            return record.grant.is_trial and not found.is_trial
        # The date may be a moment behind the lease's clock, and then the same license has that
        # moment left. A date that stands still or was set back must not start the license again.
        return ended is None or found.ends_at > ended.ends_at or left_s < record.grant.ttl_s


class _MoveWithRequest(_Move):
    """A move that may ask the servers of ``target``, on whose transport its flow runs."""

    def __init__(self, record: LeaseRecord) -> None:
        super().__init__(record, AllowedSources())
        self.target: Session = record.origin.session
        self._config_error: ConfigError | None = None

    def may_move(self, found: LocalLicense, left_s: float) -> bool:  # noqa: ARG002
        """See `_Move`."""
        return self.record.change is None

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """See `_Choice`."""
        record, target = self.record, self.target
        if self._config_error is not None:
            return copy(self._config_error)
        is_home = target is self.origin.session
        if is_home and _find_held(record) is Source.SERVER:
            return None
        # The id that the renewal thread claims under may have a seat already, or a place in the
        # queue. Another id would have to wait behind it.
        is_claimed = is_home and _find_held(record) is None and target.leases.is_claimed(record)
        asked, progress = record.grant, CheckoutProgress()
        request = record.request() if is_claimed else replace(self.request, id=new_id())
        is_kept = False
        try:
            if is_claimed:
                target.leases.begin_claim(record)
            result = yield from target.ask_flow(
                request, self.origin.policy, progress, limits, lease_id=record.id
            )
            if not is_claimed or record.grant is asked:
                is_kept = self._hold(result)
        except PalError as error:
            is_own_seat = isinstance(error, SeatsTaken) and self._take_seat_along()
            return None if is_own_seat else error
        finally:
            is_in_use = is_kept or (is_claimed and target.leases.has_id(record, request.id))
            if progress.may_be_taken and not is_in_use:
                target.give_up(request.id)
        return None

    def _hold(self, result: CheckoutResult) -> bool:
        """Let the lease go on with granted seats; False if it was returned meanwhile."""
        record, target, grant = self.record, self.target, result.grant
        with target.leases.lock:
            leases = self.origin.session.leases
            if not leases.has(record) or record.change is not None:
                return False
            same_seat = (grant.cluster, grant.seq) == (record.grant.cluster, record.grant.seq)
            former = leases.take_out(record, monotonic(), keeps_id=grant.id == record.grant.id)
            self.origin.session = target
            target.leases.hold_granted(record, grant, result.sent_at)
        if former is not None:
            former.end()
        target.watch_moved(
            record.id, [Reacquired(lease_id=record.id, grant=grant, same_seat=same_seat)]
        )
        return True

    def _take_seat_along(self) -> bool:
        """Keep the seat if the new settings lead to the servers that granted it, as TLS does."""
        record, target = self.record, self.target
        with target.leases.lock:
            is_same = target.knowledge.topology.cluster == record.grant.cluster
            if not is_same or _find_held(record) is not Source.SERVER:
                return False
            self.origin.session.leases.hand_over(record, target.leases, monotonic())
            self.origin.session = target
        target.watch_moved(record.id)
        return True


class Refresh(_MoveWithRequest):
    """The choice of ``lease.refresh()``.

    The constructor reads the configuration. With ``typed``, servers that are not saved yet are the
    only source.
    """

    def __init__(self, record: LeaseRecord, limits: WaitLimits, typed: TypedServers | None) -> None:
        super().__init__(record)
        sources = self.origin.sources
        search = sources.search if typed is None else {**sources.search, "servers": typed}
        try:
            self.target = sources.find_session(search, self.target)
        except ConfigError as error:
            self._config_error = copy(error)
        self._limits = limits
        self._is_typed = typed is not None

    def _read_allowed(self) -> AllowedSources:
        origin, held, may_wait = self.origin, _find_held(self.record), self._limits.wait_s > 0
        if self._is_typed:
            return AllowedSources(may_wait=may_wait, held=held if held is Source.SERVER else None)
        return AllowedSources(
            has_file=origin.sources.license_file is not None,
            has_trial=origin.sources.trial_file is not None,
            has_loans=origin.session.has_loans(),
            offline=origin.offline,
            may_wait=may_wait,
            held=held,
        )

    def flow(self) -> Flow[None]:
        """Move the lease to the first source that gives seats. Raises what a checkout raises."""
        record, began = self.record, monotonic()
        # While seats become a loan or the reverse, only that change knows where they are.
        while record.change is not None:
            if (now := monotonic()) >= began + self._limits.timeout_s:
                raise CheckoutTimeout(
                    f"{record.grant.feature}: the seat is being borrowed or returned, and no"
                    " license server has confirmed that yet.",
                    advice="Try again when the license servers can be reached.",
                )
            yield from sleep(now, now + LEAST_POLL_S)
        self.allowed = self._read_allowed()
        try:
            yield from self.take_any(self._limits)
        except PalError as error:
            if self.target.is_closed:
                raise make_closed_error() from error
            if self.allowed.held is None and record.is_valid(monotonic()) and not self._is_typed:
                return  # a claim of the renewal thread was faster
            if record.grant.is_local and not self._is_typed:
                self.origin.session.leases.note_error(record, copy(error), monotonic())
            raise


class _LoanEnd(_MoveWithRequest):
    """The choice for a lease whose loan is about to end. If no source is at hand, it runs out."""

    def flow(self) -> Flow[None]:
        """Move the lease, unless its loan was extended. Raises nothing."""
        record = self.record
        with suppress(PalError, ImportError, OSError):
            from palclient.client.loans.use import follow_extension

            if not follow_extension(self.target, record) and _find_held(record) is Source.LOAN:
                self.allowed = AllowedSources(has_file=self.origin.sources.license_file is not None)
                yield from self.take_any(WaitLimits(timeout_s=HANDOVER_S / 2))

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """See `_Choice`."""
        from palclient.client.loans.changes import hand_over_flow

        take_free_seat = super().use_servers(limits)
        policy = self.origin.policy
        yield from hand_over_flow(
            self.target, self.record, policy, limits.timeout_s, take_free_seat
        )
        return None


def _find_held(record: LeaseRecord) -> Source | None:
    """Return the source of a lease; None if the lease is not valid."""
    grant = record.grant
    if not record.is_valid(monotonic()):
        return None
    if grant.is_local:
        return Source.TRIAL if grant.is_trial else Source.FILE
    return Source.LOAN if grant.borrowed_until else Source.SERVER
