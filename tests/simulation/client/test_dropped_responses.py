"""Requests reach the server, but the network drops its responses, as a VPN does with large ones."""

import pytest

from palclient import TriadUnavailable
from palclient.dialog.controller.checkout import RETRY_INTERVAL_S
from tests.support.simulated.borrowing import make_borrower

__all__ = ["make_borrower"]


def fail_checkout(laptop, client):
    """Make one attempt as the dialog does, and return the seats in use when it has failed."""
    with pytest.raises(TriadUnavailable):
        client.checkout("F")
    in_use, _ = laptop.used_and_borrowed_counts()
    laptop.simulation.advance(RETRY_INTERVAL_S)
    return in_use


def test_repeated_checkouts_hold_at_most_two_seats(make_borrower):
    laptop = make_borrower(seats=10)
    client = laptop.start_client()
    laptop.set_network_fault("drop-responses")
    assert max(fail_checkout(laptop, client) for _ in range(10)) in (1, 2)


@pytest.mark.parametrize("offline_s", [1, 3])
def test_oldest_checkin_is_not_held_back_by_later_ones(make_borrower, offline_s):
    laptop = make_borrower(seats=10)
    client = laptop.start_client()
    first, *others = (laptop.simulation.track_lease(client.checkout("F")) for _ in range(3))
    # Renewals that time out reduce each request to one ID.
    laptop.set_network_fault("drop-responses")
    laptop.simulation.advance(30)
    laptop.set_network_fault("offline")
    for lease in first, *others:
        lease.checkin()
    laptop.simulation.advance(offline_s)

    laptop.set_network_fault("drop-responses")
    laptop.simulation.advance(5)
    # The second seat shows that the leases have not simply expired.
    assert laptop.server.renew(first.id, others[0].id) == [others[0].id]
