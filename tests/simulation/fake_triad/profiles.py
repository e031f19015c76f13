"""Profiles: the probabilities and limits from which a history is drawn."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """Probabilities and limits of a history.

    Faults are weights; rates and shares are fractions; times are seconds. ``strands`` is the number
    of concurrent checkouts per client. ``spares_leases``: no fault of this profile may cost a
    lease. ``borrows`` is the share of the checkouts that borrow a seat, ``two_seats`` that of the
    others that take ``most_seats`` in the place of one. ``is_signed``: clients have the publisher's
    key. With ``flush_s``, each record is flushed, which takes up to so many seconds. With
    ``windows`` above one, so many clients have the same user, and the license has DUP_GROUP=U.
    """

    name: str = "mixed"
    clients: int = 5
    seats: int = 2
    faults: int = 8
    kill: float = 3
    power_cut: float = 2
    crash_in_midst: float = 2
    freeze: float = 3
    stop: float = 1
    cut: float = 3
    one_way: float = 2
    isolate: float = 1
    cut_client: float = 2
    storm: float = 2
    client_sleep: float = 1
    client_kill: float = 1
    blackout: float = 0
    copy_seats: float = 0
    clock_back: float = 0
    stranger: float = 0
    cut_in_flush: float = 0
    drift: float = 0.008
    loss: float = 0.01
    double: float = 0.01
    slow_share: float = 0.02
    slow_s: float = 0.5
    fault_s: tuple[float, float] = (0.2, 9.0)
    hold_s: float = 4.0
    think_s: float = 3.0
    two_seats: float = 0.1
    most_seats: int = 2
    piece_records: int = 500
    strands: int = 1
    spares_leases: bool = False
    grants: str = "replicated"
    borrows: float = 0.0
    is_signed: bool = False
    flush_s: float = 0.0
    windows: int = 1


PROFILES = {
    profile.name: profile
    for profile in (
        Profile(),
        Profile(name="drift", drift=0.0099, freeze=5, cut=5, faults=6),
        Profile(name="slow", slow_share=0.3, slow_s=2.0, loss=0.03, double=0.05),
        Profile(
            name="reboots",
            power_cut=8,
            kill=5,
            crash_in_midst=6,
            blackout=2,
            faults=12,
            fault_s=(0.05, 5.0),
        ),
        Profile(name="flapping", cut=10, one_way=10, isolate=5, faults=20, fault_s=(0.1, 4.5)),
        # Tables travel one or two records at a time, while nodes and links fail.
        Profile(
            name="pieces",
            seats=12,
            piece_records=1,
            power_cut=4,
            kill=6,
            cut=6,
            one_way=4,
            storm=4,
            faults=16,
            fault_s=(0.05, 4.0),
            loss=0.03,
            double=0.05,
            hold_s=2.0,
            think_s=1.0,
        ),
        Profile(
            name="thousands",
            clients=3,
            seats=3_000,
            two_seats=0.5,
            most_seats=700,
            piece_records=100,
            power_cut=4,
            kill=6,
            faults=12,
            fault_s=(0.05, 5.0),
        ),
        # Without renewals, seats outlive masters, disks' unflushed records and lost returns.
        Profile(
            name="borrowed",
            borrows=0.5,
            seats=3,
            two_seats=0.0,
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
        # Somebody answers in the place of nodes, and edits the files of borrowed seats.
        Profile(
            name="strangers",
            is_signed=True,
            stranger=20,
            copy_seats=12,
            borrows=0.3,
            clients=4,
            two_seats=0.5,
            faults=16,
            fault_s=(1.0, 9.0),
            hold_s=3.0,
            think_s=1.0,
        ),
        # A master's records reach the other nodes before its own disk has them.
        Profile(
            name="flushes",
            flush_s=0.05,
            cut_in_flush=12,
            power_cut=3,
            crash_in_midst=3,
            kill=4,
            faults=14,
            fault_s=(0.05, 5.0),
            think_s=1.0,
        ),
        # Seats pass between the windows of a user while masters change.
        Profile(name="shared", windows=2, clients=6, two_seats=0.3, kill=6, think_s=1.0),
        Profile(name="full", clients=8, seats=1, hold_s=8.0, think_s=0.2, two_seats=0.0),
        Profile(name="frozen", freeze=12, client_sleep=4, faults=10, fault_s=(1.0, 12.0)),
        Profile(
            name="one fault",
            clients=3,
            seats=4,
            strands=2,
            faults=1,
            storm=0,
            cut_client=0,
            client_sleep=0,
            client_kill=0,
            loss=0.0,
            double=0.0,
            slow_share=0.0,
            fault_s=(0.2, 20.0),
            hold_s=16.0,
            think_s=0.5,
            spares_leases=True,
        ),
    )
}


FLEXNET = Profile(
    name="flexnet",
    grants="flexnet",
    clients=8,
    seats=1,
    two_seats=0.0,
    hold_s=8.0,
    think_s=0.2,
    kill=6,
    cut_client=6,
)
"""The emulation of FlexNet (G5, E9), which guarantees less.

It is not part of the proof; it shows that the checkers detect over-issue.
"""
