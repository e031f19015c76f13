"""Three scripted nodes that follow the client protocol, on a virtual clock.

triad = ScriptedTriad()  # The primary is master in term 7.
triad.set_behavior("primary", down())
triad.set_behavior_at(0.4, "secondary", master(8))
result = triad.checkout(timeout_s=10.0)
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

from palclient.core.checkout import CheckoutProgress, CheckoutResult, CheckoutTimeouts, checkout
from palclient.core.failover.retry import RetryPolicy
from palclient.core.failover.routing import RequestRoutingContext
from palclient.core.failover.topology import NodeResponded, TopologyTracker, new_topology
from palclient.core.flow import FailureKind, Flow, HttpResponse, PendingRequest, Result
from palclient.core.wire.protocol import CheckoutRequest, NodeInfo
from palclient.events import MasterChanged, Waiting
from palclient.formats.servername import parse_servername
from palclient.models import ROLES, Endpoint, Holder, Role
from tests.support.simulated.runner import (
    CONNECTION_REFUSED,
    NO_RESPONSE,
    FlowTask,
    ScriptedFailure,
    ScriptedOutcome,
    ScriptedResponse,
    VirtualTimeScheduler,
)

CLUSTER_ID = "9f1c"
TRIAD_SERVERNAME = "27000@lic1,27001@lic2,27002@lic3"
ROLE_NAMES = ("primary", "secondary", "tertiary")
RTT_S = 0.001
TTL_S = 180.0

Body = dict[str, Any]
RequestHandler = Callable[["NodeBehavior", PendingRequest, float], ScriptedResponse]

STATUS_BY_PROBLEM = {
    "not-master": 421,
    "no-quorum": 503,
    "electing": 503,
    "overloaded": 429,
    "seats-taken": 409,
    "over-max": 409,
    "reserved": 409,
    "too-many-asked": 409,
    "feature-unknown": 404,
    "version-not-covered": 403,
    "expired": 403,
    "not-started": 403,
    "excluded": 403,
    "not-included": 403,
    "lease-unknown": 404,
    "id-returned": 410,
    "other-request": 422,
    "bad-request": 400,
    "too-large": 413,
    "unsupported-version": 400,
}


def make_checkout_request(
    *, count: int = 1, lease_id: str = "id-1", queue: bool = False
) -> CheckoutRequest:
    """Return a request for seats of feature CAD."""
    return CheckoutRequest(
        id=lease_id,
        feature="CAD",
        version="0",
        count=count,
        holder=Holder(user="ann", host="pc7"),
        queue=queue,
        nonce="n",
    )


def sender_fields(
    *, term: int = 7, role: str | None = "primary", cluster: str = CLUSTER_ID
) -> Body:
    """Return the JSON fields that identify the sender of every response."""
    return {"node": f"27000@{role}", "role": role, "cluster": cluster, "term": term}


def make_node_info(
    *, term: int = 7, role: Role | None = Role.PRIMARY, cluster: str = CLUSTER_ID
) -> NodeInfo:
    """Return the decoded sender of a response, by default the primary in term 7."""
    return NodeInfo(node="27000@lic", role=role, cluster=cluster, term=term)


def problem_body(name: str, **fields: Any) -> Body:
    """Return the JSON body of an error response, without the sender's fields."""
    return {
        "type": f"urn:palclient:problem:{name}",
        "title": name,
        "status": STATUS_BY_PROBLEM.get(name, 500),
        "code": -1,
        **fields,
    }


def grant_body(
    lease_id: str, *, seq: int = 42, ttl_s: float = TTL_S, count: int = 1, waited_s: float = 0.0
) -> Body:
    """Return the JSON body of a granted checkout, without the sender's fields."""
    return {
        "id": lease_id,
        "feature": "CAD",
        "version": "1.0",
        "count": count,
        "seq": seq,
        "ttl_s": ttl_s,
        "renew_s": ttl_s / 3,
        "granted_at": "2026-11-24T03:00:00.000Z",
        "nonce": "n",
        "waited_s": waited_s,
    }


