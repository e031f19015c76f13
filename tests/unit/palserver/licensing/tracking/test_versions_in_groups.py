"""Shared seats and loans on lines of several versions, also after a license has renumbered them."""

import pytest

from palserver.licensing.tracking.sharing import MAX_REGROUPED_MEMBERS, group_name
from tests.support.simulated.dispatcher import DAY_S
from tests.support.simulated.orders import MultiOrderHarness, package_lines

TAKEN = "seats-taken"
each_kind = pytest.mark.parametrize("kind", ["FEATURE", "INCREMENT"])


def line(version, seats, terms="DUP_GROUP=UH", kind="FEATURE", end="permanent"):
    return f"{kind} A acme {version} {end} {seats} {terms}"


def open_windows(master, users, version, **more):
    """Return how many of the users get a further window."""
    answers = [
        master.checkout(f"{user} {version}", user, version=version, **more) for user in users
    ]
    return answers.count(201)


@each_kind
@pytest.mark.parametrize("first, second", [("1.0", "2.0"), ("2.0", "1.0")])
@pytest.mark.parametrize("old_terms", ["", "sort=1"])
def test_two_versions_share_one_seat_in_either_order(old_terms, first, second, kind):
    old = line("1.0", 1, f"DUP_GROUP=UH {old_terms}")
    master = MultiOrderHarness([old, line("2.0", 1, kind=kind, end="31-dec-2030")])
    assert [master.checkout(each, version=each) for each in (first, second)] == [201, 201]
    assert master.last_response["license_expires"] == "2030-12-31"
    assert master.seats_in_use() == {"A": 1}
    master.restart()
    assert master.checkout("bob", "bob", version="2.0") == TAKEN
    master.checkin(first)
    assert master.renew(second) == [second]
    assert master.seats_in_use() == {"A": 1}
    master.checkin(second)
    assert master.seats_in_use() == {"A": 0}
    assert [
        event.details.get("seats", 1) for event in master.usage_events if event.kind == "OUT"
    ] == [
        1,
        0,
    ]


@each_kind
def test_the_seat_of_the_new_version_is_free_again_when_its_window_closes(kind):
    master = MultiOrderHarness([line("1.0", 2), line("2.0", 1, kind=kind)])
    assert [master.checkout(name, version=name[:3]) for name in ("1.0", "1.0 b", "2.0")] == [
        201
    ] * 3
    master.checkin("2.0")
    assert master.checkout("bob", "bob", version="2.0") == 201
    assert master.checkout("again", version="2.0") == TAKEN
    assert master.checkout("c", version="1.0") == 201
    assert master.seats_in_use() == {"A": 2}


def test_a_group_is_named_by_the_line_that_it_is_on():
    """Older servers of the same triad admit a checkout by that name alone."""
    master = MultiOrderHarness([line("1.0", 1), line("2.0", 1, kind="INCREMENT")])
    old, new = (
        {group_name("A", e, {"user": "ann", "host": "pc"})} for e in master.config.lines["A"]
    )
    assert [master.checkout(name, version=name[:3]) for name in ("1.0", "1.0 b", "2.0")] == [
        201
    ] * 3
    assert {seat.grant.group for seat in master.table.held_checkouts()} == new
    master.checkin("2.0")
    assert master.checkout("bob", "bob", version="2.0") == 201
    assert {master.table.first_seat(name).grant.group for name in ("1.0", "1.0 b")} == old


@pytest.mark.parametrize("options", ["", "MAX 1 A USER ann", "LINGER A 60", "RESERVE 1 A USER ann"])
def test_a_window_of_a_higher_version_passes_the_queue_of_a_full_pool(options):
    master = MultiOrderHarness([line("1.0", 1), line("2.0", 1, end="31-dec-2030")], options)
    assert master.checkout("1", version="1.0") == 201
    assert master.checkout("waits", "bob", queue=True) == 202
    assert master.checkout("2", version="2.0") == 201
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("options", ["", "RESERVE 1 A USER bob"])
def test_a_group_takes_no_seat_of_a_higher_version_that_is_kept_for_another(options):
    master = MultiOrderHarness([line("1.0", 1), line("2.0", 1, kind="INCREMENT")], options)
    assert master.checkout("1", version="1.0") == 201
    if not options:
        assert [master.checkout(e, e, version="2.0", queue=True) for e in ("cy", "bob")] == [
            201,
            202,
        ]
        master.checkin("cy")
    assert master.checkout("2", version="2.0") != 201
    assert master.checkout("bob", "bob", version="2.0", queue=True) == 201


