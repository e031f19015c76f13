"""``make prove``: run thousands of histories, then disable every safety rule in turn.

make prove SECONDS=300        # or HISTORIES=40000, and SEED=1 to begin elsewhere

The exit status is 0, or VIOLATED, or NOT_CAUGHT; 2 is a mistake in the arguments.
"""

from __future__ import annotations

import argparse
import gc
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field, replace
from itertools import islice

from tests.simulation.fake_triad.checks import CHECKERS
from tests.simulation.fake_triad.history import Outcome, play
from tests.simulation.fake_triad.mutations import MUTATIONS, Caught, try_mutation
from tests.simulation.fake_triad.profiles import FLEXNET, PROFILES, Profile
from tests.simulation.fake_triad.shortcuts import no_guards
from tests.simulation.fake_triad.shrink import shrunk
from tests.support.cpus import count_cpus

BATCH = 25  # histories per task; a small number keeps the progress display current
FLEXNET_HISTORIES = 50  # with grants="flexnet", and as many replicated, from the same seeds
DEFAULT_SECONDS = 300.0
MODES = {grants: replace(FLEXNET, grants=grants) for grants in ("flexnet", "replicated")}
STORIES = 3  # of failing seeds, printed
VIOLATED = 1  # the product broke a guarantee
NOT_CAUGHT = 3  # the checkers missed a disabled rule


@dataclass(slots=True)
class Tally:
    """Counts of what was run and what was found."""

    histories: Counter[str] = field(default_factory=Counter)
    broken: Counter[str] = field(default_factory=Counter)
    failed: list[tuple[Profile, int]] = field(default_factory=list)
    grants: int = 0
    masters: int = 0
    busy_s: float = 0.0

    def take(self, outcomes: list[Outcome], busy_s: float) -> None:
        """Add a batch."""
        self.busy_s += busy_s
        for outcome in outcomes:
            self.histories[outcome.profile] += 1
            self.grants += outcome.grants
            self.masters += outcome.masters
            self.broken.update({violation.checker for violation in outcome.violations})
            if outcome.violations:
                self.failed.append((PROFILES[outcome.profile], outcome.seed))


def play_batch(profile: str, first_seed: int, count: int) -> tuple[list[Outcome], float]:
    """Run consecutive histories; return the results and the CPU seconds used."""
    began = time.process_time()
    gc.freeze()  # exclude imported objects from garbage collection
    gc.disable()  # a history leaves reference cycles; collect them once per batch
    with no_guards():
        outcomes = [play(seed, PROFILES[profile]) for seed in range(first_seed, first_seed + count)]
    gc.enable()
    gc.collect()
    return outcomes, time.process_time() - began


def batches(seed: int, histories: int | None) -> Iterator[tuple[str, int, int]]:
    """Yield the batches, one profile after another, without end or up to ``histories``."""
    planned = 0
    while histories is None or planned < histories:
        for profile in PROFILES:
            count = BATCH if histories is None else min(BATCH, histories - planned)
            if count <= 0:
                return
            yield profile, seed, count
            planned += count
        seed += BATCH


def main(argv: list[str] | None = None) -> int:
    """Run everything and print the table; return the exit status."""
    options = arguments(argv)
    print(f"Seed {options.seed}; again: {again(options)}", flush=True)
    began = time.monotonic()
    with ProcessPoolExecutor(options.jobs) as pool:
        tally = run_histories(pool, options)
        played_s = time.monotonic() - began
        caught = [] if options.no_mutations else run_mutations(pool, options.seed)
        over_issued = {} if options.no_mutations else run_flexnet(pool, options.seed)
    show(tally, caught, over_issued, played_s)
    tally.failed += [(MODES["replicated"], seed) for seed in over_issued.get("replicated", ())]
    for profile, seed in tally.failed[:STORIES]:
        print(f"\n--- profile {profile.name}, seed {seed}, as few faults as still break it ---")
        print("\n".join(shrunk(seed, profile).trace))
    status, verdict = judged(tally, caught, over_issued)
    options.seconds, options.histories = None, sum(tally.histories.values())
    print(f"\n{verdict} Seed {options.seed}; again: {again(options)}")
    return status


def judged(
    tally: Tally, caught: list[Caught], over_issued: dict[str, list[int]]
) -> tuple[int, str]:
    """Return the exit status and its meaning."""
    missed = [f"{one.rule!r}" for one in caught if one.is_missed]
    if over_issued and not over_issued["flexnet"]:
        missed.append('grants="flexnet"')
    if tally.failed:
        count = len(tally.failed)
        return VIOLATED, f"VIOLATED: the product violated a guarantee in {count} histories."
    if missed:
        return NOT_CAUGHT, f"NOT CAUGHT: no checker complained without {', '.join(missed)}."
    return 0, "No guarantee was violated, and every mutation was caught that can be."


def again(options: argparse.Namespace) -> str:
    """Return the command that repeats this run."""
    length = (
        f"HISTORIES={options.histories}"
        if options.histories is not None
        else f"SECONDS={options.seconds or DEFAULT_SECONDS:g}"
    )
    return f"make prove {length} SEED={options.seed}"


