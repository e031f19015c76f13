"""A scripted triad: three nodes that answer as the protocol page says, on the virtual clock.

    triad = ScriptedTriad()                                  # the primary is master of term 7
    triad.says("primary", down())
    triad.net.at(triad.start + 0.4, lambda: triad.says("secondary", master(8)))
    taken = triad.checkout(timeout_s=10.0)

A node is a ``Part``: what it does with a request that it does not serve, and with one that it
serves. A changed part answers what was parked.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

from palclient.core.checkout import CheckoutProgress, CheckoutResult, CheckoutTimeouts, checkout
from palclient.core.flow import FailureKind, Flow, HttpResponse, PendingRequest, Result
from palclient.core.protocol import CheckoutRequest, NodeInfo
from palclient.core.retry import RetryPolicy
from palclient.core.routing import RequestRoutingContext
from palclient.core.topology import NodeResponded, TopologyTracker, new_topology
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
    VirtualFlowRunner,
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
    """A checkout of one seat."""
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
    """Return the members that every reply has about its sender."""
    return {"node": f"27000@{role}", "role": role, "cluster": cluster, "term": term}


def make_node_info(
    *, term: int = 7, role: Role | None = Role.PRIMARY, cluster: str = CLUSTER_ID
) -> NodeInfo:
    """The same, decoded."""
    return NodeInfo(node="27000@lic", role=role, cluster=cluster, term=term)


def problem_body(name: str, **more: Any) -> Body:
    """A problem's own members."""
    return {
        "type": f"urn:palclient:problem:{name}",
        "title": name,
        "status": STATUS_BY_PROBLEM.get(name, 500),
        "code": -1,
        **more,
    }


def grant_body(
    lease_id: str, *, seq: int = 42, ttl_s: float = TTL_S, count: int = 1, waited_s: float = 0.0
) -> Body:
    """A grant's own members."""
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
    """Return an answer as the transport reports it."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return HttpResponse(
        request_id=1,
        now=now,
        sent_at=sent_at,
        status=status,
        content_type="application/json",
        body=data,
    )


# --- the parts that a node can play ---------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeBehavior:
    """``serve`` answers as master; without it the node refuses with ``refusal``.

    ``known_term``: it knows another master, of this term.

    ``parks_requests`` is False for a node that does not play by the rule of parking. ``fate``: it does this
    with every call, whatever it asks.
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
    """No process listens."""
    return NodeBehavior(fixed_outcome=CONNECTION_REFUSED)


def frozen() -> NodeBehavior:
    """It accepts requests and never answers."""
    return NodeBehavior(is_frozen=True)


def unrelated_service(body: bytes = b"<html>It works!</html>") -> NodeBehavior:
    """It answers with HTTP that is not the protocol."""
    return NodeBehavior(fixed_outcome=ScriptedResponse(body=body, after_s=RTT_S))


def failing_with(outcome: FailureKind, *, sent: bool, after_s: float = RTT_S) -> NodeBehavior:
    """Every call fails like this."""
    return NodeBehavior(fixed_outcome=ScriptedFailure(outcome=outcome, sent=sent, after_s=after_s))


def master(
    term: int,
    serve: RequestHandler | None = None,
    *,
    cluster: str = CLUSTER_ID,
    ttl_s: float = TTL_S,
) -> NodeBehavior:
    """It serves every request, or answers as given."""
    return NodeBehavior(
        term=term, serve=serve or respond_with_success, cluster=cluster, ttl_s=ttl_s
    )


def master_dropping_batches_over(max_ids: int, *, ttl_s: float = TTL_S) -> NodeBehavior:
    """A master on a network that drops requests with more ids than this."""

    def serve(part: NodeBehavior, call: PendingRequest, now: float) -> ScriptedResponse:
        reply = respond_with_success(part, call, now)
        return replace(reply, after_s=1e6) if len(lease_ids_of(call)) > max_ids else reply

    return master(7, serve, ttl_s=ttl_s)


def denying_master(term: int, name: str, *, cluster: str = CLUSTER_ID, **more: Any) -> NodeBehavior:
    """A master that answers everything with this problem."""
    return master(
        term,
        lambda _part, _call, _now: ScriptedResponse(
            status=STATUS_BY_PROBLEM.get(name, 500), body=problem_body(name, **more)
        ),
        cluster=cluster,
    )


def standby(
    of: str | None, term: int, *, parks_requests: bool = True, cluster: str = CLUSTER_ID
) -> NodeBehavior:
    """It follows the master in this role."""
    return NodeBehavior(
        term=term,
        rejection=problem_body("not-master", master=of),
        known_term=term,
        parks_requests=parks_requests,
        cluster=cluster,
    )


def electing(term: int, *, parks_requests: bool = True) -> NodeBehavior:
    """It sees another node, and no master."""
    return NodeBehavior(
        term=term, rejection=problem_body("electing", master=None), parks_requests=parks_requests
    )


