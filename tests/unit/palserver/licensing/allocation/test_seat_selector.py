"""Nobody is refused while a seat that fits is free."""

from dataclasses import replace
from hashlib import sha256

import pytest

from palserver.model.seats import GROUP_DIGITS, SeatTable, encode_holder
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness

OLD, NEW = "INCREMENT A acme 3.0 permanent 1", "INCREMENT A acme 4.5 permanent 1"
SUITE = 'PACKAGE S acme 1.0 COMPONENTS="A B" OPTIONS=SUITE\nINCREMENT S acme 1.0 permanent '


def lines(*each):
    return "\n".join(each)


@pytest.mark.parametrize("order", [(OLD, NEW), (NEW, OLD)])
def test_the_lowest_version_that_fits_is_taken(order):
    master = DispatcherHarness(lines(*order))
    assert [master.checkout("1", version="3"), master.checkout("2", "bob", version="4.5")] == [
        201,
        201,
    ]


@pytest.mark.parametrize("new, old", [(" sort=99", ""), ("", " sort=101"), (" SORT=1", " sort=2")])
def test_sort_comes_before_the_version(new, old):
    master = DispatcherHarness(lines(OLD + old, NEW + new))
    assert master.checkout("1", version="3") == 201
    assert master.checkout("2", "bob", version="4") == "seats-taken"
    assert master.checkout("3", "bob", version="3") == 201


def test_a_holder_makes_way_when_a_seat_of_its_own_version_is_free():
    master = DispatcherHarness(lines(OLD, NEW))
    master.checkout("1", version="3")
    master.checkout("2", "bob", version="3")
    granted = master.last_response
    master.checkin("1")
    assert master.checkout("3", "cy", version="4") == 201
    master.restart()
    assert master.checkout("2", "bob", version="3") == 200
    assert master.last_response == granted
    assert master.seats_in_use() == {"A": 2}
    assert master.checkout("4", "dan") == "seats-taken"


@pytest.mark.parametrize(
    "old", [OLD.replace("permanent", "1-jan-2031"), OLD + " VENDOR_STRING=basic"]
)
def test_nobody_is_moved_to_other_terms(old):
    master = DispatcherHarness(lines(old, NEW))
    master.checkout("1", version="3")
    master.checkout("2", "bob", version="3")
    master.checkin("1")
    assert master.checkout("3", "cy", version="4") == "seats-taken"


@pytest.mark.parametrize("terms", ["", " DUP_GROUP=U"])
def test_a_new_line_above_the_old_one_is_free_at_once(terms):
    """It has the numbers of the seats that are held."""
    master = DispatcherHarness(OLD + terms)
    master.checkout("1", version="3")
    master.reread(lines(NEW + terms, OLD + terms))
    assert master.checkout("2", "bob", version="4") == 201
    assert master.checkout("3", version="3") == (201 if terms else "seats-taken")
    assert master.renew("1", "2") == ["1", "2"]
    assert master.seats_in_use() == {"A": 2}


def test_holders_make_way_for_each_other():
    master = DispatcherHarness(lines("INCREMENT A acme 2 permanent 1", OLD, NEW))
    assert {master.checkout(str(n), version=version) for n, version in enumerate("223")} == {201}
    master.checkin("0")
    assert master.checkout("new", version="4") == 201
    master.restart()
    assert master.renew("1", "2", "new") == ["1", "2", "new"]
    assert master.seats_in_use() == {"A": 3}


def test_a_plain_checkout_leaves_the_seat_that_may_be_borrowed():
    master = DispatcherHarness(lines(OLD + " BORROW", OLD))
    assert [master.checkout("1"), master.checkout("2", "bob", for_s=60)] == [201, 201]


def test_two_holders_exchange_their_seats_for_a_loan():
    master = DispatcherHarness(lines(OLD + " BORROW", OLD))
    assert [master.checkout("1"), master.checkout("2", "bob")] == [201, 201]
    assert master.checkout("3", for_s=60, replaces="1") == 201
    master.restart()
    assert master.renew("1", "2") == ["2"]
    assert master.seats_in_use() == {"A": 2}


