"""One lease: its states, and the transitions between them."""

from __future__ import annotations

from itertools import product

import pytest

from palclient.core.lease_states import TRANSITIONS, LeaseEvent, LeasePhase
from palclient.models import LeaseState
from tests.support.core_factories import (
    make_lease_record,
)

HELD = (LeasePhase.HELD, LeasePhase.SUSPECT)


def test_only_the_master_the_deadline_or_the_holder_ends_a_lease() -> None:
    """A network error proves nothing, so it is no event."""
    ends = {
        event
        for (phase, event), after in TRANSITIONS.items()
        if phase in HELD and after not in HELD
    }
    assert ends == {
        LeaseEvent.UNKNOWN,
        LeaseEvent.EXPIRED,
        LeaseEvent.CLUSTER_REPLACED,
        LeaseEvent.IDLE,
        LeaseEvent.RETURNED,
    }


def test_a_returned_lease_stays_returned() -> None:
    """Exactly once: a late answer does not change it."""
    assert {after for (phase, _), after in TRANSITIONS.items() if phase is LeasePhase.RETURNED} == {
        LeasePhase.RETURNED
    }


def test_only_a_new_grant_restores_a_lost_lease() -> None:
    """Never report held without a confirmation; the file of a borrowed seat has one."""
    back = {
        event
        for (phase, event), after in TRANSITIONS.items()
        if phase in (LeasePhase.LOST, LeasePhase.CLAIMING) and after in HELD
    }
    assert back == {LeaseEvent.GRANTED, LeaseEvent.BORROWED}


def test_every_phase_can_be_returned() -> None:
    """api.md: ``checkin`` in any state."""
    assert all(
        TRANSITIONS[phase, LeaseEvent.RETURNED] is LeasePhase.RETURNED for phase in LeasePhase
    )


@pytest.mark.parametrize(
    "phase, event", sorted(set(product(LeasePhase, LeaseEvent)) - TRANSITIONS.keys(), key=str)
)
def test_other_transitions_raise_an_error_and_change_nothing(
    phase: LeasePhase, event: LeaseEvent
) -> None:
    lease = make_lease_record()
    lease.phase = phase
    with pytest.raises(KeyError):
        lease.transition(event)
    assert lease.phase is phase


@pytest.mark.parametrize("phase, event", TRANSITIONS)
def test_each_transition_of_the_table(phase: LeasePhase, event: LeaseEvent) -> None:
    lease = make_lease_record()
    lease.phase = phase
    lease.transition(event)
    assert lease.phase is TRANSITIONS[phase, event]


def test_valid_and_state_are_computed_when_they_are_read() -> None:
    """They depend on no flag that another thread must set."""
    lease = make_lease_record()
    assert lease.is_valid(276.14) is True
    assert lease.state(276.14) == LeaseState.HELD
    assert lease.is_valid(276.16) is False
    assert lease.state(276.16) == LeaseState.LOST
    lease.transition(LeaseEvent.OVERDUE)
    assert lease.is_valid(276.14) is True
    assert lease.state(276.14) == LeaseState.SUSPECT
    lease.transition(LeaseEvent.UNKNOWN)
    assert lease.is_valid(100.0) is False
    assert lease.state(100.0) == LeaseState.LOST
    lease.transition(LeaseEvent.RETURNED)
    assert lease.is_valid(100.0) is False
    assert lease.state(999.0) == LeaseState.RETURNED
