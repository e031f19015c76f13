"""``python -m tests.system.chaos``: inject faults into real processes and check the result.

Each episode kills, freezes or isolates something. The output is one table; the exit status is 0
when no guarantee was violated.

python -m tests.system.chaos --episodes 300 --seed 7          # or --kinds kill,freeze
python -m tests.system.chaos --episodes 0 --failovers 50      # the failover table alone
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from itertools import cycle, islice
from pathlib import Path

from tests.simulation.engine.cli import int_at_least, show_progress
from tests.system.chaos.checkers import CHECKERS, Violation
from tests.system.chaos.controller import (
    CLIENT_KINDS,
    ChaosController,
    EpisodeResult,
    make_triad,
    shuffled_kinds,
)
from tests.system.chaos.episodes import KINDS, T
from tests.system.chaos.resources import ResourceUsage
from tests.system.chaos.tables import FAILOVER_KINDS, TABLE_FOOTER, TABLE_HEADER, summarize_by_kind

DEFAULT_EPISODES = 36
NO_GROWTH = ResourceUsage(0, 0, 0)


def main(argv: list[str] | None = None) -> int:
    """Run the episodes; return 0 if no guarantee was violated."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.chaos", description=__doc__.splitlines()[0] if __doc__ else ""
    )
    parser.add_argument(
        "--episodes",
        type=int_at_least(0),
        default=DEFAULT_EPISODES,
        help=f"number of episodes, of all kinds in turn (default {DEFAULT_EPISODES})",
    )
    parser.add_argument(
        "--failovers",
        type=int_at_least(0),
        default=0,
        help=(
            f"then this many episodes each of {', '.join(FAILOVER_KINDS)}, in a separate table"
            " (default 0)"
        ),
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="seed of the random numbers (default 1)"
    )
    parser.add_argument(
        "--kinds", default=",".join(KINDS), help=f"comma-separated, of {', '.join(KINDS)}"
    )
    parser.add_argument(
        "--clients",
        type=int_at_least(1),
        default=None,
        help=(
            f"client processes, half on threads, half on asyncio (default {len(CLIENT_KINDS)};"
            " one for the failover table, which measures the client and not the machine)"
        ),
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="print figures and violations as one JSON object instead of tables",
    )
    options = parser.parse_args(argv)
    kinds = [kind for kind in options.kinds.split(",") if kind]
    if unknown_kinds := [kind for kind in kinds if kind not in KINDS]:
        parser.error(f"unknown kind {unknown_kinds[0]!r}; must be one of {', '.join(KINDS)}")
    directory = Path(tempfile.mkdtemp(prefix="palclient-chaos-"))
    started_at = time.monotonic()
    mixed_kinds = list(islice(shuffled_kinds(options.seed, kinds), options.episodes))
    failover_kinds = list(
        islice(
            shuffled_kinds(options.seed, FAILOVER_KINDS), options.failovers * len(FAILOVER_KINDS)
        )
    )
    batches = {
        "episodes": run_batch(
            options.seed, directory / "episodes", options.clients or len(CLIENT_KINDS), mixed_kinds
        ),
        "failovers": run_batch(
            options.seed, directory / "failovers", options.clients or 1, failover_kinds
        ),
    }
    violation_messages = [
        line
        for batch in batches.values()
        for line in describe_violations(batch.results, batch.leaks)
    ]
    print_report = print_json if options.json else print_tables
    print_report(options.seed, time.monotonic() - started_at, batches, violation_messages)
    if violation_messages:
        print(f"the clients' histories are kept in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchResult:
    """The results of a series of episodes that ran on the same triad and clients."""

    results: Sequence[EpisodeResult] = ()
    max_growth: ResourceUsage = NO_GROWTH
    leaks: Sequence[Violation] = ()


def run_batch(seed: int, directory: Path, client_count: int, kinds: Sequence[str]) -> BatchResult:
    """Start a fake triad and its clients, run one episode per item of ``kinds``, and find leaks."""
    if not kinds:
        return BatchResult()
    directory.mkdir()
    client_kinds = list(islice(cycle(CLIENT_KINDS), client_count))
    with ChaosController(
        seed, directory, make_triad(directory), KINDS, client_kinds=client_kinds
    ) as controller:
        results = tuple(run_episodes(controller, kinds))
        return BatchResult(
            results=results,
            max_growth=controller.resource_monitor.max_growth(),
            leaks=tuple(
                Violation("grows", text) for text in controller.resource_monitor.find_leaks()
            ),
        )


def run_episodes(controller: ChaosController[T], kinds: Sequence[str]) -> Iterator[EpisodeResult]:
    """Yield each episode's result. Stop early if the triad or a client fails to recover."""
    failure_count = 0
    for number, kind in enumerate(kinds):
        show_progress(
            number / len(kinds),
            f"{number} of {len(kinds)} episodes, {failure_count} failed: {kind}",
        )
        result = controller.run_episode(number, kind)
        failure_count += bool(result.violations)
        yield result
        if any(violation.checker == "stuck" for violation in result.violations):
            break
    show_progress(None, "")


def print_tables(
    seed: int,
    elapsed_s: float,
    batches: Mapping[str, BatchResult],
    violation_messages: Sequence[str],
) -> None:
    """Print a summary table for each batch of episodes, followed by any violations."""
    print(
        f"{sum(len(batch.results) for batch in batches.values())} episodes in {elapsed_s:.0f} s,"
        f" seed {seed}"
    )
    for name, batch in batches.items():
        if batch.results:
            print(f"\n{name}\n{TABLE_HEADER}")
            print("\n".join(row.format() for row in summarize_by_kind(batch.results)))
            print(TABLE_FOOTER)
            print(
                f"largest growth of a process: {batch.max_growth.descriptors} descriptors,"
                f" {batch.max_growth.threads} threads,"
                f" {batch.max_growth.memory_kib / 1024:.1f} MiB"
            )
    print(f"\n{chr(10).join(violation_messages) or 'no violation'}")


def print_json(
    seed: int,
    elapsed_s: float,
    batches: Mapping[str, BatchResult],
    violation_messages: Sequence[str],
) -> None:
    """Print the results as JSON."""
    rows = {
        name: [asdict(row) for row in summarize_by_kind(batch.results)]
        for name, batch in batches.items()
    }
    max_growth = {name: asdict(batch.max_growth) for name, batch in batches.items()}
    print(
        json.dumps(
            {
                "seed": seed,
                "took_s": elapsed_s,
                **rows,
                "grew_most": max_growth,
                "violations": list(violation_messages),
            },
            indent=1,
        )
    )


def describe_violations(
    results: Sequence[EpisodeResult], leaks: Sequence[Violation]
) -> Iterator[str]:
    """Yield one line for each failed checker of each episode, and one for each resource leak."""
    for result in results:
        for checker in dict.fromkeys(violation.checker for violation in result.violations):
            details = [
                violation.detail.splitlines()[0]
                for violation in result.violations
                if violation.checker == checker
            ]
            yield (
                f"episode {result.number}, {result.kind} ({result.note}): {checker},"
                f" {CHECKERS[checker]}: {len(details)}, first {details[0]}"
            )
    for violation in leaks:
        yield f"{violation.checker}: {violation.detail}"


if __name__ == "__main__":
    sys.exit(main())
