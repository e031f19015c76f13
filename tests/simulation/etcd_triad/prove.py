"""The first part of ``make prove``: histories of palserver on etcd, its mutations, and sites.

python -m tests.simulation.etcd_triad.prove --histories 5000 --seed 1
python -m tests.simulation.etcd_triad.prove --replay mixed --seed 17    # prints that one history
python -m tests.simulation.etcd_triad.prove --replay site --seed 17     # prints that one site

The exit status is that of the fake triad's simulation.
"""

import argparse
import gc
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from itertools import cycle, islice

from tests.simulation.engine.cli import (
    EXIT_NOT_CAUGHT,
    EXIT_VIOLATED,
    MAX_PRINTED_TRACES,
    int_at_least,
    show_progress,
)
from tests.simulation.engine.shortcuts import unfrozen_dataclasses
from tests.simulation.engine.shrink import shrink_history
from tests.simulation.etcd_triad.checks import CHECKERS
from tests.simulation.etcd_triad.history import run_history
from tests.simulation.etcd_triad.mutations import MUTATIONS, find_failing_history
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.etcd_triad.sites import compare_site, generate_site, run_site
from tests.support.cpus import count_cpus

DEFAULT_HISTORIES = 5_000
HISTORIES_PER_SITE = 10
BATCH_SIZE = 20


def run_batch(batch):
    """Run a simulation per (profile, seed) pair. Return the outcomes and the CPU seconds used."""
    started_at = time.process_time()
    # For speed, collect garbage only once per batch, and skip the objects that already exist.
    gc.freeze()
    gc.disable()
    with unfrozen_dataclasses():
        outcomes = [run_history(seed, PROFILES[profile]) for profile, seed in batch]
    gc.enable()
    gc.collect()
    return outcomes, time.process_time() - started_at


def run_histories(pool, options):
    """Run the histories and print the violations per checker. Return the failed histories."""
    seeds = range(options.seed, options.seed + options.histories)
    plan = list(zip(cycle(PROFILES), seeds))
    outcomes = []
    cpu_s = 0.0
    for batch_outcomes, batch_cpu_s in pool.map(
        run_batch, [plan[i : i + BATCH_SIZE] for i in range(0, len(plan), BATCH_SIZE)]
    ):
        outcomes = outcomes + batch_outcomes
        cpu_s = cpu_s + batch_cpu_s
        show_progress(len(outcomes) / len(plan), f"{len(outcomes)} histories")
        for outcome in batch_outcomes:
            if outcome.violations:
                print(
                    f"{outcome.profile!r}, seed {outcome.seed}: {outcome.violations[0]}", flush=True
                )
    show_progress(None, "")
    print(
        f"{len(outcomes)} histories of palserver on etcd, {len(outcomes) / cpu_s:.1f} a second and"
        f" core: {sum(outcome.grants for outcome in outcomes)} grants,"
        f" {sum(outcome.masters for outcome in outcomes)} changes of the serving node\n"
    )
    violation_counts = Counter(
        name
        for outcome in outcomes
        for name in {violation.checker for violation in outcome.violations}
    )
    print(f"{'checker':<16} violated in")
    for checker in CHECKERS:
        print(f"{checker:<16} {violation_counts[checker]:>11}")
    return [outcome for outcome in outcomes if outcome.violations]


def run_mutations(pool, seed):
    """Print which checkers detect each mutation. Return the names of undetected mutations."""
    failures = dict(
        zip(MUTATIONS, pool.map(find_failing_history, MUTATIONS, cycle([seed])), strict=True)
    )
    print(f"\n{'without':<42} caught")
    for name, failure in failures.items():
        checkers = failure and ", ".join(
            sorted({violation.checker for violation in failure.violations})
        )
        print(f"{name:<42} {f'at seed {failure.seed}, by {checkers}' if failure else 'NOT CAUGHT'}")
    return [name for name, failure in failures.items() if failure is None]


def run_sites(pool, seeds):
    """Print what only a site without relaying serves. Return whether any property is violated."""
    print()
    sites = []
    for site in pool.map(compare_site, seeds):
        sites.append(site)
        for regression in site.regressions:
            print(f"site {site.seed}: only served without relaying: {regression}", flush=True)
        for violation in site.violations:
            print(f"site {site.seed}: VIOLATION of {violation}", flush=True)
    print(
        f"{len(sites)} sites with {sum(site.jobs for site in sites)} checkouts:"
        f" {sum(site.rescued for site in sites)} only served with relaying,"
        f" {sum(len(site.regressions) for site in sites)} only without"
    )
    return any(site.violations for site in sites)


def main(argv=None):
    """Run the random histories and mutations, or replay one history. Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.etcd_triad.prove")
    parser.add_argument("--histories", type=int_at_least(1), default=DEFAULT_HISTORIES)
    parser.add_argument("--sites", type=int_at_least(0), help="default: a tenth of the histories")
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--jobs", type=int_at_least(1), default=count_cpus())
    parser.add_argument("--no-mutations", action="store_true")
    parser.add_argument("--replay", choices=[*PROFILES, "site"], metavar="PROFILE")
    options = parser.parse_args(argv)
    if options.replay == "site":
        site = generate_site(options.seed)
        print(*site.machines, *site[2:], *run_site(site, keep_trace=True).trace, sep="\n")
        return 0
    if options.replay:
        outcome = run_history(options.seed, PROFILES[options.replay], keep_trace=True)
        print(*outcome.trace, sep="\n")
        return EXIT_VIOLATED if outcome.violations else 0
    with ProcessPoolExecutor(options.jobs) as pool:
        failed = run_histories(pool, options)
        missed = [] if options.no_mutations else run_mutations(pool, options.seed)
        sites = options.histories // HISTORIES_PER_SITE if options.sites is None else options.sites
        has_failed_site = run_sites(pool, range(options.seed, options.seed + sites))
    for outcome in islice(failed, MAX_PRINTED_TRACES):
        print(f"\n--- {parser.prog} --replay {outcome.profile!r} --seed {outcome.seed}, shrunk ---")
        print(*shrink_history(outcome.seed, PROFILES[outcome.profile], run_history).trace, sep="\n")
    if failed or has_failed_site:
        return EXIT_VIOLATED
    return EXIT_NOT_CAUGHT if missed else 0


if __name__ == "__main__":
    sys.exit(main())
