"""Loans beside other leases, windows, users and older releases, in the virtual office."""

# ruff: noqa: F811 - the fixtures are imported

import logging
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

import pytest

from palclient import CheckoutDenied, PalError, Reacquired, SeatsTaken, TriadUnavailable
from palclient.client import wall_clock
from palclient.client.sessions import listeners
from palclient.client.sources.borrowed import files
from palclient.client.sources.selector import LicenseSourceSelector
from palclient.core.flow import FlowStep
from palclient.values import replace
from palserver.licensing.handlers import checkouts
from tests.support.simulated.borrowing import (  # noqa: F401 - fixtures
    HOUR_S,
    borrower,
    config_error_reason,
    full_disk,
    make_borrower,
)
from tests.support.simulated.clients import TTL_S, SimulatedTransport


@pytest.fixture
def events(monkeypatch):
    heard = []
    monkeypatch.setattr(listeners.ListenerRegistry, "deliver", lambda _, event: heard.append(event))
    return heard


def make_older(borrower, monkeypatch):
    """Let the server neither replace seats, nor tell who may borrow and share them."""
    grant_body = checkouts.build_grant_body

    def older_body(*arguments, **keywords):
        body = grant_body(*arguments, **keywords)
        return {name: body[name] for name in body.keys() - {"shared_by", "borrow_limit_s"}}

    borrower.disable_seat_replacement()
    monkeypatch.setattr(checkouts, "build_grant_body", older_body)


def set_clock_back(borrower, monkeypatch, by_s):
    monkeypatch.setattr(wall_clock, "read_clock", lambda: borrower.simulation.wall_s - by_s)


