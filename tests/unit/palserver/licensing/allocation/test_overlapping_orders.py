"""Seat allocation when several orders (license files) cover the same feature.

Overlapping orders do not add up: the largest sets the total, and each contributes its own terms.
The order that expires last is preferred. Holders are relocated to make room for an upgrade.
"""

from collections import Counter
from dataclasses import replace
from datetime import date
from itertools import product
from random import Random
from typing import NamedTuple

import pytest

from palclient import read_license_file
from palclient.licenses.validation import validate_files
from palserver.model.license_lines import all_spans, covers_version
from tests.support.simulated.dispatcher import DAY_S, LICENSE_HEADER
from tests.support.simulated.orders import (
    MultiLicenseDispatcherHarness,
    package_lines,
)

TEN_V1_SEATS = "FEATURE A acme 1.0 permanent 10"
TWO_V2_SEATS = "FEATURE A acme 2.0 31-dec-2030 2"


@pytest.mark.parametrize(
    "versions, expected_grants",
    [(("2.0", "1.0"), [2, 8]), (("1.0", "2.0"), [10, 0])],
    ids=["new", "old"],
)
@pytest.mark.parametrize(
    "files",
    [[TEN_V1_SEATS, TWO_V2_SEATS], [TWO_V2_SEATS, TEN_V1_SEATS]],
    ids=["in order", "reversed"],
)
def test_partial_upgrade_does_not_increase_total_seats(files, versions, expected_grants):
    """The license files have ten seats for version 1.0, and an upgrade of two to version 2.0."""
    master = MultiLicenseDispatcherHarness(files)
    assert [
        master.checkout_until_denied(version=version) for version in versions
    ] == expected_grants
    assert master.pool_usage()["total"] == 10
    assert master.pool_usage()["in_use"] == 10


def test_last_expiring_order_is_used_first_and_grants_report_terms():
    master = MultiLicenseDispatcherHarness(
        [
            "FEATURE A acme 1.0 30-jun-2030 3 VENDOR_STRING=old",
            "FEATURE A acme 2.0 31-dec-2030 2 VENDOR_STRING=new",
        ]
    )
    terms = []
    for user in "abc":
        assert master.checkout(user, holder=user, version="1.0") == 201
        terms.append(
            (master.last_response["vendor_string"], master.last_response["license_expires"])
        )
    assert terms == [("new", "2030-12-31")] * 2 + [("old", "2030-06-30")]
    # The orders do not add up: the larger one sets the total.
    assert master.checkout("d") == "seats-taken"


TEN_EXPIRING_V1_SEATS = "FEATURE A acme 1.0 2-jan-2030 10"


@pytest.mark.parametrize("expiry", ["31-dec-2030", "permanent"])
def test_old_version_users_are_relocated_to_free_upgrade_seats(expiry):
    """The first users get the two 2.0 seats, because that order expires last. The total is ten."""
    master = MultiLicenseDispatcherHarness(
        [TEN_EXPIRING_V1_SEATS, f"FEATURE A acme 2.0 {expiry} 2"]
    )
    assert master.checkout("a", holder="a", version="1.0") == 201
    assert master.checkout("b", holder="b", version="1.0") == 201
    assert master.checkout("c", holder="c", version="1.0") == 201
    assert master.checkout_until_denied(version="2.0") == 2
    assert master.checkout_until_denied(version="1.0") == 5


@pytest.mark.parametrize("count", [1, 2, 3])
def test_relocated_lease_expires_with_its_new_line(count):
    """Users of 2.0 push the lease "old" from the permanent line to one that lasts two days."""
    master = MultiLicenseDispatcherHarness(
        [TEN_EXPIRING_V1_SEATS, f"FEATURE A acme 2.0 permanent {count}"], ttl_s=9 * DAY_S, grace_s=1
    )
    assert master.checkout("old", count=count, version="1.0") == 201
    assert master.checkout_until_denied(version="2") == count

    master.restart()
    assert master.renew("old") == ["old"]
    assert master.seats_in_use() == {"A": 2 * count}

    master.advance(3 * DAY_S)
    # "id1" is the first lease of version 2.
    assert master.renew("id1", "old") == ["id1"]


TEN_SHARED_V1_SEATS = f"{TEN_EXPIRING_V1_SEATS} DUP_GROUP=U"
ONE_SHARED_V2_SEAT = "FEATURE A acme 2.0 permanent 1 DUP_GROUP=U"
TWO_SHARED_V2_SEATS = "FEATURE A acme 2.0 permanent 2 DUP_GROUP=U"


