"""Converting a lease to a borrowed seat and back, and extending a borrow period (B7)."""

import pytest

from tests.support.simulated.dispatcher import DAY_S, START_S, DispatcherHarness
from tests.support.simulated.pools import make_pool, pool_lines, suite_lines

ONE_SEAT = "FEATURE A acme 1.0 permanent 1 BORROW=720 SIGN=AB\n"
TWO_SEATS = "FEATURE A acme 1.0 permanent 2 BORROW=720 SIGN=AB\n"
ONE_SEAT_SHARED_BY_USER = ONE_SEAT.replace("SIGN", "DUP_GROUP=U SIGN")
TWO_SEATS_SHARED_BY_USER = TWO_SEATS.replace("SIGN", "DUP_GROUP=U SIGN")


def convert_to_borrow(master, borrow_id, *, replaces, for_s=DAY_S, **fields):
    """Request to borrow the seats of the checkout ``replaces``.

    Return the status or problem name, and the ID that the server replaced (None if it did not).
    """
    result = master.checkout(borrow_id, for_s=for_s, replaces=replaces, **fields)
    return result, master.last_response.get("replaced")


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600"])
def test_lease_converts_to_borrow_ahead_of_queued_checkout(options):
    """Ann borrows the only seat, which she already holds, while Bob is queued for it.

    The seat must not become free for Bob until her one-day borrow period has ended.
    """
    master = DispatcherHarness(ONE_SEAT, options)
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("waits", holder="bob", queue=True) == 202
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    assert [(event.kind, event.reason) for event in master.usage_events[-2:]] == [
        ("IN", "NOW BORROWED"),
        ("OUT", ""),
    ]

    master.restart()
    # A retry gets the same result, and the old lease is gone.
    assert convert_to_borrow(master, "loan", replaces="held") == (200, "held")
    assert master.renew("held") == []

    # A late check-in of the old lease does not free the borrowed seat.
    master.checkin("held")
    master.advance(DAY_S / 2)
    assert master.seats_in_use() == {"A": 1}

    master.advance(DAY_S)
    assert master.checkout("held again", holder="bob") == 201


@pytest.mark.parametrize(
    "lines, options, problem",
    [
        (ONE_SEAT.replace(" BORROW=720", ""), "", "not-borrowable"),
        (ONE_SEAT, "EXCLUDE_BORROW A USER ann", "excluded"),
        (ONE_SEAT, "INCLUDE_BORROW A USER bob", "not-included"),
        (ONE_SEAT, "MAX_BORROW_HOURS A 0", "not-borrowable"),
        (ONE_SEAT, "BORROW_LOWWATER A 1", "borrow-lowwater"),
        (ONE_SEAT, "MAX 0 A USER ann", "over-max"),
    ],
)
def test_denied_borrow_leaves_lease_intact(lines, options, problem):
    master = DispatcherHarness(ONE_SEAT)
    master.checkout("held", holder="ann")
    master.reread(lines, options)
    assert convert_to_borrow(master, "loan", replaces="held") == (problem, None)
    assert master.renew("held") == ["held"]


def test_conversion_swaps_seat_for_borrowable_one_if_free():
    """Only one of two seats allows borrowing. Ann holds the other, and moves when she borrows."""
    lines = "INCREMENT A acme 1.0 permanent 1 SIGN=AB\n" + ONE_SEAT.replace("FEATURE", "INCREMENT")
    master = DispatcherHarness(lines, options="MAX 1 A USER ann")
    master.checkout("held", holder="ann")
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    # Bob gets the seat that she left, and cannot borrow it.
    assert master.checkout("other", holder="bob") == 201
    assert convert_to_borrow(master, "second", replaces="other", holder="bob") == (
        "seats-taken",
        None,
    )


