"""Build requests to run on an event loop, and count the resources that they leave open."""

from __future__ import annotations

import asyncio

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
from palclient.transport.default import DefaultTransport

LONG_TIMEOUT_S = 20.0  # a deadline that no test reaches
SHORT_TIMEOUT_S = 0.4

STATUS_REQUEST = HttpRequest(method="GET", target="/v1/status")


def make_request(
    port: int,
    request_id: int = 0,
    *,
    host: str = "127.0.0.1",
    connect_timeout_s: float = LONG_TIMEOUT_S,
    response_timeout_s: float = LONG_TIMEOUT_S,
) -> PendingRequest:
    """Build a status request whose timeouts start now."""
    now = monotonic()
    endpoint = Endpoint(host=host, port=port)
    return PendingRequest(
        id=request_id,
        node=0,
        endpoint=endpoint,
        request=STATUS_REQUEST,
        connect_deadline=now + connect_timeout_s,
        response_deadline=now + response_timeout_s,
    )


def single_request_flow(request: PendingRequest) -> Flow[HttpResponse | RequestFailure]:
    """Return a flow that sends one request, and returns its response or failure."""
    outcome = yield FlowStep(start=(request,))
    assert isinstance(outcome, HttpResponse | RequestFailure)
    return outcome


def count_open_connections(transport: DefaultTransport) -> int:
    """Return the number of connections that the transport owns."""
    return len(transport.connections._all)


def count_watched_descriptors(loop: asyncio.AbstractEventLoop) -> int:
    """Return the number of descriptors that an asyncio loop watches."""
    return len(loop._selector.get_map()) if isinstance(loop, asyncio.SelectorEventLoop) else 0
