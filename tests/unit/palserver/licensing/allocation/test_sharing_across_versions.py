"""Shared and borrowed seats in pools with several versions, also after a reread renumbers them.

FEATURE lines in separate files are overlapping orders, whereas an INCREMENT line adds seats.
"""

import pytest

from palserver.licensing.tracking.sharing import MAX_REGROUPED_MEMBERS, group_name
from tests.support.simulated.dispatcher import DAY_S
from tests.support.simulated.orders import MultiLicenseDispatcherHarness, package_lines

SEATS_TAKEN = "seats-taken"
for_each_line_kind = pytest.mark.parametrize("kind", ["FEATURE", "INCREMENT"])


def license_line(version, seats, terms="DUP_GROUP=UH", kind="FEATURE", expiry="permanent"):
    """Return a license line for feature A. By default, each user and host shares one seat."""
    return f"{kind} A acme {version} {expiry} {seats} {terms}"


def checkout_for_users(master, users, version, **fields):
    """Check out ``version`` for each user as "<user> <version>", and count the grants."""
    results = [
        master.checkout(f"{user} {version}", holder=user, version=version, **fields)
        for user in users
    ]
    return results.count(201)


@for_each_line_kind
@pytest.mark.parametrize("first_version, second_version", [("1.0", "2.0"), ("2.0", "1.0")])
@pytest.mark.parametrize("v1_terms", ["", "sort=1"])
def test_two_versions_share_one_seat_in_either_order(v1_terms, first_version, second_version, kind):
    """One user starts 1.0 and 2.0. Both run on the 2.0 seat until the last is checked in."""
    v1_line = license_line("1.0", seats=1, terms=f"DUP_GROUP=UH {v1_terms}")
    master = MultiLicenseDispatcherHarness(
        [v1_line, license_line("2.0", seats=1, kind=kind, expiry="31-dec-2030")]
    )
    assert [
        master.checkout(version, holder="ann", version=version)
        for version in (first_version, second_version)
    ] == [201, 201]
    assert master.last_response["license_expires"] == "2030-12-31"
    assert master.seats_in_use() == {"A": 1}

    master.restart()
    assert master.checkout("bob", holder="bob", version="2.0") == SEATS_TAKEN

    master.checkin(first_version)
    assert master.renew(second_version) == [second_version]
    assert master.seats_in_use() == {"A": 1}

    master.checkin(second_version)
    assert master.seats_in_use() == {"A": 0}

    # The log charges a seat only to the first checkout.
    grants = [event for event in master.usage_events if event.kind == "OUT"]
    assert [event.details.get("seats", 1) for event in grants] == [1, 0]


@for_each_line_kind
def test_newer_seat_is_available_once_group_stops_using_that_version(kind):
    """Ann's three checkouts share the 2.0 seat. Without her 2.0 checkout, a 1.0 seat suffices."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=2), license_line("2.0", seats=1, kind=kind)]
    )
    assert master.checkout("1.0", holder="ann", version="1.0") == 201
    assert master.checkout("1.0 b", holder="ann", version="1.0") == 201
    assert master.checkout("2.0", holder="ann", version="2.0") == 201

    master.checkin("2.0")
    assert master.checkout("bob", holder="bob", version="2.0") == 201
    assert master.checkout("again", holder="ann", version="2.0") == SEATS_TAKEN
    assert master.checkout("c", holder="ann", version="1.0") == 201
    assert master.seats_in_use() == {"A": 2}


def test_group_is_renamed_when_it_moves_to_another_line():
    """The name is stored, and each server of a triad must derive the same one."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=1), license_line("2.0", seats=1, kind="INCREMENT")]
    )
    v1_line, v2_line = master.config.lines["A"]
    v1_group = group_name("A", v1_line, {"user": "ann", "host": "pc"})
    v2_group = group_name("A", v2_line, {"user": "ann", "host": "pc"})

    # Ann's checkouts form a group that shares one seat. Starting 2.0 moves it to the 2.0 line.
    assert master.checkout("1.0", holder="ann", version="1.0") == 201
    assert master.checkout("1.0 b", holder="ann", version="1.0") == 201
    assert master.checkout("2.0", holder="ann", version="2.0") == 201
    assert {seat.grant.group for seat in master.table.held_checkouts()} == {v2_group}

    # She closes 2.0, and Bob's checkout moves the group back to the 1.0 line.
    master.checkin("2.0")
    assert master.checkout("bob", holder="bob", version="2.0") == 201
    assert {master.table.first_seat(lease_id).grant.group for lease_id in ("1.0", "1.0 b")} == {
        v1_group
    }


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 60", "RESERVE 1 A USER ann"])
def test_holder_starting_newer_version_bypasses_queue(options):
    """The two lines allow one user in total. Ann only exchanges her seat, so Bob loses nothing."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=1), license_line("2.0", seats=1, expiry="31-dec-2030")], options
    )
    assert master.checkout("1", holder="ann", version="1.0") == 201
    assert master.checkout("waits", holder="bob", queue=True) == 202
    assert master.checkout("2", holder="ann", version="2.0") == 201
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("options", ["", "RESERVE 1 A USER bob"])
def test_group_cannot_upgrade_to_seat_reserved_or_queued_for_other(options):
    """The only 2.0 seat is free, but Bob has reserved it or is waiting for it."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=1), license_line("2.0", seats=1, kind="INCREMENT")], options
    )
    assert master.checkout("1", holder="ann", version="1.0") == 201
    if not options:
        assert master.checkout("cy", holder="cy", version="2.0", queue=True) == 201
        assert master.checkout("bob", holder="bob", version="2.0", queue=True) == 202
        master.checkin("cy")
    assert master.checkout("2", holder="ann", version="2.0") != 201
    assert master.checkout("bob", holder="bob", version="2.0", queue=True) == 201