@pytest.mark.parametrize("restart", [False, True])
def test_relocated_group_keeps_sharing_its_seat(restart):
    """Bob needs the only 2.0 seat, so Ann's two checkouts move to a 1.0 seat together."""
    master = MultiLicenseDispatcherHarness(
        [TEN_SHARED_V1_SEATS, ONE_SHARED_V2_SEAT], ttl_s=9 * DAY_S, grace_s=1
    )
    assert master.checkout("a", holder="ann", version="1.0") == 201
    assert master.checkout("b", holder="ann", version="1.0") == 201
    assert master.checkout("new", holder="bob", version="2.0") == 201

    if restart:
        master.restart()
    # Ann's new seat does not cover 2.0, but another 1.0 checkout can share it.
    assert master.checkout("ann's new", holder="ann", version="2.0") == "seats-taken"
    assert master.checkout("c", holder="ann", version="1.0") == 201

    # Her last checkout keeps the seat in use.
    master.checkin("a", "c")
    assert master.renew("b") == ["b"]
    assert master.seats_in_use() == {"A": 2}

    # The 1.0 line expires.
    master.advance(3 * DAY_S)
    assert master.renew("new", "b") == ["new"]


def test_group_running_new_version_is_not_relocated():
    """Ann runs both versions on the only 2.0 seat, so she cannot move to a 1.0 seat for Bob."""
    master = MultiLicenseDispatcherHarness([TEN_SHARED_V1_SEATS, ONE_SHARED_V2_SEAT])
    assert master.checkout("1.0", holder="ann", version="1.0") == 201
    assert master.checkout("2.0", holder="ann", version="2.0") == 201
    assert master.checkout("new", holder="bob", version="2.0") == "seats-taken"


def test_group_is_not_relocated_for_its_own_checkout():
    """Ann and Bob hold the two 2.0 seats. Moving Ann's 1.0 checkout cannot give her both."""
    master = MultiLicenseDispatcherHarness([TEN_SHARED_V1_SEATS, TWO_SHARED_V2_SEATS])
    assert master.checkout("a", holder="ann", version="1.0") == 201
    assert master.checkout("b", holder="bob", version="2") == 201
    assert master.checkout("c", holder="ann", version="2.0", count=2) == "seats-taken"


@pytest.mark.parametrize("lease_ids, expected", [("a", 201), ("ab", "seats-taken")])
def test_only_unshared_seat_is_relocated_to_line_without_sharing(lease_ids, expected):
    """Bob gets the 2.0 seat only if Ann has one checkout, as the 1.0 line has no DUP_GROUP."""
    master = MultiLicenseDispatcherHarness([TEN_EXPIRING_V1_SEATS, ONE_SHARED_V2_SEAT])
    assert {master.checkout(lease_id, holder="ann", version="1.0") for lease_id in lease_ids} == {
        201
    }
    assert master.checkout("new", holder="bob", version="2.0") == expected
    assert master.renew(*lease_ids) == list(lease_ids)


def test_checkout_too_large_for_shared_line_takes_separate_seats():
    """Ann holds the only seat that can be shared, and then requests two seats."""
    master = MultiLicenseDispatcherHarness([TEN_EXPIRING_V1_SEATS, ONE_SHARED_V2_SEAT])
    assert master.checkout("a1", holder="ann", version="1.0", count=1) == 201
    assert master.checkout("a2", holder="ann", version="1.0", count=2) == 201
    assert len(master.table.seats_held_by("a2")) == 2
    assert master.seats_in_use() == {"A": 3}


@pytest.mark.parametrize("bob_seats", [1, 2])
def test_multi_seat_group_is_relocated_and_keeps_sharing(bob_seats):
    """Ann's 1.0 checkouts share both 2.0 seats, until users of 2.0 push them to the 1.0 line."""
    master = MultiLicenseDispatcherHarness([TEN_SHARED_V1_SEATS, TWO_SHARED_V2_SEATS])
    assert master.checkout("a2", holder="ann", version="1.0", count=2) == 201
    assert master.checkout("a1", holder="ann", version="1.0", count=1) == 201
    assert master.checkout("new", holder="bob", version="2.0", count=bob_seats) == 201

    master.restart()
    assert master.checkout_until_denied(version="2.0") == 2 - bob_seats
    assert master.checkout("ann's new", holder="ann", version="2.0") == "seats-taken"
    assert master.checkout("a3", holder="ann", version="1.0", count=2) == 201
    assert master.seats_in_use() == {"A": 4}


