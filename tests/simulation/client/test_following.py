"""A running program follows its INI file: the real client and server, on a virtual clock."""
# ruff: noqa: F811 - fixtures

import logging
import os
import re
import shutil
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

import palclient
from palclient import (
    CheckoutDenied,
    Client,
    LeaseLost,
    PalError,
    Reacquired,
    SeatsTaken,
    TriadUnavailable,
    Waiting,
)
from palclient.client.connection import config_loader
from palclient.client.sessions import session
from palclient.client.sessions.pool import MAX_IDLE_SESSIONS
from palclient.client.sources.selector import LicenseSourceSelector
from palclient.config import ServerOverride
from palclient.core.flow import FailureKind, FlowStep
from palclient.directories import SITE_DIRECTORY
from palclient.issuing import Feature, PublisherKey, Server, issue_license
from tests.support.simulated.clients import SERVERNAME, TTL_S, SimulatedExchange
from tests.support.simulated.migration import SimulatedAdministrator, isolated_default_clients  # noqa: F401 - a fixture
from tests.support.simulated.redirects import (
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
    scenario,  # noqa: F401 - a fixture
)

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_healthy_lease_ignores_redirect_and_reads_no_ini_file(scenario, monkeypatch):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)

    # Any attempt to reload the settings now raises TypeError.
    monkeypatch.setattr(config_loader, "find_servername", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    monkeypatch.setattr(config_loader, "start_thread", None)
    assert scenario.stays_valid_over_time(lease)
    assert scenario.old_server.seats_in_use() == 1
    assert new_server.seats_in_use() == 0
    assert str(scenario.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("redirect_after_s", [0, 50])
def test_lease_moves_to_new_server_when_old_server_is_down(scenario, redirect_after_s):
    lease = scenario.checkout()
    original_id = lease.id
    scenario.old_server.is_down = True
    scenario.simulation.advance(redirect_after_s)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease)

    [event] = scenario.events_of(Reacquired)
    assert event.lease_id == original_id
    assert event.same_seat is False
    assert lease.id == original_id
    assert new_server.seats_in_use() == 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]

    lease.checkin()
    assert new_server.seats_in_use() == 0


def test_moved_lease_returns_old_seat_when_old_server_recovers(scenario):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    scenario.old_server.is_down = False
    scenario.simulation.advance(3)

    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 0
    assert new_server.seats_in_use() == 1


@pytest.mark.parametrize("change", ["rename_server", "secure_server"])
@pytest.mark.parametrize("reacquire", ["auto", "never"])
def test_lease_keeps_grant_when_server_is_renamed_or_secured(scenario, change, reacquire):
    lease = scenario.checkout(reacquire=reacquire)
    grant = lease.grant
    getattr(scenario.admin, change)()

    assert scenario.stays_valid_over_time(lease)
    assert lease.grant == grant
    assert scenario.old_server.seats_in_use() == 1
    assert scenario.events_of(Reacquired) == []
    assert len(scenario.events_of(palclient.Recovered)) == 1


def test_lease_with_reacquire_never_does_not_follow_redirect(scenario):
    lease = scenario.checkout(reacquire="never")
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(lease) is False
    assert new_server.seats_in_use() == 0


def test_lost_lease_tries_both_servers_while_new_pool_is_full(scenario):
    lease = scenario.checkout(scenario.make_client_with_trial())
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    new_server.checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost) as exc_info:
        lease.ensure_held()
    assert exc_info.value.cause == "seats-taken"
    assert lease.is_trial is False

    # The old server recovers first.
    scenario.old_server.is_down = False
    scenario.simulation.advance(10)
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1

    # In a second outage, the new server's seat becomes free first.
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    new_server.checkin("other-user")
    scenario.simulation.advance(5)
    assert lease.valid is True
    assert lease.is_local is False
    assert new_server.seats_in_use() == 1


def test_lost_responses_from_new_server_do_not_take_second_seat(scenario, monkeypatch):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    original_respond = SimulatedExchange.respond
    drop_times = []

    def drop_checkout_responses_for_8_s(exchange, at, reply):
        if exchange.pending.request.method == "PUT" and (not drop_times or at < drop_times[0] + 8):
            drop_times.append(at)
        else:
            original_respond(exchange, at, reply)

    monkeypatch.setattr(SimulatedExchange, "respond", drop_checkout_responses_for_8_s)

    def check_at_most_one_seat():
        assert new_server.seats_in_use() <= 1

    scenario.simulation.after_request = check_at_most_one_seat

    assert scenario.stays_valid_over_time(lease)
    assert len(drop_times) > 1
    assert new_server.seats_in_use() == 1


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


def test_lease_with_explicit_servers_ignores_ini_changes(scenario):
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    pinned_lease = scenario.simulation.track_lease(
        palclient.checkout("F", servers=SERVERNAME, publisher_keys=publisher_keys)
    )
    redirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    scenario.admin.rename_server()
    scenario.simulation.advance(2 * TTL_S)

    assert pinned_lease.valid is False
    assert redirected_lease.valid is True


def test_reload_uses_original_environment_and_working_directory(scenario, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PALCLIENT_INI", "site.ini")
    lease = scenario.checkout(
        Client(publisher_keys=scenario.admin.client_options["publisher_keys"])
    )
    monkeypatch.chdir(tmp_path / "state")
    monkeypatch.setenv("PALCLIENT_SERVERNAME", "1@elsewhere.invalid")
    scenario.admin.rename_server()

    assert scenario.stays_valid_over_time(lease)


@pytest.mark.parametrize("ini_text", [None, "", "[License]\nSERVERNAME=a;b;c\n"])
def test_missing_or_invalid_ini_keeps_previous_settings_and_warns_once(scenario, ini_text, caplog):
    lease = scenario.simulation.track_lease(palclient.seat("F", **scenario.admin.client_options))
    scenario.simulation.track_lease(lease._shared.lease)
    if ini_text is None:
        scenario.admin.ini_path.unlink()
    else:
        scenario.admin.write_ini(ini_text)

    # Failed renewals make the client reload the file.
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    second_lease = palclient.seat("F", **scenario.admin.client_options)
    scenario.simulation.track_lease(second_lease)
    assert second_lease.id == lease.id

    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)

    [warning] = logged_warnings(caplog)
    assert "Keeping the previous settings" in warning


