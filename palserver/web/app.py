"""The ASGI application: ``/healthz``, ``/metrics``, the web console and the license API."""

from __future__ import annotations

from collections.abc import Awaitable, Generator
from time import perf_counter
from types import coroutine
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from palserver.background import run_in_background
from palserver.console.app import ConsoleApp, is_console_request
from palserver.console.visitor_queue import VisitorQueue
from palserver.node.node import LicenseServerNode
from palserver.state_dir.admin_channel import CommandHandler
from palserver.web.body_io import send_response
from palserver.web.fair_queue import Priority
from palserver.web.metrics import MetricsSnapshot, NodeMetricsCollector, is_healthy
from palserver.web.protocol import OVERLOADED, LicenseApiEndpoint, encode_outcome
from palserver.web.scheduler import RequestScheduler

MAX_CHARGED_WAIT_S = 0.02
"""The most time charged for a suspended request, which may be occupying a worker thread."""


def create_app(
    node: LicenseServerNode, scheduler: RequestScheduler, run_command: CommandHandler
) -> ASGIApp:
    """Build the ASGI application that serves monitoring, the web console and the license API."""
    registry = CollectorRegistry()
    registry.register(NodeMetricsCollector(node, scheduler))
    ProcessCollector(registry=registry)
    metrics_queue = VisitorQueue()  # Scrapers must not occupy all background threads.

    async def health(_: Request) -> Response:
        state = node.health()
        return JSONResponse({"state": state}, 200 if is_healthy(state) else 503)

    async def metrics(request: Request) -> Response:
        encode, media_type = choose_encoder(request.headers.get("accept", ""))
        try:
            async with metrics_queue.take_turn(request):
                content = await run_in_background(encode, MetricsSnapshot(registry))
        except ClientDisconnect:
            return Response(status_code=503)  # Starlette needs a response, which uvicorn discards.
        return Response(content, media_type=media_type)

    routes = [Route("/healthz", health), Route("/metrics", metrics)]
    monitoring = Router(routes)
    license_api = LicenseApiEndpoint(node, scheduler)
    node.admission = license_api
    monitoring_apps = {
        "/healthz": with_fair_scheduling(monitoring, Priority.STATUS, node, scheduler),
        "/metrics": with_fair_scheduling(monitoring, Priority.REPORT, node, scheduler),
    }
    console = with_fair_scheduling(ConsoleApp(node, run_command), Priority.REPORT, node, scheduler)

    def dispatch(scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        if is_console_request(scope):
            return console(scope, receive, send)
        app = monitoring_apps.get(scope["path"], license_api)
        return app(scope, receive, send)

    return dispatch


def with_fair_scheduling(
    app: ASGIApp, priority: Priority, node: LicenseServerNode, scheduler: RequestScheduler
) -> ASGIApp:
    """Wrap an ASGI application in admission control, so that no client can monopolize the server.

    Each request's processing time is charged to the token bucket of its client's IP address.
    """

    async def scheduled_app(scope: Scope, receive: Receive, send: Send) -> None:
        bucket = scheduler.fair_queue.get_bucket(priority, scope["client"][0])
        if await scheduler.wait_for_admission(bucket):
            started_at = perf_counter()
            busy_s = await _measure_loop_time(app(scope, receive, send))
            waited_s = perf_counter() - started_at - busy_s
            # Some of the wait counts too, because a worker thread may have been busy.
            bucket.record_cost(busy_s + min(waited_s, MAX_CHARGED_WAIT_S))
        else:
            await send_response(send, encode_outcome(node, OVERLOADED))

    return scheduled_app


@coroutine
def _measure_loop_time(awaitable: Awaitable[None]) -> Generator[Any, None, float]:
    """Await ``awaitable``, and return how many seconds it spent running on the event loop.

    It is stepped manually, so that the time during which it is suspended can be excluded.
    """
    iterator = awaitable.__await__()
    busy_s = 0.0
    pending_error: BaseException | None = None
    while True:
        started_at = perf_counter()
        try:
            future = iterator.throw(pending_error) if pending_error else next(iterator)
        except StopIteration:
            return busy_s + perf_counter() - started_at
        busy_s = busy_s + perf_counter() - started_at
        pending_error = None
        try:
            yield future
        except BaseException as error:  # noqa: BLE001 - forward everything, including cancellation
            pending_error = error
