"""Loans with lost answers, killed programs and full disks, in the virtual office."""
# ruff: noqa: F811 - fixtures

import logging
from pathlib import Path
from unittest.mock import patch

import pytest

from palclient import CheckoutDenied, SeatsTaken, TriadUnavailable
from palclient.client.sources.borrowed import files
from tests.support.simulated.borrowing import (
    HOUR_S,
    desk,  # noqa: F401 - a fixture
    full_disk,
    open_desk,  # noqa: F401 - a fixture
    reason_of,
)
from tests.support.simulated.clients import (
    TTL_S,
)

# --- borrow ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["away", "deaf", "slow"])
def test_a_lease_keeps_its_seat_if_its_loan_is_not_answered(desk, fault):
    lease = desk.checkout()
    error = desk.fail(fault, lease.borrow, for_s=HOUR_S)
    if fault != "away":
        assert "undone automatically" in error.advice
        assert reason_of(lease.borrow, for_s=HOUR_S, timeout=1) == "loan-busy"
        assert reason_of(desk.start().return_borrowed, "F", timeout=1) == "loan-busy"
    assert bool(desk.files()) is (fault != "away")
    for _ in range(8):
        desk.office.wait(TTL_S / 4)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert desk.seats()[0] == 1
    assert desk.seats() == (1, 0)
    assert desk.files() == []
    lease.borrow(for_s=HOUR_S)
    assert lease.is_borrowed is True
    assert desk.seats() == (1, 1)


@pytest.mark.parametrize("closes", [False, True])
def test_a_lease_that_ends_frees_the_loan_that_was_not_answered(desk, closes):
    lease = desk.checkout()
    desk.fail("deaf", lease.borrow, for_s=HOUR_S)
    desk.trouble("")
    desk.office.running.client.close() if closes else lease.checkin()
    desk.office.wait(5)
    assert desk.seats() == (0, 0)


@pytest.mark.parametrize("then", ["borrow", "checkout"])
def test_a_new_loan_without_an_answer_is_returned_by_the_next_program(desk, then):
    error = desk.fail("deaf", desk.start().borrow, feature="F", for_s=HOUR_S)
    assert "borrow --return F" in error.advice
    assert desk.seats() == (1, 1)
    desk.trouble("")
    if then == "borrow":
        desk.start().borrow("F", for_s=2 * HOUR_S)
        assert desk.seats() == (1, 1)
        assert desk.hours_left() == [2]
    else:
        assert not desk.checkout().is_borrowed
        assert desk.seats() == (1, 0)
        assert desk.files() == []


def test_a_full_disk_leaves_the_lease_its_seat(desk):
    lease = desk.checkout()
    with full_disk():
        assert reason_of(lease.borrow, for_s=HOUR_S) == "loan-not-saved"
    desk.office.wait(2)
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


@pytest.mark.parametrize(
    "asked, is_taken", [({"count": 2}, True), ({"count": 1}, False), ({"count": 3}, False)]
)
def test_a_client_lends_the_lease_with_as_many_seats(open_desk, asked, is_taken):
    desk = open_desk(seats=5)
    lease = desk.checkout(count=2, version="1.0")
    seat = desk.office.running.client.borrow("F", for_s=HOUR_S, **asked)
    assert lease.is_borrowed == is_taken
    assert seat.version == ("1.0" if is_taken else "0")
    assert desk.seats() == (2 if is_taken else 2 + asked["count"], 1)


def test_an_older_server_frees_the_seat_only_while_the_lease_is_not_valid(desk, caplog):
    lease, seen = desk.checkout(), set()
    desk.fail("deaf", lease.borrow, for_s=HOUR_S)
    desk.ignore_replaces()
    desk.office.check = lambda: seen.add((desk.site.seats_in_use(), lease.valid))
    with caplog.at_level(logging.WARNING):
        desk.office.wait(45)
    assert (0, False) in seen
    assert (0, True) not in seen
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []
    assert "older than 0.4.0" in caplog.text


# --- extend ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("offline", ["prefer", "auto"])
def test_each_start_of_the_program_extends_the_same_loan(open_desk, offline):
    desk = open_desk(seats=3)
    for hours in (1, 2, 3):
        lease = desk.checkout(offline=offline)
        lease.borrow(for_s=hours * HOUR_S)
        assert round(lease.expires_in() / HOUR_S) == hours
        desk.office.wait(1)
        assert desk.seats() == (1, 1)
        assert desk.hours_left() == [hours]
        desk.office.running.client.close()


