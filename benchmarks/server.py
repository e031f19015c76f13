"""palserver beside the fake triad with ``fsync=True``."""

import shutil
import statistics
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import in_turn
from fakeserver import FakeTriad
from palclient import Client
from tests.support.processes.servers import ServerProcess

CLIENTS = 64
PAIRS = 25
SEATS = 200_000
TTL_S = 3_600
LOAD_S = 1.0
REST_S = 0.5
"""Virtual disks allow so many writes a second, and then delay each one."""

_numbers = count()


def durable(rounds):
    """Measure a checkout and its return, for one client and for many."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        server = _start(stack, Path(folder, "server"))
        triad = FakeTriad(
            features={"X": CLIENTS * (rounds + 1)},
            heartbeat_s=0.5,
            ttl_s=TTL_S,
            fsync=True,
            state_dir=Path(folder, "triad"),
        )
        master = stack.enter_context(triad).wait_until_serving(30)
        clients = [stack.enter_context(Client(each.servername)) for each in (server, triad)]
        return [
            in_turn(
                rounds,
                *(partial(_pair_s, client) for client in clients),
                what="palserver, durable checkout and return : fake triad",
                goal="<= 1.0",
            ),
            in_turn(
                rounds,
                *(partial(_loaded_s, each.port) for each in (server, master)),
                what=f"the same by {CLIENTS} clients at once, time for each",
                goal="<= 1.0",
            ),
        ]


def _start(stack, folder):
    server = stack.enter_context(ServerProcess(folder))
    server.write_license(X=f"permanent {SEATS}")
    # Linux shares the processors by session, and each node of the fake triad has its own.
    through = ["setsid"] if shutil.which("setsid") else []
    return server.start("--ttl", TTL_S, discard_log=True, command_prefix=through)


def _pair_s(client):
    return _median_s(lambda: client.checkout("X").checkin())


def _median_s(pair):
    time.sleep(REST_S)
    taken_s = []
    for _ in range(PAIRS):
        began = time.perf_counter()
        pair()
        taken_s.append(time.perf_counter() - began)
    return statistics.median(taken_s)


def _loaded_s(port):
    time.sleep(REST_S)
    clients = [load.checkouts(next(_numbers), returns=True) for _ in range(CLIENTS)]
    return 2 / load.answers_a_second(port, clients, LOAD_S)