def test_unexpected_reload_error_is_logged_once(scenario, monkeypatch, caplog):
    lease = scenario.checkout()
    monkeypatch.setattr(config_loader, "find_servername", lambda **_: 1 / 0)

    # Failed renewals make the client reload the file.
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease)

    [warning] = logged_warnings(caplog)
    assert "ZeroDivisionError" in warning


@pytest.mark.parametrize("is_deleted", [True, False])
@pytest.mark.parametrize("missing_s", [0, 6, 11])
def test_fallback_ini_takes_effect_10_seconds_after_active_ini_is_removed(
    scenario, monkeypatch, missing_s, is_deleted
):
    """The grace period starts at the file's change, although the client only notices it later."""
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=publisher_keys)
    client.usage()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    if is_deleted:
        first_ini.unlink()
    else:
        first_ini.write_text("")
    removed_at = scenario.simulation.now
    file_times = (0, scenario.simulation.wall_s)
    scenario.simulation.advance(missing_s)
    os.utime(scenario.directory if is_deleted else first_ini, file_times)
    scenario.checkout(client, timeout=20)
    assert new_server.seats_in_use() == 1

    expected_at = removed_at + max(10, missing_s)
    assert 0 <= scenario.simulation.now - expected_at < 1.5


def test_running_client_keeps_servers_when_servername_is_emptied(scenario, monkeypatch):
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    client = Client(ini_names=("first.ini", "site.ini"), publisher_keys=publisher_keys)
    lease = scenario.checkout(client)
    site_servers = scenario.admin.redirect_to_new_server(ONE_SEAT)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0

    scenario.old_server.is_down = False
    scenario.simulation.advance(100)
    assert lease.valid
    assert str(client.config.servername) == SERVERNAME


def test_emptied_servername_affects_new_checkout_but_not_existing_lease(scenario, monkeypatch):
    """``palclient.checkout`` falls back to site.ini, but must not take the older lease along."""
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
    )
    first_ini = scenario.directory / "first.ini"
    first_ini.write_text(scenario.admin.ini_path.read_text())
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    arguments = {"ini_names": ("first.ini", "site.ini"), "publisher_keys": publisher_keys}
    older_lease = scenario.checkout(palclient, **arguments)
    site_servers = scenario.admin.redirect_to_new_server(TWO_SEATS)
    first_ini.write_text("[License]\nSERVERNAME=\n")
    with scenario.checkout(palclient, **arguments):
        assert site_servers.seats_in_use() == 1
    scenario.old_server.is_down = True
    scenario.simulation.advance(100)
    assert site_servers.seats_in_use() == 0

    # A real redirect still moves it.
    first_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.simulation.advance(100)
    assert older_lease.valid
    assert site_servers.seats_in_use() == 1


@pytest.mark.parametrize("missing_s", [0, 9, 11])
def test_deleted_site_file_stays_in_effect_for_10_seconds(scenario, monkeypatch, missing_s):
    """The user's INI file has the new access key, but the site file's outdated key overrides it."""
    site_dir = scenario.directory / "site"
    site_dir.mkdir()
    config_dirs = ((SITE_DIRECTORY, str(site_dir)),)
    monkeypatch.setattr("palclient.environment.list_config_directories", lambda _: config_dirs)
    scenario.admin.secure_server(has_tls=False)
    site_ini = Path(shutil.copy(scenario.admin.ini_path, site_dir / "palclient.ini"))
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    scenario.client.usage()

    # Rotate the access key.
    scenario.admin.secure_server(has_tls=False)
    scenario.admin.write_ini(scenario.admin.ini_path.read_text() + "LICENSE_SITE_SETTINGS=yes\n")
    site_ini.unlink()
    os.utime(site_dir, (0, scenario.simulation.wall_s))
    scenario.simulation.advance(missing_s)
    if missing_s < 10:
        with pytest.raises(PalError, match=r"palclient\.ini is missing"):
            scenario.checkout()
    else:
        assert scenario.checkout().valid


def test_hanging_ini_read_uses_one_thread_and_does_not_block_renewals(scenario, monkeypatch):
    lease = scenario.checkout()
    threads = []

    # Reader threads are recorded, but never run.
    monkeypatch.setattr(config_loader, "start_thread", lambda *args: threads.append(args))
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.75)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert len(threads) == 1


@pytest.mark.parametrize("timeout", [0, 10])
@pytest.mark.parametrize("change", ["move", "rename", "secure", "key"])
def test_checkout_applies_changed_settings_within_same_call(scenario, change, timeout):
    scenario.checkout().checkin()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    elif change == "rename":
        scenario.admin.rename_server()
    else:
        scenario.admin.secure_server(has_tls=change == "secure")
    started_at = scenario.simulation.now
    lease = scenario.checkout(timeout=timeout)

    assert scenario.simulation.now - started_at < 1
    assert scenario.admin.server.seats_in_use() == 1
    assert scenario.events_of(palclient.Acquired)[-1].lease_id == lease.id
    assert scenario.stays_valid_over_time(lease)


