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
def test_lease_keeps_regular_seat_if_borrow_times_out(borrower, fault):
    lease = borrower.checkout()
    error = borrower.fail_with_fault(fault, lease.borrow, for_s=HOUR_S)

    # A request that may have reached the server blocks other operations until it is undone.
    if fault != "offline":
        assert "undone automatically" in error.advice
        assert config_error_reason(lease.borrow, for_s=HOUR_S, timeout=1) == "loan-busy"
        reason = config_error_reason(borrower.start_client().return_borrowed, "F", timeout=1)
        assert reason == "loan-busy"
    assert bool(borrower.stored_file_suffixes()) is (fault != "offline")

    # The network recovers after 20 s.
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


@pytest.mark.parametrize("closes_client", [False, True])
def test_checkin_or_close_frees_seat_of_unconfirmed_borrow(borrower, closes_client):
    lease = borrower.checkout()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")  # Restore the network.
    if closes_client:
        borrower.simulation.current_process.client.close()
    else:
        lease.checkin()
    borrower.simulation.advance(5)
    assert borrower.used_and_borrowed_counts() == (0, 0)


@pytest.mark.parametrize("next_call", ["borrow", "checkout"])
def test_next_process_returns_seat_of_unconfirmed_borrow(borrower, next_call):
    error = borrower.fail_with_fault(
        "drop-responses", borrower.start_client().borrow, feature="F", for_s=HOUR_S
    )
    assert "borrow --return F" in error.advice
    assert borrower.used_and_borrowed_counts() == (1, 1)
    borrower.set_network_fault("")  # Restore the network.
    if next_call == "borrow":
        borrower.start_client().borrow("F", for_s=2 * HOUR_S)
        assert borrower.used_and_borrowed_counts() == (1, 1)
        assert borrower.borrowed_hours_left() == [2]
    else:
        assert not borrower.checkout().is_borrowed
        assert borrower.used_and_borrowed_counts() == (1, 0)
        assert borrower.stored_file_suffixes() == []


def test_lease_keeps_regular_seat_if_borrow_fails_on_full_disk(borrower):
    lease = borrower.checkout()
    with full_disk():
        assert config_error_reason(lease.borrow, for_s=HOUR_S) == "loan-not-saved"
    borrower.simulation.advance(2)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize(
    "borrow_options, is_converted",
    [({"count": 2}, True), ({"count": 1}, False), ({"count": 3}, False)],
)
def test_client_borrow_converts_lease_only_if_seat_count_matches(
    make_borrower, borrow_options, is_converted
):
    borrower = make_borrower(seats=5)
    lease = borrower.checkout(count=2, version="1.0")
    seat = borrower.simulation.current_process.client.borrow("F", for_s=HOUR_S, **borrow_options)
    assert lease.is_borrowed == is_converted
    assert seat.version == ("1.0" if is_converted else "0")
    assert borrower.used_and_borrowed_counts() == (
        2 if is_converted else 2 + borrow_options["count"],
        1,
    )


def test_lease_is_invalid_while_undoing_borrow_frees_its_seat(borrower, caplog):
    """An old server cannot convert a seat, so the client returns it and checks out again."""
    lease = borrower.checkout()
    usage_and_validity = set()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.disable_seat_replacement()
    borrower.simulation.after_request = lambda: usage_and_validity.add(
        (borrower.server.seats_in_use(), lease.valid)
    )
    with caplog.at_level(logging.WARNING):
        borrower.simulation.advance(45)

    assert (0, False) in usage_and_validity
    assert (0, True) not in usage_and_validity
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []
    assert "older than 0.4.0" in caplog.text


# --- extend ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("offline", ["prefer", "auto"])
def test_successive_processes_extend_same_borrowed_seat(make_borrower, offline):
    borrower = make_borrower(seats=3)
    for hours in (1, 2, 3):
        lease = borrower.checkout(offline=offline)
        lease.borrow(for_s=hours * HOUR_S)
        assert round(lease.expires_in() / HOUR_S) == hours
        borrower.simulation.advance(1)
        assert borrower.used_and_borrowed_counts() == (1, 1)
        assert borrower.borrowed_hours_left() == [hours]
        borrower.simulation.current_process.client.close()


