"""Run flows with functions as nodes on a virtual clock, without sockets and sleeps.

A node is a function ``node(call, now)`` that returns the end of a call: a ``Reply`` or a
``Failure``, each ``after_s`` from now, or ``NO_RESPONSE``. A node that parks a request keeps the call
and says ``NO_RESPONSE``; ``VirtualRunner.end`` answers it later.

    net = VirtualRunner([primary, secondary, tertiary])
    net.at(1.0, lambda: net.nodes.__setitem__(0, refuses))
    lease = net.run(checkout_flow)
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

MAX_STEPS = 100_000  # a flow that never comes to an end fails its test instead of hanging it


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptedResponse:
    """A whole HTTP answer, ``after_s`` seconds from now.

    A body that is a mapping is sent as JSON.
    """

    status: int = 200
    body: Mapping[str, Any] | bytes = b""
    after_s: float = 0.0
    content_type: str = "application/json"


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptedFailure:
    """No whole answer, ``after_s`` seconds from now."""

    outcome: FailureKind
    after_s: float = 0.0
    sent: bool = True
    detail: str = "scripted"


CONNECTION_REFUSED = ScriptedFailure(
    outcome=FailureKind.REFUSED, sent=False, detail="Connection refused (errno 111)"
)
NO_RESPONSE = None

ScriptedOutcome = ScriptedResponse | ScriptedFailure | None
NodeHandler = Callable[[PendingRequest, float], ScriptedOutcome]


def scripted_node(*fates: ScriptedOutcome) -> NodeHandler:
    """A node that does this with its calls, in turn, and the last for ever."""
    left = list(fates)
    return lambda _call, _now: left.pop(0) if len(left) > 1 else left[0]


@dataclass(eq=False, slots=True, kw_only=True)
class FlowTask(Generic[Result]):
    """One flow under the virtual clock."""

    flow: Flow[Result]
    pending_requests: dict[int, PendingRequest] = field(default_factory=dict)
    wake_at: float | None = None
    resumed: int = 0
    is_done: bool = False
    result: Any = None
    error: Exception | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class LoggedRequest:
    """A call that a flow started, and when."""

    at: float
    request: PendingRequest


class VirtualFlowRunner:
    """The clock, the nodes, and the flows.

    ``asked`` lists every call that was started, ``cancelled`` every one that was given up.
    """

    def __init__(self, nodes: Sequence[NodeHandler], *, now: float = 1000.0) -> None:
        self.nodes = list(nodes)
        self.now = now
        # The next call to these nodes uses a connection that was idle.
        self.has_idle_connection: set[int] = set()
        # The nodes whose answers a flow has disowned.
        self.discarded_connections: set[int] = set()
        self.sent_requests: list[LoggedRequest] = []
        self.cancelled_requests: list[LoggedRequest] = []
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()

    def call_at(self, instant: float, action: Callable[[], None]) -> None:
        """Do this when the clock reads ``instant`` (or at once, if that has passed).

        Actions of one instant are done in the order they were given.
        """
        heapq.heappush(self._agenda, (max(instant, self.now), next(self._order), action))

    def call_later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Do this so many seconds from now."""
        self.call_at(self.now + delay_s, action)

    def spawn(self, flow: Flow[Result]) -> FlowTask[Result]:
        """Begin a flow now; ``run_until`` and ``run`` carry it on."""
        task = FlowTask(flow=flow)
        self._resume(task, None)
        return task

    def run(self, flow: Flow[Result]) -> Result:
        """Drive a flow to its end, and with it all others.

        Returns its result or raises its error.
        """
        return self.run_until_complete(self.spawn(flow))

    def run_until_complete(self, task: FlowTask[Result]) -> Result:
        """The same for a flow that has begun."""
        for _ in range(MAX_STEPS):
            if task.is_done:
                break
            assert self._agenda, (
                "the flow waits for something that never comes: no call is open and it set no"
                " wake_at"
            )
            self._next()
        assert task.is_done, f"the flow did not end within {MAX_STEPS} events"
        if task.error is not None:
            raise task.error
        result: Result = task.result
        return result

    def run_until(self, instant: float) -> None:
        """Let time pass until ``instant``."""
        for _ in range(MAX_STEPS):
            if not self._agenda or self._agenda[0][0] > instant:
                break
            self._next()
        else:
            raise AssertionError(f"more than {MAX_STEPS} events before {instant}")
        self.now = max(self.now, instant)

    def wake(self, task: FlowTask[Any]) -> None:
        """Resume a flow early."""
        self.call_later(0.0, lambda: self._resume(task, TimerFired(now=self.now)))

    def close(self, task: FlowTask[Any]) -> None:
        """End a flow from outside, as Ctrl-C does."""
        self._end(task)
        task.flow.close()

    def complete_request(
        self, task: FlowTask[Any], call: PendingRequest, fate: ScriptedResponse | ScriptedFailure
    ) -> None:
        """End a call that got NO_RESPONSE (a parked one) in this way, ``after_s`` from now.

        Nothing happens if it has ended or was cancelled.
        """
        sent_at = next(asked.at for asked in reversed(self.sent_requests) if asked.request is call)
        self.call_later(
            fate.after_s, lambda: self._over(task, call, self._event(call, fate, sent_at))
        )

    def complete_requests(
        self, task: FlowTask[Any], node: int, fate: ScriptedResponse | ScriptedFailure
    ) -> None:
        """The same for every open call of a flow at one node."""
        for call in [call for call in task.pending_requests.values() if call.node == node]:
            self.complete_request(task, call, fate)

    def _next(self) -> None:
        self.now, _, action = heapq.heappop(self._agenda)
        action()

    def _resume(self, task: FlowTask[Any], event: FlowEvent | None) -> None:
        if task.is_done:
            return
        task.resumed += 1
        try:
            step = next(task.flow) if event is None else task.flow.send(event)
        except StopIteration as end:
            task.result = end.value
            self._end(task)
        except Exception as error:  # noqa: BLE001
            # Run() raises it again; a test that only spawns looks at task.error.
            task.error = error
            self._end(task)
        else:
            self._carry_out(task, step)

    def _end(self, task: FlowTask[Any]) -> None:
        """As a runner does: whatever a flow left open is cancelled."""
        task.is_done = True
        self.cancelled_requests += [
            LoggedRequest(at=self.now, request=call) for call in task.pending_requests.values()
        ]
        task.pending_requests.clear()

    def _carry_out(self, task: FlowTask[Any], step: FlowStep) -> None:
        for request_id in step.cancel:
            call = task.pending_requests.pop(request_id, None)
            if call is not None:
                self.cancelled_requests.append(LoggedRequest(at=self.now, request=call))
        for call in step.start:
            assert call.id not in task.pending_requests, f"call id {call.id} is in use"
            self._start(task, call)
        task.wake_at = step.wake_at
        if step.wake_at is not None:
            resumed = task.resumed
            self.call_at(step.wake_at, lambda: self._wake_if(task, resumed))

    def _wake_if(self, task: FlowTask[Any], resumed: int) -> None:
        """``wake_at`` holds until the flow is resumed."""
        if task.resumed == resumed:
            self._resume(task, TimerFired(now=self.now))

    def _start(self, task: FlowTask[Any], call: PendingRequest) -> None:
        task.pending_requests[call.id] = call
        self.sent_requests.append(LoggedRequest(at=self.now, request=call))
        fate = self.nodes[call.node](call, self.now)
        late = RequestFailure(
            request_id=call.id,
            now=call.response_deadline,
            kind=FailureKind.TIMED_OUT,
            sent=True,
            detail="no answer",
            reused_connection=call.node in self.has_idle_connection,
        )
        self.has_idle_connection.discard(call.node)
        self.call_at(call.response_deadline, lambda: self._over(task, call, late))
        if fate is not None:
            self.complete_request(task, call, fate)

    def _over(
        self, task: FlowTask[Any], call: PendingRequest, event: HttpResponse | RequestFailure
    ) -> None:
        if task.pending_requests.get(call.id) is call:
            del task.pending_requests[call.id]
            self._resume(task, event)

    def _event(
        self, call: PendingRequest, fate: ScriptedResponse | ScriptedFailure, sent_at: float
    ) -> HttpResponse | RequestFailure:
        """The end of a call, at the instant when it comes."""
        if isinstance(fate, ScriptedFailure):
            return RequestFailure(
                request_id=call.id,
                now=self.now,
                kind=fate.outcome,
                sent=fate.sent,
                detail=fate.detail,
            )
        body = fate.body if isinstance(fate.body, bytes) else json.dumps(fate.body).encode()
        return HttpResponse(
            request_id=call.id,
            now=self.now,
            sent_at=sent_at,
            status=fate.status,
            content_type=fate.content_type,
            body=body,
            discard_connection=lambda: self.discarded_connections.add(call.node),
        )