def test_checkout_timeout_error_names_new_server(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.old_server.is_down = True
    started_at = scenario.simulation.now
    with pytest.raises(
        TriadUnavailable, match=f"now points to 27000@{scenario.admin.hostnames[0]}"
    ):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - started_at == pytest.approx(4, abs=0.1)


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


@pytest.mark.parametrize("is_redirected", [True, False])
def test_queued_checkout_survives_server_failure_only_if_redirected(scenario, is_redirected):
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    scenario.call_later(5, lambda: setattr(scenario.old_server, "is_down", True))
    if is_redirected:
        scenario.call_later(9, lambda: scenario.admin.redirect_to_new_server(ONE_SEAT))
        assert scenario.checkout(wait=None).valid is True
        assert scenario.admin.server.seats_in_use() == 1
    else:
        with pytest.raises(TriadUnavailable, match="stopped responding"):
            scenario.checkout(wait=None)
    assert scenario.events_of(Waiting)


def test_idle_lease_reclaims_seat_after_tls_and_access_key_are_enabled(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    scenario.admin.secure_server()
    lease.touch()
    scenario.simulation.advance(6)

    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1


def test_reactivated_idle_lease_queues_on_new_server(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)
    with lease.busy():
        scenario.simulation.advance(TTL_S)
        new_server.checkin("other-user")
        assert new_server.checkout("third-user") == "seats-taken"
        assert scenario.events_of(Waiting)
        scenario.simulation.advance(6)
        assert lease.valid


def test_reclaim_uses_access_key_that_refresh_read_from_environment(scenario, monkeypatch):
    lease = scenario.checkout()
    scenario.admin.secure_server(has_tls=False)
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
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.secure_server()
    if refreshes:
        lease.refresh()
    if operation == "extend":
        assert lease.borrow(for_s=3000).until > until
    elif operation == "return":
        lease.return_borrowed()

    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed == (operation == "extend")
    assert scenario.old_server.seats_in_use() == 1


def test_borrowed_seat_moves_to_new_server_only_at_expiry(scenario):
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True

    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        lease.borrow(for_s=3000)
    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 0
    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed is False
    assert new_server.seats_in_use() == 1


@pytest.mark.parametrize("by_lease", [True, False])
def test_borrow_follows_redirect(scenario, by_lease):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    if by_lease:
        lease.borrow(for_s=3000)
    else:
        scenario.client.borrow("F", for_s=3000)

    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 1
    assert len(scenario.client.borrowed()) == 1


def test_checkin_reaches_server_after_enabling_tls(scenario):
    lease = scenario.checkout()
    scenario.admin.secure_server()
    lease.checkin()
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("is_lost", [False, True])
def test_seat_calls_share_one_lease_across_redirect(scenario, is_lost):
    def use_shared_seat():
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options)
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    first_lease = use_shared_seat()
    scenario.old_server.is_down = is_lost
    scenario.simulation.advance(2 * TTL_S)
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    assert use_shared_seat().id == first_lease.id
    # Only a lost lease moves immediately.
    assert new_server.seats_in_use() == int(is_lost)

    scenario.old_server.is_down = True
    assert scenario.stays_valid_over_time(first_lease)
    assert use_shared_seat().id == first_lease.id
    assert new_server.seats_in_use() == 1


def test_each_borrow_extension_return_and_expiry_emits_one_event(scenario):
    lease = scenario.checkout()
    lease.borrow(for_s=300)
    lease.borrow(for_s=600)
    lease.return_borrowed()
    lease.borrow(for_s=300)
    scenario.simulation.advance(400)
    is_borrowed_by_event = [
        bool(event.grant.borrowed_until) for event in scenario.events_of(Reacquired)
    ]

    assert is_borrowed_by_event == [True, True, False, True, False]


@pytest.mark.parametrize("is_already_reclaiming", [True, False])
def test_refresh_of_idle_lease_emits_one_reacquired_event(scenario, is_already_reclaiming):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    if is_already_reclaiming:
        lease.touch()
        scenario.simulation.advance(0.001)
    lease.refresh()
    scenario.simulation.advance(1)

    assert len(scenario.events_of(Reacquired)) == 1


def test_checkout_uses_trial_if_server_license_has_not_started(scenario):
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    scenario.admin.redirect_to_new_server({"seats": 1, "starts": starts})
    # FLEXnet error -31: the feature's start date is in the future.
    with pytest.raises(CheckoutDenied, match="-31"):
        scenario.checkout()
    assert scenario.checkout(scenario.make_client_with_trial()).is_trial


def test_checkout_raises_seats_taken_if_new_server_is_full(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user")
    scenario.old_server.is_down = True
    with pytest.raises(PalError) as exc_info:
        scenario.checkout(scenario.client)
    assert isinstance(exc_info.value, SeatsTaken)
    # The client keeps its old settings until the new server grants a request.
    assert str(scenario.client.config.servername) == SERVERNAME


@pytest.mark.parametrize("change", ["move", "secure", "move and fail"])
def test_reactivated_lease_uses_trial_only_if_new_server_is_also_down(scenario, change):
    lease = scenario.checkout(scenario.make_client_with_trial())
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    if change == "secure":
        scenario.admin.secure_server()
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = change == "move and fail"
        scenario.old_server.is_down = True
    lease.touch()
    scenario.simulation.advance(30)
    is_trial_by_event = [event.grant.is_trial for event in scenario.events_of(Reacquired)]

    assert lease.valid is True
    assert is_trial_by_event == [change == "move and fail"]


def test_refresh_does_not_queue_behind_own_lease_on_new_server(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)
    with lease.busy():
        # The reactivated lease joins the queue for the only seat.
        scenario.simulation.advance(20)
        scenario.call_later(10, lambda: new_server.checkin("other-user"))
        started_at = scenario.simulation.now
        lease.refresh(wait=300)
    assert lease.valid is True
    assert scenario.simulation.now - started_at < 30

    lease.checkin()
    scenario.simulation.advance(1)
    assert new_server.seats_in_use() == 0


def test_refresh_succeeds_if_background_move_takes_last_seat_first(scenario, monkeypatch):
    lease = scenario.checkout()
    scenario.old_server.is_down = True
    send_checkout = LicenseSourceSelector.send_checkout
    scenario.simulation.advance(TTL_S / 2)
    scenario.admin.redirect_to_new_server(ONE_SEAT)

    def send_checkout_after_delay(*args, **kwargs):
        yield FlowStep(wake_at=scenario.simulation.now + 5)
        return (yield from send_checkout(*args, **kwargs))

    monkeypatch.setattr(LicenseSourceSelector, "send_checkout", send_checkout_after_delay)
    lease.refresh()

    assert lease.valid is True
    assert len(scenario.events_of(Reacquired)) == 1


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_lease_garbage_collected_during_move_frees_new_seat(scenario, monkeypatch):
    other_lease = scenario.checkout()
    only_reference = [scenario.client.checkout("F")]
    original_respond = SimulatedExchange.respond
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)

    # This pending check-in keeps the old session from noticing garbage-collected leases.
    other_lease.checkin(wait=False)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)

    def drop_lease_and_respond(*args):
        only_reference.clear()
        original_respond(*args)

    monkeypatch.setattr(SimulatedExchange, "respond", drop_lease_and_respond)
    scenario.simulation.advance(10)
    assert only_reference == []
    assert new_server.seats_in_use() == 0