def test_versions_with_different_vendor_strings_do_not_share_seat():
    v2_line = license_line("2.0", seats=1, terms="DUP_GROUP=UH VENDOR_STRING=pro", kind="INCREMENT")
    master = MultiLicenseDispatcherHarness([license_line("1.0", seats=1), v2_line])
    assert master.checkout("1.0", version="1.0") == 201
    assert master.checkout("2.0", version="2.0") == 201
    assert master.last_response["vendor_string"] == "pro"
    assert master.seats_in_use() == {"A": 2}


def test_group_moved_to_newer_line_expires_with_that_line():
    """Ann's checkouts move to the 2.0 seat, which lasts two days. Bob takes the permanent seat."""
    v2_line = license_line("2.0", seats=1, kind="INCREMENT", expiry="2-jan-2030")
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=1), v2_line], ttl_s=9 * DAY_S, grace_s=1
    )
    assert master.checkout("1.0", holder="ann", version="1.0") == 201
    assert master.checkout("1.0 b", holder="ann", version="1.0") == 201
    assert master.checkout("2.0", holder="ann", version="2.0") == 201
    assert master.checkout("bob", holder="bob", version="1.0") == 201

    master.advance(3 * DAY_S)
    # A checkout that joins the group after the expiry is revoked with it.
    assert master.checkout("late", holder="ann", version="1.0") == 201

    for lease_id in ("1.0", "1.0 b", "2.0", "late"):
        assert master.renew(lease_id, "bob") == ["bob"]
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("direction", [1, -1])
def test_group_upgrades_only_seats_that_run_newer_version(direction):
    """One user runs 1.0 on two seats and 2.0 on one, which takes one seat of each version."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=2), license_line("2.0", seats=1, kind="INCREMENT")]
    )
    for version, count in [("1.0", 2), ("2.0", 1)][::direction]:
        assert master.checkout(version, version=version, count=count) == 201
    assert master.checkout_until_denied(version="2.0") == 0
    assert master.checkout_until_denied(version="1.0") == 1


def test_large_group_upgrades_without_rewriting_each_member():
    """All users share one seat, which moves to the 2.0 line when the first of them starts 2.0.

    The size of that write to the seat table must not grow with the number of users.
    """
    terms = "DUP_GROUP=SITE"
    master = MultiLicenseDispatcherHarness(
        [
            license_line("1.0", seats=1, terms=terms),
            license_line("2.0", seats=1, terms=terms, expiry="31-dec-2030"),
        ]
    )
    users = [f"u{number}" for number in range(MAX_REGROUPED_MEMBERS + 2)]
    assert checkout_for_users(master, users=users, version="1.0") == len(users)

    upgrade_write = master.next_version
    assert checkout_for_users(master, users=users, version="2.0") == len(users)

    # One record each for the new member, the new seat and the freed seat.
    assert sum(record.version == upgrade_write for record in master.table.records()) == 3
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "renewed_line",
    [
        license_line("2.0", seats=1),
        license_line("1.00", seats=1),
        license_line("2.0", seats=1, terms="DUP_GROUP=U"),
    ],
)
def test_seat_is_still_shared_after_its_line_is_renewed(renewed_line, restart):
    """The license has one seat, which checkouts by the same user and host share.

    A checkout made after the license is replaced must share it with one that was made before.
    """
    master = MultiLicenseDispatcherHarness([license_line("1.0", seats=1)])
    assert master.checkout("1", version="1.0") == 201

    master.reread([renewed_line])
    if restart:
        master.restart()
    renewed_version = renewed_line.split()[3]
    assert master.checkout("2", version=renewed_version) == 201
    assert master.checkout_until_denied() == 0


def test_seat_shared_by_user_cannot_be_joined_by_host():
    """Cy takes the seat that is shared by host, so Bob gets none, although he is on Ann's host."""
    by_user = license_line("1.0", seats=1, terms="DUP_GROUP=U")
    by_host = license_line("1.0", seats=1, terms="DUP_GROUP=H", kind="INCREMENT")
    master = MultiLicenseDispatcherHarness([by_user])
    assert master.checkout("ann@pc", holder="ann@pc") == 201
    assert master.checkout("ann@lab", holder="ann@lab") == 201

    master.reread([by_user, by_host])
    assert master.checkout("cy", holder="cy@desk") == 201
    assert master.checkout("bob", holder="bob@pc") == SEATS_TAKEN


