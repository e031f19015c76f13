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
    desk,
    full_disk,
    open_desk,
    reason_of,
)
from tests.support.simulated.clients import TTL_S, Network


@pytest.fixture
def events(monkeypatch):
    heard = []
    monkeypatch.setattr(listeners.ListenerRegistry, "deliver", lambda _, event: heard.append(event))
    return heard


def make_older(desk, monkeypatch):
    """Let the server neither replace seats, nor tell who may borrow and share them."""
    grant_body = checkouts.build_grant_body

    def older_body(*arguments, **keywords):
        body = grant_body(*arguments, **keywords)
        return {name: body[name] for name in body.keys() - {"shared_by", "borrow_limit_s"}}

    desk.ignore_replaces()
    monkeypatch.setattr(checkouts, "build_grant_body", older_body)


def set_clock_back(desk, monkeypatch, by_s):
    monkeypatch.setattr(wall_clock, "read_clock", lambda: desk.office.wall_s - by_s)


def list_requests(desk, monkeypatch):
    """Return a list that collects the time and the method of each request."""
    sent, send = [], Network.exchange

    def exchange(network, call, wakeup):
        sent.append((desk.office.now, call.request.method))
        return send(network, call, wakeup)

    monkeypatch.setattr(Network, "exchange", exchange)
    return sent


def watch(desk, lease):
    """Return a set that collects whether the lease is valid after each request."""
    seen = set()
    desk.office.check = lambda: seen.add(lease.valid)
    return seen


# --- which seats become the loan ------------------------------------------------------------------


def test_a_client_lends_no_lease_that_may_not_use_loans_or_is_lost(open_desk):
    desk = open_desk(seats=3)
    client = desk.start()
    lost = desk.office.keep(client.checkout("F", reacquire="never"))
    desk.office.wait(1)
    desk.office.sleep(3 * TTL_S)
    online = desk.office.keep(client.checkout("F", offline="never"))
    client.borrow("F", for_s=HOUR_S)
    assert lost.valid is False
    assert online.is_borrowed is False
    assert desk.seats() == (2, 1)
    online.borrow(for_s=2 * HOUR_S)
    assert desk.hours_left() == [1, 2]


def test_a_client_lends_the_lease_that_waits_for_no_answer(open_desk):
    desk = open_desk(seats=2)
    client = desk.start()
    busy, free = (desk.office.keep(client.checkout("F")) for _ in range(2))
    desk.fail("deaf", busy.borrow, for_s=HOUR_S)
    desk.trouble("")
    client.borrow("F", for_s=HOUR_S)
    assert busy.is_borrowed is False
    assert free.is_borrowed is True


@pytest.mark.parametrize("is_older", [True, False])
def test_a_lease_keeps_its_own_seat_if_the_server_lends_another(
    open_desk, monkeypatch, caplog, is_older
):
    desk = open_desk(seats=3)
    make_older(desk, monkeypatch) if is_older else desk.ignore_replaces()
    lease = desk.checkout()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=HOUR_S)
        assert ("a second seat was borrowed" in caplog.text) is is_older
        caplog.clear()
        desk.start().borrow("F", for_s=HOUR_S)
    assert "a second seat was borrowed" not in caplog.text
    assert lease.is_borrowed is False
    assert desk.seats() == (3, 2)


def test_a_lease_whose_file_was_deleted_goes_on_with_a_new_loan(open_desk):
    desk = open_desk(seats=2)
    lease = desk.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    error = desk.fail("deaf", lease.borrow, for_s=2 * HOUR_S)
    assert "borrow --return F" in error.advice
    desk.trouble("")
    lease.borrow(for_s=2 * HOUR_S)
    assert round(lease.expires_in() / HOUR_S) == 2
    assert desk.hours_left() == [2]


def test_a_loan_that_cannot_be_stored_is_given_back(desk):
    with full_disk():
        assert reason_of(desk.start().borrow, "F", for_s=HOUR_S) == "loan-not-saved"
    assert desk.seats() == (0, 0)
    assert desk.files() == []


def test_a_loan_without_an_answer_is_listed_until_the_end_that_was_asked_for(desk):
    desk.fail("deaf", desk.start().borrow, feature="F", for_s=HOUR_S)
    assert desk.hours_left() == [1]
    desk.trouble("")
    desk.start().return_borrowed("F")
    assert desk.seats() == (0, 0)
    assert desk.files() == []


