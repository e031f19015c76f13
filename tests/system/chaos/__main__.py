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

from tests.simulation.fake_triad.prove import at_least, progress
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
NOTHING = ResourceUsage(0, 0, 0)


def main(argv: list[str] | None = None) -> int:
    """Run the episodes; return 0 if no guarantee was violated."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.chaos", description=__doc__.splitlines()[0] if __doc__ else ""
    )
    parser.add_argument(
        "--episodes",
        type=at_least(0),
        default=DEFAULT_EPISODES,
        help=f"number of episodes, of all kinds in turn (default {DEFAULT_EPISODES})",
    )
    parser.add_argument(
        "--failovers",
        type=at_least(0),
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
        type=at_least(1),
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
    if strangers := [kind for kind in kinds if kind not in KINDS]:
        parser.error(f"unknown kind {strangers[0]!r}; must be one of {', '.join(KINDS)}")
    directory, started_at = Path(tempfile.mkdtemp(prefix="palclient-chaos-")), time.monotonic()
    mixed = list(islice(shuffled_kinds(options.seed, kinds), options.episodes))
    losses = list(
        islice(
            shuffled_kinds(options.seed, FAILOVER_KINDS), options.failovers * len(FAILOVER_KINDS)
        )
    )
    parts = {
        "episodes": part(
            options.seed, directory / "episodes", options.clients or len(CLIENT_KINDS), mixed
        ),
        "failovers": part(options.seed, directory / "failovers", options.clients or 1, losses),
    }
    violation_messages = [
        line for each in parts.values() for line in describe_violations(each.results, each.grown)
    ]
    show = show_json if options.json else show_tables
    show(options.seed, time.monotonic() - started_at, parts, violation_messages)
    if violation_messages:
        print(f"the clients' histories are kept in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The episodes of one set of clients: results, largest growth of a process, violations."""

    results: Sequence[EpisodeResult] = ()
    most: ResourceUsage = NOTHING
    grown: Sequence[Violation] = ()


def part(seed: int, directory: Path, client_count: int, kinds: Sequence[str]) -> Part:
    """Run these episodes with ``clients`` client processes."""
    if not kinds:
        return Part()
    directory.mkdir()
    client_kinds = list(islice(cycle(CLIENT_KINDS), client_count))
    with ChaosController(
        seed, directory, make_triad(directory), KINDS, client_kinds=client_kinds
    ) as controller:
        results = tuple(played(controller, kinds))
        return Part(
            results=results,
            most=controller.resource_monitor.max_growth(),
            grown=tuple(
                Violation("grows", text) for text in controller.resource_monitor.find_leaks()
            ),
        )


def played(controller: ChaosController[T], kinds: Sequence[str]) -> Iterator[EpisodeResult]:
    """Run them in order until one gets stuck."""
    failed = 0
    for number, kind in enumerate(kinds):
        progress(number / len(kinds), f"{number} of {len(kinds)} episodes, {failed} failed: {kind}")
        result = controller.run_episode(number, kind)
        failed += bool(result.violations)
        yield result
        if any(violation.checker == "stuck" for violation in result.violations):
            break
    progress(None, "")


def show_tables(
    seed: int, elapsed_s: float, parts: Mapping[str, Part], violation_messages: Sequence[str]
) -> None:
    """Print the tables."""
    print(
        f"{sum(len(each.results) for each in parts.values())} episodes in {elapsed_s:.0f} s, seed"
        f" {seed}"
    )
    for name, each in parts.items():
        if each.results:
            print(f"\n{name}\n{TABLE_HEADER}")
            print("\n".join(row.line() for row in summarize_by_kind(each.results)))
            print(TABLE_FOOTER)
            print(
                f"largest growth of a process: {each.most.descriptors} descriptors,"
                f" {each.most.threads} threads, {each.most.memory_kib / 1024:.1f} MiB"
            )
    print(f"\n{chr(10).join(violation_messages) or 'no violation'}")


def show_json(
    seed: int, elapsed_s: float, parts: Mapping[str, Part], violation_messages: Sequence[str]
) -> None:
    """Print the results as JSON."""
    rows = {
        name: [asdict(row) for row in summarize_by_kind(each.results)]
        for name, each in parts.items()
    }
    most = {name: asdict(each.most) for name, each in parts.items()}
    print(
        json.dumps(
            {
                "seed": seed,
                "took_s": elapsed_s,
                **rows,
                "grew_most": most,
                "violations": list(violation_messages),
            },
            indent=1,
        )
    )


def describe_violations(
    results: Sequence[EpisodeResult], grown: Sequence[Violation]
) -> Iterator[str]:
    """Describe each violation: its meaning and the command that repeats its episode."""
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
    for violation in grown:
        yield f"{violation.checker}: {violation.detail}"


if __name__ == "__main__":
    sys.exit(main())