def test_shared_seat_can_be_joined_again_after_borrow_ends():
    """One user's checkouts share the only seat, but no new one can join while it is borrowed."""
    master = MultiLicenseDispatcherHarness(
        [license_line("1.0", seats=1, terms="DUP_GROUP=UH BORROW")]
    )
    assert master.checkout("a") == 201
    assert master.checkout("b") == 201
    # Convert lease "a" to a seat that is borrowed for 60 s.
    assert master.checkout("loan", for_s=60, replaces="a") == 201
    assert master.checkout("c") == SEATS_TAKEN

    master.checkin("loan")
    assert master.checkout("c") == 201
    assert master.seats_in_use() == {"A": 1}


def test_shared_seat_is_swapped_for_borrowable_one():
    """Ann wants to borrow the seat that her two leases share, but Bob holds the borrowable one."""
    master = MultiLicenseDispatcherHarness(
        [
            license_line("1.0", seats=1),
            license_line("1.0", seats=1, terms="DUP_GROUP=UH BORROW", kind="INCREMENT"),
        ]
    )
    assert master.checkout("a", holder="ann") == 201
    assert master.checkout("b", holder="ann") == 201
    assert master.checkout("bob", holder="bob") == 201
    assert master.checkout("loan", holder="ann", for_s=60, replaces="b") == 201
    assert master.last_response["replaced"] == "b"

    master.restart()
    assert master.renew("a", "b", "bob") == ["a", "bob"]
    assert master.seats_in_use() == {"A": 2}


@for_each_line_kind
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("direction", [1, -1])
def test_sharing_after_reread_does_not_exceed_seats_per_version(direction, restart, kind):
    """Ten users run 1.0 on 2.0 seats. After the reread, only two of them may also start 2.0."""
    master = MultiLicenseDispatcherHarness([license_line("2.0", seats=10)])
    users = "abcdefghij"
    assert checkout_for_users(master, users=users, version="1.0") == 10

    # A direction of -1 reverses the order of the two license files.
    master.reread(
        [license_line("1.0", seats=10), license_line("2.0", seats=2, kind=kind)][::direction]
    )
    assert checkout_for_users(master, users=users[5:], version="2.0") == 2

    if restart:
        master.restart()
    assert checkout_for_users(master, users=users[:5], version="2.0") == 0
    assert master.checkout_until_denied(version="2.0") == 0

    # User f closes version 2.0.
    master.checkin("f 2.0")
    assert checkout_for_users(master, users=users[:5], version="2.0") == 1


def test_shared_seat_counts_under_highest_version_after_reread():
    """Users a and b each run 1.0 and 2.0 on one shared seat, and c runs only 1.0.

    A reread leaves two 2.0 seats. Both must count as taken by a and b, even after a restart.
    """
    master = MultiLicenseDispatcherHarness([license_line("2.0", seats=3)])
    assert checkout_for_users(master, users="abc", version="1.0") == 3
    assert checkout_for_users(master, users="ab", version="2.0") == 2

    master.reread([license_line("1.0", seats=3), license_line("2.0", seats=2, kind="INCREMENT")])
    assert checkout_for_users(master, users="cd", version="2.0") == 0
    # User a needs no further seat for a version that the 2.0 seat covers.
    assert checkout_for_users(master, users="a", version="1.5") == 1

    master.restart()
    assert master.checkout_until_denied(version="2.0") == 0