@pytest.mark.parametrize("timeout", [0, 0.5, 5])
def test_a_loan_waits_for_the_servers_as_long_as_its_timeout(desk, timeout):
    desk.trouble("away")
    began = desk.office.now
    desk.fail("", desk.start().borrow, timeout, feature="F", for_s=HOUR_S)
    assert desk.office.now - began == pytest.approx(timeout, abs=0.1)


def test_a_user_who_may_not_borrow_is_not_told_that_the_program_is_forbidden(desk):
    errors = []
    for rule in ("EXCLUDE_BORROW", "EXCLUDE"):
        desk.site.options.write_text(f"{rule} F USER ann\n")
        desk.site.stop()
        desk.site.start()
        client = desk.start()
        with pytest.raises(CheckoutDenied) as caught:
            client.checkout("F") if errors else client.borrow("F", for_s=HOUR_S)
        errors.append(caught.value)
    assert ["borrow" in each.user_message for each in errors] == [True, False]


def test_a_loan_of_more_seats_serves_a_smaller_checkout(open_desk):
    desk = open_desk(seats=2)
    desk.start().borrow("F", for_s=HOUR_S, count=2)
    lease = desk.checkout()
    assert lease.is_borrowed
    lease.return_borrowed()
    assert lease.valid is True
    assert desk.seats() == (1, 0)


@pytest.mark.parametrize("is_older", [True, False])
def test_a_second_window_is_told_if_the_server_is_too_old_to_share_a_loan(
    desk, monkeypatch, is_older
):
    make_older(desk, monkeypatch) if is_older else None
    desk.start().borrow("F", for_s=HOUR_S)
    desk.checkout()
    with pytest.raises(SeatsTaken, match="another application is using it") as caught:
        desk.checkout()
    assert ("older than 0.4.0" in str(caught.value)) is is_older


def test_a_refused_loan_leaves_no_file(desk):
    for feature in ("G", "F"):
        with pytest.raises(PalError):
            desk.start().borrow(feature, for_s=HOUR_S, count=2)
        assert desk.files() == []


def test_a_lease_that_extends_an_unused_loan_holds_it_and_tells_the_program(open_desk, events):
    desk = open_desk(seats=2)
    desk.start().borrow("F", for_s=HOUR_S, version="1.0")
    seat = desk.checkout().borrow(for_s=2 * HOUR_S)
    assert seat.version == "1.0"
    assert sum(isinstance(each, Reacquired) for each in events) == 1
    assert reason_of(desk.start().return_borrowed, "F") == "loan-in-use"


def test_a_loan_serves_no_later_version_than_it_was_borrowed_for(open_desk):
    desk = open_desk(seats=3, dup_group="UH")
    desk.checkout(version="0.5").borrow(for_s=HOUR_S)
    desk.trouble("away")
    with pytest.raises(TriadUnavailable, match="cannot be used"):
        desk.checkout(version="1.0", timeout=1)
    desk.trouble("")
    desk.start().borrow("F", for_s=HOUR_S, version="1.0")
    assert not desk.checkout(version="1.0").is_borrowed


# --- the end of a loan ----------------------------------------------------------------------------


@pytest.mark.parametrize("reacquire, loans", [("auto", 0), ("never", 1)])
def test_a_shared_loan_is_returned_early_only_when_all_windows_have_a_seat(
    open_desk, reacquire, loans
):
    desk = open_desk(seats=2, dup_group="UH")
    first = desk.checkout()
    first.borrow(for_s=100)
    second = desk.checkout(reacquire=reacquire)
    desk.office.wait(95)
    assert first.valid is True
    assert first.is_borrowed is False
    assert second.valid is True
    assert second.is_borrowed == bool(loans)
    assert desk.seats()[1] == loans
    assert len(desk.hours_left()) == loans


@pytest.mark.parametrize("seats, loans", [(1, 1), (2, 0)])
def test_a_loan_of_an_older_server_ends_early_only_for_a_free_seat(
    open_desk, monkeypatch, seats, loans
):
    desk = open_desk(seats)
    make_older(desk, monkeypatch)
    desk.start().borrow("F", for_s=100)
    lease = desk.checkout(offline="prefer")
    seen = watch(desk, lease)
    desk.office.wait(98)
    assert seen == {True}
    assert lease.is_borrowed == bool(loans)
    assert desk.seats() == (1, loans)
    desk.office.wait(4)
    assert lease.valid is True
    assert desk.seats() == (1, 0)


