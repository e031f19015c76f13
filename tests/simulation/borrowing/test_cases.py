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
    """The events of all leases, which are recorded instead of being delivered to listeners."""
    recorded_events = []
    monkeypatch.setattr(
        listeners.ListenerRegistry, "deliver", lambda _, event: recorded_events.append(event)
    )
    return recorded_events


def imitate_old_server(borrower, monkeypatch):
    """Imitate a server older than 0.4.0.

    It cannot convert a seat in place, and its grants do not say who may borrow or share a seat.
    """
    build_grant_body = checkouts.build_grant_body

    def build_old_grant_body(*args, **kwargs):
        body = build_grant_body(*args, **kwargs)
        return {name: body[name] for name in body.keys() - {"shared_by", "borrow_limit_s"}}

    borrower.disable_seat_replacement()
    monkeypatch.setattr(checkouts, "build_grant_body", build_old_grant_body)


def set_clock_back(borrower, monkeypatch, by_s):
    monkeypatch.setattr(wall_clock, "read_clock", lambda: borrower.simulation.wall_s - by_s)


def record_requests(borrower, monkeypatch):
    """Return a list that collects the time and the method of each request."""
    requests = []
    original_exchange = SimulatedTransport.exchange

    def exchange(transport, pending_request, wakeup):
        requests.append((borrower.simulation.now, pending_request.request.method))
        return original_exchange(transport, pending_request, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
    return requests


def record_validity(borrower, lease):
    """Return a set that collects whether the lease is valid after each request."""
    validity_samples = set()
    borrower.simulation.after_request = lambda: validity_samples.add(lease.valid)
    return validity_samples


# --- which seats become the loan ------------------------------------------------------------------


def test_client_borrow_skips_lost_and_online_only_leases(make_borrower):
    """`Client.borrow` normally converts the seat of an existing lease instead of taking another."""
    borrower = make_borrower(seats=3)
    client = borrower.start_client()
    lost_lease = borrower.simulation.track_lease(client.checkout("F", reacquire="never"))
    borrower.simulation.advance(1)
    borrower.simulation.suspend_clients(3 * TTL_S)
    online_lease = borrower.simulation.track_lease(client.checkout("F", offline="never"))
    client.borrow("F", for_s=HOUR_S)
    assert lost_lease.valid is False
    assert online_lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (2, 1)

    # The online-only lease can still borrow its own seat explicitly.
    online_lease.borrow(for_s=2 * HOUR_S)
    assert borrower.borrowed_hours_left() == [1, 2]


def test_client_borrow_converts_lease_without_pending_borrow_request(make_borrower):
    borrower = make_borrower(seats=2)
    client = borrower.start_client()
    pending_lease, other_lease = (
        borrower.simulation.track_lease(client.checkout("F")) for _ in range(2)
    )
    borrower.fail_with_fault("drop-responses", pending_lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")  # Restore the network.
    client.borrow("F", for_s=HOUR_S)

    assert pending_lease.is_borrowed is False
    assert other_lease.is_borrowed is True


@pytest.mark.parametrize("is_old_server", [True, False])
def test_lease_keeps_regular_seat_if_server_lends_additional_seat(
    make_borrower, monkeypatch, caplog, is_old_server
):
    """The server does not convert the lease's seat. The client warns only if the server is old."""
    borrower = make_borrower(seats=3)
    if is_old_server:
        imitate_old_server(borrower, monkeypatch)
    else:
        borrower.disable_seat_replacement()
    lease = borrower.checkout()
    with caplog.at_level(logging.WARNING):
        lease.borrow(for_s=HOUR_S)
        assert ("a second seat was borrowed" in caplog.text) is is_old_server
        caplog.clear()
        # Borrowing without a lease always takes another seat, so it needs no warning.
        borrower.start_client().borrow("F", for_s=HOUR_S)

    assert "a second seat was borrowed" not in caplog.text
    assert lease.is_borrowed is False
    assert borrower.used_and_borrowed_counts() == (3, 2)


def test_lease_borrows_again_after_borrowed_seat_file_is_deleted(make_borrower):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout()
    Path(lease.borrow(for_s=HOUR_S).path).unlink()
    error = borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    assert "borrow --return F" in error.advice

    borrower.set_network_fault("")  # Restore the network.
    lease.borrow(for_s=2 * HOUR_S)
    assert round(lease.expires_in() / HOUR_S) == 2
    assert borrower.borrowed_hours_left() == [2]


def test_borrowed_seat_is_returned_if_it_cannot_be_saved(borrower):
    with full_disk():
        reason = config_error_reason(borrower.start_client().borrow, "F", for_s=HOUR_S)
        assert reason == "loan-not-saved"
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


def test_unconfirmed_borrow_is_listed_and_can_be_returned(borrower):
    borrower.fail_with_fault(
        "drop-responses", borrower.start_client().borrow, feature="F", for_s=HOUR_S
    )
    assert borrower.borrowed_hours_left() == [1]
    borrower.set_network_fault("")  # Restore the network.
    borrower.start_client().return_borrowed("F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("timeout", [0, 0.5, 5])
def test_borrow_fails_at_timeout_when_offline(borrower, timeout):
    borrower.set_network_fault("offline")
    started_at = borrower.simulation.now
    client = borrower.start_client()
    with pytest.raises(TriadUnavailable):
        client.borrow("F", for_s=HOUR_S, timeout=timeout)
    assert borrower.simulation.now - started_at == pytest.approx(timeout, abs=0.1)


def test_denial_mentions_borrowing_only_for_exclude_borrow_rule(borrower):
    def restart_with_rule(rule):
        borrower.server.options.write_text(f"{rule} F USER ann\n")
        borrower.server.stop()
        borrower.server.start()

    restart_with_rule("EXCLUDE_BORROW")
    with pytest.raises(CheckoutDenied) as exc_info:
        borrower.start_client().borrow("F", for_s=HOUR_S)
    assert "borrow" in exc_info.value.user_message

    restart_with_rule("EXCLUDE")
    with pytest.raises(CheckoutDenied) as exc_info:
        borrower.start_client().checkout("F")
    assert "borrow" not in exc_info.value.user_message


def test_two_borrowed_seats_satisfy_checkout_of_one(make_borrower):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S, count=2)
    lease = borrower.checkout()
    assert lease.is_borrowed

    lease.return_borrowed()
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


@pytest.mark.parametrize("is_old_server", [True, False])
def test_denial_says_if_server_is_too_old_to_share_borrowed_seat(
    borrower, monkeypatch, is_old_server
):
    if is_old_server:
        imitate_old_server(borrower, monkeypatch)
    borrower.start_client().borrow("F", for_s=HOUR_S)
    # The pool has one seat, so this process uses the borrowed one, and the next is denied.
    borrower.checkout()
    with pytest.raises(SeatsTaken, match="another application is using it") as exc_info:
        borrower.checkout()
    assert ("older than 0.4.0" in str(exc_info.value)) is is_old_server


def test_denied_borrow_leaves_no_file(borrower):
    # G is not licensed, and F has only one seat.
    for feature in ("G", "F"):
        with pytest.raises(PalError):
            borrower.start_client().borrow(feature, for_s=HOUR_S, count=2)
        assert borrower.stored_file_suffixes() == []


def test_lease_borrow_extends_and_takes_over_unused_borrowed_seat(make_borrower, events):
    borrower = make_borrower(seats=2)
    borrower.start_client().borrow("F", for_s=HOUR_S, version="1.0")
    seat = borrower.checkout().borrow(for_s=2 * HOUR_S)
    assert seat.version == "1.0"
    assert sum(isinstance(event, Reacquired) for event in events) == 1
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


def test_borrowed_seat_does_not_cover_newer_version(make_borrower):
    borrower = make_borrower(seats=3, dup_group="UH")
    borrower.checkout(version="0.5").borrow(for_s=HOUR_S)
    borrower.set_network_fault("offline")
    with pytest.raises(TriadUnavailable, match="cannot be used"):
        borrower.checkout(version="1.0", timeout=1)

    borrower.set_network_fault("")  # Restore the network.

    # With the server reachable, a free seat is preferred to an unused borrowed one.
    borrower.start_client().borrow("F", for_s=HOUR_S, version="1.0")
    assert not borrower.checkout(version="1.0").is_borrowed


# --- the end of a loan ----------------------------------------------------------------------------


@pytest.mark.parametrize("reacquire, borrowed_count", [("auto", 0), ("never", 1)])
def test_expiring_shared_seat_is_returned_only_when_no_lease_needs_it(
    make_borrower, reacquire, borrowed_count
):
    """Two processes share a borrowed seat.

    Ten seconds before it expires, each switches to a regular seat, unless it may not reacquire.
    """
    borrower = make_borrower(seats=2, dup_group="UH")
    first_lease = borrower.checkout()
    first_lease.borrow(for_s=100)
    second_lease = borrower.checkout(reacquire=reacquire)
    borrower.simulation.advance(95)

    assert first_lease.valid is True
    assert first_lease.is_borrowed is False
    assert second_lease.valid is True
    assert second_lease.is_borrowed == bool(borrowed_count)
    assert borrower.used_and_borrowed_counts()[1] == borrowed_count
    assert len(borrower.borrowed_hours_left()) == borrowed_count


@pytest.mark.parametrize("seats, borrowed_count", [(1, 1), (2, 0)])
def test_old_server_needs_free_seat_to_replace_borrowed_seat_early(
    make_borrower, monkeypatch, seats, borrowed_count
):
    """An old server cannot convert a seat in place, so with a full pool the lease awaits expiry."""
    borrower = make_borrower(seats)
    imitate_old_server(borrower, monkeypatch)
    borrower.start_client().borrow("F", for_s=100)
    lease = borrower.checkout(offline="prefer")
    validity_samples = record_validity(borrower, lease)
    borrower.simulation.advance(98)
    assert validity_samples == {True}
    assert lease.is_borrowed == bool(borrowed_count)
    assert borrower.used_and_borrowed_counts() == (1, borrowed_count)

    borrower.simulation.advance(4)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_expiring_borrowed_seat_goes_to_its_lease_ahead_of_queue(borrower):
    lease = borrower.checkout()
    lease.borrow(for_s=100)
    assert borrower.server.checkout("other-user", user="bob", queue=True) == 202  # Queued.
    borrower.simulation.advance(95)

    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize(
    "extension_timing", ["long before", "just before", "meanwhile", "unanswered"]
)
def test_expiring_seat_is_not_returned_if_other_process_extends_it(
    make_borrower, monkeypatch, extension_timing
):
    """Two processes share a borrowed seat, which the first is about to swap for a regular one.

    The second extends it before or during that swap, and the extension must survive.
    """
    borrower = make_borrower(seats=2, dup_group="UH")
    send_checkout = LicenseSourceSelector.send_checkout
    first_lease = borrower.checkout()
    first_lease.borrow(for_s=100)
    second_lease = borrower.checkout(reacquire="never")

    def send_checkout_after_delay(*args, **kwargs):
        yield FlowStep(wake_at=borrower.simulation.now + 2)
        return (yield from send_checkout(*args, **kwargs))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", send_checkout_after_delay)

    # The swap starts ten seconds before expiry, and takes two seconds here.
    remaining_s = {"long before": 50, "just before": 10.001}.get(extension_timing, 9)
    borrower.simulation.advance(first_lease.expires_in() - remaining_s)
    if extension_timing == "unanswered":
        borrower.fail_with_fault("drop-responses", second_lease.borrow, for_s=HOUR_S, timeout=0.1)
        borrower.simulation.kill(borrower.simulation.current_process)
        borrower.set_network_fault("")  # Restore the network.
    else:
        second_lease.borrow(for_s=HOUR_S)
        second_lease.checkin()
    borrower.simulation.advance(remaining_s - 2)
    assert first_lease.valid is True
    assert first_lease.is_borrowed == ("before" in extension_timing)
    assert borrower.used_and_borrowed_counts()[1] == 1


@pytest.mark.parametrize("offline", ["auto", "never"])
def test_lease_adopts_extension_by_other_process_after_sleep(make_borrower, offline):
    borrower = make_borrower(dup_group="UH")
    first_lease = borrower.checkout(offline=offline)
    first_lease.borrow(for_s=HOUR_S)
    borrower.checkout().borrow(for_s=3 * HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(2 * HOUR_S)

    assert first_lease.valid is True
    assert round(first_lease.expires_in() / HOUR_S) == 1


def test_refresh_ignores_tampered_expiry_in_borrowed_seat_file(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first_lease = borrower.checkout_and_borrow()
    second_lease = borrower.checkout()
    second_lease.borrow(for_s=2 * HOUR_S)
    [store] = files.iter_stored_seats()
    store.write(replace(store.seat, until=store.seat.until + 5 * HOUR_S))
    first_lease.refresh()

    assert round(first_lease.expires_in() / HOUR_S) == 1


@pytest.mark.parametrize("terms", [{}, {"dup_group": "UH"}])
def test_clock_rollback_does_not_revive_expired_borrowed_seat(make_borrower, monkeypatch, terms):
    borrower = make_borrower(**terms)
    lease = borrower.checkout_and_borrow()
    borrower.set_network_fault("offline")
    set_clock_back(borrower, monkeypatch, by_s=600)
    borrower.simulation.suspend_clients(HOUR_S + 1)
    assert not lease.valid

    borrower.simulation.advance(1)
    with pytest.raises(TriadUnavailable, match="it ended at"):
        borrower.checkout(timeout=1)


@pytest.mark.parametrize("is_checked_in", [True, False])
def test_borrowed_seat_is_refused_if_clock_is_earlier_than_last_use(
    borrower, monkeypatch, is_checked_in
):
    """The last use, either a checkout or a check-in, is two hours after borrowing."""
    borrower.start_client().borrow("F", for_s=9 * HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(0 if is_checked_in else 2 * HOUR_S)
    lease = borrower.checkout(offline="prefer")
    if is_checked_in:
        borrower.simulation.suspend_clients(2 * HOUR_S)
        lease.checkin()
    borrower.simulation.kill(borrower.simulation.current_process)
    set_clock_back(borrower, monkeypatch, by_s=1.5 * HOUR_S)

    with pytest.raises(TriadUnavailable, match="set back"):
        borrower.checkout(timeout=1)


def test_borrowed_seat_can_be_used_and_shared_on_full_disk(make_borrower):
    borrower = make_borrower(dup_group="UH")
    borrower.start_client().borrow("F", for_s=HOUR_S)
    with full_disk():
        leases = [borrower.checkout(), borrower.checkout()]
    assert all(lease.is_borrowed for lease in leases)


def test_checkin_does_not_return_shareable_borrowed_seat(make_borrower):
    borrower = make_borrower(seats=2, dup_group="UH")
    borrower.checkout_and_borrow().checkin()
    borrower.simulation.advance(1)
    assert borrower.used_and_borrowed_counts() == (1, 1)
    # The next checkout prefers the free seat.
    assert borrower.checkout().is_borrowed is False


def test_shared_seat_stays_borrowed_until_it_expires_for_every_process(make_borrower):
    borrower = make_borrower(dup_group="UH")
    first_lease = borrower.checkout_and_borrow()
    second_lease = borrower.checkout()

    # Expire only the first lease, as if the clock had been set back between the checkouts.
    first_lease._session.leases.shorten(first_lease._record, HOUR_S)
    borrower.simulation.advance(5)
    assert (first_lease.is_borrowed and first_lease.valid) is False
    assert second_lease.valid is True
    assert borrower.used_and_borrowed_counts()[1] == 1


def test_expired_seat_of_open_lease_can_be_returned_offline(borrower):
    borrower.checkout(reacquire="never").borrow(for_s=HOUR_S)
    borrower.set_network_fault("offline")
    borrower.simulation.suspend_clients(HOUR_S + 1)
    borrower.simulation.current_process.client.return_borrowed("F", timeout=1)
    assert borrower.stored_file_suffixes() == []


# --- changes that follow each other ---------------------------------------------------------------


@pytest.mark.parametrize("operation", ["extend", "return"])
def test_extend_and_return_first_reconcile_unconfirmed_extension(make_borrower, operation):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    borrower.set_network_fault("")  # Restore the network.
    if operation == "extend":
        lease.borrow(for_s=3 * HOUR_S)
        assert borrower.used_and_borrowed_counts() == (1, 1)
        assert borrower.borrowed_hours_left() == [3]
    else:
        lease.return_borrowed()
        assert borrower.used_and_borrowed_counts() == (1, 0)
        assert borrower.borrowed_hours_left() == []


def test_return_frees_seat_that_killed_process_was_extending(make_borrower):
    borrower = make_borrower(seats=2, dup_group="UH")
    lease = borrower.checkout_and_borrow()
    first_process = borrower.simulation.current_process
    second_lease = borrower.checkout()
    borrower.simulation.advance(1)
    borrower.kill_during_fault("drop-responses", second_lease.borrow, for_s=2 * HOUR_S)
    borrower.simulation.current_process = first_process
    lease.return_borrowed()

    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_unconfirmed_extension_is_recovered_after_original_expiry(borrower):
    """The server extends a seat from one hour to three, but the process is killed first."""
    borrower.kill_during_fault(
        "drop-responses", borrower.checkout_and_borrow().borrow, for_s=3 * HOUR_S
    )
    borrower.simulation.suspend_clients(2 * HOUR_S)
    assert borrower.checkout().is_borrowed is True
    assert borrower.borrowed_hours_left() == [1]


def test_denied_checkout_is_not_retried_without_unfinished_borrow(borrower, monkeypatch):
    """A retry helps only if cleaning up after a killed process has freed a seat."""
    borrower.checkout_and_borrow()
    requests = record_requests(borrower, monkeypatch)
    with pytest.raises(SeatsTaken):
        borrower.checkout()
    assert [method for _, method in requests].count("PUT") == 1


@pytest.mark.parametrize("seats, fault", [(2, "drop-responses"), (2, "offline"), (1, "offline")])
def test_interrupted_extension_leaves_one_borrowed_seat_on_old_server(make_borrower, seats, fault):
    """An old server grants a second seat instead of extending. The next checkout must clean up."""
    borrower = make_borrower(seats)
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()
    borrower.kill_during_fault(fault, lease.borrow, for_s=2 * HOUR_S)
    assert borrower.checkout().is_borrowed is (fault == "offline" and seats == 1)

    borrower.simulation.advance(1)
    assert borrower.used_and_borrowed_counts()[1] == 1
    assert borrower.borrowed_hours_left() == [1]
    assert [store.read_extension() for store in files.iter_stored_seats()] == [None]


def test_extension_sends_one_request_and_keeps_seat_locked(borrower, monkeypatch):
    lease = borrower.checkout_and_borrow()
    requests = record_requests(borrower, monkeypatch)
    lease.borrow(for_s=2 * HOUR_S)
    borrower.simulation.advance(1)
    assert [method for _, method in requests] == ["PUT"]
    assert not next(files.iter_stored_seats()).lock_exclusive()


def test_offline_extension_is_not_left_pending(borrower):
    lease = borrower.checkout_and_borrow()
    lease.borrow(for_s=2 * HOUR_S)
    borrower.fail_with_fault("offline", lease.borrow, for_s=3 * HOUR_S)
    assert [store.read_extension() for store in files.iter_stored_seats()] == [None]


def test_offline_return_emits_no_event_and_leaves_seat_shareable(make_borrower, events):
    borrower = make_borrower(dup_group="UH")
    lease = borrower.checkout_and_borrow()
    events.clear()
    borrower.fail_with_fault("offline", lease.return_borrowed)
    assert events == []

    borrower.set_network_fault("")  # Restore the network.

    # Another process can still share and extend the seat, even after a refused return.
    second_lease = borrower.checkout()
    second_lease.borrow(for_s=2 * HOUR_S, timeout=1)
    assert config_error_reason(lease.return_borrowed) == "loan-in-use"

    second_lease.borrow(for_s=3 * HOUR_S, timeout=1)
    second_lease.checkin()
    # The first lease still has its lock on the seat.
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"


def test_failed_return_disables_seat_only_if_server_may_have_received_it(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    for fault, is_usable in [("offline", True), ("drop-responses", False)]:
        borrower.set_network_fault(fault)
        with pytest.raises(TriadUnavailable):
            borrower.start_client().return_borrowed("F", timeout=1)
        assert [not seat.problem for seat in borrower.start_client().borrowed()] == [is_usable]


def test_borrowed_seat_is_unusable_after_process_is_killed_during_return(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.set_network_fault("drop-responses", seconds=5)
    borrower.kill_during_fault("", borrower.start_client().return_borrowed, feature="F")
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.start_client().borrowed()[0].problem


@pytest.mark.parametrize("operation", ["extend", "return"])
def test_checkout_does_not_finish_other_users_interrupted_operation(make_borrower, operation):
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow()
    if operation == "extend":
        borrower.kill_during_fault("offline", lease.borrow, for_s=2 * HOUR_S)
    else:
        borrower.kill_during_fault("offline", lease.return_borrowed)
    [store] = files.iter_stored_seats()
    original_state = store.seat, store.read_metadata()
    with patch.object(files, "read_user_id", return_value="other"):
        borrower.checkout()
        borrower.simulation.advance(1)
    store.reload()

    assert borrower.used_and_borrowed_counts() == (2, 1)
    assert (store.content, store.read_metadata()) == original_state


def test_unconfirmed_extension_from_release_0_3_0_does_not_free_seat_in_use(borrower):
    """Release 0.3.0 stores a pending extension as a second seat file without a server response.

    That looks like a failed borrow, but returning it would free the seat that the lease is using.
    """
    lease = borrower.checkout_and_borrow()
    [store] = files.iter_stored_seats()
    extension = replace(store.seat, id="00000000-0000-4000-8000-000000000000", answer="")
    store.path.with_stem(extension.id).write_bytes(extension.encode())

    assert borrower.server.checkout(extension.id, for_s=HOUR_S, replaces=store.seat.id) == 201
    with pytest.raises(CheckoutDenied):
        borrower.checkout()
    assert config_error_reason(borrower.start_client().return_borrowed, "F") == "loan-in-use"
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 1)


def test_extension_retry_backoff_is_capped_at_15_seconds(borrower, monkeypatch):
    lease = borrower.checkout_and_borrow()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=2 * HOUR_S)
    borrower.set_network_fault("offline")
    requests = record_requests(borrower, monkeypatch)
    borrower.simulation.advance(150)
    request_times = [sent_at for sent_at, _ in requests]
    longest_delay_s = max(later - earlier for earlier, later in pairwise(request_times))

    assert 14 < longest_delay_s < 17


# --- from the loan back to the lease --------------------------------------------------------------


def test_borrow_request_that_arrives_after_its_rollback_is_undone(borrower):
    """The request is delayed by 20 s, so the client's attempt to undo it overtakes it."""
    lease = borrower.checkout()
    borrower.fail_with_fault("delay-requests", lease.borrow, for_s=HOUR_S)
    borrower.set_network_fault("")  # Restore the network.
    borrower.simulation.advance(25)

    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("operation", ["borrow", "return"])
@pytest.mark.parametrize("release_method", ["checkin", "close"])
def test_releasing_lease_during_delayed_borrow_or_return_frees_seat(
    borrower, operation, release_method
):
    if operation == "borrow":
        lease = borrower.checkout()
        borrower.fail_with_fault("delay-requests", lease.borrow, for_s=HOUR_S)
    else:
        lease = borrower.checkout_and_borrow()
        borrower.fail_with_fault("delay-requests", lease.return_borrowed)
    borrower.set_network_fault("")  # Restore the network.
    if release_method == "checkin":
        lease.checkin()
    else:
        borrower.simulation.current_process.client.close()
    borrower.simulation.advance(25)
    assert borrower.used_and_borrowed_counts() == (0, 0)


def test_lease_is_lost_until_return_to_old_server_completes(borrower):
    """An old server denies the conversion of its only seat, so the client must return it first.

    The network fails right after that denial.
    """
    lease = borrower.checkout_and_borrow()
    borrower.disable_seat_replacement()

    def go_offline_after_denial():
        if "DENIED" in borrower.server.read_debug_log():
            borrower.set_network_fault("offline")

    borrower.simulation.after_request = go_offline_after_denial
    with pytest.raises(TriadUnavailable):
        lease.return_borrowed(timeout=1)
    with pytest.raises(PalError, match="loan must be returned before"):
        lease.ensure_held()

    borrower.simulation.after_request = lambda: None
    borrower.set_network_fault("")  # Restore the network.
    borrower.simulation.advance(5)
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_old_server_interrupts_lease_only_to_undo_unconfirmed_borrow(make_borrower, is_confirmed):
    """The server cannot convert a borrowed seat in place, but has a free seat to switch to."""
    borrower = make_borrower(seats=2)
    lease = borrower.checkout_and_borrow() if is_confirmed else borrower.checkout()
    borrower.disable_seat_replacement()
    validity_samples = record_validity(borrower, lease)
    if is_confirmed:
        lease.return_borrowed()
    else:
        borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
        borrower.set_network_fault("")  # Restore the network.
        borrower.simulation.advance(3)
    was_always_valid = validity_samples == {True}

    assert was_always_valid == is_confirmed
    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)


def test_next_process_finishes_unconfirmed_return_of_closed_client(borrower):
    borrower.fail_with_fault("drop-responses", borrower.checkout_and_borrow().return_borrowed)
    borrower.simulation.current_process.client.close(timeout=0)
    borrower.simulation.advance(1)
    borrower.set_network_fault("")  # Restore the network.
    borrower.start_client().return_borrowed("F", timeout=1)

    assert borrower.used_and_borrowed_counts()[1] == 0
    assert borrower.stored_file_suffixes() == []


def test_failed_return_finishes_in_background_if_file_cannot_be_restored(borrower):
    """The disk fills up after the seat is marked as being returned, so the mark stays."""
    lease = borrower.checkout_and_borrow()
    replace_file = files.replace_file

    def write_then_fill_disk(*args):
        mock_replace.side_effect = OSError(28, "No space left")
        replace_file(*args)

    with patch.object(files, "replace_file", side_effect=write_then_fill_disk) as mock_replace:
        error = borrower.fail_with_fault("offline", lease.return_borrowed)
        assert "in the background" in error.advice
    borrower.set_network_fault("")  # Restore the network.
    borrower.simulation.advance(3)

    assert lease.valid is True
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


def test_refresh_waits_for_unconfirmed_borrow_until_timeout(borrower):
    lease = borrower.checkout()
    borrower.fail_with_fault("drop-responses", lease.borrow, for_s=HOUR_S)
    started_at = borrower.simulation.now
    with pytest.raises(PalError, match="being borrowed or returned"):
        lease.refresh(timeout=3)
    assert borrower.simulation.now - started_at == pytest.approx(3, abs=0.3)

    # The network recovers after 20 s, and the borrow is undone.
    lease.refresh(timeout=40)
    assert borrower.used_and_borrowed_counts() == (1, 0)
    assert borrower.stored_file_suffixes() == []


# --- files ----------------------------------------------------------------------------------------


def test_seat_bound_to_mac_address_by_release_0_1_0_is_usable(borrower, monkeypatch):
    monkeypatch.setattr(files, "_read_address", lambda: "0123456789ab")
    with patch.object(files, "read_machine_id", return_value=""):
        borrower.start_client().borrow("F", for_s=HOUR_S)
    with patch.object(files, "read_machine_id", return_value="an id"):
        assert borrower.checkout().is_borrowed


def test_borrow_takes_no_seat_if_file_cannot_be_created(borrower):
    with patch.object(files, "create_file", side_effect=OSError(28, "No space left")):
        reason = config_error_reason(borrower.start_client().borrow, "F", for_s=HOUR_S)
        assert reason == "loan-not-saved"
    assert borrower.used_and_borrowed_counts() == (0, 0)
    assert borrower.stored_file_suffixes() == []


@pytest.mark.parametrize("excess_bytes, problem", [(0, ""), (1, "it is too large")])
def test_oversized_borrowed_seat_file_is_rejected(borrower, monkeypatch, excess_bytes, problem):
    size = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).stat().st_size
    monkeypatch.setattr(files, "MAX_BYTES", size - excess_bytes)
    assert [seat.problem for seat in borrower.start_client().borrowed()] == [problem]


def test_borrowed_seat_is_usable_if_lock_file_cannot_be_opened(make_borrower):
    borrower = make_borrower(dup_group="UH")
    lock_path = Path(borrower.start_client().borrow("F", for_s=HOUR_S).path).with_suffix(".lock")
    lock_path.unlink()
    lock_path.mkdir()
    assert borrower.checkout().is_borrowed


def test_listing_deletes_expired_seat_file_unless_write_locked(borrower):
    borrower.start_client().borrow("F", for_s=HOUR_S)
    borrower.simulation.suspend_clients(HOUR_S)
    [store] = files.iter_stored_seats()
    assert store.lock_for_write()

    borrower.start_client().borrowed()
    assert store.path.exists()

    store.release()
    borrower.start_client().borrowed()
    assert not store.path.exists()