def list_requests(borrower, monkeypatch):
    """Return a list that collects the time and the method of each request."""
    sent, send = [], SimulatedTransport.exchange

    def exchange(network, call, wakeup):
        sent.append((borrower.simulation.now, call.request.method))
        return send(network, call, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
    return sent


def watch(borrower, lease):
    """Return a set that collects whether the lease is valid after each request."""
    seen = set()
    borrower.simulation.after_request = lambda: seen.add(lease.valid)
    return seen


# --- which seats become the loan ------------------------------------------------------------------


def test_a_client_lends_no_lease_that_may_not_use_loans_or_is_lost(make_borrower):
    borrower = make_borrower(seats=3)
    client = borrower.start_client()
    lost = borrower.simulation.track_lease(client.checkout("F", reacquire="never"))
    borrower.simulation.advance(1)
    borrower.simulation.suspend_clients(3 * TTL_S)
    online = borrower.simulation.track_lease(client.checkout("F", offline="never"))
    client.borrow("F", for_s=HOUR_S)
    assert lost.valid is False
    assert online.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (2, 1)
    online.borrow(for_s=2 * HOUR_S)
    assert borrower.borrowed_hours_left() == [1, 2]


def test_a_client_lends_the_lease_that_waits_for_no_answer(make_borrower):
    borrower = make_borrower(seats=2)
    client = borrower.start_client()
    busy, free = (borrower.simulation.track_lease(client.checkout("F")) for _ in range(2))
    borrower.fail_with_fault("drop-responses", busy.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")
    client.borrow("F", for_s=HOUR_S)
    assert busy.is_borrowed is False
    assert free.is_borrowed is True


@pytest.mark.parametrize("is_older", [True, False])
def test_a_lease_keeps_its_own_seat_if_the_server_lends_another(
    make_borrower, monkeypatch, caplog, is_older
):
    borrower = make_borrower(seats=3)
    make_older(borrower, monkeypatch) if is_older else borrower.disable_seat_replacement()
    lease = borrower.checkout()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=HOUR_S)
        assert ("a second seat was borrowed" in caplog.text) is is_older
        caplog.clear()
        borrower.start_client().borrow("F", for_s=HOUR_S)
    assert "a second seat was borrowed" not in caplog.text
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (3, 2)


def test_a_lease_whose_file_was_deleted_goes_on_with_a_new_loan(make_borrower):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    error = borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    assert "borrow --return F" in error.advice
    borrower.set_network_fault("")
    lease.borrow(for_s=2 * HOUR_S)
    assert round(lease.expires_in() / HOUR_S) == 2
    assert borrower.borrowed_hours_left() == [2]


def test_a_loan_that_cannot_be_stored_is_given_back(borrower):
    with full_disk():
        assert (
            config_error_reason(borrower.start_client().borrow, "F", for_s=HOUR_S)
            == "loan-not-saved"
        )
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


def test_a_loan_without_an_answer_is_listed_until_the_end_that_was_asked_for(borrower):
    borrower.fail_with_fault(
        "drop-responses", borrower.start_client().borrow, feature="F", for_s=HOUR_S
    )
    assert borrower.borrowed_hours_left() == [1]
    borrower.set_network_fault("")
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("timeout", [0, 0.5, 5])
def test_a_loan_waits_for_the_servers_as_long_as_its_timeout(borrower, timeout):
    borrower.set_network_fault("offline")
    began = borrower.simulation.now
    borrower.fail_with_fault("", borrower.start_client().borrow, timeout, feature="F", for_s=HOUR_S)
    assert borrower.simulation.now - began == pytest.approx(timeout, abs=0.1)


def test_a_user_who_may_not_borrow_is_not_told_that_the_program_is_forbidden(borrower):
    errors = []
    for rule in ("EXCLUDE_BORROW", "EXCLUDE"):
        borrower.server.options.write_text(f"{rule} F USER ann\n")
        borrower.server.stop()
        borrower.server.start()
        client = borrower.start_client()
        with pytest.raises(CheckoutDenied) as caught:
            client.checkout("F") if errors else client.borrow("F", for_s=HOUR_S)
        errors.append(caught.value)
    assert ["borrow" in each.user_message for each in errors] == [True, False]


def test_a_loan_of_more_seats_serves_a_smaller_checkout(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S, count=2)
    lease = borrower.checkout()
    assert lease.is_borrowed
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


@pytest.mark.parametrize("is_older", [True, False])
def test_a_second_window_is_told_if_the_server_is_too_old_to_share_a_loan(
    borrower, monkeypatch, is_older
):
    make_older(borrower, monkeypatch) if is_older else None
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.checkout()
    with pytest.raises(SeatsTaken, match="another application is using it") as caught:
        borrower.checkout()
    assert ("older than 0.4.0" in str(caught.value)) is is_older


def test_a_refused_loan_leaves_no_file(borrower):
    for feature in ("G", "F"):
        with pytest.raises(PalError):
            borrower.start_client().borrow(feature, for_s=HOUR_S, count=2)
        assert borrower.stored_file_suffixes() == []


def test_a_lease_that_extends_an_unused_loan_holds_it_and_tells_the_program(make_borrower, events):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S, version="1.0")
    seat = borrower.checkout().borrow(for_s=2 * HOUR_S)
    assert seat.version == "1.0"
    assert sum(isinstance(each, Reacquired) for each in events) == 1
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


def test_a_loan_serves_no_later_version_than_it_was_borrowed_for(make_borrower):
    borrower = make_borrower(seats=3, dup_group="UH")
    borrower.checkout(version="0.5").borrow(for_s=HOUR_S)
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable, match="cannot be used"):
        borrower.checkout(version="1.0", timeout=1)
    borrower.set_network_fault("")
    borrower.start_client().borrow("F", for_s=HOUR_S, version="1.0")
    assert not borrower.checkout(version="1.0").is_borrowed


# --- the end of a loan ----------------------------------------------------------------------------


@pytest.mark.parametrize("reacquire, loans", [("auto", 0), ("never", 1)])
def test_a_shared_loan_is_returned_early_only_when_all_windows_have_a_seat(
    make_borrower, reacquire, loans
):
    borrower = make_borrower(seats=2, dup_group="UH")
    first = borrower.checkout()
    first.borrow(for_s=100)
    second = borrower.checkout(reacquire=reacquire)
    borrower.simulation.advance(95)
    assert first.valid is True
    assert first.is_borrowed is False
    assert second.valid is True
    assert second.is_borrowed == bool(loans)
    assert borrower.used_and_borrowed_counts()[1] == loans
    assert len(borrower.borrowed_hours_left()) == loans