def test_a_loan_of_the_last_seat_becomes_the_seat_of_its_lease_before_it_ends(desk):
    lease = desk.checkout()
    lease.borrow(for_s=100)
    assert desk.site.checkout("theirs", user="bob", queue=True) == 202
    desk.office.wait(95)
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


@pytest.mark.parametrize("when", ["long before", "just before", "meanwhile", "unanswered"])
def test_a_window_does_not_return_the_ending_loan_that_another_extends(
    open_desk, monkeypatch, when
):
    desk, ask = open_desk(seats=2, dup_group="UH"), LicenseSourceSelector.send_checkout
    first = desk.checkout()
    first.borrow(for_s=100)
    second = desk.checkout(reacquire="never")

    def ask_late(*arguments, **keywords):
        yield FlowStep(wake_at=desk.office.now + 2)
        return (yield from ask(*arguments, **keywords))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", ask_late)
    # The first window begins to leave the loan ten seconds before its end.
    left_s = {"long before": 50, "just before": 10.001}.get(when, 9)
    desk.office.wait(first.expires_in() - left_s)
    if when == "unanswered":
        desk.fail("deaf", second.borrow, for_s=HOUR_S, timeout=0.1)
        desk.office.kill(desk.office.running)
        desk.trouble("")
    else:
        second.borrow(for_s=HOUR_S)
        second.checkin()
    desk.office.wait(left_s - 2)
    assert first.valid is True
    assert first.is_borrowed == ("before" in when)
    assert desk.seats()[1] == 1


@pytest.mark.parametrize("offline", ["auto", "never"])
def test_a_window_that_has_slept_goes_on_with_the_extension_of_another(open_desk, offline):
    desk = open_desk(dup_group="UH")
    first = desk.checkout(offline=offline)
    first.borrow(for_s=HOUR_S)
    desk.checkout().borrow(for_s=3 * HOUR_S)
    desk.trouble("away")
    desk.office.sleep(2 * HOUR_S)
    assert first.valid is True
    assert round(first.expires_in() / HOUR_S) == 1


def test_a_window_takes_no_end_from_a_file_that_was_edited(open_desk):
    desk = open_desk(dup_group="UH")
    first, second = desk.borrowed_lease(), desk.checkout()
    second.borrow(for_s=2 * HOUR_S)
    [stored] = files.iter_stored_seats()
    stored.write(replace(stored.seat, until=stored.seat.until + 5 * HOUR_S))
    first.refresh()
    assert round(first.expires_in() / HOUR_S) == 1


@pytest.mark.parametrize("terms", [{}, {"dup_group": "UH"}])
def test_a_clock_that_is_set_back_revives_no_loan_that_has_run_out(open_desk, monkeypatch, terms):
    desk = open_desk(**terms)
    lease = desk.borrowed_lease()
    desk.trouble("away")
    set_clock_back(desk, monkeypatch, 600)
    desk.office.sleep(HOUR_S + 1)
    assert not lease.valid
    desk.office.wait(1)
    with pytest.raises(TriadUnavailable, match="it ended at"):
        desk.checkout(timeout=1)


@pytest.mark.parametrize("is_checked_in", [True, False])
def test_a_loan_notices_a_clock_that_is_set_back_behind_its_last_use(
    desk, monkeypatch, is_checked_in
):
    desk.start().borrow("F", for_s=9 * HOUR_S)
    desk.trouble("away")
    desk.office.sleep(0 if is_checked_in else 2 * HOUR_S)
    lease = desk.checkout(offline="prefer")
    if is_checked_in:
        desk.office.sleep(2 * HOUR_S)
        lease.checkin()
    desk.office.kill(desk.office.running)
    set_clock_back(desk, monkeypatch, 1.5 * HOUR_S)
    with pytest.raises(TriadUnavailable, match="set back"):
        desk.checkout(timeout=1)


def test_a_loan_is_used_and_shared_on_a_full_disk(open_desk):
    desk = open_desk(dup_group="UH")
    desk.start().borrow("F", for_s=HOUR_S)
    with full_disk():
        leases = [desk.checkout(), desk.checkout()]
    assert all(lease.is_borrowed for lease in leases)


