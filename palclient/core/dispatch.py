"""Send a request to the current master.

Usually the master is known and responds to the first attempt. All other cases are handled by the
search in ``server_selection.py``.
"""

from __future__ import annotations

from math import inf

from palclient.core.attempt_log import RequestAttempt
from palclient.core.flow import Flow, FlowEvent, FlowStep, HttpResponse
from palclient.core.json_fields import InvalidReplyError
from palclient.core.lease_timing import attempt_timeout_s
from palclient.core.protocol import (
    Request,
    decode,
    encode,
)
from palclient.core.routing import MasterResponse, MasterUnavailableResult, RequestRoutingContext
from palclient.core.server_selection import search_master
from palclient.core.topology import is_current, make_observation
from palclient.values import replace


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
        result = replace(result, may_have_acted=may_have_acted or result.may_have_acted)
    return result


def send_with_timeout(
    request: Request, context: RequestRoutingContext, *, now: float, timeout_s: float
) -> Flow[MasterResponse | MasterUnavailableResult]:
    """Like `send_to_master`, but with a timeout. A timeout of 0 tries each node once."""
    return send_to_master(request, context, now=now, deadline=now + timeout_s, once=timeout_s <= 0)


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
    return RequestAttempt(
        pending=pending_requests[0],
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
    if not reply.is_master:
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
