"""A lease switches between node-locked licenses, trials, and floating and borrowed seats."""

from datetime import UTC, datetime, timedelta

import pytest

import palclient
from palclient import CheckoutDenied, Client, Reacquired
from palclient.client import wall_clock
from palclient.core.leases.lease_table import TRIAL_CLAIM_INTERVAL_S
from tests.simulation.client.helpers import PERPETUAL, TODAY, TOMORROW, source_of
from tests.support.simulated.clients import TTL_S
from tests.support.simulated.server import DAY_S

pytestmark = pytest.mark.usefixtures("isolated_default_clients")


def test_checkout_uses_trial_if_server_license_has_not_started(scenario):
    starts = datetime.fromtimestamp(scenario.simulation.wall_s, UTC).date() + timedelta(days=10)
    scenario.admin.redirect_to_new_server({"seats": 1, "starts": starts})
    # FLEXnet error -31: the feature's start date is in the future.
    with pytest.raises(CheckoutDenied, match="-31"):
        scenario.checkout()
    assert scenario.checkout(scenario.make_client_with_trial()).is_trial


@pytest.mark.parametrize("has_trial", [False, True])
def test_renewed_node_locked_license_takes_over_without_server_request(app, request_log, has_trial):
    app.install_license({"expires": TODAY})
    lease = app.checkout(has_trial=has_trial)
    app.install_license({"expires": TODAY}, {"starts": TOMORROW})
    app.sleep_until_midnight(before_s=20)

    assert app.sources_over_time(lease, seconds=30) == ["node-locked"]
    assert request_log == []
    assert lease.expires_in() > DAY_S
    assert len(app.scenario.events_of(Reacquired)) == 1


@pytest.mark.parametrize(
    "reacquire, is_server_down, expected_sources",
    [
        ("auto", False, ["node-locked", "floating"]),
        ("auto", True, ["node-locked", "trial"]),
        ("never", False, ["node-locked", None]),
    ],
)
def test_expiring_node_locked_license_falls_back_to_server_then_trial(
    app, reacquire, is_server_down, expected_sources
):
    app.install_license({"expires": TODAY})
    lease = app.checkout(has_trial=True, reacquire=reacquire)
    app.server.is_down = is_server_down
    app.sleep_until_midnight(before_s=20)
    assert app.sources_over_time(lease, seconds=30) == expected_sources
    assert app.server.seats_in_use() == expected_sources.count("floating")


def test_node_locked_license_expires_even_if_wall_clock_is_frozen(app, monkeypatch):
    app.install_license({"expires": TODAY})
    app.sleep_until_midnight(before_s=20)
    now = app.simulation.wall_s
    app.server.is_down = True
    monkeypatch.setattr(wall_clock, "read_clock", lambda: now)
    lease = app.checkout()

    assert app.sources_over_time(lease, seconds=25) == ["node-locked", None]
    assert lease.valid is False


def test_trial_lease_prefers_newly_installed_license_to_floating_seat(app):
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    app.install_license(PERPETUAL)
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)

    assert source_of(lease) == "node-locked"
    assert app.server.seats_in_use() == 0
    assert [event.same_seat for event in app.scenario.events_of(Reacquired)] == [False]


@pytest.mark.parametrize("reacquire, expected_source", [("auto", "node-locked"), ("never", None)])
def test_lost_seat_falls_back_to_installed_license_if_reacquire_allows(
    app, reacquire, expected_source
):
    lease = app.checkout(reacquire=reacquire)
    app.server.is_down = True
    app.install_license(PERPETUAL)
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 5) == ["floating", expected_source]


@pytest.mark.parametrize("offline, expected_source", [("auto", "borrowed"), ("never", None)])
def test_lost_seat_falls_back_to_borrowed_seat_if_offline_option_allows(
    app, offline, expected_source
):
    app.scenario.client.borrow("F", for_s=3600)
    lease = app.checkout(offline=offline)
    app.server.is_down = True
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 5) == ["floating", expected_source]


def test_trial_does_not_replace_borrowed_seat_before_expiry(app):
    lease = app.checkout(has_trial=True)
    lease.borrow(for_s=100)
    app.server.is_down = True
    app.simulation.advance(80)
    assert app.sources_over_time(lease, seconds=19) == ["borrowed"]