def no_quorum(term: int, *, parks_requests: bool = True) -> NodeBehavior:
    """It sees neither of the others."""
    return NodeBehavior(
        term=term, rejection=problem_body("no-quorum", master=None), parks_requests=parks_requests
    )


def overloaded(term: int, retry_after_s: float) -> NodeBehavior:
    """It reports overload."""
    return NodeBehavior(
        term=term,
        rejection=problem_body("overloaded", retry_after_s=retry_after_s),
        parks_requests=False,
    )


def respond_with_success(part: NodeBehavior, call: PendingRequest, _now: float) -> ScriptedResponse:
    """Grant, renew and return everything."""
    method, target = call.request.method, call.request.target
    if target == "/v1/renewals":
        return ScriptedResponse(
            body={
                "results": {lease_id: {"ttl_s": part.ttl_s} for lease_id in lease_ids_of(call)},
                "waited_s": 0.0,
            }
        )
    if target == "/v1/returns":
        return ScriptedResponse(body={"results": dict.fromkeys(lease_ids_of(call), True)})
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
            lease_ids_of(call)[0], ttl_s=part.ttl_s, count=json.loads(call.request.body)["count"]
        ),
    )


def lease_ids_of(call: PendingRequest) -> tuple[str, ...]:
    """Return the lease ids in a call."""
    if call.request.target in ("/v1/renewals", "/v1/returns"):
        return tuple(json.loads(call.request.body)["ids"])
    return (call.request.target.rpartition("/")[2],)


def get_header(call: PendingRequest, name: str) -> str | None:
    """Return a header of a call."""
    return dict(call.request.headers).get(name)


def request_kind(call: PendingRequest) -> str:
    """Return the kind of request of a call."""
    path = call.request.target.split("/")[2]
    return {
        "PUT": "claim" if b'"reclaim"' in call.request.body else "checkout",
        "DELETE": "return",
    }.get(call.request.method, path)


# --- the triad ------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _ParkedRequest:
    call: PendingRequest
    node: int
    began: float
    after_term: int
    until: float


