"""Check-ins that depend on the result of an earlier one."""

from palclient import Returned
from palclient.client.sessions import checkin
from tests.support.simulated.clients import TTL_S


def test_close_confirms_checkins_of_every_batch(scenario, monkeypatch):
    # With one lease ID per request, the two leases need two batches.
    monkeypatch.setattr(checkin, "MAX_IDS", 1)
    session = scenario.client._provider.open()
    with scenario.checkout(), scenario.checkout():
        scenario.client.close()

    assert [event.confirmed for event in scenario.events_of(Returned)] == [True, True]
    assert session.leases.pending_checkins == {}


def test_checkin_timeout_marks_server_unresponsive_until_next_response(borrower):
    lease = borrower.checkout()
    route = lease._session.route
    borrower.set_network_fault("drop-responses", seconds=10)
    lease.checkin()
    assert route.is_unresponsive

    borrower.simulation.advance(TTL_S)  # A background retry succeeds.
    assert not route.is_unresponsive
