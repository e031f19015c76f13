"""Revoking checkouts at the administrator's request, or after their license expires."""

from dataclasses import replace

import pytest

from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines

THREE_SEATS_EXPIRING_TODAY = "INCREMENT A acme 1 1-jan-2030 3\n"


def test_removed_id_is_rejected_for_one_week_across_restarts():
    """An administrator removes Ann's checkout, which frees its seat immediately despite LINGER.

    Her client must not be able to get the seat back by retrying with the same checkout ID.
    """
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", options="LINGER A 60")
    for holder in ("ann@pc", "ann@lab", "bob@pc"):
        master.checkout(holder, holder=holder)
    assert master.remove("A", user="ann", host="pc") == {"removed": 1, "borrowed": 0}
    assert master.usage_events[-1].text == 'IN: "A" ann@pc  (REMOVED)'
    assert master.seats_in_use() == {"A": 2}
    assert master.renew("ann@pc") == []

    for _ in range(7):
        master.restart()
        master.advance(DAY_S)
        assert master.checkout("ann@pc", holder="ann") == "id-returned"

    # The record that blocks the ID expires after that week. Restarts have not prolonged it.
    master.advance(60)
    assert not list(master.table.held_checkouts())


def test_borrowed_seat_is_removed_only_with_force():
    """Its holder can continue to use it offline."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 BORROW")
    master.checkout("1", holder="ann", for_s=60)
    assert master.remove("A", user="ann") == {"removed": 0, "borrowed": 1}
    assert master.seats_in_use() == {"A": 1}
    master.remove("A", user="ann", force=True)
    assert master.seats_in_use() == {"A": 0}


@pytest.mark.parametrize(
    "new_license, surviving_leases",
    [
        (THREE_SEATS_EXPIRING_TODAY, 0),
        ("INCREMENT B acme 1 permanent 3", 0),
        (THREE_SEATS_EXPIRING_TODAY + "INCREMENT A acme 1 permanent 2", 2),
        (THREE_SEATS_EXPIRING_TODAY + "INCREMENT A acme 0.5 permanent 3", 0),
        (THREE_SEATS_EXPIRING_TODAY + "INCREMENT A acme 1 permanent 3 START=1-jan-2031", 0),
        ("INCREMENT A acme 1 1-jan-2031 3", 3),
    ],
)
def test_after_grace_period_only_leases_covered_by_other_line_renew(new_license, surviving_leases):
    """Three leases are granted on their license's last day, and then the license is replaced.

    After the grace period, only as many survive as the new license covers. Deleting the expired
    line from the file must not keep its leases alive.
    """
    master = DispatcherHarness(THREE_SEATS_EXPIRING_TODAY, ttl_s=9 * DAY_S, grace_s=DAY_S)
    for lease_id in "123":
        master.checkout(lease_id, version="1")

    master.reread(new_license)
    master.restart()

    # The line lasts one day, and the grace period another.
    master.advance(2 * DAY_S - 1)
    assert len(master.renew(*"123")) == 3

    master.advance(1)
    # Retrying the first checkout succeeds only if all three leases are still covered.
    assert master.checkout("1", version="1") == (200 if surviving_leases == 3 else "expired")
    assert len(master.renew(*"123")) == master.table.seats_in_use("A") == surviving_leases


def test_lease_outlives_license_if_no_grace_period_is_set():
    """Without ``grace_s``, as in the fake triad, an expired license revokes no leases."""
    master = DispatcherHarness(THREE_SEATS_EXPIRING_TODAY, ttl_s=9 * DAY_S)
    master.checkout("1")
    master.advance(5 * DAY_S)
    assert master.renew("1") == ["1"]


def test_license_expiry_counts_revoked_shared_seat_once():
    """Three seats are in use, and one stays licensed. Ann's three leases free only one of them."""
    expiring_line = "INCREMENT A acme 1 1-jan-2030 3 DUP_GROUP=U"
    master = DispatcherHarness(expiring_line, ttl_s=9 * DAY_S, grace_s=DAY_S)
    for lease_id in ("ann1", "ann2", "ann3", "bob", "cy"):
        assert master.checkout(lease_id, holder=lease_id[:3]) == 201
    master.reread("INCREMENT A acme 1 permanent 1")
    master.advance(2 * DAY_S)
    assert master.renew("ann2", "ann3", "ann1", "bob", "cy") == ["cy"]


