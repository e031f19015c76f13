"""Which seat a checkout gets, and when other holders are relocated to make room for it."""

from dataclasses import replace
from hashlib import sha256

import pytest

from palserver.model.seats import GROUP_DIGITS, SeatTable, encode_holder
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

ONE_V3_SEAT = "INCREMENT A acme 3.0 permanent 1"
ONE_V4_5_SEAT = "INCREMENT A acme 4.5 permanent 1"


def suite_license(terms):
    """Return a license for suite S of A and B. ``terms`` are the seat count and any keywords."""
    package = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE'
    return f"{package}\nINCREMENT S acme 1.0 permanent {terms}"


def join_lines(*license_lines):
    return "\n".join(license_lines)


@pytest.mark.parametrize(
    "license_lines", [(ONE_V3_SEAT, ONE_V4_5_SEAT), (ONE_V4_5_SEAT, ONE_V3_SEAT)]
)
def test_checkout_takes_lowest_version_seat_that_fits(license_lines):
    """The license has one seat for version 3.0 and one for 4.5, in either order."""
    master = DispatcherHarness(join_lines(*license_lines))
    assert master.checkout("1", holder="ann", version="3") == 201
    assert master.checkout("2", holder="bob", version="4.5") == 201


@pytest.mark.parametrize(
    "v4_sort, v3_sort", [(" sort=99", ""), ("", " sort=101"), (" SORT=1", " sort=2")]
)
def test_sort_keyword_takes_precedence_over_version(v4_sort, v3_sort):
    """The 4.5 line has the lower sort= value, so a user of version 3 takes it and keeps it."""
    master = DispatcherHarness(join_lines(ONE_V3_SEAT + v3_sort, ONE_V4_5_SEAT + v4_sort))
    assert master.checkout("1", holder="ann", version="3") == 201
    assert master.checkout("2", holder="bob", version="4") == "seats-taken"
    assert master.checkout("3", holder="bob", version="3") == 201


def test_holder_is_relocated_to_free_seat_and_keeps_its_grant():
    """Bob runs version 3 on the 4.5 seat, and is moved to the freed 3.0 seat to make room."""
    master = DispatcherHarness(join_lines(ONE_V3_SEAT, ONE_V4_5_SEAT))
    master.checkout("1", holder="ann", version="3")
    master.checkout("2", holder="bob", version="3")
    original_grant = master.last_response
    master.checkin("1")
    assert master.checkout("3", holder="cy", version="4") == 201

    master.restart()
    assert master.checkout("2", holder="bob", version="3") == 200
    assert master.last_response == original_grant
    assert master.seats_in_use() == {"A": 2}
    assert master.checkout("4", holder="dan") == "seats-taken"


@pytest.mark.parametrize(
    "v3_line",
    [ONE_V3_SEAT.replace("permanent", "1-jan-2031"), ONE_V3_SEAT + " VENDOR_STRING=basic"],
)
def test_holder_is_not_relocated_to_line_with_other_terms(v3_line):
    """Bob stays on the 4.5 seat, as the free 3.0 line expires sooner or has a vendor string."""
    master = DispatcherHarness(join_lines(v3_line, ONE_V4_5_SEAT))
    master.checkout("1", holder="ann", version="3")
    master.checkout("2", holder="bob", version="3")
    master.checkin("1")
    assert master.checkout("3", holder="cy", version="4") == "seats-taken"


@pytest.mark.parametrize("dup_group", ["", " DUP_GROUP=U"])
def test_line_inserted_before_held_line_is_usable_immediately(dup_group):
    """The new line takes over the held seat's number, but must still count as free."""
    master = DispatcherHarness(ONE_V3_SEAT + dup_group)
    master.checkout("1", holder="ann", version="3")
    master.reread(join_lines(ONE_V4_5_SEAT + dup_group, ONE_V3_SEAT + dup_group))
    assert master.checkout("2", holder="bob", version="4") == 201
    assert master.checkout("3", holder="ann", version="3") == (201 if dup_group else "seats-taken")
    assert master.renew("1", "2") == ["1", "2"]
    assert master.seats_in_use() == {"A": 2}


