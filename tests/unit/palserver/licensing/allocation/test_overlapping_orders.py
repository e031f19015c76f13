"""Rival orders give the best of each, and never their sum: how their seats are counted."""

from collections import Counter
from dataclasses import replace
from datetime import date
from itertools import product
from random import Random

import pytest

from palclient import read_license_file
from palclient.licenses.validation import validate_files
from palserver.model.license_lines import all_spans, covers_version
from tests.support.simulated.dispatcher import DAY_S, LICENSE_HEADER
from tests.support.simulated.orders import (
    MultiOrderHarness,
    package_lines,
)

OLD_10, NEW_2 = "FEATURE A acme 1.0 permanent 10", "FEATURE A acme 2.0 31-dec-2030 2"


@pytest.mark.parametrize(
    "versions, granted", [(("2.0", "1.0"), [2, 8]), (("1.0", "2.0"), [10, 0])], ids=["new", "old"]
)
@pytest.mark.parametrize("files", [[OLD_10, NEW_2], [NEW_2, OLD_10]], ids=["in order", "reversed"])
def test_an_upgrade_of_some_seats_adds_none(files, versions, granted):
    master = MultiOrderHarness(files)
    assert [master.checkout_until_denied(version=version) for version in versions] == granted
    assert master.pool_usage()["total"] == 10
    assert master.pool_usage()["in_use"] == 10


def test_the_winner_is_used_first_and_each_seat_has_the_terms_of_its_line():
    master = MultiOrderHarness(
        [
            "FEATURE A acme 1.0 30-jun-2030 3 VENDOR_STRING=old",
            "FEATURE A acme 2.0 31-dec-2030 2 VENDOR_STRING=new",
        ]
    )
    terms = []
    for name in "abc":
        assert master.checkout(name, name, version="1.0") == 201
        terms.append(
            (master.last_response["vendor_string"], master.last_response["license_expires"])
        )
    assert terms == [("new", "2030-12-31")] * 2 + [("old", "2030-06-30")]
    assert master.checkout("d") == "seats-taken"


DATED_10 = "FEATURE A acme 1.0 2-jan-2030 10"


@pytest.mark.parametrize("end", ["31-dec-2030", "permanent"])
def test_users_of_the_old_version_make_way_on_an_upgrade_that_outlasts_their_order(end):
    master = MultiOrderHarness([DATED_10, f"FEATURE A acme 2.0 {end} 2"])
    assert [master.checkout(name, name, version="1.0") for name in "abc"] == [201] * 3
    assert master.checkout_until_denied(version="2.0") == 2
    assert master.checkout_until_denied(version="1.0") == 5


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_lease_that_made_way_ends_with_the_line_to_which_it_moved(count):
    master = MultiOrderHarness(
        [DATED_10, f"FEATURE A acme 2.0 permanent {count}"], ttl_s=9 * DAY_S, grace_s=1
    )
    assert master.checkout("old", count=count, version="1.0") == 201
    assert master.checkout_until_denied(version="2") == count
    master.restart()
    assert master.renew("old") == ["old"]
    assert master.seats_in_use() == {"A": 2 * count}
    master.advance(3 * DAY_S)
    assert master.renew("id1", "old") == ["id1"]


SHARED = [f"{DATED_10} DUP_GROUP=U", "FEATURE A acme 2.0 permanent 1 DUP_GROUP=U"]


@pytest.mark.parametrize("restarts", [False, True])
def test_the_windows_of_a_user_make_way_together_and_go_on_sharing(restarts):
    master = MultiOrderHarness(SHARED, ttl_s=9 * DAY_S, grace_s=1)
    assert [master.checkout(name, "ann", version="1.0") for name in "ab"] == [201, 201]
    assert master.checkout("new", "bob", version="2.0") == 201
    if restarts:
        master.restart()
    assert master.checkout("ann's new", "ann", version="2.0") == "seats-taken"
    assert master.checkout("c", "ann", version="1.0") == 201
    master.checkin("a", "c")
    assert master.renew("b") == ["b"]
    assert master.seats_in_use() == {"A": 2}
    master.advance(3 * DAY_S)
    assert master.renew("new", "b") == ["new"]


def test_a_shared_seat_stays_if_one_of_its_windows_runs_the_new_version():
    master = MultiOrderHarness(SHARED)
    assert [master.checkout(v, "ann", version=v) for v in ("1.0", "2.0")] == [201, 201]
    assert master.checkout("new", "bob", version="2.0") == "seats-taken"


