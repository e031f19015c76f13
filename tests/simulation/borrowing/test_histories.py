"""Seeded histories in which applications switch license sources despite faults and crashes.

No seat is held twice, no grant exceeds its license, an application with a usable source gets a
valid lease, and no seat is leaked.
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

SEATS = 2
BORROW_HOURS = 48
IDLE_TIMEOUT_S = 100
MAX_PROCESSES = 5
LARGE_POOL = {"seats": 30, "borrow_hours": BORROW_HOURS}
SEEDS = range(int(os.environ.get("PALCLIENT_SEEDS", "6")))

STEP_WEIGHTS = Counter(
    start=18, exit=6, kill=4, borrow=16, return_borrowed=10, refresh=5, go_idle=4
)
STEP_WEIGHTS.update(
    resume_activity=5, go_offline=5, install=6, pass_midnight=6, wait=10, recover_and_check_leases=4
)
"""The relative frequency of each step. Any call may also time out, be cancelled, or be killed."""

SHARED_SEAT_STEP_WEIGHTS = Counter(
    start=8, start_on_same_computer=8, exit=10, kill=3, borrow=8, return_borrowed=12
)
SHARED_SEAT_STEP_WEIGHTS.update(
    refresh=2, go_offline=3, restart_server=2, wait=6, return_all_borrowed=8
)
"""The steps for users whose processes share a seat (DUP_GROUP)."""


MIGRATION_STEP_WEIGHTS = Counter(
    start=10, use_shared_seat=6, exit=3, borrow=6, return_borrowed=5, refresh=2, wait=12
)
MIGRATION_STEP_WEIGHTS.update(
    redirect=5, rename=5, secure=2, stop_old_servers=6, go_idle=2, resume_activity=3
)
"""The steps for a site that replaces, renames and secures its server while users work."""


class BorrowingScenario:
    """Runs random steps on three computers, and checks the invariants after each request.

    Each key of the step weights is the name of a method.
    """

    def __init__(self, simulation, rng, directory, dup_group=""):
        self.simulation = simulation
        self.rng = rng
        self.dup_group = dup_group
        self.computers = [
            SimulatedComputer(name, directory / name) for name in ("ann", "bob", "cy")
        ]
        self.users = {computer: computer.name for computer in self.computers}
        if dup_group == "U":
            self.users[self.computers[1]] = "ann"
        self.processes = []
        self.busy_contexts = {}
        self.success_counts = Counter()
        self.step_log = []
        # The start and expiry times of each computer's node-locked licenses.
        self.license_periods = {computer: [] for computer in self.computers}
        self.locally_licensed = set()
        self.faults_disabled = False
        self.trial_path = directory / "trial.lic"
        self.trial_expires_at = self.end_of_day(1)
        self.trial_path.write_text(
            self.issue_local_license(
                None, trial_days=30, expires=utc_date(self.trial_expires_at - 1)
            )
        )
        simulation.server.options.write_text(f"TIMEOUT F {IDLE_TIMEOUT_S}\n")
        simulation.after_request = self.check_invariants

    def end_of_day(self, days_from_today):
        """Return the Unix time at which today (0) or another day ends, in UTC."""
        return (self.simulation.wall_s // DAY_S + 1 + days_from_today) * DAY_S

    def issue_local_license(self, hostid, **terms):
        """Return the text of a node-locked license or trial for feature F."""
        features = [Feature("F", **terms)]
        return issue_on(
            None, self.simulation.publisher_key, vendor="acme", features=features, hostid=hostid
        )

    def run_random_step(self, weights):
        """Call a random method named in ``weights``, let time pass, and check the invariants."""
        [name] = self.rng.choices(list(weights), list(weights.values()))
        self.step_log.append(name)
        getattr(self, name)()
        self.simulation.advance(self.rng.choice([0.0, 0.1, 3.0]))
        self.check_invariants()

    # --- Invariants ---

    def check_invariants(self):
        """Assert that the clients use no more than the server and their licenses grant."""
        simulation = self.simulation
        calling_process = self.simulation.current_process
        is_midnight = abs((simulation.wall_s + 1) % DAY_S - 1) < 0.0001
        if is_midnight:
            return  # The client's two clocks round differently, so the date is ambiguous.
        if simulation.server.true_time_s < simulation.wall_s:
            simulation.sync_server_clocks()
        client_seat_count = len(set().union(*map(self.seats_used_by, self.computers)))
        assert client_seat_count <= simulation.server.seats_in_use() <= SEATS, (
            "a seat is held twice"
        )
        for process in self.processes:
            simulation.current_process = process
            lease = process.lease
            has_license = self.has_license(process.computer)
            if lease.valid and lease.is_local:
                is_covered = (
                    simulation.wall_s < self.trial_expires_at if lease.is_trial else has_license
                )
                assert is_covered, "a grant exceeds its license"
                self.locally_licensed.add(process)
            elif process in self.locally_licensed:
                assert lease.valid or not has_license, "a license in the file does not take over"
                self.locally_licensed.remove(process)
            assert not lease.is_borrowed or lease.expires_in() <= BORROW_HOURS * 3600
        simulation.current_process = calling_process

    def seats_used_by(self, computer):
        """Return an (owner, index) pair for each seat that a computer has leased or borrowed.

        Computers that share a seat return the same pair, so a union counts it once.
        """
        simulation = self.simulation
        leases = []
        for process in self.processes:
            simulation.current_process = process
            if process.computer is computer and process.lease.valid and not process.lease.is_local:
                leases.append(process.lease)
        simulation.current_process = SimulatedProcess(computer)
        stored_seats = [store.content for store in iter_stored_seats()]
        usable_file_count = sum(
            not stored.explain_unusable(get_owner(stored), wall_clock.read_clock())
            for stored in stored_seats
        )
        borrowed_lease_count = sum(lease.is_borrowed for lease in leases)
        count = len(leases) - borrowed_lease_count + max(borrowed_lease_count, usable_file_count)
        if self.dup_group:
            count = max(len({lease._record.holder.display for lease in leases}), usable_file_count)
        # A user's computers may share a seat, but not one that is borrowed.
        owner = (
            self.users[computer] if not (borrowed_lease_count or usable_file_count) else computer
        )
        return {(owner, index) for index in range(count)}

    def has_license(self, computer):
        """Return whether the computer has a node-locked license that is valid now."""
        return any(
            begin <= self.simulation.wall_s < end for begin, end in self.license_periods[computer]
        )

    # --- Calls with injected faults ---

    def choose_process(self, lease_filter=lambda _: True):
        """Switch to a random process whose lease passes the filter. Return it, or None."""
        candidates = [process for process in self.processes if lease_filter(process.lease)]
        self.simulation.current_process = self.rng.choice(candidates) if candidates else None
        return self.simulation.current_process

    def call_with_faults(self, process, name, call):
        """Make a call with a random network fault and interruption, and log its outcome."""
        simulation = self.simulation
        rng = self.rng
        computer = process.computer
        fault = rng.choices(
            ["", "drop-responses", "delay-requests"],
            [1, 0, 0] if self.faults_disabled else [5, 2, 2],
        )[0]
        if fault:
            computer.network_fault = fault
            computer.network_fault_until = simulation.now + rng.choice([1.5, 4, 20])
        interruption = rng.choices([None, KeyboardInterrupt, ProcessKilled], [7, 1, 1])[0]
        interruption = None if self.faults_disabled else interruption
        simulation.next_interruption = interruption and (
            simulation.now + rng.choice([0.003, 0.007, 0.5]),
            interruption,
        )
        simulation.current_process = process
        outcome = "done"
        try:
            call()
        except (PalError, KeyboardInterrupt) as failure:
            outcome = type(failure).__name__
        except ProcessKilled:
            outcome = "killed"
            self.remove_process(process)
        simulation.next_interruption = None
        self.step_log.append(f"  {computer.name}: {name} {fault}: {outcome}")
        self.success_counts[name] += outcome == "done"

    def remove_process(self, process):
        """Exclude a process that has exited from further steps and checks."""
        with suppress(ValueError):
            self.processes.remove(process)
        self.busy_contexts.pop(process, None)

    def new_process(self, computer, display=":0"):
        """Return a process with a client, but without a lease."""
        user = self.users[computer]
        pid = len(self.step_log)
        client = Client(
            SERVERNAME,
            timeout=2,
            holder=Holder(user=user, host=computer.name, display=display, pid=pid),
            publisher_keys=[self.simulation.publisher_key.public],
            license_file=computer.state_dir / "license.lic",
            trial_file=self.trial_path,
        )
        return SimulatedProcess(computer, client)

    # --- Steps ---

    def start(self, computer=None):
        """Start a process that checks out a seat, by default on a random computer."""
        if len(self.processes) >= MAX_PROCESSES:
            return
        display = self.rng.choice([":0", ":0", ":1"]) if "D" in self.dup_group else ":0"
        process = self.new_process(computer or self.rng.choice(self.computers), display)
        offline = self.rng.choice(["auto", "prefer"])

        def check_out():
            process.lease = self.simulation.track_lease(
                process.client.checkout("F", offline=offline)
            )
            self.processes.append(process)
            self.mark_busy(process)

        self.call_with_faults(process, "start", check_out)
        if process.lease is None and not process.is_killed:
            process.client.close()

    def start_on_same_computer(self):
        """Start a process on a computer that already runs one, if there is any."""
        self.start(self.processes and self.rng.choice(self.processes).computer)

    def exit(self):
        """Close the client of a random process."""
        if process := self.choose_process():
            self.remove_process(process)
            self.call_with_faults(process, "exit", process.client.close)

    def kill(self):
        """Kill a random process."""
        if process := self.choose_process():
            self.remove_process(process)
            self.simulation.kill(process)

    def borrow(self):
        """Borrow or extend a random lease's seat, and count the cases in which it was shared."""
        if process := self.choose_process(lambda lease: not lease.is_local):
            for_s = self.rng.choice([40, 300, DAY_S, 5 * DAY_S])
            name = "extend" if process.lease.is_borrowed else "borrow"
            seats_before = self.simulation.server.seats_in_use()
            self.call_with_faults(
                process, name, lambda: process.lease.borrow(for_s=for_s, timeout=2)
            )
            computer_leases = [
                other.lease for other in self.processes if other.computer is process.computer
            ]
            has_regular_lease = any(
                other_lease.valid and not (other_lease.is_borrowed or other_lease.is_local)
                for other_lease in computer_leases
            )
            if (
                has_regular_lease
                and process.lease.is_borrowed
                and self.simulation.server.seats_in_use() <= seats_before
            ):
                self.success_counts[f"{name} while shared"] += 1

    def return_borrowed(self):
        """Return a borrowed seat, from the process that uses it or from the command line."""
        if self.rng.random() < 0.6 and (
            process := self.choose_process(lambda lease: lease.is_borrowed)
        ):
            self.call_with_faults(process, "return", lambda: process.client.return_borrowed("F"))
            return
        command = self.new_process(self.rng.choice(self.computers))
        self.call_with_faults(
            command, "borrow --return", lambda: command.client.return_borrowed("F")
        )
        if not command.is_killed:
            command.client.close()

    def refresh(self):
        """Refresh a random lease, which must not cost it a valid node-locked license."""
        if process := self.choose_process():
            was_local = process.lease.valid and process.lease.is_local
            self.call_with_faults(process, "refresh", process.lease.refresh)
            if was_local and not process.is_killed and self.has_license(process.computer):
                assert process.lease.valid, "refresh() lost a valid license"

    def mark_busy(self, process):
        """Keep the process's lease from reaching its idle timeout."""
        if process not in self.busy_contexts:
            self.simulation.current_process = process
            self.busy_contexts[process] = process.lease.busy()
            self.busy_contexts[process].__enter__()

    def go_idle(self):
        """Make a random user inactive, sometimes for longer than the idle timeout."""
        if (process := self.choose_process()) in self.busy_contexts:
            self.busy_contexts.pop(process).__exit__(None, None, None)
            self.simulation.advance(self.rng.choice([0, IDLE_TIMEOUT_S + 1]))

    def resume_activity(self):
        """Make all users active again."""
        for process in self.processes:
            self.mark_busy(process)

    def go_offline(self):
        """Take a computer off the network for a while."""
        computer = self.rng.choice(self.computers)
        computer.network_fault = "offline"
        computer.network_fault_until = self.simulation.now + self.rng.choice([20, 90])

    def restart_server(self):
        """Restart the server, which keeps only its stored state."""
        self.simulation.server.stop()
        self.simulation.server.start()

    def install(self):
        """Install a node-locked license for today, tomorrow or both; ``refresh`` must find it."""
        computer = self.rng.choice(self.computers[:2])
        self.simulation.current_process = SimulatedProcess(computer)
        for days_from_today in self.rng.choice([[0], [0], [1], [0, 1]]):
            day = utc_date(self.end_of_day(days_from_today) - 1)
            install_license(
                self.issue_local_license(computer_id(), starts=day, expires=day),
                license_file=computer.state_dir / "license.lic",
                publisher_keys=[self.simulation.publisher_key.public],
            )
            self.license_periods[computer].append(
                (self.end_of_day(days_from_today - 1), self.end_of_day(days_from_today))
            )
        for process in self.processes:
            if process.computer is computer and self.has_license(computer):
                self.simulation.current_process = process
                if self.rng.random() < 0.7 and process.lease._record.borrow_operation is None:
                    process.lease.refresh()
                    assert process.lease.valid, "refresh() does not find the license"

    def pass_midnight(self):
        """Advance past midnight, when node-locked licenses and trials expire.

        Their leases must stay valid if the network works and there are free seats for all.
        """
        simulation = self.simulation
        simulation.suspend_clients(max(0.0, self.end_of_day(0) - simulation.wall_s - 30))
        simulation.advance(max(0.0, self.end_of_day(0) - simulation.wall_s - 11))
        is_network_healthy = not simulation.requests_in_flight and all(
            computer.network_fault_until < simulation.now for computer in self.computers
        )
        # Only these processes can take a seat before midnight.
        seats_needed = 0
        for process in self.processes:
            simulation.current_process = process
            seats_needed += process.lease.is_local or not process.lease.valid
        has_enough_seats = simulation.server.seats_in_use() + seats_needed <= SEATS
        local_processes = [
            process
            for process in self.processes
            if process.lease.is_local and process in self.locally_licensed
        ]
        simulation.advance(self.end_of_day(0) - simulation.wall_s + 0.001)
        if is_network_healthy and has_enough_seats:
            for process in local_processes:
                simulation.current_process = process
                assert process.lease.valid, "the lease did not switch to a free seat"

    def wait(self):
        """Let time pass."""
        self.simulation.advance(self.rng.choice([5, 25, TTL_S + 10]))

    def recover_and_check_leases(self):
        """Clear all faults, and assert that every lease uses an available license or seat."""
        simulation = self.simulation
        for computer in self.computers:
            computer.network_fault = ""
        self.resume_activity()
        simulation.advance(2 * TTL_S)
        for process in self.processes:
            simulation.current_process = process
            # A seat that has just come free is claimed within a few seconds.
            if not process.lease.valid and self.has_source(process):
                simulation.advance(15)
                assert process.lease.valid or not self.has_source(process), (
                    "the lease did not recover"
                )
            if process.lease.is_trial and self.has_source(process):
                simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
                has_left_trial = not process.lease.is_trial or not self.has_source(process)
                assert has_left_trial, "the lease stays on its trial despite a purchased license"

    def has_source(self, process):
        """Return whether a node-locked license or a free seat is available to a process."""
        self.simulation.sync_server_clocks()
        return self.has_license(process.computer) or self.simulation.server.seats_in_use() < SEATS

    def return_all_borrowed(self, should_exit=lambda lease: lease.is_borrowed):
        """Close processes whose lease matches ``should_exit``, and return all borrowed seats."""
        while process := self.choose_process(should_exit):
            self.remove_process(process)
            process.client.close()
        for computer in self.computers:
            self.simulation.current_process = self.new_process(computer)
            with self.simulation.current_process.client as client, suppress(PalError):
                client.return_borrowed("F")

    def check_no_seat_leaked(self):
        """Close all processes and return all borrowed seats, which must empty the pool."""
        simulation = self.simulation
        self.recover_and_check_leases()
        self.return_all_borrowed(lambda _: True)
        simulation.advance(3 * TTL_S)
        simulation.sync_server_clocks()
        assert simulation.server.seats_in_use() == 0, "a seat was leaked"