@pytest.mark.parametrize("seats, loans", [(1, 1), (2, 0)])
def test_a_loan_of_an_older_server_ends_early_only_for_a_free_seat(
    make_borrower, monkeypatch, seats, loans
):
    borrower = make_borrower(seats)
    make_older(borrower, monkeypatch)
    borrower.start_client().borrow("F", for_s=100)
    lease = borrower.checkout(offline="prefer")
    seen = watch(borrower, lease)
    borrower.simulation.advance(98)
    assert seen == {True}
    assert lease.is_borrowed == bool(loans)
    assert borrower.used_and_borrowed_counts() == (1, loans)
    borrower.simulation.advance(4)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_a_loan_of_the_last_seat_becomes_the_seat_of_its_lease_before_it_ends(borrower):
    lease = borrower.checkout()
    lease.borrow(for_s=100)
    assert borrower.server.checkout("theirs", user="bob", queue=True) == 202
    borrower.simulation.advance(95)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("when", ["long before", "just before", "meanwhile", "unanswered"])
def test_a_window_does_not_return_the_ending_loan_that_another_extends(
    make_borrower, monkeypatch, when
):
    borrower, ask = make_borrower(seats=2, dup_group="UH"), LicenseSourceSelector.send_checkout
    first = borrower.checkout()
    first.borrow(for_s=100)
    second = borrower.checkout(reacquire="never")

    def ask_late(*arguments, **keywords):
        yield FlowStep(wake_at=borrower.simulation.now + 2)
        return (yield from ask(*arguments, **keywords))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", ask_late)
    # The first window begins to leave the loan ten seconds before its end.
    left_s = {"long before": 50, "just before": 10.001}.get(when, 9)
    borrower.simulation.advance(first.expires_in() - left_s)
    if when == "unanswered":
        borrower.fail_with_fault("drop-responses", second.borrow, for_s=HOUR_S, timeout=0.1)
        borrower.simulation.kill(borrower.simulation.current_process)
        borrower.set_network_fault("")
    else:
        second.borrow(for_s=HOUR_S)
        second.checkin()
    borrower.simulation.advance(left_s - 2)
    assert first.valid is True
    assert first.is_borrowed == ("before" in when)
    assert borrower.used_and_borrowed_counts()[1] == 1


