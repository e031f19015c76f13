"""How a server's CPU time grows with the lines of its options file and its holders."""

import gc
import io
import statistics
import tempfile
import time
from contextlib import redirect_stderr
from pathlib import Path

from benchmarks.pairs import Figure
from tests.support.simulated.orders import MultiOrderHarness
from tests.support.simulated.server import SimulatedServer

LINES, HOLDERS, CHECKOUTS = 400, 100, 100

# The line for each user, and the seats of the license for each line.
CASES = {
    "MAX": ("MAX 2 F USER u#\n", 5),
    "RESERVE of all seats": ("RESERVE 1 F USER u#\n", 1),
    "RESERVE twice each": ("GROUP g# u#\nRESERVE 1 F USER u#\nRESERVE 1 F GROUP g#\n", 2),
    "INCLUDE with wildcards": ("INCLUDE F USER u#*\n", 5),
    "groups": ("GROUP g# u#\nMAX 2 F GROUP g#\n", 5),
}
SHARED_CASES = {"a window of the higher version": {"version": "2.0"}, "a loan": {"for_s": 60}}
GOALS = {"reread": "12", "takeover": "12", "checkout": "1.5"}


def growth(rounds):
    """Measure each case, and the same with ten times the lines and holders."""
    figures = []
    with redirect_stderr(io.StringIO()):
        for name, case in CASES.items():
            pairs = [(_measure(*case, 1), _measure(*case, 10)) for _ in range(min(rounds, 5))]
            for what, goal in GOALS.items():
                ratio = statistics.median(large[what] / small[what] for small, large in pairs)
                title = f"{name}, 10 times the lines and holders: {what}"
                figures.append(Figure(what=title, ours=round(ratio, 1), unit="x", goal=goal))
        for name, ask in SHARED_CASES.items():
            pairs = [(_measure_shared(ask, 1), _measure_shared(ask, 10)) for _ in range(rounds)]
            ratio = statistics.median(large / small for small, large in pairs)
            title = f"shared seats of two versions, 10 times the holders: {name}"
            figures.append(Figure(what=title, ours=round(ratio, 1), unit="x", goal="1.5"))
    return figures


def _measure_shared(ask, factor):
    """Each holder runs version 1.0 in two windows, and an upgrade has seats to spare."""
    holders = 5 * HOLDERS * factor
    master = MultiOrderHarness(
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
        assert master.checkout(f"new{number}", f"u{number}", **ask) == 201

    return _cpu_s(*[check_out] * CHECKOUTS)


def _measure(line, seats, factor):
    users = [f"{number:06}" for number in range(LINES * factor)]
    with (
        tempfile.TemporaryDirectory() as folder,
        SimulatedServer(Path(folder), f"1.0 permanent {seats * len(users)}") as site,
    ):
        site.options.write_text("".join(line.replace("#", user) for user in users))
        site.start()
        new = iter(users)

        def check_out():
            """As a client does, it asks again while the server counts."""
            user = next(new)
            answers = (site.checkout(user, f"u{user}") for _ in range(1_000))
            assert next(each for each in answers if each != "overloaded") == 201

        for _ in range(HOLDERS * factor):
            check_out()
        costs = {"reread": _cpu_s(lambda: site.run(site.admin.reread()), check_out)}
        site.stop()
        costs["takeover"] = _cpu_s(site.start, check_out)
        return costs | {"checkout": _cpu_s(*[check_out] * CHECKOUTS)}


def _cpu_s(*steps):
    gc.collect()
    began = time.process_time()
    for step in steps:
        step()
    return time.process_time() - began