def test_windows_keep_the_line_of_their_vendor_string():
    new = line("2.0", 1, "DUP_GROUP=UH VENDOR_STRING=pro", "INCREMENT")
    master = MultiOrderHarness([line("1.0", 1), new])
    assert [master.checkout(each, version=each) for each in ("1.0", "2.0")] == [201, 201]
    assert master.last_response["vendor_string"] == "pro"
    assert master.seats_in_use() == {"A": 2}


def test_windows_that_moved_up_end_with_their_new_line():
    new = line("2.0", 1, kind="INCREMENT", end="2-jan-2030")
    master = MultiOrderHarness([line("1.0", 1), new], ttl_s=9 * DAY_S, grace_s=1)
    assert [master.checkout(name, version=name[:3]) for name in ("1.0", "1.0 b", "2.0")] == [
        201
    ] * 3
    assert master.checkout("bob", "bob", version="1.0") == 201
    master.advance(3 * DAY_S)
    assert master.checkout("late", version="1.0") == 201
    for name in ("1.0", "1.0 b", "2.0", "late"):
        assert master.renew(name, "bob") == ["bob"]
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("order", [1, -1])
def test_a_group_needs_the_higher_version_only_for_the_seats_that_run_it(order):
    master = MultiOrderHarness([line("1.0", 2), line("2.0", 1, kind="INCREMENT")])
    for version, count in [("1.0", 2), ("2.0", 1)][::order]:
        assert master.checkout(version, version=version, count=count) == 201
    assert master.checkout_until_denied(version="2.0") == 0
    assert master.checkout_until_denied(version="1.0") == 1


def test_a_whole_site_moves_up_without_a_record_for_each_window():
    terms = "DUP_GROUP=SITE"
    master = MultiOrderHarness([line("1.0", 1, terms), line("2.0", 1, terms, end="31-dec-2030")])
    users = [f"u{number}" for number in range(MAX_REGROUPED_MEMBERS + 2)]
    assert open_windows(master, users, "1.0") == len(users)
    write = master.next_version
    assert open_windows(master, users, "2.0") == len(users)
    assert sum(record.version == write for record in master.table.records()) == 3
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    "renewed", [line("2.0", 1), line("1.00", 1), line("2.0", 1, "DUP_GROUP=U")]
)
def test_a_group_outlasts_the_renewal_of_its_line(renewed, restarts):
    master = MultiOrderHarness([line("1.0", 1)])
    assert master.checkout("1", version="1.0") == 201
    master.reread([renewed])
    if restarts:
        master.restart()
    assert master.checkout("2", version=renewed.split()[3]) == 201
    assert master.checkout_until_denied() == 0


def test_nobody_joins_a_group_under_the_letters_of_another_line():
    by_user, by_host = line("1.0", 1, "DUP_GROUP=U"), line("1.0", 1, "DUP_GROUP=H", "INCREMENT")
    master = MultiOrderHarness([by_user])
    assert [master.checkout(who, who) for who in ("ann@pc", "ann@lab")] == [201, 201]
    master.reread([by_user, by_host])
    assert master.checkout("cy", "cy@desk") == 201
    assert master.checkout("bob", "bob@pc") == TAKEN


def test_the_windows_that_stayed_on_a_loan_can_be_joined_after_it():
    master = MultiOrderHarness([line("1.0", 1, "DUP_GROUP=UH BORROW")])
    assert [
        master.checkout("a"),
        master.checkout("b"),
        master.checkout("loan", for_s=60, replaces="a"),
    ] == [201] * 3
    assert master.checkout("c") == TAKEN
    master.checkin("loan")
    assert master.checkout("c") == 201
    assert master.seats_in_use() == {"A": 1}


def test_a_shared_seat_is_exchanged_for_one_that_may_be_borrowed():
    master = MultiOrderHarness([line("1.0", 1), line("1.0", 1, "DUP_GROUP=UH BORROW", "INCREMENT")])
    assert [master.checkout("a"), master.checkout("b"), master.checkout("bob", "bob")] == [201] * 3
    assert master.checkout("loan", for_s=60, replaces="b") == 201
    assert master.last_response["replaced"] == "b"
    master.restart()
    assert master.renew("a", "b", "bob") == ["a", "bob"]
    assert master.seats_in_use() == {"A": 2}


