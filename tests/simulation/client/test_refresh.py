"""``Lease.refresh`` reloads the settings, and selects the best license source again."""

import os
from math import inf

import pytest

import palclient
from palclient import (
    Client,
    ClientClosed,
    ConfigError,
    Reacquired,
    SeatsTaken,
    TriadUnavailable,
    Waiting,
)
from palclient.client.connection import fingerprints
from palclient.client.sources.selector import LicenseSourceSelector
from palclient.config import ServerOverride
from palclient.core.flow import FlowStep
from palclient.dialog.services.lease_internals import get_last_denial
from tests.simulation.client.helpers import PERPETUAL, TODAY, TOMORROW, source_of
from tests.support.simulated.clients import SERVERNAME, TTL_S
from tests.support.simulated.redirects import (
    IDLE_TIMEOUT_S,
    ONE_SEAT,
    TWO_SEATS,
    drop_checkout_responses,
)

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_refresh_does_not_queue_behind_own_lease_on_new_server(scenario):
    """The lease is already queued for the only seat. A second queue entry would never be served."""
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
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
    """The refresh is delayed by 5 s, in which the lease itself takes the new server's only seat.

    The refresh must not report a full pool, or emit a second event.
    """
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

    # Start a second server without changing the INI file, and select it as the dialog does.
    new_server = scenario.admin.redirect_to_new_server(ONE_SEAT)
    restore_ini()
    override = ServerOverride(
        servername=palclient.parse_servername(f"27000@{scenario.admin.hostnames[0]}")
    )
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    scenario.simulation.run_flow(flow, cluster_session.transport)

    new_server.is_down = True
    if settings_change == "saved":
        # Saving any INI file from this process cancels the override.
        saved_files = [*fingerprints.saved_files, "a file that was deleted again"]
        monkeypatch.setattr(fingerprints, "saved_files", saved_files)
    elif settings_change == "changed and back":
        # So does an edit of the INI file, even if it is later reverted.
        scenario.admin.write_ini()
        scenario.simulation.advance(TTL_S / 2)
        restore_ini()
    scenario.simulation.advance(2 * TTL_S)

    assert lease.valid == (settings_change != "none")
    assert scenario.old_server.seats_in_use() == (settings_change != "none")


def test_refresh_emits_reacquired_only_if_license_changed(app):
    """A floating lease is refreshed with a new, an unchanged and an extended node-locked license.

    Only the first and third refresh may emit an event.
    """
    lease = app.checkout()
    for new_terms, total_events in [({"expires": TODAY}, 1), (None, 1), ({"expires": TOMORROW}, 2)]:
        if new_terms:
            app.install_license(new_terms)
        lease.refresh()
        app.simulation.advance(1)
        assert source_of(lease) == "node-locked"
        assert len(app.scenario.events_of(Reacquired)) == total_events
        assert app.server.seats_in_use() == 0


def test_refresh_sends_request_for_floating_seat_but_not_borrowed_seat(app, request_log):
    lease = app.checkout()
    for expected_source, methods in (("floating", ["PUT"]), ("borrowed", [])):
        request_log.clear()
        app.scenario.events.clear()
        lease.refresh()
        assert [method for _, method in request_log] == methods
        assert source_of(lease) == expected_source
        assert app.server.seats_in_use() == 1
        assert app.scenario.events == []
        # For the second iteration.
        lease.borrow(for_s=3600)


def test_refresh_of_borrowed_seat_waits_2_seconds_for_unresponsive_server(app):
    lease = app.checkout()
    lease.borrow(for_s=3600)
    app.scenario.admin.redirect_to_new_server(TWO_SEATS)
    app.simulation.current_process.computer.network_fault = "drop-responses"
    app.simulation.current_process.computer.network_fault_until = inf
    started_at = app.simulation.now
    lease.refresh(timeout=30)

    assert source_of(lease) == "borrowed"
    assert app.simulation.now - started_at <= 2.1


def test_offline_refresh_keeps_expiry_of_borrowed_seat(app):
    lease = app.checkout()
    app.scenario.client.borrow("F", for_s=3600)
    app.server.is_down = True
    app.simulation.advance(TTL_S + 5)
    lease.refresh(timeout=1)

    assert source_of(lease) == "borrowed"
    # The hour, minus the 65 s that have passed.
    assert round(lease.expires_in(), -2) == 3500