def test_a_loan_of_more_seats_is_not_extended_for_a_lease_that_does_not_use_it(open_desk):
    desk = open_desk(seats=3)
    desk.start().borrow("F", for_s=HOUR_S, count=2)
    desk.checkout().borrow(for_s=2 * HOUR_S)
    assert desk.seats() == (3, 2)
    assert desk.hours_left() == [1, 2]


@pytest.mark.parametrize("fault, hours", [("away", 1), ("deaf", 2), ("slow", 2)])
def test_a_lease_learns_what_became_of_its_extension(desk, fault, hours):
    lease = desk.borrowed_lease()
    error = desk.fail(fault, lease.borrow, for_s=2 * HOUR_S)
    assert "keeps its current expiry" in error.advice
    assert desk.hours_left() == [1]
    desk.office.wait(45)
    assert round(lease.expires_in() / HOUR_S) == hours
    assert desk.hours_left() == [hours]
    assert lease.expires_in() < hours * HOUR_S - 45
    assert desk.seats() == (1, 1)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


@pytest.mark.parametrize("fault", ["deaf", "slow"])
def test_a_return_after_an_unanswered_extension_ends_the_whole_loan(desk, fault):
    desk.kill_during(fault, desk.borrowed_lease().borrow, for_s=2 * HOUR_S)
    desk.start().return_borrowed("F")
    assert desk.seats() == (0, 0)
    assert desk.files() == []


def test_a_loan_is_remembered_until_the_end_of_its_unanswered_extension(desk):
    desk.kill_during("deaf", desk.borrowed_lease().borrow, for_s=2 * HOUR_S)
    client = desk.start()
    for is_kept in (True, False):
        desk.office.sleep(HOUR_S)
        assert len(client.borrowed()) == 1
        assert bool(desk.files()) is is_kept


@pytest.mark.parametrize("asked, hours", [(3, 3), (1, 2)])
def test_of_two_seats_that_an_older_server_lends_the_longer_stays(open_desk, caplog, asked, hours):
    desk = open_desk(seats=2)
    lease = desk.checkout()
    lease.borrow(for_s=2 * HOUR_S)
    desk.ignore_replaces()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=asked * HOUR_S)
    assert desk.seats() == (1, 1)
    assert desk.hours_left() == [hours]
    assert lease.valid is True
    assert "issued a second seat" in caplog.text
    lease.checkin()
    desk.start().return_borrowed("F")
    assert desk.seats() == (0, 0)


def test_a_denied_extension_leaves_the_loan(desk):
    lease = desk.borrowed_lease()
    desk.ignore_replaces()
    with pytest.raises(CheckoutDenied, match="keeps its current expiry"):
        lease.borrow(for_s=2 * HOUR_S)
    desk.office.wait(1)
    assert lease.is_borrowed is True
    assert desk.hours_left() == [1]
    assert desk.seats() == (1, 1)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_a_loan_without_notes_is_extended(desk):
    Path(desk.start().borrow("F", for_s=HOUR_S).path).with_suffix(".notes").unlink()
    desk.checkout(offline="prefer").borrow(for_s=2 * HOUR_S)
    assert desk.seats() == (1, 1)
    assert desk.hours_left() == [2]


