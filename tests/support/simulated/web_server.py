"""The real `WebServer` in front of a stub node, on a virtual clock.

Clients use Unix socket pairs, which deliver data immediately, so no test waits in real time.
"""

import asyncio
import json
import re
import selectors
import socket
import ssl
from collections import deque
from contextlib import ExitStack, suppress
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

from palserver.config.settings import Settings
from palserver.model.problems import ApiResponse
from palserver.node.adaptive_ttl import AdaptiveLeaseTtl
from palserver.node.plaintext_clients import PlaintextClientTracker
from palserver.store.base import ClusterView
from palserver.web.listener import WebServer
from palserver.wire.guard import RequestAuthorizer
from tests.support.processes.servers import ServerResponse
from tests.support.transport.tls import CA, trusted_server_context

CLIENT_ADDRESS = "192.0.2.7"
LEASE_ID = "5f0c3a52-5b1e-4f8e-9a35-1f2f7f6e0001"
MAX_LOOP_ITERATIONS = 20_000


def encode_request(method, path, body=None, **headers):
    """Encode an HTTP request with a JSON body. Underscores in header names stand for hyphens."""
    content = "" if body is None else json.dumps(body)
    headers = {"host": "localhost", "content_length": len(content)} | headers
    lines = [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    return "\r\n".join([f"{method} {path} HTTP/1.1", *lines, "", content]).encode()


def encode_renewal(**headers):
    """Encode a request to renew `LEASE_ID`."""
    return encode_request("POST", "/v1/renewals", {"ids": [LEASE_ID]}, **headers)


STATUS_REQUEST = encode_request("GET", "/v1/status")


class SteppedLoop(asyncio.SelectorEventLoop):
    """Like `VirtualTimeLoop`, but with sockets. Adding to `now` imitates blocking work."""

    def __init__(self):
        self.now = 1000.0
        self.iterations = 0
        selector = selectors.DefaultSelector()
        self._poll = selector.select
        selector.select = self._poll_or_skip_time
        super().__init__(selector)
        self._clock_resolution = 1e-9  # On Windows, timers would fire up to 16 ms early.

    def time(self):
        """Return the virtual time."""
        return self.now

    def advance(self, seconds=1e-6):
        """Run for this much virtual time. By default, only finish the work that is ready."""
        self.run_until_complete(asyncio.sleep(seconds))

    def _poll_or_skip_time(self, timeout):
        self.iterations += 1
        assert self.iterations < MAX_LOOP_ITERATIONS, "The event loop is spinning."
        events = self._poll(0)
        if not events:
            assert timeout is not None, "The event loop would wait forever."
            self.now += timeout
        return events


class StubNode:
    """A master that responds to every request with status 200.

    Attributes:
        calls: The requests that it was given.
        futures: Their responses. While ``is_stalled``, they wait for `respond`.
        long_polls: The undecoded form of each request that may wait for a master.
        held_ids: The checkouts that hold seats.
    """

    store_cpu_cost_s = 0.0

    def __init__(self, tls, **settings):
        self.calls = []
        self.futures = []
        self.long_polls = []
        self.held_ids = set()
        self.is_stalled = False
        self.response = ApiResponse(status=200, body={})
        self.master = SimpleNamespace(
            is_held=self.held_ids.__contains__,
            table=SimpleNamespace(count_checkouts=self.held_ids.__len__),
        )
        self.settings = Settings(license=Path("license.dat"), state_dir=Path("state"), **settings)
        self.files = SimpleNamespace(tls=tls)
        self.config = SimpleNamespace(ttl_s=20.0)
        self.store = SimpleNamespace(view=lambda: ClusterView(cluster="c", term=1, master=None))
        self.guard = RequestAuthorizer()
        self.adaptive_ttl = AdaptiveLeaseTtl(fixed=False)
        self.plaintext_clients = PlaintextClientTracker()
        self.record_arrival = Mock()
        self.record_contact = Mock()
        self.health = lambda: "master"
        self.is_store_lagging = lambda: False
        self.is_awaiting_contact = lambda: False
        self.wait_for_lease_renewal = lambda: asyncio.sleep(0)
        self.reject_if_unauthorized = lambda *_: None
        self.offer_relay = lambda response, *_: response
        self.common_response_fields = lambda: {"term": 1}

    def handle_call(self, call):
        """See `LicenseServerNode`."""
        self.calls.append(call)
        self.futures.append(asyncio.get_running_loop().create_future())
        if not self.is_stalled:
            self.respond()
        return self.futures[-1]

    def handle_long_poll(self, call, raw):
        """See `LicenseServerNode`."""
        self.long_polls.append(raw)
        return self.handle_call(call)

    def respond(self):
        """Respond to all pending requests."""
        for future in self.futures:
            if not future.done():
                future.set_result(self.response)


class StubListener(socket.socket):
    """A listening socket whose clients can have any address."""

    def __init__(self):
        reader, self._writer = socket.socketpair()
        super().__init__(fileno=reader.detach())
        self.backlog = deque()

    def enqueue(self, result):
        """Make a future `accept` return this result, or raise it if it is an error."""
        self.backlog.append(result)
        self._writer.send(b".")

    def accept(self):
        """See `socket.socket`."""
        assert not self.getblocking()
        self.recv(1)
        result = self.backlog.popleft()
        if isinstance(result, OSError):
            raise result
        return result

    def close(self):
        """See `socket.socket`."""
        self._writer.close()
        super().close()


@cache
def _make_tls_contexts():
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    CA.configure_trust(client)
    return SimpleNamespace(server=trusted_server_context(), client=client)


class RawHttpClient:
    """One connection. Each method lets the server finish its work before it returns."""

    def __init__(self, loop, sock):
        self._loop = loop
        self._sock = sock
        self._received = b""
        sock.setblocking(False)

    def send(self, data):
        """Send bytes without reading the response."""
        self._sock.sendall(data)
        self._loop.advance()
        return self

    def request(self, data=STATUS_REQUEST):
        """Send bytes, and return the next response, or None if there is none yet."""
        return self.send(data).read_response()

    def read_response(self):
        """Return the next response, or None if there is none yet."""
        self._read_available()
        if not self._received:
            return None
        head, _, rest = self._received.partition(b"\r\n\r\n")
        headers = dict(re.findall(r"\n(.*?): ([^\r]*)", head.decode()))
        length = int(headers.get("content-length", 0))
        self._received = rest[length:]
        return ServerResponse(int(head.split()[1]), headers, json.loads(rest[:length] or "{}"))

    def try_handshake(self):
        """Start or continue a TLS handshake, and return whether it is complete."""
        if not isinstance(self._sock, ssl.SSLSocket):
            self._sock = _make_tls_contexts().client.wrap_socket(
                self._sock, server_hostname="localhost", do_handshake_on_connect=False
            )
        for _ in range(2):
            with suppress(ssl.SSLWantReadError):
                self._sock.do_handshake()
            self._loop.advance(0.01)  # The server polls for the first byte.
        return self._sock.version() is not None

    @property
    def is_closed(self):
        """Whether the server has closed the connection."""
        return not self._read_available()

    def close(self):
        """Disconnect."""
        self._sock.close()
        self._loop.advance()

    def _read_available(self):
        """Buffer what the server has sent, and return whether the connection is still open."""
        self._loop.advance()
        try:
            while data := self._sock.recv(65_536):
                self._received += data
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except ConnectionError:
            pass
        return False


class SimulatedWebServer:
    """A running `WebServer`. ``settings`` are fields of `Settings`."""

    def __init__(self, loop, *, max_sockets=100, has_tls=False, **settings):
        self._loop = loop
        self._sockets = ExitStack()
        self.node = StubNode(_make_tls_contexts().server if has_tls else None, **settings)
        self.listener = StubListener()

        async def create_server():
            return WebServer(self.node, max_sockets, run_command=None)

        self.server = loop.run_until_complete(create_server())
        self._serve_task = loop.create_task(self.server.serve([self.listener]))
        loop.advance()

    def enqueue_client(self, address=CLIENT_ADDRESS):
        """Add a connection to the listen backlog, without running the server."""
        server_end, client_end = socket.socketpair()
        # The default buffers on macOS are too small for a large request.
        client_end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 200_000)
        server_end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 200_000)
        client = RawHttpClient(self._loop, client_end)
        self._sockets.enter_context(server_end)
        self._sockets.callback(client.close)
        self.listener.enqueue((server_end, (address, 50_000)))
        return client

    def connect(self, address=CLIENT_ADDRESS):
        """Open a connection, and give the server the chance to accept it."""
        client = self.enqueue_client(address)
        self._loop.advance()
        return client

    def close(self):
        """Stop the server and its clients, and raise any error from the server's periodic work."""
        with self._sockets, suppress(asyncio.CancelledError):
            self._serve_task.cancel()
            self._loop.run_until_complete(self.server.close())
            self.node.respond()
            self._serve_task.result()
