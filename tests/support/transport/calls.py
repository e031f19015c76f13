"""Send single requests through the default transport."""

from __future__ import annotations

from typing import Any

import pytest

from palclient import Client, NoServerReachable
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
from palclient.transport.default import DefaultTransport

LONG_TIMEOUT_S = 45.0  # a deadline that no test reaches

CHECKOUT_REQUEST = HttpRequest(method="PUT", target="/v1/checkouts/x", body=b'{"feature":"F"}')


def make_request(
    port: int,
    request: HttpRequest = CHECKOUT_REQUEST,
    *,
    host: str = "127.0.0.1",
    connect_timeout_s: float = LONG_TIMEOUT_S,
    response_timeout_s: float = LONG_TIMEOUT_S,
    now: float | None = None,
) -> PendingRequest:
    """Address a request (by default a checkout) to a port, with timeouts that start at ``now``."""
    now = monotonic() if now is None else now
    endpoint = Endpoint(host=host, port=port)
    return PendingRequest(
        id=7,
        node=0,
        endpoint=endpoint,
        request=request,
        connect_deadline=now + connect_timeout_s,
        response_deadline=now + response_timeout_s,
    )


def single_request_flow(request: PendingRequest) -> Flow[HttpResponse | RequestFailure]:
    """Return a flow that sends one request, and returns its response or failure."""
    outcome = yield FlowStep(start=(request,))
    assert isinstance(outcome, HttpResponse | RequestFailure)
    return outcome


def send_request(
    transport: DefaultTransport, request: PendingRequest
) -> HttpResponse | RequestFailure:
    """Send a request, and return its response or failure."""
    return run(single_request_flow(request), transport)


def expect_response(transport: DefaultTransport, request: PendingRequest) -> HttpResponse:
    """Send a request that must get an HTTP response, and return the response."""
    outcome = send_request(transport, request)
    assert isinstance(outcome, HttpResponse), outcome
    return outcome


def expect_failure(transport: DefaultTransport, request: PendingRequest) -> RequestFailure:
    """Send a request that must fail in the transport, and return the failure."""
    outcome = send_request(transport, request)
    assert isinstance(outcome, RequestFailure), outcome
    return outcome


def checkout_error_message(port: int, **options: Any) -> str:
    """Attempt a checkout that must raise NoServerReachable, and return the error's message."""
    with (
        Client(f"{port}@127.0.0.1", **options) as client,
        pytest.raises(NoServerReachable) as caught,
    ):
        client.checkout("X", timeout=0)
    return str(caught.value)
