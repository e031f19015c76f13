"""A load generator that uses raw sockets to keep its own CPU time low."""

from __future__ import annotations

import json
import selectors
import socket
import ssl
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import count

CHECKOUT_BODY = json.dumps(
    {
        "feature": "X",
        "version": "0",
        "count": 1,
        "holder": {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"},
        "nonce": "n",
    }
).encode("ascii")
WARM_UP_S = 0.5
TIMEOUT_S = 30.0
USAGE_REQUEST = b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def connect(port: int, tls: ssl.SSLContext | None = None, source: str = "") -> socket.socket:
    """Connect to a loopback port, optionally with TLS or from the address ``source``."""
    sock = socket.create_connection(("127.0.0.1", port), TIMEOUT_S, (source, 0) if source else None)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.settimeout(None if tls is None else TIMEOUT_S)
    return tls.wrap_socket(sock, server_hostname="127.0.0.1") if tls else sock


def send_request(sock: socket.socket, request: bytes) -> bytes:
    """Send a raw HTTP request, and return the raw response."""
    sock.sendall(request)
    return _read_response(sock)


def add_headers(request: bytes, headers: bytes) -> bytes:
    """Insert header lines after the request line."""
    return request.replace(b"\r\n", b"\r\n" + headers, 1)


def send_concurrently(
    port: int, clients: Sequence[Iterator[bytes]], tls: ssl.SSLContext | None = None
) -> Generator[bytes, None, None]:
    """Send each client's requests on a separate connection, and yield the responses.

    Raises RuntimeError if a request is rejected or times out.
    """
    with selectors.DefaultSelector() as selector, ExitStack() as stack:
        for requests in clients:
            sock = stack.enter_context(connect(port, tls))
            selector.register(sock, selectors.EVENT_READ, (sock, requests))
            sock.sendall(next(requests))
        while selector.get_map():
            if not (ready := selector.select(TIMEOUT_S)):
                raise RuntimeError(f"no response within {TIMEOUT_S:g} s")
            for key, _ in ready:
                sock, requests = key.data
                response = _read_response(sock)
                if not response.startswith((b"HTTP/1.1 200 ", b"HTTP/1.1 201 ")):
                    raise RuntimeError(f"request rejected: {response[:600]!r}")
                if request := next(requests, b""):
                    sock.sendall(request)
                else:
                    selector.unregister(sock)
                yield response


def measure_response_rate(port: int, clients: Sequence[Iterator[bytes]], seconds: float) -> float:
    """Send the clients' requests for ``seconds`` after a warm-up. Return responses per second."""
    response_count = 0
    started_at = time.perf_counter() + WARM_UP_S
    with closing(send_concurrently(port, clients)) as responses:
        while next(responses) and (now := time.perf_counter()) < started_at + seconds:
            response_count += now >= started_at
    return response_count / seconds


def _read_response(sock: socket.socket) -> bytes:
    """Read a complete HTTP response, whose headers and body may arrive separately."""
    response = b""
    while chunk := sock.recv(65536):
        response += chunk
        head, separator, body = response.partition(b"\r\n\r\n")
        if separator and len(body) >= int(
            head.lower().split(b"content-length: ")[1].split(b"\r")[0]
        ):
            return response
    raise RuntimeError(f"truncated response: {response[:300]!r}")


def checkout_requests(client_number: int, *, with_checkins: bool = False) -> Iterator[bytes]:
    """Yield checkout requests forever, optionally each followed by its check-in."""
    for serial in count():
        lease_id = make_lease_id(client_number, serial)
        yield checkout_request(lease_id)
        if with_checkins:
            yield b"DELETE /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\n\r\n" % lease_id.encode()


def make_lease_id(client: int, serial: int) -> str:
    """Return a deterministic lease UUID for a client number and a serial number."""
    return f"{client:08x}-0000-4000-8000-{serial:012x}"


def checkout_request(lease_id: str, body: bytes = CHECKOUT_BODY) -> bytes:
    """Return a raw HTTP request that checks out a seat with this lease ID."""
    return (
        b"PUT /v1/checkouts/%b HTTP/1.1\r\nhost: [::1]\r\ncontent-type: application/json\r\n"
        b"content-length: %d\r\n\r\n%b" % (lease_id.encode(), len(body), body)
    )


def renewal_request(lease_ids: Sequence[str], headers: bytes = b"") -> bytes:
    """Return a raw HTTP request that renews these leases, with optional extra header lines."""
    body = json.dumps({"ids": lease_ids}).encode("ascii")
    return b"POST /v1/renewals HTTP/1.1\r\nhost: [::1]\r\n%bcontent-length: %d\r\n\r\n%b" % (
        headers,
        len(body),
        body,
    )
