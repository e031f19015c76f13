"""Prioritize, schedule and handle license API requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from time import perf_counter
from urllib.parse import unquote

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope, Send

from palserver.licensing.tracking.queue import QUEUED_PREFIX
from palserver.model.problems import ApiResponse, problem_response
from palserver.model.requests import Checkout, ClientCall, Renew, Return, Status, Usage
from palserver.node.admission import AdmissionControl
from palserver.node.master import ResponseFuture
from palserver.node.node import LicenseServerNode
from palserver.web.body_io import read_body, send_response
from palserver.web.fair_queue import Priority
from palserver.web.scheduler import SLOW_REQUEST_S, RequestScheduler
from palserver.wire import codec
from palserver.wire.relay import RawRequest

OVERLOADED = problem_response(
    "overloaded",
    "The server is busy and cannot accept more requests from this address right now.",
    retry_after_s=1.0,
)

REPEAT_RENEWAL_WINDOW_S = 1.0
"""A lease renewed this recently is not at risk, so renewing it again gets a lower priority."""

RELAY_CODEC_COST_S = 0.0001
"""The estimated cost of decoding a relayed request and encoding its response."""

NEW_CONNECTION_KEY = "is_new_connection"
"""Marks the ASGI scope of a connection's first license request.

Later requests do not show that clients can connect, since an established connection outlives a new
firewall rule or an expired certificate.
"""

TLS_KEY = "uses_tls"
"""Whether the connection itself is encrypted. A trusted proxy can change the scope's scheme."""


