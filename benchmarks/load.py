"""Generate load over raw sockets, with little CPU time of its own."""

from __future__ import annotations

import json
import selectors
import socket
import ssl
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import count

BODY = json.dumps(
    {
        "feature": "X",
        "version": "0",
        "count": 1,
        "holder": {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"},
        "nonce": "n",
    }
).encode("ascii")
WARM_S = 0.5
TIMEOUT_S = 30.0
USAGE = b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def connect(port: int, tls: ssl.SSLContext | None = None, source: str = "") -> socket.socket:
    """Return a connection to a port of this machine, from ``source`` if that is given."""
    sock = socket.create_connection(("127.0.0.1", port), TIMEOUT_S, (source, 0) if source else None)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.settimeout(None if tls is None else TIMEOUT_S)
    return tls.wrap_socket(sock, server_hostname="127.0.0.1") if tls else sock


def ask(sock: socket.socket, request: bytes) -> bytes:
    """Return the reply to a request."""
    sock.sendall(request)
    return _reply(sock)


def with_fields(request: bytes, fields: bytes) -> bytes:
    """Return a request with more header fields."""
    return request.replace(b"\r\n", b"\r\n" + fields, 1)


def answers(
    port: int, clients: Sequence[Iterator[bytes]], tls: ssl.SSLContext | None = None
) -> Generator[bytes, None, None]:
    """Send the requests of each client on a connection of its own, and yield the answers.

    Raises RuntimeError if a request is refused or not answered.
    """
    with selectors.DefaultSelector() as poll, ExitStack() as stack:
        for requests in clients:
            sock = stack.enter_context(connect(port, tls))
            poll.register(sock, selectors.EVENT_READ, (sock, requests))
            sock.sendall(next(requests))
        while poll.get_map():
            if not (ready := poll.select(TIMEOUT_S)):
                raise RuntimeError(f"no answer within {TIMEOUT_S:g} s")
            for key, _ in ready:
                sock, requests = key.data
                reply = _reply(sock)
                if not reply.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 201 ")):
                    raise RuntimeError(f"not granted: {reply[:600]!r}")
                if request := next(requests, b""):
                    sock.sendall(request)
                else:
                    poll.unregister(sock)
                yield reply


def answers_a_second(port: int, clients: Sequence[Iterator[bytes]], seconds: float) -> float:
    """Return the rate of `answers` over ``seconds``, after a warm-up."""
    answered, began = 0, time.perf_counter() + WARM_S
    with closing(answers(port, clients)) as replies:
        while next(replies) and (now := time.perf_counter()) < began + seconds:
            answered += now >= began
    return answered / seconds


def _reply(sock: socket.socket) -> bytes:
    """Read a whole reply; a server may send head and body separately."""
    reply = b""
    while more := sock.recv(65536):
        reply += more
        head, end, body = reply.partition(b"\r\n\r\n")
        if end and len(body) >= int(head.lower().split(b"content-length: ")[1].split(b"\r")[0]):
            return reply
    raise RuntimeError(f"cut short: {reply[:300]!r}")


def checkouts(number: int, *, returns: bool = False) -> Iterator[bytes]:
    """Return the endless checkouts of a client; with ``returns``, each followed by its return."""
    for serial in count():
        lease_id = lease_id_of(number, serial)
        yield checkout_request(lease_id)
        if returns:
            yield b"DELETE /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\n\r\n" % lease_id.encode()


def lease_id_of(client: int, serial: int) -> str:
    """Return the id of a client's lease."""
    return f"{client:08x}-0000-4000-8000-{serial:012x}"


def checkout_request(lease_id: str, body: bytes = BODY) -> bytes:
    """Return the request that takes a seat under this id."""
    return (
        b"PUT /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\ncontent-type: application/json\r\n"
        b"content-length: %d\r\n\r\n%b" % (lease_id.encode(), len(body), body)
    )


def renewal_request(lease_ids: Sequence[str], fields: bytes = b"") -> bytes:
    """Return the request that renews these leases, with more header fields."""
    body = json.dumps({"ids": lease_ids}).encode("ascii")
    return b"POST /v1/renewals HTTP/1.1\r\nhost: [::1]\r\n%bcontent-length: %d\r\n\r\n%b" % (
        fields,
        len(body),
        body,
    )
