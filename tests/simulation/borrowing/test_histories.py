"""Days in an office: programs go from trials to seats to loans and back, with bad luck.

No seat is held by two, no grant exceeds its license, a program with a usable source becomes valid,
and in the end no seat is missing.
"""

import itertools
import os
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from math import inf
from random import Random

import pytest

from palclient import Client, Holder, PalError, SeatsTaken, computer_id, install_license, seat
from palclient.client import wall_clock
from palclient.client.sources.borrowed.files import get_owner, iter_stored_seats
from palclient.core.lease_table import TRIAL_CLAIM_INTERVAL_S
from palclient.issuing import Feature, issue_on
from tests.support.simulated.clients import (
    SERVERNAME,
    TTL_S,
    ClientSimulation,
    ProcessKilled,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.migration import SimulatedAdministrator, isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.server import DAY_S

SEATS, BORROW_HOURS, IDLE_S, MOST_PROGRAMS = 2, 48, 100, 5
MOVING_POOL = {"seats": 30, "borrow_hours": BORROW_HOURS}
SEEDS = range(int(os.environ.get("PALCLIENT_SEEDS", "6")))

STEPS = Counter(start=18, exit=6, kill=4, borrow=16, return_loan=10, refresh=5, go_idle=4)
STEPS.update(come_back=5, leave_network=5, install=6, reach_midnight=6, wait=10, calm_down=4)
"""How often each happens. Any call may also lose its answer, be cancelled, or be killed."""

WINDOW_STEPS = Counter(start=8, open_window=8, exit=10, kill=3, borrow=8, return_loan=12)
WINDOW_STEPS.update(refresh=2, leave_network=3, restart_server=2, wait=6, end_trips=8)
"""The same for users who keep several windows open, which share a seat (DUP_GROUP)."""


MOVING_STEPS = Counter(start=10, use_seat=6, exit=3, borrow=6, return_loan=5, refresh=2, wait=12)
MOVING_STEPS.update(redirect=5, rename=5, secure=2, switch_off=6, go_idle=2, come_back=3)
"""The same for a site that moves, grows and turns on TLS while its users work."""


class Days:
    """Each method whose name is in ``STEPS`` or ``WINDOW_STEPS`` does one thing."""

    def __init__(self, simulation, rng, folder, dup_group=""):
        self.simulation, self.rng, self.dup_group = simulation, rng, dup_group
        self.computers = [SimulatedComputer(name, folder / name) for name in ("ann", "bob", "cy")]
        self.users = {computer: computer.name for computer in self.computers}
        if dup_group == "U":
            self.users[self.computers[1]] = "ann"
        self.programs, self.work, self.seen, self.story = [], {}, Counter(), []
        # For each computer, from when until when the licenses last that it has bought.
        self.bought = {computer: [] for computer in self.computers}
        self.was_local, self.is_lucky = set(), False
        self.trial, self.trial_ends_s = folder / "trial.lic", self.midnight_s(1)
        self.trial.write_text(
            self.issue(None, trial_days=30, expires=day_of(self.trial_ends_s - 1))
        )
        simulation.server.options.write_text(f"TIMEOUT F {IDLE_S}\n")
        simulation.after_request = self.check

    def midnight_s(self, days):
        """Return the end of today, or of a later day."""
        return (self.simulation.wall_s // DAY_S + 1 + days) * DAY_S

    def issue(self, hostid, **terms):
        """Return a local license."""
        features = [Feature("F", **terms)]
        return issue_on(
            None, self.simulation.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def step(self, steps):
        """Do one thing."""
        [name] = self.rng.choices(list(steps), list(steps.values()))
        self.story.append(name)
        getattr(self, name)()
        self.simulation.advance(self.rng.choice([0.0, 0.1, 3.0]))
        self.check()

    # --- what must hold ---

    def check(self):
        """Compare what the computers count on with what the server and the licenses give."""
        simulation, caller = self.simulation, self.simulation.current_process
        if abs((simulation.wall_s + 1) % DAY_S - 1) < 0.0001:
            return  # the client's two clocks round differently, so this may be on either day
        if simulation.server.true_time_s < simulation.wall_s:
            simulation.sync_server_clocks()
        relied_on = len(set().union(*map(self.name_seats, self.computers)))
        assert relied_on <= simulation.server.seats_in_use() <= SEATS, "a seat is held by two"
        for program in self.programs:
            simulation.current_process, lease = program, program.lease
            has_license = self.has_license(program.computer)
            if lease.valid and lease.is_local:
                is_covered = (
                    simulation.wall_s < self.trial_ends_s if lease.is_trial else has_license
                )
                assert is_covered, "a grant exceeds its license"
                self.was_local.add(program)
            elif program in self.was_local:
                assert lease.valid or not has_license, "a license in the file does not take over"
                self.was_local.remove(program)
            assert not lease.is_borrowed or lease.expires_in() <= BORROW_HOURS * 3600
        simulation.current_process = caller

    def name_seats(self, computer):
        """Return a name for each seat on which the programs and the loans of a computer count."""
        simulation, leases = self.simulation, []
        for program in self.programs:
            simulation.current_process = program
            if program.computer is computer and program.lease.valid and not program.lease.is_local:
                leases.append(program.lease)
        simulation.current_process = SimulatedProcess(computer)
        files = [each.content for each in iter_stored_seats()]
        loans = sum(
            not each.explain_unusable(get_owner(each), wall_clock.read_clock()) for each in files
        )
        borrowed = sum(lease.is_borrowed for lease in leases)
        count = len(leases) - borrowed + max(borrowed, loans)
        if self.dup_group:
            count = max(len({lease._record.holder.display for lease in leases}), loans)
        # A user's computers may share a seat, but not one that is borrowed.
        owner = self.users[computer] if not (borrowed or loans) else computer
        return {(owner, number) for number in range(count)}

    def has_license(self, computer):
        """Return whether a license that the computer has bought covers this moment."""
        return any(begin <= self.simulation.wall_s < end for begin, end in self.bought[computer])

    # --- calls, with bad luck ---

    def choose(self, wanted=lambda _: True):
        """Return a running program, which then acts; None if there is none."""
        fitting = [each for each in self.programs if wanted(each.lease)]
        self.simulation.current_process = self.rng.choice(fitting) if fitting else None
        return self.simulation.current_process

    def attempt(self, program, name, call):
        """Make a call whose answer may be lost or late, and which may be cancelled or killed."""
        simulation, rng, computer = self.simulation, self.rng, program.computer
        luck = rng.choices(
            ["", "drop-responses", "delay-requests"], [1, 0, 0] if self.is_lucky else [5, 2, 2]
        )[0]
        if luck:
            computer.network_fault, computer.network_fault_until = (
                luck,
                simulation.now + rng.choice([1.5, 4, 20]),
            )
        error = rng.choices([None, KeyboardInterrupt, ProcessKilled], [7, 1, 1])[0]
        error = None if self.is_lucky else error
        simulation.next_interruption = error and (
            simulation.now + rng.choice([0.003, 0.007, 0.5]),
            error,
        )
        simulation.current_process, outcome = program, "done"
        try:
            call()
        except (PalError, KeyboardInterrupt) as failure:
            outcome = type(failure).__name__
        except ProcessKilled:
            outcome = "killed"
            self.forget(program)
        simulation.next_interruption = None
        self.story.append(f"  {computer.name}: {name} {luck}: {outcome}")
        self.seen[name] += outcome == "done"

    def forget(self, program):
        """Stop watching a program that has ended."""
        with suppress(ValueError):
            self.programs.remove(program)
        self.work.pop(program, None)

    def new_program(self, computer, display=":0"):
        """Return a program that has no lease yet."""
        user, pid = self.users[computer], len(self.story)
        client = Client(
            SERVERNAME,
            timeout=2,
            holder=Holder(user=user, host=computer.name, display=display, pid=pid),
            publisher_keys=[self.simulation.publisher_key.public],
            license_file=computer.state_dir / "license.lic",
            trial_file=self.trial,
        )
        return SimulatedProcess(computer, client)

    # --- the steps ---

    def start(self, computer=None):
        """Start a program."""
        if len(self.programs) >= MOST_PROGRAMS:
            return
        display = self.rng.choice([":0", ":0", ":1"]) if "D" in self.dup_group else ":0"
        program = self.new_program(computer or self.rng.choice(self.computers), display)
        offline = self.rng.choice(["auto", "prefer"])

        def check_out():
            program.lease = self.simulation.track_lease(
                program.client.checkout("F", offline=offline)
            )
            self.programs.append(program)
            self.begin_work(program)

        self.attempt(program, "start", check_out)
        if program.lease is None and not program.is_killed:
            program.client.close()

    def open_window(self):
        """Start a program on a computer on which another one runs."""
        self.start(self.programs and self.rng.choice(self.programs).computer)

    def exit(self):
        """End a program."""
        if program := self.choose():
            self.forget(program)
            self.attempt(program, "exit", program.client.close)

    def kill(self):
        """Kill a program."""
        if program := self.choose():
            self.forget(program)
            self.simulation.kill(program)

    def borrow(self):
        """Borrow the seat of a lease, or extend its loan."""
        if program := self.choose(lambda lease: not lease.is_local):
            for_s = self.rng.choice([40, 300, DAY_S, 5 * DAY_S])
            name = "extend" if program.lease.is_borrowed else "borrow"
            in_use = self.simulation.server.seats_in_use()
            self.attempt(program, name, lambda: program.lease.borrow(for_s=for_s, timeout=2))
            here = [each.lease for each in self.programs if each.computer is program.computer]
            is_online = any(e.valid and not (e.is_borrowed or e.is_local) for e in here)
            if (
                is_online
                and program.lease.is_borrowed
                and self.simulation.server.seats_in_use() <= in_use
            ):
                self.seen[f"{name} beside a window"] += 1

    def return_loan(self):
        """Return a loan, from the program that uses it or from the command line."""
        if self.rng.random() < 0.6 and (program := self.choose(lambda lease: lease.is_borrowed)):
            self.attempt(program, "return", lambda: program.client.return_borrowed("F"))
            return
        command = self.new_program(self.rng.choice(self.computers))
        self.attempt(command, "borrow --return", lambda: command.client.return_borrowed("F"))
        if not command.is_killed:
            command.client.close()

    def refresh(self):
        """Let a lease choose its source again."""
        if program := self.choose():
            was_local = program.lease.valid and program.lease.is_local
            self.attempt(program, "refresh", program.lease.refresh)
            if was_local and not program.is_killed and self.has_license(program.computer):
                assert program.lease.valid, "refresh() has cost a license"

    def begin_work(self, program):
        """Keep the user of a program active."""
        if program not in self.work:
            self.simulation.current_process = program
            self.work[program] = program.lease.busy()
            self.work[program].__enter__()

    def go_idle(self):
        """Let a user stop working."""
        if (program := self.choose()) in self.work:
            self.work.pop(program).__exit__(None, None, None)
            self.simulation.advance(self.rng.choice([0, IDLE_S + 1]))

    def come_back(self):
        """Let all users work again."""
        for program in self.programs:
            self.begin_work(program)

    def leave_network(self):
        """Take a computer off the network for a while."""
        computer = self.rng.choice(self.computers)
        computer.network_fault, computer.network_fault_until = (
            "offline",
            self.simulation.now + self.rng.choice([20, 90]),
        )

    def restart_server(self):
        """Let the server go on with nothing but what it has stored."""
        self.simulation.server.stop()
        self.simulation.server.start()

    def install(self):
        """Install a license for today, a renewal for tomorrow, or both."""
        computer = self.rng.choice(self.computers[:2])
        self.simulation.current_process = SimulatedProcess(computer)
        for days in self.rng.choice([[0], [0], [1], [0, 1]]):
            day = day_of(self.midnight_s(days) - 1)
            install_license(
                self.issue(computer_id(), starts=day, expires=day),
                license_file=computer.state_dir / "license.lic",
                publisher_keys=[self.simulation.publisher_key.public],
            )
            self.bought[computer].append((self.midnight_s(days - 1), self.midnight_s(days)))
        for program in self.programs:
            if program.computer is computer and self.has_license(computer):
                self.simulation.current_process = program
                if self.rng.random() < 0.7 and program.lease._record.borrow_operation is None:
                    program.lease.refresh()
                    assert program.lease.valid, "refresh() does not find the license"

    def reach_midnight(self):
        """Sleep until licenses and trials are about to end, and watch them end."""
        simulation = self.simulation
        simulation.suspend_clients(max(0.0, self.midnight_s(0) - simulation.wall_s - 30))
        simulation.advance(max(0.0, self.midnight_s(0) - simulation.wall_s - 11))
        is_calm = not simulation.requests_in_flight and all(
            each.network_fault_until < simulation.now for each in self.computers
        )
        # Nothing but these programs can take a seat before midnight.
        seatless = 0
        for program in self.programs:
            simulation.current_process = program
            seatless += program.lease.is_local or not program.lease.valid
        is_free = simulation.server.seats_in_use() + seatless <= SEATS
        local = [each for each in self.programs if each.lease.is_local and each in self.was_local]
        simulation.advance(self.midnight_s(0) - simulation.wall_s + 0.001)
        for program in local if is_calm and is_free else ():
            simulation.current_process = program
            assert program.lease.valid, "a free seat does not take over"

    def wait(self):
        """Let time pass."""
        self.simulation.advance(self.rng.choice([5, 25, TTL_S + 10]))

    def calm_down(self):
        """Repair the network, and let everybody work."""
        simulation = self.simulation
        for computer in self.computers:
            computer.network_fault = ""
        self.come_back()
        simulation.advance(2 * TTL_S)
        for program in self.programs:
            simulation.current_process = program
            # A seat that has just come free is claimed within a few seconds.
            if not program.lease.valid and self.has_source(program):
                simulation.advance(15)
                assert program.lease.valid or not self.has_source(program), "it stays invalid"
            if program.lease.is_trial and self.has_source(program):
                simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
                is_left = not program.lease.is_trial or not self.has_source(program)
                assert is_left, "the trial hides what was bought"

    def has_source(self, program):
        """Return whether a license or a free seat is there for a program."""
        self.simulation.sync_server_clocks()
        return self.has_license(program.computer) or self.simulation.server.seats_in_use() < SEATS

    def end_trips(self, is_leaving=lambda lease: lease.is_borrowed):
        """End the programs that use loans, and return all loans."""
        while program := self.choose(is_leaving):
            self.forget(program)
            program.client.close()
        for computer in self.computers:
            self.simulation.current_process = self.new_program(computer)
            with self.simulation.current_process.client as client, suppress(PalError):
                client.return_borrowed("F")

    def end(self):
        """End all programs, and return all loans."""
        simulation = self.simulation
        self.calm_down()
        self.end_trips(lambda _: True)
        simulation.advance(3 * TTL_S)
        simulation.sync_server_clocks()
        assert simulation.server.seats_in_use() == 0, "a seat is missing"


class MovingDays(Days):
    """Days without bad luck, at a site whose pools are large enough for all."""

    def __init__(self, simulation, rng, folder):
        super().__init__(simulation, rng, folder)
        self.is_lucky, self.admin = True, SimulatedAdministrator(simulation, folder)
        # The parts of one process that use ``seat()``.
        self.parts, self.uses = SimulatedProcess(SimulatedComputer("dee", folder / "dee")), []
        self.pids = itertools.count(10**7)

    def check(self):
        """No process has two seats of a pool, and a lease is invalid only when its user is idle."""
        simulation, caller = self.simulation, self.simulation.current_process
        for site in simulation.servers:
            assert max(self.admin.checkouts_by_pid(site).values(), default=0) <= 1, "two seats"
        for program in self.programs:
            simulation.current_process = program
            assert program.lease.valid or program.may_be_idle, "a lease has an invalid moment"
            program.may_be_idle &= not (program.lease.valid and program in self.work)
        simulation.current_process = self.parts
        assert all(use.valid for use in self.uses), "a shared seat has an invalid moment"
        simulation.current_process = caller

    def new_program(self, computer, _display=None):
        """Return a program that reads the site's file."""
        holder = Holder(user=computer.name, host=computer.name, pid=next(self.pids))
        return SimulatedProcess(computer, Client(holder=holder, **self.admin.client_options))

    def use_seat(self):
        """Let another part of a process use its seat, or the first part end."""
        self.simulation.current_process = self.parts
        self.uses.append(
            self.simulation.track_lease(seat("F", offline="never", **self.admin.client_options))
        )
        self.simulation.track_lease(self.uses[-1]._shared.lease)
        if self.rng.random() < 0.5:
            self.uses.pop(0).checkin()

    def go_idle(self):
        """Let a user stop working."""
        if (program := self.choose()) in self.work:
            program.may_be_idle = True
            self.work.pop(program).__exit__(None, None, None)

    def redirect(self):
        """Move to another server; the old one may crash before that."""
        if self.rng.random() < 0.4:
            self.admin.server.is_down = True
            self.simulation.advance(3)
        self.admin.redirect_to_new_server(MOVING_POOL, f"TIMEOUT F {IDLE_S}\n")

    def rename(self):
        """Give the server three new names."""
        self.admin.rename_server(keep_old_names=self.rng.random() < 0.5)

    def secure(self):
        """Turn on TLS, and a new access key."""
        self.admin.secure_server()

    def switch_off(self):
        """Switch the servers off that the file no longer names."""
        for site in self.simulation.servers:
            site.is_down = site is not self.admin.server


def day_of(at_s):
    return datetime.fromtimestamp(at_s, UTC).date()


@contextmanager
def story(seed, folder, patch, dup_group):
    """Yield the days of a new office. A failure tells what happened last."""
    sold = {"seats": SEATS, "borrow_hours": BORROW_HOURS, "dup_group": dup_group or None}
    simulation = ClientSimulation(folder, patch, Random(seed), sold)
    days = Days(simulation, Random(seed), folder, dup_group)
    with simulation:
        try:
            yield days
        except AssertionError as error:
            error.add_note("\n".join(days.story[-25:]))
            raise


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_no_passage_doubles_a_seat_or_strands_a_program(seed, tmp_path, monkeypatch):
    """``PALCLIENT_SEEDS=100`` plays more stories."""
    with story(seed, tmp_path, monkeypatch.setattr, "UH" if seed % 3 == 2 else "") as days:
        for _ in range(70):
            days.step(STEPS)
        days.end()
    assert days.seen["start"]


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_no_loan_doubles_a_seat_that_windows_share(seed, tmp_path, monkeypatch):
    """Each round begins with a loan that one of several windows asks for."""
    with story(seed, tmp_path, monkeypatch.setattr, ("U", "UH", "UHD")[seed % 3]) as days:
        for number in range(6):
            days.is_lucky = True
            for name in ["start", "open_window", "start"][: 2 + number % 2]:
                days.step({name: 1})
            days.is_lucky = number < 4
            days.step({"borrow": 1})
            days.is_lucky = False
            for _ in range(8):
                days.step(WINDOW_STEPS)
            days.end()
    assert days.seen["borrow" if "D" in days.dup_group else "borrow beside a window"]


@pytest.mark.long
@pytest.mark.usefixtures("isolated_default_clients")
@pytest.mark.parametrize("seed", SEEDS)
def test_no_move_of_the_site_doubles_a_seat_or_interrupts_a_program(seed, tmp_path, monkeypatch):
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(seed), MOVING_POOL) as simulation:
        days = MovingDays(simulation, Random(seed), tmp_path)
        try:
            for _ in range(50):
                days.step(MOVING_STEPS)
            days.switch_off()
            simulation.advance(2 * TTL_S)
        except AssertionError as error:
            error.add_note("\n".join(days.story[-25:]))
            raise
        served = [each for each in days.programs if each.lease.valid and not each.lease.is_borrowed]
        at_the_site = days.admin.checkouts_by_pid(days.admin.server)
        assert sum(at_the_site.values()) == len(served) + bool(days.uses)
    assert days.seen["start"]


@pytest.fixture
def days(tmp_path, monkeypatch):
    """An office for a story that is not left to chance."""
    simulation = ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), {"seats": SEATS})
    days = Days(simulation, Random(0), tmp_path)
    with simulation:
        simulation.current_process = days.new_program(days.computers[0])
        yield days