def test_a_window_that_closes_leaves_the_shared_loan_at_the_server(open_desk):
    desk = open_desk(seats=2, dup_group="UH")
    desk.borrowed_lease().checkin()
    desk.office.wait(1)
    assert desk.seats() == (1, 1)
    assert desk.checkout().is_borrowed is False


def test_a_shared_loan_stays_at_the_server_while_a_window_may_still_use_it(open_desk):
    desk = open_desk(dup_group="UH")
    first = desk.borrowed_lease()
    second = desk.checkout()
    # As if the clock had been set back between the two starts.
    first._session.leases.shorten(first._record, HOUR_S)
    desk.office.wait(5)
    assert (first.is_borrowed and first.valid) is False
    assert second.valid is True
    assert desk.seats()[1] == 1


def test_a_loan_that_has_ended_under_its_lease_is_returned_without_a_server(desk):
    desk.checkout(reacquire="never").borrow(for_s=HOUR_S)
    desk.trouble("away")
    desk.office.sleep(HOUR_S + 1)
    desk.office.running.client.return_borrowed("F", timeout=1)
    assert desk.files() == []


# --- changes that follow each other ---------------------------------------------------------------


@pytest.mark.parametrize("then", ["extend", "return"])
def test_a_change_first_settles_an_extension_that_was_not_answered(open_desk, then):
    desk = open_desk(seats=2)
    lease = desk.borrowed_lease()
    desk.fail("deaf", lease.borrow, for_s=2 * HOUR_S)
    desk.trouble("")
    lease.borrow(for_s=3 * HOUR_S) if then == "extend" else lease.return_borrowed()
    assert (desk.seats(), desk.hours_left()) == (
        ((1, 1), [3]) if then == "extend" else ((1, 0), [])
    )


def test_a_return_first_settles_the_extension_of_a_window_that_was_killed(open_desk):
    desk = open_desk(seats=2, dup_group="UH")
    lease, program = desk.borrowed_lease(), desk.office.running
    second = desk.checkout()
    desk.office.wait(1)
    desk.kill_during("deaf", second.borrow, for_s=2 * HOUR_S)
    desk.office.running = program
    lease.return_borrowed()
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


def test_an_extension_that_has_arrived_counts_after_the_former_end(desk):
    desk.kill_during("deaf", desk.borrowed_lease().borrow, for_s=3 * HOUR_S)
    desk.office.sleep(2 * HOUR_S)
    assert desk.checkout().is_borrowed is True
    assert desk.hours_left() == [1]


def test_a_checkout_is_denied_once_if_no_loan_is_to_be_settled(desk, monkeypatch):
    desk.borrowed_lease()
    sent = list_requests(desk, monkeypatch)
    with pytest.raises(SeatsTaken):
        desk.checkout()
    assert [method for _, method in sent].count("PUT") == 1


@pytest.mark.parametrize("seats, fault", [(2, "deaf"), (2, "away"), (1, "away")])
def test_an_unanswered_extension_leaves_one_loan_at_an_older_server(open_desk, seats, fault):
    desk = open_desk(seats)
    lease = desk.borrowed_lease()
    desk.ignore_replaces()
    desk.kill_during(fault, lease.borrow, for_s=2 * HOUR_S)
    assert desk.checkout().is_borrowed is (fault == "away" and seats == 1)
    desk.office.wait(1)
    assert desk.seats()[1] == 1
    assert desk.hours_left() == [1]
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_an_extension_is_one_request_and_a_failed_one_leaves_no_note(desk, monkeypatch):
    lease, sent = desk.borrowed_lease(), list_requests(desk, monkeypatch)
    lease.borrow(for_s=2 * HOUR_S)
    desk.office.wait(1)
    assert [method for _, method in sent] == ["PUT"]
    assert not next(files.iter_stored_seats()).lock_exclusive()
    desk.fail("away", lease.borrow, for_s=3 * HOUR_S)
    assert [each.read_extension() for each in files.iter_stored_seats()] == [None]


