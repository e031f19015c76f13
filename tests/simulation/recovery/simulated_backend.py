"""A backend with real servers and the real transport, but no threads, network or real time.

The connection pool, resolver, HTTP and TLS handshakes are production code. Each connection is a
`SimulatedStream`, which passes requests to whatever listens at its address.
"""

import errno
import json
import socket
import ssl
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import lru_cache
from random import Random
from urllib.parse import urlsplit

import httpcore

from palclient.transport import is_urgent
from palserver.model.requests import Usage
from palserver.web.protocol import encode_outcome
from palserver.wire import codec
from tests.simulation.recovery import internals
from tests.simulation.recovery.application import InvariantViolation
from tests.simulation.recovery.changing_site import (
    SERVICE_RESPONSES,
    ServerMachine,
    format_response,
    get_server_context,
)
from tests.support.simulated.clients import (
    LATENCY_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.server import SimulatedServer


class NoResponse(BaseException):
    """Leaves a request without a response, so that it times out."""


class SimulatedServerBackend(ClientSimulation):
    """Runs the servers and network of a deployment in this thread, on a virtual clock."""

    port = 27000
    step_timeout_s = 2.0
    timeout_s = 3.0
    waits_for_trials = True

    def __init__(self, directory, patch, seed):
        """Set up one client computer and no servers. Even seeds use a long TTL, odd ones short."""
        self._close_clients = internals.isolate_clients(patch)
        super().__init__(directory / "office", patch, Random(seed), {"seats": 1})
        self.ttl_s = (60.0, 20.0)[seed % 2]
        self.current_process = SimulatedProcess(SimulatedComputer("pc", directory / "pc"))
        # Discard the simulation's default server, because the site starts its own.
        self.servers.pop().__exit__()
        self._foreground_flow = None
        self._is_in_background = False
        self.site = None
        self.streams = []
        self._servers_by_machine = {}
        # The user names of clients that must keep using TLS, and the violations found in requests.
        self.tls_users = set()
        self.violations = []

    def _replace_transport(self, patch):
        """Keep the real transport, but simulate its worker threads and TCP connections."""

        def queue_request(exchange, fetch):
            """Schedule a request for delivery, as urgent if a background flow sent it."""
            context = copy_context()
            context.run(is_urgent.set, self._is_in_background)
            self.requests_in_flight.append((self.now + LATENCY_S, exchange, fetch, context))

        async def run_flow_inline(flow, transport, *_):
            return self.run_flow(flow, transport)

        internals.replace_threads(
            patch, now=lambda: self.now, submit=queue_request, run_on_loop=run_flow_inline
        )
        patch(httpcore.SyncBackend, "connect_tcp", lambda _, host, *__: SimulatedStream(self, host))

    def run_flow(self, flow, *rest):
        """Run a blocking call, and record its flow to tell it from background flows."""
        self._foreground_flow = flow
        return super().run_flow(flow, *rest)

    def _step_task(self, task, error=None):
        self._is_in_background = task.driver._flow is not self._foreground_flow
        super()._step_task(task, error)

    def _deliver_request(self, exchange, fetch, context):
        """Run a queued request, and complete its exchange unless it is to time out."""
        if not exchange.is_cancelled and not isinstance(result := context.run(fetch), NoResponse):
            exchange.finish(result)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._close_clients()
        self.servers = list(self._servers_by_machine.values())
        super().__exit__()
        for stream in self.streams:
            stream.hang_up()
            stream.close()

    @staticmethod
    def adapt_history(steps):
        """Return the history unchanged, because timeouts cost no real time here."""
        return steps

    def attach(self, site):
        """Serve this `ReconfigurableDeployment`."""
        self.site = site

    def scale_duration(self, seconds):
        """Return a step's duration unchanged."""
        return seconds

    def skip_to(self, until):
        """Advance the virtual clock to ``until``, unless that has passed."""
        self.advance(max(0.0, until - self.now))

    def suspend_clients(self, seconds):
        """Suspend the application. After a minute, a router silently drops its connections."""
        super().suspend_clients(seconds)
        for stream in self.streams:
            stream.is_blackholed |= seconds > 60

    def result_of(self, result):
        """Return the result of a call, which may have to be awaited."""
        if not hasattr(result, "__await__"):
            return result
        awaitable = result.__await__()
        try:
            for _ in range(10):
                awaitable.send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError("the call waits for an event loop")

    def start(self, machine):
        """Start a server."""
        if machine not in self._servers_by_machine:
            # This directory is a placeholder. The machine's own paths are set below.
            self._servers_by_machine[machine] = SimulatedServer(
                machine.directory / "unused", ttl_s=self.ttl_s
            )
        server = self._servers_by_machine[machine]
        directory = machine.directory
        (directory / "state").mkdir(exist_ok=True)
        server.true_time_s = self.wall_s
        server.vendor = machine.vendor
        server.settings = replace(
            server.settings,
            license=directory / "license.dat",
            state_dir=directory / "state",
            server_key=directory / "server.pem",
            access_keys=machine.access_key and directory / "keys",
        )
        self.servers.append(server.start())

    def stop(self, machine):
        """Stop a server."""
        server = self._servers_by_machine[machine]
        self.servers.remove(server)
        server.stop()

    def listen(self, address):
        """Do nothing, because each stream looks up the listener at its address."""

    def stop_listening(self, address):
        """Close the connections to an address, and the tunnels that lead there."""
        for stream in self.streams:
            if address in stream.addresses:
                stream.hang_up()

    def read_usage(self, machine):
        """Return the usage report of a server."""
        self.sync_server_clocks()
        self._servers_by_machine[machine].request(Usage())
        server = self._servers_by_machine[machine]
        return server.last_response | server.node.common_response_fields()

    def handle_request(self, machine, method, path, headers, body):
        """Have a server handle a request, and return the bytes of its signed HTTP response."""
        server = self._servers_by_machine[machine]
        server.advance(self.wall_s - server.true_time_s)
        node = server.node
        call = codec.decode_request(method=method, path=path, headers=headers, body=body)

        async def build_reply():
            reply = encode_outcome(
                node, node.reject_if_unauthorized(call, headers) or await node.handle_call(call)
            )
            return node.guard.signer.sign((method, path, body), headers, reply)

        reply = server.run(build_reply())
        fields = [(name.decode(), value.decode()) for name, value in reply.headers]
        lines = [f"{name}: {value}" for name, value in fields if name.lower() != "content-length"]
        return format_response(reply.status, "", reply.body, lines)


class _PeerSocket(socket.socket):
    """One end of a socket pair. It carries no data, but lets the pool detect a disconnect."""

    peer = None

    def getpeername(self):
        return self.peer


@lru_cache(maxsize=16)  # caches only successes; a failure raises each time
def _handshake(client_context, hostname, authority):
    """Run a TLS handshake in memory, and raise if the client rejects it.

    ``authority`` names the CA of the server's certificate. None means a plain HTTP server.
    """
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname=hostname)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    if authority is None:
        to_client.write(format_response(400, "text/plain", b""))
    else:
        server = get_server_context(authority).wrap_bio(to_server, to_client, server_side=True)
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
    client.do_handshake()


