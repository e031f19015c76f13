"""Sessions that leave and rejoin their pool."""

import pytest

from palclient import CheckoutDenied
from tests.support.simulated.clients import TTL_S


def test_renewal_count_is_unchanged_by_retiring_and_reactivating_session(scenario):
    """Retiring (evicting an idle session from its pool) must not lose or double its count."""
    session = scenario.client._provider.open()
    with scenario.checkout():
        scenario.simulation.advance(TTL_S)
    renewals = session.counters.renewals
    assert renewals > 0

    for _ in range(2):
        session.retire()
        assert session.pool.sessions == []
        assert session.counters.renewals == renewals
        session.reactivate()
        assert session.counters.renewals == renewals


def test_session_can_be_retired_only_after_its_lease_is_checked_in(scenario):
    """``retire`` evicts an idle session from its pool. A refused attempt does not block another."""
    session = scenario.client._provider.open()
    with scenario.checkout():
        session.retire()
        assert session.pool.sessions == [session]

    session.retire()
    assert session.pool.sessions == []


def test_session_is_unused_after_denied_checkout(scenario):
    """A denied checkout must leave no state behind that keeps the session from being evicted."""
    with pytest.raises(CheckoutDenied):
        scenario.checkout(version="99")
    assert scenario.client._provider.open().is_unused


def test_session_is_unused_after_checkin_of_lease_that_moved_from_trial(scenario):
    """A lease that moved from a trial to a server seat must leave no state in its session."""
    # While the server is down, the checkout falls back to the trial.
    scenario.old_server.is_down = True
    with scenario.checkout(scenario.make_client_with_trial()) as lease:
        assert lease.is_trial
        scenario.old_server.is_down = False
        lease.refresh()
    assert lease._session.is_unused


def test_session_is_unused_after_unconfirmed_borrow_is_undone(borrower):
    """A borrow request whose response is lost must leave no pending work in the session."""
    with borrower.checkout() as lease:
        borrower.fail_with_fault("drop-responses", lease.borrow, for_s=3600)
        borrower.simulation.advance(TTL_S)  # The network recovers meanwhile.
    assert lease._session.is_unused