def test_a_shared_seat_does_not_make_way_for_its_own_user():
    master = MultiOrderHarness([SHARED[0], SHARED[1].replace("permanent 1", "permanent 2")])
    assert master.checkout("a", "ann", version="1.0") == 201
    assert master.checkout("b", "bob", version="2") == 201
    assert master.checkout("c", "ann", version="2.0", count=2) == "seats-taken"


@pytest.mark.parametrize("windows, granted", [("a", 201), ("ab", "seats-taken")])
def test_a_single_window_makes_way_to_a_line_that_shares_no_seats(windows, granted):
    master = MultiOrderHarness([DATED_10, SHARED[1]])
    assert {master.checkout(name, "ann", version="1.0") for name in windows} == {201}
    assert master.checkout("new", "bob", version="2.0") == granted
    assert master.renew(*windows) == list(windows)


def test_a_window_does_not_make_way_for_a_larger_one_of_its_own_group():
    master = MultiOrderHarness([DATED_10, SHARED[1]])
    assert [master.checkout(f"a{n}", version="1.0", count=n) for n in (1, 2)] == [201, 201]
    assert len(master.table.seats_held_by("a2")) == 2
    assert master.seats_in_use() == {"A": 3}


@pytest.mark.parametrize("first", [1, 2])
def test_a_group_of_several_seats_makes_way(first):
    master = MultiOrderHarness([SHARED[0], SHARED[1].replace("permanent 1", "permanent 2")])
    assert [master.checkout(f"a{n}", "ann", version="1.0", count=n) for n in (2, 1)] == [201, 201]
    assert master.checkout("new", "bob", version="2.0", count=first) == 201
    master.restart()
    assert master.checkout_until_denied(version="2.0") == 2 - first
    assert master.checkout("ann's new", "ann", version="2.0") == "seats-taken"
    assert master.checkout("a3", "ann", version="1.0", count=2) == 201
    assert master.seats_in_use() == {"A": 4}


@pytest.mark.parametrize(
    "old, version, granted",
    [(SHARED[0], "1.0", 201), (SHARED[0], "2.0", "seats-taken"), (DATED_10, "1.0", "seats-taken")],
)
def test_a_loan_makes_way_only_if_the_windows_on_its_seat_can(old, version, granted):
    master = MultiOrderHarness([f"{old} BORROW", f"{SHARED[1]} BORROW"])
    assert master.checkout("a", version="1.0") == 201
    assert master.checkout("b", version=version) == 201
    master.checkout("loan", version="1.0", for_s=60, replaces="a")
    assert master.last_response["replaced"] == "a"
    assert master.checkout("new", "bob", version="2.0") == granted


def test_the_windows_on_a_loan_that_made_way_end_with_the_line_to_which_it_moved():
    master = MultiOrderHarness([f"{line} BORROW" for line in SHARED], ttl_s=9 * DAY_S, grace_s=1)
    assert [master.checkout(name, version="1.0") for name in "ab"] == [201, 201]
    assert master.checkout("loan", version="1.0", for_s=60, replaces="a") == 201
    assert master.checkout("new", "bob", version="2.0") == 201
    assert master.checkout("desk", "ann@desk", version="1.0") == 201
    assert master.seats_in_use() == {"A": 3}
    for leaving in ("desk", "loan"):
        master.checkin(leaving)
        assert master.seats_in_use() == {"A": 2}
    master.advance(3 * DAY_S)
    assert master.renew("new", "b") == ["new"]


def test_a_loan_does_not_move_to_a_line_that_ends_before_it():
    master = MultiOrderHarness([f"{DATED_10} BORROW", f"{NEW_2} BORROW"])
    assert master.checkout("loan", count=2, version="1.0", for_s=5 * DAY_S) == 201
    assert master.checkout_until_denied(version="2.0") == 0


def test_an_administrator_can_have_a_rival_used_first():
    master = MultiOrderHarness(["FEATURE A acme 1.0 30-jun-2030 3 sort=1", NEW_2])
    assert master.checkout("a", version="1.0") == 201
    assert master.checkout_until_denied(version="2.0") == 2