def test_refresh_with_invalid_ini_raises_and_keeps_seat(app):
    lease = app.checkout()
    app.scenario.admin.write_ini("[License]\nSERVERNAME=@@\n")
    with pytest.raises(ConfigError):
        lease.refresh()
    assert app.scenario.stays_valid_over_time(lease)


def test_refresh_switches_trial_to_seat_only_if_server_is_up(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    lease.refresh(timeout=1)
    assert source_of(lease) == "trial"
    assert app.scenario.events_of(Reacquired) == []

    app.server.is_down = False
    lease.refresh()
    assert source_of(lease) == "floating"
    assert app.server.seats_in_use() == 1


def test_refresh_of_lost_lease_raises_current_error_until_seat_is_free(app):
    lease = app.checkout()
    app.server.is_down = True
    app.simulation.advance(3 * TTL_S)
    started_at = app.simulation.now
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=3)
    assert app.simulation.now - started_at <= 3.1

    app.simulation.sync_server_clocks()
    assert app.server.checkout("other-user", count=2) == 201
    app.server.is_down = False
    with pytest.raises(SeatsTaken):
        lease.refresh()

    app.server.checkin("other-user")
    lease.refresh()
    assert source_of(lease) == "floating"
    assert app.server.seats_in_use() == 1


def test_refresh_to_node_locked_license_unlocks_borrowed_seat(app):
    lease = app.checkout()
    lease.borrow(for_s=3600)
    app.install_license(PERPETUAL)
    lease.refresh()
    assert source_of(lease) == "node-locked"
    # Another checkout can now use the borrowed seat.
    assert source_of(app.scenario.checkout(offline="prefer")) == "borrowed"


@pytest.mark.parametrize("is_used, expected_source", [(False, "borrowed"), (True, "floating")])
def test_refresh_of_trial_prefers_borrowed_seat_only_if_unused(app, is_used, expected_source):
    # Start on the trial, because the server is down.
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1, offline="prefer")
    app.server.is_down = False
    # Borrow a seat, either through another lease that keeps using it, or without a lease.
    if is_used:
        app.scenario.checkout().borrow(for_s=3600)
    else:
        app.scenario.client.borrow("F", for_s=3600)
    lease.refresh()
    assert source_of(lease) == expected_source


def test_refresh_of_trial_returns_seat_if_response_is_lost(app, monkeypatch):
    # Start on the trial, because the server is down.
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    drop_times = drop_checkout_responses(monkeypatch, "127.0.0.1")
    lease.refresh(timeout=1)
    app.simulation.advance(1)

    assert drop_times
    assert source_of(lease) == "trial"
    assert app.server.seats_in_use() == 0


