"""Estimate how long clients need to reconnect after a restart or failover."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from time import perf_counter, process_time, thread_time

from palserver import clock
from palserver.model.timing import LONG_AGO

MIN_CLIENTS = 200
"""With fewer clients, even slow handshakes finish within seconds, so the benchmark is skipped."""

BENCHMARK_DURATION_S = 1.0
"""Long enough to span several of Linux's 100 ms CPU quota periods."""

BENCHMARK_INTERVAL_S = 600.0

HANDSHAKE_FLIGHTS = 2
"""How many steps each side takes in a handshake."""


class ReconnectTimeEstimator:
    """Estimates how long all clients need to reconnect over TLS."""

    def __init__(self) -> None:
        self._peak_clients = 0
        self._handshake_s = 0.0
        self._measured_context: ssl.SSLContext | None = None
        self._measured_at = LONG_AGO

    async def estimate_s(self, clients: int, tls: ssl.SSLContext | None) -> float:
        """Return the time needed for a TLS handshake with every client, or 0 if it is negligible.

        This uses the peak client count since the last benchmark, so that the estimate, and any
        warning based on it, does not flap as clients come and go.
        """
        self._peak_clients = max(self._peak_clients, clients)
        if tls is None or self._peak_clients < MIN_CLIENTS:
            return 0.0
        if (
            tls is not self._measured_context
            or clock.elapsed_s() > self._measured_at + BENCHMARK_INTERVAL_S
        ):
            self._measured_context = tls
            self._measured_at = clock.elapsed_s()
            self._peak_clients = clients
            with suppress(ssl.SSLError):  # Clients report certificate problems themselves.
                self._handshake_s = await asyncio.to_thread(measure_handshake_s, tls)
        return self._peak_clients * self._handshake_s


def measure_handshake_s(tls: ssl.SSLContext) -> float:
    """Benchmark the server's side of a full TLS handshake under sustained load. Blocks.

    Timing real clients would underestimate it: many resume a session, which is impossible after a
    restart, and a single handshake finishes before a container's CPU quota throttles it.
    """
    client_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client_tls.check_hostname = False
    client_tls.verify_mode = ssl.CERT_NONE
    started_at = perf_counter()
    cpu_before_s = process_time()
    costs_s = [_handshake_cpu_s(client_tls, tls)]
    while perf_counter() < started_at + BENCHMARK_DURATION_S:
        costs_s.append(_handshake_cpu_s(client_tls, tls))
    # Convert CPU time to wall time, using the share of a core that all our threads received.
    cpu_share = min(1.0, (process_time() - cpu_before_s) / (perf_counter() - started_at)) or 1.0
    return sum(costs_s) / len(costs_s) / cpu_share


def _handshake_cpu_s(client_tls: ssl.SSLContext, server_tls: ssl.SSLContext) -> float:
    """Run a TLS handshake in memory, and return the CPU time that the server side used."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_tls.wrap_bio(to_client, to_server)
    server = server_tls.wrap_bio(to_server, to_client, server_side=True)
    cpu_s = 0.0
    for _ in range(HANDSHAKE_FLIGHTS):
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        before_s = thread_time()
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
        cpu_s += thread_time() - before_s
    return cpu_s