def test_a_lost_seat_goes_on_with_the_trial_until_the_server_is_back(days):
    simulation, program = days.simulation, days.simulation.current_process
    lease = simulation.track_lease(program.client.checkout("F"))
    program.computer.network_fault, program.computer.network_fault_until = (
        "offline",
        simulation.now + 2 * TTL_S,
    )
    for _ in range(int(2 * TTL_S)):
        simulation.advance(1)
        assert lease.valid
    assert lease.is_trial
    simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert lease.valid is True
    assert lease.is_local is False
    assert simulation.server.seats_in_use() == 1


def test_a_computer_that_has_slept_does_not_begin_the_trial(days):
    simulation, program = days.simulation, days.simulation.current_process
    lease = simulation.track_lease(program.client.checkout("F"))
    simulation.advance(1)
    simulation.suspend_clients(10 * TTL_S)
    assert not lease.valid
    simulation.advance(5)
    assert lease.valid is True
    assert lease.is_trial is False


def run_trial_to_its_end(days):
    """Return a lease whose trial ends in 30 s, and whose computer is back in the network."""
    simulation, program = days.simulation, days.simulation.current_process
    program.computer.network_fault, program.computer.network_fault_until = (
        "offline",
        simulation.now + 5,
    )
    lease = simulation.track_lease(program.client.checkout("F"))
    lease.touch()
    simulation.suspend_clients(days.trial_ends_s - simulation.wall_s - 30)
    return lease


