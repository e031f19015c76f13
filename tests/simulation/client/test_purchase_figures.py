"""Random working days at a site with two editions: every figure of the report is the true one.

Real clients run against a real server. The model knows nothing of their requests: it decides from
the documented rules who gets which seat, and keeps its own accounts.
"""

from collections import Counter
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import count, pairwise
from math import inf
from random import Random

import pytest

from palclient import Client, Holder, Lease, SeatsTaken
from palclient.issuing import Feature
from palserver.history.report import build_report
from tests.simulation.client.helpers import replace_license
from tests.support.simulated.clients import SimulatedComputer, SimulatedProcess
from tests.support.simulated.server import DAY_S, HOUR_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")

SEATS = {"PRO": 2, "STD": 2}  # A user's processes on one host share a seat of STD.
CAPPED = "cap"  # MAX allows this user one seat of PRO.
TRAVELER = "tom"  # This user borrows a seat of PRO.
DESKS = [("ann", "a1"), ("ann", "a2"), ("bob", "b"), (CAPPED, "c"), (CAPPED, "c"), (TRAVELER, "t")]
EDITION_LISTS = [("PRO", "STD"), ("PRO", "STD"), ("STD",), ("PRO",)]
STEP_S = 20
POLL_S = 5
COUNTS = ("checkouts", "denials", "queued", "found_full", "no_seat")


@dataclass(eq=False)
class Job:
    """One start of the application, or a borrowed seat."""

    user: str
    host: str
    editions: tuple
    gives_up_at: float = 0.0
    feature: str = ""  # What the model has given it.
    started_at: float = inf
    ended_at: float = inf
    process: object = None
    lease: object = None
    is_done: bool = False


def day_of(wall_s):
    return datetime.fromtimestamp(wall_s, UTC).astimezone().date().isoformat()


class Model:
    """The seats, the queue and the counts. ``now`` is a Unix time."""

    def __init__(self):
        self.now = 0.0
        self.holders = []
        self.waiters = []
        self.history = []
        self.loan = None
        self.loan_user = None
        self.counts = Counter()
        self.full_days = set()
        self.shortages = {}  # When each user last met one, and whether they got nothing.

    def count(self, column, feature, job):
        """Add one to a column of the report."""
        self.counts[column, feature, job.user, day_of(self.now)] += 1

    def find_obstacle(self, job, feature):
        """Return "max" or "full" if a job cannot have a feature now."""
        holders = [other for other in self.holders if other.feature == feature]
        if feature == "PRO" and job.user == CAPPED and any(o.user == CAPPED for o in holders):
            return "max"
        return "full" if count_seats([*holders, job], feature) > SEATS[feature] else ""

    def list_full(self, job):
        """Return the job's editions that have too few seats for it."""
        return [feature for feature in job.editions if self.find_obstacle(job, feature) == "full"]

    def meet_shortage(self, job, feature, *, is_unserved=False):
        """Count a user and host, unless they were counted today without an hour's pause."""
        key = feature, job.user, job.host, day_of(self.now)
        last_at, was_unserved = self.shortages.get(key, (-inf, False))
        if self.now - last_at >= HOUR_S:
            was_unserved = False
            self.count("found_full", feature, job)
        if is_unserved and not was_unserved:
            self.count("no_seat", feature, job)
        self.shortages[key] = self.now, was_unserved or is_unserved

    def try_editions(self, job):
        """Give a job the best edition that it can have, and return whether there is one."""
        for feature in job.editions:
            obstacle = self.find_obstacle(job, feature)
            if not obstacle:
                job.feature = feature
                self.holders.append(job)
                self.history.append(job)
                self.count("checkouts", feature, job)
                return True
            if obstacle == "full":
                self.meet_shortage(job, feature)
        return False

    def start(self, job, *, is_denied_first=False):
        """Give a job a seat or the borrowed seat, or else queue or deny it."""
        if self.try_editions(job):
            return
        if job.user == TRAVELER and "PRO" in job.editions and self.loan and not self.loan_user:
            job.feature = "PRO"
            self.loan_user = job
            return
        if is_denied_first or not job.gives_up_at:
            self.count("denials", (self.list_full(job) or job.editions[:1])[-1], job)
        if job.gives_up_at:
            self.waiters.append(job)
            for feature in job.editions:
                self.count("queued", feature, job)
        else:
            self.give_up(job)

    def give_up(self, job):
        """Count a job that gets nothing under its last full edition."""
        for feature in self.list_full(job)[-1:]:
            self.meet_shortage(job, feature, is_unserved=True)

    def end(self, job):
        """Free a job's seat, and serve the waiters in arrival order."""
        job.ended_at = self.now
        if job is self.loan_user:
            self.loan_user = None
        else:
            self.holders.remove(job)
        self.waiters = [waiter for waiter in self.waiters if not self.try_editions(waiter)]

    def restart(self):
        """Forget who was counted, except those who are still waiting."""
        self.shortages = {
            (feature, job.user, job.host, day_of(self.now)): (self.now, False)
            for job in self.waiters
            for feature in self.list_full(job)
        }

    def record_full_days(self, now):
        """Record which features are full on the day of ``now``."""
        for feature, seats in SEATS.items():
            holders = [job for job in self.holders if job.feature == feature]
            if count_seats(holders, feature) == seats:
                self.full_days.add((feature, day_of(now)))

    def pass_step(self):
        """Return the seconds that are waited for each feature until the next step."""
        waited_s = Counter()
        for job in list(self.waiters):
            for feature in self.list_full(job):
                self.meet_shortage(job, feature)
            for feature in self.list_full(job)[-1:]:
                waited_s[feature] += min(STEP_S, job.gives_up_at - self.now)
            if job.gives_up_at < self.now + STEP_S:
                self.waiters.remove(job)
                self.give_up(job)
        return waited_s


