"""Running clients adopt TLS and new access keys, but never disable TLS automatically."""

import logging
import re

import pytest

import palclient
from palclient import Client, LeaseLost, PalError, TriadUnavailable
from tests.simulation.client.helpers import LICENSE_TERMS, logged_warnings
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.redirects import (
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
)

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_redirect_that_disables_tls_requires_explicit_refresh(scenario):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS, has_tls=False)
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease) is False
    assert new_server.seats_in_use() == 0
    with pytest.raises(TriadUnavailable, match="disable TLS"):
        scenario.checkout()

    lease.refresh()
    assert lease.valid is True
    assert new_server.seats_in_use() == 1
    assert scenario.client.usage()[0].in_use == 1


def test_old_access_key_is_not_sent_to_new_server(scenario):
    scenario.admin.secure_server(has_tls=False)
    lease = scenario.checkout()
    key = scenario.admin.access_key
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True

    # The new server would accept the old key, but the new INI file has no key.
    scenario.admin.secure_server(has_tls=False, key=key)
    scenario.admin.write_ini(f"[License]\nSERVERNAME=27000@{scenario.admin.hostnames[0]}\n")
    assert scenario.stays_valid_over_time(lease) is False
    assert new_server.seats_in_use() == 0


def test_idle_lease_reclaims_seat_after_tls_and_access_key_are_enabled(scenario):
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    scenario.admin.secure_server()
    # New activity starts a reclaim, which needs the new settings from the INI file.
    lease.touch()
    scenario.simulation.advance(6)

    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1


def test_reclaim_uses_access_key_that_refresh_read_from_environment(scenario, monkeypatch):
    lease = scenario.checkout()
    scenario.admin.secure_server(has_tls=False)
    # Move the new access key from the INI file to the environment.
    monkeypatch.setenv("PALCLIENT_ACCESS_KEY", scenario.admin.access_key)
    scenario.admin.access_key = ""
    scenario.admin.write_ini()
    lease.refresh()

    # Lose the seat to the idle timeout, then become active again.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    lease.touch()
    scenario.simulation.advance(1)
    assert lease.valid


def test_refresh_after_enabling_tls_takes_no_second_seat(scenario):
    lease = scenario.checkout()
    grant = lease.grant
    scenario.admin.secure_server()
    lease.refresh()

    assert lease.grant == grant
    assert scenario.old_server.seats_in_use() == 1
    assert scenario.stays_valid_over_time(lease)


@pytest.mark.parametrize("refreshes", [True, False])
@pytest.mark.parametrize("operation", ["extend", "return", "end"])
def test_borrowed_seat_can_be_extended_or_released_after_enabling_tls(
    scenario, operation, refreshes
):
    """The seat was borrowed without TLS. The lease must adopt TLS, even without a refresh."""
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.secure_server()
    if refreshes:
        lease.refresh()

    if operation == "extend":
        assert lease.borrow(for_s=3000).until > until
    elif operation == "return":
        lease.return_borrowed()

    # A seat that was neither extended nor returned expires after 300 s, and is replaced.
    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed == (operation == "extend")
    assert scenario.old_server.seats_in_use() == 1


def test_checkin_reaches_server_after_enabling_tls(scenario):
    lease = scenario.checkout()
    scenario.admin.secure_server()
    lease.checkin()
    assert scenario.old_server.seats_in_use() == 0


def test_trial_lease_does_not_follow_redirect_that_disables_tls(scenario):
    scenario.admin.secure_server()
    scenario.old_server.is_down = True
    lease = scenario.checkout(scenario.make_client_with_trial())
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT, has_tls=False)
    scenario.simulation.advance(3 * TTL_S)

    assert lease.is_trial is True
    assert new_server.seats_in_use() == 0


def test_checkout_returns_unconfirmed_seat_if_retry_is_unauthorized(scenario, monkeypatch):
    """A grant's response is lost, and the retry is refused for its key. The seat must not leak."""
    drop_checkout_responses(monkeypatch, "127.0.0.1")
    # During the call, the server starts to require a key, and the INI file gets a wrong one.
    scenario.call_later(0.5, lambda: scenario.admin.secure_server(has_tls=False))
    scenario.call_later(
        0.6,
        lambda: scenario.admin.write_ini(
            scenario.admin.ini_path.read_text().replace("key-0", "key-1")
        ),
    )
    with pytest.raises(PalError):
        scenario.checkout(timeout=4)
    scenario.simulation.advance(1)
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.long(each_python=True)
def test_tls_failure_of_new_server_is_logged_once_and_named_in_errors(scenario, caplog):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.has_tls = False
    scenario.simulation.advance(2 * TTL_S)
    pattern = f"(?s)now points to 27000@{scenario.admin.hostnames[0]}.*over TLS"

    with pytest.raises(LeaseLost, match=pattern):
        lease.ensure_held()
    with pytest.raises(
        TriadUnavailable, match=f"(?s)over TLS.*{scenario.admin.hostnames[0]}: no TLS"
    ):
        scenario.client.usage(timeout=1)
    assert len([warning for warning in logged_warnings(caplog) if re.search(pattern, warning)]) == 1


