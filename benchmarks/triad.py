"""palserver on etcd beside the fake triad, with the same detection time and ``fsync=True``.

python -m benchmarks.triad --rounds 8 [failover leader seats throughput]

A failover lasts from the SIGKILL of the master to the grant for a client that asks at once.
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
from benchmarks.pairs import HEADING, in_turn
from fakeserver import FakeTriad
from palclient import Client
from palserver.triad.configuration import DEFAULT_LEASE_S
from palserver.triad.election.roster import PublishedServerInfo
from palserver.triad.election.session import SERVERS_PREFIX
from palserver.triad.etcd.member_config import ELECTION_TIMEOUT_MS
from tests.simulation.fake_triad.prove import at_least
from tests.support.etcd.cluster import ETCD, EtcdCluster, to_base64
from tests.support.etcd.triad import TRIAD_TIMEOUT_S, PalserverTriad
from tests.support.processes.children import wait_until

PARTS = ("throughput", "failover", "leader", "seats")
CLIENTS, MANY, POOL, TTL_S = 64, 100_000, 200_000, 3_600
_numbers = count()


def have_loaded(triad):
    """Whether all three servers have the table. A standby says so only in etcd."""
    time.sleep(0.2)
    folder = f"/palserver/{triad.vendor}/{SERVERS_PREFIX}"
    found = triad.etcd.call(
        "kv/range", key=to_base64(folder), range_end=to_base64(f"{folder[:-1]}0")
    )
    return (
        sum(
            PublishedServerInfo.decode(b64decode(e["value"])).is_ready for e in found.get("kvs", ())
        )
        == 3
    )


def failover_s(triad, *, with_leader=False):
    """Measure one, with the client's default timeout, and repair the triad."""
    triad.wait_until_serving(TRIAD_TIMEOUT_S)
    if isinstance(triad, PalserverTriad):
        wait_until(
            partial(have_loaded, triad), "the restarted server has the table", TRIAD_TIMEOUT_S
        )
    time.sleep(DEFAULT_LEASE_S)
    master = triad.wait_until_serving(TRIAD_TIMEOUT_S)
    victims = [master, triad.etcd.members[triad.etcd.leader_index()]] if with_leader else [master]
    with Client(triad.servername) as client:
        client.checkout("X").checkin()
        time.sleep(random.uniform(0, DEFAULT_LEASE_S / 4))  # anywhere between two heartbeats
        began = time.perf_counter()
        for victim in victims:
            victim.kill()
        with client.checkout("X"):
            took_s = time.perf_counter() - began
    for victim in victims:
        victim.restart()
    triad.wait_until_serving(TRIAD_TIMEOUT_S)
    return took_s


def pair_s(triad):
    """Return the seconds for each checkout and return, with all clients at work."""
    time.sleep(1.5)
    clients = [load.checkouts(next(_numbers), returns=True) for _ in range(CLIENTS)]
    return 2 / load.answers_a_second(triad.wait_until_serving(TRIAD_TIMEOUT_S).port, clients, 2.0)


def holding(seats, folder, etcd, stack):
    """Return a triad with so many checkouts."""
    triad = stack.enter_context(PalserverTriad(folder, etcd, "--ttl", TTL_S))
    triad.write_license(X=f"permanent {POOL}")
    clients = min(seats, 200)
    requests = [islice(load.checkouts(next(_numbers)), seats // clients) for _ in range(clients)]
    deque(load.answers(triad.start().port, requests), maxlen=0)
    return triad


def measure(options, folder, stack):
    """Yield the rows."""
    parts, row = options.parts or PARTS, partial(in_turn, options.rounds)
    etcd = stack.enter_context(EtcdCluster(folder, election_ms=options.election_ms))
    ours = holding(10, folder / "few", etcd, stack)
    fake = FakeTriad(
        features={"X": POOL},
        heartbeat_s=DEFAULT_LEASE_S / 3.95,
        ttl_s=TTL_S,
        fsync=True,
        primary_is_master=False,
        state_dir=folder / "fake",
    )
    stack.enter_context(fake)
    our_failover, fake_failover = partial(failover_s, ours), partial(failover_s, fake)
    if "throughput" in parts:
        what = f"checkout and return, each of {CLIENTS} clients : fake"
        yield row(partial(pair_s, ours), partial(pair_s, fake), what=what, goal="1.25")
    if "failover" in parts:
        yield row(our_failover, fake_failover, what="failover on etcd : fake", goal="1.25")
    if "leader" in parts:
        both = partial(our_failover, with_leader=True)
        yield row(both, fake_failover, what="failover, etcd's leader dies too : fake", goal="2.5")
    if "seats" in parts:
        many = partial(failover_s, holding(MANY, folder / "many", etcd, stack))
        yield row(many, our_failover, what=f"failover with {MANY:,} seats : with 10", goal="1.5")


def main():
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.triad")
    parser.add_argument("--rounds", type=at_least(1), default=8)
    parser.add_argument(
        "--election-ms", type=at_least(100), default=ELECTION_TIMEOUT_MS, help="of etcd"
    )
    parser.add_argument("parts", nargs="*", choices=[*PARTS, []], default=[])
    options = parser.parse_args()
    say = partial(print, flush=True)
    if not ETCD:
        sys.exit("etcd is not installed: make etcd")
    say(HEADING)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        for row in measure(options, Path(folder), stack):
            say(row.line())


if __name__ == "__main__":
    main()