def test_trial_without_license_file_switches_to_seat_before_expiry(app):
    # Start on a one-day trial, because the server is down.
    app.server.is_down = True
    app.trial_path.write_text(app.issue_license(None, trial_days=1))
    lease = app.scenario.checkout(
        Client(trial_file=app.trial_path, **app.scenario.admin.client_options), timeout=1
    )
    # The server returns 12 s before the trial expires.
    app.simulation.suspend_clients(lease.expires_in() - 20)
    app.simulation.advance(8)
    app.server.is_down = False

    assert app.sources_over_time(lease, seconds=10) == ["trial", "floating"]


def test_expiring_license_prefers_floating_seat_to_trial_in_same_file(app):
    app.install_license({"expires": TODAY})
    app.license_path.write_text(app.license_path.read_text() + app.trial_path.read_text())
    lease = app.checkout(has_trial=True)
    app.sleep_until_midnight(before_s=12)
    assert app.sources_over_time(lease, seconds=5) == ["node-locked", "floating"]


def test_trial_lease_prefers_free_seat_to_unused_borrowed_seat(app):
    # Start on the trial, because the server is down.
    app.server.is_down = True
    lease = app.checkout(has_trial=True, timeout=1)
    app.server.is_down = False
    app.scenario.client.borrow("F", for_s=3600)
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S + 5)
    assert source_of(lease) == "floating"


@pytest.mark.parametrize("has_trial, fallback_source", [(False, None), (True, "trial")])
def test_lease_moves_from_expired_license_to_newly_configured_server(
    app, has_trial, fallback_source
):
    """When its node-locked license expires, the lease falls back to the trial if there is one.

    Either way, it must get a floating seat without a restart once an INI file names a server.
    """
    app.install_license({"expires": TODAY})
    app.scenario.admin.ini_path.unlink()
    app.sleep_until_midnight(before_s=1.5)
    lease = app.checkout(has_trial=has_trial)
    assert app.sources_over_time(lease, seconds=10) == ["node-locked", fallback_source]

    app.scenario.admin.write_ini()
    app.simulation.advance(TRIAL_CLAIM_INTERVAL_S if has_trial else 10)
    assert source_of(lease) == "floating"


def test_license_expiring_during_sleep_switches_to_trial_without_gap(app):
    app.install_license({"expires": TODAY})
    app.scenario.admin.ini_path.unlink()
    lease = app.checkout(has_trial=True)
    # Wake up one second after the license has expired.
    app.sleep_until_midnight(before_s=-1)
    assert lease.valid is True
    assert lease.is_trial is True


def test_license_stays_valid_until_lagging_wall_clock_reaches_expiry(app, monkeypatch):
    app.install_license({"expires": TODAY})
    app.sleep_until_midnight(before_s=5.5)
    lease = app.checkout()
    app.server.is_down = True
    # With the wall clock 2 s behind, the license lasts 7.5 s instead of 5.5 s.
    monkeypatch.setattr(wall_clock, "read_clock", lambda: app.simulation.wall_s - 2)

    assert app.sources_over_time(lease, seconds=7) == ["node-locked"]
    assert app.sources_over_time(lease, seconds=1) == [None]


def test_lease_falls_back_to_trial_in_outage_but_not_after_sleep(app):
    """A seat that expired during sleep is reclaimed, because the server is still reachable."""
    lease = app.checkout(has_trial=True)
    app.simulation.advance(1)
    app.simulation.suspend_clients(3 * TTL_S)
    assert source_of(lease) is None
    assert app.sources_over_time(lease, seconds=1) == ["floating"]

    app.server.is_down = True
    assert app.sources_over_time(lease, seconds=int(TTL_S) + 2) == ["floating", "trial"]
    # Only the sleep caused a Lost event. The switch to the trial had no gap.
    assert app.scenario.events_of(palclient.Lost)[1:] == []


def test_borrowing_does_not_affect_node_locked_lease_of_same_client(app):
    client = Client(license_file=app.license_path, **app.scenario.admin.client_options)
    borrowed_lease = app.scenario.checkout(client)
    borrowed_lease.borrow(for_s=3600)
    app.install_license(PERPETUAL)
    node_locked_lease = app.scenario.checkout(client)
    borrowed_lease.borrow(for_s=7200)
    assert round(borrowed_lease.expires_in(), -2) == 7200
    assert source_of(node_locked_lease) == "node-locked"

    borrowed_lease.checkin()
    client.borrow("F", for_s=3600)
    assert source_of(node_locked_lease) == "node-locked"
