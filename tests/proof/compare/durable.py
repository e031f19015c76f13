"""Durable grants without faults: palclient, etcd and the floor of this machine, in turn.

python -m tests.proof.compare.durable --rounds 10

One client acquires and returns seats with the recipe of each system. Then 64 connections do so by
raw HTTP, at the leader, so that the client libraries do not count.
"""

from __future__ import annotations

import argparse
import json
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import count, cycle
from pathlib import Path

from fakeserver import FakeTriad
from tests.bench import load
from tests.bench.pairs import HEADING, Row, in_turn
from tests.proof.compare import etcd, floor, ours
from tests.proof.compare.peer import HEARTBEAT_S, WIDE, Absent, SeatClient
from tests.proof.simulation.prove import at_least

CLIENTS = 64
PAIRS = 25  # in one round
LOAD_S = 1.0
# Before each measurement. Virtual disks allow so many writes a second, and then delay each one.
REST_S = 1.5
TTL_S = 3_600


def main(argv: list[str] | None = None) -> int:
    """Print the table; return 0 whatever the figures are."""
    parser = argparse.ArgumentParser(prog="python -m tests.proof.compare.durable")
    parser.add_argument("--rounds", type=at_least(1), default=10, help="pairs (default 10)")
    rounds = parser.parse_args(argv).rounds
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that no server is left behind
    print(HEADING, flush=True)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        try:
            for row in _measure(rounds, Path(folder), stack):
                print(row.line(), flush=True)
        except Absent as missing:
            print(f"etcd: skipped, {missing}")
    return 0


def _measure(rounds: int, folder: Path, stack: ExitStack) -> Iterator[Row]:
    triad = FakeTriad(
        features={WIDE: 1, "X": CLIENTS * rounds},
        heartbeat_s=HEARTBEAT_S,
        ttl_s=TTL_S,
        fsync=True,
        state_dir=folder / "triad",
    )
    master = stack.enter_context(triad).wait_until_serving(ours.START_S)
    our_pair = _pairs_of(stack.enter_context(closing(ours.PalClient(triad.servername))))
    what = "acquire and return, durable"
    with floor.replicated_log(folder) as write:
        bare_pair = partial(_median_s, lambda: (write(), write()))
        yield in_turn(rounds, our_pair, bare_pair, what=f"{what} : the floor", goal="2.5")

    cluster = etcd.Etcd()
    stack.callback(cluster.stop)
    cluster.start(folder / "etcd")
    client = stack.enter_context(closing(etcd.seat_client(cluster.access(), "durable")))
    yield in_turn(rounds, our_pair, _pairs_of(client), what=f"{what} : etcd", goal="0.5")

    port = cluster.access()["ports"][cluster.leader()]
    lease = client.ask("lease/grant", {"TTL": TTL_S})["ID"]
    numbers = count()
    yield in_turn(
        rounds,
        partial(_loaded_s, master.port, lambda: load.checkouts(next(numbers), returns=True)),
        partial(_loaded_s, port, lambda: _transactions(f"load/{next(numbers)}", lease)),
        what=f"the same by {CLIENTS} clients at once, for each : etcd",
        goal="0.5",
    )


def _pairs_of(client: SeatClient) -> Callable[[], float]:
    return partial(_median_s, lambda: client.acquire(WIDE).give_back())


def _median_s(pair: Callable[[], object]) -> float:
    time.sleep(REST_S)
    taken_s = []
    for _ in range(PAIRS):
        began = time.perf_counter()
        pair()
        taken_s.append(time.perf_counter() - began)
    return statistics.median(taken_s)


def _loaded_s(port: int, requests: Callable[[], Iterator[bytes]]) -> float:
    """Return the seconds for each two answers, with all clients at work."""
    time.sleep(REST_S)
    return 2 / load.answers_a_second(port, [requests() for _ in range(CLIENTS)], LOAD_S)


def _transactions(key: str, lease: str) -> Iterator[bytes]:
    """Return the requests by which a client of etcd takes and frees a slot of its own."""
    head = b"POST /v3/kv/txn HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n"
    both = etcd.creation(key, "ann", lease), etcd.deletion(key, "ann")
    bodies = [json.dumps(transaction).encode("ascii") for transaction in both]
    return cycle([head % len(body) + body for body in bodies])


if __name__ == "__main__":
    sys.exit(main())