class MigrationScenario(BorrowingScenario):
    """Server migrations without network faults, and with enough seats for everyone."""

    def __init__(self, simulation, rng, directory):
        super().__init__(simulation, rng, directory)
        self.faults_disabled = True
        self.admin = SimulatedAdministrator(simulation, directory)
        # One process in which several components call ``seat()``.
        self.shared_seat_process = SimulatedProcess(SimulatedComputer("dee", directory / "dee"))
        self.shared_leases = []
        self.pids = itertools.count(10**7)

    def check_invariants(self):
        """Assert that no process has two seats on a server, and only idle leases are invalid."""
        simulation = self.simulation
        calling_process = self.simulation.current_process
        for server in simulation.servers:
            assert max(self.admin.checkouts_by_pid(server).values(), default=0) <= 1, (
                "a process holds two seats"
            )
        for process in self.processes:
            simulation.current_process = process
            assert process.lease.valid or process.may_be_idle, "a lease was interrupted"
            process.may_be_idle &= not (process.lease.valid and process in self.busy_contexts)
        simulation.current_process = self.shared_seat_process
        assert all(lease.valid for lease in self.shared_leases), "a shared seat was interrupted"
        simulation.current_process = calling_process

    def new_process(self, computer, _display=None):
        """Return a process whose client reads the site's INI file."""
        holder = Holder(user=computer.name, host=computer.name, pid=next(self.pids))
        return SimulatedProcess(computer, Client(holder=holder, **self.admin.client_options))

    def use_shared_seat(self):
        """Call ``seat()`` once more in the same process, and sometimes release the oldest lease."""
        self.simulation.current_process = self.shared_seat_process
        self.shared_leases.append(
            self.simulation.track_lease(seat("F", offline="never", **self.admin.client_options))
        )
        self.simulation.track_lease(self.shared_leases[-1]._shared.lease)
        if self.rng.random() < 0.5:
            self.shared_leases.pop(0).checkin()

    def go_idle(self):
        """Make a random user inactive, which allows the lease to become invalid."""
        if (process := self.choose_process()) in self.busy_contexts:
            process.may_be_idle = True
            self.busy_contexts.pop(process).__exit__(None, None, None)

    def redirect(self):
        """Move to another server; the old one may crash before that."""
        if self.rng.random() < 0.4:
            self.admin.server.is_down = True
            self.simulation.advance(3)
        self.admin.redirect_to_new_server(LARGE_POOL, f"TIMEOUT F {IDLE_TIMEOUT_S}\n")

    def rename(self):
        """Give the server three new names."""
        self.admin.rename_server(keep_old_names=self.rng.random() < 0.5)

    def secure(self):
        """Turn on TLS, and a new access key."""
        self.admin.secure_server()

    def stop_old_servers(self):
        """Stop the servers that the INI file no longer points to."""
        for server in self.simulation.servers:
            server.is_down = server is not self.admin.server