@pytest.mark.parametrize("lease_id, host", [("owner", "pc"), ("guest", "laptop")])
def test_borrow_takes_separate_seat_if_another_host_shares_lease(lease_id, host):
    """Ann shares a seat between two hosts. Borrowing takes the free seat, and replaces no lease."""
    master = DispatcherHarness(TWO_SEATS_SHARED_BY_USER)
    assert master.checkout("owner", holder="ann") == 201
    assert master.checkout("guest", holder="ann@laptop") == 201
    assert convert_to_borrow(master, "loan", replaces=lease_id, holder=f"ann@{host}") == (201, None)
    assert master.renew("owner", "guest") == ["owner", "guest"]
    assert master.seats_in_use() == {"A": 2}


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("borrow_end", ["return", "expiry", "lease"])
@pytest.mark.parametrize("converted_id", ["a", "b", "c"])
def test_group_members_keep_seat_during_and_after_borrow(converted_id, borrow_end, restart):
    """Three of Ann's leases share the only seat. One borrows it, and the other two continue."""
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER, options="MAX 1 A USER ann", ttl_s=2 * DAY_S)
    assert master.checkout("a", holder="ann") == 201
    assert master.checkout("b", holder="ann") == 201
    assert master.checkout("c", holder="ann") == 201

    # One lease is converted to a borrowed seat, with the ID "first".
    member_ids = [lease_id for lease_id in "abc" if lease_id != converted_id]
    assert convert_to_borrow(master, "first", replaces=converted_id, for_s=60) == (
        201,
        converted_id,
    )

    if restart:
        master.restart()
    # Extend the borrow period, under the new ID "loan".
    assert convert_to_borrow(master, "loan", replaces="first", for_s=120) == (201, "first")
    assert master.renew(*"abc") == member_ids
    # A new checkout cannot share a borrowed seat, and a second seat would exceed Ann's limit.
    assert master.checkout("desk", holder="ann@desk") == "over-max"

    # End the borrow by check-in, expiry or conversion back to a lease.
    if borrow_end == "return":
        master.checkin("loan")
    elif borrow_end == "expiry":
        master.advance(DAY_S)
        master.renew(*member_ids)
        master.advance(1.5 * DAY_S)
    else:
        assert master.checkout("lease", holder="ann", replaces="loan") == 201
        assert master.last_response["replaced"] == "loan"
        assert master.checkout("desk", holder="ann@desk") == 201
        master.checkin("lease", "desk")
    assert master.table.first_seat("loan") is None

    # The seat stays taken until the last member checks in.
    for member_id in member_ids:
        assert master.renew(member_id) == [member_id]
        assert master.checkout("bob", holder="bob") == "seats-taken"
        master.checkin(member_id)
    assert master.seats_in_use() == {"A": 0}

    # The logged checkouts and check-ins must balance.
    logged_seats = [(event.kind, event.details.get("seats", 1)) for event in master.usage_events]
    assert sum(count * {"OUT": 1, "IN": -1}.get(kind, 0) for kind, count in logged_seats) == 0


def test_lease_sharing_seats_of_larger_checkout_cannot_borrow_them():
    master = DispatcherHarness(TWO_SEATS_SHARED_BY_USER)
    assert master.checkout("large", count=2) == 201
    assert master.checkout("held") == 201
    assert convert_to_borrow(master, "loan", replaces="held") == ("seats-taken", None)


@pytest.mark.parametrize("other_holder", ["bob@pc", "ann@desk"])
def test_seat_shared_with_other_user_or_host_cannot_be_borrowed(other_holder):
    master = DispatcherHarness(ONE_SEAT.replace("SIGN", "DUP_GROUP=SITE SIGN"))
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("mine", holder="ann") == 201
    assert master.checkout("other", holder=other_holder) == 201
    assert convert_to_borrow(master, "loan", replaces="held") == ("seats-taken", None)


@pytest.mark.parametrize("dup_group", ["UHD", "D"])
def test_seat_shared_by_display_can_be_borrowed_only_when_unshared(dup_group):
    """Two leases share the only seat because they run on the same display.

    A borrowed seat works on any display, so borrowing it now would let two displays use one seat.
    """
    master = DispatcherHarness(ONE_SEAT.replace("SIGN", f"DUP_GROUP={dup_group} SIGN"))
    assert master.checkout("held", holder="ann@pc@:0") == 201
    assert master.checkout("guest", holder="ann@pc@:0") == 201
    assert convert_to_borrow(master, "loan", replaces="held", holder="ann@pc@:0") == (
        "seats-taken",
        None,
    )
    master.checkin("guest")
    assert convert_to_borrow(master, "loan", replaces="held", holder="ann@pc@:0") == (201, "held")