class LicenseApiEndpoint(AdmissionControl):
    """The license API's ASGI endpoint. The codec does the routing, so 404 and 405 are JSON too."""

    def __init__(self, node: LicenseServerNode, scheduler: RequestScheduler) -> None:
        self._node = node
        self._scheduler = scheduler
        self._recently_renewed: set[str] = set()
        self._window_started_at = 0.0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Decode, admit, authorize and handle a request, and sign the response.

        Its processing time, excluding waits, is charged to the client.
        """
        node = self._node
        body = b""
        started_at = perf_counter()
        try:
            body = await read_body(scope["headers"], receive)
            started_at = perf_counter()
            raw = _build_raw_request(scope, body)
            call = self._decode(raw)
        except codec.Refused as error:
            await self._reject_invalid(_build_raw_request(scope, body), error, started_at, send)
            return
        except ClientDisconnect:
            return

        priority = self._prioritize(call, started_at)
        self._record_arrival(call, scope, started_at)
        bucket = self._scheduler.fair_queue.get_bucket(priority, raw.address)
        queued_at = perf_counter()
        cost_s = queued_at - started_at
        if not await self._scheduler.wait_for_admission(bucket):
            await self._reject_overloaded(raw, call, send)
            return
        started_at = perf_counter()

        outcome = node.reject_if_unauthorized(call, raw.headers)
        if outcome is None:
            future = node.handle_long_poll(call, raw) if call.park_s else node.handle_call(call)
            if not future.done():
                cost_s += perf_counter() - started_at
                await (future if node.master else _wait_unless_disconnected(future, receive))
                if future.cancelled():
                    return
                started_at = perf_counter()
            outcome = node.offer_relay(future.result(), call, raw.headers)

        response = self._sign(raw, encode_outcome(node, outcome))
        if started_at > queued_at + SLOW_REQUEST_S:
            self._record_delayed_request(call, raw.headers)
        bucket.record_cost(cost_s + perf_counter() - started_at)
        await send_response(send, response)

    @property
    def is_congested(self) -> bool:
        """See `AdmissionControl`."""
        return perf_counter() < self._scheduler.congested_until or self._node.is_store_lagging()

    async def run_admitted(
        self, call: ClientCall, address: str, handle: Callable[[], ResponseFuture], /
    ) -> ApiResponse:
        """Schedule a relayed request in the same queue as its client's direct requests."""
        priority = self._prioritize(call, perf_counter())
        bucket = self._scheduler.fair_queue.get_bucket(priority, address)
        if not await self._scheduler.wait_for_admission(bucket):
            return OVERLOADED
        started_at = perf_counter()
        future = handle()
        bucket.record_cost(perf_counter() - started_at + RELAY_CODEC_COST_S)
        return await future

    def _decode(self, raw: RawRequest) -> ClientCall:
        """Parse a request. Raises Refused if it is invalid, or comes from another website."""
        self._node.guard.check_host_and_origin(raw.headers)
        return codec.decode_request(
            method=raw.method,
            path=raw.path,
            headers=raw.headers,
            body=raw.body,
            address=raw.address,
        )

    def _sign(self, raw: RawRequest, response: codec.Reply) -> codec.Reply:
        if signer := self._node.guard.signer:
            return signer.sign((raw.method, raw.path, raw.body), raw.headers, response)
        return response

    async def _reject_invalid(
        self, raw: RawRequest, error: codec.Refused, started_at: float, send: Send
    ) -> None:
        """Send the error at low priority, and even under overload, since a retry cannot help."""
        response = encode_rejection(self._node, error)
        bucket = self._scheduler.fair_queue.get_bucket(Priority.REPORT, raw.address)
        cost_s = perf_counter() - started_at
        is_admitted = await self._scheduler.wait_for_admission(bucket)
        resumed_at = perf_counter()
        response = self._sign(raw, response)
        if is_admitted:
            bucket.record_cost(cost_s + perf_counter() - resumed_at)
        await send_response(send, response)

    async def _reject_overloaded(self, raw: RawRequest, call: ClientCall, send: Send) -> None:
        response = self._sign(raw, encode_outcome(self._node, OVERLOADED))
        self._record_delayed_request(call, raw.headers)
        await send_response(send, response)

    def _record_arrival(self, call: ClientCall, scope: Scope, now: float) -> None:
        """Tell the node about a request, and whether it shows that clients can connect."""
        self._node.record_arrival(call)
        # A handover during a reconnect storm would make every client reconnect again.
        has_backlog = now < self._scheduler.handshake_backlog_until
        if NEW_CONNECTION_KEY in scope or has_backlog:
            self._node.record_contact(call, scope["headers"])

    def _record_delayed_request(self, call: ClientCall, headers: codec.Headers) -> None:
        """Keep a master that is merely overloaded from appearing unreachable."""
        is_master = self._node.master is not None
        if is_master and isinstance(call.request, Checkout):
            self._node.record_contact(call, headers)

    def _prioritize(self, call: ClientCall, now: float) -> Priority:
        """Choose a request's scheduling priority, which also decides if it is shed under load."""
        request = call.request
        if isinstance(request, Renew):
            return self._prioritize_renewal(request, now)
        if isinstance(request, Usage):
            return Priority.REPORT
        if isinstance(request, Status):
            return Priority.STATUS
        # This is a license check-in or checkout. If it refers to a seat that is already held or
        # queued for, dropping it would leak or lose that seat, so use STATUS, which is never shed.
        if isinstance(request, Return):
            ids = request.ids
        else:
            ids = request.id, QUEUED_PREFIX + request.id
        return Priority.STATUS if self._find_active_id(ids) else Priority.CHECKOUT

    def _find_active_id(self, ids: Iterable[str]) -> str | None:
        master = self._node.master
        return next(filter(master.is_held, ids), None) if master else None

    def _prioritize_renewal(self, request: Renew, now: float) -> Priority:
        """Give a lease renewal top priority, unless it is for unknown leases or a rapid repeat.

        Those are rate limited, so that a misbehaving client cannot crowd out real renewals. They
        are never rejected: each retry would have to be decoded, which is much of their cost.
        """
        lease_id = self._find_active_id(request.ids)
        if lease_id is None:
            return Priority.STATUS
        if now > self._window_started_at + REPEAT_RENEWAL_WINDOW_S:
            self._recently_renewed = set()
            self._window_started_at = now
        if lease_id in self._recently_renewed:
            return Priority.STATUS
        self._recently_renewed.add(lease_id)
        return Priority.RENEWAL


def encode_outcome(node: LicenseServerNode, outcome: ApiResponse) -> codec.Reply:
    """Encode a request's outcome, adding the fields common to all responses."""
    return codec.write_reply(outcome.status, {**node.common_response_fields(), **outcome.body})


def encode_rejection(node: LicenseServerNode, error: codec.Refused) -> codec.Reply:
    """Encode the error response to an invalid request."""
    return codec.write_reply(
        error.status, node.common_response_fields() | error.body(), allow=error.allow
    )


def _build_raw_request(scope: Scope, body: bytes) -> RawRequest:
    path = scope["path"].replace("?", "%3F")
    if query := scope["query_string"]:
        path += f"?{unquote(query)}"
    address = scope["client"][0]
    uses_tls = scope.get(TLS_KEY, False)
    return RawRequest(scope["method"], path, scope["headers"], body, address, uses_tls)


async def _wait_unless_disconnected(future: ResponseFuture, receive: Receive) -> None:
    """Wait for a long poll's response, and cancel it if the client disconnects."""
    disconnected = asyncio.ensure_future(receive())
    disconnected.add_done_callback(lambda _: future.cancel())
    try:
        await asyncio.wait([future])
    finally:
        disconnected.cancel()
