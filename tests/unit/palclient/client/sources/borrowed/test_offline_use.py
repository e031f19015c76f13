"""The time of last use that a borrowed seat stores to detect a clock rollback."""

import pytest

from palclient.client import wall_clock
from palclient.client.sources.borrowed.files import iter_stored_seats


def read_last_use():
    """Return the time of last use that is stored with the only borrowed seat."""
    [store] = iter_stored_seats()
    return store.seat.used_at


def test_checkin_and_checkout_each_record_last_use(borrower):
    """A borrowed seat stores when it was last used, to detect a clock that is set back."""
    with borrower.checkout_and_borrow():
        borrower.simulation.advance(100)
    assert read_last_use() == pytest.approx(wall_clock.read_clock(), abs=1)

    borrower.simulation.advance(100)
    with borrower.checkout(offline="prefer"):
        assert read_last_use() == pytest.approx(wall_clock.read_clock(), abs=1)


def test_tolerated_clock_rollback_does_not_move_last_use_back(borrower, monkeypatch):
    """Otherwise, many small rollbacks would add up unnoticed."""
    borrower.checkout_and_borrow().checkin()
    last_use = read_last_use()

    monkeypatch.setattr(wall_clock, "read_clock", lambda: last_use - 1)
    with borrower.checkout(offline="prefer") as lease:
        assert lease.is_borrowed

    assert read_last_use() == last_use
