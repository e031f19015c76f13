"""The HTTP transport for etcd's JSON gateway.

Cancelling an httpx request can leak its connection in httpcore 1.0. If a caller is cancelled, its
request therefore continues in the background until it completes or times out.
"""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, Coroutine, Mapping
from typing import Any, NamedTuple, TypeVar

import httpx

Json = dict[str, Any]
Result = TypeVar("Result")

CANCEL_INTERVAL_S = 0.2
# Every timeout message starts with this, so that callers can tell timeouts from other errors.
TIMEOUT_PREFIX = "no response"
_ETCD_RESPONSE_FIELDS = {"header", "alarms"}
"""A non-empty response without any of these fields is not from etcd. Alarm lists have no header."""


class EtcdError(Exception):
    """An etcd request failed. It may still have been executed if only the response was lost.

    ``code`` is the gRPC status code, or 0 if etcd did not respond.
    """

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code

    @property
    def is_out_of_space(self) -> bool:
        """Whether etcd rejected the request because its database is over quota."""
        return "database space exceeded" in str(self)


class MemberRequest(NamedTuple):
    """One HTTP request to the etcd member at ``url``."""

    url: str
    path: str
    body: Json
    headers: Mapping[str, str]
    timeout_s: float


class GatewayTransport:
    """Pools the HTTP connections to etcd. Its coroutines raise EtcdError and may be cancelled."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._http = self._new_pool()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._stream_pools: set[httpx.AsyncHTTPTransport] = set()

    async def post(self, request: MemberRequest) -> Json:
        """Send a request to one etcd member, and return its response."""
        return await self._wait_for(self._run_detached(self._post(request)), request.timeout_s)

    async def stream(self, request: MemberRequest) -> AsyncGenerator[Json, None]:
        """Send a streaming request, such as a watch, and yield each JSON message of the response.

        The request's timeout only applies until the response headers arrive.
        """
        # Cancelling a read can leak its connection, so give each stream a disposable pool.
        pool = self._new_pool()
        self._stream_pools.add(pool)
        open_task = self._run_detached(
            pool.handle_async_request(_build_http_request(request, read_s=None))
        )
        try:
            response = await self._wait_for(open_task, request.timeout_s)
            async for line in response.aiter_lines():
                yield _parse_response(line, response.status_code)
        except (httpx.HTTPError, OSError) as error:
            raise EtcdError(_describe_error(error)) from error
        finally:
            self._run_detached(self._close_stream(pool, open_task, request.timeout_s))

    async def close(self) -> None:
        """Close all connections."""
        await asyncio.gather(*map(cancel_and_wait, list(self._tasks)))
        for pool in (self._http, *self._stream_pools):
            await pool.aclose()

    def _new_pool(self) -> httpx.AsyncHTTPTransport:
        # A bare transport ignores proxy environment variables. Timeouts bound the connection count.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=20)
        return httpx.AsyncHTTPTransport(verify=self._tls, limits=limits)

    async def _post(self, request: MemberRequest) -> Json:
        response = await self._http.handle_async_request(
            _build_http_request(request, read_s=request.timeout_s)
        )
        try:
            return _parse_response(await response.aread(), response.status_code)
        finally:
            await response.aclose()

    async def _close_stream(
        self, pool: httpx.AsyncHTTPTransport, open_task: asyncio.Task[Any], timeout_s: float
    ) -> None:
        # Give the connection attempt and the TLS handshake time to finish or fail.
        await asyncio.wait([open_task], timeout=3 * timeout_s)
        await cancel_and_wait(open_task)
        await pool.aclose()
        self._stream_pools.discard(pool)

    def _run_detached(self, coroutine: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run a coroutine in a task that survives the caller's cancellation."""
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # Keep asyncio from logging the error of an abandoned request.

    async def _wait_for(self, task: asyncio.Task[Result], timeout_s: float) -> Result:
        await asyncio.wait([task], timeout=timeout_s)
        if not task.done() or task.cancelled():
            raise EtcdError(f"{TIMEOUT_PREFIX} in time")
        try:
            return task.result()
        except (httpx.HTTPError, OSError) as error:
            raise EtcdError(_describe_error(error)) from error


async def cancel_and_wait(task: asyncio.Task[Any]) -> None:
    """Cancel a task and wait for it to finish."""
    # Cancel repeatedly, because httpx can swallow a cancellation while it is connecting.
    while task.cancel():
        await asyncio.wait([task], timeout=CANCEL_INTERVAL_S)


def tls_extensions(url: httpx.URL) -> dict[str, str]:
    """Return the httpx request extensions that set the TLS server name for ``url``.

    A trailing dot is removed from the host name, because it would not match the certificate.
    """
    return {"sni_hostname": url.raw_host.decode("ascii").removesuffix(".")}


def _build_http_request(request: MemberRequest, *, read_s: float | None) -> httpx.Request:
    url = httpx.URL(f"{request.url}/v3/{request.path}")
    timeouts = httpx.Timeout(request.timeout_s, read=read_s).as_dict()
    extensions = {"timeout": timeouts, **tls_extensions(url)}
    return httpx.Request(
        "POST", url, headers=request.headers, json=request.body, extensions=extensions
    )


def _parse_response(content: bytes | str, status: int) -> Json:
    """Parse a response body or stream message from etcd, raising EtcdError for any error."""
    try:
        payload = json.loads(content)
    except ValueError:
        payload = None
    if isinstance(payload, dict):
        result = payload.get("result", payload)
        if status == 200 and isinstance(result, dict):
            is_from_etcd = not result or _ETCD_RESPONSE_FIELDS & result.keys()
            if is_from_etcd:
                return result
        # The error format varies between etcd versions.
        error = payload["error"] if isinstance(payload.get("error"), dict) else payload
        code = error.get("grpc_code", error.get("code"))
        if isinstance(code, int):
            raise EtcdError(str(error.get("message")).removeprefix("etcdserver: "), code)
    raise EtcdError(
        f"expected the JSON gateway of etcd 3.4 or later, but got HTTP {status} {content[:120]!r}"
    )


def _describe_error(error: Exception) -> str:
    if isinstance(error, TimeoutError | httpx.TimeoutException):
        return f"{TIMEOUT_PREFIX} in time"
    return str(error).rstrip(".") or "the connection was closed"