def test_the_time_on_the_trial_does_not_count_as_idle(days):
    simulation = days.simulation
    lease = run_trial_to_its_end(days)
    simulation.advance(31)
    assert lease.valid is True
    assert lease.is_local is False
    simulation.advance(IDLE_S)
    assert not lease.valid


def test_a_lease_that_is_returned_in_the_queue_leaves_it(days):
    simulation, site = days.simulation, days.simulation.server
    lease = run_trial_to_its_end(days)
    assert site.checkout("theirs", count=SEATS) == 201
    simulation.advance(29)
    assert lease.valid is True
    assert lease.is_trial is True
    simulation.advance(8)
    assert not lease.valid
    lease.checkin()
    simulation.advance(1)
    site.checkin("theirs")
    assert site.checkout("others", count=SEATS) == 201


def test_refresh_waits_for_a_loan_that_is_not_settled(tmp_path, monkeypatch):
    simulation = ClientSimulation(
        tmp_path, monkeypatch.setattr, Random(0), {"seats": 1, "borrow_hours": 1}
    )
    days = Days(simulation, Random(0), tmp_path)
    with simulation:
        simulation.current_process = program = days.new_program(days.computers[0])
        lease = simulation.track_lease(program.client.checkout("F"))
        program.computer.network_fault, program.computer.network_fault_until = (
            "drop-responses",
            simulation.now + 5,
        )
        with pytest.raises(PalError):
            lease.borrow(for_s=600, timeout=1)
        with pytest.raises(PalError, match="being borrowed or returned"):
            lease.refresh(timeout=1)
        lease.refresh(timeout=30)
        assert lease.valid is True
        assert lease.is_local is False
        assert simulation.server.seats_in_use() == 1


