"""A stub master that grants every request immediately, to measure the client's overhead.

``python -m tests.support.stubs.null_node`` prints its port and serves until stdin is closed. It
implements just enough of HTTP/1.1 (sequential requests with a Content-Length) and of
docs/reference/protocol.md for a client to accept its responses.
"""

from __future__ import annotations

import json
import os
import selectors
import socket
import sys
import threading
from typing import Any

CLUSTER_ID = "00000000-0000-4000-8000-000000000000"
TTL_S = int(os.environ.get("NULL_NODE_TTL_S", "180"))
READ_BYTES = 65536
MAX_REQUEST_BYTES = 65536 + 16384  # the protocol's body limit plus h11's header limit


class NullLicenseServer:
    """A single-threaded server that grants, renews and checks in seats without counting them."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        """Listen on a free port, and prebuild the JSON that presents this node as master."""
        self._selector = selectors.DefaultSelector()
        self._listener = socket.create_server((host, 0), backlog=512)
        self._selector.register(self._listener, selectors.EVENT_READ)
        self.port: int = self._listener.getsockname()[1]
        identity = f'"node":"{self.port}@{host}","role":"primary","cluster":"{CLUSTER_ID}","term":1'
        self._identity = identity
        self._seq = 0
        self._status_body = (
            f'{{{identity},"state":"master","quorum":true,"master":"primary","incarnation":1,"seq":1,'
            f'"triad":["{self.port}@{host}"],'
            '"primary_is_master":true,"heartbeat_interval_s":20,"failover_s":79,'
            '"server_time":"2026-01-01T00:00:00Z","protocol":"1",'
            '"software":"null-node"}'
        )

    def serve(self, stop_socket: Any) -> None:
        """Serve requests until ``stop_socket`` has data or is closed."""
        self._selector.register(stop_socket, selectors.EVENT_READ)
        buffers: dict[socket.socket, bytes] = {}
        while True:
            for key, _ in self._selector.select():
                if key.fileobj is stop_socket:
                    return
                if key.fileobj is self._listener:
                    self._accept(buffers)
                elif isinstance(key.fileobj, socket.socket):
                    self._handle_readable(key.fileobj, buffers)

    def _accept(self, buffers: dict[socket.socket, bytes]) -> None:
        connection, _ = self._listener.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        buffers[connection] = b""
        self._selector.register(connection, selectors.EVENT_READ)

    def _handle_readable(
        self, connection: socket.socket, buffers: dict[socket.socket, bytes]
    ) -> None:
        """Respond to each complete request. Disconnect on EOF, an error or an oversized request."""
        try:
            data = connection.recv(READ_BYTES)
            buffer = buffers[connection] + data
            while data and (size := complete_request_length(buffer)):
                connection.sendall(self.respond(buffer[:size]))
                buffer = buffer[size:]
        except OSError:
            data = buffer = b""
        if data and len(buffer) < MAX_REQUEST_BYTES:
            buffers[connection] = buffer
            return
        self._selector.unregister(connection)
        connection.close()
        del buffers[connection]

    def respond(self, request: bytes) -> bytes:
        """Return the raw HTTP response to a raw HTTP request."""
        head, _, body = request.partition(b"\r\n\r\n")
        method, target, _ = head[: head.index(b"\r\n")].split(b" ", 2)
        if method == b"PUT" and target.startswith(b"/v1/checkouts/"):
            return build_response(
                b"201 Created", self._grant_body(target[14:].decode(), json.loads(body))
            )
        if method == b"DELETE":
            return build_response(b"200 OK", f'{{{self._identity},"returned":true}}')
        if target == b"/v1/returns":
            return build_response(b"200 OK", self._batch_body(body, "true"))
        if target == b"/v1/renewals":
            return build_response(b"200 OK", self._batch_body(body, f'{{"ttl_s":{TTL_S}}}'))
        if target == b"/v1/status":
            return build_response(b"200 OK", self._status_body)
        return build_response(
            b"404 Not Found",
            f'{{{self._identity},"type":"urn:palclient:problem:bad-request","status":404,"code":-42}}',
        )

    def _grant_body(self, checkout_id: str, checkout: dict[str, Any]) -> str:
        """Return the JSON body that grants a checkout exactly as requested."""
        self._seq += 1
        echoed_fields = json.dumps(
            {name: checkout.get(name) for name in ("feature", "version", "count", "nonce")}
        )[1:-1]
        return (
            f'{{{self._identity},"id":"{checkout_id}",{echoed_fields},"seq":{self._seq},'
            f'"ttl_s":{TTL_S},"renew_s":{TTL_S // 3},'
            '"granted_at":"2026-01-01T00:00:00Z","waited_s":0.0}'
        )

    def _batch_body(self, body: bytes, result: str) -> str:
        """Return the JSON body that gives the same result for every checkout ID in a batch."""
        results = ",".join(f'"{checkout_id}":{result}' for checkout_id in json.loads(body)["ids"])
        return f'{{{self._identity},"results":{{{results}}},"waited_s":0.0}}'


def complete_request_length(buffer: bytes) -> int:
    """Return the length of the first request in the buffer, 0 while it is incomplete."""
    end_of_head = buffer.find(b"\r\n\r\n")
    if end_of_head < 0:
        return 0
    size = end_of_head + 4
    head = buffer[:end_of_head].lower()
    header_start = head.find(b"\r\ncontent-length:")
    if header_start >= 0:
        size += int(head[header_start + 17 :].split(b"\r\n", 1)[0])
    return size if len(buffer) >= size else 0


def build_response(status: bytes, body: str) -> bytes:
    """Build a raw HTTP response from a status such as ``b"200 OK"`` and JSON text."""
    data = body.encode()
    return b"HTTP/1.1 %s\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s" % (
        status,
        len(data),
        data,
    )


if __name__ == "__main__":
    node = NullLicenseServer()
    print(node.port, flush=True)  # noqa: T201
    # select() accepts only sockets on Windows, so a thread watches stdin.
    stop_reader, stop_writer = socket.socketpair()
    threading.Thread(target=lambda: (sys.stdin.read(1), stop_writer.close()), daemon=True).start()
    with stop_reader:
        node.serve(stop_reader)
