"""Run a call through an injected httpx transport."""

from __future__ import annotations

from collections.abc import Callable

import httpx

from palclient.core.flow import Answered, Call, Failed, Flow, HttpRequest, Step
from palclient.models import Endpoint
from palclient.platforms.clock import monotonic
from palclient.runtime.threads import run
from palclient.transport.httpx_adapter import HttpxTransport

LONG_S = 20.0  # a deadline that no test reaches
Handler = Callable[[httpx.Request], httpx.Response]


def ask(
    handler: Handler, *, answer_s: float = LONG_S, host: str = "lic1.example"
) -> Answered | Failed:
    """Return the end of one call to a mock."""
    return ended(HttpxTransport(httpx.MockTransport(handler)), answer_s=answer_s, host=host)


def ended(
    transport: HttpxTransport, *, answer_s: float = LONG_S, host: str = "lic1.example"
) -> Answered | Failed:
    """Return the end of one call."""

    def flow() -> Flow[Answered | Failed]:
        now = monotonic()
        request = HttpRequest(
            method="PUT", target="/v1/checkouts/x", body=b"{}", headers=(("After-Term", "7"),)
        )
        endpoint = Endpoint(host=host, port=27000)
        event = yield Step(
            start=(
                Call(
                    id=7,
                    node=0,
                    endpoint=endpoint,
                    request=request,
                    connect_by=now + 1,
                    answer_by=now + answer_s,
                ),
            )
        )
        assert isinstance(event, Answered | Failed)
        return event

    return run(flow(), transport)
