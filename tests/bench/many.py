"""The cost of 10,000 leases in one process, and the requests of 200 clients after a failover.

``python -m tests.bench.many PORT`` is the process with the leases, ``python -m tests.bench.many
SERVERNAME CLIENTS`` one with a part of the clients; each prints what it measured as JSON.
"""

from __future__ import annotations

import gc
import json
import subprocess
import sys
import threading
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from tests.bench.counting import counted_client
from tests.bench.failover import elected_at
from tests.bench.pairs import ROOT, Figure, null_node
from tests.children import wait_until

if TYPE_CHECKING:
    from fakeserver import FakeTriad

LEASES = 10_000
RENEWAL_S = 60.0  # a third of the canned node's ttl
CLIENTS, PROCESSES = 200, 4  # 200 renewal threads in one interpreter would measure its lock
TTL_S = 3.0
FAILOVERS = 3  # each takes seconds


def leases(_rounds: int) -> list[Figure]:
    """Measure once, over one whole renewal interval, which takes more than a minute."""
    with null_node() as port:
        command = [sys.executable, "-m", "tests.bench.many", str(port)]
        found = json.loads(
            subprocess.run(command, check=True, cwd=ROOT, stdout=subprocess.PIPE, text=True).stdout
        )
    what = f"{LEASES:,} leases in one process"
    return [
        Figure(what=f"{what}: renewal threads", ours=found["threads"], goal="1"),
        Figure(
            what=f"{what}: memory of each, handle and all",
            ours=found["bytes"],
            unit="B",
            goal="<= 614",
        ),
        Figure(
            what=f"{what}: a core's share at renewals every 60 s",
            ours=found["share"] * 100,
            unit="%",
            goal="<= 1",
        ),
    ]


def held(port: int) -> dict[str, float]:
    """Take the leases, keep them until each was renewed once, and return the cost."""
    from palclient import Client

    with Client(f"{port}@127.0.0.1") as client:
        # objects that are loaded or created once are no cost of a lease
        client.checkout("X").checkin()
        gc.collect()
        tracemalloc.start()
        kept = [client.checkout("X") for _ in range(LEASES)]
        gc.collect()
        each_bytes = tracemalloc.get_traced_memory()[0] / LEASES
        tracemalloc.stop()
        threads = sum(thread.name == "palclient-renewal" for thread in threading.enumerate())
        cpu_s, began = time.process_time(), time.monotonic()
        while client.counters.renewals < LEASES:
            if time.monotonic() - began > 2 * RENEWAL_S:
                raise TimeoutError(f"only {client.counters.renewals} leases were renewed")
            time.sleep(1.0)
        cpu_s = time.process_time() - cpu_s
        assert all(lease.valid for lease in kept)
        return {"threads": threads, "bytes": each_bytes, "share": cpu_s / RENEWAL_S}


def crowds(rounds: int) -> list[Figure]:
    """Kill the master of 200 clients, each with one lease of 3 s and a renewal thread."""
    from fakeserver import FakeTriad

    failovers = min(rounds, FAILOVERS)
    with FakeTriad(features={"X": CLIENTS}, ttl_s=TTL_S) as triad, ExitStack() as stack:
        parts = [stack.enter_context(_part(triad.servername)) for _ in range(PROCESSES)]
        figures = [word for _ in range(failovers) for word in _figures_after_failover(triad, parts)]
    asked = [count for word in figures for count in word["asked"]]
    lost = max(
        sum(word["lost"] for word in figures[at : at + PROCESSES])
        for at in range(0, len(figures), PROCESSES)
    )
    what = f"{CLIENTS} clients, ttl {TTL_S:g} s, {failovers} failovers"
    return [
        Figure(what=f"{what}: requests in the next second, most", ours=max(asked), goal="<= 3"),
        Figure(what=f"{what}: the same, mean", ours=sum(asked) / len(asked)),
        Figure(what=f"{what}: leases lost", ours=lost, goal="0"),
    ]


@contextmanager
def _part(servername: str) -> Iterator[subprocess.Popen[str]]:
    """Start a process with its share of the clients; return it when each holds its lease."""
    command = [sys.executable, "-m", "tests.bench.many", servername, str(CLIENTS // PROCESSES)]
    with subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        _read_line(process)
        yield process  # on exit the pipe closes, and the process ends


def _read_line(process: subprocess.Popen[str]) -> dict[str, Any]:
    assert process.stdout is not None
    word: dict[str, Any] = json.loads(process.stdout.readline())
    return word


def _figures_after_failover(
    triad: FakeTriad, parts: list[subprocess.Popen[str]]
) -> list[dict[str, Any]]:
    """Kill the primary; return each process's figures for the second after the election."""
    from palclient.platforms.clock import monotonic as same_clock

    lines = len(triad.secondary.report())
    triad.primary.kill()
    wait_until(lambda: triad.secondary.is_master, "the secondary is master")
    elected = elected_at(triad.secondary, lines)
    wait_until(lambda: same_clock() > elected + 1.0, "a second has passed")
    for part in parts:
        assert part.stdin is not None
        print(elected, file=part.stdin, flush=True)
    figures = [_read_line(part) for part in parts]
    triad.primary.restart()
    wait_until(lambda: triad.primary.is_master, "the primary is master")
    settled = same_clock()
    wait_until(lambda: same_clock() > settled + TTL_S, "every client has found the primary again")
    return figures


def keep_clients(servername: str, count: int) -> None:
    """Run one process with a share of the clients.

    For each election time that it reads, it prints how many requests each client sent in the second
    after it.
    """
    with ExitStack() as stack:
        crowd = [stack.enter_context(counted_client(servername)) for _ in range(count)]
        kept = [client.checkout("X") for client, _ in crowd]
        print("{}", flush=True)
        for line in sys.stdin:
            elected = float(line)
            asked = [
                sum(elected <= at < elected + 1.0 for at in transport.sent_at)
                for _, transport in crowd
            ]
            print(
                json.dumps({"asked": asked, "lost": sum(not lease.valid for lease in kept)}),
                flush=True,
            )


if __name__ == "__main__":
    if len(sys.argv) > 2:
        keep_clients(sys.argv[1], int(sys.argv[2]))
    else:
        print(json.dumps(held(int(sys.argv[1]))))
