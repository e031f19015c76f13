"""Run a call through the default transport."""

from __future__ import annotations

from palclient.core.flow import Answered, Call, Failed, Flow, HttpRequest, Step
from palclient.models import Endpoint
from palclient.platforms.clock import monotonic
from palclient.runtime.threads import run
from palclient.transport.exchange import Transport

LONG_S = 45.0  # a deadline that no test reaches

PUT = HttpRequest(method="PUT", target="/v1/checkouts/x", body=b'{"feature":"F"}')


def call_to(
    port: int,
    request: HttpRequest = PUT,
    *,
    host: str = "127.0.0.1",
    connect_s: float = LONG_S,
    answer_s: float = LONG_S,
    now: float | None = None,
) -> Call:
    """Build a call whose deadlines are this many seconds from now."""
    now = monotonic() if now is None else now
    endpoint = Endpoint(host=host, port=port)
    return Call(
        id=7,
        node=0,
        endpoint=endpoint,
        request=request,
        connect_by=now + connect_s,
        answer_by=now + answer_s,
    )


def single(call: Call) -> Flow[Answered | Failed]:
    """Run one call and return its end."""
    event = yield Step(start=(call,))
    assert isinstance(event, Answered | Failed)
    return event


def ask(transport: Transport, call: Call) -> Answered | Failed:
    """Return the end of one call."""
    return run(single(call), transport)


def answered(transport: Transport, call: Call) -> Answered:
    """Return the reply to one call."""
    end = ask(transport, call)
    assert isinstance(end, Answered), end
    return end


def failed(transport: Transport, call: Call) -> Failed:
    """Return the failure of one call."""
    end = ask(transport, call)
    assert isinstance(end, Failed), end
    return end