def test_trial_lease_does_not_follow_redirect_that_disables_tls(scenario):
    scenario.admin.secure_server()
    scenario.old_server.is_down = True
    lease = scenario.checkout(scenario.make_client_with_trial())
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT, has_tls=False)
    scenario.simulation.advance(3 * TTL_S)

    assert lease.is_trial is True
    assert new_server.seats_in_use() == 0


def test_lease_does_not_move_to_cloned_server_without_its_feature(scenario):
    lease = scenario.checkout()
    cloned_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True

    # License the new server only for G, and copy the old one's state, including its cluster ID.
    cloned_server.stop()
    server_key = PublisherKey.load(cloned_server.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    license_fields = {
        "vendor": cloned_server.vendor,
        "servers": servers,
        "features": [Feature("G", seats=1)],
    }
    cloned_server.license.write_text(
        issue_license(scenario.simulation.publisher_key, **license_fields)
    )
    scenario.old_server.stop()
    shutil.copytree(
        scenario.directory / "state", cloned_server.license.parent / "state", dirs_exist_ok=True
    )
    scenario.old_server.start()
    cloned_server.start()
    scenario.simulation.advance(TTL_S * 0.6)
    scenario.old_server.is_down = False
    assert scenario.stays_valid_over_time(lease) is True
    assert str(scenario.client.config.servername) == SERVERNAME


def test_late_grant_in_old_session_does_not_release_moved_lease(scenario):
    """The old session no longer tracks the lease, but must not return its seat as unwanted."""
    lease = scenario.checkout()
    record = lease._record
    old_session = lease._session
    new_session = session.ClusterSession(old_session.pool, old_session.route)
    record.context.move_to_session(record, new_session)
    late_response = SimpleNamespace(now=scenario.simulation.now, sent_at=scenario.simulation.now)
    old_session.leases.on_claim_granted(record, late_response, SimpleNamespace(grant=lease.grant))

    assert scenario.stays_valid_over_time(lease) is True
    assert scenario.old_server.seats_in_use() == 1


@pytest.mark.parametrize("is_full", [True, False])
def test_checkout_denied_by_new_server_uses_seat_borrowed_from_old(scenario, is_full):
    scenario.client.borrow("F", for_s=3000)

    # The new server is either full, or its license has not started yet.
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    new_server = scenario.admin.redirect_to_new_server(
        ONE_SEAT if is_full else {**ONE_SEAT, "starts": starts}
    )
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)
    lease = scenario.checkout()
    assert lease.is_borrowed

    scenario.old_server.is_down = False
    lease.return_borrowed()
    assert lease.valid is True
    assert lease.is_borrowed is False
    assert scenario.old_server.seats_in_use() == 1


def replace_license(scenario, server, *features):
    """Restart a server with a license for other features."""
    server_key = PublisherKey.load(server.settings.server_key).public
    servers = [Server(name="127.0.0.1", hostid="ANY", port=27000, key=server_key)]
    license_fields = {"vendor": server.vendor, "servers": servers, "features": list(features)}
    server.stop()
    server.license.write_text(issue_license(scenario.simulation.publisher_key, **license_fields))
    server.start()


def logged_warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


def test_second_redirect_cancels_queued_request_on_first_target(scenario):
    lease = scenario.checkout()
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    first_target = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    first_target.checkout("other-user", for_s=3600)
    with lease.busy():
        scenario.simulation.advance(20)
        second_target = scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.simulation.advance(6)
        assert lease.valid is True
        assert second_target.seats_in_use() == 1
        # If the lease were still queued there, it would get this seat.
        first_target.checkin("other-user")
        assert first_target.seats_in_use() == 0


@pytest.mark.parametrize("abandon_reason", ["old servers are back", "checkin", "close"])
def test_abandoned_move_returns_unconfirmed_seat_to_new_server(
    scenario, monkeypatch, abandon_reason
):
    """The new server grants a seat, but the response is lost. Then the move becomes unnecessary."""
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_times = drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S / 2)
    assert drop_times
    assert new_server.seats_in_use() == 1

    if abandon_reason == "close":
        monkeypatch.setattr(
            session.ClusterSession, "close_later", make_simulated_close_later(scenario)
        )
        scenario.client.close()
    elif abandon_reason == "checkin":
        lease.checkin(wait=False)
    else:
        scenario.old_server.is_down = False
    scenario.simulation.advance(12)
    assert new_server.seats_in_use() == 0
    assert lease.valid == (abandon_reason == "old servers are back")


