"""Check out and return seats.

Durations in seconds, instants on the client's monotonic clock. Nothing here blocks: a runner does.
"""

from __future__ import annotations

from collections.abc import Callable

from palclient.core import error_messages
from palclient.core.flow import Flow, Step
from palclient.core.protocol import (
    CheckoutRequest,
    Granted,
    Problem,
    Queued,
    Reply,
    ReturnReply,
    ReturnRequest,
)
from palclient.core.retry import JITTER
from palclient.core.routing import ask_master, ask_within
from palclient.core.server_selection import RequestContext, Served, Unanswered
from palclient.events import Waiting
from palclient.models import Grant
from palclient.values import Value, replace

# How often to ask for a seat of a full pool whose server has no queue and names no time.
POLL_S = 1.0
# No server can make a client ask more often.
LEAST_POLL_S = 0.1


class CheckoutProgress:
    """What is known of a checkout that was interrupted: whether a node may have granted it."""

    __slots__ = ("may_be_taken",)

    def __init__(self) -> None:
        self.may_be_taken = False


class CheckoutResult(Value):
    """Seats that a master granted to a request that was sent at ``sent_at``."""

    grant: Grant
    sent_at: float


class WaitLimits(Value):
    """How long a checkout may take.

    ``timeout_s`` bounds the time without an answer of a serving master; 0 asks every node once.
    ``wait_s`` bounds the time in the queue of a full pool.
    """

    timeout_s: float
    wait_s: float = 0.0


def checkout(
    request: CheckoutRequest,
    context: RequestContext,
    limits: WaitLimits,
    progress: CheckoutProgress,
    *,
    now: float,
    on_waiting: Callable[[Waiting], None],
) -> Flow[CheckoutResult]:
    """Check out seats.

    Args:
        request: What to take, under which id.
        context: What is known of the triad, and the retry policy.
        limits: How long it may take.
        progress: Updated at every step: whether the id must be returned if the flow is closed.
        now: The current instant.
        on_waiting: Called with each place in the queue.

    Raises:
        CheckoutDenied: The master refused. No other node is asked: all share one pool (G6).
        TriadUnavailable: No master answered in time.
        ProtocolError: A server does not speak the protocol, or granted something else.
    """
    give_up_at = now + limits.wait_s
    if limits.wait_s > 0:
        request = replace(request, queue=True)
    master_answered = may_have_acted = False
    # Set before the first request: the flow may be closed at any yield, and its caller must then
    # return the id.
    progress.may_be_taken = True
    while True:
        ended = yield from ask_within(request, context, now=now, timeout_s=limits.timeout_s)
        pause_s: float | None = None
        if isinstance(ended, Served):
            if isinstance(ended.reply, Granted) and not request.mismatch(ended.reply.grant):
                return CheckoutResult(grant=ended.reply.grant, sent_at=ended.sent_at)
            if ended.now < give_up_at:
                pause_s = _choose_pause_s(ended.reply, request, on_waiting)
        may_have_acted |= ended.may_have_acted
        if pause_s is None:
            progress.may_be_taken = may_have_acted or _may_be_held(
                ended, has_waited=master_answered
            )
            raise error_messages.explain_no_seat(request, ended, master_answered=master_answered)
        master_answered = True
        # Jitter only shortens the pause: a late poll would lose the place in the queue.
        pause_s *= 1 - JITTER * context.random()
        now = yield from sleep(ended.now, min(give_up_at, ended.now + pause_s))


def _may_be_held(ended: Served | Unanswered, *, has_waited: bool) -> bool:
    """Whether a master may still hold a seat, or a place in its queue, for a failed checkout."""
    if isinstance(ended, Unanswered):
        return has_waited
    return isinstance(ended.reply, Granted | Queued)


def _choose_pause_s(
    reply: Reply, request: CheckoutRequest, on_waiting: Callable[[Waiting], None]
) -> float | None:
    """Return how long to wait before asking again; None when no seat will come free by waiting."""
    match reply:
        case Queued():
            on_waiting(Waiting(lease_id=request.id, position=reply.position, of=reply.of))
            return max(LEAST_POLL_S, reply.poll_s)
        case Problem(name=name) if name in error_messages.SEATS:
            return max(LEAST_POLL_S, reply.retry_after_s or POLL_S)
    return None


def sleep(now: float, until: float) -> Flow[float]:
    """Wait until ``until``; return the current time."""
    while now < until:
        event = yield Step(wake_at=until)
        now = event.now
    return now


class ReturnResult(Value):
    """The ids whose return a master confirmed; none when no master answered in time."""

    ids: frozenset[str]
    now: float


def give_back(
    ids: tuple[str, ...],
    context: RequestContext,
    *,
    now: float,
    timeout_s: float,
    idle: frozenset[str] = frozenset(),
) -> Flow[ReturnResult]:
    """Return the seats of these ids, or keep the ids from taking any. Raises nothing."""
    deadline = now + timeout_s
    confirmed: set[str] = set()
    while ids:
        request = ReturnRequest(ids=ids, idle=idle)
        ended = yield from ask_master(request, context, now=now, deadline=deadline)
        now = ended.now
        if not (isinstance(ended, Served) and isinstance(ended.reply, ReturnReply)):
            break
        confirmed.update(ended.reply.results.keys() & ended.ids)
        # The network may not let all of them through at once.
        ids = ids[len(ended.ids) :]
    return ReturnResult(ids=frozenset(confirmed), now=now)