def test_lease_borrow_does_not_extend_unused_borrow_of_more_seats(make_borrower):
    borrower = make_borrower(seats=3)
    borrower.start_client().borrow("F", for_s=HOUR_S, count=2)
    borrower.checkout().borrow(for_s=2 * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (3, 2)
    assert borrower.borrowed_hours_left() == [1, 2]


@pytest.mark.parametrize(
    "fault, expected_hours", [("offline", 1), ("drop-responses", 2), ("delay-requests", 2)]
)
def test_timed_out_extension_takes_effect_if_server_received_it(borrower, fault, expected_hours):
    lease = borrower.checkout_and_borrow()
    error = borrower.fail_with_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    assert "keeps its current expiry" in error.advice
    assert borrower.borrowed_hours_left() == [1]

    # The network recovers after 20 s. The delay must not be added to the borrow period.
    borrower.simulation.advance(45)
    assert round(lease.expires_in() / HOUR_S) == expected_hours
    assert borrower.borrowed_hours_left() == [expected_hours]
    assert lease.expires_in() < expected_hours * HOUR_S - 45
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [store.read_extension() for store in files.iter_stored_seats()] == [None]


@pytest.mark.parametrize("fault", ["drop-responses", "delay-requests"])
def test_return_after_unconfirmed_extension_frees_seat(borrower, fault):
    borrower.kill_during_fault(fault, borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


def test_seat_file_is_kept_until_unconfirmed_extension_expires(borrower):
    """The seat is borrowed for one hour, but the server may have extended it to two."""
    borrower.kill_during_fault(
        "drop-responses", borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S
    )
    client = borrower.start_client()
    for has_files in (True, False):
        borrower.simulation.suspend_clients(HOUR_S)
        # Listing reports an expired seat one last time, and deletes its files.
        assert len(client.borrowed()) == 1
        assert bool(borrower.stored_file_suffixes()) is has_files


@pytest.mark.parametrize("requested_hours, expected_hours", [(3, 3), (1, 2)])
def test_extension_on_old_server_keeps_longer_of_two_seats(
    make_borrower, caplog, requested_hours, expected_hours
):
    """An old server grants a second seat instead of extending, so the client returns one."""
    borrower = make_borrower(seats=2)
    lease = borrower.checkout()
    lease.borrow(for_s=2 * HOUR_S)
    borrower.disable_seat_replacement()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=requested_hours * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert borrower.borrowed_hours_left() == [expected_hours]
    assert lease.valid is True
    assert "issued a second seat" in caplog.text

    lease.checkin()
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)


def test_denied_extension_keeps_original_expiry(borrower):
    lease = borrower.checkout_and_borrow()

    # The extension now needs a second seat, which the pool does not have.
    borrower.disable_seat_replacement()
    with pytest.raises(CheckoutDenied, match="keeps its current expiry"):
        lease.borrow(for_s=2 * HOUR_S)

    borrower.simulation.advance(1)
    assert lease.is_borrowed is True
    assert borrower.borrowed_hours_left() == [1]
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [store.read_extension() for store in files.iter_stored_seats()] == [None]


def test_extension_succeeds_without_metadata_file(borrower):
    Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).with_suffix(".notes").unlink()
    borrower.checkout(offline="prefer").borrow(for_s=2 * HOUR_S)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert borrower.borrowed_hours_left() == [2]


# --- return ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("by_lease", [True, False])
def test_return_converts_seat_for_open_lease_ahead_of_queue(borrower, by_lease):
    lease = borrower.checkout_and_borrow()
    assert borrower.server.checkout("other-user", user="bob", queue=True) == 202  # Queued.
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
    # Nothing is left to return.
    assert config_error_reason(lease.return_borrowed) == "no-loan"
    reason = config_error_reason(borrower.simulation.current_process.client.return_borrowed, "F")
    assert reason == "no-loan"


