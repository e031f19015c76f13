"""palserver's triad beside pools of seats on Redis and etcd, while the leading machine fails.

python -m benchmarks.compare --episodes 3

Three clients hold all seats of a small pool, and a fourth keeps asking for one. A fifth takes and
returns a seat of a large pool ten times a second.
"""

import argparse
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import pairwise
from pathlib import Path
from statistics import median

from benchmarks.compare.recipes import POOLS, TTL_S
from benchmarks.compare.systems import SYSTEMS
from tests.simulation.fake_triad.prove import at_least

FAULTS = {"killed": ("kill", "restart"), "frozen": ("pause", "resume")}
FAULT_S, AFTER_S = TTL_S + 2, TTL_S / 3 + 2
"""A fault outlasts a lease, and each holder renews once more after it."""
PAUSE_S, PAIRS = 0.1, 100

HEADING = """\
| system | take and return | outage, killed | outage, frozen | errors | seats lost | over-issues |
|---|---|---|---|---|---|---|"""


def pair_s(client):
    """Return how long it takes to get a seat and give it back."""
    began = time.monotonic()
    assert client.take("MANY")
    client.give_back()
    return time.monotonic() - began


def outage_s(client, is_over, counts):
    """Return the longest time between two seats."""
    times = [time.monotonic()]
    while not is_over.wait(PAUSE_S):
        try:
            assert client.take("MANY")
            times.append(time.monotonic())
            client.give_back()
        except TimeoutError:
            counts["errors"] += 1
    return max(later - earlier for earlier, later in pairwise([*times, time.monotonic()]))


def is_over_issued(client, holders, is_over):
    """Whether a further client gets a seat while all holders believe in theirs."""
    while not is_over.wait(PAUSE_S):
        with suppress(TimeoutError):
            if client.take("FEW"):
                is_extra = all(each.is_valid for each in holders)
                client.give_back()
                return is_extra
    return False


def episode(system, fault, counts):
    """Let the leading machine fail and come back. Return the outage."""
    machine, is_over = system.machines[system.leader()], threading.Event()
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        clients = [stack.enter_context(closing(system.client())) for _ in range(POOLS["FEW"] + 2)]
        user, rival, *holders = clients
        assert all(each.take("FEW") for each in holders)
        try:
            outage = pool.submit(outage_s, user, is_over, counts)
            over_issue = pool.submit(is_over_issued, rival, holders, is_over)
            time.sleep(random.uniform(1, 2))  # anywhere between two heartbeats
            for step, wait_s in zip(FAULTS[fault], (FAULT_S, AFTER_S), strict=True):
                for program in machine:
                    getattr(program, step)()
                time.sleep(wait_s)
        finally:
            is_over.set()
        counts["over-issues"] += over_issue.result()
        for each in holders:
            counts["lost"] += not each.is_valid
            each.give_back()
        return outage.result()


def measure(kind, episodes):
    """Return the row of a system."""
    counts = Counter()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        system = kind(Path(folder), stack)
        system.leader()
        with closing(system.client()) as client:
            cells = [f"{median(pair_s(client) for _ in range(PAIRS)) * 1000:.1f} ms"]
        for fault in FAULTS:
            outages = [episode(system, fault, counts) for _ in range(episodes)]
            cells.append(f"{median(outages):.1f} s")
    cells += [str(counts[name]) for name in ("errors", "lost", "over-issues")]
    return f"| {' | '.join([kind.name, *cells])} |"


def main():
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare")
    parser.add_argument("--episodes", type=at_least(1), default=3, help="of each fault")
    episodes = parser.parse_args().episodes
    sys.stdout.write(f"{HEADING}\n")
    for kind in SYSTEMS:
        row = f"| {kind.name} | needs {kind.lacks} |" if kind.lacks else measure(kind, episodes)
        sys.stdout.write(f"{row}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
