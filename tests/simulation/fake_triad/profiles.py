"""Profiles: the probabilities and limits from which a history is drawn."""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulation.engine.profiles import WorkloadProfile


@dataclass(frozen=True, slots=True, kw_only=True)
class FakeTriadFaultProfile(WorkloadProfile):
    """The load and faults of a history of the fake triad.

    Attributes:
        chunk_size: The number of records per message of a seat table transfer.
        grants: The grants mode, "replicated" or "flexnet".
        flush_s: If set, every record is flushed, which takes up to this long.
    """

    chunk_size: int = 500
    grants: str = "replicated"
    flush_s: float = 0.0

    # The relative frequency of each fault.
    kill: float = 3
    power_cut: float = 2
    crash_mid_step: float = 2
    freeze: float = 3
    stop: float = 1
    cut_link: float = 3
    cut_one_way: float = 2
    isolate: float = 1
    cut_client: float = 2
    degrade_network: float = 2
    client_sleep: float = 1
    client_kill: float = 1
    blackout: float = 0
    copy_seats: float = 0
    clock_back: float = 0
    forge_responses: float = 0
    power_cut_in_flush: float = 0


PROFILES = {
    profile.name: profile
    for profile in (
        FakeTriadFaultProfile(),
        FakeTriadFaultProfile(name="drift", drift=0.0099, freeze=5, cut_link=5, faults=6),
        FakeTriadFaultProfile(
            name="slow", slow_rate=0.3, slow_s=2.0, loss_rate=0.03, duplicate_rate=0.05
        ),
        FakeTriadFaultProfile(
            name="reboots",
            power_cut=8,
            kill=5,
            crash_mid_step=6,
            blackout=2,
            faults=12,
            fault_s=(0.05, 5.0),
        ),
        FakeTriadFaultProfile(
            name="flapping", cut_link=10, cut_one_way=10, isolate=5, faults=20, fault_s=(0.1, 4.5)
        ),
        # Tables travel one or two records at a time, while nodes and links fail.
        FakeTriadFaultProfile(
            name="pieces",
            seats=12,
            chunk_size=1,
            power_cut=4,
            kill=6,
            cut_link=6,
            cut_one_way=4,
            degrade_network=4,
            faults=16,
            fault_s=(0.05, 4.0),
            loss_rate=0.03,
            duplicate_rate=0.05,
            hold_s=2.0,
            think_s=1.0,
        ),
        FakeTriadFaultProfile(
            name="thousands",
            clients=3,
            seats=3_000,
            multi_seat_rate=0.5,
            multi_seat_count=700,
            chunk_size=100,
            power_cut=4,
            kill=6,
            faults=12,
            fault_s=(0.05, 5.0),
        ),
        # Borrowed seats must survive failovers, power cuts and lost returns.
        FakeTriadFaultProfile(
            name="borrowed",
            borrow_rate=0.5,
            seats=3,
            multi_seat_rate=0.0,
            power_cut=8,
            kill=4,
            cut_client=4,
            blackout=2,
            copy_seats=3,
            clock_back=1,
            faults=12,
            fault_s=(0.05, 5.0),
            think_s=1.0,
        ),
        # Responses are forged, and the files of borrowed seats are edited.
        FakeTriadFaultProfile(
            name="strangers",
            is_signed=True,
            forge_responses=20,
            copy_seats=12,
            borrow_rate=0.3,
            clients=4,
            multi_seat_rate=0.5,
            faults=16,
            fault_s=(1.0, 9.0),
            hold_s=3.0,
            think_s=1.0,
        ),
        # A master's records reach the other nodes before its own disk has them.
        FakeTriadFaultProfile(
            name="flushes",
            flush_s=0.05,
            power_cut_in_flush=12,
            power_cut=3,
            crash_mid_step=3,
            kill=4,
            faults=14,
            fault_s=(0.05, 5.0),
            think_s=1.0,
        ),
        # Shared seats pass between a user's clients while masters change.
        FakeTriadFaultProfile(
            name="shared", clients_per_user=2, clients=6, multi_seat_rate=0.3, kill=6, think_s=1.0
        ),
        FakeTriadFaultProfile(
            name="full", clients=8, seats=1, hold_s=8.0, think_s=0.2, multi_seat_rate=0.0
        ),
        FakeTriadFaultProfile(
            name="frozen", freeze=12, client_sleep=4, faults=10, fault_s=(1.0, 12.0)
        ),
        FakeTriadFaultProfile(
            name="one fault",
            clients=3,
            seats=4,
            checkouts_per_client=2,
            faults=1,
            degrade_network=0,
            cut_client=0,
            client_sleep=0,
            client_kill=0,
            loss_rate=0.0,
            duplicate_rate=0.0,
            slow_rate=0.0,
            fault_s=(0.2, 20.0),
            hold_s=16.0,
            think_s=0.5,
            forbids_lease_loss=True,
        ),
    )
}


FLEXNET = FakeTriadFaultProfile(
    name="flexnet",
    grants="flexnet",
    clients=8,
    seats=1,
    multi_seat_rate=0.0,
    hold_s=8.0,
    think_s=0.2,
    kill=6,
    cut_client=6,
)
"""The emulation of FlexNet (G5, E9), which guarantees less.

It is not part of the proof; it shows that the checkers detect over-issue.
"""