def test_refresh_of_trial_queues_on_new_server(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    new_server = app.scenario.admin.redirect_to_new_server(ONE_SEAT)
    assert new_server.checkout("other-user") == 201
    app.scenario.call_later(3, lambda: new_server.checkin("other-user"))
    lease.refresh(wait=0.9 * TTL_S)

    assert {event.lease_id for event in app.scenario.events_of(Waiting)} == {lease.id}
    assert source_of(lease) == "floating"
    assert new_server.seats_in_use() == 1


def test_refresh_reuses_queue_position_of_reactivated_lease(scenario):
    """A lease that is already queued must not join the queue a second time when refreshed."""
    lease = scenario.checkout()
    # Start the idle timer, and let the lease release its seat.
    lease.touch()
    scenario.simulation.advance(IDLE_TIMEOUT_S + 5)

    # Another user takes both seats, so new activity makes the lease queue.
    assert scenario.old_server.checkout("other-user", count=2, for_s=3600) == 201
    lease.touch()
    scenario.simulation.advance(1)

    scenario.call_later(3, lambda: scenario.old_server.checkin("other-user"))
    lease.refresh(wait=30)

    assert {(event.position, event.of) for event in scenario.events_of(Waiting)} == {(1, 1)}
    assert lease.valid is True
    assert scenario.old_server.seats_in_use() == 1
    assert len(scenario.events_of(Reacquired)) == 1


def test_refresh_gets_new_seat_after_removal_by_administrator(app):
    lease = app.checkout()
    user = lease._record.holder.user
    app.server.run(app.server.admin.remove(feature="F", user=user, host=None, force=True))
    app.simulation.advance(TTL_S / 2)
    assert not lease.valid

    lease.refresh()
    assert lease.valid


def test_refresh_gets_new_seat_before_removal_is_reported(app):
    """The lease is invalid, but the renewal thread has yet to learn that its ID is rejected."""
    lease = app.checkout()
    user = lease._record.holder.user
    app.server.run(app.server.admin.remove(feature="F", user=user, host=None, force=True))
    app.simulation._run_while(lambda: lease.valid, inf)

    lease.refresh()
    app.simulation.advance(2 * TTL_S)
    assert lease.valid
    assert app.server.seats_in_use() == 1
    lease.checkin()
    assert app.server.seats_in_use() == 0


def test_refresh_reports_same_seat_if_server_kept_lost_lease(app):
    """Renewals reach the server, but the responses are lost, so only the client sees an expiry."""
    lease = app.checkout()
    computer = app.simulation.current_process.computer
    computer.network_fault = "drop-responses"
    computer.network_fault_until = inf
    app.simulation.advance(TTL_S + 2)
    computer.network_fault = ""
    lease.refresh()

    assert [event.same_seat for event in app.scenario.events_of(Reacquired)] == [True]


def test_trial_lease_records_denial_from_refresh(app):
    # Start on the trial. The server then comes back, but another user fills its pool.
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    assert app.server.checkout("other-user", count=2) == 201
    with pytest.raises(SeatsTaken):
        lease.refresh(wait=0)
    assert isinstance(get_last_denial(lease), SeatsTaken)


def test_refresh_raises_client_closed_if_client_closes_during_call(app):
    lease = app.scenario.checkout(reacquire="never")
    # Lose the lease, so that the refresh blocks on the unreachable server.
    app.server.is_down = True
    app.simulation.suspend_clients(3 * TTL_S)
    app.scenario.call_later(0.5, lambda: app.scenario.client.close(timeout=0))
    with pytest.raises(ClientClosed):
        lease.refresh(timeout=2)


def test_refresh_timeout_covers_both_server_discovery_and_checkout(app, monkeypatch):
    """The new server is down for 1.5 s, then drops responses. Both phases share the timeout."""
    lease = app.checkout()
    new_server = app.scenario.admin.redirect_to_new_server(TWO_SEATS)
    drop_checkout_responses(monkeypatch, app.scenario.admin.hostnames[0])
    new_server.is_down = True
    started_at = app.simulation.now
    app.scenario.call_later(1.5, lambda: setattr(new_server, "is_down", False))

    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=5)
    assert app.simulation.now - started_at == pytest.approx(5, abs=0.2)


@pytest.mark.parametrize("is_borrowed", [False, True])
def test_refresh_switches_client_config_to_redirected_servers(app, is_borrowed):
    """After a refresh, ``client.config`` must show the host names that are now in the INI file."""
    lease = app.scenario.checkout()
    admin = app.scenario.admin
    if is_borrowed:
        # A borrowed seat stays with its server, so only change that server's names.
        lease.borrow(for_s=3600)
        admin.rename_server(keep_old_names=True)
    else:
        admin.redirect_to_new_server(TWO_SEATS)

    lease.refresh()
    assert app.scenario.client.config.servername.endpoints[0].host == admin.hostnames[0]


def test_lease_follows_ini_file_that_refresh_read_from_environment(app, monkeypatch):
    """A refresh rereads PALCLIENT_INI. The lease must then watch the file that it names."""
    admin = app.scenario.admin
    first_ini = app.scenario.directory / "first.ini"
    first_ini.write_text(admin.ini_path.read_text())
    monkeypatch.setenv("PALCLIENT_INI", str(first_ini))
    lease = app.scenario.checkout(Client(publisher_keys=[app.simulation.publisher_key.public]))

    # Switch to the administrator's INI file.
    monkeypatch.setenv("PALCLIENT_INI", str(admin.ini_path))
    second_server = admin.redirect_to_new_server(ONE_SEAT)
    lease.refresh()

    # A later redirect in that file moves the lease without another refresh.
    third_server = admin.redirect_to_new_server(ONE_SEAT)
    second_server.is_down = True
    app.simulation.advance(TTL_S * 0.8)

    assert third_server.seats_in_use() == 1
    assert app.server.seats_in_use() == 0


