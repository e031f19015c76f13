"""A backend with ``palserver`` processes, real sockets, threads, TLS and time. Needs Linux.

A thread listens at each of the site's loopback addresses. For a server, it relays the bytes to the
process, which terminates TLS. Sleep is imitated by taking the application's network offline.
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
    SERVICE_RESPONSES,
    ServerMachine,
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
MAX_ITERATIONS = 100_000


class SubprocessServerBackend:
    """Runs the servers of a `ReconfigurableDeployment` as processes, on the real clock."""

    ttl_s = 4.0
    step_timeout_s = 1.0
    timeout_s = 10.0
    waits_for_trials = False

    def __init__(self, directory, patch, _seed):
        stack = ExitStack()
        self._stack = stack
        stack.enter_context(mock.patch.dict(os.environ, XDG_STATE_HOME=str(directory / "pc")))
        stack.callback(internals.isolate_clients(patch))
        self._loop = stack.enter_context(asyncio.Runner())
        self.port = stack.enter_context(faulty_servers.closed_port())
        # Unused: only the simulated backend inspects requests.
        self.tls_users = set()
        self.violations = []
        self._site = None
        self._servers = {}
        self._listeners = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self._stack:
            for address in tuple(self._listeners):
                self.stop_listening(address)

    @staticmethod
    def adapt_history(steps):
        """Make a history start with TLS, and repair the site before its final check.

        On a broken site there is little to compare, and each call would wait for its timeout.
        """
        *changes, final_check = steps
        server = next(step[2] for step in reversed(changes) if step[0] == "redirect")
        enable_tls = [("set_certificate", index, "a", True) for index in (0, 1, 2)]
        return [*enable_tls, *changes, ("repair", server), final_check]

    @property
    def now(self):
        """The monotonic time, in seconds."""
        return time.monotonic()

    @property
    def wall_s(self):
        """The Unix time."""
        return time.time()

    def attach(self, site):
        """Serve this `ReconfigurableDeployment`."""
        self._site = site

    def scale_duration(self, seconds):
        """Shorten a step's duration to suit this backend's short TTL."""
        return min(seconds / 10, self.ttl_s + 1)

    def advance(self, seconds):
        """Let time pass while the application runs."""
        time.sleep(seconds)

    def skip_to(self, until):
        """Do nothing: real time cannot be skipped, so the caller polls instead."""

    def suspend_clients(self, seconds):
        """Imitate sleep by taking the network offline."""
        self._site.set_network_fault("offline", seconds)
        self._site.wait(seconds)

    def result_of(self, result):
        """Return the result of a call, which may have to be awaited."""

        async def await_result():
            return await result

        return self._loop.run(await_result()) if hasattr(result, "__await__") else result

    def start(self, machine):
        """Start the process of a server."""
        directory = machine.directory
        if machine not in self._servers:
            self._servers[machine] = self._stack.enter_context(ServerProcess(directory / "process"))
        server = self._servers[machine]
        server.license_file = directory / "license.dat"
        server.state_dir = directory / "state"
        flags = ["--listen", f"{server.host}:{server.port}", "--ttl", self.ttl_s]
        if machine.access_key:
            flags += ["--access-keys", directory / "keys"]
        if machine.authority:
            certificate = get_authority(machine.authority)[1].private_key_and_cert_chain_pem
            certificate.write_to_path(directory / "tls.pem")
            flags += ["--tls-cert", directory / "tls.pem"]
        server.start(*flags)

    def stop(self, machine):
        """Kill the process of a server."""
        self._servers[machine].kill()

    def read_usage(self, machine):
        """Return the usage report of a server."""
        server = self._servers[machine]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # Trust the server's CA. Without TLS, the context is unused, so any CA ("a") will do.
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
        """Accept connections for the server, proxy or unrelated service at an address."""
        listener = self._site.listeners[address]
        if isinstance(listener, ServerMachine):
            server = self._servers[listener]
            handler = partial(self._relay, (server.host, server.port))
        else:
            handler = (
                self._serve_proxy
                if listener == "proxy"
                else partial(self._serve_unrelated_service, listener)
            )
        self._listeners[address] = faulty_servers.StubServer(
            handler, host=address, port=self.port
        ).__enter__()

    def stop_listening(self, address):
        """Stop listening at an address, and close its connections."""
        self._listeners.pop(address).__exit__(None, None, None)

    def _relay(self, target, connection, greeting=b""):
        """Send ``greeting`` to the client, then relay bytes between it and ``target``."""
        with socket.create_connection(target, WAIT_TIMEOUT_S) as upstream:
            connection.send(greeting)
            for _ in range(MAX_ITERATIONS):
                source = select.select([connection.sock, upstream], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                network_fault = self._site.current_network_fault()
                # "offline" drops all data, and other faults only responses. Then the client hangs.
                if network_fault == "offline" or (network_fault and source is upstream):
                    connection.wait_for_disconnect()
                    return
                (connection.sock if source is upstream else upstream).sendall(data)

    def _serve_unrelated_service(self, service, connection):
        """Send the service's fixed response to requests, with or without TLS, or stay silent."""
        if service not in SERVICE_RESPONSES:
            connection.wait_for_disconnect()
            return
        with ExitStack() as stack:
            if connection.sock.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
                context = get_server_context(self._site.authority)
                tls_socket = context.wrap_socket(connection.sock.dup(), server_side=True)
                connection = faulty_servers.StubConnection(
                    stack.enter_context(tls_socket), connection.server, connection.number
                )
            for _ in range(MAX_ITERATIONS):
                if not connection.read_request():
                    return
                connection.send(format_response(*SERVICE_RESPONSES[service]))

    def _serve_proxy(self, connection):
        """Act as an HTTP proxy that resolves names with the site's DNS, and supports CONNECT."""
        for _ in range(MAX_ITERATIONS):
            if not (request := connection.read_request()):
                return
            method, target, rest = request.split(b" ", 2)
            authority, _, path = target.removeprefix(b"http://").partition(b"/")
            address = self._site.dns.get(authority.decode().partition(":")[0])
            if address not in self._site.listeners:
                connection.send(format_response(502, "text/html", b"<html>No such server</html>"))
            elif method == b"CONNECT":
                self._relay((address, self.port), connection, b"HTTP/1.1 200 OK\r\n\r\n")
                return
            else:
                connection.send(_forward((address, self.port), b"%s /%s %s" % (method, path, rest)))


def _forward(target, request):
    """Forward a proxied request, and return the response, or a 504 if there is none."""
    response = b""
    with (
        suppress(OSError),
        socket.create_connection(target, SubprocessServerBackend.ttl_s) as upstream,
    ):
        upstream.sendall(request)
        while data := upstream.recv(65536):
            if complete_request_length(response := response + data):
                return response
    return format_response(504, "text/html", b"<html>No answer</html>")