@pytest.mark.parametrize("offline", ["auto", "never"])
def test_a_window_that_has_slept_goes_on_with_the_extension_of_another(make_borrower, offline):
    borrower = make_borrower(dup_group="UH")
    first = borrower.checkout(offline=offline)
    first.borrow(for_s=HOUR_S)
    borrower.checkout().borrow(for_s=3 * HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(2 * HOUR_S)
    assert first.valid is True
    assert round(first.expires_in() / HOUR_S) == 1


def test_a_window_takes_no_end_from_a_file_that_was_edited(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first, second = borrower.checkout_and_borrow(), borrower.checkout()
    second.borrow(for_s=2 * HOUR_S)
    [stored] = files.iter_stored_seats()
    stored.write(replace(stored.seat, until=stored.seat.until + 5 * HOUR_S))
    first.refresh()
    assert round(first.expires_in() / HOUR_S) == 1


@pytest.mark.parametrize("terms", [{}, {"dup_group": "UH"}])
def test_a_clock_that_is_set_back_revives_no_loan_that_has_run_out(
    make_borrower, monkeypatch, terms
):
    borrower = make_borrower(**terms)
    lease = borrower.checkout_and_borrow()
    borrower.set_network_fault("offline")
    set_clock_back(borrower, monkeypatch, 600)
    borrower.simulation.suspend_clients(HOUR_S + 1)
    assert not lease.valid
    borrower.simulation.advance(1)
    with pytest.raises(TriadUnavailable, match="it ended at"):
        borrower.checkout(timeout=1)


@pytest.mark.parametrize("is_checked_in", [True, False])
def test_a_loan_notices_a_clock_that_is_set_back_behind_its_last_use(
    borrower, monkeypatch, is_checked_in
):
    borrower.start_client().borrow("F", for_s=9 * HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(0 if is_checked_in else 2 * HOUR_S)
    lease = borrower.checkout(offline="prefer")
    if is_checked_in:
        borrower.simulation.suspend_clients(2 * HOUR_S)
        lease.checkin()
    borrower.simulation.kill(borrower.simulation.current_process)
    set_clock_back(borrower, monkeypatch, 1.5 * HOUR_S)
    with pytest.raises(TriadUnavailable, match="set back"):
        borrower.checkout(timeout=1)


def test_a_loan_is_used_and_shared_on_a_full_disk(make_borrower):
    borrower = make_borrower(dup_group="UH")
    borrower.start_client().borrow("F", for_s=HOUR_S)
    with full_disk():
        leases = [borrower.checkout(), borrower.checkout()]
    assert all(lease.is_borrowed for lease in leases)


def test_a_window_that_closes_leaves_the_shared_loan_at_the_server(make_borrower):
    borrower = make_borrower(seats=2, dup_group="UH")
    borrower.checkout_and_borrow().checkin()
    borrower.simulation.advance(1)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    assert borrower.checkout().is_borrowed is False


def test_a_shared_loan_stays_at_the_server_while_a_window_may_still_use_it(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first = borrower.checkout_and_borrow()
    second = borrower.checkout()
    # As if the clock had been set back between the two starts.
    first._session.leases.shorten(first._record, HOUR_S)
    borrower.simulation.advance(5)
    assert (first.is_borrowed and first.valid) is False
    assert second.valid is True
    assert borrower.used_and_borrowed_counts()[1] == 1


def test_a_loan_that_has_ended_under_its_lease_is_returned_without_a_server(borrower):
    borrower.checkout(reacquire="never").borrow(for_s=HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(HOUR_S + 1)
    borrower.simulation.current_process.client.return_borrowed("F", timeout=1)
    assert borrower.stored_file_suffixes() == []


# --- changes that follow each other ---------------------------------------------------------------


@pytest.mark.parametrize("then", ["extend", "return"])
def test_a_change_first_settles_an_extension_that_was_not_answered(make_borrower, then):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    borrower.set_network_fault("")
    lease.borrow(for_s=3 * HOUR_S) if then == "extend" else lease.return_borrowed()
    assert (borrower.used_and_borrowed_counts(), borrower.borrowed_hours_left()) == (
        ((1, 1), [3]) if then == "extend" else ((1, 0), [])
    )


def test_a_return_first_settles_the_extension_of_a_window_that_was_killed(make_borrower):
    borrower = make_borrower(seats=2, dup_group="UH")
    lease, program = borrower.checkout_and_borrow(), borrower.simulation.current_process
    second = borrower.checkout()
    borrower.simulation.advance(1)
    borrower.kill_during_fault("drop-responses", second.borrow, for_s=2 * HOUR_S)
    borrower.simulation.current_process = program
    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_an_extension_that_has_arrived_counts_after_the_former_end(borrower):
    borrower.kill_during_fault(
        "drop-responses", borrower.checkout_and_borrow().borrow, for_s=3 * HOUR_S
    )
    borrower.simulation.suspend_clients(2 * HOUR_S)
    assert borrower.checkout().is_borrowed is True
    assert borrower.borrowed_hours_left() == [1]


def test_a_checkout_is_denied_once_if_no_loan_is_to_be_settled(borrower, monkeypatch):
    borrower.checkout_and_borrow()
    sent = list_requests(borrower, monkeypatch)
    with pytest.raises(SeatsTaken):
        borrower.checkout()
    assert [method for _, method in sent].count("PUT") == 1


@pytest.mark.parametrize("seats, fault", [(2, "drop-responses"), (2, "offline"), (1, "offline")])
def test_an_unanswered_extension_leaves_one_loan_at_an_older_server(make_borrower, seats, fault):
    borrower = make_borrower(seats)
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    borrower.kill_during_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    assert borrower.checkout().is_borrowed is (fault == "offline" and seats == 1)
    borrower.simulation.advance(1)
    assert borrower.used_and_borrowed_counts()[1] == 1
    assert borrower.borrowed_hours_left() == [1]
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_an_extension_is_one_request_and_a_failed_one_leaves_no_note(borrower, monkeypatch):
    lease, sent = borrower.checkout_and_borrow(), list_requests(borrower, monkeypatch)
    lease.borrow(for_s=2 * HOUR_S)
    borrower.simulation.advance(1)
    assert [method for _, method in sent] == ["PUT"]
    assert not next(files.iter_stored_seats()).lock_exclusive()
    borrower.fail_with_fault("offline", lease.borrow, for_s=3 * HOUR_S)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_a_return_that_reached_no_server_is_no_event_and_locks_nothing(make_borrower, events):
    borrower = make_borrower(dup_group="UH")
    lease = borrower.checkout_and_borrow()
    events.clear()
    borrower.fail_with_fault("offline", lease.return_borrowed)
    assert events == []
    borrower.set_network_fault("")
    second = borrower.checkout()
    second.borrow(for_s=2 * HOUR_S, timeout=1)
    assert config_error_reason(lease.return_borrowed) == "loan-in-use"
    second.borrow(for_s=3 * HOUR_S, timeout=1)
    second.checkin()
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


def test_an_unused_loan_is_unusable_only_if_its_return_may_have_arrived(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    for trouble, is_usable in [("offline", True), ("drop-responses", False)]:
        borrower.set_network_fault(trouble)
        borrower.fail_with_fault("", borrower.start_client().return_borrowed, feature="F")
        assert [not seat.problem for seat in borrower.start_client().borrowed()] == [is_usable]


def test_a_program_that_is_killed_during_a_return_leaves_no_usable_loan(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.set_network_fault("drop-responses", 5)
    borrower.kill_during_fault("", borrower.start_client().return_borrowed, feature="F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert bool(borrower.start_client().borrowed()[0].problem) is True


@pytest.mark.parametrize("change", ["extend", "return"])
def test_a_checkout_finishes_no_change_of_another_user(make_borrower, change):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow()
    if change == "extend":
        borrower.kill_during_fault("offline", lease.borrow, for_s=2 * HOUR_S)
    else:
        borrower.kill_during_fault("offline", lease.return_borrowed)
    [stored] = files.iter_stored_seats()
    before = stored.seat, stored.read_metadata()
    with patch.object(files, "read_user_id", return_value="other"):
        borrower.checkout()
        borrower.simulation.advance(1)
    stored.reload()
    assert borrower.used_and_borrowed_counts() == (2, 1)
    assert (stored.content, stored.read_metadata()) == before


def test_an_extension_that_release_0_3_0_left_unanswered_is_not_freed_alone(borrower):
    """That release stores it as a second loan, without an answer and without notes."""
    lease = borrower.checkout_and_borrow()
    [former] = files.iter_stored_seats()
    asked = replace(former.seat, id="00000000-0000-4000-8000-000000000000", answer="")
    former.path.with_stem(asked.id).write_bytes(asked.encode())
    assert borrower.server.checkout(asked.id, for_s=HOUR_S, replaces=former.seat.id) == 201
    with pytest.raises(CheckoutDenied):
        borrower.checkout()
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 1)


def test_an_extension_is_repeated_at_growing_pauses_of_at_most_fifteen_seconds(
    borrower, monkeypatch
):
    lease = borrower.checkout_and_borrow()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    borrower.set_network_fault("offline")
    sent = list_requests(borrower, monkeypatch)
    borrower.simulation.advance(150)
    assert 14 < max(later - at for (at, _), (later, _) in pairwise(sent)) < 17


# --- from the loan back to the lease --------------------------------------------------------------


def test_a_lease_takes_back_a_loan_that_arrives_after_the_lease_has_asked_for_that(borrower):
    lease = borrower.checkout()
    borrower.fail_with_fault("delay-requests", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")
    borrower.simulation.advance(25)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("change", ["borrow", "return"])
@pytest.mark.parametrize("end", ["checkin", "close"])
def test_a_lease_that_ends_before_its_change_is_settled_leaves_no_seat(borrower, change, end):
    if change == "borrow":
        borrower.fail_with_fault(
            "delay-requests", (lease := borrower.checkout()).borrow, for_s=HOUR_S
        )
    else:
        borrower.fail_with_fault(
            "delay-requests", (lease := borrower.checkout_and_borrow()).return_borrowed
        )
    borrower.set_network_fault("")
    lease.checkin() if end == "checkin" else borrower.simulation.current_process.client.close()
    borrower.simulation.advance(25)
    assert borrower.used_and_borrowed_counts() == (0, 0)


def test_a_lease_is_lost_while_its_loan_cannot_be_returned_to_an_older_server(borrower):
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    borrower.simulation.after_request = lambda: (
        "DENIED" in borrower.server.read_debug_log() and borrower.set_network_fault("offline")
    )
    with pytest.raises(TriadUnavailable):
        lease.return_borrowed(timeout=1)
    with pytest.raises(PalError, match="loan must be returned before"):
        lease.ensure_held()
    borrower.simulation.after_request = lambda: None
    borrower.set_network_fault("")
    borrower.simulation.advance(5)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_with_a_free_seat_only_an_unconfirmed_loan_of_an_older_server_interrupts_the_lease(
    make_borrower, is_confirmed
):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow() if is_confirmed else borrower.checkout()
    borrower.disable_seat_replacement()
    seen = watch(borrower, lease)
    if is_confirmed:
        lease.return_borrowed()
    else:
        borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
        borrower.set_network_fault("")
        borrower.simulation.advance(3)
    assert (seen == {True}) == is_confirmed
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_a_client_that_closes_leaves_its_unanswered_return_to_the_next_program(borrower):
    borrower.fail_with_fault("drop-responses", borrower.checkout_and_borrow().return_borrowed)
    borrower.simulation.current_process.client.close(timeout=0)
    borrower.simulation.advance(1)
    borrower.set_network_fault("")
    borrower.start_client().return_borrowed("F", timeout=1)
    assert borrower.used_and_borrowed_counts()[1] == 0
    assert borrower.stored_file_suffixes() == []


def test_a_return_that_the_disk_cannot_undo_is_finished_in_the_background(borrower):
    lease, replace_file = borrower.checkout_and_borrow(), files.replace_file

    def write_once(*arguments):
        write.side_effect = OSError(28, "No space left")
        replace_file(*arguments)

    with patch.object(files, "replace_file", side_effect=write_once) as write:
        assert (
            "in the background" in borrower.fail_with_fault("offline", lease.return_borrowed).advice
        )
    borrower.set_network_fault("")
    borrower.simulation.advance(3)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_refresh_waits_for_an_unsettled_change_until_its_timeout(borrower):
    lease = borrower.checkout()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    began = borrower.simulation.now
    with pytest.raises(PalError, match="being borrowed or returned"):
        lease.refresh(timeout=3)
    assert borrower.simulation.now - began == pytest.approx(3, abs=0.3)
    lease.refresh(timeout=40)
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


# --- files ----------------------------------------------------------------------------------------


def test_a_loan_that_release_0_1_0_bound_to_the_network_address_is_used(borrower, monkeypatch):
    monkeypatch.setattr(files, "_read_address", lambda: "0123456789ab")
    with patch.object(files, "read_machine_id", return_value=""):
        borrower.start_client().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_machine_id", return_value="an id"):
        assert borrower.checkout().is_borrowed


def test_a_loan_whose_files_cannot_be_created_takes_no_seat_and_leaves_no_lock(borrower):
    with patch.object(files, "create_file", side_effect=OSError(28, "No space left")):
        assert (
            config_error_reason(borrower.start_client().borrow, "F", for_s=HOUR_S)
            == "loan-not-saved"
        )
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("excess, problem", [(0, ""), (1, "it is too large")])
def test_the_file_of_a_loan_has_a_size_limit(borrower, monkeypatch, excess, problem):
    size = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).stat().st_size
    monkeypatch.setattr(files, "MAX_BYTES", size - excess)
    assert [seat.problem for seat in borrower.start_client().borrowed()] == [problem]


def test_a_loan_is_used_although_its_lock_cannot_be_opened(make_borrower):
    borrower = make_borrower(dup_group="UH")
    lock = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).with_suffix(".lock")
    lock.unlink()
    lock.mkdir()
    assert borrower.checkout().is_borrowed


def test_a_loan_that_has_ended_is_not_removed_while_another_program_writes_it(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.simulation.suspend_clients(HOUR_S)
    [stored] = files.iter_stored_seats()
    assert stored.lock_for_write()
    for is_kept in (True, False):
        borrower.start_client().borrowed()
        assert stored.path.exists() is is_kept
        stored.release()