def test_a_return_that_reached_no_server_is_no_event_and_locks_nothing(open_desk, events):
    desk = open_desk(dup_group="UH")
    lease = desk.borrowed_lease()
    events.clear()
    desk.fail("away", lease.return_borrowed)
    assert events == []
    desk.trouble("")
    second = desk.checkout()
    second.borrow(for_s=2 * HOUR_S, timeout=1)
    assert reason_of(lease.return_borrowed) == "loan-in-use"
    second.borrow(for_s=3 * HOUR_S, timeout=1)
    second.checkin()
    assert reason_of(desk.start().return_borrowed, "F") == "loan-in-use"


def test_an_unused_loan_is_unusable_only_if_its_return_may_have_arrived(desk):
    desk.start().borrow("F", for_s=HOUR_S)
    for trouble, is_usable in [("away", True), ("deaf", False)]:
        desk.trouble(trouble)
        desk.fail("", desk.start().return_borrowed, feature="F")
        assert [not seat.problem for seat in desk.start().borrowed()] == [is_usable]


def test_a_program_that_is_killed_during_a_return_leaves_no_usable_loan(desk):
    desk.start().borrow("F", for_s=HOUR_S)
    desk.trouble("deaf", 5)
    desk.kill_during("", desk.start().return_borrowed, feature="F")
    assert desk.seats() == (0, 0)
    assert bool(desk.start().borrowed()[0].problem) is True


@pytest.mark.parametrize("change", ["extend", "return"])
def test_a_checkout_finishes_no_change_of_another_user(open_desk, change):
    desk = open_desk(seats=2)
    lease = desk.borrowed_lease()
    if change == "extend":
        desk.kill_during("away", lease.borrow, for_s=2 * HOUR_S)
    else:
        desk.kill_during("away", lease.return_borrowed)
    [stored] = files.iter_stored_seats()
    before = stored.seat, stored.read_metadata()
    with patch.object(files, "read_user_id", return_value="other"):
        desk.checkout()
        desk.office.wait(1)
    stored.reload()
    assert desk.seats() == (2, 1)
    assert (stored.content, stored.read_metadata()) == before


def test_an_extension_that_release_0_3_0_left_unanswered_is_not_freed_alone(desk):
    """That release stores it as a second loan, without an answer and without notes."""
    lease = desk.borrowed_lease()
    [former] = files.iter_stored_seats()
    asked = replace(former.seat, id="00000000-0000-4000-8000-000000000000", answer="")
    former.path.with_stem(asked.id).write_bytes(asked.encode())
    assert desk.site.checkout(asked.id, for_s=HOUR_S, replaces=former.seat.id) == 201
    with pytest.raises(CheckoutDenied):
        desk.checkout()
    assert reason_of(desk.start().return_borrowed, "F") == "loan-in-use"
    assert lease.valid is True
    assert desk.seats() == (1, 1)


def test_an_extension_is_repeated_at_growing_pauses_of_at_most_fifteen_seconds(desk, monkeypatch):
    lease = desk.borrowed_lease()
    desk.fail("deaf", lease.borrow, for_s=2 * HOUR_S)
    desk.trouble("away")
    sent = list_requests(desk, monkeypatch)
    desk.office.wait(150)
    assert 14 < max(later - at for (at, _), (later, _) in pairwise(sent)) < 17


# --- from the loan back to the lease --------------------------------------------------------------


def test_a_lease_takes_back_a_loan_that_arrives_after_the_lease_has_asked_for_that(desk):
    lease = desk.checkout()
    desk.fail("slow", lease.borrow, for_s=HOUR_S)
    desk.trouble("")
    desk.office.wait(25)
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


@pytest.mark.parametrize("change", ["borrow", "return"])
@pytest.mark.parametrize("end", ["checkin", "close"])
def test_a_lease_that_ends_before_its_change_is_settled_leaves_no_seat(desk, change, end):
    if change == "borrow":
        desk.fail("slow", (lease := desk.checkout()).borrow, for_s=HOUR_S)
    else:
        desk.fail("slow", (lease := desk.borrowed_lease()).return_borrowed)
    desk.trouble("")
    lease.checkin() if end == "checkin" else desk.office.running.client.close()
    desk.office.wait(25)
    assert desk.seats() == (0, 0)


