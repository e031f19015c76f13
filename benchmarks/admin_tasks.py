"""The administrator's tasks for ``admin.py``, and the files and records that make them costly."""

import secrets
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from functools import partial
from itertools import count

import httpx

from benchmarks.sites import SEATS
from palserver.events.event import AuditEvent
from palserver.events.file import EventDatabase
from palserver.history.file import HistoryDatabase
from palserver.history.usage_counter import ALL_USERS, LevelRow, UsageRow, local_day
from palserver.state_dir.admin_channel import RESPONSE_TIMEOUT_S
from tests.support.processes.servers import HOST

DAYS = 365
USERS_PER_DAY = 1_000
LEVELS_PER_DAY = 300
EVENTS = 30_000
USERS_PER_GROUP = 100
USER_RULES = 2_000
PASSWORD = secrets.token_hex()
TIMEOUT_S = 2 * RESPONSE_TIMEOUT_S

_revisions = count(1)


def write_records(state_dir, users):
    """Give a stopped server a year of usage history, and audit events."""
    now_s = time.time()
    state_dir.mkdir(mode=0o700, exist_ok=True)
    with closing(HistoryDatabase(state_dir)) as history:
        for age in range(DAYS, 0, -1):
            day = (local_day(now_s) - timedelta(days=age)).isoformat()
            names = [f"user{(age * USERS_PER_DAY + n) % users}" for n in range(USERS_PER_DAY)]
            counters = 1, 0, 3600.5 + age, 2, 0, 0, 0, 1
            rows = [UsageRow(day, "X", name, *counters) for name in (ALL_USERS, *names)]
            rows += [LevelRow(day, "X", n + 1, 60.5 + age) for n in range(LEVELS_PER_DAY)]
            history.add(rows, now_s)
    with closing(EventDatabase(state_dir)) as events:
        now_us = int(now_s * 1e6)
        events.add([AuditEvent(now_us - n, "checkout", "X", f"user{n}") for n in range(EVENTS)])


def write_options(path, users, extra_line=""):
    """Write options that exclude a different holder each time."""
    lines = [f"MAX 2 X USER user{number}" for number in range(USER_RULES)]
    for first in range(0, users, USERS_PER_GROUP):
        members = " ".join(f"user{first + number}" for number in range(USERS_PER_GROUP))
        lines += [f"GROUP g{first} {members}", f"RESERVE 5 X GROUP g{first}"]
    lines += [f"EXCLUDE X USER user{users - next(_revisions)}", extra_line, ""]
    draft = path.with_suffix(".new")
    draft.write_text("\n".join(lines))
    draft.replace(path)


class Administrator:
    """Runs commands and opens console pages on one server. A task raises if it fails."""

    def __init__(self, server, site, options_file, users):
        self._server = server
        self._options_file = options_file
        self._users = users
        self._browser = httpx.Client(
            base_url=f"https://{HOST}:{server.port}",
            verify=site.client_tls,
            timeout=TIMEOUT_S,
            trust_env=False,
        )

    def close(self):
        """Close the connections to the console."""
        self._browser.close()

    def list_tasks(self):
        """Return the tasks by name. The first one logs in for the others."""
        return {
            "password, login": self._log_in,
            "changed file": self._wait_for_file_check,
            "check": self._check,
            "reread": self._reread,
            "reread, no room": partial(self._reread, f"RESERVE {SEATS - self._users + 9} X USER x"),
            "remove": self._remove,
            "report": self._report,
            "events": self._list_events,
            "pages, metrics": self._browse,
            "usage page, CSV": self._export_usage,
            "all at once": self._run_together,
        }

    def _run_together(self):
        tasks = self._reread, self._remove, self._report, self._list_events
        tasks += self._browse, self._export_usage
        with ThreadPoolExecutor(len(tasks)) as pool:
            for future in [pool.submit(task) for task in tasks]:
                future.result()

    def _log_in(self):
        self._run("password", stdin=PASSWORD)
        assert self._browser.post("/console/login", data={"password": PASSWORD}).status_code == 303

    def _wait_for_file_check(self):
        write_options(self._options_file, self._users, "EXCLUDEALL USER *")
        deadline = time.monotonic() + TIMEOUT_S
        while "now on disk" not in self._get("/v1/status"):
            assert time.monotonic() < deadline
            time.sleep(0.1)

    def _check(self):
        write_options(self._options_file, self._users)
        assert "would be denied" in self._run("check")

    def _reread(self, extra_line=""):
        write_options(self._options_file, self._users, extra_line)
        output = self._run("reread")
        assert "would be denied" in output, output
        assert output.count("has not reread") <= 1, output  # One server of a triad is stopped.

    def _remove(self):
        # A misspelled name causes a second scan, for suggestions.
        assert "user7" in self._run("remove", "X", "USER7")

    def _report(self):
        output = self._run("report", "--by-group")
        assert "By group" in output, output[-500:]
        assert "is missing" not in output, output[-500:]

    def _list_events(self):
        assert self._run("events", "--last", str(EVENTS)).count("\n") >= EVENTS

    def _browse(self):
        for query in ("", "sort=user", "sort=-address", "sort=program", "q=user77"):
            self._get(f"/console?{query}")
            self._get("/metrics")
        self._get("/console/events?user=user7")
        self._get("/console/reread")

    def _export_usage(self):
        self._get("/console/usage?since=2000-01-01")
        self._get("/console/usage.csv?since=2000-01-01&by=group")

    def _get(self, path):
        return self._browser.get(path).raise_for_status().text

    def _run(self, *arguments, stdin=""):
        """Run a ``palserver`` command, and return all of its output."""
        result = subprocess.run(
            [sys.executable, "-m", "palserver", *arguments, "--state-dir", self._server.state_dir],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        return result.stdout + result.stderr
