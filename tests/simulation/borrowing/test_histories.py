"""Seeded histories in which applications switch license sources despite faults and crashes.

No seat is held twice, no grant exceeds its license, an application with a usable source gets a
valid lease, and no seat is leaked.
"""

import itertools
import os
from collections import Counter
from contextlib import contextmanager
from random import Random

import pytest

from palclient import Client, Holder, seat
from tests.simulation.borrowing.scenario import (
    BORROW_HOURS,
    IDLE_TIMEOUT_S,
    SEATS,
    RandomBorrowingSimulation,
)
from tests.support.simulated.clients import (
    TTL_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedProcess,
)
from tests.support.simulated.migration import SimulatedAdministrator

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


class ServerMigrationSimulation(RandomBorrowingSimulation):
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
            # Once a busy process has its seat again, idleness no longer excuses an invalid lease.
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


@contextmanager
def open_scenario(seed, directory, patch, dup_group):
    """Yield a running simulation, and add its last steps to any assertion error."""
    license_terms = {"seats": SEATS, "borrow_hours": BORROW_HOURS, "dup_group": dup_group or None}
    simulation = ClientSimulation(directory, patch, Random(seed), license_terms)
    scenario = RandomBorrowingSimulation(simulation, Random(seed), directory, dup_group)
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
    # For every third seed, processes with the same user and host ("UH") share a seat.
    with open_scenario(
        seed, tmp_path, monkeypatch.setattr, "UH" if seed % 3 == 2 else ""
    ) as scenario:
        for _ in range(70):
            scenario.run_random_step(STEP_WEIGHTS)
        scenario.check_no_seat_leaked()
    # A history without a successful checkout would pass every check.
    assert scenario.success_counts["start"]


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_random_borrowing_never_duplicates_shared_seat(seed, tmp_path, monkeypatch):
    """In each round, one of several processes borrows a shared seat, and random steps follow.

    Each step checks that the clients use no more seats than the server has granted.
    """
    # The seed selects who shares a seat: the same user (U), host (H) and display (D).
    with open_scenario(
        seed, tmp_path, monkeypatch.setattr, ("U", "UH", "UHD")[seed % 3]
    ) as scenario:
        for round_index in range(6):
            # Start two or three processes. Passing a single weight forces that step.
            scenario.faults_disabled = True
            for name in ["start", "start_on_same_computer", "start"][: 2 + round_index % 2]:
                scenario.run_random_step({name: 1})

            # Only the last two rounds inject faults into the borrow itself.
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
        scenario = ServerMigrationSimulation(simulation, Random(seed), tmp_path)
        try:
            for _ in range(50):
                scenario.run_random_step(MIGRATION_STEP_WEIGHTS)
            scenario.stop_old_servers()
            simulation.advance(2 * TTL_S)
        except AssertionError as error:
            error.add_note("\n".join(scenario.step_log[-25:]))
            raise
        # Expect one checkout per regular lease, and one for all the `seat()` leases together.
        seat_holders = [
            process
            for process in scenario.processes
            if process.lease.valid and not process.lease.is_borrowed
        ]
        checkout_counts = scenario.admin.checkouts_by_pid(scenario.admin.server)
        assert sum(checkout_counts.values()) == len(seat_holders) + bool(scenario.shared_leases)
    assert scenario.success_counts["start"]
