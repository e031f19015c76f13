"""Checkouts that the server ends."""

import pytest

from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

ENDING = "INCREMENT A acme 1 1-jan-2030 3\n"


def test_a_removed_id_is_refused_for_a_week_whatever_restarts():
    """Its seat does not linger, and its tombstone does not stay for ever."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", "LINGER A 60")
    for who in ("ann@pc", "ann@lab", "bob@pc"):
        master.checkout(who, who)
    assert master.remove("A", "ann", "pc") == {"removed": 1, "borrowed": 0}
    assert master.usage_events[-1].text == 'IN: "A" ann@pc  (REMOVED)'
    assert master.seats_in_use() == {"A": 2}
    assert master.renew("ann@pc") == []
    for _ in range(7):
        master.restart()
        master.advance(DAY_S)
        assert master.checkout("ann@pc") == "id-returned"
    master.advance(60)
    assert not list(master.table.held_checkouts())


def test_a_borrowed_seat_is_removed_only_by_force():
    """Its holder can go on using it offline."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 BORROW")
    master.checkout("1", for_s=60)
    assert master.remove("A", "ann") == {"removed": 0, "borrowed": 1}
    assert master.seats_in_use() == {"A": 1}
    master.remove("A", "ann", force=True)
    assert master.seats_in_use() == {"A": 0}


@pytest.mark.parametrize(
    "later, kept",
    [
        (ENDING, 0),
        ("INCREMENT B acme 1 permanent 3", 0),
        (ENDING + "INCREMENT A acme 1 permanent 2", 2),
        (ENDING + "INCREMENT A acme 0.5 permanent 3", 0),
        (ENDING + "INCREMENT A acme 1 permanent 3 START=1-jan-2031", 0),
        ("INCREMENT A acme 1 1-jan-2031 3", 3),
    ],
)
def test_a_day_after_the_end_only_leases_that_another_line_covers_renew(later, kept):
    """Deleting the ended line from the file does not help."""
    master = DispatcherHarness(ENDING, ttl_s=9 * DAY_S, grace_s=DAY_S)
    for name in "123":
        master.checkout(name, version="1")
    master.reread(later)
    master.restart()
    master.advance(2 * DAY_S - 1)
    assert len(master.renew(*"123")) == 3
    master.advance(1)
    assert master.checkout("1", version="1") == (200 if kept == 3 else "expired")
    assert len(master.renew(*"123")) == master.table.seats_in_use("A") == kept


def test_without_a_cutoff_leases_outlive_their_license():
    """The policy of the fake triad."""
    master = DispatcherHarness(ENDING, ttl_s=9 * DAY_S)
    master.checkout("1")
    master.advance(5 * DAY_S)
    assert master.renew("1") == ["1"]


def test_checkouts_that_share_a_seat_free_it_once_when_their_license_has_ended():
    """Otherwise the server would count too few seats in use, and renew more than are licensed."""
    ending = "INCREMENT A acme 1 1-jan-2030 3 DUP_GROUP=U"
    master = DispatcherHarness(ending, ttl_s=9 * DAY_S, grace_s=DAY_S)
    for name in ("ann1", "ann2", "ann3", "bob", "cy"):
        assert master.checkout(name, name[:3]) == 201
    master.reread("INCREMENT A acme 1 permanent 1")
    master.advance(2 * DAY_S)
    assert master.renew("ann2", "ann3", "ann1", "bob", "cy") == ["cy"]