def arguments(argv: list[str] | None) -> argparse.Namespace:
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
        type=at_least(1),
        default=None,
        help="number of histories, instead of a duration",
    )
    parser.add_argument("--seed", type=int, default=1, help="first seed (default 1)")
    parser.add_argument(
        "--jobs",
        type=at_least(1),
        default=count_cpus(),
        help="processes (default: one per core)",
    )
    parser.add_argument("--no-mutations", action="store_true", help="histories only")
    return parser.parse_args(argv)


def at_least(least: int) -> Callable[[str], int]:
    """Return an argparse type for whole numbers of at least ``least``."""

    def number(text: str) -> int:
        if not text.isdecimal() or int(text) < least:
            raise argparse.ArgumentTypeError(f"must be an integer from {least}, got {text!a}")
        return int(text)

    return number


def run_histories(pool: ProcessPoolExecutor, options: argparse.Namespace) -> Tally:
    """Run histories on all cores until the time or the number is reached."""
    tally = Tally()
    seconds = options.seconds or (DEFAULT_SECONDS if options.histories is None else None)
    began = time.monotonic()
    work = batches(options.seed, options.histories)
    running = {pool.submit(play_batch, *task) for task in islice(work, options.jobs * 2)}
    while running:
        done = next(as_completed(running))
        running.discard(done)
        tally.take(*done.result())
        is_time_up = seconds is not None and time.monotonic() - began > seconds
        task = None if is_time_up else next(work, None)
        if task is not None:
            running.add(pool.submit(play_batch, *task))
        share = (
            (time.monotonic() - began) / seconds
            if seconds is not None
            else sum(tally.histories.values()) / options.histories
        )
        progress(share, f"{sum(tally.histories.values())} histories, {len(tally.failed)} failed")
        report_thousands(tally)
    progress(None, "")
    return tally


def report_thousands(tally: Tally) -> None:
    """In a pipe, print a line for every thousand histories: what a run that is killed leaves."""
    total = sum(tally.histories.values())
    if total % 1000 < BATCH and total >= 1000 and not sys.stderr.isatty():
        print(f"{total} histories, {len(tally.failed)} failed", file=sys.stderr, flush=True)


def run_mutations(pool: ProcessPoolExecutor, seed: int) -> list[Caught]:
    """Disable each rule until some history fails."""
    futures = {pool.submit(try_mutation, name, seed): name for name in MUTATIONS}
    caught = {}
    for number, future in enumerate(as_completed(futures), 1):
        caught[futures[future]] = future.result()
        progress(number / len(futures), f"{number} of {len(futures)} mutations")
    progress(None, "")
    return [caught[name] for name in MUTATIONS]


def over_issues(profile: Profile, seed: int) -> list[int]:
    """Return the seeds at which clients hold more seats than there are."""
    return [
        number
        for number in range(seed, seed + FLEXNET_HISTORIES)
        if any(each.checker == "over-issue" for each in play(number, profile).violations)
    ]


def run_flexnet(pool: ProcessPoolExecutor, seed: int) -> dict[str, list[int]]:
    """Compare a triad that does not replicate its table (E9) with one that does.

    Both use a profile that makes over-issue likely: a pool of one seat.
    """
    found = pool.map(over_issues, MODES.values(), [seed] * len(MODES))
    return dict(zip(MODES, found, strict=True))


def progress(share: float | None, text: str) -> None:
    """Show a progress bar on a terminal, nothing in a pipe; None clears it."""
    if not sys.stderr.isatty():
        return
    if share is None:
        print("\r\x1b[K", end="", file=sys.stderr, flush=True)
    else:
        done = int(30 * min(1.0, share))
        print(
            f"\r[{'#' * done}{'.' * (30 - done)}] {text}\x1b[K", end="", file=sys.stderr, flush=True
        )


def show(
    tally: Tally, caught: list[Caught], over_issued: dict[str, list[int]], took_s: float
) -> None:
    """Print the table."""
    total = sum(tally.histories.values())
    print(
        f"{total} histories in {took_s:.0f} s, {total / max(tally.busy_s, 1e-9):.0f} a second and"
        " core: ",
        end="",
    )
    print(", ".join(f"{profile} {count}" for profile, count in tally.histories.items()))
    print(f"{tally.grants} grants, {tally.masters} changes of the serving node\n")
    print(f"{'checker':<16} {'violated in':>12}   zero of N bounds the rate at 95 %")
    for checker in CHECKERS:
        broken = tally.broken[checker]
        bound = f"below 1 in {total / 3:.0f}" if not broken and total else ""
        print(f"{checker:<16} {broken:>12}   {bound}")
    if caught:
        print(f"\n{'rule switched off':<64} {'caught in':>12}   by")
        for one in caught:
            print(one.line())
    if over_issued:
        found = ", ".join(
            f'grants="{mode}" in {len(seeds)} of {FLEXNET_HISTORIES}'
            for mode, seeds in over_issued.items()
        )
        print(f"\nover-issue with the same seeds: {found}")


if __name__ == "__main__":
    sys.exit(main())
