"""Compare palserver on etcd with the fake triad, at equal failover times and with ``fsync=True``.

python -m benchmarks.triad --rounds 8 [failover leader seats throughput]

A failover is timed from the master's SIGKILL until an immediate checkout is granted.
"""

import argparse
import random
import sys
import tempfile
import time
from base64 import b64decode
from collections import deque
from contextlib import ExitStack
from functools import partial
from itertools import count, islice
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import HEADING, measure_pairs
from fakeserver import FakeTriad
from palclient import Client
from palserver.triad.configuration import DEFAULT_LEASE_S
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import SERVERS_PREFIX
from palserver.triad.etcd.member_config import ELECTION_TIMEOUT_MS
from tests.simulation.engine.cli import int_at_least
from tests.support.etcd.cluster import ETCD, EtcdCluster, to_base64
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until

PARTS = ("throughput", "failover", "leader", "seats")
CLIENTS = 64
MANY_SEATS = 100_000
POOL_SIZE = 200_000
TTL_S = 3_600
_client_numbers = count()


def all_servers_ready(triad):
    """Return whether all three servers have loaded the seat table, as published in etcd."""
    time.sleep(0.2)  # Limit the polling rate.
    prefix = f"/palserver/{triad.vendor}/{SERVERS_PREFIX}"
    # Read all keys under the prefix. It ends in "/", and "0" is the next character in ASCII.
    response = triad.etcd.call(
        "kv/range", key=to_base64(prefix), range_end=to_base64(f"{prefix[:-1]}0")
    )
    return (
        sum(
            PublishedServerInfo.decode(b64decode(entry["value"])).is_ready
            for entry in response.get("kvs", ())
        )
        == 3
    )


def measure_failover_s(triad, *, with_leader=False):
    """Kill the master, time the next checkout, and restart the killed processes.

    ``with_leader`` also kills the etcd leader. The client uses its default timeout.
    """
    # Let the triad recover from the previous round, then settle for one leader lease period.
    triad.wait_until_serving(TRIAD_TIMEOUT_S)
    if isinstance(triad, PalserverTriad):
        wait_until(
            partial(all_servers_ready, triad), "the restarted server has the table", TRIAD_TIMEOUT_S
        )
    time.sleep(DEFAULT_LEASE_S)

    master = triad.wait_until_serving(TRIAD_TIMEOUT_S)
    victims = [master, triad.etcd.members[triad.etcd.leader_index()]] if with_leader else [master]
    with Client(triad.servername) as client:
        client.checkout("X").checkin()
        # Kill at a random point between two heartbeats.
        time.sleep(random.uniform(0, DEFAULT_LEASE_S / 4))
        started_at = time.perf_counter()
        for victim in victims:
            victim.kill()
        with client.checkout("X"):
            elapsed_s = time.perf_counter() - started_at

    for victim in victims:
        victim.restart()
    triad.wait_until_serving(TRIAD_TIMEOUT_S)
    return elapsed_s


def measure_under_load_s(triad):
    """Return the time per checkout and check-in (two requests) with many concurrent clients."""
    time.sleep(1.5)
    clients = [
        load.checkout_requests(next(_client_numbers), with_checkins=True) for _ in range(CLIENTS)
    ]
    return 2 / load.measure_response_rate(
        triad.wait_until_serving(TRIAD_TIMEOUT_S).port, clients, 2.0
    )


def start_triad_with_seats(seats, directory, etcd, stack):
    """Start a triad, and check out ``seats`` seats on it."""
    triad = stack.enter_context(PalserverTriad(directory, etcd, "--ttl", TTL_S))
    triad.write_license(X=f"permanent {POOL_SIZE}")

    # A busy server rejects checkouts once a single address has more than 64 of them queued.
    clients = min(seats, 50)
    requests = [
        islice(load.checkout_requests(next(_client_numbers)), seats // clients)
        for _ in range(clients)
    ]
    # Exhaust the generator to send all requests, and discard the responses.
    deque(load.send_concurrently(triad.start().port, requests), maxlen=0)
    return triad


def measure_parts(options, directory, stack):
    """Start a real and a fake triad, and yield a result row for each selected benchmark."""
    parts = options.parts or PARTS
    compare = partial(measure_pairs, options.rounds)
    etcd = stack.enter_context(EtcdCluster(directory, election_ms=options.election_ms))
    real = start_triad_with_seats(10, directory / "few", etcd, stack)
    fake = FakeTriad(
        features={"X": POOL_SIZE},
        # The fake fails over after 3.95 heartbeats. Match that to the real leader lease.
        heartbeat_s=DEFAULT_LEASE_S / 3.95,
        ttl_s=TTL_S,
        fsync=True,
        primary_is_master=False,
        state_dir=directory / "fake",
    )
    stack.enter_context(fake)

    # A label reads "measured : reference". Its target is the maximum acceptable ratio.
    real_failover = partial(measure_failover_s, real)
    fake_failover = partial(measure_failover_s, fake)
    if "throughput" in parts:
        label = f"checkout and check-in, {CLIENTS} concurrent clients : fake"
        yield compare(
            partial(measure_under_load_s, real),
            partial(measure_under_load_s, fake),
            label=label,
            target="1.25",
        )
    if "failover" in parts:
        yield compare(real_failover, fake_failover, label="failover on etcd : fake", target="1.25")
    if "leader" in parts:
        leader_failover = partial(real_failover, with_leader=True)
        yield compare(
            leader_failover,
            fake_failover,
            label="failover, etcd's leader dies too : fake",
            target="2.5",
        )
    if "seats" in parts:
        large_failover = partial(
            measure_failover_s, start_triad_with_seats(MANY_SEATS, directory / "many", etcd, stack)
        )
        yield compare(
            large_failover,
            real_failover,
            label=f"failover with {MANY_SEATS:,} seats : with 10",
            target="1.5",
        )


def main():
    """Run the selected benchmarks, and print the results table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.triad")
    parser.add_argument("--rounds", type=int_at_least(1), default=8)
    parser.add_argument(
        "--election-ms",
        type=int_at_least(100),
        default=ELECTION_TIMEOUT_MS,
        help="etcd's election timeout",
    )
    parser.add_argument("parts", nargs="*", choices=[*PARTS, []], default=[])
    options = parser.parse_args()
    print_line = partial(print, flush=True)
    if not ETCD:
        sys.exit("etcd is not installed: make etcd")
    print_line(HEADING)
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        for row in measure_parts(options, Path(directory), stack):
            print_line(row.format())


if __name__ == "__main__":
    main()
