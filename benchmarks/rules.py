"""Measure how a server's CPU time scales with the number of options rules and holders."""

import gc
import io
import statistics
import tempfile
import time
from contextlib import ExitStack, redirect_stderr
from pathlib import Path

from benchmarks.pairs import ValueRow
from tests.support.simulated.orders import MultiLicenseDispatcherHarness
from tests.support.simulated.server import SimulatedServer

LINES = 400
HOLDERS = 100
CHECKOUTS = 100
NAMED_USERS = 5_000
NAMED_BATCH = 10

# Label: (options rules for each user, licensed seats per user). "#" is the user's number.
CASES = {
    "MAX": ("MAX 2 F USER u#\n", 5),
    "RESERVE of all seats": ("RESERVE 1 F USER u#\n", 1),
    "RESERVE twice each": ("GROUP g# u#\nRESERVE 1 F USER u#\nRESERVE 1 F GROUP g#\n", 2),
    "INCLUDE with wildcards": ("INCLUDE F USER u#*\n", 5),
    "groups": ("GROUP g# u#\nMAX 2 F GROUP g#\n", 5),
}
SHARED_CASES = {"upgrade": {"version": "2.0"}, "borrow": {"for_s": 60}}
TARGETS = {"reread": "12", "takeover": "12", "checkout": "1.5"}


def measure_scaling(rounds):
    """Report how much more CPU time each case needs with ten times the rules and holders."""
    rows = []
    with redirect_stderr(io.StringIO()):
        for name, case in CASES.items():
            pairs = [
                (_measure_operations(*case, 1), _measure_operations(*case, 10))
                for _ in range(min(rounds, 5))
            ]
            for operation, target in TARGETS.items():
                ratio = statistics.median(
                    large[operation] / small[operation] for small, large in pairs
                )
                label = f"{name}, 10 times the lines and holders: {operation}"
                rows.append(ValueRow(label=label, value=round(ratio, 1), unit="x", target=target))
        for name, checkout_options in SHARED_CASES.items():
            pairs = [
                (
                    _measure_shared_seats(checkout_options, 1),
                    _measure_shared_seats(checkout_options, 10),
                )
                for _ in range(rounds)
            ]
            ratio = statistics.median(large / small for small, large in pairs)
            label = f"shared seats of two versions, 10 times the holders: {name}"
            rows.append(ValueRow(label=label, value=round(ratio, 1), unit="x", target="1.5"))
    return rows


def measure_named_users(rounds):
    """Compare the CPU time of named users' checkouts with that of floating seats without rules."""
    rows = []
    for lines, place in ((1, "one line"), (5, "five lines")):
        with redirect_stderr(io.StringIO()):
            pairs = [_measure_kinds(lines) for _ in range(min(rounds, 5))]
        ratio = statistics.median(named / floating for floating, named in pairs)
        label = f"checkout with {NAMED_USERS:,} named users on {place}, relative to a floating one"
        rows.append(ValueRow(label=label, value=round(ratio, 2), unit="x", target="1.5"))
    return rows


def _measure_kinds(lines):
    """Return the CPU time in which all users fill a floating pool, and a named one.

    Each user is new to the server's caches. The two take turns, so that other load affects both.
    Each pool has this many license ``lines``, which expire in different years.
    """
    users = [f"u{number:06}" for number in range(NAMED_USERS)]
    terms = [f"1.0 1-jan-{2040 + number} {NAMED_USERS // lines}" for number in range(lines)]
    with (
        tempfile.TemporaryDirectory() as directory,
        SimulatedServer(Path(directory, "floating"), *terms) as floating,
        SimulatedServer(Path(directory, "named"), *(f"{x} USER_BASED" for x in terms)) as named,
        ExitStack() as stack,
    ):
        named.options.write_text("".join(f"INCLUDE F USER {user}\n" for user in users))
        cpu_s = {floating.start(): 0.0, named.start(): 0.0}
        # A full collection scans both servers' objects, but would be charged to only one of them.
        gc.disable()
        stack.callback(gc.enable)
        for first in range(0, NAMED_USERS, NAMED_BATCH):
            for site in cpu_s:
                started_at = time.process_time()
                for user in users[first : first + NAMED_BATCH]:
                    assert site.checkout(user, user) == 201
                cpu_s[site] += time.process_time() - started_at
        return cpu_s[floating], cpu_s[named]


def _measure_shared_seats(checkout_options, factor):
    """Return the CPU time of further checkouts by users who already hold a shared seat.

    Each user has two checkouts of version 1.0 on one seat, and version 2.0 has free seats.
    ``factor`` scales the number of users.
    """
    holders = 5 * HOLDERS * factor
    master = MultiLicenseDispatcherHarness(
        [
            f"FEATURE A acme 1.0 permanent {holders + CHECKOUTS} DUP_GROUP=UH",
            f"FEATURE A acme 2.0 31-dec-2030 {CHECKOUTS} DUP_GROUP=UH BORROW",
        ]
    )
    for number in range(2 * holders):
        assert master.checkout(f"old{number}", f"u{number // 2}", version="1.0") == 201
    numbers = iter(range(CHECKOUTS))

    def check_out():
        number = next(numbers)
        assert master.checkout(f"new{number}", f"u{number}", **checkout_options) == 201

    return _measure_cpu_s(*[check_out] * CHECKOUTS)


def _measure_operations(rule_template, seats_per_user, factor):
    """Return the CPU time of a reread, a restart ("takeover") and checkouts, by operation name.

    ``factor`` multiplies the numbers of users and seat holders. The options file repeats
    ``rule_template`` for each user, with the user's number in place of "#".
    """
    users = [f"{number:06}" for number in range(LINES * factor)]
    with (
        tempfile.TemporaryDirectory() as directory,
        SimulatedServer(Path(directory), f"1.0 permanent {seats_per_user * len(users)}") as site,
    ):
        site.options.write_text("".join(rule_template.replace("#", user) for user in users))
        site.start()
        remaining_users = iter(users)

        def check_out():
            """Check out for the next user, retrying while the server is overloaded."""
            user = next(remaining_users)
            results = (site.checkout(user, f"u{user}") for _ in range(1_000))
            assert next(result for result in results if result != "overloaded") == 201

        for _ in range(HOLDERS * factor):
            check_out()

        # The reread and the restart are each measured up to the next successful checkout.
        costs = {"reread": _measure_cpu_s(lambda: site.run(site.admin.reread()), check_out)}
        site.stop()
        costs["takeover"] = _measure_cpu_s(site.start, check_out)
        return costs | {"checkout": _measure_cpu_s(*[check_out] * CHECKOUTS)}


def _measure_cpu_s(*steps):
    gc.collect()
    started_at = time.process_time()
    for step in steps:
        step()
    return time.process_time() - started_at
