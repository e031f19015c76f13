"""Compare palserver's checkout speed with that of the fake triad with ``fsync=True``."""

import shutil
import statistics
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import measure_pairs
from fakeserver import FakeTriad
from palclient import Client
from tests.support.processes.servers import ServerProcess

CLIENTS = 64
SAMPLES = 25
SEATS = 200_000
TTL_S = 3_600
LOAD_S = 1.0
COOLDOWN_S = 0.5
"""Virtual disks throttle writes once their per-second allowance is used up."""

_client_numbers = count()


def measure_durable_checkouts(rounds):
    """Compare palserver and the fake triad on checkouts flushed to disk, alone and under load."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        server = _start_server(stack, Path(directory, "server"))
        triad = FakeTriad(
            features={"X": CLIENTS * (rounds + 1)},
            heartbeat_s=0.5,
            ttl_s=TTL_S,
            fsync=True,
            state_dir=Path(directory, "triad"),
        )
        master = stack.enter_context(triad).wait_until_serving(30)
        clients = [stack.enter_context(Client(backend.servername)) for backend in (server, triad)]
        return [
            measure_pairs(
                rounds,
                *(partial(_measure_latency_s, client) for client in clients),
                label="palserver, durable checkout and check-in : fake triad",
                target="<= 1.0",
            ),
            measure_pairs(
                rounds,
                *(partial(_measure_under_load_s, backend.port) for backend in (server, master)),
                label=f"the same with {CLIENTS} concurrent clients",
                target="<= 1.0",
            ),
        ]


def _start_server(stack, directory):
    server = stack.enter_context(ServerProcess(directory))
    server.write_license(X=f"permanent {SEATS}")
    # Linux divides CPU time by session, and each node of the fake triad has its own.
    launcher = ["setsid"] if shutil.which("setsid") else []
    return server.start("--ttl", TTL_S, discard_log=True, command_prefix=launcher)


def _measure_latency_s(client):
    """Return the median duration of a checkout and check-in."""
    return _median_duration_s(lambda: client.checkout("X").checkin())


def _median_duration_s(operation):
    time.sleep(COOLDOWN_S)
    durations_s = []
    for _ in range(SAMPLES):
        started_at = time.perf_counter()
        operation()
        durations_s.append(time.perf_counter() - started_at)
    return statistics.median(durations_s)


def _measure_under_load_s(port):
    """Return the time per checkout and check-in (two requests) with many concurrent clients."""
    time.sleep(COOLDOWN_S)
    clients = [
        load.checkout_requests(next(_client_numbers), with_checkins=True) for _ in range(CLIENTS)
    ]
    return 2 / load.measure_response_rate(port, clients, LOAD_S)