def test_each_of_several_removed_ids_stays_rejected():
    master = DispatcherHarness("FEATURE A acme 1 permanent 3")
    holders = ("ann@pc", "ann@lab", "bob@pc")
    for holder in holders:
        master.checkout(holder, holder=holder)
    master.remove("A", user="ann")
    master.remove("A", user="bob")
    for holder in holders:
        assert master.checkout(holder, holder=holder) == "id-returned"


def test_removal_revokes_all_leases_that_share_users_seat():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=U")
    master.checkout("owner", holder="ann")
    master.checkout("member", holder="ann")
    master.remove("A", user="ann")
    assert master.renew("owner", "member") == []


def test_license_expiry_counts_all_seats_of_revoked_lease():
    """Revoking the two-seat lease is enough for the other to fit on the remaining seat."""
    master = DispatcherHarness(THREE_SEATS_EXPIRING_TODAY, ttl_s=9 * DAY_S, grace_s=DAY_S)
    master.checkout("large", count=2)
    master.checkout("small")
    master.reread("INCREMENT A acme 1 permanent 1")
    master.advance(2 * DAY_S)
    assert master.renew("large", "small") == ["small"]


def test_removed_seat_no_longer_counts_toward_users_max():
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", options="MAX 1 A USER ann")
    assert master.checkout("removed", holder="ann") == 201
    master.remove("A", user="ann")
    assert master.checkout("new", holder="ann") == 201


def test_removed_id_is_accepted_after_one_week_without_restart():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("a", holder="ann")
    master.remove("A", user="ann")
    master.advance(8 * DAY_S)
    assert master.checkout("a", holder="ann") == 201


def test_removal_spares_users_other_features():
    master = DispatcherHarness(
        pool_lines("1 permanent 1") + pool_lines("1 permanent 1", feature="B")
    )
    master.checkout("a", feature="A")
    master.checkout("b", feature="B")
    master.remove("A", user="ann")
    assert master.renew("a", "b") == ["b"]


def test_seat_past_its_borrow_period_is_removed_without_force():
    master = make_pool("1 permanent 1 BORROW")
    master.checkout("a", for_s=60)
    master.advance(61)
    decision = master.service.remove_checkouts(["a"], force=False, now=master.now)
    assert [entry["borrowed"] for entry in decision.response.body["removed"]] == [True]


def test_removed_id_is_rejected_on_long_running_server():
    master = make_pool("1 permanent 1")
    master.advance(30 * DAY_S)
    master.checkout("a")
    master.remove("A", user="ann")
    master.advance(DAY_S)
    assert master.checkout("a") == "id-returned"


def test_expired_line_spares_each_lease_that_any_remaining_line_covers():
    lines = "3 1-jan-2030 2 sort=1", "1 permanent 2", "2 permanent 2"
    master = make_pool(*lines, ttl_s=9 * DAY_S, grace_s=0)
    master.checkout("covered", version="2")
    master.checkout("too new", version="3")
    master.advance(2 * DAY_S)
    assert master.renew("covered", "too new") == ["covered"]


@pytest.mark.parametrize("servers, renewed", [(1, []), (3, ["a"])])
def test_only_triad_trusts_stored_expiry_over_expired_license(servers, renewed):
    master = make_pool("1 5-jan-2030 1", ttl_s=9 * DAY_S, grace_s=DAY_S)
    master.checkout("a")
    master.reread(pool_lines("1 1-jan-2029 1"))
    master.config = replace(master.config, triad=("27000@lic1",) * servers)
    master.restart()
    assert master.renew("a") == renewed
    master.advance(6 * DAY_S)
    assert master.renew("a") == []
