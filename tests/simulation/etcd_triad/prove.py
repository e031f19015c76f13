"""The first part of ``make prove``: histories of the triad that ships, then its mutations.

python -m tests.simulation.etcd_triad.prove --histories 5000 --seed 1
python -m tests.simulation.etcd_triad.prove --replay mixed --seed 17    # prints that one history

The exit status is that of the fake triad's simulation.
"""

import argparse
import gc
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from itertools import cycle, islice

from tests.simulation.etcd_triad.checks import CHECKERS
from tests.simulation.etcd_triad.history import play
from tests.simulation.etcd_triad.mutations import MUTATIONS, first_catch
from tests.simulation.etcd_triad.profiles import PROFILES
from tests.simulation.fake_triad.prove import NOT_CAUGHT, STORIES, VIOLATED, at_least, progress
from tests.simulation.fake_triad.shortcuts import no_guards
from tests.simulation.fake_triad.shrink import shrunk
from tests.support.cpus import count_cpus

HISTORIES = 5_000
BATCH = 20


def play_batch(batch):
    """Return the outcomes of these profiles and seeds, and the CPU seconds that they took."""
    began = time.process_time()
    gc.freeze()
    gc.disable()
    with no_guards():
        outcomes = [play(seed, PROFILES[profile]) for profile, seed in batch]
    gc.enable()
    gc.collect()
    return outcomes, time.process_time() - began


def run_histories(pool, options):
    """Print what the checkers found; return the histories that failed."""
    seeds = range(options.seed, options.seed + options.histories)
    plan = list(zip(cycle(PROFILES), seeds))
    outcomes, busy_s = [], 0.0
    for more, took_s in pool.map(
        play_batch, [plan[i : i + BATCH] for i in range(0, len(plan), BATCH)]
    ):
        outcomes, busy_s = outcomes + more, busy_s + took_s
        progress(len(outcomes) / len(plan), f"{len(outcomes)} histories")
        for each in more:
            if each.violations:
                print(f"{each.profile!r}, seed {each.seed}: {each.violations[0]}", flush=True)
    progress(None, "")
    print(
        f"{len(outcomes)} histories of palserver on etcd, {len(outcomes) / busy_s:.1f} a second and"
        f" core: {sum(each.grants for each in outcomes)} grants,"
        f" {sum(each.masters for each in outcomes)} changes of the serving node\n"
    )
    broken = Counter(name for each in outcomes for name in {v.checker for v in each.violations})
    print(f"{'checker':<16} violated in")
    for checker in CHECKERS:
        print(f"{checker:<16} {broken[checker]:>11}")
    return [each for each in outcomes if each.violations]


def run_mutations(pool, seed):
    """Print how each removal was caught; return those that were not."""
    catches = dict(zip(MUTATIONS, pool.map(first_catch, MUTATIONS, cycle([seed])), strict=True))
    print(f"\n{'without':<42} caught")
    for name, caught in catches.items():
        by = caught and ", ".join(sorted({each.checker for each in caught.violations}))
        print(f"{name:<42} {f'at seed {caught.seed}, by {by}' if caught else 'NOT CAUGHT'}")
    return [name for name, caught in catches.items() if caught is None]


def main(argv=None):
    """Run everything; return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.etcd_triad.prove")
    parser.add_argument("--histories", type=at_least(1), default=HISTORIES)
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--jobs", type=at_least(1), default=count_cpus())
    parser.add_argument("--no-mutations", action="store_true")
    parser.add_argument("--replay", choices=PROFILES, metavar="PROFILE")
    options = parser.parse_args(argv)
    if options.replay:
        outcome = play(options.seed, PROFILES[options.replay], keeps_trace=True)
        print(*outcome.trace, sep="\n")
        return VIOLATED if outcome.violations else 0
    with ProcessPoolExecutor(options.jobs) as pool:
        failed = run_histories(pool, options)
        missed = [] if options.no_mutations else run_mutations(pool, options.seed)
    for each in islice(failed, STORIES):
        print(f"\n--- {parser.prog} --replay {each.profile!r} --seed {each.seed}, shrunk ---")
        print(*shrunk(each.seed, PROFILES[each.profile], play).trace, sep="\n")
    return VIOLATED if failed else NOT_CAUGHT if missed else 0


if __name__ == "__main__":
    sys.exit(main())
