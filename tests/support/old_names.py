"""State directories with dated names, for the tests of ``keep-names``."""

from contextlib import closing
from datetime import datetime, time

from palserver.events.event import AuditEvent
from palserver.events.file import EventDatabase
from palserver.history.file import HistoryDatabase
from palserver.history.usage_counter import ALL_USERS, UsageRow
from tests.support.usage_rows import store_old_usage

HISTORY_FILES = ("history.db", "hosts.db", "single-history.db", "single-hosts.db")


def start_of_day_s(day):
    """Return the Unix time of a date's local midnight."""
    return datetime.combine(day, time()).timestamp()


def log_section(day, *users, hour=9):
    """Return a TIMESTAMP line, unless ``day`` is None, and one checkout line for each user."""
    lines = [f"TIMESTAMP {day.month}/{day.day}/{day.year}"] if day else []
    lines += [f'OUT: "F" {user}@pc' for user in users]
    return "".join(f"{hour:02}:00:00 (acme) {line}\n" for line in lines)


def store_checkouts(state_dir, day, *users):
    """Add one checkout event for each user, the first of them at midnight."""
    start_us = round(start_of_day_s(day) * 1e6)
    events = [
        AuditEvent(start_us + index, "checkout", "F", user, "pc", "192.0.2.1", 1)
        for index, user in enumerate(users)
    ]
    with closing(EventDatabase(state_dir)) as database:
        database.add(events)


def make_day(day, *users, feature="F"):
    """Return a day's rows: one hour and one of every other counter for each user, and the total."""
    count = len(users)
    rows = [UsageRow(str(day), feature, user, 1, 0, 3600.0, 1, 1, 1, 1) for user in users]
    total = UsageRow(str(day), feature, ALL_USERS, count, 500, 3600.0 * count, *[count] * 4)
    return [*rows, total]


def store_day(state_dir, day, *users, name="history.db", is_old=False):
    """Add `make_day` to a history file. With ``is_old``, releases up to 0.19.0 can open it."""
    if is_old:
        store_old_usage(state_dir, *make_day(day, *users), name=name)
        return
    with closing(HistoryDatabase(state_dir, name)) as database:
        database.add(make_day(day, *users), start_of_day_s(day))


def store_everywhere(state_dir, day, user, *, is_old=False):
    """Record a user in the events, each history file, the live log and a rotated one."""
    store_checkouts(state_dir, day, user)
    for name in HISTORY_FILES:
        store_day(state_dir, day, user, name=name, is_old=is_old)
    for name in ("debug.log", "debug.log.1"):
        with open(state_dir / name, "a", encoding="utf-8") as file:
            file.write(log_section(day, user))


def files_naming(state_dir, user):
    """Return the names of the files whose bytes contain ``user``."""
    # Windows locks parts of the index and of the server's lock file, and neither has names.
    paths = [
        path
        for path in state_dir.iterdir()
        if path.is_file() and not path.name.endswith(("-shm", "lock"))
    ]
    return {path.name for path in paths if user.encode() in path.read_bytes()}


def shorten_retention_hour(seconds):
    """Return Python's arguments for a palserver whose ``keep-names`` only waits this long."""
    script = f"""
import sys
from palserver import cli
from palserver.node import name_retention
name_retention.GRACE_PERIOD_S = {seconds}
name_retention.POLL_INTERVAL_S = 0.2
sys.exit(cli.main())
"""
    return "-c", script
