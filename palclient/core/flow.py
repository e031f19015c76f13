"""What a flow asks of its runner, and what the runner reports.

A flow is a generator that yields ``Step`` values and is sent ``Event`` values; it returns its
result or raises a ``PalError``. A runner starts calls, keeps time and reports events; it knows
nothing of licenses. The same flows run on threads, on event loops, and on a virtual clock in the
tests. All instants are readings of the client's monotonic clock, in seconds.

The contract of a runner: after each ``Step`` it carries out ``cancel``, then ``start``, and resumes
the flow with exactly one event: the first call that ends, or ``Woke`` once ``wake_at`` has come.
Each call ends in exactly one ``Answered`` or ``Failed``, at its deadline at the latest; a cancelled
call is not reported. When the flow ends, its open calls are cancelled.

If something interrupts the runner (KeyboardInterrupt, a cancelled task, a closed client, an unknown
exception of the transport), it cancels all calls of the flow and raises the exception at the flow's
``yield``. The flow may start other calls before it raises the exception again, except on
GeneratorExit.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from enum import Enum
from typing import Any, TypeVar

from palclient.models import Endpoint
from palclient.values import Value

Result = TypeVar("Result")
NO_FEATURES: Mapping[str, str] = {}


class Outcome(Enum):
    """How a call ended without an answer; the protocol page has FLEXnet's number for each."""

    REFUSED = "refused"
    UNREACHABLE = "unreachable"
    NAME_UNKNOWN = "name unknown"
    TIMED_OUT = "timed out"
    RESET = "reset"
    CUT_SHORT = "cut short"
    NO_TLS = "no TLS"
    NOT_TRUSTED = "not trusted"
    NOT_SIGNED = "not signed"
    NOT_HTTP = "not HTTP"
    NOT_OURS = "not ours"
    NO_PROXY = "proxy unreachable"
    GATEWAY = "gateway error"


class HttpRequest(Value):
    """An encoded request.

    ``headers`` are sent in addition to the standard ones. ``features`` maps ids to features that
    the body does not name, to check whether a server is licensed for it.
    """

    method: str
    target: str
    body: bytes = b""
    headers: tuple[tuple[str, str], ...] = ()
    features: Mapping[str, str] = NO_FEATURES


class Call(Value):
    """One request to one address.

    ``id`` is unique among the open calls of its flow, ``node`` is the index in SERVERNAME, and
    ``endpoint`` has a port. The call fails with ``TIMED_OUT`` if it is not connected by
    ``connect_by``, or has no whole answer by ``answer_by``. ``may_be_held``: the node may delay its
    reply. Such a call needs a new connection, because a dead idle one would go unnoticed.
    """

    id: int
    node: int
    endpoint: Endpoint
    request: HttpRequest
    connect_by: float
    answer_by: float
    may_be_held: bool = False


class Step(Value):
    """What the flow wants next: start and cancel these calls, and resume it at ``wake_at``.

    None resumes it only when a call ends. ``via`` is the transport for the calls to start; None
    stands for the runner's own.
    """

    start: tuple[Call, ...] = ()
    cancel: tuple[int, ...] = ()
    wake_at: float | None = None
    via: Any = None


class Answered(Value):
    """A complete HTTP response to a request whose first byte was sent at ``sent_at``.

    ``signature`` is the header ``Palclient-Signature``; empty if there is none.
    """

    call_id: int
    now: float
    sent_at: float
    status: int
    content_type: str
    body: bytes
    signature: str = ""


class Failed(Value):
    """A call that ended without a complete response.

    ``sent`` is False only if no byte of the request can have left. ``detail`` is the system's text.
    ``was_idle``: the connection had been idle before, and may have been dead. ``connected``: there
    was a connection, even if nothing was sent because of TLS. ``lacks_feature``: the server proved
    that its license has no line for the feature of a checkout. ``retry_after_s``: the pause that a
    gateway has asked for.
    """

    call_id: int
    now: float
    outcome: Outcome
    sent: bool
    detail: str
    was_idle: bool = False
    connected: bool = False
    lacks_feature: bool = False
    retry_after_s: float = 0.0


class Woke(Value):
    """``wake_at`` has come, or somebody woke the flow because there is something new."""

    now: float


Event = Answered | Failed | Woke
Flow = Generator[Step, Event, Result]