def test_lease_sharing_borrowed_seat_cannot_borrow_it_again():
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    assert master.checkout("held") == 201
    assert master.checkout("guest") == 201
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    assert convert_to_borrow(master, "second", replaces="guest", for_s=60) == ("seats-taken", None)


def test_new_checkout_cannot_join_group_on_borrowed_seat():
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("guest", holder="ann") == 201
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    assert master.checkout("desk", holder="ann@desk") == "seats-taken"


@pytest.mark.parametrize("terms, version", [("", "0"), ("BORROW=720", "2.0")])
def test_shared_seat_is_not_borrowed_if_its_line_is_unsuitable(terms, version):
    """Ann's line has no BORROW keyword or too low a version, and Bob holds the other seat."""
    lines = f"INCREMENT A acme 1.0 permanent 1 {terms} DUP_GROUP=U SIGN=AB\n"
    master = DispatcherHarness(lines + "INCREMENT A acme 2.0 permanent 1 BORROW=720 SIGN=CD\n")
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("guest", holder="ann") == 201
    assert master.checkout("bob", holder="bob") == 201
    assert convert_to_borrow(master, "loan", replaces="held", version=version) == (
        "seats-taken",
        None,
    )


@pytest.mark.parametrize(
    "is_full, expected_replaced, expected_days", [(False, None, 9), (True, "held", 1)]
)
@pytest.mark.parametrize("one_day_terms", ["permanent 1 BORROW=24", "1-jan-2030 1 BORROW=720"])
def test_shared_seat_is_borrowed_unless_free_seat_lasts_longer(
    one_day_terms, is_full, expected_replaced, expected_days
):
    """Ann wants to borrow for nine days, but the seat that her two leases share allows only one.

    She gets the second seat for all nine days, and keeps her leases. If Bob has taken it
    (``is_full``), her lease "held" is converted instead, for one day.
    """
    lines = [f"INCREMENT A acme 1.0 {one_day_terms}", "INCREMENT A acme 1.0 permanent 1 BORROW=720"]
    master = DispatcherHarness("".join(f"{line} DUP_GROUP=U SIGN=AB\n" for line in lines))
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("guest", holder="ann") == 201

    if is_full:
        master.checkout("bob", holder="bob")
    assert convert_to_borrow(master, "loan", replaces="held", for_s=9 * DAY_S) == (
        201,
        expected_replaced,
    )
    assert master.table.first_seat("loan").grant.borrowed_until == START_S + expected_days * DAY_S


def test_shared_borrowed_seat_is_not_relocated_to_expiring_line():
    """Cy needs the 2.0 seat, which Ann has borrowed and still shares with her lease "guest".

    The 1.0 line expires after her borrow period but could cut that lease short, so she is moved
    only once "guest" is checked in.
    """
    expiring_line = "INCREMENT A acme 1.0 5-jan-2030 1 BORROW DUP_GROUP=U SIGN=AB\n"
    permanent_line = "INCREMENT A acme 2.0 permanent 1 BORROW DUP_GROUP=U SIGN=CD\n"
    master = DispatcherHarness(expiring_line + permanent_line)
    # Bob occupies the 1.0 seat for now, so that Ann gets the 2.0 seat.
    assert master.checkout("bob", holder="bob") == 201
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("guest", holder="ann") == 201
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")

    master.checkin("bob")
    assert master.checkout("upgrade", holder="cy", version="2.0") == "seats-taken"

    master.checkin("guest")
    assert master.checkout("upgrade", holder="cy", version="2.0") == 201


def test_seat_shared_with_over_100_leases_cannot_be_borrowed():
    """Borrowing rewrites the record of each other lease, and all must fit in one write."""
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    for lease_id in ("held", *map(str, range(101))):
        assert master.checkout(lease_id) == 201
    assert convert_to_borrow(master, "loan", replaces="held") == ("seats-taken", None)
    master.checkin("0")
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")