def count_seats(jobs, feature):
    return len({(job.user, job.host) for job in jobs}) if feature == "STD" else len(jobs)


class Site:
    """Applies each action to the real clients and server, and to the model."""

    def __init__(self, scenario, rng):
        self.scenario = scenario
        self.simulation = scenario.simulation
        self.server = scenario.old_server
        self.rng = rng
        self.model = Model()
        self.jobs = []
        self.pids = count(1)
        self.waited_s = Counter()
        self.wait_error_s = 0.0
        self.server.settings = replace(self.server.settings, ttl=HOUR_S)
        self.server.options.write_text(f"MAX 1 PRO USER {CAPPED}\n")
        pro = Feature("PRO", seats=SEATS["PRO"], borrow_hours=720)
        replace_license(scenario, self.server, pro, Feature("STD", seats=2, dup_group="UH"))

    def launch(self, user, host, editions):
        """Create a job's process and client."""
        job = Job(user, host, editions)
        self.jobs.append(job)
        computer = SimulatedComputer(host, self.scenario.directory / host)
        job.process = self.simulation.current_process = SimulatedProcess(computer)
        holder = Holder(user=user, host=host, pid=next(self.pids))
        job.process.client = Client(ini=self.scenario.admin.ini_path, holder=holder)
        return job

    def check_out(self, job, wait_s):
        """Start a checkout, which continues while the simulation advances."""

        def finish(lease, error):
            assert error is None or isinstance(error, SeatsTaken)
            job.lease = lease and self.simulation.track_lease(lease)
            job.started_at = self.simulation.wall_s
            job.is_done = True

        job.is_done = False
        client = job.process.client
        feature = job.editions if len(job.editions) > 1 else job.editions[0]
        options = {"feature": feature, "version": "0", "count": 1, "timeout": None, "wait": wait_s}
        session, flow = client._begin_checkout(client._open(None), Lease, None, **options)
        self.simulation.add_task(job.process, flow, session.transport, finish)

    def start_job(self):
        """Start the application at a random desk."""
        job = self.launch(*self.rng.choice(DESKS), self.rng.choice(EDITION_LISTS))
        wait_s = self.rng.choice([0, 0, 30, 90])
        job.gives_up_at = wait_s and self.model.now + wait_s
        # The license dialog first tries without waiting.
        is_denied_first = bool(wait_s) and self.rng.random() < 0.4
        self.model.start(job, is_denied_first=is_denied_first)
        if is_denied_first:
            self.check_out(job, 0)
            self.simulation.advance(0.1)
        if not job.lease:
            self.check_out(job, wait_s)

    def end_job(self):
        """End a random job that has a seat."""
        if running := [job for job in self.jobs if job.lease and job.ended_at == inf]:
            job = self.rng.choice(running)
            self.simulation.current_process = job.process
            job.lease.checkin()
            self.model.end(job)

    def borrow_or_return(self):
        """Let the traveler borrow a seat, or return it if no job uses it."""
        model = self.model
        if model.loan and not model.loan_user:
            self.simulation.current_process = model.loan.process
            model.loan.process.client.return_borrowed("PRO")
            loan, model.loan = model.loan, None
            model.end(loan)
        elif not model.loan:
            job = self.launch(TRAVELER, "t", ("PRO",))
            model.start(job)
            if job.feature:
                job.process.client.borrow("PRO", for_s=20 * DAY_S)
                job.started_at = model.now
                model.loan = job
            else:
                with pytest.raises(SeatsTaken):
                    job.process.client.borrow("PRO", for_s=20 * DAY_S)
            self.jobs.remove(job)

    def restart_server(self):
        """Restart the server, which keeps its seats and queues."""
        self.simulation.sync_server_clocks()
        self.server.stop()
        self.server.start()
        self.model.restart()

    def pause(self):
        """Let nobody start or end for a while, perhaps overnight."""
        if not self.model.waiters:
            self.skip_time(self.rng.choice([1, 1, 3, 3, 30]))

    def skip_time(self, periods):
        """Skip periods of 25 minutes, which is quicker than running the clients' timers."""
        for _ in range(periods):
            self.simulation.suspend_clients(1500)
            self.simulation.advance(0.1)  # Renew the leases.
            self.model.record_full_days(self.simulation.wall_s)

    def step(self, action):
        """Perform an action, let the waiters poll, and check who got which edition."""
        model = self.model
        wall_s = self.simulation.wall_s
        if not model.waiters and day_of(wall_s + 1500) != day_of(wall_s):
            self.skip_time(1)  # A wait just over midnight would count on either day.
        model.now = self.simulation.wall_s
        charged = {job: model.list_full(job)[-1:] for job in model.waiters}
        action()
        model.record_full_days(self.simulation.wall_s)
        # The server sees a new cause of a wait at the next poll.
        changed = [job for job in model.waiters if job in charged]
        self.wait_error_s += POLL_S * sum(charged[j] != model.list_full(j)[-1:] for j in changed)
        self.waited_s.update(model.pass_step())
        self.simulation.advance(max(0, model.now + STEP_S - self.simulation.wall_s))
        for job, features in charged.items():
            if job.feature:  # It has waited until its next poll.
                self.waited_s.update(dict.fromkeys(features, job.started_at - model.now))
        for job in self.jobs:
            assert job.is_done == (job not in model.waiters)
            assert (job.lease.feature if job.lease else "") == job.feature

    def read_report(self):
        """Return the report for the whole period."""
        self.simulation.sync_server_clocks()
        peers = self.server.run(self.server.admin.history())
        return build_report(self.server.settings.state_dir, peers, "", "")