def make_http_response(
    body: Mapping[str, Any] | bytes, *, status: int = 200, now: float = 0.001, sent_at: float = 0.0
) -> HttpResponse:
    """Return a response as the transport passes it to a flow."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return HttpResponse(
        request_id=1,
        now=now,
        sent_at=sent_at,
        status=status,
        content_type="application/json",
        body=data,
    )


# --- Node behaviors ---


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeBehavior:
    """How a scripted node responds to requests.

    Attributes:
        serve: The request handler of a master, or None for any other node.
        rejection: The problem body that the node sends if it is not master.
        known_term: The term of the master that the node follows, or -1.
        parks_requests: Whether it honors long polls, instead of rejecting them immediately.
        fixed_outcome: If set, the outcome of every request.
        is_frozen: Whether it accepts requests but never responds.
    """

    term: int = 0
    serve: RequestHandler | None = None
    rejection: Body = field(default_factory=dict)
    known_term: int = -1
    parks_requests: bool = True
    fixed_outcome: ScriptedFailure | ScriptedResponse | None = None
    is_frozen: bool = False
    cluster: str = CLUSTER_ID
    ttl_s: float = TTL_S


def down() -> NodeBehavior:
    """A node that refuses connections."""
    return NodeBehavior(fixed_outcome=CONNECTION_REFUSED)


def frozen() -> NodeBehavior:
    """A node that accepts requests but never responds."""
    return NodeBehavior(is_frozen=True)


def unrelated_service(body: bytes = b"<html>It works!</html>") -> NodeBehavior:
    """An HTTP server that is not a license server, and responds with 200 and this body."""
    return NodeBehavior(fixed_outcome=ScriptedResponse(body=body, after_s=RTT_S))


def failing_with(kind: FailureKind, *, sent: bool, after_s: float = RTT_S) -> NodeBehavior:
    """A node to which every request fails with this kind of transport error."""
    return NodeBehavior(fixed_outcome=ScriptedFailure(kind=kind, sent=sent, after_s=after_s))


def master(
    term: int,
    serve: RequestHandler | None = None,
    *,
    cluster: str = CLUSTER_ID,
    ttl_s: float = TTL_S,
) -> NodeBehavior:
    """A master whose responses come from ``serve``. By default, every request succeeds."""
    return NodeBehavior(
        term=term, serve=serve or respond_with_success, cluster=cluster, ttl_s=ttl_s
    )


def master_dropping_batches_over(max_ids: int, *, ttl_s: float = TTL_S) -> NodeBehavior:
    """A master whose responses never arrive if the request has more than ``max_ids`` lease IDs."""

    def serve(behavior: NodeBehavior, request: PendingRequest, now: float) -> ScriptedResponse:
        response = respond_with_success(behavior, request, now)
        return replace(response, after_s=1e6) if len(lease_ids_of(request)) > max_ids else response

    return master(7, serve, ttl_s=ttl_s)


def denying_master(
    term: int, name: str, *, cluster: str = CLUSTER_ID, **fields: Any
) -> NodeBehavior:
    """A master that responds to every request with the problem ``name``, such as "seats-taken"."""
    return master(
        term,
        lambda _behavior, _request, _now: ScriptedResponse(
            status=STATUS_BY_PROBLEM.get(name, 500), body=problem_body(name, **fields)
        ),
        cluster=cluster,
    )


def standby(
    master_role: str | None, term: int, *, parks_requests: bool = True, cluster: str = CLUSTER_ID
) -> NodeBehavior:
    """A standby that redirects clients to the node with ``master_role``."""
    return NodeBehavior(
        term=term,
        rejection=problem_body("not-master", master=master_role),
        known_term=term,
        parks_requests=parks_requests,
        cluster=cluster,
    )


def electing(term: int, *, parks_requests: bool = True) -> NodeBehavior:
    """A node that has a quorum, but no master yet."""
    return NodeBehavior(
        term=term, rejection=problem_body("electing", master=None), parks_requests=parks_requests
    )


def no_quorum(term: int, *, parks_requests: bool = True) -> NodeBehavior:
    """A node that cannot reach either of its peers."""
    return NodeBehavior(
        term=term, rejection=problem_body("no-quorum", master=None), parks_requests=parks_requests
    )


def overloaded(term: int, retry_after_s: float) -> NodeBehavior:
    """A node that immediately rejects every request with status 429."""
    return NodeBehavior(
        term=term,
        rejection=problem_body("overloaded", retry_after_s=retry_after_s),
        parks_requests=False,
    )


def respond_with_success(
    behavior: NodeBehavior, request: PendingRequest, _now: float
) -> ScriptedResponse:
    """Return a master's successful response to any kind of request."""
    method = request.request.method
    target = request.request.target
    if target == "/v1/renewals":
        return ScriptedResponse(
            body={
                "results": {
                    lease_id: {"ttl_s": behavior.ttl_s} for lease_id in lease_ids_of(request)
                },
                "waited_s": 0.0,
            }
        )
    if target == "/v1/returns":
        return ScriptedResponse(body={"results": dict.fromkeys(lease_ids_of(request), True)})
    if target.startswith("/v1/usage"):
        return ScriptedResponse(body={"features": []})
    if target == "/v1/status":
        return ScriptedResponse(
            body={"state": "master", "quorum": True, "master": "primary", "failover_s": 79}
        )
    if method == "DELETE":
        return ScriptedResponse(body={"returned": True})
    return ScriptedResponse(
        status=201,
        body=grant_body(
            lease_ids_of(request)[0],
            ttl_s=behavior.ttl_s,
            count=json.loads(request.request.body)["count"],
        ),
    )