def utc_date(timestamp):
    return datetime.fromtimestamp(timestamp, UTC).date()


@contextmanager
def open_scenario(seed, directory, patch, dup_group):
    """Yield a running `BorrowingScenario`, and add its last steps to any assertion error."""
    license_terms = {"seats": SEATS, "borrow_hours": BORROW_HOURS, "dup_group": dup_group or None}
    simulation = ClientSimulation(directory, patch, Random(seed), license_terms)
    scenario = BorrowingScenario(simulation, Random(seed), directory, dup_group)
    with simulation:
        try:
            yield scenario
        except AssertionError as error:
            error.add_note("\n".join(scenario.step_log[-25:]))
            raise


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_random_faults_never_duplicate_or_leak_seats(seed, tmp_path, monkeypatch):
    """Processes check out, borrow, return and crash at random. Each step checks the invariants.

    Set ``PALCLIENT_SEEDS=100`` to run more histories.
    """
    with open_scenario(
        seed, tmp_path, monkeypatch.setattr, "UH" if seed % 3 == 2 else ""
    ) as scenario:
        for _ in range(70):
            scenario.run_random_step(STEP_WEIGHTS)
        scenario.check_no_seat_leaked()
    assert scenario.success_counts["start"]


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_random_borrowing_never_duplicates_shared_seat(seed, tmp_path, monkeypatch):
    """In each round, one of several processes borrows a shared seat, and random steps follow.

    Each step checks that the clients use no more seats than the server has granted.
    """
    with open_scenario(
        seed, tmp_path, monkeypatch.setattr, ("U", "UH", "UHD")[seed % 3]
    ) as scenario:
        for round_index in range(6):
            scenario.faults_disabled = True
            for name in ["start", "start_on_same_computer", "start"][: 2 + round_index % 2]:
                scenario.run_random_step({name: 1})
            scenario.faults_disabled = round_index < 4
            scenario.run_random_step({"borrow": 1})
            scenario.faults_disabled = False
            for _ in range(8):
                scenario.run_random_step(SHARED_SEAT_STEP_WEIGHTS)
            scenario.check_no_seat_leaked()
    # The history must include a borrow. Processes on different displays (D) may not share.
    assert scenario.success_counts["borrow" if "D" in scenario.dup_group else "borrow while shared"]