def make_simulated_close_later(scenario):
    """Return a replacement for `ClusterSession.close_later` that runs as a simulation task."""

    def close_later(cluster_session):
        scenario.simulation.add_task(
            scenario.simulation.current_process,
            cluster_session.close_flow(),
            cluster_session.transport,
            lambda *_: None,
        )

    return close_later


@pytest.mark.parametrize("call", ["refresh", "borrow"])
def test_timed_out_refresh_or_borrow_returns_seat_to_new_server(scenario, monkeypatch, call):
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_times = drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = call == "borrow"
    operation = lease.refresh if call == "refresh" else partial(lease.borrow, for_s=600)
    with pytest.raises(TriadUnavailable):
        operation(timeout=3)

    scenario.simulation.advance(1)
    assert drop_times
    assert new_server.seats_in_use() == 0
    assert lease.valid is True


def test_checkout_returns_unconfirmed_seat_if_retry_is_unauthorized(scenario, monkeypatch):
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


@pytest.mark.parametrize("is_same_server", [True, False])
def test_feature_missing_after_redirect_does_not_affect_other_lease(scenario, is_same_server):
    replace_license(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    add_on_lease = scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    main_lease = scenario.checkout()
    if is_same_server:
        scenario.admin.rename_server()
        replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    else:
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)

    assert [event.lease_id for event in scenario.events_of(palclient.Lost)] == [add_on_lease.id]
    assert main_lease.valid is True
    assert scenario.admin.server.seats_in_use() == 1
    assert [pool.feature for pool in scenario.client.usage()] == ["F"]
    with pytest.raises(LeaseLost) as exc_info:
        add_on_lease.ensure_held()
    assert exc_info.value.cause == "feature-unknown"
    assert f"now points to 27000@{scenario.admin.hostnames[0]}" in str(exc_info.value)


def test_refused_renewal_of_removed_feature_does_not_delay_other_lease(scenario):
    replace_license(scenario, scenario.old_server, Feature("M", seats=1), Feature("F", seats=1))
    scenario.simulation.track_lease(scenario.client.checkout("M"))
    scenario.simulation.advance(5)
    main_lease = scenario.checkout()
    replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    scenario.simulation.advance(TTL_S)

    assert main_lease.id not in [event.lease_id for event in scenario.events_of(palclient.Suspect)]
    assert main_lease.valid is True
    assert str(main_lease.master) == SERVERNAME


def test_usage_works_after_only_used_feature_is_removed_from_license(scenario):
    scenario.checkout().checkin()
    replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    assert [pool.feature for pool in scenario.client.usage(timeout=0)] == ["G"]


@pytest.mark.parametrize("call", ["usage", "status"])
@pytest.mark.parametrize("change", ["move", "rename"])
@pytest.mark.parametrize("failure_mode", ["refused", "silent"])
def test_usage_and_status_follow_redirect_within_timeout(
    scenario, monkeypatch, call, change, failure_mode
):
    getattr(scenario.client, call)()
    if change == "move":
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.old_server.is_down = True
    else:
        scenario.admin.rename_server()
    if failure_mode == "silent":
        original_fail = SimulatedExchange.fail

        def fail_only_by_timeout(exchange, at, kind, **kwargs):
            if kind is FailureKind.TIMED_OUT:
                original_fail(exchange, at, kind, **kwargs)

        monkeypatch.setattr(SimulatedExchange, "fail", fail_only_by_timeout)
    started_at = scenario.simulation.now
    report = getattr(scenario.client, call)(timeout=2)
    if call == "status":
        assert report.master
    else:
        assert report[0].feature == "F"

    assert scenario.simulation.now - started_at < 1
    assert scenario.client.config.servername.endpoints[0].host == scenario.admin.hostnames[0]


def test_status_lists_unreachable_new_server_without_switching_to_it(scenario):
    scenario.client.status()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.old_server.is_down = True
    [node] = scenario.client.status().nodes
    config = scenario.client.config

    assert node.endpoint.host == scenario.admin.hostnames[0]
    assert str(config.servername) == SERVERNAME


def test_successful_calls_do_not_reload_ini_file(scenario, monkeypatch):
    scenario.client.status()

    # Any attempt to reload the settings now raises TypeError.
    monkeypatch.setattr(config_loader, "start_thread", None)
    monkeypatch.setattr(config_loader, "fingerprint_files", None)
    lease = scenario.checkout()
    lease.borrow(for_s=600)
    lease.return_borrowed()
    assert scenario.client.usage()[0].in_use == 1
    assert scenario.client.status().master


@pytest.mark.parametrize("call", ["checkout", "borrow"])
def test_call_denied_by_old_server_is_retried_on_new_server(scenario, call):
    scenario.client.usage()
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    if call == "checkout":
        scenario.checkout()
    else:
        scenario.client.borrow("F", for_s=600)
    assert new_server.seats_in_use() == 1


def test_unreachable_new_server_takes_precedence_over_old_servers_denial(scenario):
    """As in a new process, a client with a trial uses it, and any other reports the outage."""
    trial_client = scenario.make_client_with_trial()
    trial_client.usage()
    scenario.client.usage()
    scenario.old_server.checkout("other-user", count=2, for_s=3600)
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True

    assert scenario.checkout(trial_client, timeout=2).is_trial
    # FLEXnet error -4: all seats are in use.
    with pytest.raises(
        TriadUnavailable, match=rf"previous servers \({SERVERNAME}\) failed with: F: .*-4"
    ):
        scenario.checkout(timeout=2)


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