def measure_levels(jobs, feature, until):
    """Return the seconds for which at least 1, 2, ... seats were in use by ``jobs``."""
    jobs = [job for job in jobs if job.feature == feature]
    times = sorted({until, *(min(t, until) for j in jobs for t in (j.started_at, j.ended_at))})
    seconds = Counter()
    for start, end in pairwise(times):
        running = [job for job in jobs if job.started_at <= start < job.ended_at]
        for level in range(count_seats(running, feature)):
            seconds[level + 1] += end - start
    return seconds


def assert_counts(rows, model, index):
    """Compare a table's counts with the model's, whose keys have the user or day at ``index``."""
    key = {1: "feature", 2: "user", 3: "day"}[index]
    expected = Counter()
    for fields, number in model.counts.items():
        expected[fields[0], fields[1], fields[index]] += number
    reported = {(name, row["feature"], row[key]): row[name] for row in rows for name in COUNTS}
    assert +Counter(reported) == expected


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_report_matches_model(scenario, seed):
    site = Site(scenario, rng := Random(seed))
    weights = {
        site.start_job: 10,
        site.end_job: 6,
        site.borrow_or_return: 2,
        site.restart_server: 1,
        site.pause: 2,
    }
    for action in rng.choices(list(weights), list(weights.values()), k=90):
        site.step(action)
    while site.model.waiters:
        site.step(site.end_job)

    report = site.read_report()
    model = site.model
    for index, rows in enumerate((report.features, report.users, report.days), 1):
        assert_counts(rows, model, index)
    now = site.simulation.wall_s
    for feature, seats in SEATS.items():
        (row,) = [row for row in report.features if row["feature"] == feature]
        levels = measure_levels(model.history, feature, now)
        reported = {
            level["seats_at_least"]: level["hours"] * HOUR_S
            for level in report.levels
            if level["feature"] == feature
        }
        assert reported == pytest.approx(dict(levels), abs=1)
        assert (row["limit"], row["peak"]) == (seats, max(levels))
        assert row["days_at_limit"] == sum(name == feature for name, _ in model.full_days)
        assert row["hours"] * HOUR_S == pytest.approx(levels.total(), abs=1)
        assert row["hours_at_limit"] * HOUR_S == pytest.approx(levels[seats], abs=1)
        waited_s = site.waited_s[feature]
        assert row["wait_hours"] * HOUR_S == pytest.approx(waited_s, abs=site.wait_error_s + 1)