@pytest.mark.parametrize(
    "v1_line, member_version, expected",
    [
        (TEN_SHARED_V1_SEATS, "1.0", 201),
        (TEN_SHARED_V1_SEATS, "2.0", "seats-taken"),
        (TEN_EXPIRING_V1_SEATS, "1.0", "seats-taken"),
    ],
)
def test_borrowed_seat_is_relocated_only_if_its_members_can_move(v1_line, member_version, expected):
    """Bob needs the only 2.0 seat, which Ann has borrowed and still shares with lease "b".

    She can move only if "b" runs 1.0 and the 1.0 line allows sharing.
    """
    master = MultiLicenseDispatcherHarness([f"{v1_line} BORROW", f"{ONE_SHARED_V2_SEAT} BORROW"])
    assert master.checkout("a", holder="ann", version="1.0") == 201
    assert master.checkout("b", holder="ann", version=member_version) == 201
    master.checkout("loan", holder="ann", version="1.0", for_s=60, replaces="a")
    assert master.last_response["replaced"] == "a"
    assert master.checkout("new", holder="bob", version="2.0") == expected


def test_member_of_relocated_borrowed_seat_expires_with_new_line():
    """Ann's leases share the only 2.0 seat, and she converts lease "a" to a borrowed seat.

    Bob needs 2.0, so she is moved to a 1.0 line that lasts two days. Lease "b" must expire with it.
    """
    master = MultiLicenseDispatcherHarness(
        [f"{TEN_SHARED_V1_SEATS} BORROW", f"{ONE_SHARED_V2_SEAT} BORROW"],
        ttl_s=9 * DAY_S,
        grace_s=1,
    )
    assert master.checkout("a", holder="ann", version="1.0") == 201
    assert master.checkout("b", holder="ann", version="1.0") == 201
    assert master.checkout("loan", holder="ann", version="1.0", for_s=60, replaces="a") == 201
    assert master.checkout("new", holder="bob", version="2.0") == 201

    # A new checkout cannot join a borrowed seat, so it takes a third.
    assert master.checkout("desk", holder="ann@desk", version="1.0") == 201
    assert master.seats_in_use() == {"A": 3}

    # Lease "b" keeps Ann's seat in use until the 1.0 line expires.
    for released_id in ("desk", "loan"):
        master.checkin(released_id)
        assert master.seats_in_use() == {"A": 2}
    master.advance(3 * DAY_S)
    assert master.renew("new", "b") == ["new"]


def test_borrowed_seat_is_not_relocated_to_line_that_expires_sooner():
    """Both 2.0 seats are borrowed for five days, but the 1.0 line lasts only two."""
    master = MultiLicenseDispatcherHarness(
        [f"{TEN_EXPIRING_V1_SEATS} BORROW", f"{TWO_V2_SEATS} BORROW"]
    )
    assert master.checkout("loan", count=2, version="1.0", for_s=5 * DAY_S) == 201
    assert master.checkout_until_denied(version="2.0") == 0


def test_sort_keyword_overrides_preferred_order():
    """With sort=1, a user of 1.0 takes a 1.0 seat, which leaves both 2.0 seats free."""
    master = MultiLicenseDispatcherHarness(
        ["FEATURE A acme 1.0 30-jun-2030 3 sort=1", TWO_V2_SEATS]
    )
    assert master.checkout("a", version="1.0") == 201
    assert master.checkout_until_denied(version="2.0") == 2


@pytest.mark.parametrize(
    "v1_keywords, v2_keywords, is_advised",
    [
        ("VENDOR_STRING=Ltd", "VENDOR_STRING=Ltd.", True),
        ("", "DUP_GROUP=U", True),
        ("DUP_GROUP=U", "", False),
        ("sort=1", "VENDOR_STRING=Ltd.", False),
    ],
)
def test_sort_is_advised_if_old_version_users_can_block_upgrade(
    v1_keywords, v2_keywords, is_advised
):
    """Users of 1.0 may fill the 2.0 seats, and cannot be moved if they would lose their terms.

    If so, validation advises adding ``sort=1`` to the 1.0 line, so that it is used first.
    """
    files = [
        replace(read_license_file(f"{LICENSE_HEADER}{line}".encode()), path=f"{number}.lic")
        for number, line in enumerate(
            [f"{TEN_EXPIRING_V1_SEATS} {v1_keywords}", f"{TWO_V2_SEATS} {v2_keywords}"]
        )
    ]
    notes = validate_files(files, today=date(2030, 1, 1)).notes
    assert ("add sort=1" in str(notes)) == is_advised


