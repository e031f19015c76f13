"""``make prove``: run thousands of histories, then disable every safety rule in turn.

make prove SECONDS=300        # or HISTORIES=40000; SEED=1 sets the first seed

The exit status is 0, EXIT_VIOLATED or EXIT_NOT_CAUGHT, or 2 for invalid arguments.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field, replace
from itertools import islice

from tests.simulation.engine.checks import CHECKERS
from tests.simulation.engine.cli import (
    EXIT_NOT_CAUGHT,
    EXIT_VIOLATED,
    MAX_PRINTED_TRACES,
    int_at_least,
    show_progress,
)
from tests.simulation.engine.history import HistoryOutcome
from tests.simulation.engine.shortcuts import unfrozen_dataclasses
from tests.simulation.engine.shrink import shrink_history
from tests.simulation.fake_triad.history import run_history
from tests.simulation.fake_triad.mutations import MUTATIONS, MutationResult, run_mutation
from tests.simulation.fake_triad.profiles import FLEXNET, PROFILES, FakeTriadFaultProfile
from tests.support.cpus import count_cpus

BATCH_SIZE = 25  # histories per task; a small number keeps the progress display current
FLEXNET_HISTORIES = 50  # with grants="flexnet", and as many replicated, from the same seeds
DEFAULT_SECONDS = 300.0
PROFILES_BY_GRANT_MODE = {
    grants: replace(FLEXNET, grants=grants) for grants in ("flexnet", "replicated")
}


@dataclass(slots=True)
class RunSummary:
    """Totals over all histories of a run."""

    histories: Counter[str] = field(default_factory=Counter)
    violation_counts: Counter[str] = field(default_factory=Counter)
    failed: list[tuple[FakeTriadFaultProfile, int]] = field(default_factory=list)
    grants: int = 0
    masters: int = 0
    cpu_s: float = 0.0

    def add_batch(self, outcomes: list[HistoryOutcome], cpu_s: float) -> None:
        """Add the results and CPU time of a batch of histories."""
        self.cpu_s += cpu_s
        for outcome in outcomes:
            self.histories[outcome.profile] += 1
            self.grants += outcome.grants
            self.masters += outcome.masters
            self.violation_counts.update({violation.checker for violation in outcome.violations})
            if outcome.violations:
                self.failed.append((PROFILES[outcome.profile], outcome.seed))


def run_batch(profile: str, first_seed: int, count: int) -> tuple[list[HistoryOutcome], float]:
    """Run consecutive histories; return the results and the CPU seconds used."""
    started_at = time.process_time()
    gc.freeze()  # exclude imported objects from garbage collection
    gc.disable()  # a history leaves reference cycles; collect them once per batch
    with unfrozen_dataclasses():
        outcomes = [
            run_history(seed, PROFILES[profile]) for seed in range(first_seed, first_seed + count)
        ]
    gc.enable()
    gc.collect()
    return outcomes, time.process_time() - started_at


def plan_batches(seed: int, histories: int | None) -> Iterator[tuple[str, int, int]]:
    """Yield (profile, first seed, count) for each profile in turn, up to ``histories`` if given."""
    planned = 0
    while histories is None or planned < histories:
        for profile in PROFILES:
            count = BATCH_SIZE if histories is None else min(BATCH_SIZE, histories - planned)
            if count <= 0:
                return
            yield profile, seed, count
            planned += count
        seed += BATCH_SIZE


def main(argv: list[str] | None = None) -> int:
    """Run the random histories and mutations, print a report, and return the exit status."""
    options = parse_arguments(argv)
    print(f"Seed {options.seed}; again: {format_rerun_command(options)}", flush=True)
    started_at = time.monotonic()
    with ProcessPoolExecutor(options.jobs) as pool:
        summary = run_histories(pool, options)
        elapsed_s = time.monotonic() - started_at
        mutation_results = [] if options.no_mutations else run_mutations(pool, options.seed)
        over_issued = {} if options.no_mutations else run_flexnet(pool, options.seed)
    print_report(summary, mutation_results, over_issued, elapsed_s)
    # Over-issue is expected in the FLEXnet mode, but is a failure with replication.
    summary.failed += [
        (PROFILES_BY_GRANT_MODE["replicated"], seed) for seed in over_issued.get("replicated", ())
    ]
    for profile, seed in summary.failed[:MAX_PRINTED_TRACES]:
        print(f"\n--- profile {profile.name}, seed {seed}, as few faults as still break it ---")
        print("\n".join(shrink_history(seed, profile, run_history).trace))
    status, verdict = summarize_result(summary, mutation_results, over_issued)
    # Make the rerun command repeat the same histories, however long they take.
    options.seconds = None
    options.histories = sum(summary.histories.values())
    print(f"\n{verdict} Seed {options.seed}; again: {format_rerun_command(options)}")
    return status


def summarize_result(
    summary: RunSummary, mutation_results: list[MutationResult], over_issued: dict[str, list[int]]
) -> tuple[int, str]:
    """Return the exit status and its meaning."""
    missed = [f"{result.rule!r}" for result in mutation_results if result.is_missed]
    # The FLEXnet mode has no replication, so it must over-issue, like a mutation.
    if over_issued and not over_issued["flexnet"]:
        missed.append('grants="flexnet"')
    if summary.failed:
        count = len(summary.failed)
        return EXIT_VIOLATED, f"VIOLATED: the product violated a guarantee in {count} histories."
    if missed:
        return EXIT_NOT_CAUGHT, f"NOT CAUGHT: no checker complained without {', '.join(missed)}."
    return 0, "No guarantee was violated, and every mutation was caught that can be."


def format_rerun_command(options: argparse.Namespace) -> str:
    """Return the command that repeats this run."""
    length = (
        f"HISTORIES={options.histories}"
        if options.histories is not None
        else f"SECONDS={options.seconds or DEFAULT_SECONDS:g}"
    )
    return f"make prove {length} SEED={options.seed}"


def parse_arguments(argv: list[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="make prove", description=__doc__.splitlines()[0] if __doc__ else ""
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=None,
        help=f"seconds to run histories for (default {DEFAULT_SECONDS:g})",
    )
    parser.add_argument(
        "--histories",
        type=int_at_least(1),
        default=None,
        help="number of histories, instead of a duration",
    )
    parser.add_argument("--seed", type=int, default=1, help="first seed (default 1)")
    parser.add_argument(
        "--jobs",
        type=int_at_least(1),
        default=count_cpus(),
        help="processes (default: one per core)",
    )
    parser.add_argument("--no-mutations", action="store_true", help="histories only")
    return parser.parse_args(argv)


def run_histories(pool: ProcessPoolExecutor, options: argparse.Namespace) -> RunSummary:
    """Run histories on all cores until the time or the number is reached."""
    summary = RunSummary()
    seconds = options.seconds or (DEFAULT_SECONDS if options.histories is None else None)
    started_at = time.monotonic()
    batch_plan = plan_batches(options.seed, options.histories)
    running = {pool.submit(run_batch, *task) for task in islice(batch_plan, options.jobs * 2)}
    while running:
        future = next(as_completed(running))
        running.discard(future)
        summary.add_batch(*future.result())
        is_time_up = seconds is not None and time.monotonic() - started_at > seconds
        task = None if is_time_up else next(batch_plan, None)
        if task is not None:
            running.add(pool.submit(run_batch, *task))
        fraction = (
            (time.monotonic() - started_at) / seconds
            if seconds is not None
            else sum(summary.histories.values()) / options.histories
        )
        show_progress(
            fraction, f"{sum(summary.histories.values())} histories, {len(summary.failed)} failed"
        )
        log_progress(summary)
    show_progress(None, "")
    return summary


def log_progress(summary: RunSummary) -> None:
    """Print a line per thousand histories if stderr is a pipe, in case the run is killed."""
    total = sum(summary.histories.values())
    if total % 1000 < BATCH_SIZE and total >= 1000 and not sys.stderr.isatty():
        print(f"{total} histories, {len(summary.failed)} failed", file=sys.stderr, flush=True)


def run_mutations(pool: ProcessPoolExecutor, seed: int) -> list[MutationResult]:
    """Disable each rule until some history fails."""
    futures = {pool.submit(run_mutation, name, seed): name for name in MUTATIONS}
    mutation_results = {}
    for number, future in enumerate(as_completed(futures), 1):
        mutation_results[futures[future]] = future.result()
        show_progress(number / len(futures), f"{number} of {len(futures)} mutations")
    show_progress(None, "")
    return [mutation_results[name] for name in MUTATIONS]


def find_over_issuing_seeds(profile: FakeTriadFaultProfile, seed: int) -> list[int]:
    """Return the seeds at which clients hold more seats than there are."""
    return [
        number
        for number in range(seed, seed + FLEXNET_HISTORIES)
        if any(
            violation.checker == "over-issue"
            for violation in run_history(number, profile).violations
        )
    ]


def run_flexnet(pool: ProcessPoolExecutor, seed: int) -> dict[str, list[int]]:
    """Return the seeds that grant too many seats, with and without seat table replication.

    The mode without replication imitates FLEXnet. A pool of one seat makes over-issue likely.
    """
    seeds_per_mode = pool.map(
        find_over_issuing_seeds,
        PROFILES_BY_GRANT_MODE.values(),
        [seed] * len(PROFILES_BY_GRANT_MODE),
    )
    return dict(zip(PROFILES_BY_GRANT_MODE, seeds_per_mode, strict=True))


def print_report(
    summary: RunSummary,
    mutation_results: list[MutationResult],
    over_issued: dict[str, list[int]],
    elapsed_s: float,
) -> None:
    """Print the totals, the violations per checker and the result of each mutation."""
    total = sum(summary.histories.values())
    print(
        f"{total} histories in {elapsed_s:.0f} s, {total / max(summary.cpu_s, 1e-9):.0f} a second"
        " and core: ",
        end="",
    )
    print(", ".join(f"{profile} {count}" for profile, count in summary.histories.items()))
    print(f"{summary.grants} grants, {summary.masters} changes of the serving node\n")
    print(f"{'checker':<16} {'violated in':>12}   zero of N bounds the rate at 95 %")
    for checker in CHECKERS:
        violations = summary.violation_counts[checker]
        # The rule of three: no event in N trials bounds the rate below 3/N, at 95% confidence.
        bound = f"below 1 in {total / 3:.0f}" if not violations and total else ""
        print(f"{checker:<16} {violations:>12}   {bound}")
    if mutation_results:
        print(f"\n{'rule switched off':<64} {'caught in':>12}   by")
        for result in mutation_results:
            print(result.format_row())
    if over_issued:
        comparison = ", ".join(
            f'grants="{mode}" in {len(seeds)} of {FLEXNET_HISTORIES}'
            for mode, seeds in over_issued.items()
        )
        print(f"\nover-issue with the same seeds: {comparison}")


if __name__ == "__main__":
    sys.exit(main())
