"""Simulated computers that share a small pool, and the invariants that they must keep."""

from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime

from palclient import Client, Holder, PalError, computer_id, install_license
from palclient.client import wall_clock
from palclient.client.sources.borrowed.files import get_owner, iter_stored_seats
from palclient.core.leases.lease_table import TRIAL_CLAIM_INTERVAL_S
from palclient.issuing import Feature, issue_on
from tests.support.simulated.clients import (
    SERVERNAME,
    TTL_S,
    ProcessKilled,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.server import DAY_S

SEATS = 2
BORROW_HOURS = 48
IDLE_TIMEOUT_S = 100
MAX_PROCESSES = 5


class RandomBorrowingSimulation:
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
        # Seats are shared per user ("U"), so give one user two computers.
        if dup_group == "U":
            self.users[self.computers[1]] = "ann"
        self.processes = []
        # The open `lease.busy()` context of each process whose user is active.
        self.busy_contexts = {}
        self.success_counts = Counter()
        self.step_log = []
        # The start and expiry times of each computer's node-locked licenses.
        self.license_periods = {computer: [] for computer in self.computers}
        # The processes that were using a node-locked license or trial at the last check.
        self.locally_licensed = set()
        self.faults_disabled = False
        # All computers have a trial that expires at the end of tomorrow.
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
        # The server must count every seat that the computers use.
        client_seat_count = len(set().union(*map(self.seats_used_by, self.computers)))
        assert client_seat_count <= simulation.server.seats_in_use() <= SEATS, (
            "a seat is held twice"
        )
        # A local lease needs a current license or trial, and must not lapse while it has a license.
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

        The index numbers an owner's seats from 0. Computers that share a seat return the same pair,
        so a union counts it once.
        """
        simulation = self.simulation
        # Collect the valid leases whose seats come from the server.
        leases = []
        for process in self.processes:
            simulation.current_process = process
            if process.computer is computer and process.lease.valid and not process.lease.is_local:
                leases.append(process.lease)

        # A borrowed seat is stored in a file, and counts even while no process uses it.
        simulation.current_process = SimulatedProcess(computer)
        stored_seats = [store.content for store in iter_stored_seats()]
        usable_file_count = sum(
            not stored.explain_unusable(get_owner(stored), wall_clock.read_clock())
            for stored in stored_seats
        )

        # Count a borrowed seat once, although it may have both a lease and a file.
        borrowed_lease_count = sum(lease.is_borrowed for lease in leases)
        count = len(leases) - borrowed_lease_count + max(borrowed_lease_count, usable_file_count)
        if self.dup_group:
            # The license lets all processes on one display share a seat.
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

        # Choose a network fault and its duration. The empty string means none.
        fault = rng.choices(
            ["", "drop-responses", "delay-requests"],
            [1, 0, 0] if self.faults_disabled else [5, 2, 2],
        )[0]
        if fault:
            computer.network_fault = fault
            computer.network_fault_until = simulation.now + rng.choice([1.5, 4, 20])

        # Possibly schedule Ctrl+C or a kill, as a (time, exception) pair.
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
        # The log grows with each step, which gives later processes different PIDs.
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
        # The display matters only if the license shares seats per display ("D").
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
            # It was shared if this computer still has a regular lease, and no seat was added.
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
        # The third computer never gets a license.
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
        # Refresh most of the computer's leases, except those with a borrow or return in progress.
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
        # Skip to 30 s before midnight, and run until 11 s before. Leases claim seats at 10 s.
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
        """Clear all faults, and assert that invalid and trial leases recover.

        They must do so if they have a source: a node-locked license or a free seat.
        """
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


def utc_date(timestamp):
    return datetime.fromtimestamp(timestamp, UTC).date()
