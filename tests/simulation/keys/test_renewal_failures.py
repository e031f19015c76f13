"""Renewals with a faulty shop, a wrong clock or a concurrent deactivation."""

import pytest

from palclient import ActivationRefused, ConfigError, PalError, checkout
from palclient.client.sources.local.key_store import edit_keys, read_keys
from palclient.keys import keyring
from tests.simulation.keys.helpers import call_during_shop_request
from tests.support.simulated.subscribers import DAY_S, HOUR_S


def test_failed_installation_is_recorded_and_not_retried(due_subscriber, monkeypatch):
    attempts = []

    def fail_installation(*_):
        attempts.append(1)
        raise ConfigError("The license file is read-only.")

    monkeypatch.setattr(keyring, "install_into_file", fail_installation)
    assert due_subscriber.renew_license() is False
    assert attempts == [1]
    assert "read-only" in read_keys(str(due_subscriber.local_license.path))["KEY-12345"].detail


def test_license_is_not_installed_if_key_is_deactivated_during_renewal(due_subscriber):
    def remove_key():
        with edit_keys(str(due_subscriber.local_license.path)) as keys:
            keys.clear()

    call_during_shop_request(due_subscriber, remove_key)
    assert due_subscriber.renew_license() is False
    assert read_keys(str(due_subscriber.local_license.path)) == {}


@pytest.mark.parametrize("is_on_trial, expected_requests", [(False, 1), (True, 3)])
def test_refused_key_is_retried_hourly_only_if_application_is_on_trial(
    due_subscriber, is_on_trial, expected_requests
):
    """Falling back to a trial makes renewal urgent. With a valid license, the retry waits a day."""
    due_subscriber.fail_shop_requests(ActivationRefused("Your card was declined."))
    if is_on_trial:
        due_subscriber.local_license.write_trial("F", shipped=True, version="9.0")
    # The key's license does not cover version 2.0.
    due_subscriber.start_app(version="2.0" if is_on_trial else "0")
    due_subscriber.advance(2.5 * HOUR_S, step_s=HOUR_S / 4)
    assert len(due_subscriber.shop_requests) == expected_requests


def test_license_invalidated_by_clock_correction_is_renewed_within_one_hour(due_subscriber):
    # Renew now, so that the next regular renewal is a day away.
    unchanged_license = due_subscriber.local_license.issue("F", days=30)
    due_subscriber.shop_handler = lambda _: unchanged_license
    due_subscriber.renew_license()

    # Use the license while the clock is ahead, so that the correction looks like tampering.
    due_subscriber.jump_clock(20 * DAY_S)
    checkout("F", **due_subscriber.local_license.arguments).checkin()
    due_subscriber.jump_clock(-20 * DAY_S + HOUR_S)
    due_subscriber.shop_handler = lambda _: due_subscriber.local_license.issue("F", days=31)
    assert due_subscriber.renew_license()

    checkout("F", **due_subscriber.local_license.arguments).checkin()


@pytest.mark.parametrize("response", ["<html>Log in to the Wi-Fi</html>", "", "# no lines"])
def test_non_license_response_is_reported_as_unreachable_shop(subscriber, response):
    subscriber.shop_handler = lambda _: response
    with pytest.raises(PalError) as exc_info:
        subscriber.activate_key()
    assert "could not be reached" in exc_info.value.user_message


def test_system_exit_in_shop_callback_is_recorded_as_failure(due_subscriber):
    due_subscriber.fail_shop_requests(SystemExit(3))
    assert not due_subscriber.renew_license()
    assert "SystemExit: 3" in read_keys(str(due_subscriber.local_license.path))["KEY-12345"].detail
