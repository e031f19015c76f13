"""Estimate how long the desktops need to connect again after a restart or a failover."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from time import perf_counter, process_time, thread_time

from palserver import clock
from palserver.model.timing import LONG_AGO

MIN_CLIENTS = 200
"""Below this, even slow handshakes are over in seconds, so nothing is measured."""

BENCHMARK_DURATION_S = 1.0
"""Several periods of a limit on CPU time, which Linux enforces ten times a second."""

BENCHMARK_INTERVAL_S = 600.0

FLIGHTS = 2
"""How often each side of a handshake has to act."""


class ReconnectEstimator:
    """The desktops of a server with TLS, and the time that a handshake takes."""

    def __init__(self) -> None:
        self._peak_clients, self._handshake_s = 0, 0.0
        self._measured_context: ssl.SSLContext | None = None
        self._measured_at = LONG_AGO

    async def estimate_s(self, desktops: int, tls: ssl.SSLContext | None) -> float:
        """Return the time for a handshake with each desktop; 0 for a small site, or without TLS.

        The count falls only with a new measurement, so that a warning does not come and go with
        single desktops.
        """
        self._peak_clients = max(self._peak_clients, desktops)
        if tls is None or self._peak_clients < MIN_CLIENTS:
            return 0.0
        if (
            tls is not self._measured_context
            or clock.elapsed_s() > self._measured_at + BENCHMARK_INTERVAL_S
        ):
            self._measured_context, self._measured_at, self._peak_clients = (
                tls,
                clock.elapsed_s(),
                desktops,
            )
            with suppress(ssl.SSLError):  # clients name what is wrong with the certificate
                self._handshake_s = await asyncio.to_thread(measure_handshake_s, tls)
        return self._peak_clients * self._handshake_s


def measure_handshake_s(tls: ssl.SSLContext) -> float:
    """Return how long the server's side of a full handshake takes under lasting load. Blocks.

    The handshakes of real clients would tell too little: many resume a session, which none can
    after a restart, and a single one ends before a container's limit on CPU time slows it down.
    """
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    began, cpu_before_s = perf_counter(), process_time()
    costs_s = [_handshake_cpu_s(trusting, tls)]
    while perf_counter() < began + BENCHMARK_DURATION_S:
        costs_s.append(_handshake_cpu_s(trusting, tls))
    # The event loop works meanwhile, so the time of all threads counts towards the share.
    share_of_core = min(1.0, (process_time() - cpu_before_s) / (perf_counter() - began)) or 1.0
    return sum(costs_s) / len(costs_s) / share_of_core


def _handshake_cpu_s(client_tls: ssl.SSLContext, server_tls: ssl.SSLContext) -> float:
    """Shake hands in memory, and return the CPU time of the server's side."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_tls.wrap_bio(to_client, to_server)
    server = server_tls.wrap_bio(to_server, to_client, server_side=True)
    cpu_s = 0.0
    for _ in range(FLIGHTS):
        with suppress(ssl.SSLWantReadError):
            client.do_handshake()
        before_s = thread_time()
        with suppress(ssl.SSLWantReadError):
            server.do_handshake()
        cpu_s += thread_time() - before_s
    return cpu_s
