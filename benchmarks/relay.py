"""Compare relayed requests with direct ones on a real triad.

For relayed clients, the master refuses connections. Each relayed renewal opens a new connection to
the standby, as a real client's does.
"""

from __future__ import annotations

import selectors
import statistics
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import cycle
from pathlib import Path

from benchmarks import load
from benchmarks.pairs import TimingRow, measure_pairs
from palclient import Client
from palserver.triad.relay.throttle import BURST_S
from tests.support.etcd.cluster import ETCD, HOST, EtcdCluster, free_port
from tests.support.etcd.triad import PalserverTriad
from tests.support.processes.servers import new_checkout_id

ADDRESSES = [f"127.0.0.{number}" for number in range(2, 6)]
CLIENTS = 64
LEASES_PER_CLIENT = 50
RENEWAL_ROUNDS = 3
PAUSE_S = 0.03


def time_checkout_s(client: Client) -> float:
    """Return the median time of five checkouts."""
    times_s = []
    for _ in range(5):
        time.sleep(PAUSE_S)
        started_at = time.perf_counter()
        with client.checkout("X"):
            times_s.append(time.perf_counter() - started_at)
    return statistics.median(times_s)


def time_relayed_renewal_s(port: int, requests: Sequence[bytes]) -> float:
    """Return the time per renewal at a standby, omitting the initial burst."""
    pending = cycle(requests)
    started_at = time.perf_counter() + 2 * BURST_S
    ends_at = started_at + 2
    response_count = 0
    with selectors.DefaultSelector() as selector:

        def send(address: str) -> None:
            sock = load.connect(port, source=address)
            sock.sendall(next(pending))
            selector.register(sock, selectors.EVENT_READ, (sock, address))

        for address in ADDRESSES * (CLIENTS // len(ADDRESSES)):
            send(address)
        while selector.get_map():
            for key, _ in selector.select():  # A long poll always ends.
                sock, address = key.data
                selector.unregister(sock)
                with sock:
                    response = load.send_request(sock, b"")
                if b'"relayed":true' not in response or b"ttl_s" not in response:
                    raise RuntimeError(f"not renewed: {response[:600]!r}")
                if (now := time.perf_counter()) < ends_at:
                    response_count += now >= started_at
                    send(address)
    return (ends_at - started_at) / response_count


def measure_relaying(rounds: int) -> list[TimingRow]:
    """Measure a warm checkout, and the sustained rate of renewals."""
    if not ETCD:
        return []
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        etcd = stack.enter_context(EtcdCluster(directory))
        triad = stack.enter_context(PalserverTriad(directory, etcd, "--ttl", 3600))
        triad.write_license(X="permanent 100000")
        master = triad.start()
        standby = next(node for node in triad.nodes if node is not master)

        blocked = triad.servername.replace(master.servername, f"{free_port()}@{HOST}")
        checkouts = measure_pairs(
            rounds,
            partial(time_checkout_s, stack.enter_context(Client(blocked))),
            partial(time_checkout_s, stack.enter_context(Client(triad.servername))),
            label="warm relayed checkout : direct",
            target="3",
        )

        # Random IDs, because sequential ones would compress better than real ones.
        ids = [[new_checkout_id() for _ in range(LEASES_PER_CLIENT)] for _ in range(CLIENTS)]
        list(load.send_concurrently(master.port, [map(load.checkout_request, row) for row in ids]))
        term = master.status()["term"]
        headers = b"prefer: wait=20\r\nafter-term: %d\r\nrelay: term=%d, after=0\r\n" % (term, term)
        direct = [cycle([load.renewal_request([key]) for key in row]) for row in ids]
        relayed = [load.renewal_request([key], headers) for row in ids for key in row]
        renewals = measure_pairs(
            min(rounds, RENEWAL_ROUNDS),
            partial(time_relayed_renewal_s, standby.port, relayed),
            lambda: 1 / load.measure_response_rate(master.port, direct, 2.0),
            label=f"time per relayed renewal, {CLIENTS} concurrent clients : direct",
            target="8",
        )
    return [checkouts, renewals]
