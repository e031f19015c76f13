"""Run calls on an event loop, and check that they leave nothing open."""

from __future__ import annotations

import asyncio

from palclient.core.flow import (
    Answered,
    Call,
    Failed,
    Flow,
    HttpRequest,
    Step,
)
from palclient.models import Endpoint
from palclient.platforms.clock import monotonic
from palclient.transport.exchange import Transport

LONG_S = 20.0  # a deadline that no test reaches
SHORT_S = 0.4

GET = HttpRequest(method="GET", target="/v1/status")


def call_to(
    port: int,
    call_id: int = 0,
    *,
    host: str = "127.0.0.1",
    connect_s: float = LONG_S,
    answer_s: float = LONG_S,
) -> Call:
    """Build a call whose deadlines are this many seconds from now."""
    now = monotonic()
    endpoint = Endpoint(host=host, port=port)
    return Call(
        id=call_id,
        node=0,
        endpoint=endpoint,
        request=GET,
        connect_by=now + connect_s,
        answer_by=now + answer_s,
    )


def single(call: Call) -> Flow[Answered | Failed]:
    """Run one call and return its end."""
    event = yield Step(start=(call,))
    assert isinstance(event, Answered | Failed)
    return event


def open_connections(transport: Transport) -> int:
    """Return the number of connections that the transport owns."""
    return len(transport.connections._all)


def watched(loop: asyncio.AbstractEventLoop) -> int:
    """Return the number of descriptors that an asyncio loop watches."""
    return len(loop._selector.get_map()) if isinstance(loop, asyncio.SelectorEventLoop) else 0
