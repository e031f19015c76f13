"""Run the client's flows on a virtual clock, without sockets or sleeps.

Each server is a function ``node(request, now)`` that returns a `ScriptedResponse`, a
`ScriptedFailure` or `NO_RESPONSE`. In the last case the request times out, unless
`VirtualTimeScheduler.complete_request` completes it first.

    runner = VirtualTimeScheduler([scripted_node(CONNECTION_REFUSED), secondary, tertiary])
    result = runner.run(checkout_flow)
"""

from __future__ import annotations

import heapq
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from typing import Any, Generic

from palclient.core.flow import (
    FailureKind,
    Flow,
    FlowEvent,
    FlowStep,
    HttpResponse,
    PendingRequest,
    RequestFailure,
    Result,
    TimerFired,
)

MAX_STEPS = 100_000  # An endless flow fails its test instead of hanging it.


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptedResponse:
    """An HTTP response that arrives after ``after_s`` seconds. A mapping body is sent as JSON."""

    status: int = 200
    body: Mapping[str, Any] | bytes = b""
    after_s: float = 0.0
    content_type: str = "application/json"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptedFailure:
    """A transport failure that occurs after ``after_s`` seconds."""

    kind: FailureKind
    after_s: float = 0.0
    sent: bool = True
    detail: str = "scripted"


CONNECTION_REFUSED = ScriptedFailure(
    kind=FailureKind.REFUSED, sent=False, detail="Connection refused (errno 111)"
)
NO_RESPONSE = None

ScriptedOutcome = ScriptedResponse | ScriptedFailure | None
NodeHandler = Callable[[PendingRequest, float], ScriptedOutcome]


def scripted_node(*outcomes: ScriptedOutcome) -> NodeHandler:
    """Return a node that gives each request the next outcome, and then repeats the last one."""
    remaining = list(outcomes)
    return lambda _request, _now: remaining.pop(0) if len(remaining) > 1 else remaining[0]


@dataclass(eq=False, slots=True, kw_only=True)
class FlowTask(Generic[Result]):
    """The state and result of a spawned flow."""

    flow: Flow[Result]
    pending_requests: dict[int, PendingRequest] = field(default_factory=dict)
    wake_at: float | None = None
    resume_count: int = 0
    is_done: bool = False
    result: Any = None
    error: Exception | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LoggedRequest:
    """A request, and the time at which it was sent or cancelled."""

    at: float
    request: PendingRequest