@pytest.mark.parametrize("seats", [1, 2])
def test_return_to_old_server_leaves_lease_with_regular_seat(make_borrower, seats):
    borrower = make_borrower(seats)
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    lease.return_borrowed()

    assert lease.valid is True
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("starts_offline", [True, False])
def test_seat_stays_borrowed_if_return_reaches_no_server(borrower, starts_offline):
    """The network fails either before the call, or just as it sends the request."""
    lease = borrower.checkout_and_borrow()
    borrower.set_network_fault("offline" if starts_offline else "", seconds=20)
    borrower.fail_with_fault("" if starts_offline else "offline", lease.return_borrowed)
    borrower.simulation.advance(2 * TTL_S)

    assert lease.valid is True
    assert lease.is_borrowed is True
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert [seat.problem for seat in borrower.start_client().borrowed()] == [""]
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


@pytest.mark.parametrize("fault", ["drop-responses", "delay-requests"])
def test_unconfirmed_return_limits_lease_to_one_ttl_and_is_retried(borrower, fault):
    lease = borrower.checkout_and_borrow()
    error = borrower.fail_with_fault(fault, lease.return_borrowed)
    assert "retried in the background" in error.advice
    assert 0 < lease.expires_in() < TTL_S
    assert "return is not confirmed" in borrower.start_client().borrowed()[0].problem

    borrower.simulation.advance(2 * TTL_S)
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_return_rejects_other_user_and_unborrowed_feature(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_user_id", return_value="other"):
        assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-foreign"
    assert config_error_reason(borrower.start_client().return_borrowed, "G") == "no-loan"


def test_offline_return_succeeds_only_after_seat_expires(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable) as exc_info:
        borrower.start_client().return_borrowed("F", timeout=1)
    assert "stays borrowed" in exc_info.value.advice

    borrower.simulation.suspend_clients(HOUR_S)
    assert len(borrower.start_client().return_borrowed("F")) == 1
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize(
    "operation, fault, expected_hours",
    [
        ("borrow", "drop-responses", 0),
        ("extend", "offline", 1),
        ("extend", "drop-responses", 2),
        ("return", "offline", 0),
    ],
)
def test_next_checkout_reconciles_operation_of_killed_process(
    borrower, operation, fault, expected_hours
):
    lease = borrower.checkout() if operation == "borrow" else borrower.checkout_and_borrow()
    if operation == "return":
        borrower.kill_during_fault(fault, lease.return_borrowed)
    else:
        borrower.kill_during_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    # Zero hours means that the checkout gets a regular seat.
    assert round(borrower.checkout().expires_in() / HOUR_S) == expected_hours
    assert borrower.used_and_borrowed_counts() == (1, min(1, expected_hours))


# --- use ------------------------------------------------------------------------------------------


def test_processes_in_same_dup_group_share_borrowed_seat(make_borrower):
    # Checkouts with the same user, host and display share a seat.
    borrower = make_borrower(seats=3, dup_group="UHD")
    first_lease = borrower.checkout_and_borrow()
    second_lease = borrower.checkout()
    assert second_lease.is_borrowed is True
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert config_error_reason(second_lease.return_borrowed) == "loan-in-use"
    assert second_lease.valid is True
    assert second_lease.is_borrowed is True

    # Another display, or a larger checkout, cannot share it.
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable, match="another application is using it"):
        borrower.checkout(display=":1", timeout=1)
    with pytest.raises(TriadUnavailable, match="only 1 of the 2"):
        borrower.checkout(count=2, timeout=1)

    # The last process that uses the seat can return it.
    borrower.set_network_fault("")  # Restore the network.
    first_lease.checkin()
    second_lease.return_borrowed()
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_checkout_prefers_free_seat_to_unused_borrowed_seat(make_borrower):
    borrower = make_borrower(seats=3, dup_group="UHD")
    borrower.start_client().borrow("F", for_s=HOUR_S)
    assert not borrower.checkout().is_borrowed


def test_borrowed_seat_serves_one_process_at_a_time_without_dup_group(borrower):
    first_lease = borrower.checkout_and_borrow()
    with pytest.raises(SeatsTaken, match="another application is using it"):
        borrower.checkout()
    first_lease.checkin()
    assert borrower.checkout().is_borrowed