def test_checkout_count_is_limited_to_largest_order_for_version():
    master = MultiLicenseDispatcherHarness([TEN_V1_SEATS, TWO_V2_SEATS])
    assert master.checkout("a", count=11) == "too-many-asked"
    assert master.last_response["total"] == 10
    assert master.checkout("a", count=3, version="2") == "too-many-asked"
    assert master.last_response["total"] == 2
    assert master.checkout("a", count=10) == 201


def test_old_version_add_on_adds_no_seats_for_newer_version():
    """The two FEATURE orders overlap and give three seats. The INCREMENT adds two for 1.0."""
    master = MultiLicenseDispatcherHarness(
        [
            "FEATURE A acme 2.0 permanent 3",
            "FEATURE A acme 3.0 31-dec-2030 3",
            "INCREMENT A acme 1.0 permanent 2",
        ]
    )
    assert master.checkout("a", count=4, version="2.0") == "too-many-asked"
    assert master.checkout_until_denied(version="2.0") == 3
    assert master.checkout_until_denied(version="1.0") == 2


def test_holder_is_relocated_to_add_on_to_free_upgrade_seats():
    """The 1.0 order and its upgrade allow two users in total. The INCREMENT adds two for 1.0."""
    master = MultiLicenseDispatcherHarness(
        ["FEATURE A acme 1.0 permanent 2", TWO_V2_SEATS, "INCREMENT A acme 1.0 permanent 2 SN=1"]
    )
    assert master.checkout("old", count=2, version="1.0") == 201
    assert master.checkout_until_denied(version="2.0") == 2
    assert master.checkout_until_denied(version="1.0") == 0

    master.restart()
    assert master.renew("old") == ["old"]
    assert master.seats_in_use() == {"A": 4}

    master.checkin("old")
    assert master.seats_in_use() == {"A": 2}


def test_only_order_with_borrow_keyword_can_be_borrowed():
    """Two orders overlap for ten seats in total. Only the two-seat order allows borrowing."""
    files = [TEN_V1_SEATS, f"{TWO_V2_SEATS} BORROW=48"]
    master = MultiLicenseDispatcherHarness(files)
    # Borrowing for five days from January 1 is capped at that order's 48 hours.
    assert master.checkout("a", for_s=5 * DAY_S) == 201
    assert master.last_response["borrowed_until"].startswith("2030-01-03")
    assert master.checkout_until_denied(for_s=DAY_S) == 1

    # The add-on renumbers the two borrowable seats, which must still count as borrowed.
    master.reread([*files, "INCREMENT A acme 1.0 permanent 3"])
    assert master.checkout("lease") == 201
    assert master.checkout("loan", for_s=DAY_S, replaces="lease") == "seats-taken"
    assert master.checkout_until_denied(for_s=DAY_S) == 0
    # Of 13 seats, two are borrowed and one is leased.
    assert master.checkout_until_denied() == 10


def test_borrow_uses_non_preferred_order_only_for_longer_period():
    """The permanent order is preferred, but allows borrowing for only 24 hours."""
    master = MultiLicenseDispatcherHarness(
        [f"{TEN_V1_SEATS} BORROW=24", f"{TWO_V2_SEATS} BORROW=240"]
    )
    assert master.checkout("a", for_s=DAY_S) == 201
    assert master.last_response["license_expires"] == "permanent"
    assert master.checkout("b", for_s=5 * DAY_S) == 201
    assert master.last_response["borrowed_until"].startswith("2030-01-06")
    assert master.checkout_until_denied(for_s=DAY_S) == 8


def test_lease_converts_to_borrow_on_other_order_when_pool_is_full():
    master = MultiLicenseDispatcherHarness([TEN_V1_SEATS, f"{TWO_V2_SEATS} BORROW"])
    assert master.checkout("lease") == 201
    assert master.checkout_until_denied() == 9
    assert master.checkout("loan", for_s=DAY_S, replaces="lease") == 201
    assert master.seats_in_use() == {"A": 10}
    assert master.checkout_until_denied() == 0


