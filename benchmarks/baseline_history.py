"""Compare the usage history's cost with an earlier commit's: ``make bench BASELINE=COMMIT``.

Each day, 1,000 users start an application. With two editions, most find the better one full, which
gives them a second row in the history.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path

from benchmarks.pairs import ValueRow, measure_pairs
from palserver.history.file import HISTORY_FILE
from palserver.history.usage_counter import ALL_USERS, UsageCounter, UsageRow, local_day
from palserver.model.timing import HOUR_S
from tests.support.old_names import start_of_day_s

USERS = 1_000
SITES = {"one edition": {"STD": 550}, "two editions": {"PRO": 100, "STD": 450}}

# Stores one day's rows for each day of a year, as far as that build has their fields. It then
# writes the values of their backup to a file.
STORE_PROGRAM = """
import datetime, json, pathlib, pickle, sys, time
from palserver.history import file, usage_counter
from palserver.triad.history.backup import HistoryBackup
directory = pathlib.Path(sys.argv[1])
usage, levels = json.load(sys.stdin)
field_count = len(usage_counter.UsageRow._fields)
rows = [usage_counter.UsageRow(*row[:field_count]) for row in usage if any(row[3:field_count])]
if hasattr(usage_counter, "LevelRow"):
    rows += map(usage_counter.LevelRow._make, levels)
days = [str(datetime.date.today() - datetime.timedelta(age)) for age in range(365, 0, -1)]
history = file.HistoryDatabase(directory)
for day in days:
    history.add([row._replace(day=day) for row in rows], time.time())
history.close()
backup = [HistoryBackup(None, history, "")._read_parts("", day) for day in days]
(directory / "backup").write_bytes(pickle.dumps(backup))
"""
DECODE_PROGRAM = """
import pathlib, pickle, sys
from palserver.triad.history.backup import _decode_backup
_decode_backup(pickle.loads(pathlib.Path(sys.argv[1], "backup").read_bytes()))
"""


def measure_year(rounds):
    """Compare the sizes of a year's history and its backup, and the CPU time to read each."""
    baseline_python = os.environ.get("BASELINE_PYTHON")
    if not baseline_python:
        return
    for site, seats in SITES.items():
        yield from _measure_site(rounds, baseline_python, site, json.dumps(_simulate_day(seats)))


def _measure_site(rounds, baseline_python, site, day):
    with tempfile.TemporaryDirectory() as current, tempfile.TemporaryDirectory() as baseline:
        builds = (sys.executable, current), (baseline_python, baseline)
        for python, directory in builds:
            _measure_cpu_s(python, "-c", STORE_PROGRAM, directory, stdin=day)
        for name in (HISTORY_FILE, "backup"):
            ratio = Path(current, name).stat().st_size / Path(baseline, name).stat().st_size
            label = f"{site}: size of {name} : baseline"
            yield ValueRow(label=label, value=round(ratio, 2), target="about 2")
        for label, arguments in {
            "report": ("-m", "palserver", "report", "--state-dir"),
            "decoding the backup": ("-c", DECODE_PROGRAM),
        }.items():
            yield measure_pairs(
                rounds,
                *(partial(_measure_cpu_s, python, *arguments, path) for python, path in builds),
                label=f"{site}: CPU for {label} : baseline",
                target="<= 1.5",
            )


def _simulate_day(seats):
    """Return the usage rows and the level rows of a day."""
    generator = random.Random(1)
    morning_s = start_of_day_s(local_day(time.time())) + 7 * HOUR_S
    moments = []
    for number in range(USERS):
        start_s = morning_s + generator.uniform(0, 8 * HOUR_S)
        end_s = start_s + generator.uniform(HOUR_S, 7 * HOUR_S)
        moments += [(start_s, 1, f"user{number}"), (end_s, -1, f"user{number}")]
    counter = UsageCounter()
    counter.set_limits(seats, morning_s)
    free_seats = dict(seats)
    editions = {}
    for at_s, delta, user in sorted(moments):
        for feature in seats if delta > 0 else ():
            for name in (user, ALL_USERS):
                kind = "OUT" if free_seats[feature] else "FULL"
                counter.count_event(feature, name, kind, at_s, no_seat=False)
            if free_seats[feature]:
                editions[user] = feature
                break
        if feature := editions.get(user):
            free_seats[feature] -= delta
            for name in (user, ALL_USERS):
                counter.adjust_seats(feature, name, delta, at_s)
    rows = counter.pop_rows()
    usage = [row for row in rows if isinstance(row, UsageRow)]
    return usage, [row for row in rows if not isinstance(row, UsageRow)]


def _measure_cpu_s(python, *arguments, stdin=""):
    """Run an interpreter with its own palserver, and return the CPU time that it used."""
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    before = os.times()
    command = [python, "-P", *arguments]
    subprocess.run(command, input=stdin, stdout=subprocess.DEVNULL, text=True, env=env, check=True)
    after = os.times()
    user_s = after.children_user - before.children_user
    return user_s + after.children_system - before.children_system