@pytest.mark.long
@pytest.mark.usefixtures("isolated_default_clients")
@pytest.mark.parametrize("seed", SEEDS)
def test_random_migrations_never_duplicate_seats_or_interrupt_leases(seed, tmp_path, monkeypatch):
    """Each step checks the invariants. Finally, all leases must be on the current server."""
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(seed), LARGE_POOL) as simulation:
        scenario = MigrationScenario(simulation, Random(seed), tmp_path)
        try:
            for _ in range(50):
                scenario.run_random_step(MIGRATION_STEP_WEIGHTS)
            scenario.stop_old_servers()
            simulation.advance(2 * TTL_S)
        except AssertionError as error:
            error.add_note("\n".join(scenario.step_log[-25:]))
            raise
        seat_holders = [
            process
            for process in scenario.processes
            if process.lease.valid and not process.lease.is_borrowed
        ]
        checkout_counts = scenario.admin.checkouts_by_pid(scenario.admin.server)
        assert sum(checkout_counts.values()) == len(seat_holders) + bool(scenario.shared_leases)
    assert scenario.success_counts["start"]


@pytest.fixture
def scenario(tmp_path, monkeypatch):
    """A running scenario for scripted tests, with one process whose client has a trial."""
    simulation = ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), {"seats": SEATS})
    scenario = BorrowingScenario(simulation, Random(0), tmp_path)
    with simulation:
        simulation.current_process = scenario.new_process(scenario.computers[0])
        yield scenario


