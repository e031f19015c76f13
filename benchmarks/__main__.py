"""``make bench``: run the benchmarks, and print the results next to their targets.

A comparison alternates between its two subjects and reports the median ratio of the pairs, so that
drift in the machine's speed cancels out. Missing a target does not fail the run.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from functools import partial

from benchmarks import (
    admin,
    baseline,
    baseline_history,
    baseline_server,
    baseline_triad,
    campus,
    inputs,
    keep_names,
    matching,
    memory,
    move,
    orders,
    outage,
    plain,
    relay,
    renewals,
    rules,
    runaways,
    server,
    startup,
    waits,
)
from benchmarks.pairs import HEADING, TimingRow, ValueRow
from tests.simulation.engine.cli import int_at_least

PARTS: dict[str, Callable[[int], Sequence[TimingRow | ValueRow]]] = {
    "startup": startup.measure_startup,
    "waits": waits.measure_waits,
    "move": move.measure_migration,
    "inputs": inputs.measure_scaling,
    "orders": orders.measure_dates,
    "renewals": renewals.measure_scaling,
    "rules": rules.measure_scaling,
    "named": rules.measure_named_users,
    "matching": matching.measure_matching,
    "server": server.measure_durable_checkouts,
    "server-signed": campus.measure_signed_responses,
    "campus": campus.measure_client_scaling,
    "relay": relay.measure_relaying,
    "admin": admin.measure_single_server,
    "admin-master": partial(admin.measure_triad, role="master"),
    "admin-standby": partial(admin.measure_triad, role="standby"),
    "keep-names": keep_names.measure_passes,
    "garbage": memory.measure_collections,
    "memory": memory.measure_reconnects,
    "reconnect": outage.measure_reconnects,
    "outage": outage.measure_outages,
    "runaways": runaways.measure_single_server,
    "runaways-triad": runaways.measure_triad,
    "baseline-history": baseline_history.measure_year,
    "baseline-warm": baseline.measure_warm_calls,
    "baseline-server": baseline_server.measure_checkouts,
    "baseline-triad": baseline_triad.measure_checkouts,
}


def main(argv: list[str] | None = None) -> int:
    """Run the benchmarks and print one table."""
    names = [*plain.PARTS, *PARTS]
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__)
    parser.add_argument(
        "parts", nargs="*", choices=[[], *names], help="what to measure (default: all)"
    )
    parser.add_argument(
        "--rounds",
        type=int_at_least(1),
        default=20,
        help="measurements per result (default: 20)",
    )
    options = parser.parse_args(argv)
    print(HEADING, flush=True)
    for name in options.parts or names:
        if sys.stderr.isatty():
            print(f"measuring {name} ...", end="\r", file=sys.stderr, flush=True)
        if name in plain.PARTS:
            plain.run_part(name, options.rounds)
            continue
        for row in PARTS[name](options.rounds):
            print(row.format(), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