@pytest.mark.parametrize(
    "options, checkout_fields, seats_for_others",
    [("RESERVE 3 A USER ann", {}, 7), ("BORROW_LOWWATER A 4", {"for_s": DAY_S}, 6)],
    ids=["RESERVE", "BORROW_LOWWATER"],
)
def test_reserve_and_lowwater_are_subtracted_from_largest_order(
    options, checkout_fields, seats_for_others
):
    """Overlapping licenses give ten seats. Ann can lease those that the rule denies to others."""
    master = MultiLicenseDispatcherHarness(
        [f"{TEN_V1_SEATS} BORROW", f"{TWO_V2_SEATS} BORROW"], options
    )
    assert master.checkout_until_denied(**checkout_fields) == seats_for_others
    assert master.checkout_until_denied("ann") == 10 - seats_for_others


def test_include_rule_for_upgrade_version_does_not_restrict_old_one():
    master = MultiLicenseDispatcherHarness(
        [TEN_V1_SEATS, TWO_V2_SEATS], options="INCLUDE A:VERSION=2.0 USER ann"
    )
    assert master.checkout_until_denied(version="1.0") == 10


@pytest.mark.parametrize(
    "preferred_order, other_order, options, total, overdraft",
    [
        ("5 OVERDRAFT=2", "8", "", 8, 0),
        ("5 OVERDRAFT=4", "8", "", 9, 1),
        ("5 OVERDRAFT=2", "8 OVERDRAFT=3", "", 11, 3),
        ("5 OVERDRAFT=2", "8 OVERDRAFT=3", "MAX_OVERDRAFT A 2", 10, 2),
        ("5 OVERDRAFT=2", "5 OVERDRAFT=3", "MAX_OVERDRAFT A 1", 6, 1),
    ],
)
def test_overdraft_counts_only_toward_its_own_order(
    preferred_order, other_order, options, total, overdraft
):
    """Of two overlapping orders, the larger one including its overdraft sets the ``total``.

    ``overdraft`` is the part of it that exceeds both regular seat counts, and cannot be borrowed.
    """
    files = [
        f"FEATURE A acme 1.0 permanent {preferred_order} BORROW",
        f"FEATURE A acme 1.0 31-dec-2030 {other_order} BORROW",
    ]
    master = MultiLicenseDispatcherHarness(files, options)
    assert master.pool_usage()["total"] == total
    assert master.pool_usage().get("overdraft", 0) == overdraft
    assert master.checkout_until_denied(for_s=DAY_S) == total - overdraft
    assert master.checkout_until_denied() == overdraft


@pytest.mark.parametrize(
    "dup_group, expected_expiry", [("", "permanent"), ("DUP_GROUP=U", "2030-12-31")]
)
def test_overdraft_is_used_before_order_that_cannot_share_seats(dup_group, expected_expiry):
    """Ann takes the permanent license's only regular seat. Bob's two checkouts must share a seat.

    He gets its overdraft seat, unless the other license also allows sharing (DUP_GROUP). The
    reported expiry shows which license he got.
    """
    preferred_order = "FEATURE A acme 1.0 permanent 1 OVERDRAFT=1 DUP_GROUP=U"
    master = MultiLicenseDispatcherHarness(
        [preferred_order, f"FEATURE A acme 2.0 31-dec-2030 2 {dup_group}"]
    )
    assert master.checkout("ann", holder="ann") == 201
    assert master.checkout("bob", holder="bob") == 201
    assert master.checkout("bob 2", holder="bob") == 201
    assert master.last_response["license_expires"] == expected_expiry
    assert master.checkout_until_denied() == 0


def test_component_gets_most_seats_of_any_overlapping_package():
    """Each feature gets the larger of two orders' seat counts, rather than their sum.

    One order has two packages S, each with four seats of A 1.0 and one of B. The other has three,
    each with one seat of A 2.0 and one of C.
    """
    master = MultiLicenseDispatcherHarness(
        [
            package_lines("A:1.0:4 B", "30-jun-2030", count=2),
            package_lines("A:2.0 C", "permanent", count=3),
        ]
    )
    # A has eight seats in total, of which three can run 2.0.
    assert master.checkout_until_denied(version="2.0") == 3
    assert master.checkout_until_denied(feature="A") == 5
    assert master.checkout_until_denied(feature="B") == 2
    assert master.checkout_until_denied(feature="C") == 3
    assert master.checkout_until_denied(feature="S") == 3