def test_full_pool_on_new_server_is_logged_once_for_all_leases(scenario, caplog):
    leases = [scenario.checkout(), scenario.checkout()]
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert len([warning for warning in logged_warnings(caplog) if "now points to" in warning]) == 1
    for lease in leases:
        # FLEXnet error -4: all seats are in use.
        with pytest.raises(LeaseLost, match=r"now points to .*\(-4\)"):
            lease.ensure_held()


def test_connection_error_mentions_ini_file_that_became_invalid(scenario):
    scenario.client.usage()
    scenario.admin.write_ini("[License]\nSERVERNAME=a;b;c\n")
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match=r"Keeping the previous settings.*semicolons"):
        scenario.client.usage(timeout=1)


@pytest.mark.parametrize("returned_by", ["client", "lease", "expiry"])
def test_seat_borrowed_from_new_server_is_returned_there(scenario, returned_by):
    """Another client borrows the seat, while this one still has the old server's settings."""
    scenario.client.usage()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    Client(**scenario.admin.client_options).borrow("F", for_s=300)
    if returned_by == "client":
        scenario.client.return_borrowed("F")
        assert new_server.seats_in_use() == 0
        return
    lease = scenario.checkout(offline="prefer")
    scenario.old_server.is_down = returned_by == "expiry"
    if returned_by == "lease":
        lease.return_borrowed()

    assert scenario.stays_valid_over_time(lease, seconds=400)
    assert lease.is_borrowed is False
    assert new_server.seats_in_use() == 1
    assert scenario.old_server.seats_in_use() == 0


def test_return_fails_if_lending_server_is_down_after_redirect(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    with pytest.raises(TriadUnavailable, match="granted by the previous servers"):
        scenario.client.return_borrowed("F", timeout=3)


def test_new_client_cannot_return_borrowed_seat_to_different_server(scenario):
    scenario.client.borrow("F", for_s=3000)
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    with pytest.raises(palclient.ConfigError, match="borrowed from another triad"):
        Client(**scenario.admin.client_options).return_borrowed("F")


def test_lease_on_new_server_does_not_extend_seat_borrowed_from_old(scenario):
    old_seat = scenario.client.borrow("F", for_s=3000)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    lease = scenario.checkout(Client(**scenario.admin.client_options))
    lease.borrow(for_s=6000)

    assert lease.is_borrowed is True
    assert new_server.seats_in_use() == 1
    assert old_seat in scenario.client.borrowed()


def test_extension_waits_for_lending_server_despite_redirect(scenario):
    lease = scenario.checkout()
    until = lease.borrow(for_s=300).until
    scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    scenario.call_later(8, lambda: setattr(scenario.old_server, "is_down", False))
    assert lease.borrow(for_s=3000, timeout=20).until > until


def test_unconfirmed_extension_completes_after_access_key_change(scenario):
    lease = scenario.checkout()
    computer = scenario.simulation.current_process.computer
    lease.borrow(for_s=300)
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


def test_lost_lease_uses_trial_if_old_server_is_full_and_new_is_down(
    scenario,
):
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(1)
    scenario.simulation.suspend_clients(3 * TTL_S)
    assert scenario.old_server.checkout("other-user", count=2, for_s=3600) == 201
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True
    scenario.simulation.advance(15)

    assert lease.valid is True
    assert lease.is_trial is True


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


def test_lease_with_short_ttl_follows_redirect_before_expiry(scenario):
    lease = scenario.checkout(ttl=6)
    scenario.old_server.is_down = True
    scenario.simulation.advance(lease.expires_in() - 1.5)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert scenario.stays_valid_over_time(lease, seconds=3) is True
    assert new_server.seats_in_use() == 1


def test_every_reactivated_lease_queues_on_full_new_server(scenario):
    leases = [scenario.checkout(), scenario.checkout()]
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    new_server.checkout("other-user", for_s=3600)
    for lease in leases:
        lease.touch()
    scenario.simulation.advance(15)

    assert {event.lease_id for event in scenario.events_of(Waiting)} == {
        lease.id for lease in leases
    }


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
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)
    scenario.admin.access_key = "two words"
    scenario.admin.write_ini()
    lease.touch()
    scenario.simulation.advance(1)

    assert lease.valid


@pytest.mark.parametrize("cause", ["no server", "no feature"])
def test_trial_lease_takes_seat_within_one_minute_of_availability(scenario, cause):
    if cause == "no server":
        scenario.admin.ini_path.unlink()
    else:
        replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    lease = scenario.checkout(scenario.make_client_with_trial())
    scenario.simulation.advance(100)
    assert lease.is_trial

    if cause == "no server":
        scenario.admin.write_ini()
    else:
        replace_license(scenario, scenario.old_server, Feature("F", seats=1))
    scenario.simulation.advance(61)
    assert lease.is_local is False
    assert scenario.old_server.seats_in_use() == 1