@each_kind
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("order", [1, -1])
def test_after_a_reread_only_as_many_users_open_a_version_as_it_has_seats(order, restarts, kind):
    master, users = MultiOrderHarness([line("2.0", 10)]), "abcdefghij"
    assert open_windows(master, users, "1.0") == 10
    master.reread([line("1.0", 10), line("2.0", 2, kind=kind)][::order])
    assert open_windows(master, users[5:], "2.0") == 2
    if restarts:
        master.restart()
    assert open_windows(master, users[:5], "2.0") == 0
    assert master.checkout_until_denied(version="2.0") == 0
    master.checkin("f 2.0")
    assert open_windows(master, users[:5], "2.0") == 1


def test_guests_of_a_higher_version_count_for_it_after_a_reread():
    master = MultiOrderHarness([line("2.0", 3)])
    assert open_windows(master, "abc", "1.0") == 3
    assert open_windows(master, "ab", "2.0") == 2
    master.reread([line("1.0", 3), line("2.0", 2, kind="INCREMENT")])
    assert open_windows(master, "cd", "2.0") == 0
    assert open_windows(master, "a", "1.5") == 1
    master.restart()
    assert master.checkout_until_denied(version="2.0") == 0


def suite(version, seats, end, components="A B"):
    text = package_lines(components, end, f"{seats} DUP_GROUP=UH", "OPTIONS=SUITE")
    return text.replace("1.0", version)


@pytest.mark.parametrize("feature", "AB")
def test_two_versions_share_one_seat_of_a_suite(feature):
    master = MultiOrderHarness([suite("1.0", 2, "permanent"), suite("2.0", 1, "31-dec-2030")])
    assert open_windows(master, "ab", "1.0") == 2
    assert open_windows(master, "a", "2.0", feature=feature) == 1
    assert [open_windows(master, "b", "2.0", feature=each) for each in "AB"] == [0, 0]
    assert master.seats_in_use()["S"] == 2


def test_a_suite_is_not_exchanged_for_one_that_lacks_a_component_in_use():
    master = MultiOrderHarness([suite("1.0", 1, "permanent"), suite("2.0", 1, "31-dec-2030", "B")])
    assert open_windows(master, "a", "1.0") == 1
    assert open_windows(master, "a", "2.0", feature="B") == 0


@pytest.mark.parametrize("replaces", ["", "held"])
@pytest.mark.parametrize("terms", ["", "DUP_GROUP=UH"])
def test_the_seat_of_an_add_on_is_lent_once_although_a_renewal_renumbers_it(terms, replaces):
    add_on = line("1.0", 1, f"{terms} BORROW", "INCREMENT")
    master = MultiOrderHarness([line("1.0", 3, terms), add_on])
    assert master.checkout("first", "bob", for_s=DAY_S) == 201
    master.reread([line("1.0", 4, terms), add_on])
    assert [master.checkout("held"), master.checkout("second window")] == [201, 201]
    assert master.checkout("loan", for_s=DAY_S, replaces=replaces) == TAKEN
    assert master.checkout("longer", "bob", for_s=2 * DAY_S, replaces="first") == 201
    master.checkin("longer")
    assert master.checkout("loan", for_s=DAY_S, replaces=replaces) == 201


def test_a_loan_of_an_old_version_keeps_the_only_seat_that_could_be_lent():
    add_on = line("2.0", 1, "BORROW", "INCREMENT")
    master = MultiOrderHarness([line("1.0", 3, ""), add_on])
    assert master.checkout("loan", version="1.0", for_s=DAY_S) == 201
    master.reread([line("1.0", 4, ""), add_on])
    assert master.checkout_until_denied(version="2.0") == 0
    assert master.checkout_until_denied(version="1.0") == 4


def test_loans_beyond_a_new_license_keep_nobody_from_a_higher_version():
    master = MultiOrderHarness([line("1.0", 3, "BORROW")])
    assert master.checkout_until_denied(version="1.0", for_s=DAY_S) == 3
    others = [line("1.0", 1, "BORROW", "INCREMENT"), line("2.0", 2, "", "INCREMENT")]
    master.reread([line("1.0", 3, ""), *others])
    assert master.checkout_until_denied(for_s=DAY_S) == 0
    assert master.checkout_until_denied(version="2.0") == 2