@pytest.mark.parametrize("replaces", ["", "held"])
def test_a_loan_is_limited_by_the_seats_that_it_takes(replaces):
    master = DispatcherHarness(
        lines("INCREMENT A acme 3 2-jan-2030 2 BORROW=720", OLD + " BORROW=720")
    )
    master.checkout("held")
    master.checkout("1", for_s=25 * DAY_S, replaces=replaces)
    assert master.last_response["borrowed_until"].startswith("2030-01-26")
    master.checkout("2", "bob", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-03")


def test_a_short_loan_leaves_the_lasting_seat():
    master = DispatcherHarness(
        lines(OLD + " BORROW=720", "INCREMENT A acme 3 2-jan-2030 1 BORROW=720")
    )
    master.checkout("1", for_s=60)
    master.checkout("2", "bob", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-26")


def test_the_reservation_of_a_suite_keeps_a_seat_of_each_component():
    master = DispatcherHarness(SUITE + "3 SUITE_DUP_GROUP=U", "RESERVE 1 S USER eve")
    assert [master.checkout(name) for name in "123"] == [201, 201, "reserved"]
    assert [master.checkout("4", "eve"), master.checkout("5", "eve", "B")] == [201, 201]


@pytest.mark.parametrize(
    "pool", [(OLD, NEW), (NEW, OLD), (OLD, NEW + " sort=1"), (OLD + " OVERDRAFT=1", NEW)]
)
def test_a_reservation_keeps_the_highest_version(pool):
    master = DispatcherHarness(lines(*pool), "# for the lab\nRESERVE 1 A USER eve")
    assert master.checkout("new", version="4") == "reserved"
    assert "line 2 of the options file" in master.last_response["detail"]
    assert [master.checkout(name, version="3") for name in "123"][::2] == [201, "reserved"]
    assert master.checkout("4", "eve", version="4") == 201


def test_a_reservation_for_a_version_leaves_the_higher_one():
    master = DispatcherHarness(lines(OLD, NEW), "RESERVE 1 A:VERSION=3.0 USER eve")
    assert [master.checkout("1", version="4"), master.checkout("2", "eve", version="3")] == [
        201,
        201,
    ]


def test_with_too_many_reservations_their_owners_get_what_there_is():
    master = DispatcherHarness(OLD, "RESERVE 1 A USER bob\nRESERVE 1 A USER eve")
    assert [master.checkout("1"), master.checkout("2", "eve")] == ["reserved", 201]


def test_who_has_two_reservations_makes_way_for_who_has_one():
    rules = "GROUP g ann bob\nRESERVE 1 A GROUP g\nRESERVE 1 A USER ann"
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", rules)
    assert [master.checkout("1"), master.checkout("2", "bob")] == [201, 201]


def test_the_queue_for_a_version_holds_no_seat_that_it_cannot_use():
    master = DispatcherHarness(lines(OLD, NEW))
    assert [master.checkout(name, version="4", queue=True) for name in "123"] == [201, 202, 202]
    assert master.checkout("4", "bob", version="3") == 201
    master.checkin("1")
    assert master.checkout("5", "cy", version="3") == "seats-taken"
    assert master.checkout("2", version="4", queue=True) == 201


def test_the_queue_holds_no_seat_that_is_reserved_for_another():
    master = DispatcherHarness("FEATURE A acme 1 permanent 3", "RESERVE 1 A USER eve")
    assert [master.checkout(name, count=2, queue=True) for name in "12"] == [201, 202]
    assert master.checkout("3", "eve") == 201


def test_a_denial_counts_the_seats_of_its_version():
    master = DispatcherHarness(lines("INCREMENT A acme 3.0 permanent 7", NEW))
    assert [master.checkout(name, version="4.1") for name in "12"] == [201, "seats-taken"]
    assert master.last_response["detail"].startswith(
        "1 of 1 seats of 'A' for version 4.1 are in use"
    )
    assert master.last_response["in_use"] == 1
    assert master.last_response["total"] == 1


@pytest.mark.parametrize("letters", ["D", "UD"])
@pytest.mark.parametrize("display", ["", ":0", "localhost:10.0", "/dev/pts/1"])
def test_a_display_without_a_host_is_shared_on_its_own_host_only(letters, display):
    master = DispatcherHarness(f"FEATURE A acme 1 permanent 1 DUP_GROUP={letters}")
    answers = [master.checkout(str(n), f"ann@{host}@{display}") for n, host in enumerate("xxy")]
    assert answers == [201, 201, "seats-taken"]


def test_a_display_with_a_host_is_shared_from_any():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=D")
    assert [master.checkout("1", "ann@x@:0"), master.checkout("2", "bob@y@x:0")] == [201, 201]


def test_a_seat_that_an_earlier_release_shared_by_display_stays_with_its_host():
    master = DispatcherHarness("FEATURE A acme 1 permanent 1 DUP_GROUP=D")
    master.checkout("1", "ann@x")
    group = sha256(b"('A', '1', '', [('display', '')])").hexdigest()[:GROUP_DIGITS]
    (seat,) = master.table.records()
    grant = replace(seat.grant, holder_json=encode_holder(seat.grant.holder, group, float("inf")))
    master.table = SeatTable({}, [replace(seat, grant=grant)], now=0.0)
    master.restart()
    assert [master.checkout("2", "ann@x"), master.checkout("3", "bob@y")] == [201, "seats-taken"]
    master.checkin("1")
    assert master.renew("2") == ["2"]
    assert master.seats_in_use() == {"A": 1}


@pytest.mark.parametrize("options", ["", "RESERVE 1 A USER eve"])
def test_a_newcomer_does_not_jump_the_queue_for_a_version_while_older_seats_are_free(options):
    master = DispatcherHarness(lines(OLD, OLD, NEW, NEW if options else ""), options)
    assert [master.checkout(name, version="4", queue=True) for name in "12"] == [201, 202]
    master.checkin("1")
    assert master.checkout("3", "cy", version="4") in {"seats-taken", "reserved"}
    assert master.checkout("2", version="4", queue=True) == 201


def test_a_group_that_has_used_its_reservation_takes_no_seat_of_another():
    rules = "GROUP g ann bob\nRESERVE 1 A GROUP g\nRESERVE 1 A USER eve"
    master = DispatcherHarness("FEATURE A acme 1 permanent 2", rules)
    assert [master.checkout(who, who) for who in ("ann", "bob", "eve")] == [201, "reserved", 201]


@pytest.mark.parametrize("options, behind", [("", "seats-taken"), ("MAX 1 S USER ann", 201)])
def test_who_waits_for_a_component_blocks_others_unless_the_suite_has_a_max(options, behind):
    master = DispatcherHarness(SUITE + "2", options)
    assert [
        master.checkout("1"),
        master.checkout("2", "bob"),
        master.checkout("3", queue=True),
    ] == [
        201,
        201,
        202,
    ]
    master.checkin("2")
    assert master.checkout("4", "cy") == behind


def test_a_holder_makes_way_to_a_line_that_lasts_longer_than_its_own():
    master = DispatcherHarness(lines(OLD, NEW.replace("permanent", "1-jan-2031")))
    assert [master.checkout(name, version="3") for name in "12"] == [201, 201]
    master.checkin("1")
    assert master.checkout("3", "cy", version="4") == 201


def test_a_loan_takes_the_line_that_lends_longest_if_none_lasts_long_enough():
    master = DispatcherHarness(
        lines(
            "INCREMENT A acme 3 31-dec-2029 1 BORROW",
            "INCREMENT A acme 3 2-jan-2030 1 BORROW=720",
            OLD + " BORROW=96",
        )
    )
    master.checkout("1", for_s=25 * DAY_S)
    assert master.last_response["borrowed_until"].startswith("2030-01-05")