def test_borrowed_component_keeps_sharing_suite_seat():
    """Ann runs components A and B on one seat of suite S, and borrows A."""
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = DispatcherHarness(package + TWO_SEATS_SHARED_BY_USER.replace(" A ", " S "))
    assert master.checkout("b", holder="ann", feature="B") == 201
    assert master.checkout("held", holder="ann") == 201
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    assert master.seats_in_use() == {"A": 1, "B": 1, "S": 1}

    # Borrowing B too would need another suite seat, but Bob takes the last one.
    master.checkout("bob", holder="bob")
    assert convert_to_borrow(master, "second", replaces="b", feature="B") == ("seats-taken", None)

    master.checkin("loan", "bob")
    assert master.renew("b") == ["b"]
    assert master.seats_in_use() == {"A": 0, "B": 1, "S": 1}


def test_new_checkout_cannot_share_converted_seat():
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    master.checkout("held")
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")
    assert master.checkout("guest") == "seats-taken"


@pytest.mark.parametrize("changed_fields", [{"holder": "bob"}, {"count": 2}])
def test_borrow_with_other_holder_or_count_does_not_replace_lease(changed_fields):
    """The request is granted (201) with separate seats, and names no replaced lease (None)."""
    master = DispatcherHarness(ONE_SEAT.replace("permanent 1", "permanent 3"))
    master.checkout("held", holder="ann")
    assert convert_to_borrow(master, "loan", replaces="held", **changed_fields) == (201, None)
    assert master.renew("held") == ["held"]


def test_suite_seat_is_borrowed_and_released_with_its_component():
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE SIGN=AB\n'
    master = DispatcherHarness(package + ONE_SEAT.replace(" A ", " S "))
    master.checkout("held")
    assert convert_to_borrow(master, "loan", replaces="held") == (201, "held")

    master.advance(DAY_S / 2)
    assert master.seats_in_use() == {"A": 1, "B": 0, "S": 1}

    master.checkin("loan")
    assert master.seats_in_use() == {"A": 0, "B": 0, "S": 0}


def test_borrow_period_can_be_extended_but_not_shortened():
    master = DispatcherHarness(TWO_SEATS, options="BORROW_LOWWATER A 1")
    master.checkout("held", for_s=DAY_S)
    assert convert_to_borrow(master, "loan", replaces="held", for_s=2 * DAY_S) == (201, "held")

    original_expiry = master.last_response["borrowed_until"]
    assert convert_to_borrow(master, "short", replaces="loan", for_s=60) == (201, "loan")
    assert master.last_response["borrowed_until"] == original_expiry
    assert master.seats_in_use() == {"A": 1}


def test_borrow_can_be_extended_from_other_display_but_not_other_host():
    master = DispatcherHarness(ONE_SEAT)
    master.checkout("held", holder="ann@pc@:0", for_s=DAY_S)
    assert convert_to_borrow(master, "loan", replaces="held", holder="ann@other") == (
        "seats-taken",
        None,
    )
    assert convert_to_borrow(master, "loan", replaces="held", holder="ann@pc@:1") == (201, "held")


def test_extension_under_stricter_options_keeps_original_expiry():
    master = DispatcherHarness(ONE_SEAT)
    master.checkout("held", for_s=5 * DAY_S)
    original_expiry = master.last_response["borrowed_until"]
    master.reread(ONE_SEAT, "MAX_BORROW_HOURS A 1")
    assert convert_to_borrow(master, "loan", replaces="held", for_s=9 * DAY_S) == (201, "held")
    assert master.last_response["borrowed_until"] == original_expiry


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 600", "BORROW_LOWWATER A 1"])
def test_borrow_converts_to_lease_ahead_of_queued_checkout(options):
    """Ann has borrowed the only seat, and Bob is queued for it.

    Her checkout with ``replaces`` returns the seat and leases it in one step, so Bob cannot take
    it.
    """
    master = DispatcherHarness(ONE_SEAT)
    master.checkout("loan", holder="ann", for_s=DAY_S)
    master.reread(ONE_SEAT, options)
    assert master.checkout("waits", holder="bob", queue=True) == 202

    # The second request is a retry.
    for status in (201, 200):
        assert master.checkout("lease", holder="ann", replaces="loan") == status
        assert master.last_response["replaced"] == "loan"
        assert "borrowed_until" not in master.last_response
        master.restart()
    assert master.renew("lease") == ["lease"]
    assert master.seats_in_use() == {"A": 1}

    # A delayed duplicate of the borrow request is rejected.
    assert master.checkout("loan", holder="ann", for_s=DAY_S) == "id-returned"

    # Unlike the borrowed seat, the lease expires within minutes unless it is renewed.
    master.advance(700)
    assert master.seats_in_use() == {"A": 0}