class SimulatedStream(httpcore.NetworkStream):
    """An in-memory connection. ``addresses`` holds its peer, then any tunnel's target."""

    def __init__(self, backend, address):
        self._backend = backend
        self._site = backend.site
        if self._site.current_network_fault() == "offline":
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        if address not in self._site.listeners:
            raise OSError(errno.ECONNREFUSED, "Connection refused")
        client_end, self._server_end = socket.socketpair()
        self._socket = _PeerSocket(fileno=client_end.detach())
        self._socket.peer = (address, backend.port)
        self.addresses = [address]
        self.is_blackholed = False
        self._has_tls = False
        self._response = b""
        backend.streams.append(self)

    def hang_up(self):
        """Close the peer's end."""
        self._server_end.close()

    def close(self):
        """Close the client's end."""
        self._socket.close()

    def get_extra_info(self, info):
        """See ``httpcore.NetworkStream``."""
        return self._socket if info == "socket" else None

    def start_tls(self, ssl_context, server_hostname=None, timeout=None):  # noqa: ARG002
        """Run a TLS handshake in memory. Later requests are not actually encrypted."""
        listener = self._site.listeners[self.addresses[-1]]
        if listener == "silent" or self._site.current_network_fault():
            raise NoResponse
        authority = (
            listener.authority if isinstance(listener, ServerMachine) else self._site.authority
        )
        _handshake(ssl_context, server_hostname, authority)
        self._has_tls = True
        return self

    def write(self, buffer, timeout=None):  # noqa: ARG002
        """Serve a complete request and buffer the response, unless a network fault drops either."""
        network_fault = self._site.current_network_fault()
        if self.is_blackholed or network_fault == "offline":
            raise NoResponse
        self._response = self._serve(buffer) if self._server_end.fileno() >= 0 else b""
        if self._response is None or network_fault:
            raise NoResponse

    def read(self, max_bytes, timeout=None):  # noqa: ARG002
        """Return the next bytes of the response."""
        data = self._response[:max_bytes]
        self._response = self._response[max_bytes:]
        return data

    def _serve(self, request):
        """Return the response of the proxy, server or unrelated service at the other end.

        None means that it never responds, and empty bytes that it closes the connection.
        """
        head, _, body = request.partition(b"\r\n\r\n")
        request_line, *lines = head.split(b"\r\n")
        method, target, _ = request_line.decode().split()
        fields = (line.partition(b": ") for line in lines)
        headers = [(name.lower(), value) for name, _, value in fields]
        host = dict(headers)[b"host"].decode().partition(":")[0]
        self._check_request_security(host, dict(headers), body)
        listener = self._site.listeners[self.addresses[-1]]
        if listener == "proxy":
            address = self._site.dns.get(host)
            if (listener := self._site.listeners.get(address)) is None:
                return format_response(502, "text/html", b"<html>No such server</html>")
            if method == "CONNECT":
                self.addresses.append(address)
                return b"HTTP/1.1 200 OK\r\n\r\n"
            target = urlsplit(target)._replace(scheme="", netloc="").geturl()
        if not isinstance(listener, ServerMachine):
            return (
                format_response(*SERVICE_RESPONSES[listener])
                if listener in SERVICE_RESPONSES
                else None
            )
        if listener.authority and not self._has_tls:
            return b""
        return self._backend.handle_request(listener, method, target, headers, body)

    def _check_request_security(self, host, headers, body):
        """Record a violation if a request leaks an access key, or has dropped TLS."""
        key = headers.get(b"authorization", b"").decode()
        if key and (key, host) not in self._site.key_hosts:
            self._backend.violations.append(
                InvariantViolation("access key", f"{key} was sent to {host}")
            )
        user = json.loads(body or "{}").get("holder", {}).get("user", "")
        if user in self._backend.tls_users and not self._has_tls:
            self._backend.violations.append(
                InvariantViolation("TLS", f"{user} stopped using TLS without a refresh")
            )
