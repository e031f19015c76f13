"""Read a request, and send its reply, each in one piece."""

from __future__ import annotations

from starlette.requests import ClientDisconnect
from starlette.types import Receive, Send

from palserver.wire import codec


async def read_body(headers: codec.Headers, receive: Receive) -> bytes:
    """Return the body. Raises Refused if it is too large, and ClientDisconnect."""
    body, announced = b"", int(dict(headers).get(b"content-length", 0))
    has_more = True
    while max(announced, len(body)) <= codec.MAX_REQUEST_BYTES:
        if not has_more:
            return body
        message = await receive()
        if message["type"] == "http.disconnect":
            raise ClientDisconnect
        body, has_more = body + message.get("body", b""), message.get("more_body", False)
    raise codec.body_too_large_error(codec.MAX_REQUEST_BYTES)


async def send_response(send: Send, reply: codec.Reply) -> None:
    """Send a reply of the codec."""
    await send({"type": "http.response.start", "status": reply.status, "headers": reply.headers})
    await send({"type": "http.response.body", "body": reply.body})
