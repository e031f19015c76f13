"""``make soak``: run 200 clients for half an hour while nodes and links fail in turn.

The report compares the resources of each process before and after.

python -m tests.system.chaos.soak --seconds 1800 --clients 200 --seed 1
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from tests.simulation.engine.cli import int_at_least, show_progress
from tests.system.chaos.__main__ import describe_violations
from tests.system.chaos.checkers import Violation
from tests.system.chaos.controller import (
    CLIENT_KINDS,
    ChaosController,
    EpisodeResult,
    make_triad,
    shuffled_kinds,
)
from tests.system.chaos.episodes import KINDS, T
from tests.system.chaos.resources import ResourceMonitor

DEFAULT_SECONDS = 1800.0
DEFAULT_CLIENTS = 200
WARMUP_S = (4.0, 8.0)
# With a fifth of that, 200 simultaneous renewals on two cores take longer than a client's request
# timeout.
HEARTBEAT_S = 1.0
NON_FATAL_KINDS = (
    "freeze partition isolate shattered unreachable lose_reply slow drip disk_full client_link"
).split()
"""Faults that terminate no process. Only these run in the second half, when leaks are measured."""
FATAL_KINDS = "kill stop handover deaf_voter".split()
"""Faults that terminate the master. They run in the first half, along with the others.

Afterwards most clients have connected to every node, and keep a connection to each.
"""


def main(argv: list[str] | None = None) -> int:
    """Run the soak test; return 0 if no guarantee was violated and no process leaked."""
    parser = argparse.ArgumentParser(
        prog="make soak", description=__doc__.splitlines()[0] if __doc__ else ""
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=DEFAULT_SECONDS,
        help=f"duration in seconds (default {DEFAULT_SECONDS:g})",
    )
    parser.add_argument(
        "--clients",
        type=int_at_least(len(CLIENT_KINDS)),
        default=DEFAULT_CLIENTS,
        help=f"number of clients, in {len(CLIENT_KINDS)} processes (default {DEFAULT_CLIENTS})",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="seed of the random numbers (default 1)"
    )
    options = parser.parse_args(argv)
    directory = Path(tempfile.mkdtemp(prefix="palclient-soak-"))
    started_at = time.monotonic()
    with ChaosController(
        options.seed,
        directory,
        make_triad(directory, heartbeat_s=HEARTBEAT_S),
        KINDS,
        clients_per_process=max(2, options.clients // len(CLIENT_KINDS)),
        heartbeat_s=HEARTBEAT_S,
        warmup_s=WARMUP_S,
    ) as controller:
        results = list(run_soak_episodes(controller, options.seed, options.seconds))
        leaks = [Violation("grows", text) for text in controller.resource_monitor.find_leaks()]
    print_report(
        results, controller.resource_monitor, time.monotonic() - started_at, options.clients
    )
    violation_messages = list(describe_violations(results, leaks))
    print_line("\n".join(violation_messages) or "no violation and no growth")
    if violation_messages:
        print_line(f"the clients' histories are kept in {directory}")
        return 1
    shutil.rmtree(directory)
    return 0


def print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def run_soak_episodes(
    controller: ChaosController[T], seed: int, seconds: float
) -> Iterator[EpisodeResult]:
    """Run episodes until the time is up, or the triad or a client fails to recover.

    The first half is a warm-up, whose resource samples are discarded. The second half kills no
    process, so that leaks can accumulate.
    """
    started_at = time.monotonic()
    failure_count = 0
    all_kinds = shuffled_kinds(seed, NON_FATAL_KINDS + FATAL_KINDS)
    non_fatal_kinds = shuffled_kinds(seed, NON_FATAL_KINDS)
    is_warm = False
    for number in count():
        elapsed_s = time.monotonic() - started_at
        if elapsed_s > seconds:
            break
        if not is_warm and elapsed_s > seconds / 2:
            controller.resource_monitor.samples.clear()
            is_warm = True
        kind = next(non_fatal_kinds if is_warm else all_kinds)
        show_progress(
            elapsed_s / seconds,
            f"{elapsed_s:.0f} of {seconds:.0f} s, {number} episodes,"
            f" {failure_count} failed: {kind}",
        )
        result = controller.run_episode(number, kind)
        failure_count += bool(result.violations)
        yield result
        if any(violation.checker == "stuck" for violation in result.violations):
            break
    show_progress(None, "")


def print_report(
    results: list[EpisodeResult], resource_monitor: ResourceMonitor, elapsed_s: float, clients: int
) -> None:
    """Print the run's totals, and the first, middle and last resource sample of each process."""
    kinds = ", ".join(
        f"{kind} {count}"
        for kind, count in sorted(Counter(result.kind for result in results).items())
    )
    print_line(f"{clients} clients, {elapsed_s:.0f} s, {len(results)} episodes ({kinds})")
    print_line(
        f"{sum(result.checkouts for result in results)} checkouts,"
        f" {sum(result.errors for result in results)} errors,"
        f" {sum(result.lost for result in results)} seats lost\n"
    )
    print_line(
        f"{'process':<20} {'readings':>9} {'descriptors':>18} {'threads':>18} {'memory, MiB':>24}"
    )
    for (name, _), samples in resource_monitor.samples.items():
        snapshots = samples[0], samples[len(samples) // 2], samples[-1]
        descriptors = " ".join(f"{usage.descriptors:>5}" for usage in snapshots)
        threads = " ".join(f"{usage.threads:>5}" for usage in snapshots)
        memory = " ".join(f"{usage.memory_kib / 1024:>7.1f}" for usage in snapshots)
        print_line(f"{name:<20} {len(samples):>9} {descriptors:>18} {threads:>18} {memory:>24}")


if __name__ == "__main__":
    sys.exit(main())