def test_overlapping_suite_orders_share_one_seat_limit():
    """Orders of two and three suites allow three users in total, whichever component they use."""
    suite = "OPTIONS=SUITE"
    master = MultiLicenseDispatcherHarness(
        [
            package_lines("A B", "30-jun-2030", count=2, attributes=suite),
            package_lines("A", "permanent", count=3, attributes=suite),
        ]
    )
    assert master.checkout_until_denied(feature="B") == 2
    assert master.checkout_until_denied(feature="A") == 1


def make_upgraded_suite(old_components, terms=""):
    """Return a master with four expiring 1.0 suites, and a permanent upgrade of two to 2.0."""
    old_order = package_lines(
        old_components, "30-jun-2030", count=f"4 {terms}", attributes="OPTIONS=SUITE"
    )
    upgrade = package_lines("A B", "permanent", count=f"2 {terms}", attributes="OPTIONS=SUITE")
    return MultiLicenseDispatcherHarness([old_order, upgrade.replace("1.0", "2.0")])


@pytest.mark.parametrize("feature", "AB")
@pytest.mark.parametrize("terms", ["", "DUP_GROUP=U", "SUITE_DUP_GROUP=U"])
def test_old_suite_users_are_relocated_to_free_upgrade_seats(terms, feature):
    """Of four suite seats, two are upgraded to 2.0, and are the first to be granted."""
    master = make_upgraded_suite("A B", terms)
    assert master.checkout("a", holder="a", version="1.0") == 201
    assert master.checkout("b", holder="b", version="1.0") == 201
    assert master.checkout_until_denied(feature=feature, version="2.0") == 2

    master.restart()
    assert master.renew("a", "b") == ["a", "b"]
    assert master.checkout_until_denied(version="1.0") == 0

    # "id1" and "id2" are the leases of version 2.0.
    master.checkin("a", "b", "id1", "id2")
    assert master.seats_in_use() == {"A": 0, "B": 0, "S": 0}


@pytest.mark.parametrize("old_components, version", [("A", "1.0"), ("A B", "2.0")])
def test_suite_is_not_relocated_to_order_missing_component_in_use(old_components, version):
    """Ann and Bob hold both upgraded suites, and run a B that the old order does not cover."""
    master = make_upgraded_suite(old_components, "SUITE_DUP_GROUP=U")
    for user in ("ann", "bob"):
        assert master.checkout(f"{user} A", holder=user, version="1.0") == 201
        assert master.checkout(f"{user} B", holder=user, feature="B", version=version) == 201
    assert master.checkout_until_denied(version="2.0") == 0


def test_preferred_suite_is_used_before_non_preferred_package():
    """The permanent order is preferred, although it also costs a seat of the suite."""
    master = MultiLicenseDispatcherHarness(
        [
            package_lines("A", "30-jun-2030", count=2),
            package_lines("A", "permanent", count=2, attributes="OPTIONS=SUITE"),
        ]
    )
    assert master.checkout("a") == 201
    assert master.last_response["license_expires"] == "permanent"
    assert master.checkout_until_denied() == 1


def test_preferred_suite_is_used_when_standalone_line_is_full():
    """Ann takes the standalone seat. The expiring package and the permanent suite also have A.

    Bob must get the suite's seat: it is the only one that his two checkouts can share.
    """
    suite = (
        package_lines("A:2.0", "permanent", count=1, attributes="OPTIONS=SUITE") + " DUP_GROUP=U"
    )
    master = MultiLicenseDispatcherHarness(
        [package_lines("A B", "30-jun-2030", count=1), suite, "FEATURE A acme 1.0 permanent 1"]
    )
    assert master.checkout("ann", holder="ann") == 201
    assert master.checkout("bob", holder="bob") == 201
    assert master.checkout("bob 2", holder="bob") == 201


