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
from tests.support.stubs.null_node import reply, whole_request

ACCEPTED_AT_MOST = 2000  # per server
PACE_S = 0.002  # between the bytes of a slow response
JOIN_S = 45.0
LINGER = "hh" if sys.platform == "win32" else "ii"  # struct linger has shorts on Windows


class Visit:
    """One accepted connection, as passed to a behavior."""

    def __init__(self, sock: socket.socket, server: Server, number: int) -> None:
        self.sock = sock
        self.server = server
        self.number = number  # from 0, in the order of arrival

    def read_request(self) -> bytes:
        """Read and record the next HTTP request. Return ``b""`` if the client has disconnected."""
        buffer = b""
        while not whole_request(buffer):
            data = self.sock.recv(65536)
            if not data:
                return b""
            buffer += data
        self.server.requests.append(buffer)
        self.server.was_asked.set()
        return buffer

    def send(self, data: bytes) -> None:
        """Send raw bytes to the client."""
        self.sock.sendall(data)

    def pause(self) -> bool:
        """Sleep between two bytes of a slow response. Return False once the server is stopping."""
        return not self.server.is_over.wait(PACE_S)

    def wait_end(self) -> None:
        """Discard input without responding until the client disconnects, and record that it did."""
        with suppress(OSError):
            while self.sock.recv(65536):
                pass
        if not self.server.is_over.is_set():
            self.server.saw_end.set()

    def reset(self) -> None:
        """Close with a RST instead of a FIN. Wine sends a FIN first."""
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack(LINGER, 1, 0))
        self.sock.close()


Behaviour = Callable[[Visit], None]


class Server:
    """A TCP server that handles all its connections with one behavior.

    It records ``requests`` and ``connections``. The event ``request_received`` is set by the first
    request, and ``client_disconnected`` by ``StubConnection.wait_for_disconnect``.
    """

    def __init__(self, behavior: Behaviour, *, host: str = "127.0.0.1", port: int = 0) -> None:
        self._behavior = behavior
        self._listener = socket.create_server(
            (host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET, backlog=128
        )
        self.host = host
        self.port: int = self._listener.getsockname()[1]
        self.requests: list[bytes] = []
        self.visits: list[Visit] = []
        self.was_asked = threading.Event()
        self.saw_end = threading.Event()
        self.is_over = threading.Event()
        self._threads = [threading.Thread(target=self._accept, name="stub-server-accept", daemon=True)]

    def __enter__(self) -> Self:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.is_over.set()
        with suppress(OSError):  # a connection wakes accept() on every system
            socket.create_connection((self.host, self.port), timeout=JOIN_S).close()
        self._threads[0].join(JOIN_S)
        self._listener.close()
        for connection in self.visits:
            with suppress(OSError):
                connection.sock.shutdown(socket.SHUT_RDWR)
            if sys.platform == "win32":  # only close() interrupts recv() there
                connection.sock.close()
        for thread in self._threads:
            thread.join(JOIN_S)
            assert not thread.is_alive(), f"{thread.name} did not end"

    def _accept(self) -> None:
        for number in range(ACCEPTED_AT_MOST):
            sock, _ = self._listener.accept()
            if self.is_over.is_set():
                sock.close()
                return
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = Visit(sock, self, number)
            self.visits.append(connection)
            thread = threading.Thread(
                target=self._serve, args=(connection,), name=f"stub-server-{number}", daemon=True
            )
            self._threads.append(thread)
            thread.start()

    def _serve(self, connection: Visit) -> None:
        with connection.sock, suppress(OSError):  # the peer may close at any time
            self._behavior(connection)


# --------------------------------------------------------------------------------------- behaviors

GOOD = reply(b"200 OK", '{"good":true}')


def answers(connection: Visit) -> None:
    """Behave correctly: send one response per request, and keep the connection alive."""
    while connection.read_request():
        connection.send(GOOD)


def answers_once(connection: Visit) -> None:
    """Send a keep-alive response, but then close the connection."""
    if connection.read_request():
        connection.send(GOOD)


def says_close(connection: Visit) -> None:
    """Respond with ``Connection: close``, and leave the closing to the client."""
    if connection.read_request():
        connection.send(GOOD.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
        connection.wait_end()


def is_silent(connection: Visit) -> None:
    """Read the request, and keep the connection open until the client closes it."""
    connection.read_request()
    connection.wait_end()


def hangs_up(connection: Visit) -> None:
    """Read the request and return, which makes the server close the connection."""
    connection.read_request()


def cuts_short(connection: Visit) -> None:
    """Close the connection four bytes before the end of the response body."""
    if connection.read_request():
        connection.send(GOOD[:-4])


def cuts_the_head_short(connection: Visit) -> None:
    """Close the connection in the middle of the response headers."""
    if connection.read_request():
        connection.send(GOOD[:24])


def resets(connection: Visit) -> None:
    """Read the request, and send a TCP reset instead of a response."""
    connection.read_request()
    connection.reset()


def drips(connection: Visit) -> None:
    """Send a 4 MB body one byte at a time, which would take hours."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n")
        while connection.pause():
            connection.send(b"x")


def drips_its_head(connection: Visit) -> None:
    """Send an endless header one byte at a time."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nX-Drip: ")
        while connection.pause():
            connection.send(b"x")


def speaks_ssh(connection: Visit) -> None:
    """Send an SSH banner without waiting for a request."""
    connection.send(b"SSH-2.0-OpenSSH_9.6\r\n")
    connection.wait_end()


def speaks_tls(connection: Visit) -> None:
    """Send the fatal alert with which a TLS server replies to plain HTTP."""
    if connection.read_request():
        connection.send(b"\x15\x03\x03\x00\x02\x02\x28")
        connection.wait_end()


def is_a_web_page(connection: Visit) -> None:
    """Send HTML with status 200, like the page of a proxy or a login portal."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length:"
            b" 19\r\n\r\n<html>Hello!</html>"
        )


def redirects(connection: Visit) -> None:
    """Redirect the client to another address."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n"
        )


