"""Compare a palserver triad with seat pools on Redis and etcd while the leader fails.

python -m benchmarks.compare --episodes 3

Three clients fill a small pool, and a fourth keeps requesting a seat from it.
A fifth checks out a seat from a large pool, and releases it, ten times a second.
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

from benchmarks.compare.pool_clients import POOLS, TTL_S
from benchmarks.compare.systems import SYSTEMS
from tests.simulation.engine.cli import int_at_least

# Fault: (the process method that causes it, the method that repairs it).
FAULTS = {"killed": ("kill", "restart"), "frozen": ("pause", "resume")}
FAULT_S = TTL_S + 2
RECOVERY_S = TTL_S / 3 + 2
"""A fault lasts longer than the TTL, and every holder renews once during the recovery."""
POLL_INTERVAL_S = 0.1
LATENCY_ROUNDS = 30
ROUND_SAMPLES = 10

HEADING = """\
| system | checkout + check-in | outage, killed | outage, frozen | errors | seats lost | excess |
|---|---|---|---|---|---|---|"""


def measure_latency_s(client):
    """Return the duration of one checkout and check-in."""
    started_at = time.monotonic()
    assert client.checkout("MANY")
    client.checkin()
    return time.monotonic() - started_at


def measure_latencies_s(system_classes):
    """Return each system's median latency. They take turns, since the machine's speed varies."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        clients = {}
        for system_class in system_classes:
            system = system_class(Path(directory, system_class.name), stack)
            system.wait_for_leader()
            clients[system_class] = stack.enter_context(closing(system.new_client()))
        samples = {system_class: [] for system_class in system_classes}
        for _ in range(LATENCY_ROUNDS):
            for system_class, client in clients.items():
                samples[system_class] += [measure_latency_s(client) for _ in range(ROUND_SAMPLES)]
    return {system_class: median(times_s) for system_class, times_s in samples.items()}


def measure_outage_s(client, stop_event, counts):
    """Check out repeatedly until stopped, and return the longest gap between two grants."""
    grant_times = [time.monotonic()]
    while not stop_event.wait(POLL_INTERVAL_S):
        try:
            assert client.checkout("MANY")
            grant_times.append(time.monotonic())
            client.checkin()
        except TimeoutError:
            counts["errors"] += 1
    return max(later - earlier for earlier, later in pairwise([*grant_times, time.monotonic()]))


def detect_excess_seat(client, holders, stop_event):
    """Poll the full pool. Return whether it grants a seat while all existing leases are valid."""
    while not stop_event.wait(POLL_INTERVAL_S):
        with suppress(TimeoutError):
            if client.checkout("FEW"):
                is_extra = all(holder.is_valid for holder in holders)
                client.checkin()
                return is_extra
    return False


def run_episode(system, fault, counts):
    """Inject a fault into the leader's machine, repair it, and return the outage in seconds.

    Errors, lost seats and excess seats are added to ``counts``.
    """
    machine = system.machines[system.wait_for_leader()]
    stop_event = threading.Event()
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        # Holders fill the small pool FEW. One extra client times the outage, and another tries to
        # get a seat beyond the pool's limit.
        clients = [
            stack.enter_context(closing(system.new_client())) for _ in range(POOLS["FEW"] + 2)
        ]
        outage_probe, excess_probe, *holders = clients
        assert all(holder.checkout("FEW") for holder in holders)

        try:
            outage = pool.submit(measure_outage_s, outage_probe, stop_event, counts)
            excess_seat = pool.submit(detect_excess_seat, excess_probe, holders, stop_event)
            time.sleep(random.uniform(1, 2))  # Fail at a random point between two heartbeats.
            # Call the method that causes the fault (kill, pause), then the one that repairs it.
            for method_name, wait_s in zip(FAULTS[fault], (FAULT_S, RECOVERY_S), strict=True):
                for process in machine:
                    getattr(process, method_name)()
                time.sleep(wait_s)
        finally:
            stop_event.set()

        counts["excess"] += excess_seat.result()
        for holder in holders:
            counts["lost"] += not holder.is_valid
            holder.checkin()
        return outage.result()


def measure_system(system_class, latency_s, episodes):
    """Measure one system's outages, and return its row of the Markdown table."""
    counts = Counter()
    cells = [f"{latency_s * 1000:.1f} ms"]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        system = system_class(Path(directory), stack)
        for fault in FAULTS:
            outages = [run_episode(system, fault, counts) for _ in range(episodes)]
            cells.append(f"{median(outages):.1f} s")
    cells += [str(counts[name]) for name in ("errors", "lost", "excess")]
    return f"| {' | '.join([system_class.name, *cells])} |"


def main():
    """Measure each installed system, and print a Markdown table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.compare")
    parser.add_argument("--episodes", type=int_at_least(1), default=3, help="episodes per fault")
    episodes = parser.parse_args().episodes
    latencies_s = measure_latencies_s([system for system in SYSTEMS if not system.missing_tools])
    sys.stdout.write(f"{HEADING}\n")
    for system_class in SYSTEMS:
        row = (
            f"| {system_class.name} | needs {system_class.missing_tools} |"
            if system_class.missing_tools
            else measure_system(system_class, latencies_s[system_class], episodes)
        )
        sys.stdout.write(f"{row}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