@pytest.mark.parametrize("lines", [ONE_SEAT, TWO_SEATS_SHARED_BY_USER])
@pytest.mark.parametrize("borrow_arrived", [True, False])
def test_lease_cancels_borrow_whether_or_not_request_arrived(lines, borrow_arrived):
    """A client tries to borrow its leased seat, gets no response, and cancels the attempt.

    It does so by checking out its lease "held" again, as a replacement for the borrow ID "loan".
    """
    master = DispatcherHarness(lines)
    master.checkout("held")
    # This second lease shares the seat if the license allows it, and is denied otherwise.
    master.checkout("guest")
    if borrow_arrived:
        assert convert_to_borrow(master, "loan", replaces="held")[0] == 201
    assert master.checkout("held", replaces="loan") in {200, 201}
    assert master.last_response["replaced"] == "loan"

    # A late copy of the borrow request is rejected.
    assert convert_to_borrow(master, "loan", replaces="held") == ("id-returned", None)
    assert master.renew("held") == ["held"]
    assert master.seats_in_use() == {"A": 1}


def test_conversion_to_smaller_lease_frees_rest_and_allows_sharing():
    """Two borrowed seats become a one-seat lease, which the user's next checkout shares."""
    master = DispatcherHarness(TWO_SEATS_SHARED_BY_USER)
    master.checkout("loan", for_s=DAY_S, count=2)
    assert master.checkout("lease", replaces="loan") == 201
    assert master.checkout("guest") == 201
    assert master.seats_in_use() == {"A": 1}


def test_lease_cannot_replace_lease_or_other_users_borrow():
    master = DispatcherHarness(TWO_SEATS)
    master.checkout("held", holder="ann")
    master.checkout("loan", holder="bob", for_s=DAY_S)
    assert master.checkout("new", holder="ann", replaces="held") == "seats-taken"
    assert master.checkout("new", holder="ann", replaces="loan") == "seats-taken"


def test_converted_checkout_keeps_longer_original_ttl():
    """A seat is borrowed under a TTL of 600 s, and converted to a lease after that drops to 60 s.

    If the response is lost, the client continues to rely on the original TTL.
    """
    master = DispatcherHarness(ONE_SEAT, ttl_s=600.0)
    master.checkout("loan", for_s=DAY_S)
    master._ttl_s = 60.0
    master.reread(ONE_SEAT)
    assert master.checkout("lease", replaces="loan") == 201
    assert master.last_response["ttl_s"] == 600.0


def test_lease_joins_existing_group_instead_of_taking_over_borrowed_seat():
    master = DispatcherHarness(TWO_SEATS_SHARED_BY_USER)
    master.checkout("loan", for_s=DAY_S)
    master.checkout("held")
    assert master.checkout("lease", replaces="loan") == 201
    master.checkin("loan")
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("replaces", ["unknown", "other feature"])
def test_borrow_without_matching_lease_takes_free_seat(replaces):
    master = DispatcherHarness(ONE_SEAT + ONE_SEAT.replace(" A ", " B "))
    master.checkout("other feature", feature="B")
    assert master.checkout("loan", for_s=DAY_S, replaces=replaces) == 201
    assert master.seats_in_use() == {"A": 1, "B": 1}


@pytest.mark.parametrize("count, for_s", [(1, DAY_S), (3, DAY_S), (3, 0)])
def test_borrow_is_not_replaced_by_larger_lease_or_borrow_of_other_size(count, for_s):
    master = make_pool("1 permanent 5 BORROW")
    master.checkout("loan", count=2, for_s=DAY_S)
    assert master.checkout("new", count=count, for_s=for_s, replaces="loan") == 201
    assert master.seats_in_use() == {"A": 2 + count}


def test_standalone_lease_is_kept_if_only_suite_allows_borrowing():
    master = DispatcherHarness(pool_lines("1 permanent 1") + suite_lines("1 permanent 1 BORROW"))
    master.checkout("held")
    assert convert_to_borrow(master, "loan", replaces="held") == (201, None)
    assert master.seats_in_use() == {"A": 2, "B": 0, "S": 1}


