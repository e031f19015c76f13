"""Compare a single server with an earlier commit's: ``make bench BASELINE=COMMIT``. Linux only."""

import json
import os
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from itertools import count, islice
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import measure_pairs
from benchmarks.server import COOLDOWN_S, LOAD_S, SEATS, TTL_S
from benchmarks.throttle import process_cpu_s
from tests.support.processes.servers import ServerProcess

CLIENTS = 32
CHECKOUTS = 200

_client_numbers = count()


def measure_checkouts(rounds):
    """Compare the CPU time of a checkout and check-in with one client, and the throughput."""
    baseline_python = os.environ.get("BASELINE_PYTHON")
    if not baseline_python:
        return []
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        servers = [
            _start_server(stack, Path(directory, name), python)
            for name, python in (("current", sys.executable), ("baseline", baseline_python))
        ]
        return [
            measure_pairs(
                rounds,
                *(partial(_measure_cpu_s, server) for server in servers),
                label="server CPU per checkout and check-in : baseline",
                target="1.05",
            ),
            measure_pairs(
                rounds,
                *(partial(_measure_denial_cpu_s, server) for server in servers),
                label="server CPU per tentative denial : baseline",
                target="1.2",
            ),
            measure_pairs(
                rounds,
                *(partial(_measure_under_load_s, server) for server in servers),
                label=f"time for the same with {CLIENTS} clients : baseline",
                target="",
            ),
        ]


def _start_server(stack, directory, python):
    server = stack.enter_context(ServerProcess(directory))
    server.write_license(X=f"permanent {SEATS}", FULL="permanent 1")
    # Replace the interpreter, and make it import its own palserver instead of this checkout's.
    launcher = ["sh", "-c", 'shift && unset PYTHONPATH && exec "$0" -P "$@"', python]
    return server.start("--ttl", TTL_S, discard_log=True, command_prefix=launcher)


def _make_client():
    return load.checkout_requests(next(_client_numbers), with_checkins=True)


def _measure_cpu_s(server):
    before_s = process_cpu_s(server.process.pid)
    list(load.send_concurrently(server.port, [islice(_make_client(), 2 * CHECKOUTS)]))
    time.sleep(COOLDOWN_S)  # Include the history and the events, which are written later.
    return (process_cpu_s(server.process.pid) - before_s) / CHECKOUTS


def _measure_denial_cpu_s(server):
    """Time the requests of users who find their best edition full."""
    server.checkout(load.make_lease_id(0xFFFFFFFF, 0), feature="FULL")  # A repeat renews it.
    client_number = next(_client_numbers)
    fields = json.loads(load.CHECKOUT_BODY) | {"feature": "FULL", "tentative": True}
    before_s = process_cpu_s(server.process.pid)
    with load.connect(server.port) as sock:
        for serial in range(CHECKOUTS):
            fields["holder"]["user"] = f"user{serial}"
            fields["holder"]["host"] = f"pc{client_number}"
            lease_id = load.make_lease_id(client_number, serial)
            request = load.checkout_request(lease_id, json.dumps(fields).encode())
            if not load.send_request(sock, request).startswith(b"HTTP/1.1 409 "):
                raise RuntimeError("the pool is not full")
    time.sleep(COOLDOWN_S)
    return (process_cpu_s(server.process.pid) - before_s) / CHECKOUTS


def _measure_under_load_s(server):
    time.sleep(COOLDOWN_S)
    clients = [_make_client() for _ in range(CLIENTS)]
    return 2 / load.measure_response_rate(server.port, clients, LOAD_S)