# --- return ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("by_lease", [True, False])
def test_a_lease_returns_its_loan_and_keeps_the_seat_before_those_who_wait(desk, by_lease):
    lease = desk.borrowed_lease()
    assert desk.site.checkout("theirs", user="bob", queue=True) == 202
    lease.return_borrowed() if by_lease else desk.office.running.client.return_borrowed("F")
    assert desk.seats() == (1, 0)
    assert desk.files() == []
    desk.office.wait(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert desk.seats() == (1, 0)
    assert reason_of(lease.return_borrowed) == "no-loan"
    assert reason_of(desk.office.running.client.return_borrowed, "F") == "no-loan"


@pytest.mark.parametrize("seats", [1, 2])
def test_a_lease_returns_its_loan_to_an_older_server(open_desk, seats):
    desk = open_desk(seats)
    lease = desk.borrowed_lease()
    desk.ignore_replaces()
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert desk.seats() == (1, 0)
    assert desk.files() == []


@pytest.mark.parametrize("is_away_at_first", [True, False])
def test_a_return_that_reaches_no_server_leaves_the_loan(desk, is_away_at_first):
    lease = desk.borrowed_lease()
    desk.trouble("away" if is_away_at_first else "", 20)
    desk.fail("" if is_away_at_first else "away", lease.return_borrowed)
    desk.office.wait(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is True
    assert desk.seats() == (1, 1)
    assert [seat.problem for seat in desk.start().borrowed()] == [""]
    assert reason_of(desk.start().return_borrowed, "F") == "loan-in-use"


@pytest.mark.parametrize("fault", ["deaf", "slow"])
def test_an_unanswered_return_leaves_the_lease_one_ttl_and_is_repeated(desk, fault):
    lease = desk.borrowed_lease()
    assert "retried in the background" in desk.fail(fault, lease.return_borrowed).advice
    assert 0 < lease.expires_in() < TTL_S
    assert "return is not confirmed" in desk.start().borrowed()[0].problem
    desk.office.wait(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert desk.seats() == (1, 0)
    assert desk.files() == []


def test_only_its_user_returns_a_loan_and_one_that_has_ended_needs_no_server(desk):
    desk.start().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_user_id", return_value="other"):
        assert reason_of(desk.start().return_borrowed, "F") == "loan-foreign"
    assert reason_of(desk.start().return_borrowed, "G") == "no-loan"
    desk.trouble("away")
    assert "stays borrowed" in desk.fail("", desk.start().return_borrowed, feature="F").advice
    desk.office.sleep(HOUR_S)
    assert len(desk.start().return_borrowed("F")) == 1
    assert desk.files() == []


@pytest.mark.parametrize(
    "change, fault, hours",
    [("borrow", "deaf", 0), ("extend", "away", 1), ("extend", "deaf", 2), ("return", "away", 0)],
)
def test_the_next_start_finishes_what_a_killed_program_began(desk, change, fault, hours):
    lease = desk.checkout() if change == "borrow" else desk.borrowed_lease()
    if change == "return":
        desk.kill_during(fault, lease.return_borrowed)
    else:
        desk.kill_during(fault, lease.borrow, for_s=2 * HOUR_S)
    assert round(desk.checkout().expires_in() / HOUR_S) == hours
    assert desk.seats() == (1, min(1, hours))


# --- use ------------------------------------------------------------------------------------------


def test_windows_of_one_group_share_a_loan_and_take_no_free_seat(open_desk):
    desk = open_desk(seats=3, dup_group="UHD")
    first, second = desk.borrowed_lease(), desk.checkout()
    assert second.is_borrowed is True
    assert desk.seats() == (1, 1)
    assert reason_of(second.return_borrowed) == "loan-in-use"
    assert second.valid is True
    assert second.is_borrowed is True
    desk.trouble("away")
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        desk.checkout(display=":1", timeout=1)
    with pytest.raises(TriadUnavailable, match="only 1 of the 2"):
        desk.checkout(count=2, timeout=1)
    desk.trouble("")
    first.checkin()
    second.return_borrowed()
    assert desk.seats() == (1, 0)


def test_a_loan_that_nobody_uses_is_kept_for_the_road(open_desk):
    desk = open_desk(seats=3, dup_group="UHD")
    desk.start().borrow("F", for_s=HOUR_S)
    assert not desk.checkout().is_borrowed


def test_without_a_group_one_program_uses_a_loan(desk):
    first = desk.borrowed_lease()
    with pytest.raises(SeatsTaken, match="another application is using it"):
        desk.checkout()
    first.checkin()
    assert desk.checkout().is_borrowed


def test_a_lease_that_loses_its_server_goes_on_with_an_unused_loan(open_desk):
    desk = open_desk(seats=2)
    desk.start().borrow("F", for_s=HOUR_S)
    lease = desk.checkout()
    desk.trouble("away")
    for _ in range(8):
        desk.office.wait(TTL_S / 4)
        assert lease.valid
    assert lease.is_borrowed is True
    assert round(lease.expires_in() / HOUR_S) == 1


def test_a_shared_loan_that_runs_out_is_returned_by_its_last_user(open_desk):
    desk = open_desk(dup_group="UH")
    first = desk.checkout()
    first.borrow(for_s=100)
    second = desk.checkout()
    desk.trouble("away", 102)
    desk.office.wait(101)
    assert first.valid is False
    assert second.valid is False
    assert desk.seats() == (1, 1)
    desk.office.wait(TTL_S / 2)  # the server would keep the loan for a whole ttl
    assert first.valid is True
    assert second.valid is True
    assert desk.seats() == (1, 0)


def test_notes_without_their_loan_are_removed(desk):
    client = desk.start()
    path = Path(client.borrow("F", for_s=HOUR_S).path)
    assert len(client.borrowed()) == 1
    assert ".notes" in desk.files()
    path.unlink()
    assert client.borrowed() == ()
    assert desk.files() == []


@pytest.mark.parametrize("is_extending", [False, True])
def test_the_next_checkout_ends_a_loan_that_the_administrator_has_removed(open_desk, is_extending):
    desk = open_desk(seats=2)
    lease = desk.borrowed_lease()
    if is_extending:
        desk.kill_during("deaf", lease.borrow, for_s=2 * HOUR_S)
    else:
        lease.checkin()
    desk.site.run(desk.site.admin.remove(feature="F", user="ann", host=None, force=True))
    desk.checkout().checkin()
    desk.trouble("away")
    with pytest.raises(TriadUnavailable):
        desk.checkout(timeout=1)


def test_a_checkout_leaves_a_loan_that_the_servers_still_have(open_desk):
    desk = open_desk(seats=2)
    desk.start().borrow("F", for_s=HOUR_S)
    desk.checkout().checkin()
    assert desk.hours_left() == [1]
    assert desk.seats() == (1, 1)


def test_damaged_files_and_other_features_stand_in_nobody_s_way(desk):
    path = Path(desk.start().borrow("F", for_s=HOUR_S).path)
    path.with_stem("0").write_text("{")
    assert [bool(seat.problem) for seat in desk.start().borrowed()] == [True, False]
    with pytest.raises(CheckoutDenied) as caught:
        desk.start().checkout("G")
    assert path.name not in str(caught.value)
    lease = desk.checkout()
    lease.return_borrowed()
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == [".json"]


def test_a_lease_returns_its_loan_although_the_user_has_deleted_the_file(desk):
    lease = desk.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    lease.return_borrowed()
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


def test_of_several_loans_each_lease_keeps_the_seat_of_its_own(open_desk):
    desk = open_desk(seats=4)
    client = desk.start()
    for _ in range(4):
        client.borrow("F", for_s=HOUR_S)
    leases = [desk.office.keep(client.checkout("F", offline="prefer")) for _ in range(3)]
    leases.pop(0).checkin()
    assert len(client.return_borrowed("F")) == 4
    assert [(each.valid, each.is_borrowed) for each in leases] == [(True, False)] * 2
    assert desk.seats() == (2, 0)
    assert desk.files() == []


def test_a_lease_goes_from_a_loan_that_ends_to_the_next_and_lets_go_of_the_first(open_desk):
    desk = open_desk(seats=2)
    lease = desk.checkout()
    lease.borrow(for_s=100)
    desk.start().borrow("F", for_s=HOUR_S)
    desk.trouble("away")
    desk.office.wait(110)
    assert lease.valid is True
    assert round(lease.expires_in() / HOUR_S) == 1
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        desk.checkout(timeout=1)


@pytest.mark.parametrize("reacquire, seats", [("auto", 1), ("never", 0)])
def test_a_lease_that_is_lost_before_its_loan_is_settled(desk, reacquire, seats):
    lease = desk.checkout(reacquire=reacquire)
    desk.fail("deaf", lease.borrow, for_s=HOUR_S)
    desk.trouble("away", TTL_S + 5)
    desk.office.wait(TTL_S + 2)
    assert not lease.valid
    desk.office.wait(25)
    assert lease.valid == bool(seats)
    assert lease.is_borrowed is False
    if seats:  # a client without a lease leaves the rest to the next checkout
        assert desk.seats() == (1, 0)
        assert desk.files() == []


@pytest.mark.parametrize("fault, left_s", [("away", HOUR_S), ("deaf", 2 * HOUR_S)])
def test_an_extension_that_is_settled_late_gains_no_time(desk, fault, left_s):
    desk.kill_during(fault, desk.borrowed_lease().borrow, for_s=2 * HOUR_S)
    began = desk.office.now - 21.5
    desk.office.sleep(600)
    lease = desk.checkout()
    assert desk.office.now + lease.expires_in() == pytest.approx(began + left_s, abs=10)


def test_an_extension_that_never_arrived_does_not_revive_a_loan_that_has_ended(desk):
    desk.kill_during("away", desk.borrowed_lease().borrow, for_s=2 * HOUR_S)
    desk.office.sleep(HOUR_S)
    assert desk.checkout().is_borrowed is False
    assert desk.seats() == (1, 0)
