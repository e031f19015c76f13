"""Send single requests through an injected httpx transport."""

from __future__ import annotations

from collections.abc import Callable

import httpx

from palclient.core.flow import (
    Flow,
    FlowStep,
    HttpRequest,
    HttpResponse,
    PendingRequest,
    RequestFailure,
)
from palclient.models import Endpoint
from palclient.platforms.clock import monotonic
from palclient.runtime.blocking_runner import run
from palclient.transport.httpx_adapter import HttpxTransport

LONG_TIMEOUT_S = 20.0  # a deadline that no test reaches
Handler = Callable[[httpx.Request], httpx.Response]


def send_to_mock(
    handler: Handler, *, response_timeout_s: float = LONG_TIMEOUT_S, host: str = "lic1.example"
) -> HttpResponse | RequestFailure:
    """Send a checkout request to an ``httpx.MockTransport``; return the response or failure."""
    return send_through_adapter(
        HttpxTransport(httpx.MockTransport(handler)),
        response_timeout_s=response_timeout_s,
        host=host,
    )


def send_through_adapter(
    transport: HttpxTransport,
    *,
    response_timeout_s: float = LONG_TIMEOUT_S,
    host: str = "lic1.example",
) -> HttpResponse | RequestFailure:
    """Send a checkout request through the httpx adapter; return the response or failure."""

    def single_request_flow() -> Flow[HttpResponse | RequestFailure]:
        """Yield one checkout request to the transport, and return its response or failure."""
        now = monotonic()
        request = HttpRequest(
            method="PUT", target="/v1/checkouts/x", body=b"{}", headers=(("After-Term", "7"),)
        )
        endpoint = Endpoint(host=host, port=27000)
        outcome = yield FlowStep(
            start=(
                PendingRequest(
                    id=7,
                    node=0,
                    endpoint=endpoint,
                    request=request,
                    connect_deadline=now + 1,
                    response_deadline=now + response_timeout_s,
                ),
            )
        )
        assert isinstance(outcome, HttpResponse | RequestFailure)
        return outcome

    return run(single_request_flow(), transport)