def test_lease_falls_back_to_trial_until_server_is_reachable(scenario):
    simulation = scenario.simulation
    process = scenario.simulation.current_process
    lease = simulation.track_lease(process.client.checkout("F"))
    process.computer.network_fault = "offline"
    process.computer.network_fault_until = simulation.now + 2 * TTL_S
    for _ in range(int(2 * TTL_S)):
        simulation.advance(1)
        assert lease.valid
    assert lease.is_trial

    simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert lease.valid is True
    assert lease.is_local is False
    assert simulation.server.seats_in_use() == 1


def test_lease_reclaims_seat_after_sleep_instead_of_starting_trial(scenario):
    simulation = scenario.simulation
    process = scenario.simulation.current_process
    lease = simulation.track_lease(process.client.checkout("F"))
    simulation.advance(1)
    simulation.suspend_clients(10 * TTL_S)
    assert not lease.valid

    simulation.advance(5)
    assert lease.valid is True
    assert lease.is_trial is False


def checkout_expiring_trial(scenario):
    """Return a lease on a trial that expires in 30 s. The server is reachable again by then."""
    simulation = scenario.simulation
    process = scenario.simulation.current_process
    process.computer.network_fault = "offline"
    process.computer.network_fault_until = simulation.now + 5
    lease = simulation.track_lease(process.client.checkout("F"))
    lease.touch()
    simulation.suspend_clients(scenario.trial_expires_at - simulation.wall_s - 30)
    return lease


