"""Simulated clients that renew at a steady rate, however slowly the server responds.

They run in a process of their own, so that the benchmark's other work does not delay them.
"""

import gc
import multiprocessing
import selectors
import ssl
import time
from contextlib import contextmanager, suppress
from itertools import cycle
from typing import NamedTuple

from benchmarks import load, sites
from palserver.web.listener import TRANSIENT_DESCRIPTORS, raise_descriptor_limit

RENEWAL_INTERVAL_S = 40
"""A third of the default TTL."""

SPARE_CONNECTIONS = 100
TIMEOUT_S = 300


class RenewalSample(NamedTuple):
    """The renewals since the previous sample: how long each took, and how many were refused."""

    latencies_s: list[float]
    refused: int


def count_connections(clients):
    """Return one connection per client, or as many as the open file limit allows."""
    return min(clients, raise_descriptor_limit() - TRANSIENT_DESCRIPTORS - SPARE_CONNECTIONS)


@contextmanager
def renew_steadily(deployment, lease_ids):
    """Renew the leases over TLS, and yield a function that returns the next `RenewalSample`."""
    site = deployment.site
    requests = [load.renewal_request([lease_id], site.signature_headers) for lease_id in lease_ids]
    context = multiprocessing.get_context("spawn")
    pipe, child_pipe = context.Pipe()
    arguments = child_pipe, deployment.master.port, site.ca_file, requests
    process = context.Process(target=_run_clients, args=arguments, daemon=True)
    process.start()
    child_pipe.close()

    def take_sample():
        pipe.send(None)
        assert pipe.poll(TIMEOUT_S)
        return pipe.recv()

    try:
        take_sample()  # Wait until all clients are connected.
        yield take_sample
    finally:
        process.kill()
        process.join()


def _connect(port, ca_file, requests):
    """Yield one connection for each request, each from a different address."""
    tls = ssl.create_default_context(cafile=ca_file)
    sites.pin_key_exchange(tls)
    for number, request in enumerate(requests):
        sock = load.connect(port, tls, f"127.1.{number // 250}.{number % 250 + 1}")
        sock.sendall(request)
        sock.setblocking(False)
        yield sock


def _run_clients(pipe, port, ca_file, requests):
    """Send renewals and report samples until the benchmark closes the pipe."""
    gc.disable()
    connections = count_connections(len(requests))
    sockets = list(_connect(port, ca_file, requests[:connections]))
    selector = selectors.DefaultSelector()
    for source in (*sockets, pipe):
        selector.register(source, selectors.EVENT_READ)
    turns = zip(cycle(sockets), cycle(requests))
    due_at = time.perf_counter()
    sent_at = dict.fromkeys(sockets, due_at)
    latencies_s = []
    refused = 0
    while True:
        for key, _ in selector.select(due_at - time.perf_counter()):
            if key.fileobj is pipe:
                pipe.recv()
                pipe.send(RenewalSample(latencies_s, refused))
                latencies_s = []
                refused = 0
                continue
            with suppress(ssl.SSLWantReadError):
                response = key.fileobj.recv(65536)  # A response is a single TLS record.
                assert response, "the server closed a connection"
                latencies_s.append(time.perf_counter() - sent_at[key.fileobj])
                refused += b'"ttl_s"' not in response
        while due_at <= time.perf_counter():
            sock, request = next(turns)
            sent_at[sock] = time.perf_counter()
            sock.sendall(request)
            due_at += RENEWAL_INTERVAL_S / len(requests)
