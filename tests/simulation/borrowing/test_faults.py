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
    borrower,  # noqa: F401 - a fixture
    config_error_reason,
    full_disk,
    make_borrower,  # noqa: F401 - a fixture
)
from tests.support.simulated.clients import (
    TTL_S,
)

# --- borrow ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["offline", "drop-responses", "delay-requests"])
def test_a_lease_keeps_its_seat_if_its_loan_is_not_answered(borrower, fault):
    lease = borrower.checkout()
    error = borrower.fail_with_fault(fault, lease.borrow, for_s=HOUR_S)
    if fault != "offline":
        assert "undone automatically" in error.advice
        assert config_error_reason(lease.borrow, for_s=HOUR_S, timeout=1) == "loan-busy"
        assert (
            config_error_reason(borrower.start_client().return_borrowed, "F", timeout=1)
            == "loan-busy"
        )
    assert bool(borrower.stored_file_suffixes()) is (fault != "offline")
    for _ in range(8):
        borrower.simulation.advance(TTL_S / 4)
        assert lease.valid is True
        assert lease.is_borrowed is False
        assert borrower.used_and_borrowed_counts()[0] == 1
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []
    lease.borrow(for_s=HOUR_S)
    assert lease.is_borrowed is True
    assert borrower.used_and_borrowed_counts() == (1, 1)


@pytest.mark.parametrize("closes", [False, True])
def test_a_lease_that_ends_frees_the_loan_that_was_not_answered(borrower, closes):
    lease = borrower.checkout()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")
    borrower.simulation.current_process.client.close() if closes else lease.checkin()
    borrower.simulation.advance(5)
    assert borrower.used_and_borrowed_counts() == (0, 0)


@pytest.mark.parametrize("then", ["borrow", "checkout"])
def test_a_new_loan_without_an_answer_is_returned_by_the_next_program(borrower, then):
    error = borrower.fail_with_fault(
        "drop-responses", borrower.start_client().borrow, feature="F", for_s=HOUR_S
    )
    assert "borrow --return F" in error.advice
    assert borrower.used_and_borrowed_counts() == (1, 1)
    borrower.set_network_fault("")
    if then == "borrow":
        borrower.start_client().borrow("F", for_s=2 * HOUR_S)
        assert borrower.used_and_borrowed_counts() == (1, 1)
        assert borrower.borrowed_hours_left() == [2]
    else:
        assert not borrower.checkout().is_borrowed
        assert borrower.used_and_borrowed_counts() == (1, 0)
        assert borrower.stored_file_suffixes() == []


def test_a_full_disk_leaves_the_lease_its_seat(borrower):
    lease = borrower.checkout()
    with full_disk():
        assert config_error_reason(lease.borrow, for_s=HOUR_S) == "loan-not-saved"
    borrower.simulation.advance(2)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize(
    "asked, is_taken", [({"count": 2}, True), ({"count": 1}, False), ({"count": 3}, False)]
)
def test_a_client_lends_the_lease_with_as_many_seats(make_borrower, asked, is_taken):
    borrower = make_borrower(seats=5)
    lease = borrower.checkout(count=2, version="1.0")
    seat = borrower.simulation.current_process.client.borrow("F", for_s=HOUR_S, **asked)
    assert lease.is_borrowed == is_taken
    assert seat.version == ("1.0" if is_taken else "0")
    assert borrower.used_and_borrowed_counts() == (2 if is_taken else 2 + asked["count"], 1)


def test_an_older_server_frees_the_seat_only_while_the_lease_is_not_valid(borrower, caplog):
    lease, seen = borrower.checkout(), set()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.disable_seat_replacement()
    borrower.simulation.after_request = lambda: seen.add(
        (borrower.server.seats_in_use(), lease.valid)
    )
    with caplog.at_level(logging.WARNING):
        borrower.simulation.advance(45)
    assert (0, False) in seen
    assert (0, True) not in seen
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []
    assert "older than 0.4.0" in caplog.text