def test_unconfirmed_extension_completes_after_access_key_change(scenario):
    lease = scenario.checkout()
    computer = scenario.simulation.current_process.computer
    lease.borrow(for_s=300)
    # The response to the extension is lost, so it is retried in the background.
    computer.network_fault = "drop-responses"
    computer.network_fault_until = scenario.simulation.now + 1
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=3000, timeout=0.5)

    # The INI file gets the key three seconds after the server starts to require it.
    ini_without_key = scenario.admin.ini_path.read_text()
    scenario.admin.secure_server(has_tls=False)
    scenario.admin.write_ini(ini_without_key)
    scenario.simulation.advance(3)
    scenario.admin.write_ini()
    scenario.simulation.advance(10)
    assert lease.expires_in() > 2900


def test_borrow_on_top_level_lease_refuses_redirect_that_disables_tls(scenario):
    scenario.admin.secure_server()
    lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS, has_tls=False)
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable):
        lease.borrow(for_s=600, timeout=2)
    assert new_server.seats_in_use() == 0


def test_return_borrowed_after_access_key_change_does_not_interrupt_lease(scenario, caplog):
    lease = scenario.checkout()
    lease.borrow(for_s=3000)
    scenario.admin.secure_server(has_tls=False)
    lease.return_borrowed()

    assert lease.state == palclient.LeaseState.HELD
    assert scenario.events_of(palclient.Lost) == []
    assert not [warning for warning in logged_warnings(caplog) if "lease is not valid" in warning]


def test_reclaim_uses_previous_access_key_if_new_one_is_malformed(scenario):
    scenario.admin.secure_server(has_tls=False)
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    # The INI file gets an invalid key, with a space. The server still accepts the previous one.
    scenario.admin.access_key = "two words"
    scenario.admin.write_ini()
    # New activity makes the lease reclaim its seat.
    lease.touch()
    scenario.simulation.advance(1)

    assert lease.valid


def test_disabling_tls_affects_new_checkout_but_not_existing_lease(scenario, monkeypatch):
    """The server turns TLS off, and a higher-priority INI file without TLS appears.

    Only a new checkout's full search finds that file. The running lease must expire rather than
    drop TLS silently.
    """
    monkeypatch.setattr(
        "palclient.config.environment.find_application_directory", lambda: str(scenario.directory)
    )
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    ini_names = ("first.ini", "site.ini")
    scenario.admin.secure_server()
    tls_lease = scenario.simulation.track_lease(
        palclient.checkout("F", ini_names=ini_names, publisher_keys=publisher_keys)
    )

    scenario.old_server.has_tls = False
    (scenario.directory / "first.ini").write_text(
        scenario.admin.ini_path.read_text().replace("TLS=yes", "")
    )
    plaintext_lease = scenario.simulation.track_lease(
        palclient.checkout("F", ini_names=ini_names, publisher_keys=publisher_keys)
    )
    scenario.simulation.advance(2 * TTL_S)

    assert plaintext_lease.valid is True
    assert tls_lease.valid is False


def test_lease_lost_error_reports_that_server_stopped_using_tls(scenario):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    scenario.old_server.has_tls = False
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost, match=f"(?s)held: no master answered.*{SERVERNAME}: no TLS"):
        lease.ensure_held()


def test_redirect_that_disables_tls_logs_one_warning(admin, caplog):
    simulation = admin.simulation
    old_server = admin.server
    admin.secure_server()
    lease = simulation.track_lease(Client(**admin.client_options).checkout("F"))
    admin.redirect_to_new_server(LICENSE_TERMS, has_tls=False)
    old_server.is_down = True
    with caplog.at_level(logging.WARNING, logger="palclient"):
        simulation.advance(3 * TTL_S)
    [warning] = [message for message in caplog.messages if f"27000@{admin.hostnames[0]}" in message]

    assert "disable TLS" in warning
    assert lease.valid is False