@pytest.mark.parametrize(
    "old, new, is_advised",
    [
        ("VENDOR_STRING=Ltd", "VENDOR_STRING=Ltd.", True),
        ("", "DUP_GROUP=U", True),
        ("DUP_GROUP=U", "", False),
        ("sort=1", "VENDOR_STRING=Ltd.", False),
    ],
)
def test_the_administrator_is_told_if_old_users_can_keep_an_upgrade_taken(old, new, is_advised):
    files = [
        replace(read_license_file(f"{LICENSE_HEADER}{line}".encode()), path=f"{number}.lic")
        for number, line in enumerate([f"{DATED_10} {old}", f"{NEW_2} {new}"])
    ]
    findings = validate_files(files, today=date(2030, 1, 1)).findings
    assert ("add sort=1" in str(findings)) == is_advised


def test_one_checkout_takes_no_more_than_the_largest_order():
    master = MultiOrderHarness([OLD_10, NEW_2])
    assert master.checkout("a", count=11) == "too-many-asked"
    assert master.last_response["total"] == 10
    assert master.checkout("a", count=3, version="2") == "too-many-asked"
    assert master.last_response["total"] == 2
    assert master.checkout("a", count=10) == 201


def test_an_add_on_of_the_old_version_does_not_raise_the_new_one():
    master = MultiOrderHarness(
        [
            "FEATURE A acme 2.0 permanent 3",
            "FEATURE A acme 3.0 31-dec-2030 3",
            "INCREMENT A acme 1.0 permanent 2",
        ]
    )
    assert master.checkout("a", count=4, version="2.0") == "too-many-asked"
    assert master.checkout_until_denied(version="2.0") == 3
    assert master.checkout_until_denied(version="1.0") == 2


def test_a_holder_moves_to_an_add_on_so_that_the_upgrade_can_be_used():
    master = MultiOrderHarness(
        ["FEATURE A acme 1.0 permanent 2", NEW_2, "INCREMENT A acme 1.0 permanent 2 SN=1"]
    )
    assert master.checkout("old", count=2, version="1.0") == 201
    assert master.checkout_until_denied(version="2.0") == 2
    assert master.checkout_until_denied(version="1.0") == 0
    master.restart()
    assert master.renew("old") == ["old"]
    assert master.seats_in_use() == {"A": 4}
    master.checkin("old")
    assert master.seats_in_use() == {"A": 2}


def test_only_the_line_with_borrow_lends():
    files = [OLD_10, f"{NEW_2} BORROW=48"]
    master = MultiOrderHarness(files)
    assert master.checkout("a", for_s=5 * DAY_S) == 201
    assert master.last_response["borrowed_until"].startswith("2030-01-03")
    assert master.checkout_until_denied(for_s=DAY_S) == 1
    # The add-on gives the seats of the upgrade other numbers.
    master.reread([*files, "INCREMENT A acme 1.0 permanent 3"])
    assert master.checkout("lease") == 201
    assert master.checkout("loan", for_s=DAY_S, replaces="lease") == "seats-taken"
    assert master.checkout_until_denied(for_s=DAY_S) == 0
    assert master.checkout_until_denied() == 10


def test_a_loan_takes_the_rival_only_if_that_lends_for_longer():
    master = MultiOrderHarness([f"{OLD_10} BORROW=24", f"{NEW_2} BORROW=240"])
    assert master.checkout("a", for_s=DAY_S) == 201
    assert master.last_response["license_expires"] == "permanent"
    assert master.checkout("b", for_s=5 * DAY_S) == 201
    assert master.last_response["borrowed_until"].startswith("2030-01-06")
    assert master.checkout_until_denied(for_s=DAY_S) == 8


def test_a_lease_becomes_a_loan_of_the_rival_in_a_full_pool():
    master = MultiOrderHarness([OLD_10, f"{NEW_2} BORROW"])
    assert master.checkout("lease") == 201
    assert master.checkout_until_denied() == 9
    assert master.checkout("loan", for_s=DAY_S, replaces="lease") == 201
    assert master.seats_in_use() == {"A": 10}
    assert master.checkout_until_denied() == 0


@pytest.mark.parametrize(
    "options, asked, others",
    [("RESERVE 3 A USER ann", {}, 7), ("BORROW_LOWWATER A 4", {"for_s": DAY_S}, 6)],
    ids=["RESERVE", "BORROW_LOWWATER"],
)
def test_options_count_from_the_largest_order(options, asked, others):
    master = MultiOrderHarness([f"{OLD_10} BORROW", f"{NEW_2} BORROW"], options)
    assert master.checkout_until_denied(**asked) == others
    assert master.checkout_until_denied("ann") == 10 - others