def test_idle_timeout_starts_when_lease_switches_from_trial_to_seat(scenario):
    simulation = scenario.simulation
    lease = checkout_expiring_trial(scenario)
    simulation.advance(31)
    assert lease.valid is True
    assert lease.is_local is False

    simulation.advance(IDLE_TIMEOUT_S)
    assert not lease.valid


def test_checkin_cancels_queued_request_of_expired_trial(scenario):
    simulation = scenario.simulation
    server = scenario.simulation.server
    lease = checkout_expiring_trial(scenario)
    assert server.checkout("other-user", count=SEATS) == 201

    # The trial expires after 30 s, and the lease queues for the full pool.
    simulation.advance(29)
    assert lease.valid is True
    assert lease.is_trial is True

    simulation.advance(8)
    assert not lease.valid

    lease.checkin()
    simulation.advance(1)
    server.checkin("other-user")
    assert server.checkout("third-user", count=SEATS) == 201


def test_refresh_waits_for_unconfirmed_borrow_instead_of_using_trial(tmp_path, monkeypatch):
    simulation = ClientSimulation(
        tmp_path, monkeypatch.setattr, Random(0), {"seats": 1, "borrow_hours": 1}
    )
    scenario = BorrowingScenario(simulation, Random(0), tmp_path)
    with simulation:
        process = scenario.new_process(scenario.computers[0])
        simulation.current_process = process
        lease = simulation.track_lease(process.client.checkout("F"))
        process.computer.network_fault = "drop-responses"
        process.computer.network_fault_until = simulation.now + 5
        with pytest.raises(PalError):
            lease.borrow(for_s=600, timeout=1)
        with pytest.raises(PalError, match="being borrowed or returned"):
            lease.refresh(timeout=1)
        lease.refresh(timeout=30)
        assert lease.valid is True
        assert lease.is_local is False
        assert simulation.server.seats_in_use() == 1


