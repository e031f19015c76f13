"""Read and write complete HTTP bodies over ASGI."""

from __future__ import annotations

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Send

from palserver.wire import codec


async def read_body(headers: codec.Headers, receive: Receive) -> bytes:
    """Read a request body. Raises Refused if it exceeds the size limit, or ClientDisconnect."""
    body = b""
    content_length = int(dict(headers).get(b"content-length", 0))
    has_more = True
    while max(content_length, len(body)) <= codec.MAX_REQUEST_BYTES:
        if not has_more:
            return body
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ClientDisconnect
        body = body + message.get("body", b"")
        has_more = message.get("more_body", False)
    raise codec.body_too_large_error(codec.MAX_REQUEST_BYTES)


async def send_response(send: Send, response: codec.Reply) -> None:
    """Send an encoded response."""
    await send(
        {"type": "http.response.start", "status": response.status, "headers": response.headers}
    )
    await send({"type": "http.response.body", "body": response.body})