def suite_lines(version, seats, expiry, components="A B"):
    """Return the license lines of suite S, whose seats each user and host shares."""
    text = package_lines(
        components, expiry, count=f"{seats} DUP_GROUP=UH", attributes="OPTIONS=SUITE"
    )
    return text.replace("1.0", version)


@pytest.mark.parametrize("feature", "AB")
def test_two_versions_share_one_suite_seat(feature):
    """Users a and b hold both suite seats, of which only one is upgraded to 2.0."""
    master = MultiLicenseDispatcherHarness(
        [
            suite_lines("1.0", seats=2, expiry="permanent"),
            suite_lines("2.0", seats=1, expiry="31-dec-2030"),
        ]
    )
    assert checkout_for_users(master, users="ab", version="1.0") == 2
    assert checkout_for_users(master, users="a", version="2.0", feature=feature) == 1
    assert [
        checkout_for_users(master, users="b", version="2.0", feature=component)
        for component in "AB"
    ] == [
        0,
        0,
    ]
    assert master.seats_in_use()["S"] == 2


def test_suite_seat_is_not_swapped_for_one_missing_component_in_use():
    """The user runs component A, but the suite's upgrade contains only B."""
    master = MultiLicenseDispatcherHarness(
        [
            suite_lines("1.0", seats=1, expiry="permanent"),
            suite_lines("2.0", seats=1, expiry="31-dec-2030", components="B"),
        ]
    )
    assert checkout_for_users(master, users="a", version="1.0") == 1
    assert checkout_for_users(master, users="a", version="2.0", feature="B") == 0


@pytest.mark.parametrize("replaces", ["", "held"])
@pytest.mark.parametrize("terms", ["", "DUP_GROUP=UH"])
def test_renumbered_borrowed_seat_cannot_be_borrowed_twice(terms, replaces):
    """Bob borrows the only borrowable seat. Then the license grows, which renumbers that seat.

    Ann must not be able to borrow until he returns it, whether she requests a new seat or converts
    her lease (``replaces``).
    """
    add_on = license_line("1.0", seats=1, terms=f"{terms} BORROW", kind="INCREMENT")
    master = MultiLicenseDispatcherHarness([license_line("1.0", seats=3, terms=terms), add_on])
    assert master.checkout("first", holder="bob", for_s=DAY_S) == 201

    master.reread([license_line("1.0", seats=4, terms=terms), add_on])
    assert master.checkout("held", holder="ann") == 201
    assert master.checkout("second window", holder="ann") == 201
    assert master.checkout("loan", holder="ann", for_s=DAY_S, replaces=replaces) == SEATS_TAKEN

    # Bob can still extend his borrow period.
    assert master.checkout("longer", holder="bob", for_s=2 * DAY_S, replaces="first") == 201
    master.checkin("longer")
    assert master.checkout("loan", holder="ann", for_s=DAY_S, replaces=replaces) == 201


def test_old_version_borrow_keeps_newer_seat_after_renumbering():
    """Only the 2.0 seat allows borrowing, so the borrower of 1.0 cannot be moved off it."""
    add_on = license_line("2.0", seats=1, terms="BORROW", kind="INCREMENT")
    master = MultiLicenseDispatcherHarness([license_line("1.0", seats=3, terms=""), add_on])
    assert master.checkout("loan", version="1.0", for_s=DAY_S) == 201
    master.reread([license_line("1.0", seats=4, terms=""), add_on])
    assert master.checkout_until_denied(version="2.0") == 0
    assert master.checkout_until_denied(version="1.0") == 4


def test_excess_borrowed_seats_do_not_block_newer_version():
    """Three seats are borrowed, but the new license allows borrowing only one.

    The other two must count against ordinary 1.0 seats, which leaves both 2.0 seats free.
    """
    master = MultiLicenseDispatcherHarness([license_line("1.0", seats=3, terms="BORROW")])
    assert master.checkout_until_denied(version="1.0", for_s=DAY_S) == 3
    add_ons = [
        license_line("1.0", seats=1, terms="BORROW", kind="INCREMENT"),
        license_line("2.0", seats=2, terms="", kind="INCREMENT"),
    ]
    master.reread([license_line("1.0", seats=3, terms=""), *add_ons])
    assert master.checkout_until_denied(for_s=DAY_S) == 0
    assert master.checkout_until_denied(version="2.0") == 2