def test_a_loan_does_not_let_two_displays_use_one_seat(tmp_path, monkeypatch):
    sold = {"seats": 1, "borrow_hours": 1, "dup_group": "UHD"}
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), sold) as simulation:
        days = Days(simulation, Random(0), tmp_path, "UHD")

        def open_window(display):
            simulation.current_process = SimulatedProcess(days.computers[0])
            simulation.current_process = program = days.new_program(days.computers[0], display)
            program.lease = simulation.track_lease(program.client.checkout("F"))
            return program

        stays, leaves = open_window(":0"), open_window(":0")
        with suppress(SeatsTaken):
            leaves.lease.borrow(for_s=600)
        leaves.client.close()
        with pytest.raises(SeatsTaken):
            open_window(":1")
        assert stays.lease.valid


@pytest.fixture
def borrow(tmp_path, monkeypatch):
    """Open windows on one computer that share a loan of 300 s; return the office and the leases."""

    def open_windows(windows, *, seats, reacquire="auto"):
        sold = {"seats": seats, "borrow_hours": 1, "dup_group": "UH"}
        simulation = stack.enter_context(
            ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), sold)
        )
        days = Days(simulation, Random(0), tmp_path, "UH")
        for _ in range(windows):
            simulation.current_process = SimulatedProcess(days.computers[0])
            simulation.current_process = program = days.new_program(days.computers[0])
            program.lease = simulation.track_lease(
                program.client.checkout("F", reacquire=reacquire)
            )
            if not days.programs:
                program.lease.borrow(for_s=300)
            days.programs.append(program)
        return simulation, [program.lease for program in days.programs]

    with ExitStack() as stack:
        yield open_windows


