"""Send HTTP requests to the JSON gateway of an etcd member, and read its answers and errors.

This module never cancels a request of httpx, because httpcore 1.0 can then leak the connection. If
the caller is cancelled, the request goes on in the background until it has an answer, or until
httpx's own timeout ends it.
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
# The message of every timeout starts with this, which tells a slow etcd from one that refuses.
TIMEOUT_PREFIX = "no answer"
_ETCD_RESPONSE_FIELDS = {"header", "alarms"}
"""A JSON answer that is not empty must have one of these fields, or it is not from etcd."""


class EtcdError(Exception):
    """A request to etcd has failed. etcd may have executed it even so, if only the answer was lost.

    ``code`` is the gRPC status code in etcd's error message, or 0 if etcd has not answered.
    """

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code

    @property
    def is_out_of_space(self) -> bool:
        """Whether etcd refused the request because its database has reached its size limit."""
        return "database space exceeded" in str(self)


class MemberRequest(NamedTuple):
    """One HTTP request to the etcd member at ``url``."""

    url: str
    path: str
    body: Json
    headers: Mapping[str, str]
    timeout_s: float


class GatewayTransport:
    """The HTTP connections to all members of etcd.

    Its coroutines raise EtcdError, and may be cancelled.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._http = self._new_pool()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._stream_pools: set[httpx.AsyncHTTPTransport] = set()

    async def post(self, request: MemberRequest) -> Json:
        """Send one request to one etcd member, and return its answer."""
        return await self._wait_for(self._run_detached(self._post(request)), request.timeout_s)

    async def stream(self, request: MemberRequest) -> AsyncGenerator[Json, None]:
        """Send a request whose answer never ends, such as a watch, and yield each of its messages.

        The timeout of the request applies only until the answer begins.
        """
        # Reading must be cancelled in the end, so the connection has a pool that ends with it.
        pool = self._new_pool()
        self._stream_pools.add(pool)
        opening = self._run_detached(pool.handle_async_request(_http_request(request, read_s=None)))
        try:
            response = await self._wait_for(opening, request.timeout_s)
            async for line in response.aiter_lines():
                yield _parse_response(line, response.status_code)
        except (httpx.HTTPError, OSError) as error:
            raise EtcdError(_describe_error(error)) from error
        finally:
            self._run_detached(self._close_stream(pool, opening, request.timeout_s))

    async def close(self) -> None:
        """Close all connections."""
        await asyncio.gather(*map(cancel_and_wait, list(self._tasks)))
        for pool in (self._http, *self._stream_pools):
            await pool.aclose()

    def _new_pool(self) -> httpx.AsyncHTTPTransport:
        # A bare transport uses no proxy of the environment. The timeouts bound its connections.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=20)
        return httpx.AsyncHTTPTransport(verify=self._tls, limits=limits)

    async def _post(self, request: MemberRequest) -> Json:
        response = await self._http.handle_async_request(
            _http_request(request, read_s=request.timeout_s)
        )
        try:
            return _parse_response(await response.aread(), response.status_code)
        finally:
            await response.aclose()

    async def _close_stream(
        self, pool: httpx.AsyncHTTPTransport, opening: asyncio.Task[Any], timeout_s: float
    ) -> None:
        # By then, connecting and the handshake have ended in one way or the other.
        await asyncio.wait([opening], timeout=3 * timeout_s)
        await cancel_and_wait(opening)
        await pool.aclose()
        self._stream_pools.discard(pool)

    def _run_detached(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run ``work`` as a task that goes on if its caller is cancelled."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # or asyncio would log the error of a request that nobody awaits

    async def _wait_for(self, task: asyncio.Task[Result], timeout_s: float) -> Result:
        await asyncio.wait([task], timeout=timeout_s)
        if not task.done() or task.cancelled():
            raise EtcdError(f"{TIMEOUT_PREFIX} in time")
        try:
            return task.result()
        except (httpx.HTTPError, OSError) as error:
            raise EtcdError(_describe_error(error)) from error


async def cancel_and_wait(task: asyncio.Task[Any]) -> None:
    """Cancel a task, and return when it has ended.

    The task is cancelled again every 0.2 s, because httpx can swallow a cancellation that arrives
    while it opens a connection.
    """
    while task.cancel():
        await asyncio.wait([task], timeout=CANCEL_INTERVAL_S)


def tls_extensions(url: httpx.URL) -> dict[str, str]:
    """Return the httpx request extensions that set the TLS server name for a request to ``url``.

    That name is the URL's host without a final dot. Otherwise ``lic1.example.com.`` would not match
    a certificate for ``lic1.example.com``.
    """
    return {"sni_hostname": url.raw_host.decode("ascii").removesuffix(".")}


def _http_request(request: MemberRequest, *, read_s: float | None) -> httpx.Request:
    url = httpx.URL(f"{request.url}/v3/{request.path}")
    timeouts = httpx.Timeout(request.timeout_s, read=read_s).as_dict()
    extensions = {"timeout": timeouts, **tls_extensions(url)}
    return httpx.Request(
        "POST", url, headers=request.headers, json=request.body, extensions=extensions
    )


def _parse_response(content: bytes | str, status: int) -> Json:
    """Return the JSON of an answer from etcd, or raise EtcdError if it reports an error.

    ``content`` is the body of an HTTP response, or one message of a streamed body. ``status`` is
    the response's HTTP status code.
    """
    # Versions of etcd write errors in different forms, so several fields are tried.
    try:
        answer = json.loads(content)
    except ValueError:
        answer = None
    if isinstance(answer, dict):
        result = answer.get("result", answer)
        # The list of alarms has no header.
        if (
            status == 200
            and isinstance(result, dict)
            and (not result or _ETCD_RESPONSE_FIELDS & result.keys())
        ):
            return result
        error = answer["error"] if isinstance(answer.get("error"), dict) else answer
        code = error.get("grpc_code", error.get("code"))
        if isinstance(code, int):
            raise EtcdError(str(error.get("message")).removeprefix("etcdserver: "), code)
    raise EtcdError(f"not the JSON gateway of etcd 3.4 or later: HTTP {status} {content[:120]!r}")


def _describe_error(error: Exception) -> str:
    if isinstance(error, TimeoutError | httpx.TimeoutException):
        return f"{TIMEOUT_PREFIX} in time"
    return str(error).rstrip(".") or "the connection was closed"
