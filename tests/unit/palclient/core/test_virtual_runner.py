"""The virtual runner keeps the same contract as the real ones."""

from __future__ import annotations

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
    VirtualFlowRunner,
    scripted_node,
)


def call_to(node: int, request_id: int, now: float) -> PendingRequest:
    """Return a call with a deadline in five seconds."""
    request = HttpRequest(method="GET", target="/")
    return PendingRequest(
        id=request_id,
        node=node,
        endpoint=Endpoint(host="n", port=1),
        request=request,
        connect_deadline=now + 1,
        response_deadline=now + 5,
    )


def test_the_clock_jumps_to_the_next_event() -> None:
    """Contract of a runner: one event for each step, and every call ends at its deadline."""
    net = VirtualFlowRunner(
        [scripted_node(NO_RESPONSE), scripted_node(CONNECTION_REFUSED)], now=1000.0
    )

    def flow() -> Flow[list[FlowEvent]]:
        events = [(yield FlowStep(start=(call_to(0, 0, 1000.0),), wake_at=1000.05))]
        events.append((yield FlowStep(start=(call_to(1, 1, 1000.05),))))
        events.append((yield FlowStep()))
        return events

    woke, refused, late = net.run(flow())
    assert woke == TimerFired(now=1000.05)
    assert isinstance(refused, RequestFailure)
    assert refused.request_id == 1
    assert refused.now == 1000.05
    assert refused.sent is False
    assert isinstance(late, RequestFailure)
    assert late.request_id == 0
    assert late.now == 1005.0
    assert late.kind == FailureKind.TIMED_OUT


def test_a_parked_call_is_answered_later_and_a_cancelled_one_never() -> None:
    """The test can answer a call that got NO_RESPONSE, unless it was cancelled."""
    net = VirtualFlowRunner([scripted_node(NO_RESPONSE), scripted_node(NO_RESPONSE)], now=0.0)

    def flow() -> Flow[FlowEvent]:
        yield FlowStep(start=(call_to(0, 0, 0.0), call_to(1, 1, 0.0)), wake_at=1.0)
        return (yield FlowStep(cancel=(0,)))

    task = net.spawn(flow())
    net.call_at(2.0, lambda: net.complete_requests(task, 0, ScriptedResponse(body={"node": 0})))
    net.call_at(
        3.0, lambda: net.complete_requests(task, 1, ScriptedResponse(body={"node": 1}, after_s=0.5))
    )
    net.run_until(10.0)
    assert task.result == HttpResponse(
        request_id=1,
        now=3.5,
        sent_at=0.0,
        status=200,
        content_type="application/json",
        body=b'{"node": 1}',
    )
    assert [asked.request.id for asked in net.cancelled_requests] == [0]


def test_a_flow_that_waits_for_nothing_fails_its_test() -> None:
    """Without an open call and ``wake_at`` a real runner would wait for ever."""

    def flow() -> Flow[None]:
        yield FlowStep()

    with pytest.raises(AssertionError, match="never comes"):
        VirtualFlowRunner([]).run(flow())
