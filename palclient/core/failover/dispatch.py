"""Send a request to the current master.

Usually the master is known and responds to the first attempt. All other cases are handled by the
search in ``server_selection.py``.
"""

from __future__ import annotations

from math import inf

from palclient.core.failover.address_search import AddressSearch
from palclient.core.failover.attempt_log import RequestAttempt
from palclient.core.failover.routing import (
    MasterResponse,
    MasterUnavailableResult,
    RequestRoutingContext,
)
from palclient.core.failover.server_selection import MasterSearch
from palclient.core.failover.topology import is_current, make_observation
from palclient.core.flow import Flow, FlowEvent, FlowStep, HttpResponse
from palclient.core.lease_timing import attempt_timeout_s
from palclient.core.wire.json_fields import InvalidReplyError
from palclient.core.wire.protocol import (
    Request,
    decode,
    encode,
)


def send_to_master(
    request: Request,
    context: RequestRoutingContext,
    *,
    now: float,
    deadline: float,
    once: bool = False,
) -> Flow[MasterResponse | MasterUnavailableResult]:
    """Send a request to the master, and return its response or the reasons why there was none.

    The known master is tried first. If there is none, or it does not promptly respond as master,
    the other nodes are searched too. With ``once``, each node is tried once and the deadline is
    ignored.
    """
    if once:
        deadline = inf
    context = context.with_current_route()
    batch = context.tracker.topology.batch.next_batch(request)
    attempt = _build_first_attempt(batch, context, now, deadline)
    resume_from = None
    if attempt is not None:
        slow_after_s = context.policy.stagger_s + context.tracker.topology.round_trip_s
        event = yield FlowStep(
            start=(attempt.pending,), wake_at=min(now + slow_after_s, deadline), route=context.route
        )
        response = _accept_master_response(attempt, context, event)
        if response is not None:
            return response
        resume_from = (attempt, event)
    result = yield from search_master(
        request, context, now=now, deadline=deadline, once=once, resume_from=resume_from
    )
    while (
        isinstance(result, MasterUnavailableResult)
        and result.now < deadline
        and context.with_current_route() is not context
    ):
        # The configuration now has new names or TLS settings for the same servers. Resending is
        # safe: the servers recognize a duplicate by its ID, so it cannot take a second seat.
        context = context.with_current_route()
        may_have_acted = result.may_have_acted
        result = yield from search_master(
            request, context, now=result.now, deadline=deadline, once=once
        )
        result = result._replace(may_have_acted=may_have_acted or result.may_have_acted)
    return result


def send_with_timeout(
    request: Request, context: RequestRoutingContext, *, now: float, timeout_s: float
) -> Flow[MasterResponse | MasterUnavailableResult]:
    """Like `send_to_master`, but with a timeout. A timeout of 0 tries each node once."""
    return send_to_master(request, context, now=now, deadline=now + timeout_s, once=timeout_s <= 0)


def search_master(
    request: Request,
    context: RequestRoutingContext,
    *,
    now: float,
    deadline: float,
    once: bool = False,
    resume_from: tuple[RequestAttempt, FlowEvent] | None = None,
) -> Flow[MasterResponse | MasterUnavailableResult]:
    """Send ``request`` to the nodes until the master responds or the deadline passes.

    With ``once``, no node is retried. If the caller has already tried the known master without
    success, ``resume_from`` holds that attempt and the event (response, failure or timer) that
    followed it.
    """
    has_one_entry = len(context.tracker.topology.nodes) == 1
    search_class = AddressSearch if has_one_entry else MasterSearch
    search = search_class(request, context, now=now, deadline=deadline, once=once)
    result: MasterResponse | MasterUnavailableResult | None = None
    if resume_from is not None:
        attempt, event = resume_from
        search.adopt_attempt(attempt)
        now = event.now
        result = search.handle_event(event)
    while result is None:
        event = yield search.next_step(now)
        now = event.now
        result = search.handle_event(event)
    last_step = search.last_step(now)
    if last_step.cancel:
        # Cancel the leftover requests now, because the caller may keep running indefinitely.
        yield last_step
    return result


def _build_first_attempt(
    request: Request, context: RequestRoutingContext, now: float, deadline: float
) -> RequestAttempt | None:
    """Build the first attempt for a request, addressed to the known master.

    Returns None if the master or its port is unknown, or if the deadline has passed.
    """
    topology = context.tracker.topology
    if topology.master is None or now >= deadline:
        return None
    response_deadline = min(
        now + attempt_timeout_s(context.ttl_s, round_trip_s=topology.round_trip_s), deadline
    )
    http_request = encode(request)
    pending_requests = topology.build_requests(
        topology.master, http_request, now=now, response_deadline=response_deadline, first_id=1
    )
    # If the master's port is unknown, there is one request for each default port.
    if len(pending_requests) > 1:
        return None
    pending = pending_requests[0]
    if ip_addresses := context.tracker.ip_addresses:
        pending = pending._replace(ip_address=ip_addresses[0])
    return RequestAttempt(
        pending=pending,
        request=request,
        started_at=now,
        long_poll=None,
        master_term=topology.term,
    )


def _accept_master_response(
    attempt: RequestAttempt, context: RequestRoutingContext, event: FlowEvent
) -> MasterResponse | None:
    """Return the response in ``event`` if it is valid and from the current master, else None."""
    if not isinstance(event, HttpResponse):
        return None
    try:
        reply = decode(attempt.request, event)
    except InvalidReplyError:
        return None
    # Only the search may switch to another cluster.
    if not reply.is_master or reply.sender.cluster != context.tracker.topology.cluster:
        return None
    ids = attempt.request.ids
    took_s = event.now - event.sent_at
    # Record the reply in the client's view of the cluster, then check it against that view.
    observation = make_observation(attempt.pending, reply, took_s=took_s, batch_size=len(ids))
    topology = context.tracker.update(observation)
    if not is_current(topology, reply):
        return None
    return MasterResponse(
        reply=reply, node=attempt.pending.node, sent_at=event.sent_at, now=event.now, ids=ids
    )
