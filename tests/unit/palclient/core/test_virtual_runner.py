"""The virtual runner keeps the same contract as the real ones."""

from __future__ import annotations

from unittest.mock import ANY

import pytest

from palclient.core.flow import (
    FailureKind,
    Flow,
    FlowEvent,
    FlowStep,
    HttpRequest,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    TimerFired,
)
from palclient.models import Endpoint
from tests.support.simulated.runner import (
    CONNECTION_REFUSED,
    NO_RESPONSE,
    ScriptedResponse,
    VirtualTimeScheduler,
    scripted_node,
)


def make_request(node: int, request_id: int, now: float) -> PendingRequest:
    """Return a request to this node that times out 5 s after ``now``."""
    request = HttpRequest(method="GET", target="/")
    return PendingRequest(
        id=request_id,
        node=node,
        endpoint=Endpoint(host="n", port=1),
        request=request,
        connect_deadline=now + 1,
        response_deadline=now + 5,
    )


def test_virtual_clock_jumps_to_each_timer_failure_and_timeout() -> None:
    """Node 0 never responds, so its request times out after 5 s. Node 1 refuses the connection."""
    runner = VirtualTimeScheduler(
        [scripted_node(NO_RESPONSE), scripted_node(CONNECTION_REFUSED)], now=1000.0
    )

    def flow() -> Flow[list[FlowEvent]]:
        events = [(yield FlowStep(start=(make_request(0, 0, 1000.0),), wake_at=1000.05))]
        events.append((yield FlowStep(start=(make_request(1, 1, 1000.05),))))
        events.append((yield FlowStep()))
        return events

    timer, refused, timed_out = runner.run(flow())

    assert timer == TimerFired(now=1000.05)
    assert isinstance(refused, RequestFailure)
    assert refused.request_id == 1
    assert refused.now == 1000.05
    assert refused.sent is False
    assert isinstance(timed_out, RequestFailure)
    assert timed_out.request_id == 0
    assert timed_out.now == 1005.0
    assert timed_out.kind == FailureKind.TIMED_OUT


def test_pending_request_can_be_completed_unless_cancelled() -> None:
    """Requests 0 and 1 go to nodes 0 and 1. The flow cancels request 0 at 1 s.

    The test then completes both, but only the response to request 1 may reach the flow.
    """
    runner = VirtualTimeScheduler([scripted_node(NO_RESPONSE), scripted_node(NO_RESPONSE)], now=0.0)

    def flow() -> Flow[FlowEvent]:
        yield FlowStep(start=(make_request(0, 0, 0.0), make_request(1, 1, 0.0)), wake_at=1.0)
        return (yield FlowStep(cancel=(0,)))

    task = runner.spawn(flow())
    runner.call_at(
        2.0, lambda: runner.complete_requests(task, 0, ScriptedResponse(body={"node": 0}))
    )
    runner.call_at(
        3.0,
        lambda: runner.complete_requests(task, 1, ScriptedResponse(body={"node": 1}, after_s=0.5)),
    )
    runner.run_until(10.0)

    assert task.result == HttpResponse(
        request_id=1,
        now=3.5,
        sent_at=0.0,
        status=200,
        content_type="application/json",
        discard_connection=ANY,
        body=b'{"node": 1}',
    )
    assert [entry.request.id for entry in runner.cancelled_requests] == [0]


def test_flow_without_request_or_timer_fails_instead_of_hanging() -> None:

    def flow() -> Flow[None]:
        yield FlowStep()

    with pytest.raises(AssertionError, match="never comes"):
        VirtualTimeScheduler([]).run(flow())
