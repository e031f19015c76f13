"""Borrowed seats stay with the server that lent them after a redirect."""

from datetime import UTC, datetime, timedelta

import pytest

import palclient
from palclient import Client, TriadUnavailable
from tests.simulation.client.helpers import LICENSE_TERMS
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.redirects import ONE_SEAT

pytestmark = pytest.mark.usefixtures("isolated_default_clients")
HOUR_S = 3600


def test_borrowed_seat_moves_to_new_server_only_at_expiry(scenario):
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True

    # Only the server that lent the seat can extend it.
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        lease.borrow(for_s=3000)
    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 0

    # The seat expires after 300 s, and the lease takes a regular seat on the new server.
    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed is False
    assert new_server.seats_in_use() == 1


@pytest.mark.parametrize("by_lease", [True, False])
def test_borrow_follows_redirect(scenario, by_lease):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    if by_lease:
        lease.borrow(for_s=3000)
    else:
        # The client borrows the seat of its existing lease, as `Lease.borrow` does.
        scenario.client.borrow("F", for_s=3000)

    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 1
    assert len(scenario.client.borrowed()) == 1


@pytest.mark.parametrize("is_full", [True, False])
def test_checkout_denied_by_new_server_uses_seat_borrowed_from_old(scenario, is_full):
    scenario.client.borrow("F", for_s=3000)

    # The new server is either full, or its license has not started yet.
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    new_server = scenario.admin.redirect_to_new_server(
        ONE_SEAT if is_full else {**ONE_SEAT, "starts": starts}
    )
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)
    lease = scenario.checkout()
    assert lease.is_borrowed

    # Returning the seat converts it into a regular one on the server that lent it.
    scenario.old_server.is_down = False
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert scenario.old_server.seats_in_use() == 1


@pytest.mark.parametrize("returned_by", ["client", "lease", "expiry"])
def test_seat_borrowed_from_new_server_is_returned_there(scenario, returned_by):
    """A client with the old server's settings must return a seat to the new server that lent it."""
    # Load the old settings. A second client then borrows the seat after the redirect.
    scenario.client.usage()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    Client(**scenario.admin.client_options).borrow("F", for_s=300)

    if returned_by == "client":
        scenario.client.return_borrowed("F")
        assert new_server.seats_in_use() == 0
        return

    # A lease uses the borrowed seat until it is returned or expires. It must then continue on a
    # regular seat from the new server.
    lease = scenario.checkout(offline="prefer")
    scenario.old_server.is_down = returned_by == "expiry"
    if returned_by == "lease":
        lease.return_borrowed()

    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed is False
    assert new_server.seats_in_use() == 1
    assert scenario.old_server.seats_in_use() == 0


def test_return_fails_if_lending_server_is_down_after_redirect(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        scenario.client.return_borrowed("F", timeout=3)


def test_new_client_cannot_return_borrowed_seat_to_different_server(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    with pytest.raises(palclient.ConfigError, match="borrowed from another triad"):
        Client(**scenario.admin.client_options).return_borrowed("F")


def test_lease_on_new_server_does_not_extend_seat_borrowed_from_old(scenario):
    old_seat = scenario.client.borrow("F", for_s=3000)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    lease = scenario.checkout(Client(**scenario.admin.client_options))
    lease.borrow(for_s=6000)

    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 1
    assert old_seat in scenario.client.borrowed()


def test_extension_waits_for_lending_server_despite_redirect(scenario):
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.call_later(8, lambda: setattr(scenario.old_server, "is_down", False))
    assert lease.borrow(for_s=3000, timeout=20).until > until


@pytest.mark.parametrize("is_redirected", [False, True])
def test_unconfirmed_borrow_is_returned_in_background(admin, is_redirected):
    """The server lends a seat, but the response is lost. The client must free it automatically."""
    simulation = admin.simulation
    old_server = admin.server
    client = Client(**admin.client_options)
    # Find the master before responses start to be lost.
    client.checkout("F").checkin()
    computer = simulation.current_process.computer
    computer.network_fault = "drop-responses"
    computer.network_fault_until = simulation.now + 5
    with pytest.raises(TriadUnavailable):
        client.borrow("F", for_s=HOUR_S, timeout=2)
    assert old_server.seats_in_use() == 1

    if is_redirected:
        # This borrow deletes the unconfirmed seat's file, because the new server accepts its
        # return. The old server must still be notified.
        old_server.is_down = True
        new_server = admin.redirect_to_new_server(LICENSE_TERMS)
        client.borrow("F", for_s=HOUR_S, timeout=30)
        old_server.is_down = False
    simulation.advance(TTL_S)
    assert old_server.seats_in_use() == 0
    assert not is_redirected or new_server.seats_in_use() == 1
