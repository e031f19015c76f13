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

from tests.simulation.fake_triad.prove import at_least, progress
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

DEFAULT_SECONDS, DEFAULT_CLIENTS = 1800.0, 200
WARMUP_S = (4.0, 8.0)
# With a fifth of that, 200 simultaneous renewals on two cores take longer than a client's request
# timeout.
HEARTBEAT_S = 1.0
LASTING = (
    "freeze partition isolate shattered unreachable lose_reply slow drip disk_full client_link"
).split()
"""Faults that end no process.

They fill the second half of the run, in which the living processes are measured.
"""
ENDING = "kill stop handover deaf_voter".split()
"""Faults that end a master's process; they run in the first half, with the others.

Afterwards most clients have connected to every node, and keep a connection to each.
"""


def main(argv: list[str] | None = None) -> int:
    """Return 0 if no guarantee was violated and no process grew."""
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
        type=at_least(len(CLIENT_KINDS)),
        default=DEFAULT_CLIENTS,
        help=f"number of clients, in {len(CLIENT_KINDS)} processes (default {DEFAULT_CLIENTS})",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="seed of the random numbers (default 1)"
    )
    options = parser.parse_args(argv)
    directory, started_at = Path(tempfile.mkdtemp(prefix="palclient-soak-")), time.monotonic()
    with ChaosController(
        options.seed,
        directory,
        make_triad(directory, heartbeat_s=HEARTBEAT_S),
        KINDS,
        clients_per_process=max(2, options.clients // len(CLIENT_KINDS)),
        heartbeat_s=HEARTBEAT_S,
        warmup_s=WARMUP_S,
    ) as controller:
        results = list(soaked(controller, options.seed, options.seconds))
        grown = [Violation("grows", text) for text in controller.resource_monitor.find_leaks()]
    report(results, controller.resource_monitor, time.monotonic() - started_at, options.clients)
    violation_messages = list(describe_violations(results, grown))
    say("\n".join(violation_messages) or "no violation and no growth")
    if violation_messages:
        say(f"the clients' histories are kept in {directory}")
        return 1
    shutil.rmtree(directory)
    return 0


def say(line: str) -> None:
    """Print a line."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def soaked(controller: ChaosController[T], seed: int, seconds: float) -> Iterator[EpisodeResult]:
    """Run episodes until the time is up or one gets stuck.

    Discard the measurements of the first half.
    """
    started_at, failed = time.monotonic(), 0
    every, lasting, is_warm = (
        shuffled_kinds(seed, LASTING + ENDING),
        shuffled_kinds(seed, LASTING),
        False,
    )
    for number in count():
        passed_s = time.monotonic() - started_at
        if passed_s > seconds:
            break
        if not is_warm and passed_s > seconds / 2:
            controller.resource_monitor.samples.clear()
            is_warm = True
        kind = next(lasting if is_warm else every)
        progress(
            passed_s / seconds,
            f"{passed_s:.0f} of {seconds:.0f} s, {number} episodes, {failed} failed: {kind}",
        )
        result = controller.run_episode(number, kind)
        failed += bool(result.violations)
        yield result
        if any(violation.checker == "stuck" for violation in result.violations):
            break
    progress(None, "")


def report(
    results: list[EpisodeResult], resource_monitor: ResourceMonitor, elapsed_s: float, clients: int
) -> None:
    """Return the counts of the run and the resources that each idle process used.

    They are those at the beginning, in the middle and at the end of the second half.
    """
    kinds = ", ".join(
        f"{kind} {count}"
        for kind, count in sorted(Counter(result.kind for result in results).items())
    )
    say(f"{clients} clients, {elapsed_s:.0f} s, {len(results)} episodes ({kinds})")
    say(
        f"{sum(o.checkouts for o in results)} checkouts, {sum(o.errors for o in results)} errors,"
        f" {sum(o.lost for o in results)} seats lost\n"
    )
    say(f"{'process':<20} {'readings':>9} {'descriptors':>18} {'threads':>18} {'memory, MiB':>24}")
    for (name, _), taken in resource_monitor.samples.items():
        three = taken[0], taken[len(taken) // 2], taken[-1]
        descriptors = " ".join(f"{each.descriptors:>5}" for each in three)
        threads = " ".join(f"{each.threads:>5}" for each in three)
        memory = " ".join(f"{each.memory_kib / 1024:>7.1f}" for each in three)
        say(f"{name:<20} {len(taken):>9} {descriptors:>18} {threads:>18} {memory:>24}")


if __name__ == "__main__":
    sys.exit(main())