def announces_too_much(connection: Visit) -> None:
    """Declare a Content-Length of 5 MB, which exceeds the client's limit of 4 MiB."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n")
        connection.wait_end()


def never_stops(connection: Visit) -> None:
    """Send an endless chunked body."""
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while not connection.server.is_over.is_set():
            connection.send(b"8000\r\n" + b"x" * 0x8000 + b"\r\n")


def never_stops_its_head(connection: Visit) -> None:
    if connection.read_request():
        connection.send(b"HTTP/1.1 200 OK\r\n")
        while not connection.server.is_over.is_set():
            connection.send(b"X-More: and more\r\n" * 100)


def says_continue_for_ever(connection: Visit) -> None:
    """Send interim responses without a final one."""
    if connection.read_request():
        while connection.pause():
            connection.send(b"HTTP/1.1 100 Continue\r\n\r\n")


def answers_twice(connection: Visit) -> None:
    """Send a surplus response, which the client must not match with its next request."""
    while connection.read_request():
        connection.send(GOOD + reply(b"200 OK", '{"good":false}'))


def answers_in_chunks(connection: Visit) -> None:
    """Send the body ``{"a":1}`` in two chunks, like a streaming server."""
    while connection.read_request():
        connection.send(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding:"
            b' chunked\r\n\r\n3\r\n{"a\r\n4\r\n":1}\r\n0\r\n\r\n'
        )


def answers_until_the_end(connection: Visit) -> None:
    """Respond in HTTP/1.0, where closing the connection marks the end of the body."""
    if connection.read_request():
        connection.send(b'HTTP/1.0 200 OK\r\n\r\n{"old":true}')


@contextmanager
def deaf_port(host: str = "127.0.0.1", port: int = 0) -> Iterator[int]:
    """Yield a port where connecting times out: Linux drops SYNs while the accept queue is full."""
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


def skip_if_unavailable(behavior: Behaviour) -> None:
    """Skip the test if it needs a TCP reset, and the platform (Wine) cannot send a clean one."""
    from tests.support.systems import skip_without_resets

    if behavior is resets:
        skip_without_resets()