def test_chain_of_relocations_frees_highest_version_seat():
    """There is one seat each for versions 2, 3 and 4.5, and a seat also covers older versions.

    Three leases fill them in that order. After the first is checked in, the other two must each
    move down one seat to make room for a checkout of version 4.
    """
    master = DispatcherHarness(
        join_lines("INCREMENT A acme 2 permanent 1", ONE_V3_SEAT, ONE_V4_5_SEAT)
    )
    assert master.checkout("0", version="2") == 201
    assert master.checkout("1", version="2") == 201
    assert master.checkout("2", version="3") == 201

    master.checkin("0")
    assert master.checkout("new", version="4") == 201

    master.restart()
    assert master.renew("1", "2", "new") == ["1", "2", "new"]
    assert master.seats_in_use() == {"A": 3}


def test_lease_leaves_borrowable_seat_free():
    master = DispatcherHarness(join_lines(ONE_V3_SEAT + " BORROW", ONE_V3_SEAT))
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="bob", for_s=60) == 201


def test_holders_swap_seats_so_that_one_can_borrow():
    """Ann wants to borrow her seat, but Bob holds the only one that allows borrowing."""
    master = DispatcherHarness(join_lines(ONE_V3_SEAT + " BORROW", ONE_V3_SEAT))
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="bob") == 201
    # Ann converts her lease "1" to a seat that is borrowed for 60 s.
    assert master.checkout("3", holder="ann", for_s=60, replaces="1") == 201

    master.restart()
    assert master.renew("1", "2") == ["2"]
    assert master.seats_in_use() == {"A": 2}


@pytest.mark.parametrize("replaces", ["", "held"])
def test_borrow_period_is_capped_by_expiry_of_assigned_line(replaces):
    """On January 1, Ann and Bob each ask to borrow a seat for 25 days.

    Ann gets the permanent seat, whether or not it ``replaces`` her lease. Bob gets one whose
    license expires after January 2, which shortens his period.
    """
    master = DispatcherHarness(
        join_lines("INCREMENT A acme 3 2-jan-2030 2 BORROW=720", ONE_V3_SEAT + " BORROW=720")
    )
    master.checkout("held", holder="ann")
    master.checkout("1", holder="ann", for_s=25 * DAY_S, replaces=replaces)
    assert master.last_response["borrowed_until"].startswith("2030-01-26")
    master.checkout("2", holder="bob", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-03")


def test_short_borrow_leaves_permanent_seat_for_long_borrow():
    master = DispatcherHarness(
        join_lines(ONE_V3_SEAT + " BORROW=720", "INCREMENT A acme 3 2-jan-2030 1 BORROW=720")
    )
    master.checkout("1", holder="ann", for_s=60)
    master.checkout("2", holder="bob", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-26")


def test_suite_reservation_reserves_seat_of_each_component():
    """One of three suites of A and B is reserved for Eve, so Ann gets only two seats of A."""
    master = DispatcherHarness(suite_license("3 SUITE_DUP_GROUP=U"), options="RESERVE 1 S USER eve")
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="ann") == 201
    assert master.checkout("3", holder="ann") == "reserved"
    assert master.checkout("4", holder="eve") == 201
    assert master.checkout("5", holder="eve", feature="B") == 201


@pytest.mark.parametrize(
    "license_lines",
    [
        (ONE_V3_SEAT, ONE_V4_5_SEAT),
        (ONE_V4_5_SEAT, ONE_V3_SEAT),
        (ONE_V3_SEAT, ONE_V4_5_SEAT + " sort=1"),
        (ONE_V3_SEAT + " OVERDRAFT=1", ONE_V4_5_SEAT),
    ],
)
def test_reservation_holds_back_highest_version_seat(license_lines):
    """Eve's reservation names no version, so she must be able to get the only 4.5 seat."""
    master = DispatcherHarness(
        join_lines(*license_lines), options="# for the lab\nRESERVE 1 A USER eve"
    )
    assert master.checkout("new", holder="ann", version="4") == "reserved"
    assert "line 2 of the options file" in master.last_response["detail"]
    assert master.checkout("1", holder="ann", version="3") == 201

    master.checkout("2", holder="ann", version="3")  # Takes the overdraft seat, if there is one.
    assert master.checkout("3", holder="ann", version="3") == "reserved"
    assert master.checkout("4", holder="eve", version="4") == 201


def test_reservation_for_old_version_leaves_newer_seat_available():
    master = DispatcherHarness(
        join_lines(ONE_V3_SEAT, ONE_V4_5_SEAT), options="RESERVE 1 A:VERSION=3.0 USER eve"
    )
    assert master.checkout("1", holder="ann", version="4") == 201
    assert master.checkout("2", holder="eve", version="3") == 201


def test_overbooked_seat_goes_to_first_user_with_reservation():
    master = DispatcherHarness(ONE_V3_SEAT, options="RESERVE 1 A USER bob\nRESERVE 1 A USER eve")
    assert master.checkout("1", holder="ann") == "reserved"
    assert master.checkout("2", holder="eve") == 201


def test_user_with_own_reservation_leaves_group_reservation_free():
    rules = "GROUP g ann bob\nRESERVE 1 A GROUP g\nRESERVE 1 A USER ann"
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", rules)
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="bob") == 201


