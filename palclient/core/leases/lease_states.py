"""The lease state machine.

An event that ``TRANSITIONS`` does not list for a state indicates a bug and raises KeyError.
`LeaseTable` applies the transitions and notifies the application, which sees CLAIMING as LOST.
"""

from __future__ import annotations

from enum import Enum


class LeasePhase(Enum):
    """The state of a lease."""

    HELD = "held"
    # Still valid, but a renewal is overdue.
    SUSPECT = "suspect"
    # Unknown to the master, and invalid while the client reclaims its seats under the same ID.
    CLAIMING = "claiming"
    LOST = "lost"
    RETURNED = "returned"


class LeaseEvent(Enum):
    """An input to the lease state machine."""

    CONFIRMED = "confirmed"  # a current master renewed it
    OVERDUE = "overdue"  # a due renewal is unconfirmed after `base_attempt_timeout_s`
    UNKNOWN = "unknown"  # a current master does not know it (-41)
    EXPIRED = "expired"  # the local deadline passed
    GRANTED = "granted"  # a claim was granted, or another source took over
    REFUSED = "refused"  # a claim was denied or timed out
    CLUSTER_REPLACED = "cluster replaced"  # a different cluster responds at the same addresses
    IDLE = "idle"  # the idle timeout passed, so the seats are released
    BORROWED = "borrowed"  # it switched to a borrowed seat
    RETURNED = "returned"  # the application checked it in


P, E = LeasePhase, LeaseEvent
TRANSITIONS: dict[tuple[LeasePhase, LeaseEvent], LeasePhase] = {
    (P.HELD, E.CONFIRMED): P.HELD,
    (P.HELD, E.OVERDUE): P.SUSPECT,
    (P.HELD, E.UNKNOWN): P.CLAIMING,
    (P.HELD, E.EXPIRED): P.LOST,
    (P.HELD, E.GRANTED): P.HELD,
    (P.HELD, E.CLUSTER_REPLACED): P.LOST,
    (P.HELD, E.IDLE): P.LOST,
    (P.HELD, E.BORROWED): P.HELD,
    (P.HELD, E.RETURNED): P.RETURNED,
    (P.SUSPECT, E.CONFIRMED): P.HELD,
    (P.SUSPECT, E.OVERDUE): P.SUSPECT,
    (P.SUSPECT, E.UNKNOWN): P.CLAIMING,
    (P.SUSPECT, E.EXPIRED): P.LOST,
    (P.SUSPECT, E.GRANTED): P.HELD,
    (P.SUSPECT, E.CLUSTER_REPLACED): P.LOST,
    (P.SUSPECT, E.IDLE): P.LOST,
    (P.SUSPECT, E.BORROWED): P.HELD,
    (P.SUSPECT, E.RETURNED): P.RETURNED,
    (P.CLAIMING, E.GRANTED): P.HELD,
    (P.CLAIMING, E.REFUSED): P.LOST,
    (P.CLAIMING, E.CLUSTER_REPLACED): P.LOST,
    (P.CLAIMING, E.BORROWED): P.HELD,
    (P.CLAIMING, E.RETURNED): P.RETURNED,
    (P.LOST, E.GRANTED): P.HELD,
    (P.LOST, E.REFUSED): P.LOST,
    (P.LOST, E.BORROWED): P.HELD,
    (P.LOST, E.RETURNED): P.RETURNED,
    (P.RETURNED, E.RETURNED): P.RETURNED,
}