# --- extend ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("offline", ["prefer", "auto"])
def test_each_start_of_the_program_extends_the_same_loan(make_borrower, offline):
    borrower = make_borrower(seats=3)
    for hours in (1, 2, 3):
        lease = borrower.checkout(offline=offline)
        lease.borrow(for_s=hours * HOUR_S)
        assert round(lease.expires_in() / HOUR_S) == hours
        borrower.simulation.advance(1)
        assert borrower.used_and_borrowed_counts() == (1, 1)
        assert borrower.borrowed_hours_left() == [hours]
        borrower.simulation.current_process.client.close()


def test_a_loan_of_more_seats_is_not_extended_for_a_lease_that_does_not_use_it(make_borrower):
    borrower = make_borrower(seats=3)
    borrower.start_client().borrow("F", for_s=HOUR_S, count=2)
    borrower.checkout().borrow(for_s=2 * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (3, 2)
    assert borrower.borrowed_hours_left() == [1, 2]


@pytest.mark.parametrize(
    "fault, hours", [("offline", 1), ("drop-responses", 2), ("delay-requests", 2)]
)
def test_a_lease_learns_what_became_of_its_extension(borrower, fault, hours):
    lease = borrower.checkout_and_borrow()
    error = borrower.fail_with_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    assert "keeps its current expiry" in error.advice
    assert borrower.borrowed_hours_left() == [1]
    borrower.simulation.advance(45)
    assert round(lease.expires_in() / HOUR_S) == hours
    assert borrower.borrowed_hours_left() == [hours]
    assert lease.expires_in() < hours * HOUR_S - 45
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


@pytest.mark.parametrize("fault", ["drop-responses", "delay-requests"])
def test_a_return_after_an_unanswered_extension_ends_the_whole_loan(borrower, fault):
    borrower.kill_during_fault(fault, borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


def test_a_loan_is_remembered_until_the_end_of_its_unanswered_extension(borrower):
    borrower.kill_during_fault(
        "drop-responses", borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S
    )
    client = borrower.start_client()
    for is_kept in (True, False):
        borrower.simulation.suspend_clients(HOUR_S)
        assert len(client.borrowed()) == 1
        assert bool(borrower.stored_file_suffixes()) is is_kept


@pytest.mark.parametrize("asked, hours", [(3, 3), (1, 2)])
def test_of_two_seats_that_an_older_server_lends_the_longer_stays(
    make_borrower, caplog, asked, hours
):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout()
    lease.borrow(for_s=2 * HOUR_S)
    borrower.disable_seat_replacement()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=asked * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert borrower.borrowed_hours_left() == [hours]
    assert lease.valid is True
    assert "issued a second seat" in caplog.text
    lease.checkin()
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)


def test_a_denied_extension_leaves_the_loan(borrower):
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    with pytest.raises(CheckoutDenied, match="keeps its current expiry"):
        lease.borrow(for_s=2 * HOUR_S)
    borrower.simulation.advance(1)
    assert lease.is_borrowed is True
    assert borrower.borrowed_hours_left() == [1]
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_a_loan_without_notes_is_extended(borrower):
    Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).with_suffix(".notes").unlink()
    borrower.checkout(offline="prefer").borrow(for_s=2 * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert borrower.borrowed_hours_left() == [2]


# --- return ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("by_lease", [True, False])
def test_a_lease_returns_its_loan_and_keeps_the_seat_before_those_who_wait(borrower, by_lease):
    lease = borrower.checkout_and_borrow()
    assert borrower.server.checkout("theirs", user="bob", queue=True) == 202
    if by_lease:
        lease.return_borrowed()
    else:
        borrower.simulation.current_process.client.return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []
    borrower.simulation.advance(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert config_error_reason(lease.return_borrowed) == "no-loan"
    assert (
        config_error_reason(borrower.simulation.current_process.client.return_borrowed, "F")
        == "no-loan"
    )


@pytest.mark.parametrize("seats", [1, 2])
def test_a_lease_returns_its_loan_to_an_older_server(make_borrower, seats):
    borrower = make_borrower(seats)
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("is_away_at_first", [True, False])
def test_a_return_that_reaches_no_server_leaves_the_loan(borrower, is_away_at_first):
    lease = borrower.checkout_and_borrow()
    borrower.set_network_fault("offline" if is_away_at_first else "", 20)
    borrower.fail_with_fault("" if is_away_at_first else "offline", lease.return_borrowed)
    borrower.simulation.advance(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is True
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [seat.problem for seat in borrower.start_client().borrowed()] == [""]
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


@pytest.mark.parametrize("fault", ["drop-responses", "delay-requests"])
def test_an_unanswered_return_leaves_the_lease_one_ttl_and_is_repeated(borrower, fault):
    lease = borrower.checkout_and_borrow()
    assert (
        "retried in the background" in borrower.fail_with_fault(fault, lease.return_borrowed).advice
    )
    assert 0 < lease.expires_in() < TTL_S
    assert "return is not confirmed" in borrower.start_client().borrowed()[0].problem
    borrower.simulation.advance(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_only_its_user_returns_a_loan_and_one_that_has_ended_needs_no_server(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_user_id", return_value="other"):
        assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-foreign"
    assert config_error_reason(borrower.start_client().return_borrowed, "G") == "no-loan"
    borrower.set_network_fault("offline")
    assert (
        "stays borrowed"
        in borrower.fail_with_fault("", borrower.start_client().return_borrowed, feature="F").advice
    )
    borrower.simulation.suspend_clients(HOUR_S)
    assert len(borrower.start_client().return_borrowed("F")) == 1
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize(
    "change, fault, hours",
    [
        ("borrow", "drop-responses", 0),
        ("extend", "offline", 1),
        ("extend", "drop-responses", 2),
        ("return", "offline", 0),
    ],
)
def test_the_next_start_finishes_what_a_killed_program_began(borrower, change, fault, hours):
    lease = borrower.checkout() if change == "borrow" else borrower.checkout_and_borrow()
    if change == "return":
        borrower.kill_during_fault(fault, lease.return_borrowed)
    else:
        borrower.kill_during_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    assert round(borrower.checkout().expires_in() / HOUR_S) == hours
    assert borrower.used_and_borrowed_counts() == (1, min(1, hours))


# --- use ------------------------------------------------------------------------------------------


def test_windows_of_one_group_share_a_loan_and_take_no_free_seat(make_borrower):
    borrower = make_borrower(seats=3, dup_group="UHD")
    first, second = borrower.checkout_and_borrow(), borrower.checkout()
    assert second.is_borrowed is True
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert config_error_reason(second.return_borrowed) == "loan-in-use"
    assert second.valid is True
    assert second.is_borrowed is True
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        borrower.checkout(display=":1", timeout=1)
    with pytest.raises(TriadUnavailable, match="only 1 of the 2"):
        borrower.checkout(count=2, timeout=1)
    borrower.set_network_fault("")
    first.checkin()
    second.return_borrowed()
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_a_loan_that_nobody_uses_is_kept_for_the_road(make_borrower):
    borrower = make_borrower(seats=3, dup_group="UHD")
    borrower.start_client().borrow("F", for_s=HOUR_S)
    assert not borrower.checkout().is_borrowed


def test_without_a_group_one_program_uses_a_loan(borrower):
    first = borrower.checkout_and_borrow()
    with pytest.raises(SeatsTaken, match="another application is using it"):
        borrower.checkout()
    first.checkin()
    assert borrower.checkout().is_borrowed


def test_a_lease_that_loses_its_server_goes_on_with_an_unused_loan(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    lease = borrower.checkout()
    borrower.set_network_fault("offline")
    for _ in range(8):
        borrower.simulation.advance(TTL_S / 4)
        assert lease.valid
    assert lease.is_borrowed is True
    assert round(lease.expires_in() / HOUR_S) == 1


def test_a_shared_loan_that_runs_out_is_returned_by_its_last_user(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first = borrower.checkout()
    first.borrow(for_s=100)
    second = borrower.checkout()
    borrower.set_network_fault("offline", 102)
    borrower.simulation.advance(101)
    assert first.valid is False
    assert second.valid is False
    assert borrower.used_and_borrowed_counts() == (1, 1)
    borrower.simulation.advance(TTL_S / 2)  # the server would keep the loan for a whole ttl
    assert first.valid is True
    assert second.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_notes_without_their_loan_are_removed(borrower):
    client = borrower.start_client()
    path = Path(client.borrow("F", for_s=HOUR_S).path)
    assert len(client.borrowed()) == 1
    assert ".notes" in borrower.stored_file_suffixes()
    path.unlink()
    assert client.borrowed() == ()
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("is_extending", [False, True])
def test_the_next_checkout_ends_a_loan_that_the_administrator_has_removed(
    make_borrower, is_extending
):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow()
    if is_extending:
        borrower.kill_during_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    else:
        lease.checkin()
    borrower.server.run(
        borrower.server.admin.remove(feature="F", user="ann", host=None, force=True)
    )
    borrower.checkout().checkin()
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable):
        borrower.checkout(timeout=1)


def test_a_checkout_leaves_a_loan_that_the_servers_still_have(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.checkout().checkin()
    assert borrower.borrowed_hours_left() == [1]
    assert borrower.used_and_borrowed_counts() == (1, 1)


def test_damaged_files_and_other_features_stand_in_nobody_s_way(borrower):
    path = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path)
    path.with_stem("0").write_text("{")
    assert [bool(seat.problem) for seat in borrower.start_client().borrowed()] == [True, False]
    with pytest.raises(CheckoutDenied) as caught:
        borrower.start_client().checkout("G")
    assert path.name not in str(caught.value)
    lease = borrower.checkout()
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == [".json"]


def test_a_lease_returns_its_loan_although_the_user_has_deleted_the_file(borrower):
    lease = borrower.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_of_several_loans_each_lease_keeps_the_seat_of_its_own(make_borrower):
    borrower = make_borrower(seats=4)
    client = borrower.start_client()
    for _ in range(4):
        client.borrow("F", for_s=HOUR_S)
    leases = [
        borrower.simulation.track_lease(client.checkout("F", offline="prefer")) for _ in range(3)
    ]
    leases.pop(0).checkin()
    assert len(client.return_borrowed("F")) == 4
    assert [(each.valid, each.is_borrowed) for each in leases] == [(True, False)] * 2
    assert borrower.used_and_borrowed_counts() == (2, 0)
    assert borrower.stored_file_suffixes() == []


def test_a_lease_goes_from_a_loan_that_ends_to_the_next_and_lets_go_of_the_first(make_borrower):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout()
    lease.borrow(for_s=100)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.advance(110)
    assert lease.valid is True
    assert round(lease.expires_in() / HOUR_S) == 1
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        borrower.checkout(timeout=1)


@pytest.mark.parametrize("reacquire, seats", [("auto", 1), ("never", 0)])
def test_a_lease_that_is_lost_before_its_loan_is_settled(borrower, reacquire, seats):
    lease = borrower.checkout(reacquire=reacquire)
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("offline", TTL_S + 5)
    borrower.simulation.advance(TTL_S + 2)
    assert not lease.valid
    borrower.simulation.advance(25)
    assert lease.valid == bool(seats)
    assert lease.is_borrowed is False
    if seats:  # a client without a lease leaves the rest to the next checkout
        assert borrower.used_and_borrowed_counts() == (1, 0)
        assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("fault, left_s", [("offline", HOUR_S), ("drop-responses", 2 * HOUR_S)])
def test_an_extension_that_is_settled_late_gains_no_time(borrower, fault, left_s):
    borrower.kill_during_fault(fault, borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    began = borrower.simulation.now - 21.5
    borrower.simulation.suspend_clients(600)
    lease = borrower.checkout()
    assert borrower.simulation.now + lease.expires_in() == pytest.approx(began + left_s, abs=10)


def test_an_extension_that_never_arrived_does_not_revive_a_loan_that_has_ended(borrower):
    borrower.kill_during_fault("offline", borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    borrower.simulation.suspend_clients(HOUR_S)
    assert borrower.checkout().is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
