"""Scripted switches between trials and floating, shared and borrowed seats."""

from contextlib import ExitStack, suppress
from math import inf
from random import Random

import pytest

from palclient import PalError, SeatsTaken
from palclient.client.sources.borrowed.files import iter_stored_seats
from palclient.core.leases.lease_table import TRIAL_CLAIM_INTERVAL_S
from tests.simulation.borrowing.scenario import IDLE_TIMEOUT_S, SEATS, RandomBorrowingSimulation
from tests.support.simulated.clients import TTL_S, ClientSimulation, SimulatedProcess


@pytest.fixture
def scenario(tmp_path, monkeypatch):
    """A running scenario for scripted tests, with one process whose client has a trial."""
    simulation = ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), {"seats": SEATS})
    scenario = RandomBorrowingSimulation(simulation, Random(0), tmp_path)
    with simulation:
        simulation.current_process = scenario.new_process(scenario.computers[0])
        yield scenario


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


@pytest.fixture
def share_borrowed_seat(tmp_path, monkeypatch):
    """A factory that starts processes which share a seat borrowed for 300 s.

    It returns the simulation and the processes' leases.
    """

    def start_processes(process_count, *, seats, reacquire="auto"):
        """Start processes on one computer, and return the simulation and their leases.

        The first borrows a seat. The others share it, as they have the same user and host ("UH").
        """
        license_terms = {"seats": seats, "borrow_hours": 1, "dup_group": "UH"}
        simulation = stack.enter_context(
            ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), license_terms)
        )
        scenario = RandomBorrowingSimulation(simulation, Random(0), tmp_path, "UH")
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


def test_idle_timeout_starts_when_lease_switches_from_trial_to_seat(scenario):
    simulation = scenario.simulation
    lease = checkout_expiring_trial(scenario)
    # The trial expires after 30 s. The long inactivity before that must not cost the new seat.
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
    # The whole pool is granted (201) only if the lease has left the queue.
    server.checkin("other-user")
    assert server.checkout("third-user", count=SEATS) == 201


def test_refresh_waits_for_unconfirmed_borrow_instead_of_using_trial(tmp_path, monkeypatch):
    """The client also has a trial, but must keep its seat while a failed borrow is undone."""
    simulation = ClientSimulation(
        tmp_path, monkeypatch.setattr, Random(0), {"seats": 1, "borrow_hours": 1}
    )
    scenario = RandomBorrowingSimulation(simulation, Random(0), tmp_path)
    with simulation:
        process = scenario.new_process(scenario.computers[0])
        simulation.current_process = process
        lease = simulation.track_lease(process.client.checkout("F"))

        # Responses are lost for five seconds, so the outcome of the borrow is unknown.
        process.computer.network_fault = "drop-responses"
        process.computer.network_fault_until = simulation.now + 5
        with pytest.raises(PalError):
            lease.borrow(for_s=600, timeout=1)

        # A short refresh times out, but a longer one outlasts the fault.
        with pytest.raises(PalError, match="being borrowed or returned"):
            lease.refresh(timeout=1)
        lease.refresh(timeout=30)
        assert lease.valid is True
        assert lease.is_local is False
        assert simulation.server.seats_in_use() == 1


def test_borrowing_does_not_let_two_displays_share_one_seat(tmp_path, monkeypatch):
    """The only seat can be shared by processes with the same user, host and display ("UHD").

    One of two such processes borrows it and exits. The other still uses the seat, so a process on a
    second display must not get it from the stored file.
    """
    license_terms = {"seats": 1, "borrow_hours": 1, "dup_group": "UHD"}
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), license_terms) as simulation:
        scenario = RandomBorrowingSimulation(simulation, Random(0), tmp_path, "UHD")

        def start_process(display):
            simulation.current_process = SimulatedProcess(scenario.computers[0])
            process = scenario.new_process(scenario.computers[0], display)
            simulation.current_process = process
            process.lease = simulation.track_lease(process.client.checkout("F"))
            return process

        running_process = start_process(":0")
        borrowing_process = start_process(":0")
        # Denying the borrow would be safe too.
        with suppress(SeatsTaken):
            borrowing_process.lease.borrow(for_s=600)
        borrowing_process.client.close()

        with pytest.raises(SeatsTaken):
            start_process(":1")
        assert running_process.lease.valid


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
    """Two processes share a 300-second borrowed seat, and the second extends it.

    The first must adopt the new expiry without a gap, even if it has begun to switch to a regular
    seat, which it does after 290 s.
    """
    simulation, [first_lease, second_lease] = share_borrowed_seat(2, seats=2)

    # A request takes 2 ms to reach the server.
    simulation.advance(first_lease.expires_in() - 300 + extend_at_s - 0.002)
    until = second_lease.borrow(for_s=3000).until
    second_lease.checkin()
    assert advance_and_count_invalid(simulation, [first_lease], 400) == 0
    assert first_lease.borrowed_until == until.replace(microsecond=0)
    assert simulation.server.seats_in_use() == 1
