"""Answer the requests of the license protocol, each in its turn."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from time import perf_counter
from urllib.parse import unquote

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import ClientCall, Renew, Return, Status, Usage
from palserver.node.master import ResponseFuture
from palserver.node.node import ServerNode
from palserver.web.body_io import read_body, send_response
from palserver.web.fair_queue import Priority
from palserver.web.scheduler import RequestScheduler
from palserver.wire import codec

OVERLOADED = problem_response(
    "overloaded",
    "The server is busy, and cannot take more requests from this address at the moment.",
    retry_after_s=1.0,
)

REPEAT_RENEWAL_WINDOW_S = 1.0
"""A lease that was renewed this recently is in no danger, so a loop on it gets no priority."""


class LicenseApiEndpoint:
    """Answers clients. The codec routes, so that a wrong path or method gets a problem too."""

    def __init__(self, node: ServerNode, scheduler: RequestScheduler) -> None:
        self._node, self._scheduler = node, scheduler
        self._recently_renewed: set[str] = set()
        self._window_started_at = 0.0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        node, method, headers, body = self._node, scope["method"], scope["headers"], b""
        path = scope["path"].replace("?", "%3F")
        if query := scope["query_string"]:
            path += f"?{unquote(query)}"
        address, began = scope["client"][0], perf_counter()
        call: ClientCall | codec.Reply
        try:
            body = await read_body(headers, receive)
            began = perf_counter()
            node.guard.check_host_and_origin(headers)
            call = codec.decode_request(
                method=method, path=path, headers=headers, body=body, address=address
            )
            rank = self._prioritize(call, began)
        except codec.Refused as refused:
            call, rank = encode_rejection(node, refused), Priority.REPORT
        except ClientDisconnect:
            return
        account, cost_s = (
            self._scheduler.fair_queue.get_bucket(rank, address),
            perf_counter() - began,
        )
        has_turn = await self._scheduler.wait_for_admission(account)
        began = perf_counter()
        if isinstance(call, codec.Reply):
            reply = call
        elif refused_as := node.reject_if_unauthorized(call, headers) if has_turn else OVERLOADED:
            reply = encode_outcome(node, refused_as)
        else:
            answer = node.handle_call(call)
            if not answer.done():
                cost_s += perf_counter() - began
                await (answer if node.master else _wait_unless_disconnected(answer, receive))
                if answer.cancelled():
                    return
                began = perf_counter()
            reply = encode_outcome(node, answer.result())
        if node.guard.signer:
            reply = node.guard.signer.sign((method, path, body), headers, reply)
        if has_turn:
            account.record_cost(cost_s + perf_counter() - began)
        await send_response(send, reply)

    def _prioritize(self, call: ClientCall, now: float) -> Priority:
        request = call.request
        if isinstance(request, Renew):
            return self._prioritize_renewal(request, now)
        if isinstance(request, Usage):
            return Priority.REPORT
        if isinstance(request, Status):
            return Priority.STATUS
        # A refusal would keep returned seats from others, or cost a seat or a place in the queue.
        if isinstance(request, Return):
            ids = request.ids
        else:
            ids = request.id, QUEUED_PREFIX + request.id
        return Priority.STATUS if self._find_active_id(ids) else Priority.CHECKOUT

    def _find_active_id(self, ids: Iterable[str]) -> str | None:
        master = self._node.master
        return next(filter(master.is_held, ids), None) if master else None

    def _prioritize_renewal(self, request: Renew, now: float) -> Priority:
        """Return a rank that is never refused, unless the master knows none of the ids."""
        held = self._find_active_id(request.ids)
        if held is None:
            return Priority.REPORT if self._node.master else Priority.STATUS
        if now > self._window_started_at + REPEAT_RENEWAL_WINDOW_S:
            self._recently_renewed, self._window_started_at = set(), now
        if held in self._recently_renewed:
            return Priority.STATUS
        self._recently_renewed.add(held)
        return Priority.RENEWAL


def encode_outcome(node: ServerNode, outcome: ApiResponse) -> codec.Reply:
    """Encode an outcome, with the members of every reply."""
    return codec.write_reply(outcome.status, {**node.common_response_fields(), **outcome.body})


def encode_rejection(node: ServerNode, refused: codec.Refused) -> codec.Reply:
    """Encode the refusal of a request."""
    return codec.write_reply(
        refused.status, node.common_response_fields() | refused.body(), allow=refused.allow
    )


async def _wait_unless_disconnected(answer: ResponseFuture, receive: Receive) -> None:
    """Wait for the reply to a parked request, and cancel the request if its client leaves."""
    gone = asyncio.ensure_future(receive())
    gone.add_done_callback(lambda _: answer.cancel())
    try:
        await asyncio.wait([answer])
    finally:
        gone.cancel()