class VirtualTimeScheduler:
    """Drives flows against scripted nodes, moving the clock straight to the next event."""

    def __init__(self, nodes: Sequence[NodeHandler], *, now: float = 1000.0) -> None:
        self.nodes = list(nodes)
        self.now = now
        # The next request to these nodes uses a connection that was idle.
        self.has_idle_connection: set[int] = set()
        # The nodes whose connection a flow discarded after a response.
        self.discarded_connections: set[int] = set()
        self.sent_requests: list[LoggedRequest] = []
        self.cancelled_requests: list[LoggedRequest] = []
        self._scheduled: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = count()

    def call_at(self, when: float, action: Callable[[], None]) -> None:
        """Schedule an action for virtual time ``when``, or for now if that has passed.

        Actions with the same time run in the order in which they were scheduled.
        """
        heapq.heappush(self._scheduled, (max(when, self.now), next(self._sequence), action))

    def call_later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Schedule an action for ``delay_s`` seconds from now."""
        self.call_at(self.now + delay_s, action)

    def spawn(self, flow: Flow[Result]) -> FlowTask[Result]:
        """Run the first step of a flow, which then continues whenever the clock advances."""
        task = FlowTask(flow=flow)
        self._resume(task, None)
        return task

    def run(self, flow: Flow[Result]) -> Result:
        """Run a flow to completion, and return its result. Other spawned flows also advance."""
        return self.run_until_complete(self.spawn(flow))

    def run_until_complete(self, task: FlowTask[Result]) -> Result:
        """Advance until the task is done, then return its result or raise its error."""
        for _ in range(MAX_STEPS):
            if task.is_done:
                break
            assert self._scheduled, (
                "the flow waits for something that never comes: no request is pending and it set no"
                " wake_at"
            )
            self._run_next_action()
        assert task.is_done, f"the flow did not finish within {MAX_STEPS} events"
        if task.error is not None:
            raise task.error
        result: Result = task.result
        return result

    def run_until(self, when: float) -> None:
        """Advance the clock to ``when``, running the actions that become due."""
        for _ in range(MAX_STEPS):
            if not self._scheduled or self._scheduled[0][0] > when:
                break
            self._run_next_action()
        else:
            raise AssertionError(f"more than {MAX_STEPS} events before {when}")
        self.now = max(self.now, when)

    def wake(self, task: FlowTask[Any]) -> None:
        """Resume a flow without waiting for its timer."""
        self.call_later(0.0, lambda: self._resume(task, TimerFired(now=self.now)))

    def close(self, task: FlowTask[Any]) -> None:
        """Interrupt a flow, as Ctrl-C does."""
        self._mark_done(task)
        task.flow.close()

    def complete_request(
        self,
        task: FlowTask[Any],
        request: PendingRequest,
        outcome: ScriptedResponse | ScriptedFailure,
    ) -> None:
        """Deliver the outcome of a request after ``outcome.after_s`` seconds.

        Nothing happens if the request has completed or been cancelled by then.
        """
        sent_at = next(
            entry.at for entry in reversed(self.sent_requests) if entry.request is request
        )
        self.call_later(
            outcome.after_s,
            lambda: self._deliver_if_pending(
                task, request, self._make_event(request, outcome, sent_at)
            ),
        )

    def complete_requests(
        self, task: FlowTask[Any], node: int, outcome: ScriptedResponse | ScriptedFailure
    ) -> None:
        """Deliver this outcome for each of the task's pending requests to one node."""
        for request in [
            request for request in task.pending_requests.values() if request.node == node
        ]:
            self.complete_request(task, request, outcome)

    def _run_next_action(self) -> None:
        self.now, _, action = heapq.heappop(self._scheduled)
        action()

    def _resume(self, task: FlowTask[Any], event: FlowEvent | None) -> None:
        """Send an event to the flow (None starts it), and apply the step that it yields."""
        if task.is_done:
            return
        task.resume_count += 1
        try:
            step = next(task.flow) if event is None else task.flow.send(event)
        except StopIteration as stop:
            task.result = stop.value
            self._mark_done(task)
        except Exception as error:  # noqa: BLE001
            # `run` re-raises it. Tests that use `spawn` check `task.error`.
            task.error = error
            self._mark_done(task)
        else:
            self._apply_step(task, step)

    def _mark_done(self, task: FlowTask[Any]) -> None:
        """Finish a task and cancel its pending requests, as the real runners do."""
        task.is_done = True
        self.cancelled_requests += [
            LoggedRequest(at=self.now, request=request)
            for request in task.pending_requests.values()
        ]
        task.pending_requests.clear()

    def _apply_step(self, task: FlowTask[Any], step: FlowStep) -> None:
        """Cancel and send the requests that a flow's step lists, and set its timer."""
        for request_id in step.cancel:
            request = task.pending_requests.pop(request_id, None)
            if request is not None:
                self.cancelled_requests.append(LoggedRequest(at=self.now, request=request))
        for request in step.start:
            assert request.id not in task.pending_requests, f"request ID {request.id} is in use"
            self._send_request(task, request)
        task.wake_at = step.wake_at
        if step.wake_at is not None:
            resume_count = task.resume_count
            self.call_at(step.wake_at, lambda: self._fire_timer(task, resume_count))

    def _fire_timer(self, task: FlowTask[Any], resume_count: int) -> None:
        """Wake the flow, unless it has been resumed since the timer was set."""
        if task.resume_count == resume_count:
            self._resume(task, TimerFired(now=self.now))

    def _send_request(self, task: FlowTask[Any], request: PendingRequest) -> None:
        """Pass a request to its node, and schedule both its timeout and the node's outcome."""
        task.pending_requests[request.id] = request
        self.sent_requests.append(LoggedRequest(at=self.now, request=request))
        outcome = self.nodes[request.node](request, self.now)
        timeout = RequestFailure(
            request_id=request.id,
            now=request.response_deadline,
            kind=FailureKind.TIMED_OUT,
            sent=True,
            detail="no answer",
            reused_connection=request.node in self.has_idle_connection,
        )
        self.has_idle_connection.discard(request.node)
        self.call_at(
            request.response_deadline, lambda: self._deliver_if_pending(task, request, timeout)
        )
        if outcome is not None:
            self.complete_request(task, request, outcome)

    def _deliver_if_pending(
        self, task: FlowTask[Any], request: PendingRequest, event: HttpResponse | RequestFailure
    ) -> None:
        if task.pending_requests.get(request.id) is request:
            del task.pending_requests[request.id]
            self._resume(task, event)

    def _make_event(
        self, request: PendingRequest, outcome: ScriptedResponse | ScriptedFailure, sent_at: float
    ) -> HttpResponse | RequestFailure:
        """Convert a scripted outcome to the event that a flow receives at the current time."""
        if isinstance(outcome, ScriptedFailure):
            return RequestFailure(
                request_id=request.id,
                now=self.now,
                kind=outcome.kind,
                sent=outcome.sent,
                detail=outcome.detail,
            )
        body = (
            outcome.body if isinstance(outcome.body, bytes) else json.dumps(outcome.body).encode()
        )
        return HttpResponse(
            request_id=request.id,
            now=self.now,
            sent_at=sent_at,
            status=outcome.status,
            content_type=outcome.content_type,
            body=body,
            discard_connection=lambda: self.discarded_connections.add(request.node),
        )