class ScriptedTriad:
    """Three nodes (or one), a client's knowledge of them, and the runner.

    ``log`` lists every request and how long it may be parked.
    """

    def __init__(
        self,
        *,
        servers: str = TRIAD_SERVERNAME,
        random: float = 0.0,
        policy: RetryPolicy | None = None,
        ttl_s: float | None = None,
    ) -> None:
        servername = parse_servername(servers)
        self.behaviors: list[NodeBehavior] = [
            master(7),
            standby("primary", 7),
            standby("primary", 7),
        ][: len(servername.endpoints)]
        self.listening_ports: list[int | None] = [None] * len(
            self.behaviors
        )  # the one port on which a node without a port in SERVERNAME is
        self.wrong_port_outcome: ScriptedFailure | None = (
            CONNECTION_REFUSED  # what becomes of a call to another of its ports
        )
        self.runner = VirtualFlowRunner([self._node(index) for index in range(len(self.behaviors))])
        self.started_at = self.runner.now
        self.tasks: list[FlowTask[Any]] = []
        self.parked: list[_ParkedRequest] = []
        self.master_changes: list[MasterChanged] = []
        self.on_replaced: Callable[[], None] = lambda: None
        self.tracker = TopologyTracker(
            new_topology(servername), nullcontext(), self.master_changes.append, self._tell_replaced
        )
        self.random = random
        self.context = RequestRoutingContext(
            tracker=self.tracker,
            policy=policy or RetryPolicy(),
            random=lambda: self.random,
            ttl_s=ttl_s,
        )
        self.progress = CheckoutProgress()
        self.waiting_events: list[Waiting] = []
        self.trace: list[str] = []
        self.elapsed_s = 0.0

    # --- playing ---

    def set_behavior(self, name: str, part: NodeBehavior) -> None:
        """Let a node play this part from now on; it answers what is parked there if it can."""
        index = ROLE_NAMES.index(name)
        self.behaviors[index] = part
        for entry in [entry for entry in self.parked if entry.node == index]:
            self._release(entry)

    def set_behavior_at(self, after_s: float, name: str, part: NodeBehavior) -> None:
        """The same, so long after the start."""
        self.runner.call_at(self.started_at + after_s, lambda: self.set_behavior(name, part))

    def set_known_master(
        self, name: str = "primary", term: int = 7, *, cluster: str = CLUSTER_ID
    ) -> None:
        """Record that the client knows this master."""
        index = ROLE_NAMES.index(name)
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
        """Start a flow whose parked calls this triad can answer."""
        task = self.runner.spawn(flow)
        self.tasks.append(task)
        return task

    def run(self, flow: Flow[Result], *, limit_s: float = 1000.0) -> Result:
        """Run a flow to its end."""
        task = self.spawn(self._timed(flow))
        while not task.is_done and self.runner.now < self.started_at + limit_s:
            self.runner.run_until(min(self.runner.now + 0.1, self.started_at + limit_s))
        assert task.is_done, f"the flow did not end within {limit_s} s"
        if task.error is not None:
            raise task.error
        result: Result = task.result
        return result

    def _tell_replaced(self) -> None:
        self.on_replaced()

    def _timed(self, flow: Flow[Result]) -> Flow[Result]:
        try:
            return (yield from flow)
        finally:
            self.elapsed_s = round(self.runner.now - self.started_at, 4)

    def checkout_flow(
        self, *, timeout_s: float = 10.0, wait_s: float = 0.0, count: int = 1
    ) -> Flow[CheckoutResult]:
        """The flow of a checkout."""
        limits = CheckoutTimeouts(timeout_s=timeout_s, wait_s=wait_s)
        return checkout(
            make_checkout_request(count=count),
            self.context,
            limits,
            self.progress,
            now=self.runner.now,
            on_waiting=self.waiting_events.append,
        )

    def checkout(
        self, *, timeout_s: float = 10.0, wait_s: float = 0.0, count: int = 1
    ) -> CheckoutResult:
        """Run a checkout to its end."""
        return self.run(self.checkout_flow(timeout_s=timeout_s, wait_s=wait_s, count=count))

    # --- looking back ---

    @property
    def request_log(self) -> list[tuple[float, str]]:
        """When each node was asked, from the start, in milliseconds' precision."""
        return [
            (round(asked.at - self.started_at, 4), ROLE_NAMES[asked.request.node])
            for asked in self.runner.sent_requests
        ]

    def requests_to(self, name: str) -> list[PendingRequest]:
        """The calls to one node."""
        return [
            asked.request
            for asked in self.runner.sent_requests
            if ROLE_NAMES[asked.request.node] == name
        ]

    def request_times(self, name: str) -> list[float]:
        """When one node was asked, from the start."""
        return [at for at, node in self.request_log if node == name]

    def peak_request_rate(self) -> int:
        """Return the most requests to one address in any second, which shows a storm."""
        worst = 0
        latest: defaultdict[Endpoint, deque[float]] = defaultdict(deque)
        for asked in self.runner.sent_requests:
            times = latest[asked.request.endpoint]
            times.append(asked.at)
            while times[0] <= asked.at - 1.0:
                times.popleft()
            worst = max(worst, len(times))
        return worst

    def request_counts(self) -> Counter[str]:
        """How often each node was asked."""
        return Counter(name for _, name in self.request_log)

    # --- a node ---

    def _node(self, index: int) -> Callable[[PendingRequest, float], ScriptedOutcome]:
        return lambda call, now: self._meets(index, call, now)

    def _meets(self, index: int, call: PendingRequest, now: float) -> ScriptedOutcome:
        part = self.behaviors[index]
        prefer = get_header(call, "Prefer") or "wait=0"
        held = (
            ""
            if prefer == "wait=0"
            else f" (may hold it for {prefer[5:]} s, after term {get_header(call, 'After-Term')})"
        )
        many = (
            f" of {len(lease_ids_of(call))}"
            if request_kind(call) in ("renewals", "returns")
            else ""
        )
        self.trace.append(
            f"{now - self.started_at:8.3f} {ROLE_NAMES[index]:9} {request_kind(call)}{many}{held}"
        )
        if self.listening_ports[index] not in (None, call.endpoint.port):
            return self.wrong_port_outcome
        if part.is_frozen:
            return NO_RESPONSE
        if part.fixed_outcome is not None:
            return part.fixed_outcome
        entry = _ParkedRequest(
            call, index, now, int(get_header(call, "After-Term") or 0), now + float(prefer[5:])
        )
        reply = self._reply(entry, now)
        if reply is not None:
            return replace(reply, after_s=reply.after_s or RTT_S)
        self.parked.append(entry)
        self.runner.call_at(entry.until, lambda: self._release(entry))
        return NO_RESPONSE

    def _reply(self, entry: _ParkedRequest, now: float) -> ScriptedResponse | None:
        """The protocol page, Parking: the first of these that fits."""
        part = self.behaviors[entry.node]
        if part.serve is not None:
            reply = part.serve(part, entry.call, now)
        elif not part.parks_requests or part.known_term > entry.after_term or now >= entry.until:
            reply = ScriptedResponse(
                status=STATUS_BY_PROBLEM[part.rejection["type"].rpartition(":")[2]],
                body=part.rejection,
            )
        else:
            return None
        if isinstance(reply.body, bytes):
            return reply
        body = {
            **sender_fields(term=part.term, role=ROLE_NAMES[entry.node], cluster=part.cluster),
            **reply.body,
        }
        if "waited_s" in body and not body["waited_s"]:
            body["waited_s"] = now - entry.began
        return replace(reply, body=body)

    def _release(self, entry: _ParkedRequest) -> None:
        part = self.behaviors[entry.node]
        if entry not in self.parked or part.is_frozen:
            return
        fate = part.fixed_outcome or self._reply(entry, self.runner.now)
        if fate is None:
            return
        self.parked.remove(entry)
        for task in self.tasks:
            self.runner.complete_request(
                task, entry.call, replace(fate, after_s=fate.after_s or RTT_S)
            )
