"""One lease: its states, and the transitions between them."""

from __future__ import annotations

from itertools import product

import pytest

from palclient.core.leases.lease_states import TRANSITIONS, LeaseEvent, LeasePhase
from palclient.models import LeaseState
from tests.support.core_factories import (
    make_lease_record,
)

HELD_PHASES = (LeasePhase.HELD, LeasePhase.SUSPECT)


def test_only_definitive_events_end_held_lease() -> None:
    """Only the servers, expiry or the application can end a lease. A network error cannot."""
    ending_events = {
        event
        for (phase, event), next_phase in TRANSITIONS.items()
        if phase in HELD_PHASES and next_phase not in HELD_PHASES
    }
    assert ending_events == {
        LeaseEvent.UNKNOWN,
        LeaseEvent.EXPIRED,
        LeaseEvent.CLUSTER_REPLACED,
        LeaseEvent.IDLE,
        LeaseEvent.RETURNED,
    }


def test_returned_lease_stays_returned() -> None:
    assert {
        next_phase for (phase, _), next_phase in TRANSITIONS.items() if phase is LeasePhase.RETURNED
    } == {LeasePhase.RETURNED}


def test_only_grant_or_borrowed_seat_restores_lost_lease() -> None:
    restoring_events = {
        event
        for (phase, event), next_phase in TRANSITIONS.items()
        if phase in (LeasePhase.LOST, LeasePhase.CLAIMING) and next_phase in HELD_PHASES
    }
    assert restoring_events == {LeaseEvent.GRANTED, LeaseEvent.BORROWED}


def test_lease_can_be_returned_in_every_phase() -> None:
    assert all(
        TRANSITIONS[phase, LeaseEvent.RETURNED] is LeasePhase.RETURNED for phase in LeasePhase
    )


@pytest.mark.parametrize(
    "phase, event", sorted(set(product(LeasePhase, LeaseEvent)) - TRANSITIONS.keys(), key=str)
)
def test_undefined_transition_raises_and_keeps_phase(phase: LeasePhase, event: LeaseEvent) -> None:
    lease = make_lease_record()
    lease.phase = phase
    with pytest.raises(KeyError):
        lease.transition(event)
    assert lease.phase is phase


@pytest.mark.parametrize("phase, event", TRANSITIONS)
def test_transition_moves_lease_to_phase_in_table(phase: LeasePhase, event: LeaseEvent) -> None:
    lease = make_lease_record()
    lease.phase = phase
    lease.transition(event)
    assert lease.phase is TRANSITIONS[phase, event]


def test_validity_and_state_are_computed_from_time_and_phase() -> None:
    """Expiry must not depend on another thread setting a flag."""
    # The lease is granted at time 100 and expires at 276.15.
    lease = make_lease_record()
    assert lease.is_valid(276.14) is True
    assert lease.state(276.14) == LeaseState.HELD
    assert lease.is_valid(276.16) is False
    assert lease.state(276.16) == LeaseState.LOST

    lease.transition(LeaseEvent.OVERDUE)
    assert lease.is_valid(276.14) is True
    assert lease.state(276.14) == LeaseState.SUSPECT

    # The master reports that it does not know the lease.
    lease.transition(LeaseEvent.UNKNOWN)
    assert lease.is_valid(100.0) is False
    assert lease.state(100.0) == LeaseState.LOST

    lease.transition(LeaseEvent.RETURNED)
    assert lease.is_valid(100.0) is False
    assert lease.state(999.0) == LeaseState.RETURNED
