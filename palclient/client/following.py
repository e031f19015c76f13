"""Follow the settings when the servers of a session stop answering.

One step serves every caller (`choose_session`): read the settings, ask the master there for its
cluster id, and compare that with the cluster of the present servers.

- The same cluster has the same seats, under whatever names. So the session only takes the new
  route, and its leases, loans, returns and running requests go on over it.
- Another cluster gets a session of its own, the *successor*. Each lease asks it for a seat, and
  leaves its former servers only when it has that seat.

The cluster id comes before any request for a seat, which would otherwise take a second seat of the
same pool.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from math import inf
from typing import TypeVar

from palclient import logs
from palclient.client.arguments import CheckoutArguments, new_id
from palclient.client.route import Route
from palclient.client.session import Session, Successor, open_session
from palclient.client.settings import Settings
from palclient.core.checkout import LEAST_POLL_S, CheckoutResult, WaitLimits, sleep
from palclient.core.error_messages import explain_no_seat
from palclient.core.flow import Flow, Step
from palclient.core.lease_table import LeaseRecord
from palclient.core.protocol import UNAUTHORIZED, Granted, Queued
from palclient.core.retry import RetryPolicy
from palclient.core.routing import ask_within
from palclient.core.server_selection import Served
from palclient.errors import CheckoutDenied, PalError, TriadUnavailable
from palclient.events import Waiting
from palclient.models import BorrowedSeat
from palclient.platforms.clock import monotonic
from palclient.values import replace

Result = TypeVar("Result")

# How often the settings are read while a lease is not served, and while a caller waits.
LOOK_EVERY_S, CALLER_LOOK_EVERY_S = 3.0, 0.5
# The longest wait for the files, and for one answer of the servers that they name.
READ_S, ASK_S = 1.0, 5.0
# How often one call follows. Each time needs another change of the files.
MOST_FOLLOWED = 3


def choose_session(
    session: Session, route: Route, settings: Settings, timeout_s: float
) -> Flow[Successor | None]:
    """Return the successor of a session; None if ``route`` leads to the session's own servers.

    The session then uses that route. Raises TriadUnavailable if no master answers there.
    """
    if route is session.route:
        return None
    cluster = yield from session.ask_cluster(route, timeout_s)
    if session.list_clusters() <= {cluster}:
        if route.verifier is not None and (records := session.leases.list_all()):
            # Any server of the publisher can name this cluster id. The leases must not be left to
            # a server that is not licensed for their feature, whose renewals would not count.
            yield from session.ask_cluster(route, timeout_s, records[0].grant.feature)
        session.take_route(route, settings)
        return None
    found = open_session(session.family, route, settings)
    return Successor(session=found, cluster=cluster, found_at=monotonic())


def look(session: Session, timeout_s: float = ASK_S) -> Flow[None]:
    """Read the settings again, and set the session's route or successor. Raises nothing."""
    settings, began, key = session.settings, monotonic(), session.config.access_key
    yield from settings.read_flow(min(READ_S, timeout_s or READ_S))
    if session.config.access_key != key:
        session.leases.claim_now()
    route, successor = settings.route, None
    if route is not None and session.may_follow(route):
        left_s = timeout_s and max(LEAST_POLL_S, began + timeout_s - monotonic())
        try:
            successor = yield from choose_session(session, route, settings, left_s)
        except PalError as error:
            logs.write("debug", "the servers of the new settings do not serve: %s", error)
    session.successor = successor


# --- for a caller who waits -----------------------------------------------------------------------


