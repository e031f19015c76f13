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
from palclient.client.following import ask_following, choose_session
from palclient.client.origin import Origin
from palclient.client.route import Route
from palclient.client.session import Session, open_session
from palclient.client.settings import Settings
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
    TriadUnavailable,
)
from palclient.events import Listener, Reacquired
from palclient.platforms.clock import monotonic
from palclient.values import replace

if TYPE_CHECKING:
    from palclient.client.local_license import LocalLicense

NewLease = TypeVar("NewLease")
_ONLY_SERVERS = AllowedSources()
# How long ``refresh()`` of a lease with a loan waits for servers, whose user may be on the road.
LOAN_REFRESH_S = 2.0


class SourceFinder(Origin):
    """Finds a running lease another source; see ``LeaseOrigin``."""

    __slots__ = ()

    def move_without_request(self, record: LeaseRecord, *, has_loans: bool) -> None:
        """Move a lease that has ended, or has a trial, to a source that needs no request."""
        if has_loans or self.sources.has_files:
            # If the process is out of file descriptors, behave as if there were no such source.
            with suppress(ImportError, OSError):
                _MoveWithoutRequest(record, has_loans=has_loans).try_without_request()

    def prepare_claim(self, record: LeaseRecord, now: float) -> Flow[tuple[bool, float]]:
        """See ``LeaseOrigin``. A lease with a local license asks the servers that are set now."""
        session, grant = self.session, record.grant
        if grant.is_local:
            # A license that was installed meanwhile goes before a seat.
            self.move_without_request(record, has_loans=False)
            if record.grant is not grant:
                return False, now
            if now < record.valid_until <= now + HANDOVER_S and self._is_renewed(record):
                session.leases.cancel_claim(record)
                return False, now
        yield from session.read_key_flow()
        now = monotonic()
        return not grant.is_local or self._stays(record, session, now), now

    def _stays(self, record: LeaseRecord, session: Session, now: float) -> bool:
        """Bring a lease with a local license to the servers that are set; True if it is there."""
        settings = session.settings
        error: PalError | None = session.config_error and (settings.error or session.config_error)
        route = settings.route
        if route is not None and route is not session.route and session.may_follow(route):
            try:
                self.hand_over(record, session, open_session(session.family, route, settings))
            except PalError as closed:
                error = closed
            else:
                return False
        if error is not None:
            session.leases.refuse_claim(record, "", now=now, is_final=False, error=copy(error))
        return error is None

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

    def __init__(self, origin: Origin, request: CheckoutRequest) -> None:
        self.origin = origin
        self.request = request
        self.allowed = _ONLY_SERVERS
        self.tried: set[Source] = set()
        # Why the servers gave no seat, and what that means for the other sources.
        self.error: PalError | None = None
        self.answer: Answer | None = None
        self.refusals: dict[Source, LocalLicenseRefused] = {}
        self.loan_problems: list[str] = []

    def allow(
        self,
        offline: str,
        *,
        may_wait: bool = False,
        held: Source | None = None,
        uses_files: bool = True,
        has_loans: bool | None = None,
    ) -> None:
        """Say which sources this pass may use; see `AllowedSources`. Looks for the user's loans."""
        sources = self.origin.sources
        if has_loans is None:
            has_loans = offline != "never" and self.origin.session.has_loans()
        self.allowed = AllowedSources(
            has_file=uses_files and sources.license_file is not None,
            has_trial=uses_files and sources.trial_file is not None,
            has_loans=has_loans,
            offline=offline,
            may_wait=may_wait,
            held=held,
        )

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
    """The choice for a new lease. ``request`` has another id once the checkout has followed."""

    def __init__(
        self,
        origin: SourceFinder,
        arguments: CheckoutArguments,
        kind: Callable[[Session, LeaseRecord], NewLease],
    ) -> None:
        super().__init__(origin, arguments.request)
        self._lease_id = arguments.request.id
        self._arguments = arguments
        self._kind = kind
        self._progress = CheckoutProgress()
        self._route = origin.session.route
        self._last_sent = self._route.last_sent
        self._leases: list[NewLease] = []
        self._new_record = partial(
            LeaseRecord,
            lease_id=self._lease_id,
            origin=origin,
            reacquire=arguments.reacquire,
            may_borrow=arguments.offline != "never",
        )
        self.allow(arguments.offline, may_wait=arguments.limits.wait_s > 0)
        if self.allowed.has_loans and origin.session.shares_loan(self.request):
            self.allowed = replace(self.allowed, shares_loan=True)

    def flow(self, on_event: Listener | None) -> Flow[NewLease]:
        """Run the checkout. If it ends early, return what a master may have granted."""
        listeners = self.origin.session.family.listeners
        try:
            listener = listeners.bind(on_event)
            self.origin.session.register(self.request.id)
            if listener is not None:
                listeners.add(self._lease_id, listener)
            yield from self.take_any(self._arguments.limits)
            return self._leases.pop()
        except BaseException as error:
            session, can_wait = self.origin.session, not isinstance(error, GeneratorExit)
            listeners.remove(self._lease_id)
            yield from session.abandon_flow(
                self.request.id, may_be_taken=self._may_be_taken, can_wait=can_wait
            )
            if session.is_closed and isinstance(error, PalError):
                # The master refused the checkout because ``close_flow`` had returned its id.
                raise make_closed_error() from error
            raise

    @property
    def _may_be_taken(self) -> bool:
        """Whether a master may hold seats or a place in its queue; never if nothing was sent."""
        route = self.origin.session.route
        has_sent = route is not self._route or route.last_sent is not self._last_sent
        return self._progress.may_be_taken and has_sent

    def _new_lease(self, record: LeaseRecord) -> NewLease:
        return self._kind(self.origin.session, record)

    def _withdraw(self) -> None:
        """Return the seats that a master may have granted without its answer arriving."""
        if self._may_be_taken:
            self.origin.session.give_up(self.request.id)
        self.origin.session.returns.requested.discard(self.request.id)

    def use_local(self, found: LocalLicense, source: Source) -> bool:
        """See `_Choice`."""
        from palclient.client.local_license import LocalUse

        session = self.origin.session
        # Servers refuse an id that was returned, so a later claim needs another.
        was_asked = self.error is not None and session.config_error is None
        request = replace(self.request, id=new_id()) if was_asked else self.request
        grant, until = LocalUse.make_grant(found, request)
        record = self._new_record(
            grant, request, sent_at=monotonic(), until=until, error=self.explain_trial(source)
        )
        self._leases.append(session.start_local(LocalUse(found, record), self._new_lease))
        self._withdraw()
        return True

    def use_loan(self) -> bool:
        """See `_Choice`."""
        session, request = self.origin.session, replace(self.request, id=self._lease_id)
        lease = session.start_borrowed(
            request, self._new_lease, self.loan_problems, self._new_record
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
        session = self.origin.session
        if session.config_error is not None:
            return copy(session.config_error)
        session.settings.read_if_changed()
        try:
            result = yield from ask_following(session, limits, self._ask)
        except PalError as error:
            return error
        session = self.origin.session
        record = self._new_record(result.grant, self.request, sent_at=result.sent_at)
        self._leases.append(session.start_lease(record, self._new_lease))
        if self.allowed.has_loans:
            session.check_loans_later(self.request.feature, self.origin.policy)
        return None

    def _ask(self, session: Session, limits: WaitLimits) -> Flow[CheckoutResult]:
        if session is not self.origin.session:
            self._withdraw()
            # The names of the former servers may come to lead to the new ones, where the return
            # of the former id must then not free the seat.
            self.request = replace(self.request, id=new_id())
            self._progress = CheckoutProgress()
            self.origin.session = session
            session.register(self.request.id)
        return session.ask_flow(
            self.request,
            self.origin.policy,
            self._progress,
            limits,
            has_loans=self.allowed.has_loans and not limits.wait_s,
            lease_id=self._lease_id,
            may_leave=True,
        )


class _Move(_Choice):
    """The choice for a lease that exists."""

    def __init__(self, record: LeaseRecord) -> None:
        super().__init__(record.origin, replace(record.request(), reclaim=None))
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
        super().__init__(record)
        may_borrow = record.may_borrow or bool(record.grant.borrowed_until)
        # A loan leaves no invalid moment, as a request would.
        offline = "prefer" if may_borrow else "never"
        self.allow(offline, uses_files=record.reacquire, has_loans=has_loans)
        self.error = record.error or self.origin.session.config_error
        # A lease that ran out without an overdue renewal has slept: the servers may be well.
        if record.phase is Phase.SUSPECT:
            self.error = TriadUnavailable(f"{record.grant.feature}: no master renewed the seat.")
        # A site whose new servers answer, if only with a full pool, has not lost its servers.
        self.error = self.origin.successor_error or self.error
        self.answer = read_answer(self.error)

    def may_move(self, found: LocalLicense, left_s: float) -> bool:
        record, ended = self.record, get_local_license(self.record)
        if record.is_valid(monotonic()):
            return record.grant.is_trial and not found.is_trial
        # The date may be a moment behind the lease's clock, and then the same license has that
        # moment left. A date that stands still or was set back must not start the license again.
        return ended is None or found.ends_at > ended.ends_at or left_s < record.grant.ttl_s


class _MoveWithRequest(_Move):
    """A move that may ask servers."""

    def may_move(self, found: LocalLicense, left_s: float) -> bool:  # noqa: ARG002
        """See `_Move`."""
        return self.record.change is None

    def take_seat(
        self, target: Session, limits: WaitLimits, *, may_leave: bool = False
    ) -> Flow[None]:
        """Move the lease to seats of the servers of ``target``. Raises what a checkout raises."""
        record = self.record
        is_home = target is self.origin.session
        if is_home and _find_held(record) is Source.SERVER:
            return
        # The id that the renewal thread claims under may have a seat already, or a place in the
        # queue. Another id would have to wait behind it.
        is_claimed = is_home and _find_held(record) is None and target.leases.is_claimed(record)
        asked, progress = record.grant, CheckoutProgress()
        request = record.request() if is_claimed else replace(self.request, id=new_id())

        def is_wanted() -> bool:
            # The renewal thread may have been faster, and has then reported the move itself.
            has_moved = record.grant is not asked and (is_claimed or self.origin.session is target)
            return record.change is None and not (has_moved and _find_held(record) is Source.SERVER)

        is_kept = False
        try:
            if is_claimed:
                target.leases.begin_claim(record)
            result = yield from target.ask_flow(
                request,
                self.origin.policy,
                progress,
                limits,
                lease_id=record.id,
                may_leave=may_leave,
            )
            if not is_claimed or record.grant is asked:
                is_kept = self.origin.take_granted(record, target, result, is_wanted)
        finally:
            is_in_use = is_kept or (is_claimed and target.leases.has_id(record, request.id))
            if progress.may_be_taken and not is_in_use:
                target.give_up(request.id)


class Refresh(_MoveWithRequest):
    """The choice of ``lease.refresh()``.

    The constructor reads the configuration, with the variables as they are now. With ``typed``,
    servers that are not saved yet are the only source.
    """

    def __init__(self, record: LeaseRecord, limits: WaitLimits, typed: TypedServers | None) -> None:
        super().__init__(record)
        session = self.origin.session
        self._settings = Settings(session.settings.search, session.family)
        self._route: Route | ConfigError
        try:
            self._route = self._settings.read_first(typed=typed)
        except ConfigError as error:
            self._route = copy(error)
        self._limits = limits
        self._began = monotonic()
        self._is_typed = typed is not None

    def flow(self) -> Flow[None]:
        """Move the lease to the first source that gives seats. Raises what a checkout raises."""
        record, limits = self.record, self._limits
        if record.change is not None or _find_held(record) is Source.LOAN:
            # A loan needs no server now, but its change, extension and return need the new route.
            with suppress(PalError):
                yield from self._choose_session(min(limits.timeout_s, LOAN_REFRESH_S))
        yield from self._wait_for_change()
        held, may_wait = _find_held(record), limits.wait_s > 0
        if self._is_typed:
            held = held if held is Source.SERVER else None
            self.allow("never", may_wait=may_wait, held=held, uses_files=False)
        else:
            self.allow(self.origin.offline, may_wait=may_wait, held=held)
        try:
            yield from self.take_any(limits)
        except PalError as error:
            if self.origin.session.is_closed:
                raise make_closed_error() from error
            if held is None and record.is_valid(monotonic()) and not self._is_typed:
                return  # a claim of the renewal thread was faster
            if record.grant.is_local and not self._is_typed:
                self.origin.session.leases.note_error(record, copy(error), monotonic())
            raise

    def _wait_for_change(self) -> Flow[None]:
        """Wait while seats become a loan or the reverse: only that change knows where they are."""
        until = self._began + self._limits.timeout_s
        while self.record.change is not None:
            if (now := monotonic()) >= until:
                raise CheckoutTimeout(
                    f"{self.record.grant.feature}: the seat is being borrowed or returned, and no"
                    " license server has confirmed that yet.",
                    advice="Try again when the license servers can be reached.",
                )
            yield from sleep(now, now + LEAST_POLL_S)

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """See `_Choice`."""
        try:
            began = monotonic()
            target = yield from self._choose_session(limits.timeout_s)
            if target is not self.origin.session and limits.timeout_s:
                left_s = max(LEAST_POLL_S, began + limits.timeout_s - monotonic())
                limits = replace(limits, timeout_s=left_s)
            yield from self.take_seat(target, limits)
        except PalError as error:
            return error
        return None

    def _choose_session(self, timeout_s: float) -> Flow[Session]:
        """Return the session for the servers of the settings. Raises PalError."""
        route, session = self._route, self.origin.session
        if isinstance(route, ConfigError):
            raise copy(route)
        if route is session.route:
            # Otherwise the next read in the background would bring the former variables back.
            session.settings = self._settings
        elif self.record.grant.is_local:
            # Without a seat there is none that the same servers could give twice.
            return open_session(session.family, route, self._settings)
        successor = yield from choose_session(session, route, self._settings, timeout_s)
        return session if successor is None else successor.session


class _LoanEnd(_MoveWithRequest):
    """The choice for a lease whose loan is about to end. If no source is at hand, it runs out."""

    def flow(self) -> Flow[None]:
        """Move the lease, unless its loan was extended. Raises nothing."""
        record, session = self.record, self.origin.session
        with suppress(PalError, ImportError, OSError):
            from palclient.client.loans.use import follow_extension

            yield from session.read_key_flow()
            if not follow_extension(session, record) and _find_held(record) is Source.LOAN:
                self.allow("never")
                yield from self.take_any(WaitLimits(timeout_s=HANDOVER_S / 2))

    def use_servers(self, limits: WaitLimits) -> Flow[PalError | None]:
        """See `_Choice`. An error is raised, since no trial may follow a loan that is valid."""
        yield from ask_following(self.origin.session, limits, self._ask)
        return None

    def _ask(self, target: Session, limits: WaitLimits) -> Flow[None]:
        from palclient.client.loans.changes import hand_over_flow

        take_free_seat = self.take_seat(target, limits, may_leave=True)
        if target is not self.origin.session:
            return take_free_seat
        policy = self.origin.policy
        return hand_over_flow(target, self.record, policy, limits.timeout_s, take_free_seat)


def _find_held(record: LeaseRecord) -> Source | None:
    """Return the source of a lease; None if the lease is not valid."""
    grant = record.grant
    if not record.is_valid(monotonic()):
        return None
    if grant.is_local:
        return Source.TRIAL if grant.is_trial else Source.FILE
    return Source.LOAN if grant.borrowed_until else Source.SERVER
