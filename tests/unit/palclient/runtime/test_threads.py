"""Test how a running flow gets its events."""

from __future__ import annotations

from palclient.core.flow import Answered, Call, Event, Flow, HttpRequest, Step
from palclient.models import Endpoint
from palclient.platforms.locks import Nudged
from palclient.runtime.flow_run import FlowRun
from palclient.transport.remote_exchange import Received, RemoteExchange


class Nudges:
    """Counts the nudges, as a wakeup that nobody waits for."""

    def __init__(self) -> None:
        self.count = 0

    def nudge(self) -> None:
        """Count."""
        self.count += 1


class Elsewhere:
    """A transport whose calls end when the test says so."""

    def __init__(self) -> None:
        self.ends: dict[int, RemoteExchange] = {}

    def exchange(self, call: Call, wakeup: Nudged) -> RemoteExchange:
        """Create a call."""
        return RemoteExchange(call, wakeup, self._send)

    def _send(self, exchange: RemoteExchange) -> None:
        self.ends[exchange.call.id] = exchange


def test_one_nudge_for_two_calls_delivers_both() -> None:
    """Else the second waits for its deadline: a status report took 2 s with a mocked triad."""
    calls = [
        Call(
            id=number,
            node=number,
            endpoint=Endpoint(host="lic1", port=27000),
            request=HttpRequest(method="GET", target="/v1/status", body=b""),
            connect_by=50.0,
            answer_by=50.0,
        )
        for number in (1, 2)
    ]
    events: list[Event] = []

    def flow() -> Flow[None]:
        events.append((yield Step(start=tuple(calls))))
        events.append((yield Step()))
        yield Step()

    transport = Elsewhere()
    run = FlowRun(flow(), transport, Nudges())
    run.begin()
    assert not run.advance(1.0)
    assert run.due == 50.0
    for call in calls:
        transport.ends[call.id].finish(Received(200, "", b"", ""))
    assert run.advance(2.0)
    assert run.due <= 2.0
    assert run.advance(2.0)
    assert [(type(event), event.call_id) for event in events] == [(Answered, 1), (Answered, 2)]
    assert not run.advance(2.0)
    assert run.due > 2.0
    run.close()