def test_a_rule_for_the_version_of_an_upgrade_locks_nobody_out():
    assert (
        MultiOrderHarness([OLD_10, NEW_2], "INCLUDE A:VERSION=2.0 USER ann").checkout_until_denied(
            version="1.0"
        )
        == 10
    )


@pytest.mark.parametrize(
    "winner, rival, options, total, overdraft",
    [
        ("5 OVERDRAFT=2", "8", "", 8, 0),
        ("5 OVERDRAFT=4", "8", "", 9, 1),
        ("5 OVERDRAFT=2", "8 OVERDRAFT=3", "", 11, 3),
        ("5 OVERDRAFT=2", "8 OVERDRAFT=3", "MAX_OVERDRAFT A 2", 10, 2),
        ("5 OVERDRAFT=2", "5 OVERDRAFT=3", "MAX_OVERDRAFT A 1", 6, 1),
    ],
)
def test_overdraft_belongs_to_its_line(winner, rival, options, total, overdraft):
    files = [
        f"FEATURE A acme 1.0 permanent {winner} BORROW",
        f"FEATURE A acme 1.0 31-dec-2030 {rival} BORROW",
    ]
    master = MultiOrderHarness(files, options)
    assert master.pool_usage()["total"] == total
    assert master.pool_usage().get("overdraft", 0) == overdraft
    assert master.checkout_until_denied(for_s=DAY_S) == total - overdraft
    assert master.checkout_until_denied() == overdraft


@pytest.mark.parametrize("terms, ends", [("", "permanent"), ("DUP_GROUP=U", "2030-12-31")])
def test_a_rival_that_shares_no_seats_is_used_after_overdraft_that_does(terms, ends):
    winner = "FEATURE A acme 1.0 permanent 1 OVERDRAFT=1 DUP_GROUP=U"
    master = MultiOrderHarness([winner, f"FEATURE A acme 2.0 31-dec-2030 2 {terms}"])
    assert [master.checkout(name, name[:3]) for name in ("ann", "bob", "bob 2")] == [201] * 3
    assert master.last_response["license_expires"] == ends
    assert master.checkout_until_denied() == 0


def test_each_component_has_the_best_of_the_packages():
    master = MultiOrderHarness(
        [package_lines("A:1.0:4 B", "30-jun-2030", 2), package_lines("A:2.0 C", "permanent", 3)]
    )
    assert master.checkout_until_denied(version="2.0") == 3
    assert [master.checkout_until_denied(feature=name) for name in "ABCS"] == [5, 2, 3, 3]


def test_rival_suites_share_the_seats_of_the_suite():
    suite = "OPTIONS=SUITE"
    master = MultiOrderHarness(
        [package_lines("A B", "30-jun-2030", 2, suite), package_lines("A", "permanent", 3, suite)]
    )
    assert master.checkout_until_denied(feature="B") == 2
    assert master.checkout_until_denied(feature="A") == 1


def suites(old_components, terms=""):
    """Return four suites of version 1.0, and an upgrade of two that outlasts them."""
    old = package_lines(old_components, "30-jun-2030", f"4 {terms}", "OPTIONS=SUITE")
    new = package_lines("A B", "permanent", f"2 {terms}", "OPTIONS=SUITE")
    return MultiOrderHarness([old, new.replace("1.0", "2.0")])


@pytest.mark.parametrize("feature", "AB")
@pytest.mark.parametrize("terms", ["", "DUP_GROUP=U", "SUITE_DUP_GROUP=U"])
def test_users_of_an_old_suite_make_way_on_its_upgrade(terms, feature):
    master = suites("A B", terms)
    assert [master.checkout(name, name, version="1.0") for name in "ab"] == [201, 201]
    assert master.checkout_until_denied(feature=feature, version="2.0") == 2
    master.restart()
    assert master.renew("a", "b") == ["a", "b"]
    assert master.checkout_until_denied(version="1.0") == 0
    master.checkin("a", "b", "id1", "id2")
    assert master.seats_in_use() == {"A": 0, "B": 0, "S": 0}


@pytest.mark.parametrize("components, version", [("A", "1.0"), ("A B", "2.0")])
def test_a_suite_stays_if_the_old_order_lacks_one_of_its_components_in_use(components, version):
    master = suites(components, "SUITE_DUP_GROUP=U")
    for user in ("ann", "bob"):
        assert master.checkout(f"{user} A", user, version="1.0") == 201
        assert master.checkout(f"{user} B", user, feature="B", version=version) == 201
    assert master.checkout_until_denied(version="2.0") == 0


