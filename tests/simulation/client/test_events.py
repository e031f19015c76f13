"""Each change of a lease's grant emits exactly one event."""

import pytest

from palclient import Reacquired
from tests.support.simulated.redirects import IDLE_TIMEOUT_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_each_borrow_extension_return_and_expiry_emits_one_event(scenario):
    """Each of these changes gives the lease a new grant, which a `Reacquired` event reports."""
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    lease.borrow(for_s=600)
    lease.return_borrowed()
    lease.borrow(for_s=300)
    scenario.simulation.advance(400)
    is_borrowed_by_event = [
        bool(event.grant.borrowed_until) for event in scenario.events_of(Reacquired)
    ]

    # Borrowed, extended, returned, borrowed again, and expired.
    assert is_borrowed_by_event == [True, True, False, True, False]


@pytest.mark.parametrize("is_already_reclaiming", [True, False])
def test_refresh_of_idle_lease_emits_one_reacquired_event(scenario, is_already_reclaiming):
    """The event must not be duplicated if a background reclaim is already in progress."""
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    if is_already_reclaiming:
        # New activity starts a reclaim, whose request is still in flight after 1 ms.
        lease.touch()
        scenario.simulation.advance(0.001)
    lease.refresh()
    scenario.simulation.advance(1)

    assert len(scenario.events_of(Reacquired)) == 1
