"""Answer the requests of the license protocol, each in its turn."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from time import perf_counter
from urllib.parse import unquote

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.model.problems import Outcome, problem
from palserver.model.requests import ClientCall, Renew, Return, Status, Usage
from palserver.node.master import Pending
from palserver.node.node import Node
from palserver.web.body_io import read_body, send_reply
from palserver.web.fair_queue import Rank
from palserver.web.scheduler import Scheduler
from palserver.wire import codec

OVERLOADED = problem(
    "overloaded",
    "The server is busy, and cannot take more requests from this address at the moment.",
    retry_after_s=1.0,
)

REPEATED_S = 1.0
"""A lease that was renewed this recently is in no danger, so a loop on it gets no priority."""


class ProtocolEndpoint:
    """Answers clients. The codec routes, so that a wrong path or method gets a problem too."""

    def __init__(self, node: Node, scheduler: Scheduler) -> None:
        self._node, self._scheduler = node, scheduler
        self._renewed: set[str] = set()
        self._renewed_since = 0.0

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
            node.guard.check(headers)
            call = codec.read_call(
                method=method, path=path, headers=headers, body=body, address=address
            )
            rank = self._rank(call, began)
        except codec.Refused as refused:
            call, rank = refusal(node, refused), Rank.REPORT
        except ClientDisconnect:
            return
        account, cost_s = self._scheduler.shares.account(rank, address), perf_counter() - began
        has_turn = await self._scheduler.take_turn(account)
        began = perf_counter()
        if isinstance(call, codec.Reply):
            reply = call
        elif refused_as := node.refuse_stranger(call, headers) if has_turn else OVERLOADED:
            reply = encoded(node, refused_as)
        else:
            answer = node.call(call)
            if not answer.done():
                cost_s += perf_counter() - began
                await (answer if node.master else _unless_gone(answer, receive))
                if answer.cancelled():
                    return
                began = perf_counter()
            reply = encoded(node, answer.result())
        if node.guard.signer:
            reply = node.guard.signer.sign((method, path, body), headers, reply)
        if has_turn:
            account.note_cost(cost_s + perf_counter() - began)
        await send_reply(send, reply)

    def _rank(self, call: ClientCall, now: float) -> Rank:
        request = call.request
        if isinstance(request, Renew):
            return self._rank_renewal(request, now)
        if isinstance(request, Usage):
            return Rank.REPORT
        if isinstance(request, Status):
            return Rank.STATUS
        # A refusal would keep returned seats from others, or cost a seat or a place in the queue.
        if isinstance(request, Return):
            ids = request.ids
        else:
            ids = request.id, QUEUED_PREFIX + request.id
        return Rank.STATUS if self._find_held(ids) else Rank.CHECKOUT

    def _find_held(self, ids: Iterable[str]) -> str | None:
        master = self._node.master
        return next(filter(master.is_held, ids), None) if master else None

    def _rank_renewal(self, request: Renew, now: float) -> Rank:
        """Return a rank that is never refused, unless the master knows none of the ids."""
        held = self._find_held(request.ids)
        if held is None:
            return Rank.REPORT if self._node.master else Rank.STATUS
        if now > self._renewed_since + REPEATED_S:
            self._renewed, self._renewed_since = set(), now
        if held in self._renewed:
            return Rank.STATUS
        self._renewed.add(held)
        return Rank.RENEWAL


def encoded(node: Node, outcome: Outcome) -> codec.Reply:
    """Encode an outcome, with the members of every reply."""
    return codec.write_reply(outcome.status, {**node.about(), **outcome.body})


def refusal(node: Node, refused: codec.Refused) -> codec.Reply:
    """Encode the refusal of a request."""
    return codec.write_reply(refused.status, node.about() | refused.body(), allow=refused.allow)


async def _unless_gone(answer: Pending, receive: Receive) -> None:
    """Wait for the reply to a parked request, and cancel the request if its client leaves."""
    gone = asyncio.ensure_future(receive())
    gone.add_done_callback(lambda _: answer.cancel())
    try:
        await asyncio.wait([answer])
    finally:
        gone.cancel()