def test_free_suite_seat_is_used_instead_of_relocating_holder():
    """Ann runs 1.0 on the only standalone 2.0 seat, and Bob needs 2.0.

    She could be moved to a 1.0 seat, but suite S also includes A 2.0, so he gets its free seat.
    """
    preferred_order, other_order = (
        "FEATURE A acme 2.0 permanent 1",
        "FEATURE A acme 1.0 1-feb-2030 2",
    )
    master = MultiLicenseDispatcherHarness(
        [
            preferred_order,
            other_order,
            package_lines("A:2.0", "permanent", count=1, attributes="OPTIONS=SUITE"),
        ]
    )
    assert master.checkout("a", holder="ann", version="1.0") == 201
    assert master.checkout("b", holder="bob", version="2.0") == 201
    assert master.seats_in_use() == {"A": 2, "S": 1}


def test_add_on_expiry_revokes_leases_beyond_largest_order():
    """A one-day add-on raises ten seats to twelve. After the grace period, ten leases remain."""
    files = [TEN_V1_SEATS, TWO_V2_SEATS, "INCREMENT A acme 1.0 1-jan-2030 2"]
    master = MultiLicenseDispatcherHarness(files, ttl_s=9 * DAY_S, grace_s=DAY_S)
    assert master.checkout_until_denied() == 12
    master.advance(3 * DAY_S)
    assert len(master.renew(*(f"id{number}" for number in range(1, 13)))) == 10


class LicenseLine(NamedTuple):
    """The terms of an overlapping order (FEATURE) or an add-on (INCREMENT)."""

    version: int
    is_borrowable: bool
    seats: int
    is_order: bool


def can_be_seated(lines, checkouts):
    """Search by brute force for a way to assign every checkout to a license line.

    The overlapping orders together may hold no more checkouts than the largest has seats.
    """
    largest_order = max(line.seats for line in lines if line.is_order)
    candidate_lines = [
        [
            index
            for index, line in enumerate(lines)
            if line.version >= version and (line.is_borrowable or not is_borrow)
        ]
        for version, is_borrow in checkouts
    ]
    return any(
        all(count <= lines[index].seats for index, count in Counter(assignment).items())
        and sum(lines[index].is_order for index in assignment) <= largest_order
        for assignment in product(*candidate_lines)
    )


@pytest.mark.long
@pytest.mark.parametrize("with_borrowing", [False, True], ids=["leases", "loans"])
def test_random_checkouts_agree_with_brute_force_search(with_borrowing):
    """No grant may exceed the license. Without borrowing, every feasible checkout is granted."""
    rng = Random(1)
    for _ in range(80):
        # Generate two or three overlapping orders, and up to two add-ons.
        is_order_flags = [True] * rng.randint(2, 3) + [False] * rng.randint(0, 2)
        lines = [
            LicenseLine(
                version=rng.randint(1, 3),
                is_borrowable=with_borrowing and rng.random() < 0.6,
                seats=rng.randint(1, 2),
                is_order=is_order,
            )
            for is_order in is_order_flags
        ]
        master = MultiLicenseDispatcherHarness(
            [format_license_line(line, serial) for serial, line in enumerate(lines)]
        )

        # Check seats in and out at random.
        held = {}  # Lease ID -> (version, is_borrow).
        for step in range(25):
            if held and rng.random() < 0.3:
                master.checkin(lease_id := rng.choice(sorted(held)))
                del held[lease_id]
                continue

            version = rng.randint(1, 3)
            is_borrow = with_borrowing and rng.random() < 0.4
            checkout = (version, is_borrow)
            result = master.checkout(f"id{step}", version=str(version), for_s=DAY_S * is_borrow)
            is_possible = can_be_seated(lines, [*held.values(), checkout])
            assert (result == 201) == is_possible or (with_borrowing and is_possible), (lines, held)
            if result == 201:
                held[f"id{step}"] = checkout
            assert master.table.seats_in_use("A") == len(held)

            # Every holder must be on a line that suits it.
            for line, seats in all_spans(master.config.lines["A"]):
                grants = [
                    seat.grant for seat in master.table.held_seats("A") if seat.index in seats
                ]
                assert all(covers_version(line, grant.version) for grant in grants)
                assert line.max_borrow_s or not any(grant.borrowed_until for grant in grants)


def format_license_line(line, serial):
    version, is_borrowable, count, is_order = line
    kind = "FEATURE" if is_order else "INCREMENT"
    expiry = ("1-jun-2030", "permanent", "1-jun-2031")[serial] if is_order else "permanent"
    return f"{kind} A acme {version}.0 {expiry} {count} SN={serial}" + " BORROW" * is_borrowable