def ask_following(
    session: Session,
    limits: WaitLimits,
    ask: Callable[[Session, WaitLimits], Flow[Result]],
    *,
    may_leave: bool = True,
) -> Flow[Result]:
    """Run a request, and repeat it by the new settings if it finds no master or its key is refused.

    ``ask`` is given the session to ask, and what is left of the limits. With ``may_leave`` that may
    be the successor of the first session.
    """
    first, began, left = session, monotonic(), limits
    # A timeout of 0 asks each server once, however long that takes.
    ends_at = began + limits.timeout_s + limits.wait_s if limits.timeout_s else inf
    for _ in range(MOST_FOLLOWED):
        asked_at, config = monotonic(), session.config
        try:
            result = yield from ask(session, left)
        except (TriadUnavailable, CheckoutDenied) as error:
            if isinstance(error, CheckoutDenied) and error.reason != UNAUTHORIZED:
                raise
            if not session.has_successor_since(asked_at) and monotonic() < ends_at:
                yield from look(session, min(ASK_S, limits.timeout_s, ends_at - monotonic()))
            if may_leave and session.successor and session.has_successor_since(asked_at):
                session = session.successor.session
            elif session.config == config or monotonic() >= ends_at:
                error.advice = f"{_describe_redirect(session)}{error.advice}"
                raise
        else:
            first.family.note_followed(first, session)
            return result
        now = monotonic()
        left = WaitLimits(
            timeout_s=min(limits.timeout_s, max(LEAST_POLL_S, ends_at - now)),
            wait_s=max(0.0, began + limits.wait_s - now),
        )
    return (yield from ask(session, left))


def _describe_redirect(session: Session) -> str:
    """Return a line on new settings that the session has not followed; empty if there are none."""
    route, config = session.settings.route, session.settings.config
    if route is None or config is None or route is session.route:
        return ""
    if not session.may_follow(route):
        why = "without TLS, which a running program does not follow by itself: restart it"
    elif session.successor is None:
        why = "where no master has answered either"
    else:
        why = "but this seat is from the former servers"
    return f"{config.path} now names {config.servername}, {why}.\n"


def borrow_flow(
    session: Session,
    arguments: CheckoutArguments,
    policy: RetryPolicy,
    for_s: float,
    record: LeaseRecord | None = None,
) -> Flow[BorrowedSeat]:
    """Borrow seats; those of ``record``, or else of a lease that fits."""
    from palclient.client.loans import changes

    session.prepare_call()
    lease = record or changes.find_lease(session.leases, arguments.request)
    # A loan stays with the servers that have lent it.
    may_leave = lease is None or (lease.reacquire and not lease.grant.borrowed_until)

    def ask(target: Session, limits: WaitLimits) -> Flow[BorrowedSeat]:
        if lease is not None and lease.origin.session is not target:
            yield from _move_now(lease, target, limits.timeout_s)
        # The former id may have been returned, and servers then refuse it.
        asked = replace(arguments, request=replace(arguments.request, id=new_id()), limits=limits)
        flow = changes.borrow_flow(target, asked, policy, for_s, record, may_leave=may_leave)
        return (yield from target.explain_errors(flow))

    return ask_following(session, arguments.limits, ask, may_leave=may_leave)


def _move_now(record: LeaseRecord, target: Session, timeout_s: float) -> Flow[None]:
    """Give a lease a seat of the successor. Raises what a checkout raises."""
    claim, former = _SuccessorClaim(record, target), record.origin.session
    try:
        yield from claim.ask(lambda: record.origin.session is former, timeout_s)
        if claim.error is not None and record.origin.session is not target:
            raise copy(claim.error)
    finally:
        claim.withdraw()


# --- for the leases, on the renewal thread --------------------------------------------------------


def keep_following(session: Session) -> Flow[None]:
    """Look at the settings for as long as a lease is not served or a caller gets no answer."""
    claims: dict[str, _SuccessorClaim] = {}
    try:
        while session.take_silence() or session.leases.list_unserved():
            now = began = monotonic()
            yield from look(session)
            pause_s = yield from _move_leases(session, claims)
            # A short lease must be looked after several times before it ends.
            pause_s = min(pause_s, max(LEAST_POLL_S, (session.leases.ttl_s or inf) / 6))
            now = yield from sleep(now, began + min(pause_s, CALLER_LOOK_EVERY_S))
            while now < began + pause_s and not session.is_silent:
                now = (yield Step(wake_at=began + pause_s)).now
    finally:
        _withdraw(claims, list(claims))


