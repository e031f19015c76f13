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

from palserver.console.app import ConsoleApp, is_console_request
from palserver.node.node import ServerNode
from palserver.state_dir.admin_channel import CommandHandler
from palserver.web.body_io import send_response
from palserver.web.fair_queue import Priority
from palserver.web.metrics import NodeMetricsCollector
from palserver.web.protocol import OVERLOADED, LicenseApiEndpoint, encode_outcome
from palserver.web.scheduler import RequestScheduler

MAX_CHARGED_WAIT_S = 0.02
"""While a page waits, a thread may work for it. Of a longer wait, the rest costs nothing."""


def create_app(node: ServerNode, scheduler: RequestScheduler, execute: CommandHandler) -> ASGIApp:
    """Return the application of a node. ``execute`` runs the commands of its console."""
    registry = CollectorRegistry()
    registry.register(NodeMetricsCollector(node, scheduler))
    ProcessCollector(registry=registry)

    async def health(_: Request) -> Response:
        state = node.health()
        return JSONResponse({"state": state}, 200 if state in {"master", "standby"} else 503)

    async def metrics(request: Request) -> Response:
        encode, media_type = choose_encoder(request.headers.get("accept", ""))
        return Response(encode(registry), media_type=media_type)

    routes = [Route("/healthz", health), Route("/metrics", metrics)]
    monitoring, protocol = Router(routes), LicenseApiEndpoint(node, scheduler)
    pages = {
        "/healthz": with_fair_scheduling(monitoring, Priority.STATUS, node, scheduler),
        "/metrics": with_fair_scheduling(monitoring, Priority.REPORT, node, scheduler),
    }
    console = with_fair_scheduling(ConsoleApp(node, execute), Priority.REPORT, node, scheduler)

    def dispatch(scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        app = console if is_console_request(scope) else pages.get(scope["path"], protocol)
        return app(scope, receive, send)

    return dispatch


def with_fair_scheduling(
    app: ASGIApp, rank: Priority, node: ServerNode, scheduler: RequestScheduler
) -> ASGIApp:
    """Return an application whose requests wait for their turn, or get ``overloaded``."""

    async def wait_and_answer(scope: Scope, receive: Receive, send: Send) -> None:
        account = scheduler.fair_queue.get_bucket(rank, scope["client"][0])
        if await scheduler.wait_for_admission(account):
            began = perf_counter()
            worked_s = await _measure_loop_time(app(scope, receive, send))
            waited_s = perf_counter() - began - worked_s
            account.record_cost(worked_s + min(waited_s, MAX_CHARGED_WAIT_S))
        else:
            await send_response(send, encode_outcome(node, OVERLOADED))

    return wait_and_answer


@coroutine
def _measure_loop_time(work: Awaitable[None]) -> Generator[Any, None, float]:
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
