"""The settings that the profiles of both simulations have in common."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadProfile:
    """The load and network conditions of a history. Rates are fractions between 0 and 1.

    Attributes:
        faults: How many faults are injected.
        fault_s: The minimum and maximum duration of a fault.
        drift: The maximum error in the rate of a clock.
        hold_s: The mean time for which a client holds a lease.
        think_s: The mean pause before its next checkout.
        multi_seat_rate: How often a checkout requests ``multi_seat_count`` seats instead of one.
        checkouts_per_client: How many checkouts each client runs concurrently.
        forbids_lease_loss: Whether losing a lease is a violation even during a fault.
        borrow_rate: How often a client borrows a seat instead of checking it out.
        is_signed: Whether clients have the publisher's key and verify responses.
        clients_per_user: If above one, a user's clients share seats (DUP_GROUP=U).
    """

    name: str = "mixed"
    clients: int = 5
    seats: int = 2
    faults: int = 8
    drift: float = 0.008
    loss_rate: float = 0.01
    duplicate_rate: float = 0.01
    slow_rate: float = 0.02
    slow_s: float = 0.5
    fault_s: tuple[float, float] = (0.2, 9.0)
    hold_s: float = 4.0
    think_s: float = 3.0
    multi_seat_rate: float = 0.1
    multi_seat_count: int = 2
    checkouts_per_client: int = 1
    forbids_lease_loss: bool = False
    borrow_rate: float = 0.0
    is_signed: bool = False
    clients_per_user: int = 1