def count_losses(simulation, leases, seconds):
    """Let time pass; return how often a lease was not valid when the server got a request."""
    losses, check = [], simulation.after_request
    simulation.after_request = lambda: (
        check(),
        losses.extend(each for each in leases if not each.valid),
    )
    simulation.advance(seconds)
    return len(losses)


@pytest.mark.parametrize("windows, seats", [(1, 1), (2, 2)])
def test_a_loan_ends_in_a_seat_without_an_invalid_moment(borrow, windows, seats):
    simulation, leases = borrow(windows, seats=seats)
    assert count_losses(simulation, leases, 305) == 0
    assert [(each.valid, each.is_borrowed) for each in leases] == [(True, False)] * windows
    assert simulation.server.seats_in_use() == 1
    assert list(iter_stored_seats()) == []


@pytest.mark.parametrize("reacquire, trouble", [("auto", "offline"), ("never", "")])
def test_a_loan_that_no_seat_follows_lasts_to_its_end(borrow, reacquire, trouble):
    simulation, [lease] = borrow(1, seats=1, reacquire=reacquire)
    (
        simulation.current_process.computer.network_fault,
        simulation.current_process.computer.network_fault_until,
    ) = trouble, inf
    simulation.advance(298)
    assert lease.valid is True
    assert lease.is_borrowed is True
    simulation.advance(3)
    assert not (lease.valid and lease.is_borrowed)


@pytest.mark.parametrize("at_s", [100, 290.001])
def test_a_loan_that_another_window_has_extended_is_not_ended(borrow, at_s):
    simulation, [first, second] = borrow(2, seats=2)
    simulation.advance(first.expires_in() - 300 + at_s - 0.002)
    until = second.borrow(for_s=3000).until
    second.checkin()
    assert count_losses(simulation, [first], 400) == 0
    assert first.borrowed_until == until.replace(microsecond=0)
    assert simulation.server.seats_in_use() == 1
