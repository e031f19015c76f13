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
from tests.system.chaos.controller import MEMBER_KINDS, Outcome, Run, deck, new_triad
from tests.system.chaos.episodes import KINDS, T
from tests.system.chaos.gauges import Reading
from tests.system.chaos.tables import FAILOVERS, FOOT, HEAD, figures
from tests.system.chaos.verdict import CHECKERS, Violation

DEFAULT_EPISODES = 36
NOTHING = Reading(0, 0, 0)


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
            f"then this many episodes each of {', '.join(FAILOVERS)}, in a separate table"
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
            f"client processes, half on threads, half on asyncio (default {len(MEMBER_KINDS)};"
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
    folder, began = Path(tempfile.mkdtemp(prefix="palclient-chaos-")), time.monotonic()
    mixed = list(islice(deck(options.seed, kinds), options.episodes))
    losses = list(islice(deck(options.seed, FAILOVERS), options.failovers * len(FAILOVERS)))
    parts = {
        "episodes": part(
            options.seed, folder / "episodes", options.clients or len(MEMBER_KINDS), mixed
        ),
        "failovers": part(options.seed, folder / "failovers", options.clients or 1, losses),
    }
    complaints = [
        line for each in parts.values() for line in describe_violations(each.outcomes, each.grown)
    ]
    show = show_json if options.json else show_tables
    show(options.seed, time.monotonic() - began, parts, complaints)
    if complaints:
        print(f"the clients' histories are kept in {folder}", file=sys.stderr)
        return 1
    shutil.rmtree(folder)
    return 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The episodes of one set of clients: results, largest growth of a process, violations."""

    outcomes: Sequence[Outcome] = ()
    most: Reading = NOTHING
    grown: Sequence[Violation] = ()


def part(seed: int, folder: Path, clients: int, kinds: Sequence[str]) -> Part:
    """Run these episodes with ``clients`` client processes."""
    if not kinds:
        return Part()
    folder.mkdir()
    members = list(islice(cycle(MEMBER_KINDS), clients))
    with Run(seed, folder, new_triad(folder), KINDS, members=members) as run:
        outcomes = tuple(played(run, kinds))
        return Part(
            outcomes=outcomes,
            most=run.gauges.most(),
            grown=tuple(Violation("grows", text) for text in run.gauges.grown()),
        )


def played(run: Run[T], kinds: Sequence[str]) -> Iterator[Outcome]:
    """Run them in order until one gets stuck."""
    failed = 0
    for number, kind in enumerate(kinds):
        progress(number / len(kinds), f"{number} of {len(kinds)} episodes, {failed} failed: {kind}")
        outcome = run.play(number, kind)
        failed += bool(outcome.violations)
        yield outcome
        if any(violation.checker == "stuck" for violation in outcome.violations):
            break
    progress(None, "")


def show_tables(
    seed: int, took_s: float, parts: Mapping[str, Part], complaints: Sequence[str]
) -> None:
    """Print the tables."""
    print(
        f"{sum(len(each.outcomes) for each in parts.values())} episodes in {took_s:.0f} s, seed"
        f" {seed}"
    )
    for name, each in parts.items():
        if each.outcomes:
            print(f"\n{name}\n{HEAD}")
            print("\n".join(row.line() for row in figures(each.outcomes)))
            print(FOOT)
            print(
                f"largest growth of a process: {each.most.descriptors} descriptors,"
                f" {each.most.threads} threads, {each.most.memory_kib / 1024:.1f} MiB"
            )
    print(f"\n{chr(10).join(complaints) or 'no violation'}")


def show_json(
    seed: int, took_s: float, parts: Mapping[str, Part], complaints: Sequence[str]
) -> None:
    """Print the results as JSON."""
    rows = {name: [asdict(row) for row in figures(each.outcomes)] for name, each in parts.items()}
    most = {name: asdict(each.most) for name, each in parts.items()}
    print(
        json.dumps(
            {
                "seed": seed,
                "took_s": took_s,
                **rows,
                "grew_most": most,
                "violations": list(complaints),
            },
            indent=1,
        )
    )


def describe_violations(outcomes: Sequence[Outcome], grown: Sequence[Violation]) -> Iterator[str]:
    """Describe each violation: its meaning and the command that repeats its episode."""
    for outcome in outcomes:
        for checker in dict.fromkeys(violation.checker for violation in outcome.violations):
            details = [
                violation.detail.splitlines()[0]
                for violation in outcome.violations
                if violation.checker == checker
            ]
            yield (
                f"episode {outcome.number}, {outcome.kind} ({outcome.note}): {checker},"
                f" {CHECKERS[checker]}: {len(details)}, first {details[0]}"
            )
    for violation in grown:
        yield f"{violation.checker}: {violation.detail}"


if __name__ == "__main__":
    sys.exit(main())