def test_denied_server_override_is_not_used_later(app):
    """The user enters a full server in the license dialog. The lease must not fail over to it."""
    lease = app.scenario.checkout()
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new_server.checkout("other-user") == 201
    override = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    with pytest.raises(SeatsTaken):
        app.simulation.run_flow(flow, cluster_session.transport)

    new_server.checkin("other-user")
    app.server.is_down = True
    app.simulation.advance(TTL_S * 0.8)
    assert lease.valid is True
    assert new_server.seats_in_use() == 0


def test_server_override_replaces_borrowed_seat(app):
    """A server entered in the license dialog takes precedence over a valid borrowed seat."""
    lease = app.checkout()
    lease.borrow(for_s=3600)
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()

    # Refresh the lease with that server, as the dialog does.
    override = ServerOverride(servername=palclient.parse_servername("27000@new.invalid"))
    cluster_session, flow = lease._begin_refresh(timeout=1, wait=0, override=override)
    app.simulation.run_flow(flow, cluster_session.transport)

    assert source_of(lease) == "floating"
    assert new_server.seats_in_use() == 1


def test_refresh_with_server_override_ignores_node_locked_license(app):
    """A server entered in the license dialog takes precedence over an installed license."""

    def refresh_with_override():
        """Refresh the lease with an explicit server, as the dialog does."""
        override = ServerOverride(servername=palclient.parse_servername(SERVERNAME))
        cluster_session, flow = lease._begin_refresh(timeout=1, wait=None, override=override)
        app.simulation.run_flow(flow, cluster_session.transport)

    app.install_license(PERPETUAL)
    lease = app.checkout()
    # Repeating the refresh must not take a second seat.
    for _ in range(2):
        refresh_with_override()
        assert source_of(lease) == "floating"
        assert app.server.seats_in_use() == 1

    # A plain refresh switches back to the node-locked license.
    lease.refresh()

    # If the entered server is down, the user must see the error, and keep that license.
    app.server.is_down = True
    with pytest.raises(TriadUnavailable):
        refresh_with_override()
    assert source_of(lease) == "node-locked"


def test_denied_refresh_with_new_environment_does_not_redirect_other_lease(app, monkeypatch):
    """A refresh reads a new PALCLIENT_INI, whose server is full. Other leases must not use it."""
    monkeypatch.setenv("PALCLIENT_INI", str(app.scenario.admin.ini_path))
    client = Client(publisher_keys=[app.simulation.publisher_key.public])
    refreshed_lease = app.scenario.checkout(client)
    other_lease = app.scenario.checkout(client)
    new_server = app.simulation.add_server(
        app.scenario.directory / "new", "new.invalid", ONE_SEAT
    ).start()
    assert new_server.checkout("other-user") == 201
    ini = app.scenario.directory / "new.ini"
    (ini.write_text("[License]\nSERVERNAME=27000@new.invalid\n"))
    monkeypatch.setenv("PALCLIENT_INI", str(ini))
    with pytest.raises(SeatsTaken):
        refreshed_lease.refresh(wait=0)

    # The other lease must expire in this outage, although the new server now has a free seat.
    new_server.checkin("other-user")
    app.server.is_down = True
    app.simulation.advance(TTL_S + 10)
    assert other_lease.valid is False
    assert new_server.seats_in_use() == 0


def test_checkin_after_timed_out_refresh_frees_unconfirmed_seat(app):
    lease = app.checkout(reacquire="never")
    computer = app.simulation.current_process.computer
    # Let the lease expire offline.
    computer.network_fault = "offline"
    computer.network_fault_until = inf
    app.simulation.advance(3 * TTL_S)
    # The server grants the refresh a seat, but the client never finds out.
    computer.network_fault = "drop-responses"
    with pytest.raises(TriadUnavailable):
        lease.refresh(timeout=1)
    assert app.server.seats_in_use() == 1

    computer.network_fault = ""
    lease.checkin()
    app.simulation.advance(5)
    assert app.server.seats_in_use() == 0
