"""Borrowing a checked-out seat from a triad."""

from palclient import Client
from tests.support.processes.servers import DAY_S
from tests.support.releases import home_environment


def test_seat_borrowed_from_lease_survives_failover(triad, tmp_path, monkeypatch):
    # Keep the client's records of borrowed seats in a temporary home directory.
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    triad.write_license(F="permanent 2 BORROW=720")
    master = triad.start()
    with Client(triad.servername, timeout=120) as client:
        with client.checkout("F", count=2) as lease:
            lease.borrow(for_s=DAY_S, timeout=120)
            assert lease.is_borrowed
        master.kill()
        pool = triad.pool()
        assert pool["in_use"] == 2
        assert pool["holders"] == []
        # The usage report lists borrowed seats as lingering.
        assert len(pool["lingering"]) == 1
        client.return_borrowed("F")
        assert triad.pool()["in_use"] == 0


def test_borrowed_seat_can_be_extended_and_returned_after_failover(triad, tmp_path, monkeypatch):
    # Keep the client's records of borrowed seats in a temporary home directory.
    for name, value in home_environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    triad.write_license(F="permanent 1 BORROW=720")
    master = triad.start()
    with Client(triad.servername, timeout=120) as client, client.checkout("F") as lease:
        # The pool has one seat, so borrowing and returning must convert the lease's own seat.
        first_borrow = lease.borrow(for_s=DAY_S, timeout=120)
        lease.return_borrowed(timeout=120)
        lease.borrow(for_s=DAY_S, timeout=120)

        # Borrowing again, now from the new master, extends the period.
        master.kill()
        assert lease.borrow(for_s=2 * DAY_S, timeout=120).until > first_borrow.until
        lease.return_borrowed(timeout=120)

        # The lease continues as an ordinary checkout.
        pool = triad.pool()
        assert lease.valid is True
        assert pool["in_use"] == 1
        assert len(pool["holders"]) == 1
