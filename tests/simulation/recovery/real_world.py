"""Processes of ``palserver``, real sockets, threads and TLS, on the real clock. Needs Linux.

Each address of the site is one of loopback, where a thread of this process listens. For a server
it passes the bytes on to the process, so TLS ends there. The program cannot be put to sleep here:
its network is away instead.
"""

import asyncio
import os
import select
import socket
import ssl
import time
from contextlib import ExitStack, suppress
from functools import partial
from unittest import mock

import httpx

from tests.simulation.recovery import internals
from tests.simulation.recovery.changing_site import (
    PAGES,
    Machine,
    format_response,
    get_authority,
    get_server_context,
)
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.processes.servers import ServerProcess
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import complete_request_length

TLS_HANDSHAKE = b"\x16"
# Bounds the loops that serve a connection.
TURNS = 100_000


class RealWorld:
    """See `ChangingSite` and `Program` for what they ask of a world."""

    ttl_s, step_timeout_s, timeout_s, waits_for_trials = 4.0, 1.0, 10.0, False

    def __init__(self, folder, patch, _seed):
        self._stack = stack = ExitStack()
        stack.enter_context(mock.patch.dict(os.environ, XDG_STATE_HOME=str(folder / "pc")))
        stack.callback(internals.isolate_clients(patch))
        self._loop = stack.enter_context(asyncio.Runner())
        self.port = stack.enter_context(faulty_servers.closed_port())
        # Only the virtual world looks into the requests.
        self.tls_users, self.faults = set(), []
        self._site, self._servers, self._listeners = None, {}, {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._stack:
            for address in tuple(self._listeners):
                self.shut(address)

    @staticmethod
    def adapt(steps):
        """Return a history that begins with TLS, and ends with a site that works.

        Only then is there much to compare, and no call has to wait for its timeout.
        """
        *changes, last = steps
        server = next(step[2] for step in reversed(changes) if step[0] == "redirect")
        secure = [("certify", each, "a", True) for each in (0, 1, 2)]
        return [*secure, *changes, ("mend", server), last]

    @property
    def now(self):
        """The seconds of a monotonic clock."""
        return time.monotonic()

    @property
    def wall_s(self):
        """The seconds since 1970."""
        return time.time()

    def attach(self, site):
        """Serve this `ChangingSite`."""
        self._site = site

    def scale(self, seconds):
        """Return how long a duration of a history lasts here, where a ttl is shorter."""
        return min(seconds / 10, self.ttl_s + 1)

    def advance(self, seconds):
        """Let the program run."""
        time.sleep(seconds)

    def settle(self, until):
        """Do not wait: a check is repeated until that time instead."""

    def suspend_clients(self, seconds):
        """Let the network be away."""
        self._site.disturb("away", seconds)
        self._site.wait(seconds)

    def finish(self, result):
        """Return the result of a call, which may have to be awaited."""

        async def wait_for_it():
            return await result

        return self._loop.run(wait_for_it()) if hasattr(result, "__await__") else result

    def start(self, machine):
        """Start the process of a server."""
        folder = machine.folder
        if machine not in self._servers:
            self._servers[machine] = self._stack.enter_context(ServerProcess(folder / "process"))
        server = self._servers[machine]
        server.license_file, server.state_dir = folder / "license.dat", folder / "state"
        flags = ["--listen", f"{server.host}:{server.port}", "--ttl", self.ttl_s]
        if machine.access_key:
            flags += ["--access-keys", folder / "keys"]
        if machine.authority:
            certificate = get_authority(machine.authority)[1].private_key_and_cert_chain_pem
            certificate.write_to_path(folder / "tls.pem")
            flags += ["--tls-cert", folder / "tls.pem"]
        server.start(*flags)

    def stop(self, machine):
        """Kill the process of a server."""
        self._servers[machine].kill()

    def read_usage(self, machine):
        """Return the usage report of a server."""
        server, context = self._servers[machine], ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        get_authority(machine.authority or "a")[0].configure_trust(context)
        scheme = "https" if machine.authority else "http"
        return httpx.get(
            f"{scheme}://{server.host}:{server.port}/v1/usage",
            headers={"Authorization": f"Bearer {machine.access_key or 'none'}"},
            verify=context,
            trust_env=False,
            timeout=WAIT_TIMEOUT_S,
        ).json()

    def listen(self, address):
        """Let the occupant of an address accept connections."""
        occupant = self._site.occupants[address]
        if isinstance(occupant, Machine):
            server = self._servers[occupant]
            behave = partial(self._relay, (server.host, server.port))
        else:
            behave = self._be_proxy if occupant == "proxy" else partial(self._be_stranger, occupant)
        self._listeners[address] = faulty_servers.StubServer(
            behave, host=address, port=self.port
        ).__enter__()

    def shut(self, address):
        """Stop listening at an address, and close its connections."""
        self._listeners.pop(address).__exit__(None, None, None)

    def _relay(self, target, visit, greeting=b""):
        """Pass bytes both ways. Once the network has dropped some, the connection stays silent."""
        with socket.create_connection(target, WAIT_TIMEOUT_S) as far:
            visit.send(greeting)
            for _ in range(TURNS):
                source = select.select([visit.sock, far], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                trouble = self._site.get_trouble()
                if trouble == "away" or (trouble and source is far):
                    visit.wait_for_disconnect()
                    return
                (visit.sock if source is far else far).sendall(data)

    def _be_stranger(self, stranger, visit):
        if stranger not in PAGES:
            visit.wait_for_disconnect()
            return
        with ExitStack() as stack:
            if visit.sock.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                context = get_server_context(self._site.authority)
                secured = context.wrap_socket(visit.sock.dup(), server_side=True)
                visit = faulty_servers.StubConnection(
                    stack.enter_context(secured), visit.server, visit.number
                )
            for _ in range(TURNS):
                if not visit.read_request():
                    return
                visit.send(format_response(*PAGES[stranger]))

    def _be_proxy(self, visit):
        for _ in range(TURNS):
            if not (request := visit.read_request()):
                return
            method, target, rest = request.split(b" ", 2)
            authority, _, path = target.removeprefix(b"http://").partition(b"/")
            address = self._site.names.get(authority.decode().partition(":")[0])
            if address not in self._site.occupants:
                visit.send(format_response(502, "text/html", b"<html>No such server</html>"))
            elif method == b"CONNECT":
                self._relay((address, self.port), visit, b"HTTP/1.1 200 OK\r\n\r\n")
                return
            else:
                visit.send(_forward((address, self.port), b"%s /%s %s" % (method, path, rest)))


def _forward(target, request):
    """Return the answer to a request, or the error of a proxy."""
    answer = b""
    with suppress(OSError), socket.create_connection(target, RealWorld.ttl_s) as far:
        far.sendall(request)
        while data := far.recv(65536):
            if complete_request_length(answer := answer + data):
                return answer
    return format_response(504, "text/html", b"<html>No answer</html>")