def test_trial_lease_does_not_block_checkout_from_renamed_server(scenario):
    replace_license(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()
    # The server has no feature F, so this lease uses the trial.
    scenario.checkout(client)
    scenario.admin.rename_server()
    assert scenario.simulation.track_lease(client.checkout("G")).valid


def test_trial_lease_does_not_block_checkin_to_renamed_server(scenario):
    replace_license(scenario, scenario.old_server, Feature("G", seats=2))
    client = scenario.make_client_with_trial()

    # The server has no feature F, so this lease uses the trial.
    scenario.checkout(client)
    lease = scenario.simulation.track_lease(client.checkout("G"))
    scenario.admin.rename_server()
    lease.checkin()
    assert not scenario.admin.checkouts_by_pid(scenario.old_server)


def test_disabling_tls_affects_new_checkout_but_not_existing_lease(scenario, monkeypatch):
    """A higher-priority INI file without TLS appears, which only a full search finds."""
    monkeypatch.setattr(
        "palclient.environment.find_application_directory", lambda: str(scenario.directory)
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


@pytest.mark.parametrize("change", ["move", "rename"])
def test_leases_in_shared_session_follow_their_own_ini_files(scenario, change):
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    unredirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", ini=other_ini, publisher_keys=publisher_keys)
    )
    redirected_lease = scenario.simulation.track_lease(
        palclient.checkout("F", **scenario.admin.client_options)
    )
    assert unredirected_lease._session is redirected_lease._session

    if change == "move":
        scenario.admin.redirect_to_new_server(TWO_SEATS)
    else:
        scenario.admin.rename_server()
    scenario.old_server.is_down = change == "move"
    scenario.simulation.advance(2 * TTL_S)
    assert unredirected_lease.valid is False
    assert redirected_lease.valid is True
    assert scenario.admin.server.seats_in_use() == 1


def test_pool_retires_idle_sessions_but_keeps_session_with_lease(scenario):
    lease = scenario.checkout()
    lease_session = scenario.client._provider.open()
    for _ in range(MAX_IDLE_SESSIONS + 3):
        scenario.old_server.is_down = True
        scenario.admin.server.is_down = True
        scenario.admin.redirect_to_new_server(ONE_SEAT)
        scenario.checkout().checkin()
        scenario.old_server.is_down = False
    # Three were active at the last cleanup: the lease's, the previous server's and the new one's.
    assert len(lease_session.pool.sessions) == MAX_IDLE_SESSIONS + 3
    assert lease_session in lease_session.pool.sessions
    assert scenario.stays_valid_over_time(lease) is True


def test_close_releases_lease_whose_session_was_retired_during_checkout(scenario):
    cluster_session, flow = scenario.client._begin_checkout(
        scenario.client._open(None),
        palclient.Lease,
        None,
        feature="F",
        version="0",
        count=1,
        timeout=5,
    )
    cluster_session.retire()
    scenario.simulation.track_lease(scenario.simulation.run_flow(flow, cluster_session.transport))
    scenario.client.close()
    assert scenario.old_server.seats_in_use() == 0


@pytest.mark.parametrize("has_explicit_servers", [True, False])
@pytest.mark.parametrize("call", ["lease", "checkout", "usage"])
def test_client_switches_to_new_cluster_behind_one_of_three_hostnames(
    scenario, call, has_explicit_servers
):
    """Only DNS changes. Normally, one node of three is not enough to replace the cluster ID."""
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    client = (
        Client(ini_text.split("=")[1].strip(), publisher_keys=publisher_keys)
        if has_explicit_servers
        else scenario.client
    )
    lease = scenario.checkout(client)
    if call != "lease":
        lease.checkin()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    scenario.admin.write_ini(ini_text)
    if call == "lease":
        assert scenario.stays_valid_over_time(lease)
    elif call == "checkout":
        scenario.checkout(client, timeout=2)
    else:
        client.usage(timeout=2)

    assert new_server.seats_in_use() == (call != "usage")


def test_other_cluster_is_ignored_while_current_cluster_responds(scenario):
    """Of three host names, one resolves to the client's server, and one to a different cluster."""
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.admin.write_ini(ini_text)
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    del scenario.simulation.servers_by_host[hostnames[2]]
    scenario.client.status()
    scenario.old_server.checkout("other-user", for_s=3600)

    with pytest.raises(SeatsTaken):
        scenario.checkout()
    assert scenario.stays_valid_over_time(lease) is True
    assert new_server.seats_in_use() == 0
    assert lease._session.route is scenario.client._provider.config_loader.configured_route


def test_concurrent_checkouts_in_shared_session_follow_their_own_ini_files(scenario):
    publisher_keys = scenario.admin.client_options["publisher_keys"]
    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    scenario.old_server.is_down = True

    # Start a checkout in the background. Only its INI file is redirected.
    client = palclient.client.client.default_client(**scenario.admin.client_options)
    cluster_session, flow = client._begin_checkout(
        client._open(None), palclient.Lease, None, feature="F", version="0", count=1, timeout=9
    )
    scenario.simulation.add_task(
        scenario.simulation.current_process,
        flow,
        cluster_session.transport,
        lambda lease, _: scenario.simulation.track_lease(lease),
    )
    scenario.call_later(1, lambda: scenario.admin.redirect_to_new_server(TWO_SEATS))
    with pytest.raises(TriadUnavailable):
        scenario.simulation.track_lease(
            palclient.checkout("F", ini=other_ini, publisher_keys=publisher_keys)
        )
    assert scenario.admin.server.seats_in_use() == 1


@pytest.mark.parametrize("settings_change", ["none", "saved", "changed and back"])
def test_server_override_lasts_until_settings_are_saved_or_changed(
    scenario, monkeypatch, settings_change
):
    """A server entered in the license dialog goes down.

    The lease returns to the INI file's server only if the override has been cancelled.
    """
    lease = scenario.checkout()
    ini_text = scenario.admin.ini_path.read_text()
    original_mtime = scenario.admin.ini_path.stat().st_mtime

    def restore_ini():
        scenario.admin.write_ini(ini_text)
        os.utime(scenario.admin.ini_path, (0, original_mtime))

    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    restore_ini()
    override = ServerOverride(
        servername=palclient.parse_servername(f"27000@{scenario.admin.hostnames[0]}")
    )
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    scenario.simulation.run_flow(flow, cluster_session.transport)
    new_server.is_down = True
    if settings_change == "saved":
        monkeypatch.setattr(
            "palclient.client.connection.fingerprints.saved_files",
            ["a file that was deleted again"],
        )
    elif settings_change == "changed and back":
        scenario.admin.write_ini()
        scenario.simulation.advance(TTL_S / 2)
        restore_ini()
    scenario.simulation.advance(2 * TTL_S)

    assert lease.valid == (settings_change != "none")
    assert scenario.old_server.seats_in_use() == (settings_change != "none")


def test_lost_lease_of_removed_feature_holds_no_seat(scenario):
    """The feature is removed from the license while only one of three host names resolves."""
    scenario.admin.rename_server()
    lease = scenario.checkout()
    for name in scenario.admin.hostnames[1:]:
        del scenario.simulation.servers_by_host[name]
    replace_license(scenario, scenario.old_server, Feature("G", seats=1))
    scenario.simulation.advance(3 * TTL_S)

    assert lease.valid is False
    assert sum(scenario.admin.checkouts_by_pid(scenario.old_server).values()) == 0


def test_error_says_if_timeout_was_too_short_to_follow_redirect(scenario):
    scenario.checkout().checkin()
    scenario.admin.redirect_to_new_server(ONE_SEAT).checkout("other-user", for_s=3600)
    scenario.old_server.is_down = True
    # This denial makes the client aware of the new server, without switching to it.
    with pytest.raises(SeatsTaken):
        scenario.checkout()
    scenario.simulation.advance(10)
    with pytest.raises(TriadUnavailable, match="before the client could switch"):
        scenario.checkout(timeout=0.003)


def test_unresponsive_new_server_gets_one_checkout_not_one_per_feature(scenario, monkeypatch):
    replace_license(scenario, scenario.old_server, *(Feature(name, seats=1) for name in "ABC"))
    for name in "ABC":
        scenario.simulation.track_lease(scenario.client.checkout(name))
    replace_license(
        scenario,
        scenario.admin.redirect_to_new_server(ONE_SEAT),
        *(Feature(name, seats=1) for name in "ABC"),
    )
    drop_checkout_responses(monkeypatch, scenario.admin.hostnames[0])
    scenario.old_server.is_down = True
    scenario.simulation.advance(TTL_S * 0.8)

    assert sum(scenario.admin.checkouts_by_pid(scenario.admin.server).values()) == 1


def test_seat_recovers_lost_shared_lease_using_callers_ini_file(scenario):
    """The shared lease was created from another INI file, which is never redirected."""

    def use_shared_seat(ini):
        lease = scenario.simulation.track_lease(
            palclient.seat("F", **scenario.admin.client_options | {"ini": ini})
        )
        scenario.simulation.track_lease(lease._shared.lease)
        return lease

    other_ini = scenario.directory / "other.ini"
    other_ini.write_text(scenario.admin.ini_path.read_text())
    first_lease = use_shared_seat(other_ini)
    assert use_shared_seat(scenario.admin.ini_path).id == first_lease.id

    new_server = scenario.admin.redirect_to_new_server(TWO_SEATS)
    scenario.old_server.is_down = True
    scenario.simulation.advance(2 * TTL_S)
    assert use_shared_seat(scenario.admin.ini_path).id == first_lease.id
    assert first_lease.valid is True
    assert new_server.seats_in_use() == 1


def test_checkout_with_short_timeout_follows_redirect(scenario):
    scenario.checkout().checkin()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    assert scenario.checkout(timeout=0.1).valid is True
    assert new_server.seats_in_use() == 1


def test_lease_lost_error_reports_that_server_stopped_using_tls(scenario):
    scenario.admin.secure_server()
    lease = scenario.checkout()
    scenario.old_server.has_tls = False
    scenario.simulation.advance(2 * TTL_S)
    with pytest.raises(LeaseLost, match=f"(?s)held: no master answered.*{SERVERNAME}: no TLS"):
        lease.ensure_held()


def test_slow_ini_reload_counts_toward_checkout_timeout(scenario, monkeypatch):
    scenario.checkout().checkin()
    scenario.old_server.checkout("other-user", for_s=3600)
    scenario.checkout()
    scenario.admin.redirect_to_new_server(ONE_SEAT).is_down = True

    # The pool is full, so the checkout is denied and reloads the file, which takes 3 s.
    monkeypatch.setattr(config_loader, "start_thread", lambda read, _: scenario.call_later(3, read))
    started_at = scenario.simulation.now
    with pytest.raises(PalError):
        scenario.checkout(timeout=4)
    assert scenario.simulation.now - started_at == pytest.approx(4, abs=0.1)


def test_lost_lease_waits_for_free_seat_on_replacement_cluster(scenario, caplog):
    """The INI file is unchanged, but one of its host names now resolves to a full new server."""
    scenario.admin.rename_server()
    hostnames = scenario.admin.hostnames
    ini_text = scenario.admin.ini_path.read_text()
    lease = scenario.checkout()
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    scenario.old_server.is_down = True
    competing_lease = scenario.checkout(Client(**scenario.admin.client_options))
    scenario.simulation.servers_by_host[hostnames[1]] = new_server
    scenario.admin.write_ini(ini_text)
    scenario.simulation.advance(2 * TTL_S)
    pattern = f"A different server now responds .*{hostnames[1]}.* failed: .*seat"
    with pytest.raises(LeaseLost, match=pattern):
        lease.ensure_held()
    assert sum(bool(re.match(pattern, message)) for message in caplog.messages) == 1

    competing_lease.checkin()
    scenario.simulation.advance(30)
    assert lease.valid is True
    assert new_server.seats_in_use() == 1