def test_borrowing_does_not_let_two_displays_share_one_seat(tmp_path, monkeypatch):
    license_terms = {"seats": 1, "borrow_hours": 1, "dup_group": "UHD"}
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), license_terms) as simulation:
        scenario = BorrowingScenario(simulation, Random(0), tmp_path, "UHD")

        def start_process(display):
            simulation.current_process = SimulatedProcess(scenario.computers[0])
            process = scenario.new_process(scenario.computers[0], display)
            simulation.current_process = process
            process.lease = simulation.track_lease(process.client.checkout("F"))
            return process

        running_process = start_process(":0")
        borrowing_process = start_process(":0")
        with suppress(SeatsTaken):
            borrowing_process.lease.borrow(for_s=600)
        borrowing_process.client.close()
        with pytest.raises(SeatsTaken):
            start_process(":1")
        assert running_process.lease.valid


@pytest.fixture
def share_borrowed_seat(tmp_path, monkeypatch):
    """A factory that starts processes which share a seat borrowed for 300 s.

    It returns the simulation and the processes' leases.
    """

    def start_processes(process_count, *, seats, reacquire="auto"):
        license_terms = {"seats": seats, "borrow_hours": 1, "dup_group": "UH"}
        simulation = stack.enter_context(
            ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), license_terms)
        )
        scenario = BorrowingScenario(simulation, Random(0), tmp_path, "UH")
        for _ in range(process_count):
            simulation.current_process = SimulatedProcess(scenario.computers[0])
            process = scenario.new_process(scenario.computers[0])
            simulation.current_process = process
            process.lease = simulation.track_lease(
                process.client.checkout("F", reacquire=reacquire)
            )
            if not scenario.processes:
                process.lease.borrow(for_s=300)
            scenario.processes.append(process)
        return simulation, [process.lease for process in scenario.processes]

    with ExitStack() as stack:
        yield start_processes


