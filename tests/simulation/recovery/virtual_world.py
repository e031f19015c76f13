"""Real servers and the real transport on a virtual clock, without threads and without a network.

The connection pool, the resolver, HTTP and the handshakes of TLS are the code that ships. Each
connection is a `Stream`, which hands a request to whoever listens at its address.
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
from tests.simulation.recovery.changing_site import (
    PAGES,
    Machine,
    format_response,
    get_server_context,
)
from tests.simulation.recovery.program import BrokenPromise
from tests.support.simulated.clients import (
    LATENCY_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.server import SimulatedServer


class Silence(BaseException):
    """No answer comes, so the call ends at its deadline."""


class VirtualWorld(ClientSimulation):
    """See `ChangingSite` and `Program` for what they ask of a world."""

    port, step_timeout_s, timeout_s, waits_for_trials = 27000, 2.0, 3.0, True

    def __init__(self, folder, patch, seed):
        self._close_clients = internals.isolate_clients(patch)
        super().__init__(folder / "office", patch, Random(seed), {"seats": 1})
        self.ttl_s = (60.0, 20.0)[seed % 2]
        self.current_process = SimulatedProcess(SimulatedComputer("pc", folder / "pc"))
        # The servers of the history replace the one that each office has.
        self.servers.pop().__exit__()
        self._callers_flow, self._is_in_background = None, False
        self.changing, self.streams, self._sites = None, [], {}
        # The users of the clients that must keep TLS, and the requests that broke a rule.
        self.tls_users, self.faults = set(), []

    def _replace_transport(self, patch):
        def submit(exchange, fetch):
            context = copy_context()
            context.run(is_urgent.set, self._is_in_background)
            self.requests_in_flight.append((self.now + LATENCY_S, exchange, fetch, context))

        async def call(flow, transport, *_):
            return self.run_flow(flow, transport)

        internals.replace_threads(patch, now=lambda: self.now, submit=submit, run_on_loop=call)
        patch(httpcore.SyncBackend, "connect_tcp", lambda _, host, *__: Stream(self, host))

    def run_flow(self, flow, *rest):
        """Run a blocking call, and record its flow to tell it from background flows."""
        self._callers_flow = flow
        return super().run_flow(flow, *rest)

    def _step_task(self, task, error=None):
        self._is_in_background = task.driver._flow is not self._callers_flow
        super()._step_task(task, error)

    def _deliver_request(self, exchange, fetch, context):
        if not exchange.is_cancelled and not isinstance(end := context.run(fetch), Silence):
            exchange.finish(end)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._close_clients()
        self.servers = list(self._sites.values())
        super().__exit__()
        for stream in self.streams:
            stream.hang_up()
            stream.close()

    @staticmethod
    def adapt(steps):
        """Return a history as it is."""
        return steps

    def attach(self, site):
        """Serve this `ChangingSite`."""
        self.changing = site

    def scale(self, seconds):
        """Return how long a duration of a history lasts here."""
        return seconds

    def settle(self, until):
        """Let the program run until a time."""
        self.advance(max(0.0, until - self.now))

    def suspend_clients(self, seconds):
        """Let time pass without the program. A router forgets its connections meanwhile."""
        super().suspend_clients(seconds)
        for stream in self.streams:
            stream.is_forgotten |= seconds > 60

    def finish(self, result):
        """Return the result of a call, which may have to be awaited."""
        if not hasattr(result, "__await__"):
            return result
        waiting = result.__await__()
        try:
            for _ in range(10):
                waiting.send(None)
        except StopIteration as end:
            return end.value
        raise AssertionError("the call waits for an event loop")

    def start(self, machine):
        """Start a server."""
        if machine not in self._sites:
            self._sites[machine] = SimulatedServer(machine.folder / "unused", ttl_s=self.ttl_s)
        site, folder = self._sites[machine], machine.folder
        (folder / "state").mkdir(exist_ok=True)
        site.true_time_s, site.vendor = self.wall_s, machine.vendor
        site.settings = replace(
            site.settings,
            license=folder / "license.dat",
            state_dir=folder / "state",
            server_key=folder / "server.pem",
            access_keys=machine.access_key and folder / "keys",
        )
        self.servers.append(site.start())

    def stop(self, machine):
        """Stop a server."""
        site = self._sites[machine]
        self.servers.remove(site)
        site.stop()

    def listen(self, address):
        """Do nothing: a `Stream` looks for the occupant of its address."""

    def shut(self, address):
        """Close the connections to an address, and the tunnels that lead there."""
        for stream in self.streams:
            if address in stream.addresses:
                stream.hang_up()

    def read_usage(self, machine):
        """Return the usage report of a server."""
        self.sync_server_clocks()
        self._sites[machine].request(Usage())
        site = self._sites[machine]
        return site.last_response | site.node.common_response_fields()

    def answer(self, machine, method, path, headers, body):
        """Return the answer of a server to a request."""
        site = self._sites[machine]
        site.advance(self.wall_s - site.true_time_s)
        node = site.node
        call = codec.decode_request(method=method, path=path, headers=headers, body=body)

        async def answer():
            reply = encode_outcome(
                node, node.reject_if_unauthorized(call, headers) or await node.handle_call(call)
            )
            return node.guard.signer.sign((method, path, body), headers, reply)

        reply = site.run(answer())
        fields = [(name.decode(), value.decode()) for name, value in reply.headers]
        lines = [f"{name}: {value}" for name, value in fields if name.lower() != "content-length"]
        return format_response(reply.status, "", reply.body, lines)


class _Socket(socket.socket):
    """One end of a pair. It carries no bytes, and tells the pool when the peer has hung up."""

    peer = None

    def getpeername(self):
        return self.peer


@lru_cache(maxsize=16)
def _handshake(client_context, hostname, authority):
    """Run a TLS handshake in memory. Only a success is cached; a failure raises each time."""
    inward, outward = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(inward, outward, server_hostname=hostname)
    with suppress(ssl.SSLWantReadError):
        client.do_handshake()
    if authority is None:
        inward.write(format_response(400, "text/plain", b""))
    else:
        server = get_server_context(authority).wrap_bio(outward, inward, server_side=True)
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
    client.do_handshake()


class Stream(httpcore.NetworkStream):
    """A connection. ``addresses`` has its peer, and then the end of its tunnel if it has one."""

    def __init__(self, world, address):
        self._world, self._site = world, world.changing
        if self._site.get_trouble() == "away":
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        if address not in self._site.occupants:
            raise OSError(errno.ECONNREFUSED, "Connection refused")
        near, self._far = socket.socketpair()
        self._socket = _Socket(fileno=near.detach())
        self._socket.peer = (address, world.port)
        self.addresses, self.is_forgotten = [address], False
        self._has_tls, self._answer = False, b""
        world.streams.append(self)

    def hang_up(self):
        """Close the peer's end."""
        self._far.close()

    def close(self):
        """Close the program's end."""
        self._socket.close()

    def get_extra_info(self, info):
        """See ``httpcore.NetworkStream``."""
        return self._socket if info == "socket" else None

    def start_tls(self, ssl_context, server_hostname=None, timeout=None):  # noqa: ARG002
        """Shake hands in memory. The requests then pass in the clear."""
        occupant = self._site.occupants[self.addresses[-1]]
        if occupant == "silent" or self._site.get_trouble():
            raise Silence
        authority = occupant.authority if isinstance(occupant, Machine) else self._site.authority
        _handshake(ssl_context, server_hostname, authority)
        self._has_tls = True
        return self

    def write(self, buffer, timeout=None):  # noqa: ARG002
        """Take a whole request."""
        trouble = self._site.get_trouble()
        if self.is_forgotten or trouble == "away":
            raise Silence
        self._answer = self._serve(buffer) if self._far.fileno() >= 0 else b""
        if self._answer is None or trouble:
            raise Silence

    def read(self, max_bytes, timeout=None):  # noqa: ARG002
        """Return the next bytes of the answer."""
        data, self._answer = self._answer[:max_bytes], self._answer[max_bytes:]
        return data

    def _serve(self, request):
        head, _, body = request.partition(b"\r\n\r\n")
        first, *lines = head.split(b"\r\n")
        method, target, _ = first.decode().split()
        fields = (line.partition(b": ") for line in lines)
        headers = [(name.lower(), value) for name, _, value in fields]
        host = dict(headers)[b"host"].decode().partition(":")[0]
        self._check_secrets(host, dict(headers), body)
        occupant = self._site.occupants[self.addresses[-1]]
        if occupant == "proxy":
            address = self._site.names.get(host)
            if (occupant := self._site.occupants.get(address)) is None:
                return format_response(502, "text/html", b"<html>No such server</html>")
            if method == "CONNECT":
                self.addresses.append(address)
                return b"HTTP/1.1 200 OK\r\n\r\n"
            target = urlsplit(target)._replace(scheme="", netloc="").geturl()
        if not isinstance(occupant, Machine):
            return format_response(*PAGES[occupant]) if occupant in PAGES else None
        if occupant.authority and not self._has_tls:
            return b""
        return self._world.answer(occupant, method, target, headers, body)

    def _check_secrets(self, host, headers, body):
        key = headers.get(b"authorization", b"").decode()
        if key and (key, host) not in self._site.key_hosts:
            self._world.faults.append(BrokenPromise("access key", f"{key} was sent to {host}"))
        user = json.loads(body or "{}").get("holder", {}).get("user", "")
        if user in self._world.tls_users and not self._has_tls:
            self._world.faults.append(BrokenPromise("TLS", f"{user} has left TLS by itself"))