def test_lease_falls_back_to_unused_borrowed_seat_when_offline(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    lease = borrower.checkout()
    borrower.set_network_fault("offline")
    for _ in range(8):
        borrower.simulation.advance(TTL_S / 4)
        assert lease.valid

    assert lease.is_borrowed is True
    assert round(lease.expires_in() / HOUR_S) == 1


def test_expired_shared_seat_is_returned_when_network_recovers(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first_lease = borrower.checkout()
    first_lease.borrow(for_s=100)
    second_lease = borrower.checkout()
    borrower.set_network_fault("offline", seconds=102)
    borrower.simulation.advance(101)
    assert first_lease.valid is False
    assert second_lease.valid is False
    assert borrower.used_and_borrowed_counts() == (1, 1)

    # Without a return, the server would reserve the seat for a whole TTL.
    borrower.simulation.advance(TTL_S / 2)
    assert first_lease.valid is True
    assert second_lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_listing_deletes_orphaned_metadata_file(borrower):
    client = borrower.start_client()
    path = Path(client.borrow("F", for_s=HOUR_S).path)
    assert len(client.borrowed()) == 1
    assert ".notes" in borrower.stored_file_suffixes()

    path.unlink()
    assert client.borrowed() == ()
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("is_extending", [False, True])
def test_online_checkout_discards_borrowed_seat_removed_by_administrator(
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


def test_online_checkout_keeps_borrowed_seat_known_to_server(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.checkout().checkin()
    assert borrower.borrowed_hours_left() == [1]
    assert borrower.used_and_borrowed_counts() == (1, 1)


def test_corrupt_seat_file_does_not_affect_other_borrowed_seat(borrower):
    path = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path)
    path.with_stem("0").write_text("{")
    assert [bool(seat.problem) for seat in borrower.start_client().borrowed()] == [True, False]
    # The error for another feature does not mention the borrowed seat.
    with pytest.raises(CheckoutDenied) as exc_info:
        borrower.start_client().checkout("G")
    assert path.name not in str(exc_info.value)

    lease = borrower.checkout()
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    # Only the corrupt file remains.
    assert borrower.stored_file_suffixes() == [".json"]


def test_lease_returns_borrowed_seat_after_its_file_is_deleted(borrower):
    lease = borrower.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_returning_all_borrowed_seats_keeps_seats_of_open_leases(make_borrower):
    borrower = make_borrower(seats=4)
    client = borrower.start_client()
    for _ in range(4):
        client.borrow("F", for_s=HOUR_S)
    leases = [
        borrower.simulation.track_lease(client.checkout("F", offline="prefer")) for _ in range(3)
    ]
    leases.pop(0).checkin()

    assert len(client.return_borrowed("F")) == 4
    assert [(lease.valid, lease.is_borrowed) for lease in leases] == [(True, False)] * 2
    assert borrower.used_and_borrowed_counts() == (2, 0)
    assert borrower.stored_file_suffixes() == []


def test_lease_switches_to_next_borrowed_seat_at_expiry_and_locks_it(make_borrower):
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


@pytest.mark.parametrize("reacquire, expected_seats", [("auto", 1), ("never", 0)])
def test_lease_lost_during_unconfirmed_borrow_obeys_reacquire_option(
    borrower, reacquire, expected_seats
):
    lease = borrower.checkout(reacquire=reacquire)
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("offline", seconds=TTL_S + 5)
    borrower.simulation.advance(TTL_S + 2)
    assert not lease.valid

    borrower.simulation.advance(25)
    assert lease.valid == bool(expected_seats)
    assert lease.is_borrowed is False

    if expected_seats:  # A client without a lease leaves the cleanup to the next checkout.
        assert borrower.used_and_borrowed_counts() == (1, 0)
        assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("fault, period_s", [("offline", HOUR_S), ("drop-responses", 2 * HOUR_S)])
def test_late_reconciliation_of_extension_adds_no_borrow_time(borrower, fault, period_s):
    borrower.kill_during_fault(fault, borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    # The kill and the network's recovery took 21.5 s.
    requested_at = borrower.simulation.now - 21.5
    borrower.simulation.suspend_clients(600)
    lease = borrower.checkout()
    assert borrower.simulation.now + lease.expires_in() == pytest.approx(
        requested_at + period_s, abs=10
    )


def test_unsent_extension_does_not_revive_expired_seat(borrower):
    borrower.kill_during_fault("offline", borrower.checkout_and_borrow().borrow, for_s=2 * HOUR_S)
    borrower.simulation.suspend_clients(HOUR_S)
    assert borrower.checkout().is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (1, 0)