def lease_ids_of(request: PendingRequest) -> tuple[str, ...]:
    """Return the lease IDs in the body of a batch request, or else the one in the URL."""
    if request.request.target in ("/v1/renewals", "/v1/returns"):
        return tuple(json.loads(request.request.body)["ids"])
    return (request.request.target.rpartition("/")[2],)


def get_header(request: PendingRequest, name: str) -> str | None:
    return dict(request.request.headers).get(name)


def request_kind(request: PendingRequest) -> str:
    """Return "checkout", "claim", "return", or else the path after /v1/, such as "renewals"."""
    if request.request.method == "PUT":
        return "claim" if b'"reclaim"' in request.request.body else "checkout"
    if request.request.method == "DELETE":
        return "return"
    return request.request.target.split("/")[2]


# --- The triad ---


@dataclass(frozen=True, slots=True)
class _ParkedRequest:
    request: PendingRequest
    node: int
    received_at: float
    after_term: int
    deadline: float


class ScriptedTriad:
    """Scripted nodes, and the routing state of one client that sends requests to them.

    Initially the primary is master in term 7 and the others are standbys. The client does not
    know the master yet.

    Attributes:
        listening_ports: Each node's port, for a SERVERNAME without ports. None accepts any port.
        wrong_port_outcome: The outcome of a request to any other port.
        random: The value that the client's random number generator always returns.
        trace: One line of text per request, including how long it may be parked.
        elapsed_s: When the last `run` or `checkout` finished, in seconds since the start.
    """

    def __init__(
        self,
        *,
        servers: str = TRIAD_SERVERNAME,
        random: float = 0.0,
        policy: RetryPolicy | None = None,
        ttl_s: float | None = None,
    ) -> None:
        """Create scripted nodes, with the primary as master in term 7, and a client's view of them.

        ``random`` is the fixed value that replaces the client's random jitter.
        """
        servername = parse_servername(servers)
        self.behaviors: list[NodeBehavior] = [
            master(7),
            standby("primary", 7),
            standby("primary", 7),
        ][: len(servername.endpoints)]
        self.listening_ports: list[int | None] = [None] * len(self.behaviors)
        self.wrong_port_outcome: ScriptedFailure | None = CONNECTION_REFUSED
        self.runner = VirtualTimeScheduler(
            [self._make_node(index) for index in range(len(self.behaviors))]
        )
        self.started_at = self.runner.now
        self.tasks: list[FlowTask[Any]] = []
        self.parked: list[_ParkedRequest] = []

        # The client's routing state.
        self.master_changes: list[MasterChanged] = []
        self.on_replaced: Callable[[], None] = lambda: None
        self.tracker = TopologyTracker(
            new_topology(servername),
            nullcontext(),
            self.master_changes.append,
            self._notify_replaced,
        )
        self.random = random
        self.context = RequestRoutingContext(
            tracker=self.tracker,
            policy=policy or RetryPolicy(),
            random=lambda: self.random,
            ttl_s=ttl_s,
        )

        # What tests inspect after a run.
        self.progress = CheckoutProgress()
        self.waiting_events: list[Waiting] = []
        self.trace: list[str] = []
        self.elapsed_s = 0.0

    # --- Actions ---

    def set_behavior(self, role: str, behavior: NodeBehavior) -> None:
        """Change a node's behavior, and apply it to the requests that are parked there."""
        index = ROLE_NAMES.index(role)
        self.behaviors[index] = behavior
        for entry in [entry for entry in self.parked if entry.node == index]:
            self._retry_parked(entry)

    def set_behavior_at(self, after_s: float, role: str, behavior: NodeBehavior) -> None:
        """Schedule a change of a node's behavior for ``after_s`` seconds after the start."""
        self.runner.call_at(self.started_at + after_s, lambda: self.set_behavior(role, behavior))

    def set_known_master(
        self, role: str = "primary", term: int = 7, *, cluster: str = CLUSTER_ID
    ) -> None:
        """Make the client treat this node as master, as if it had already responded."""
        index = ROLE_NAMES.index(role)
        port = self.tracker.topology.nodes[index].port
        self.tracker.update(
            NodeResponded(
                node=index,
                port=port,
                sender=make_node_info(term=term, role=ROLES[index], cluster=cluster),
                is_master=True,
            )
        )

    def spawn(self, flow: Flow[Result]) -> FlowTask[Result]:
        """Start a flow, and track it so that its parked requests can be completed later."""
        task = self.runner.spawn(flow)
        self.tasks.append(task)
        return task

    def run(self, flow: Flow[Result], *, limit_s: float = 1000.0) -> Result:
        """Run a flow to completion, and return its result or raise its error."""
        task = self.spawn(self._record_elapsed(flow))
        while not task.is_done and self.runner.now < self.started_at + limit_s:
            self.runner.run_until(min(self.runner.now + 0.1, self.started_at + limit_s))
        assert task.is_done, f"the flow did not finish within {limit_s} s"
        if task.error is not None:
            raise task.error
        result: Result = task.result
        return result

    def _notify_replaced(self) -> None:
        self.on_replaced()

    def _record_elapsed(self, flow: Flow[Result]) -> Flow[Result]:
        try:
            return (yield from flow)
        finally:
            self.elapsed_s = round(self.runner.now - self.started_at, 4)

    def checkout_flow(
        self, *, timeout_s: float = 10.0, wait_s: float = 0.0, count: int = 1
    ) -> Flow[CheckoutResult]:
        """Return the client's checkout flow for this triad, without starting it."""
        timeouts = CheckoutTimeouts(timeout_s=timeout_s, wait_s=wait_s)
        return checkout(
            make_checkout_request(count=count),
            self.context,
            timeouts,
            self.progress,
            now=self.runner.now,
            on_waiting=self.waiting_events.append,
        )

    def checkout(
        self, *, timeout_s: float = 10.0, wait_s: float = 0.0, count: int = 1
    ) -> CheckoutResult:
        """Run a checkout to completion."""
        return self.run(self.checkout_flow(timeout_s=timeout_s, wait_s=wait_s, count=count))

    # --- Request history ---

    @property
    def request_log(self) -> list[tuple[float, str]]:
        """The time of each request, in seconds since the start, and the role of its target node."""
        return [
            (round(entry.at - self.started_at, 4), ROLE_NAMES[entry.request.node])
            for entry in self.runner.sent_requests
        ]

    def requests_to(self, role: str) -> list[PendingRequest]:
        """Return the requests sent to one node."""
        return [
            entry.request
            for entry in self.runner.sent_requests
            if ROLE_NAMES[entry.request.node] == role
        ]

    def request_times(self, role: str) -> list[float]:
        """Return when requests were sent to one node, in seconds since the start."""
        return [at for at, node in self.request_log if node == role]

    def peak_request_rate(self) -> int:
        """Return the most requests sent to one address within a second, to detect retry storms."""
        peak = 0
        recent_times: defaultdict[Endpoint, deque[float]] = defaultdict(deque)
        for entry in self.runner.sent_requests:
            times = recent_times[entry.request.endpoint]
            times.append(entry.at)
            while times[0] <= entry.at - 1.0:
                times.popleft()
            peak = max(peak, len(times))
        return peak

    def request_counts(self) -> Counter[str]:
        """Return the number of requests sent to each node, by role."""
        return Counter(role for _, role in self.request_log)

    # --- Request handling ---

    def _make_node(self, index: int) -> Callable[[PendingRequest, float], ScriptedOutcome]:
        return lambda request, now: self._handle_request(index, request, now)

    def _handle_request(self, index: int, request: PendingRequest, now: float) -> ScriptedOutcome:
        """Trace a request to node ``index``, and return its outcome or park it as a long poll."""
        behavior = self.behaviors[index]
        wait_s = (get_header(request, "Prefer") or "wait=0").removeprefix("wait=")
        after_term = get_header(request, "After-Term")
        kind = request_kind(request)

        line = f"{now - self.started_at:8.3f} {ROLE_NAMES[index]:9} {kind}"
        if kind in ("renewals", "returns"):
            line += f" of {len(lease_ids_of(request))}"
        if wait_s != "0":
            line += f" (may hold it for {wait_s} s, after term {after_term})"
        self.trace.append(line)

        if self.listening_ports[index] not in (None, request.endpoint.port):
            return self.wrong_port_outcome
        if behavior.is_frozen:
            return NO_RESPONSE
        if behavior.fixed_outcome is not None:
            return behavior.fixed_outcome

        entry = _ParkedRequest(
            request,
            node=index,
            received_at=now,
            after_term=int(after_term or 0),
            deadline=now + float(wait_s),
        )
        response = self._make_response(entry, now)
        if response is not None:
            return replace(response, after_s=response.after_s or RTT_S)
        self.parked.append(entry)
        self.runner.call_at(entry.deadline, lambda: self._retry_parked(entry))
        return NO_RESPONSE

    def _make_response(self, entry: _ParkedRequest, now: float) -> ScriptedResponse | None:
        """Return the node's response, or None if the request stays parked.

        A node that is not master parks a request until it learns of a master in a later term than
        the After-Term header, or until the wait expires.
        """
        behavior = self.behaviors[entry.node]
        if behavior.serve is not None:
            response = behavior.serve(behavior, entry.request, now)
        elif (
            not behavior.parks_requests
            or behavior.known_term > entry.after_term
            or now >= entry.deadline
        ):
            response = ScriptedResponse(
                status=STATUS_BY_PROBLEM[behavior.rejection["type"].rpartition(":")[2]],
                body=behavior.rejection,
            )
        else:
            return None
        if isinstance(response.body, bytes):
            return response
        body = {
            **sender_fields(
                term=behavior.term, role=ROLE_NAMES[entry.node], cluster=behavior.cluster
            ),
            **response.body,
        }
        # Unless the script set a wait, report how long the request was parked.
        if "waited_s" in body and not body["waited_s"]:
            body["waited_s"] = now - entry.received_at
        return replace(response, body=body)

    def _retry_parked(self, entry: _ParkedRequest) -> None:
        """Complete a parked request if its node now has a response or failure for it."""
        behavior = self.behaviors[entry.node]
        if entry not in self.parked or behavior.is_frozen:
            return
        outcome = behavior.fixed_outcome or self._make_response(entry, self.runner.now)
        if outcome is None:
            return
        self.parked.remove(entry)
        # Only the task that sent the request receives the outcome.
        for task in self.tasks:
            self.runner.complete_request(
                task, entry.request, replace(outcome, after_s=outcome.after_s or RTT_S)
            )
