"""Measure how the CPU time of a reread or an automatic renewal scales with the license lines."""

import gc
import io
import statistics
import tempfile
import time
from contextlib import redirect_stderr
from datetime import date, timedelta
from functools import partial
from pathlib import Path

from benchmarks.pairs import ValueRow
from tests.support.simulated.renewal_site import RenewalSite

FIRST_DAY = date(2031, 1, 1)
EXPIRED_ADD_ON = "FEATURE MESH 1.0 1-feb-2030 1"
RENEWED_ADD_ON = "FEATURE MESH 1.0 permanent 1"
DATED_LINE = "INCREMENT F {n}.0 {day} 1"


def _renew(site):
    site.write("renewal", RENEWED_ADD_ON)
    site.settle()
    assert site.count("MESH") == 1


def _reread(site):
    site.run(site.admin.reread())


# Label: (operation, repetitions at the smaller size, license lines to repeat, rules to repeat).
CASES = {
    "automatic renewal, named lines with their own expiry": (
        _renew,
        20,
        "INCREMENT F{n} 1.0 {day} 1 USER_BASED",
        "INCLUDE F{n} USER u{n}\n",
    ),
    "reread, named features with their own start": (
        _reread,
        6,
        "INCREMENT F{n} 1.0 permanent 1 USER_BASED START={day}",
        "INCLUDE F{n} USER u{n}\n",
    ),
    "reread, named orders with their own waiting renewal": (
        _reread,
        6,
        "FEATURE F{n} 1.0 {day} 2 USER_BASED\nFEATURE F{n} 1.0 permanent 1 USER_BASED START={day}",
        "INCLUDE F{n} USER u{n}\n",
    ),
    "reread, three INCLUDE rules for each version": (
        _reread,
        20,
        DATED_LINE,
        "".join(f"INCLUDE F:VERSION={{n}}.0 USER {user}{{n}}\n" for user in "abc"),
    ),
    "reread, an INCLUDE and two EXCLUDE rules for each expiry": (
        _reread,
        20,
        DATED_LINE,
        "INCLUDE F:EXPDATE={day} USER a{n}\n"
        + "".join(f"EXCLUDE F:EXPDATE={{day}} USER {user}\n" for user in "bc"),
    ),
    "reread, three other users excluded from each version": (
        _reread,
        20,
        DATED_LINE,
        "".join(f"EXCLUDE F:VERSION={{n}}.0 USER {user}{{n}}\n" for user in "abc"),
    ),
}


def measure_scaling(rounds):
    """Report how much more CPU time each case needs with ten times the lines and rules."""
    rows = []
    for name, (operation, count, lines, rules) in CASES.items():
        measure = partial(_measure_cpu_s, operation, lines, rules)
        ratio = statistics.median(
            measure(10 * count) / measure(count) for _ in range(min(rounds, 5))
        )
        label = f"{name}, 10 times the lines"
        rows.append(ValueRow(label=label, value=round(ratio, 1), unit="x", target="15"))
    return rows


def _measure_cpu_s(operation, lines, rules, count):
    fields = [{"n": n, "day": f"{FIRST_DAY + timedelta(n):%d-%b-%Y}"} for n in range(1, count + 1)]
    with (
        redirect_stderr(io.StringIO()),
        tempfile.TemporaryDirectory() as directory,
        RenewalSite(Path(directory)) as site,
    ):
        site.options.write_text("".join(map(rules.format_map, fields)))
        site.start_with(EXPIRED_ADD_ON, *"\n".join(map(lines.format_map, fields)).splitlines())
        gc.collect()
        started_at = time.process_time()
        operation(site)
        return time.process_time() - started_at