def test_conversion_of_component_obeys_borrow_rule_of_suite():
    master = DispatcherHarness(suite_lines("1 permanent 1 BORROW"), "EXCLUDE_BORROW S USER ann")
    master.checkout("held")
    assert convert_to_borrow(master, "loan", replaces="held") == ("excluded", None)


def test_conversion_is_denied_if_holder_of_borrowable_seat_cannot_move():
    master = make_pool("1 permanent 1", "1 permanent 1 BORROW VENDOR_STRING=pro")
    master.checkout("held")
    master.checkout("other", holder="bob")
    assert convert_to_borrow(master, "loan", replaces="held") == ("seats-taken", None)


def test_shared_seat_is_swapped_only_for_line_that_covers_its_members():
    master = make_pool(
        "2 permanent 1 DUP_GROUP=U",
        "1 permanent 1 DUP_GROUP=U BORROW",
        "2 1-jun-2030 1 DUP_GROUP=U BORROW",
    )
    master.checkout("new version", version="2")
    master.checkout("held", version="1")
    assert convert_to_borrow(master, "loan", replaces="held", version="1") == (201, "held")
    assert master.last_response["license_expires"] == "2030-06-01"


def test_short_extension_stays_on_line_that_covers_original_period():
    master = make_pool("1 1-jan-2030 1 BORROW", "1 permanent 1 BORROW")
    master.checkout("held", for_s=5 * DAY_S)
    assert convert_to_borrow(master, "loan", replaces="held", for_s=60) == (201, "held")
    assert master.last_response["license_expires"] == "permanent"


def test_lease_converted_from_borrow_can_opt_out_of_sharing():
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    master.checkout("loan", for_s=DAY_S)
    assert master.checkout("lease", replaces="loan", may_share=False) == 201
    assert master.checkout("guest") == "seats-taken"


def test_conversion_to_lease_leaves_users_existing_group_intact():
    master = make_pool("1 permanent 3 BORROW DUP_GROUP=U")
    master.checkout("loan", count=2, for_s=DAY_S)
    master.checkout("held")
    assert master.checkout("lease", count=2, replaces="loan") == 201
    master.checkin("lease")
    assert master.checkout("guest") == 201
    assert master.seats_in_use() == {"A": 1}


def test_shared_seat_has_its_usual_group_name_only_while_not_borrowed():
    """New checkouts look up a group by that name, and must not join a borrowed seat."""
    master = DispatcherHarness(ONE_SEAT_SHARED_BY_USER)
    master.checkout("held")
    master.checkout("guest")
    usual_name = master.table.first_seat("guest").grant.group
    for old_id, new_id, for_s in [("held", "a", 60), ("a", "b", 90), ("b", "lease", 0)]:
        assert master.checkout(new_id, replaces=old_id, for_s=for_s) == 201
        assert (master.table.first_seat("guest").grant.group == usual_name) == (for_s == 0)


@pytest.mark.parametrize("for_s", [1, 9 * DAY_S])
@pytest.mark.parametrize("lines", [pool_lines, suite_lines])
def test_extension_under_license_that_ends_before_seat_is_denied(lines, for_s):
    master = DispatcherHarness(lines("1 permanent 1 BORROW"))
    master.checkout("held", for_s=5 * DAY_S)
    master.reread(lines("1 2-jan-2030 1 BORROW"))
    assert master.checkout("loan", replaces="held", for_s=for_s) == "not-borrowable"
    assert "expires on 2030-01-02" in master.last_response["detail"]
    assert master.table.first_seat("held").grant.borrowed_until == START_S + 5 * DAY_S


@pytest.mark.parametrize("last_day, end", [(5, "2030-01-06"), (6, "2030-01-07")])
def test_shorter_license_that_covers_seat_caps_its_extension(last_day, end):
    master = make_pool("1 permanent 1 BORROW")
    master.checkout("held", for_s=5 * DAY_S)
    master.reread(pool_lines(f"1 {last_day}-jan-2030 1 BORROW"))
    assert convert_to_borrow(master, "loan", replaces="held", for_s=9 * DAY_S) == (201, "held")
    assert master.last_response["borrowed_until"].startswith(end)