def advance_and_count_invalid(simulation, leases, seconds):
    """Advance the clock, and count how often a lease is invalid after a request to the server."""
    invalid_leases = []
    check_invariants = simulation.after_request

    def after_request():
        check_invariants()
        invalid_leases.extend(lease for lease in leases if not lease.valid)

    simulation.after_request = after_request
    simulation.advance(seconds)
    return len(invalid_leases)


@pytest.mark.parametrize("process_count, seats", [(1, 1), (2, 2)])
def test_expiring_borrowed_seat_becomes_regular_seat_without_interruption(
    share_borrowed_seat, process_count, seats
):
    simulation, leases = share_borrowed_seat(process_count, seats=seats)
    # The seat is borrowed for 300 s.
    assert advance_and_count_invalid(simulation, leases, 305) == 0
    assert [(lease.valid, lease.is_borrowed) for lease in leases] == [(True, False)] * process_count
    assert simulation.server.seats_in_use() == 1
    assert list(iter_stored_seats()) == []


@pytest.mark.parametrize("reacquire, fault", [("auto", "offline"), ("never", "")])
def test_borrowed_seat_lasts_until_expiry_if_it_cannot_be_replaced(
    share_borrowed_seat, reacquire, fault
):
    simulation, [lease] = share_borrowed_seat(1, seats=1, reacquire=reacquire)
    simulation.current_process.computer.network_fault = fault
    simulation.current_process.computer.network_fault_until = inf

    # The seat is borrowed for 300 s.
    simulation.advance(298)
    assert lease.valid is True
    assert lease.is_borrowed is True

    simulation.advance(3)
    assert not (lease.valid and lease.is_borrowed)


@pytest.mark.parametrize("extend_at_s", [100, 290.001])
def test_lease_keeps_borrowed_seat_that_other_process_extends(share_borrowed_seat, extend_at_s):
    """The seat is borrowed for 300 s, and the first lease starts to replace it after 290 s."""
    simulation, [first_lease, second_lease] = share_borrowed_seat(2, seats=2)

    # A request takes 2 ms to reach the server.
    simulation.advance(first_lease.expires_in() - 300 + extend_at_s - 0.002)
    until = second_lease.borrow(for_s=3000).until
    second_lease.checkin()
    assert advance_and_count_invalid(simulation, [first_lease], 400) == 0
    assert first_lease.borrowed_until == until.replace(microsecond=0)
    assert simulation.server.seats_in_use() == 1
