"""Stub servers on loopback, and behaviors that make them violate HTTP in various ways.

``with StubServer(sends_body_slowly) as server:`` listens on ``server.port`` until the block exits,
then closes every connection and joins its threads. A behavior is a function that handles one
``StubConnection``, on a daemon thread. The connection is closed when it returns.
"""

from __future__ import annotations

import socket
import struct
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import Self

from tests.support.ports import closed_port as closed_port
from tests.support.ports import listen_on_fresh_port
from tests.support.stubs.null_node import build_response, complete_request_length

MAX_CONNECTIONS = 2000  # per server
BYTE_INTERVAL_S = 0.002  # between the bytes of a slow response
JOIN_TIMEOUT_S = 45.0
LINGER_FORMAT = "hh" if sys.platform == "win32" else "ii"  # struct linger has shorts on Windows


class StubConnection:
    """One accepted connection, as passed to a behavior."""

    def __init__(self, sock: socket.socket, server: StubServer, number: int) -> None:
        self.sock = sock
        self.server = server
        self.number = number  # from 0, in the order of arrival

    def read_request(self) -> bytes:
        """Read and record the next HTTP request. Return ``b""`` if the client has disconnected."""
        buffer = b""
        while not complete_request_length(buffer):
            data = self.sock.recv(65536)
            if not data:
                return b""
            buffer += data
        self.server.requests.append(buffer)
        self.server.request_received.set()
        return buffer

    def send(self, data: bytes) -> None:
        """Send raw bytes to the client."""
        self.sock.sendall(data)

    def pause_between_bytes(self) -> bool:
        """Sleep between two bytes of a slow response. Return False once the server is stopping."""
        return not self.server.stopping.wait(BYTE_INTERVAL_S)

    def wait_for_disconnect(self) -> None:
        """Discard input without responding until the client disconnects, and record that it did."""
        with suppress(OSError):
            while self.sock.recv(65536):
                pass
        if not self.server.stopping.is_set():
            self.server.client_disconnected.set()

    def reset(self) -> None:
        """Close with a RST instead of a FIN. Wine sends a FIN first."""
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER_FORMAT, 1, 0))
        self.sock.close()


Behavior = Callable[[StubConnection], None]


class StubServer:
    """A TCP server that handles all its connections with one behavior.

    It records ``requests`` and ``connections``. The event ``request_received`` is set by the first
    request, and ``client_disconnected`` by ``StubConnection.wait_for_disconnect``.
    """

    def __init__(self, behavior: Behavior, *, host: str = "127.0.0.1", port: int = 0) -> None:
        """Bind the port. Once started, the server calls ``behavior`` for each connection."""
        self._behavior = behavior
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        if port:
            self._listener = socket.create_server((host, port), family=family, backlog=128)
        else:
            self._listener = listen_on_fresh_port(host, family=family, backlog=128)
        self.host = host
        self.port: int = self._listener.getsockname()[1]
        self.requests: list[bytes] = []
        self.connections: list[StubConnection] = []
        self.request_received = threading.Event()
        self.client_disconnected = threading.Event()
        self.stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._accept, name="stub-server-accept", daemon=True)
        ]

    def __enter__(self) -> Self:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Stop accepting, close every connection, and wait for all threads to exit."""
        self.stopping.set()
        with suppress(OSError):  # a connection wakes accept() on every system
            socket.create_connection((self.host, self.port), timeout=JOIN_TIMEOUT_S).close()
        self._threads[0].join(JOIN_TIMEOUT_S)
        self._listener.close()
        for connection in self.connections:
            with suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)
            if sys.platform == "win32":  # only close() interrupts recv() there
                connection.sock.close()
        for thread in self._threads:
            thread.join(JOIN_TIMEOUT_S)
            assert not thread.is_alive(), f"{thread.name} did not end"

    def _accept(self) -> None:
        """Accept connections until the server stops, and serve each on its own thread."""
        for number in range(MAX_CONNECTIONS):
            sock, _ = self._listener.accept()
            if self.stopping.is_set():
                sock.close()
                return
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = StubConnection(sock, self, number)
            self.connections.append(connection)
            thread = threading.Thread(
                target=self._serve, args=(connection,), name=f"stub-server-{number}", daemon=True
            )
            self._threads.append(thread)
            thread.start()

    def _serve(self, connection: StubConnection) -> None:
        with connection.sock, suppress(OSError):  # the peer may close at any time
            self._behavior(connection)


# --------------------------------------------------------------------------------------- behaviors

OK_RESPONSE = build_response(b"200 OK", '{"good":true}')


def responds_ok(connection: StubConnection) -> None:
    """Behave correctly: send one response per request, and keep the connection alive."""
    while connection.read_request():
        connection.send(OK_RESPONSE)


def responds_then_closes(connection: StubConnection) -> None:
    """Send a keep-alive response, but then close the connection."""
    if connection.read_request():
        connection.send(OK_RESPONSE)


def sends_connection_close(connection: StubConnection) -> None:
    """Respond with ``Connection: close``, and leave the closing to the client."""
    if connection.read_request():
        connection.send(OK_RESPONSE.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
        connection.wait_for_disconnect()


def never_responds(connection: StubConnection) -> None:
    """Read the request, and keep the connection open until the client closes it."""
    connection.read_request()
    connection.wait_for_disconnect()


def closes_without_response(connection: StubConnection) -> None:
    """Read the request and return, which makes the server close the connection."""
    connection.read_request()


def truncates_body(connection: StubConnection) -> None:
    """Close the connection four bytes before the end of the response body."""
    if connection.read_request():
        connection.send(OK_RESPONSE[:-4])


def truncates_headers(connection: StubConnection) -> None:
    """Close the connection in the middle of the response headers."""
    if connection.read_request():
        connection.send(OK_RESPONSE[:24])


def resets_connection(connection: StubConnection) -> None:
    """Read the request, and send a TCP reset instead of a response."""
    connection.read_request()
    connection.reset()


def sends_body_slowly(connection: StubConnection) -> None:
    """Send a 4 MB body one byte at a time, which would take hours."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n")
        while connection.pause_between_bytes():
            connection.send(b"x")