def test_the_suite_of_the_winner_is_used_before_the_plain_package_of_a_rival():
    master = MultiOrderHarness(
        [package_lines("A", "30-jun-2030", 2), package_lines("A", "permanent", 2, "OPTIONS=SUITE")]
    )
    assert master.checkout("a") == 201
    assert master.last_response["license_expires"] == "permanent"
    assert master.checkout_until_denied() == 1


def test_the_suite_of_the_winner_is_used_before_a_rival_when_the_features_own_line_is_full():
    suite = package_lines("A:2.0", "permanent", 1, "OPTIONS=SUITE") + " DUP_GROUP=U"
    master = MultiOrderHarness(
        [package_lines("A B", "30-jun-2030", 1), suite, "FEATURE A acme 1.0 permanent 1"]
    )
    assert [master.checkout(name, name[:3]) for name in ("ann", "bob", "bob 2")] == [201] * 3


def test_no_holder_is_moved_to_a_rival_while_a_suite_has_a_seat():
    winner, rival = "FEATURE A acme 2.0 permanent 1", "FEATURE A acme 1.0 1-feb-2030 2"
    master = MultiOrderHarness(
        [winner, rival, package_lines("A:2.0", "permanent", 1, "OPTIONS=SUITE")]
    )
    assert master.checkout("a", version="1.0") == 201
    assert master.checkout("b", "bob", version="2.0") == 201
    assert master.seats_in_use() == {"A": 2, "S": 1}


def test_after_the_end_of_an_add_on_as_many_leases_stay_as_the_largest_order_has():
    files = [OLD_10, NEW_2, "INCREMENT A acme 1.0 1-jan-2030 2"]
    master = MultiOrderHarness(files, ttl_s=9 * DAY_S, grace_s=DAY_S)
    assert master.checkout_until_denied() == 12
    master.advance(3 * DAY_S)
    assert len(master.renew(*(f"id{number}" for number in range(1, 13)))) == 10


def can_be_seated(lines, asked):
    """Try every way to give each checkout a line. Both are (version, lends), a line with more."""
    largest = max(count for _, _, count, is_order in lines if is_order)
    ways = [
        [at for at, line in enumerate(lines) if line[0] >= version and line[1] >= is_loan]
        for version, is_loan in asked
    ]
    return any(
        all(count <= lines[at][2] for at, count in Counter(way).items())
        and sum(lines[at][3] for at in way) <= largest
        for way in product(*ways)
    )


@pytest.mark.long
@pytest.mark.parametrize("with_loans", [False, True], ids=["leases", "loans"])
def test_random_orders_against_every_way_to_seat_the_holders(with_loans):
    """Leases get a seat whenever there is a way. With loans, never when there is none."""
    rng = Random(1)
    for _ in range(80):
        kinds = [True] * rng.randint(2, 3) + [False] * rng.randint(0, 2)
        lines = [
            (rng.randint(1, 3), with_loans and rng.random() < 0.6, rng.randint(1, 2), is_order)
            for is_order in kinds
        ]
        master, held = MultiOrderHarness(list(map(written, lines, range(9)))), {}
        for step in range(25):
            if held and rng.random() < 0.3:
                master.checkin(name := rng.choice(sorted(held)))
                del held[name]
                continue
            asked = rng.randint(1, 3), with_loans and rng.random() < 0.4
            answer = master.checkout(f"id{step}", version=str(asked[0]), for_s=DAY_S * asked[1])
            is_possible = can_be_seated(lines, [*held.values(), asked])
            assert (answer == 201) == is_possible or (with_loans and is_possible), (lines, held)
            if answer == 201:
                held[f"id{step}"] = asked
            assert master.table.seats_in_use("A") == len(held)
            for line, seats in all_spans(master.config.lines["A"]):
                grants = [e.grant for e in master.table.held_seats("A") if e.index in seats]
                assert all(covers_version(line, each.version) for each in grants)
                assert line.max_borrow_s or not any(each.borrowed_until for each in grants)


def written(line, serial):
    version, lends, count, is_order = line
    kind = "FEATURE" if is_order else "INCREMENT"
    end = ("1-jun-2030", "permanent", "1-jun-2031")[serial] if is_order else "permanent"
    return f"{kind} A acme {version}.0 {end} {count} SN={serial}" + " BORROW" * lends