def test_a_lease_is_lost_while_its_loan_cannot_be_returned_to_an_older_server(desk):
    lease = desk.borrowed_lease()
    desk.ignore_replaces()
    desk.office.check = lambda: "DENIED" in desk.site.read_debug_log() and desk.trouble("away")
    with pytest.raises(TriadUnavailable):
        lease.return_borrowed(timeout=1)
    with pytest.raises(PalError, match="loan must be returned before"):
        lease.ensure_held()
    desk.office.check = lambda: None
    desk.trouble("")
    desk.office.wait(5)
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_with_a_free_seat_only_an_unconfirmed_loan_of_an_older_server_interrupts_the_lease(
    open_desk, is_confirmed
):
    desk = open_desk(seats=2)
    lease = desk.borrowed_lease() if is_confirmed else desk.checkout()
    desk.ignore_replaces()
    seen = watch(desk, lease)
    if is_confirmed:
        lease.return_borrowed()
    else:
        desk.fail("deaf", lease.borrow, for_s=HOUR_S)
        desk.trouble("")
        desk.office.wait(3)
    assert (seen == {True}) == is_confirmed
    assert lease.valid is True
    assert desk.seats() == (1, 0)


def test_a_client_that_closes_leaves_its_unanswered_return_to_the_next_program(desk):
    desk.fail("deaf", desk.borrowed_lease().return_borrowed)
    desk.office.running.client.close(timeout=0)
    desk.office.wait(1)
    desk.trouble("")
    desk.start().return_borrowed("F", timeout=1)
    assert desk.seats()[1] == 0
    assert desk.files() == []


def test_a_return_that_the_disk_cannot_undo_is_finished_in_the_background(desk):
    lease, replace_file = desk.borrowed_lease(), files.replace_file

    def write_once(*arguments):
        write.side_effect = OSError(28, "No space left")
        replace_file(*arguments)

    with patch.object(files, "replace_file", side_effect=write_once) as write:
        assert "in the background" in desk.fail("away", lease.return_borrowed).advice
    desk.trouble("")
    desk.office.wait(3)
    assert lease.valid is True
    assert desk.seats() == (1, 0)
    assert desk.files() == []


def test_refresh_waits_for_an_unsettled_change_until_its_timeout(desk):
    lease = desk.checkout()
    desk.fail("deaf", lease.borrow, for_s=HOUR_S)
    began = desk.office.now
    with pytest.raises(PalError, match="being borrowed or returned"):
        lease.refresh(timeout=3)
    assert desk.office.now - began == pytest.approx(3, abs=0.3)
    lease.refresh(timeout=40)
    assert desk.seats() == (1, 0)
    assert desk.files() == []


# --- files ----------------------------------------------------------------------------------------


def test_a_loan_that_release_0_1_0_bound_to_the_network_address_is_used(desk, monkeypatch):
    monkeypatch.setattr(files, "_read_address", lambda: "0123456789ab")
    with patch.object(files, "read_machine_id", return_value=""):
        desk.start().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_machine_id", return_value="an id"):
        assert desk.checkout().is_borrowed


def test_a_loan_whose_files_cannot_be_created_takes_no_seat_and_leaves_no_lock(desk):
    with patch.object(files, "create_file", side_effect=OSError(28, "No space left")):
        assert reason_of(desk.start().borrow, "F", for_s=HOUR_S) == "loan-not-saved"
    assert desk.seats() == (0, 0)
    assert desk.files() == []


@pytest.mark.parametrize("excess, problem", [(0, ""), (1, "it is too large")])
def test_the_file_of_a_loan_has_a_size_limit(desk, monkeypatch, excess, problem):
    size = Path(desk.start().borrow("F", for_s=HOUR_S).path).stat().st_size
    monkeypatch.setattr(files, "MAX_BYTES", size - excess)
    assert [seat.problem for seat in desk.start().borrowed()] == [problem]


def test_a_loan_is_used_although_its_lock_cannot_be_opened(open_desk):
    desk = open_desk(dup_group="UH")
    lock = Path(desk.start().borrow("F", for_s=HOUR_S).path).with_suffix(".lock")
    lock.unlink()
    lock.mkdir()
    assert desk.checkout().is_borrowed


def test_a_loan_that_has_ended_is_not_removed_while_another_program_writes_it(desk):
    desk.start().borrow("F", for_s=HOUR_S)
    desk.office.sleep(HOUR_S)
    [stored] = files.iter_stored_seats()
    assert stored.lock_for_write()
    for is_kept in (True, False):
        desk.start().borrowed()
        assert stored.path.exists() is is_kept
        stored.release()
