"""Borrow seats, use them without a server, and return them early (B1 to B8).

Loaded only by programs that borrow, or whose user has borrowed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, suppress
from datetime import UTC, datetime
from typing import Protocol, TypeVar

from palclient.client.arguments import CheckoutArguments
from palclient.client.borrowed_files import StoredSeat, get_owner, new_file, read_seats
from palclient.core import error_messages
from palclient.core.borrowing import Borrowed, BorrowRequest, SeatFile
from palclient.core.flow import Flow
from palclient.core.lease_states import Phase
from palclient.core.lease_table import LeaseRecord, LeaseTable
from palclient.core.protocol import MAX_IDS, REMOVED, CheckoutRequest, Renewed, RenewRequest
from palclient.core.retry import RetryPolicy
from palclient.core.routing import ask_within
from palclient.core.server_selection import RequestContext, Served, Unanswered
from palclient.core.signatures import Verifier
from palclient.errors import ConfigError, FeatureNotLicensed, PalError
from palclient.events import Event
from palclient.licenses.versions import version_key
from palclient.models import BorrowedSeat, Grant
from palclient.platforms.clock import monotonic
from palclient.values import replace

# For the question whether loans were removed; the next checkout asks again.
CHECK_S = 2.0

NewLease = TypeVar("NewLease")


class BorrowingSession(Protocol):
    """What this module needs of a session."""

    verifier: Verifier | None
    leases: LeaseTable

    @property
    def moving(self) -> AbstractContextManager[object]:
        """Held while a lease looks for a borrowed seat."""

    def report_move(self, lease_id: str, events: list[Event]) -> None:
        """Report that a lease has moved to a borrowed seat."""

    def context_for(self, policy: RetryPolicy) -> RequestContext:
        """Return the request context for the flows of a caller."""


def read_clock() -> float:
    """Return the seconds since 1970 by the clock of this computer."""
    return datetime.now(UTC).timestamp()


def borrow_flow(
    session: BorrowingSession,
    arguments: CheckoutArguments,
    policy: RetryPolicy,
    for_s: float,
    record: LeaseRecord | None = None,
) -> Flow[BorrowedSeat]:
    """Borrow seats, and keep them in a file.

    The seats of ``record``, or else of a lease that fits, become the borrowed ones if the master
    agrees (B7).
    """
    asked = replace(arguments.request, nonce=get_owner().nonce(arguments.request.id))
    with session.leases.lock:
        record = record or _find_lease(session.leases, asked)
        if record is not None and record.is_converting:
            record = None
        if record is not None:
            record.is_converting = True
            # The next start of the program asks for the version of this lease again.
            asked = replace(asked, version=max(record.version, asked.version, key=version_key))
        former = record and session.leases.borrowed.get(record.id)
    held_id = "" if record is None else former.seat_id if former else record.grant.id
    request = BorrowRequest(checkout=asked, for_s=for_s, replaces=held_id)
    stored, is_moved = None, False
    try:
        stored = _write_unconfirmed(request)
        borrowed = yield from _borrow(session, request, stored, policy, arguments.limits.timeout_s)
        if record is not None and borrowed.has_replaced:
            if isinstance(former, BorrowedUse):
                former.remove()
            events = _move(session, record, stored)
            is_moved = events is not None
            session.report_move(record.id, events or [])
        return _describe(session.verifier, stored)
    except BaseException:
        if held_id and not former and stored and _is_unconfirmed(stored):
            # If the master has made the lease a loan after all, the lease needs its seat back.
            session.leases.give_up(asked.id, now=monotonic())
        raise
    finally:
        if record is not None:
            record.is_converting = False
        if stored is not None and not is_moved:
            stored.release()


def _find_lease(leases: LeaseTable, asked: CheckoutRequest) -> LeaseRecord | None:
    """Return a lease whose seats can become those of this loan."""
    now, wanted = monotonic(), (asked.feature, asked.count, asked.holder)
    # A loan that is in use comes last: it is extended.
    lent = [use.record for use in tuple(leases.borrowed.values()) if isinstance(use, BorrowedUse)]
    for record in (*leases.records.values(), *lent):
        is_free = record.may_borrow and record.is_valid(now) and not record.is_converting
        if is_free and (record.grant.feature, record.count, record.holder) == wanted:
            return record
    return None


def _write_unconfirmed(request: BorrowRequest) -> StoredSeat:
    """Write the file before the request: a seat that nobody knows of would be gone for days."""
    asked, sent_at = request.checkout, read_clock()
    seat = SeatFile(
        id=asked.id,
        feature=asked.feature,
        version=asked.version,
        count=asked.count,
        until=sent_at + request.for_s,
        used_at=sent_at,
    )
    stored = new_file(seat)
    stored.take()
    return stored


def _is_unconfirmed(stored: StoredSeat) -> bool:
    is_written = isinstance(stored.content, SeatFile) and stored.path.exists()
    return is_written and not stored.seat.answer


def _borrow(
    session: BorrowingSession,
    request: BorrowRequest,
    stored: StoredSeat,
    policy: RetryPolicy,
    timeout_s: float,
) -> Flow[Borrowed]:
    """Ask the master for a loan, and write its answer into the file."""
    seat, context = stored.seat, session.context_for(policy)
    ended = yield from ask_within(request, context, now=monotonic(), timeout_s=timeout_s)
    if isinstance(ended, Served) and isinstance(ended.reply, Borrowed):
        try:
            stored.write(seat.confirmed(ended.reply, sent_at=seat.used_at))
        except ConfigError:
            returned = yield from _return(session, seat, policy, timeout_s)
            if seat.after_return(returned) is None:
                stored.remove()
            raise
        return ended.reply
    error = error_messages.explain_no_seat(request.checkout, ended, master_answered=False)
    if ended.may_have_acted and not isinstance(error, FeatureNotLicensed):
        error.advice += (
            f" The seat may be borrowed anyway: run palclient borrow --return {seat.feature}"
            " as soon as a license server answers."
        )
    else:
        stored.remove()
    raise error


def return_flow(
    session: BorrowingSession, feature: str, policy: RetryPolicy, timeout_s: float
) -> Flow[tuple[BorrowedSeat, ...]]:
    """Return the borrowed seats of a feature before they end.

    Raises:
        ConfigError: There is none, or it is in use, or is of another computer, user or triad.
        TriadUnavailable: No master answered; the seats stay borrowed.
    """
    found = [
        (stored, stored.content)
        for stored in read_seats()
        if isinstance(stored.content, SeatFile) and stored.content.feature == feature
    ]
    if not found:
        raise ConfigError(
            f"No seat of {feature} is borrowed by this user on this computer.",
            advice="palclient borrow --list shows the borrowed seats.",
        )
    returned: list[BorrowedSeat] = []
    for stored, seat in found:
        shown = _describe(session.verifier, stored)
        if not _has_ended(stored):
            problem = seat.foreign(get_owner(seat))
            if not problem and not stored.take():
                problem = "a program uses it; end that program first"
            if problem:
                raise ConfigError(
                    f"{stored.path}: the seat cannot be returned: {problem}.", path=shown.path
                )
            try:
                yield from _return_taken(session, stored, policy, timeout_s)
            finally:
                stored.release()
        stored.remove()
        returned.append(shown)
    return tuple(returned)


def _return_taken(
    session: BorrowingSession, stored: StoredSeat, policy: RetryPolicy, timeout_s: float
) -> Flow[None]:
    """Return a seat whose file is locked, and remove the file."""
    seat = stored.content
    if not isinstance(seat, SeatFile):
        return  # another process was faster
    # Mark the file before sending: if this process is killed, a seat that the master has taken back
    # must not remain usable.
    stored.write(replace(seat, is_returning=True))
    ended = yield from _return(session, seat, policy, timeout_s)
    left = seat.after_return(ended)
    if left is not None:
        stored.write(left)
        raise _explain_failed_return(seat, ended)
    stored.remove()


def _return(
    session: BorrowingSession, seat: SeatFile, policy: RetryPolicy, timeout_s: float
) -> Flow[Served | Unanswered]:
    """Return a seat to the triad."""
    context = session.context_for(policy)
    return ask_within(seat.return_request(), context, now=monotonic(), timeout_s=timeout_s)


def _explain_failed_return(seat: SeatFile, ended: Served | Unanswered) -> PalError:
    """Return the error for a seat whose return no master has confirmed."""
    request = seat.return_request()
    if isinstance(ended, Served):
        if not seat.is_from(ended.reply.sender):
            return ConfigError(
                f"The seat of {seat.feature} cannot be returned to {ended.reply.sender.node}:"
                " another triad has lent it.",
                advice="The seat stays borrowed. Name the servers from which it was borrowed.",
            )
        return error_messages.explain_unexpected(request, ended.reply)
    error = error_messages.explain_unavailable(request, ended)
    error.advice = f"The seat stays borrowed; try again later. {error.advice}"
    return error


def end_removed_flow(session: BorrowingSession, feature: str, policy: RetryPolicy) -> Flow[None]:
    """End the loans of a feature that the master says the administrator has removed (B8).

    One that a lease of this session uses ends with that use.
    """
    found = {
        each.content.id: each
        for each in read_seats()
        if isinstance(each.content, SeatFile)
        and each.content.feature == feature
        and not _find_problem(session.verifier, each.content)
    }
    if not (ids := tuple(found)[:MAX_IDS]):
        return
    # A renewal changes nothing about a loan.
    request = RenewRequest(ids=ids, features=dict.fromkeys(ids, feature))
    context = session.context_for(policy)
    ended = yield from ask_within(request, context, now=monotonic(), timeout_s=CHECK_S)
    if not isinstance(ended, Served) or not isinstance(ended.reply, Renewed):
        return
    removed = {key for key in ids if ended.reply.results.get(key) == REMOVED}
    for use in tuple(session.leases.borrowed.values()):
        if isinstance(use, BorrowedUse) and use.seat_id in removed:
            use.is_removed = True
    for stored in (found[key] for key in removed):
        if stored.take():
            with suppress(ConfigError):
                stored.write(replace(stored.seat, until=min(stored.seat.until, read_clock())))
            stored.release()


def list_borrowed_seats(verifier: Verifier | None) -> tuple[BorrowedSeat, ...]:
    """Return the borrowed seats of this user, and remove the files of those that have ended.

    ``verifier`` checks the answers in their files, if only signed ones count.
    """
    shown = []
    for stored in read_seats():
        shown.append(_describe(verifier, stored))
        if _has_ended(stored):
            stored.remove()
    return tuple(shown)


def _has_ended(stored: StoredSeat) -> bool:
    return isinstance(stored.content, SeatFile) and read_clock() >= stored.content.until


def _describe(verifier: Verifier | None, stored: StoredSeat) -> BorrowedSeat:
    seat = stored.content
    if isinstance(seat, str):
        ended = datetime.fromtimestamp(0, UTC)
        return BorrowedSeat(
            feature="?", version="", count=0, until=ended, path=str(stored.path), problem=seat
        )
    return BorrowedSeat(
        feature=seat.feature,
        version=seat.version,
        count=seat.count,
        until=datetime.fromtimestamp(seat.until, UTC),
        path=str(stored.path),
        problem=_find_problem(verifier, seat),
    )


def _find_problem(verifier: Verifier | None, seat: SeatFile) -> str:
    """Return why a seat cannot be used now; empty if it can."""
    check = None if verifier is None else verifier.objection
    return seat.objection(get_owner(seat), read_clock(), check)


# --- checkouts without a server -------------------------------------------------------------------


class BorrowedUse:
    """A lease that uses a borrowed seat."""

    def __init__(self, stored: StoredSeat, record: LeaseRecord) -> None:
        self._stored = stored
        self.record = record
        self.seat_id = stored.seat.id
        self.is_removed = False

    def end(self) -> None:
        """Note until when the seat was used, and let others have it."""
        seat, at = self._stored.content, read_clock()
        if isinstance(seat, SeatFile) and self._stored.path.exists():
            # A loan that has run out stays ended, even if the clock was set back a little.
            has_ended = self.is_removed or self.record.phase is Phase.LOST
            until = min(seat.until, at) if has_ended else seat.until
            # If the disk is full, only the time of last use is lost.
            with suppress(ConfigError):
                self._stored.write(replace(seat, until=until, used_at=max(at, seat.used_at)))
        self._stored.release()

    def forget(self) -> None:
        """Release the seat: in a forked child, whose parent keeps it, or without a holder."""
        self._stored.release()

    def remove(self) -> None:
        """Remove the file of a loan that another has replaced."""
        self._stored.remove()


def use_seat(
    session: BorrowingSession,
    request: CheckoutRequest,
    new_lease: Callable[[LeaseRecord], NewLease],
    reasons: list[str],
    *,
    reacquire: bool,
) -> NewLease | None:
    """Check out a borrowed seat that fits; None if there is none.

    The reason why each other seat is unusable is appended to ``reasons``.
    """
    stored = _take_seat(session, request, reasons)
    if stored is None:
        return None
    grant, until = _read_grant(session, stored, request)
    record = LeaseRecord(grant, request, sent_at=monotonic(), reacquire=reacquire, may_borrow=True)
    record.valid_until = until
    # Create the lease first: after KeyboardInterrupt its finalizer releases the seat.
    lease = new_lease(record)
    session.leases.add_borrowed(request.id, BorrowedUse(stored, record))
    return lease


def go_on_borrowed(session: BorrowingSession, records: Iterable[LeaseRecord]) -> None:
    """Move leases that are about to be lost to borrowed seats, as far as there are any (B8)."""
    features = {each.content.feature for each in read_seats() if isinstance(each.content, SeatFile)}
    for record in records:
        # Otherwise a second thread would find the file locked, and give the lease up.
        with session.moving:
            is_due = record.id in session.leases.records and record.grant.feature in features
            stored = _take_seat(session, record.request(), []) if is_due else None
            if stored is None:
                continue
            events = _move(session, record, stored)
            if events is None:
                stored.release()
        session.report_move(record.id, events or [])


def _move(session: BorrowingSession, record: LeaseRecord, stored: StoredSeat) -> list[Event] | None:
    """See ``LeaseTable.move_to_loan``."""
    grant, until = _read_grant(session, stored, replace(record.request(), id=record.id))
    return session.leases.move_to_loan(BorrowedUse(stored, record), grant, until)


def _read_grant(
    session: BorrowingSession, stored: StoredSeat, request: CheckoutRequest
) -> tuple[Grant, float]:
    """Return the grant for a lease that uses a seat, and the instant of its end."""
    seat, now = stored.seat, monotonic()
    left_s = seat.until - read_clock()
    if session.verifier is not None:
        seat = replace(seat, answer=session.verifier.completed(seat.evidence()).body.decode())
    # Both times come from this computer, so no margin is needed.
    return seat.grant(request, left_s), now + left_s


def _take_seat(
    session: BorrowingSession, request: CheckoutRequest, reasons: list[str]
) -> StoredSeat | None:
    """Lock a borrowed seat that fits. See `use_seat` for ``reasons``."""
    for stored in read_seats():
        if isinstance(stored.content, SeatFile) and stored.content.feature != request.feature:
            continue
        why = _find_misfit(session, stored, request)
        if not why:
            is_taken = stored.take()
            why = _find_misfit(session, stored, request) if is_taken else "another program uses it"
        if why:
            stored.release()
            reasons.append(f"The borrowed seat in {stored.path} cannot be used: {why}.")
            continue
        try:
            # Written again, so that a clock that is set back later is noticed (B5).
            stored.write(replace(stored.seat, used_at=max(read_clock(), stored.seat.used_at)))
        except ConfigError as error:
            stored.release()
            reasons.append(str(error))
        else:
            return stored
    return None


def _find_misfit(session: BorrowingSession, stored: StoredSeat, request: CheckoutRequest) -> str:
    """Return why a request cannot use a seat now; empty if it can."""
    seat = stored.content
    if isinstance(seat, str):
        return seat
    why = _find_problem(session.verifier, seat)
    if not why and seat.count < request.count:
        why = f"it has {seat.count} of the {request.count} seats that were requested"
    return why or request.mismatch(seat.grant(request, 0.0))