def test_queued_checkout_blocks_only_seats_of_its_version():
    """Ann queues for the 4.5 seat. Bob may take the free 3.0 seat, but Cy not the freed 4.5 one."""
    master = DispatcherHarness(join_lines(ONE_V3_SEAT, ONE_V4_5_SEAT))
    assert master.checkout("1", holder="ann", version="4", queue=True) == 201
    assert master.checkout("2", holder="ann", version="4", queue=True) == 202
    assert master.checkout("3", holder="ann", version="4", queue=True) == 202
    assert master.checkout("4", holder="bob", version="3") == 201

    master.checkin("1")
    assert master.checkout("5", holder="cy", version="3") == "seats-taken"
    assert master.checkout("2", holder="ann", version="4", queue=True) == 201


def test_queued_checkout_does_not_block_reserved_seat():
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", options="RESERVE 1 A USER eve")
    assert master.checkout("1", holder="ann", count=2, queue=True) == 201
    assert master.checkout("2", holder="ann", count=2, queue=True) == 202
    assert master.checkout("3", holder="eve") == 201


def test_denial_counts_only_seats_for_requested_version():
    master = DispatcherHarness(join_lines("INCREMENT A acme 3.0 permanent 7", ONE_V4_5_SEAT))
    assert master.checkout("1", version="4.1") == 201
    assert master.checkout("2", version="4.1") == "seats-taken"
    assert master.last_response["detail"].startswith(
        "1 of 1 seats of 'A' for version 4.1 are in use"
    )
    assert master.last_response["in_use"] == 1
    assert master.last_response["total"] == 1


@pytest.mark.parametrize("dup_group", ["D", "UD"])
@pytest.mark.parametrize("display", ["", ":0", "localhost:10.0", "/dev/pts/1"])
def test_local_display_shares_seat_only_on_same_host(dup_group, display):
    """A display name such as ":0" is not unique across computers."""
    master = DispatcherHarness(f"FEATURE A acme 1 permanent 1 DUP_GROUP={dup_group}")
    assert master.checkout("0", holder=f"ann@x@{display}") == 201
    assert master.checkout("1", holder=f"ann@x@{display}") == 201
    assert master.checkout("2", holder=f"ann@y@{display}") == "seats-taken"


