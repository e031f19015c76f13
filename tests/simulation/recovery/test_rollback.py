"""A running application recovers when its only server is rolled back to a lower term."""

import pytest

from tests.simulation.recovery.application import RECOVERY_TIME_S, ROLLBACK_DELAY_S, CallOutcome
from tests.simulation.recovery.runner import open_application

sync_and_async = pytest.mark.parametrize("client_spec", ["sync", "async keys"])


@pytest.fixture
def app():
    """An application whose server has a snapshot, and has since reached a much higher term."""
    with open_application() as app:
        app.site.redirect("site", server=0)
        app.site.snapshot(server=0)
        app.site.restore_backup(server=0)
        yield app
        assert not app.backend.violations


def seats_in_use(app):
    report = app.backend.read_usage(app.site.machines[0])
    return sum(pool["in_use"] for pool in report["features"])


@sync_and_async
def test_lease_reclaims_seat_after_each_rollback(app, client_spec):
    """Reverting the server to a snapshot makes it forget the seat, and lowers its election term.

    The client must accept the lower term, instead of ignoring the server as a stale master.
    """
    site = app.site
    lease = app.hold_lease(client_spec, "F")
    for _ in range(2):
        term = lease.term
        site.roll_back(server=0)
        site.wait(site.backend.ttl_s + 1)
        assert lease.valid
        assert lease.term < term
        assert seats_in_use(app) == 1
        # Raise the term again for the next rollback.
        site.restore_backup(server=0)
        site.wait(RECOVERY_TIME_S)


@pytest.mark.long(each_python=True)
@sync_and_async
@pytest.mark.parametrize("call", ["checkout", "usage", "borrow"])
def test_idle_client_succeeds_on_second_call_after_rollback(app, client_spec, call):
    """Reverting the server to a snapshot lowers its election term, so it looks like a stale master.

    The client rejects its first response, but accepts the lower term ten seconds later.
    """
    assert app.call(client_spec, "checkout").outcome is CallOutcome.SUCCESS

    app.site.roll_back(server=0)
    assert "Try again in ten seconds" in app.call(client_spec, call).text

    app.site.wait(ROLLBACK_DELAY_S)
    assert app.call(client_spec, call).outcome is CallOutcome.SUCCESS

    app.site.wait(5)
    # The failed call has leaked no seat. Only a successful borrow still holds one.
    assert seats_in_use(app) == (call == "borrow")


@pytest.mark.long(each_python=True)
def test_borrowed_seat_stays_valid_and_can_be_returned_after_rollback(app):
    """The server reverts to a snapshot from before a borrow and an ordinary checkout."""
    borrowed_lease = app.hold_lease("sync keys", "F")
    borrowed_lease.borrow(for_s=3600)
    other_lease = app.hold_lease("sync keys", "M")
    app.site.roll_back(server=0)
    app.site.wait(app.backend.ttl_s + 1)
    assert other_lease.valid
    assert borrowed_lease.valid
    assert borrowed_lease.is_borrowed

    # Returning the borrowed seat turns it back into an ordinary lease.
    borrowed_lease.return_borrowed()
    app.site.wait(RECOVERY_TIME_S)
    assert borrowed_lease.valid
    assert seats_in_use(app) == 2
