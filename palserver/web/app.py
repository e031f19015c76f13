"""The routes of a server: ``/healthz``, ``/metrics``, the console, and else the protocol."""

from __future__ import annotations

from collections.abc import Awaitable, Generator
from time import perf_counter
from types import coroutine
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from palserver.console.app import Console, is_for_console
from palserver.node.node import Node
from palserver.state_dir.admin_channel import Execute
from palserver.web.body_io import send_reply
from palserver.web.fair_queue import Rank
from palserver.web.metrics import NodeCollector
from palserver.web.protocol import OVERLOADED, ProtocolEndpoint, encoded
from palserver.web.scheduler import Scheduler

WAIT_COST_LIMIT_S = 0.02
"""While a page waits, a thread may work for it. Of a longer wait, the rest costs nothing."""


def new_app(node: Node, scheduler: Scheduler, execute: Execute) -> ASGIApp:
    """Return the application of a node. ``execute`` runs the commands of its console."""
    registry = CollectorRegistry()
    registry.register(NodeCollector(node, scheduler))
    ProcessCollector(registry=registry)

    async def health(_: Request) -> Response:
        state = node.health()
        return JSONResponse({"state": state}, 200 if state in {"master", "standby"} else 503)

    async def metrics(request: Request) -> Response:
        encode, media_type = choose_encoder(request.headers.get("accept", ""))
        return Response(encode(registry), media_type=media_type)

    routes = [Route("/healthz", health), Route("/metrics", metrics)]
    monitoring, protocol = Router(routes), ProtocolEndpoint(node, scheduler)
    pages = {
        "/healthz": in_turn(monitoring, Rank.STATUS, node, scheduler),
        "/metrics": in_turn(monitoring, Rank.REPORT, node, scheduler),
    }
    console = in_turn(Console(node, execute), Rank.REPORT, node, scheduler)

    def dispatch(scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        app = console if is_for_console(scope) else pages.get(scope["path"], protocol)
        return app(scope, receive, send)

    return dispatch


def in_turn(app: ASGIApp, rank: Rank, node: Node, scheduler: Scheduler) -> ASGIApp:
    """Return an application whose requests wait for their turn, or get ``overloaded``."""

    async def wait_and_answer(scope: Scope, receive: Receive, send: Send) -> None:
        account = scheduler.shares.account(rank, scope["client"][0])
        if await scheduler.take_turn(account):
            began = perf_counter()
            worked_s = await _time_on_loop(app(scope, receive, send))
            waited_s = perf_counter() - began - worked_s
            account.note_cost(worked_s + min(waited_s, WAIT_COST_LIMIT_S))
        else:
            await send_reply(send, encoded(node, OVERLOADED))

    return wait_and_answer


@coroutine
def _time_on_loop(work: Awaitable[None]) -> Generator[Any, None, float]:
    """Await ``work``, and return the seconds for which it has kept the event loop from others."""
    steps, worked_s = work.__await__(), 0.0
    thrown: BaseException | None = None
    while True:
        began = perf_counter()
        try:
            awaited = steps.throw(thrown) if thrown else next(steps)
        except StopIteration:
            return worked_s + perf_counter() - began
        worked_s, thrown = worked_s + perf_counter() - began, None
        try:
            yield awaited
        except BaseException as error:  # noqa: BLE001 - the work gets it, such as a cancellation
            thrown = error
