"""Faulty servers on loopback, with one daemon thread per connection.

``with Server(drips) as server:`` listens on ``server.port`` until the block ends, then closes every
connection and joins its threads. A behavior is a function ``behave(visit)``; it ends when it
returns or when the connection does.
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

ACCEPTED_AT_MOST = 2000  # connections in one test
PACE_S = 0.002  # between single bytes
JOIN_S = 45.0
LINGER = "hh" if sys.platform == "win32" else "ii"  # two shorts on Windows, two ints elsewhere


class Visit:
    """One accepted connection, as passed to a behavior."""

    def __init__(self, sock: socket.socket, server: Server, number: int) -> None:
        self.sock = sock
        self.server = server
        self.number = number  # from 0, in the order of arrival

    def read_request(self) -> bytes:
        """Return the next complete request, or nothing if the peer has closed."""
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
        """Send all bytes."""
        self.sock.sendall(data)

    def pause(self) -> bool:
        """Wait a moment; the end of the test interrupts the wait.

        Returns whether the server goes on.
        """
        return not self.server.is_over.wait(PACE_S)

    def wait_end(self) -> None:
        """Wait until the peer closes, and record that it did."""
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
    """A listening socket that handles all its connections with one behavior.

    ``requests`` has the requests read, ``visits`` the connections; ``was_asked`` is set by the
    first request, ``saw_end`` when a peer closed.
    """

    def __init__(self, behave: Behaviour, *, host: str = "127.0.0.1", port: int = 0) -> None:
        self._behave = behave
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
        self._threads = [threading.Thread(target=self._accept, name="hostile-accept", daemon=True)]

    def __enter__(self) -> Self:
        self._threads[0].start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.is_over.set()
        with suppress(OSError):  # a connection wakes accept() on every system
            socket.create_connection((self.host, self.port), timeout=JOIN_S).close()
        self._threads[0].join(JOIN_S)
        self._listener.close()
        for visit in self.visits:
            with suppress(OSError):
                visit.sock.shutdown(socket.SHUT_RDWR)
            if sys.platform == "win32":  # only this ends a recv() there
                visit.sock.close()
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
            visit = Visit(sock, self, number)
            self.visits.append(visit)
            thread = threading.Thread(
                target=self._serve, args=(visit,), name=f"hostile-{number}", daemon=True
            )
            self._threads.append(thread)
            thread.start()

    def _serve(self, visit: Visit) -> None:
        with visit.sock, suppress(OSError):  # the peer may close at any time
            self._behave(visit)


# --------------------------------------------------------------------------------------- behaviors

GOOD = reply(b"200 OK", '{"good":true}')


def answers(visit: Visit) -> None:
    """Correct behavior: one reply per request on a keep-alive connection."""
    while visit.read_request():
        visit.send(GOOD)


def answers_once(visit: Visit) -> None:
    """Reply with keep-alive, then close the connection."""
    if visit.read_request():
        visit.send(GOOD)


def says_close(visit: Visit) -> None:
    """Reply with ``Connection: close``."""
    if visit.read_request():
        visit.send(GOOD.replace(b"\r\n", b"\r\nConnection: close\r\n", 1))
        visit.wait_end()


def is_silent(visit: Visit) -> None:
    """Read the request and do not reply."""
    visit.read_request()
    visit.wait_end()


def hangs_up(visit: Visit) -> None:
    """Read the request and close."""
    visit.read_request()


def cuts_short(visit: Visit) -> None:
    """Close in the middle of the body."""
    if visit.read_request():
        visit.send(GOOD[:-4])


def cuts_the_head_short(visit: Visit) -> None:
    """Close in the middle of the headers."""
    if visit.read_request():
        visit.send(GOOD[:24])


def resets(visit: Visit) -> None:
    """Read the request and reset the connection."""
    visit.read_request()
    visit.reset()


def drips(visit: Visit) -> None:
    """Send the body one byte at a time; it would take a year."""
    if visit.read_request():
        visit.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n")
        while visit.pause():
            visit.send(b"x")


def drips_its_head(visit: Visit) -> None:
    """Send an endless header one byte at a time."""
    if visit.read_request():
        visit.send(b"HTTP/1.1 200 OK\r\nX-Drip: ")
        while visit.pause():
            visit.send(b"x")


def speaks_ssh(visit: Visit) -> None:
    """Send an SSH banner without waiting for a request."""
    visit.send(b"SSH-2.0-OpenSSH_9.6\r\n")
    visit.wait_end()


def speaks_tls(visit: Visit) -> None:
    """Send the fatal alert with which a TLS server replies to plain HTTP."""
    if visit.read_request():
        visit.send(b"\x15\x03\x03\x00\x02\x02\x28")
        visit.wait_end()


def is_a_web_page(visit: Visit) -> None:
    """Send HTML with status 200, like the page of a proxy or a login portal."""
    while visit.read_request():
        visit.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/html; charset=utf-8\r\nContent-Length:"
            b" 19\r\n\r\n<html>Hello!</html>"
        )


def redirects(visit: Visit) -> None:
    """Redirect the client to another address."""
    while visit.read_request():
        visit.send(
            b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n"
        )


def announces_too_much(visit: Visit) -> None:
    """Announce a body of 5 MB by Content-Length."""
    if visit.read_request():
        visit.send(b"HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\n")
        visit.wait_end()


def never_stops(visit: Visit) -> None:
    """Send an endless chunked body."""
    if visit.read_request():
        visit.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while not visit.server.is_over.is_set():
            visit.send(b"8000\r\n" + b"x" * 0x8000 + b"\r\n")


def never_stops_its_head(visit: Visit) -> None:
    """Send endless headers."""
    if visit.read_request():
        visit.send(b"HTTP/1.1 200 OK\r\n")
        while not visit.server.is_over.is_set():
            visit.send(b"X-More: and more\r\n" * 100)


def says_continue_for_ever(visit: Visit) -> None:
    """Send interim responses without a final one."""
    if visit.read_request():
        while visit.pause():
            visit.send(b"HTTP/1.1 100 Continue\r\n\r\n")


def answers_twice(visit: Visit) -> None:
    """Send two replies to one request; the second is not the reply to the next request."""
    while visit.read_request():
        visit.send(GOOD + reply(b"200 OK", '{"good":false}'))


def answers_in_chunks(visit: Visit) -> None:
    """Send a chunked reply, like a streaming server."""
    while visit.read_request():
        visit.send(
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding:"
            b' chunked\r\n\r\n3\r\n{"a\r\n4\r\n":1}\r\n0\r\n\r\n'
        )


def answers_until_the_end(visit: Visit) -> None:
    """Reply in HTTP/1.0, where closing the connection ends the body."""
    if visit.read_request():
        visit.send(b'HTTP/1.0 200 OK\r\n\r\n{"old":true}')


@contextmanager
def deaf_port(host: str = "127.0.0.1", port: int = 0) -> Iterator[int]:
    """Open a port whose accept queue is full, so that Linux drops each further SYN."""
    with socket.create_server((host, port), backlog=0) as listener:
        name = listener.getsockname()
        waiting = []
        for _ in range(3):  # Linux accepts one connection more than the backlog
            sock = socket.socket()
            sock.setblocking(False)
            sock.connect_ex(name)
            waiting.append(sock)
        try:
            yield name[1]
        finally:
            for sock in waiting:
                sock.close()


def skip_if_unavailable(behave: Behaviour) -> None:
    """Skip a test that must tell this behavior from others, where the system cannot."""
    from tests.support.systems import skip_without_resets

    if behave is resets:
        skip_without_resets()