def test_remote_display_shares_seat_across_hosts():
    """Bob runs on host y, but uses Ann's display, ":0" of host x."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=D")
    assert master.checkout("1", holder="ann@x@:0") == 201
    assert master.checkout("2", holder="bob@y@x:0") == 201


def test_display_group_from_older_release_is_shared_only_on_its_host():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=D")
    master.checkout("1", holder="ann@x")

    # Store the seat under the group name of an older release, which did not include the host.
    # The name is a hash of (feature, version, suite, sharing key).
    group = sha256(b"('A', '1', '', [('display', '')])").hexdigest()[:GROUP_DIGITS]
    (seat,) = master.table.records()
    grant = replace(seat.grant, holder_json=encode_holder(seat.grant.holder, group, float("inf")))
    master.table = SeatTable({}, [replace(seat, grant=grant)], now=0.0)
    master.restart()
    assert master.checkout("2", holder="ann@x") == 201
    assert master.checkout("3", holder="bob@y") == "seats-taken"

    master.checkin("1")
    assert master.renew("2") == ["2"]
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("options", ["", "RESERVE 1 A USER eve"])
def test_new_checkout_cannot_skip_queue_while_older_seats_are_free(options):
    """A freed 4.5 seat goes to the queued checkout, although the pool has spare 3.0 seats.

    If ``options`` reserves a seat for someone else, the license has an extra 4.5 seat for that.
    """
    master = DispatcherHarness(
        join_lines(ONE_V3_SEAT, ONE_V3_SEAT, ONE_V4_5_SEAT, ONE_V4_5_SEAT if options else ""),
        options,
    )
    assert master.checkout("1", holder="ann", version="4", queue=True) == 201
    assert master.checkout("2", holder="ann", version="4", queue=True) == 202
    master.checkin("1")
    assert master.checkout("3", holder="cy", version="4") in {"seats-taken", "reserved"}
    assert master.checkout("2", holder="ann", version="4", queue=True) == 201


def test_group_cannot_exceed_its_reservation_into_another():
    rules = "GROUP g ann bob\nRESERVE 1 A GROUP g\nRESERVE 1 A USER eve"
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", rules)
    assert master.checkout("ann", holder="ann") == 201
    assert master.checkout("bob", holder="bob") == "reserved"
    assert master.checkout("eve", holder="eve") == 201


@pytest.mark.parametrize("options, expected", [("", "seats-taken"), ("MAX 1 S USER ann", 201)])
def test_queued_suite_checkout_blocks_others_unless_over_max(options, expected):
    """Ann holds a seat and queues for another. Cy may pass her only if MAX limits her to one."""
    master = DispatcherHarness(suite_license("2"), options)
    assert master.checkout("1", holder="ann") == 201
    assert master.checkout("2", holder="bob") == 201
    assert master.checkout("3", holder="ann", queue=True) == 202
    master.checkin("2")
    assert master.checkout("4", holder="cy") == expected


def test_holder_can_be_relocated_to_line_that_expires_later():
    """Lease "2" runs version 3 on the expiring 4.5 seat, and moves to the permanent one for Cy."""
    master = DispatcherHarness(
        join_lines(ONE_V3_SEAT, ONE_V4_5_SEAT.replace("permanent", "1-jan-2031"))
    )
    assert master.checkout("1", holder="ann", version="3") == 201
    assert master.checkout("2", holder="ann", version="3") == 201
    master.checkin("1")
    assert master.checkout("3", holder="cy", version="4") == 201


def test_borrow_takes_line_with_longest_period_if_none_suffices():
    """On 1 January, the lines allow borrowing for zero, two and four days."""
    master = DispatcherHarness(
        join_lines(
            "INCREMENT A acme 3 31-dec-2029 1 BORROW",
            "INCREMENT A acme 3 2-jan-2030 1 BORROW=720",
            ONE_V3_SEAT + " BORROW=96",
        )
    )
    master.checkout("1", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-05")