def _move_leases(session: Session, claims: dict[str, _SuccessorClaim]) -> Flow[float]:
    """Ask the successor for a seat for each lease that is not served; return the next pause."""
    successor, leases = session.successor, session.leases
    unserved = leases.list_unserved() if successor else []
    waiting = {record.id: record for record in unserved if record.reacquire}
    target = successor and successor.session
    _withdraw(claims, [k for k, c in claims.items() if k not in waiting or c.target is not target])
    if successor is None:
        return LOOK_EVERY_S
    pause_s, denials = LOOK_EVERY_S, dict[object, PalError]()
    for record in waiting.values():
        if record.grant.cluster == successor.cluster:
            # The seat is there already: a stranger answers at the former addresses.
            record.origin.hand_over(record, session, successor.session)
            continue
        claim = claims.setdefault(record.id, _SuccessorClaim(record, successor.session))
        kind = (record.grant.feature, record.version, record.count, record.holder)
        # One denial stands for all leases of its kind, or a full pool would get thousands.
        if kind in denials and not record.queues:
            record.origin.successor_error = denials[kind]
            continue
        poll_s = yield from claim.ask(lambda record=record: leases.is_unserved(record), ASK_S)  # type: ignore[misc]
        pause_s = min(pause_s, poll_s)
        if isinstance(claim.error, TriadUnavailable):
            break
        if claim.error is None:
            _withdraw(claims, [record.id])
        else:
            denials[kind] = record.origin.successor_error = claim.error
    return pause_s


def _withdraw(claims: dict[str, _SuccessorClaim], lease_ids: Sequence[str]) -> None:
    for lease_id in lease_ids:
        claims.pop(lease_id).withdraw()


class _SuccessorClaim:
    """The request of one lease for seats of other servers, which are to replace its own.

    It keeps its id until it is withdrawn, so that a repetition finds a grant whose answer was lost,
    or its place in the queue. ``error`` is why the latest attempt got no seat.
    """

    def __init__(self, record: LeaseRecord, target: Session) -> None:
        self.target = target
        self.error: PalError | None = None
        self._record = record
        self._id = new_id()
        self._may_be_held = False

    def ask(self, is_wanted: Callable[[], bool], timeout_s: float) -> Flow[float]:
        """Ask once, and move the lease if it still ``is_wanted``. Returns when to ask again."""
        record, target, origin = self._record, self.target, self._record.origin
        former, now = origin.session, monotonic()
        if not is_wanted():
            self.error = None
            return inf
        queues = record.queues and not record.is_valid(now)
        request = replace(record.request(), id=self._id, reclaim=None, queue=queues)
        was_held, self._may_be_held = self._may_be_held, True
        # A client that closes meanwhile returns these ids.
        target.returns.requested.add(self._id)
        context = target.context_for(origin.policy)
        ended = yield from ask_within(request, context, now=now, timeout_s=timeout_s)
        reply = ended.reply if isinstance(ended, Served) else None
        if isinstance(ended, Served) and isinstance(reply, Granted):
            result = CheckoutResult(grant=reply.grant, sent_at=ended.sent_at)
            if not request.mismatch(reply.grant):
                self.error = None
                if origin.take_granted(record, target, result, is_wanted):
                    self._may_be_held = False
                    former.family.note_followed(former, target)
                return inf
        self._may_be_held = was_held or ended.may_have_acted or isinstance(reply, Granted | Queued)
        self.error = explain_no_seat(request, ended, master_answered=False)
        if not isinstance(reply, Queued):
            return inf
        target.leases.emit(Waiting(lease_id=record.id, position=reply.position, of=reply.of))
        return max(LEAST_POLL_S, reply.poll_s)

    def withdraw(self) -> None:
        """Return what the servers may hold for this request, unless the lease uses it."""
        self._record.origin.successor_error = None
        if self._may_be_held and not self.target.is_foreign:
            with suppress(PalError):
                self.target.give_up(self._id)
        self.target.returns.requested.discard(self._id)
