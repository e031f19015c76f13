"""How `FlowDriver` delivers events to a flow."""

from __future__ import annotations

from palclient.core.flow import Flow, FlowEvent, FlowStep, HttpRequest, HttpResponse, PendingRequest
from palclient.models import Endpoint
from palclient.platforms.locks import Waker
from palclient.runtime.flow_driver import FlowDriver
from palclient.transport.background_request import BackgroundHttpRequest, RawResponse


class CountingWaker:
    """Counts wakeups instead of waking a thread."""

    def __init__(self) -> None:
        self.count = 0

    def notify(self) -> None:
        """Count a wakeup."""
        self.count += 1


class ManualTransport:
    """A transport whose requests stay in flight until the test finishes them."""

    def __init__(self) -> None:
        self.in_flight: dict[int, BackgroundHttpRequest] = {}

    def exchange(self, request: PendingRequest, wakeup: Waker) -> BackgroundHttpRequest:
        """Return a background request that is only recorded, not sent over the network."""
        return BackgroundHttpRequest(request, wakeup, self._send)

    def _send(self, exchange: BackgroundHttpRequest) -> None:
        self.in_flight[exchange.pending.id] = exchange


def test_simultaneous_responses_are_both_delivered_without_delay() -> None:
    """Two responses may share one wakeup. The second must not wait until its deadline."""
    requests = [
        PendingRequest(
            id=number,
            node=number,
            endpoint=Endpoint(host="lic1", port=27000),
            request=HttpRequest(method="GET", target="/v1/status", body=b""),
            connect_deadline=50.0,
            response_deadline=50.0,
        )
        for number in (1, 2)
    ]
    events: list[FlowEvent] = []

    def flow() -> Flow[None]:
        events.append((yield FlowStep(start=tuple(requests))))
        events.append((yield FlowStep()))
        yield FlowStep()

    transport = ManualTransport()
    driver = FlowDriver(flow(), transport, CountingWaker())
    driver.start()

    # advance(now) delivers at most one event, and returns whether it did.
    assert not driver.advance(1.0)
    assert driver.next_deadline == 50.0

    for request in requests:
        transport.in_flight[request.id].finish(RawResponse(200, "", b"", ""))
    assert driver.advance(2.0)
    assert driver.next_deadline <= 2.0
    assert driver.advance(2.0)
    assert [(type(event), event.request_id) for event in events] == [
        (HttpResponse, 1),
        (HttpResponse, 2),
    ]
    assert not driver.advance(2.0)
    assert driver.next_deadline > 2.0

    driver.close()