def sends_headers_slowly(connection: StubConnection) -> None:
    """Send an endless header one byte at a time."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nX-Drip: ")
        while connection.pause_between_bytes():
            connection.send(b"x")


def sends_ssh_banner(connection: StubConnection) -> None:
    """Send an SSH banner without waiting for a request."""
    connection.send(b"SSH-2.0-OpenSSH_9.6\r\n")
    connection.wait_for_disconnect()


def sends_tls_alert(connection: StubConnection) -> None:
    """Send the fatal alert with which a TLS server replies to plain HTTP."""
    if connection.read_request():
        connection.send(b"\x15\x03\x03\x00\x02\x02\x28")
        connection.wait_for_disconnect()


def sends_html_page(connection: StubConnection) -> None:
    """Send HTML with status 200, like the page of a proxy or a login portal."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length:"
            b" 19\r\n\r\n<html>Hello!</html>"
        )


def sends_redirect(connection: StubConnection) -> None:
    """Redirect the client to another address."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n"
        )


def declares_oversized_body(connection: StubConnection) -> None:
    """Declare a Content-Length of 5 MB, which exceeds the client's limit of 4 MiB."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n")
        connection.wait_for_disconnect()


def sends_endless_body(connection: StubConnection) -> None:
    """Send an endless chunked body."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while not connection.server.stopping.is_set():
            connection.send(b"8000\r\n" + b"x" * 0x8000 + b"\r\n")


def sends_endless_headers(connection: StubConnection) -> None:
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\n")
        while not connection.server.stopping.is_set():
            connection.send(b"X-More: and more\r\n" * 100)


def sends_endless_100_continue(connection: StubConnection) -> None:
    """Send interim responses without a final one."""
    if connection.read_request():
        while connection.pause_between_bytes():
            connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")


def responds_twice(connection: StubConnection) -> None:
    """Send a surplus response, which the client must not match with its next request."""
    while connection.read_request():
        connection.send(OK_RESPONSE + build_response(b"200 OK", '{"good":false}'))


def sends_chunked_body(connection: StubConnection) -> None:
    """Send the body ``{"a":1}`` in two chunks, like a streaming server."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding:"
            b' chunked\r\n\r\n3\r\n{"a\r\n4\r\n":1}\r\n0\r\n\r\n'
        )


def sends_close_delimited_body(connection: StubConnection) -> None:
    """Respond in HTTP/1.0, where closing the connection marks the end of the body."""
    if connection.read_request():
        connection.send(b'HTTP/1.0 200 OK\r\n\r\n{"old":true}')


@contextmanager
def blackholed_port(host: str = "127.0.0.1", port: int = 0) -> Iterator[int]:
    """Yield a port where connecting times out: Linux drops SYNs while the accept queue is full."""
    if sys.platform == "darwin":
        # macOS treats a backlog of 0 as the maximum, but ignores SYNs to a port that is only bound.
        with socket.socket() as bound:
            bound.bind((host, port))
            yield bound.getsockname()[1]
        return
    with socket.create_server((host, port), backlog=0) as listener:
        address = listener.getsockname()
        queued_sockets = []
        for _ in range(3):  # Linux accepts one connection more than the backlog
            sock = socket.socket()
            sock.setblocking(False)
            sock.connect_ex(address)
            queued_sockets.append(sock)
        try:
            yield address[1]
        finally:
            for sock in queued_sockets:
                sock.close()


def skip_if_unsupported(behavior: Behavior) -> None:
    """Skip the test if it needs a TCP reset, and the platform (Wine) cannot send a clean one."""
    from tests.support.systems import skip_without_tcp_resets

    if behavior is resets_connection:
        skip_without_tcp_resets()
