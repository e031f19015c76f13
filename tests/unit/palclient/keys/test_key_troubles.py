"""Kept keys with a full disk, a wrong clock, a faulty shop, or other programs that use them."""
# ruff: noqa: F811 - fixtures

from dataclasses import replace
from unittest.mock import Mock

import pytest

from palclient import ActivationRefused, ConfigError, PalError, activate_license, checkout
from palclient.client.sources.local import key_store
from palclient.client.sources.local.key_model import ActivationOutcome
from palclient.client.sources.local.key_store import edit_keys, read_keys
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.keys import keyring
from palclient.keys.shop import redact_key, release_activation
from tests.support.fixtures.dialogs import environ, write_site_servername  # noqa: F401
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    deactivate_in_license_window,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, subscriber  # noqa: F401


@pytest.fixture
def due_subscriber(subscriber):
    """A subscriber who activated KEY-12345 for 30 days yesterday, so that a renewal is due."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    subscriber.jump_clock(DAY_S)
    return subscriber


def call_during_shop_request(due_subscriber, callback):
    original_handler = due_subscriber.shop_handler

    def handler(key):
        callback()
        return original_handler(key)

    due_subscriber.shop_handler = handler


def fail_key_file_writes(monkeypatch):
    """Make the key store's disk full. The license file can still be written."""

    def raise_disk_full(_directory):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(key_store, "make_private_directory", raise_disk_full)


def test_renewal_waits_until_last_day_if_key_file_is_unwritable(
    due_subscriber, monkeypatch, caplog
):
    """Unrecorded requests cannot be rate-limited across processes. The license has 29 days left."""
    fail_key_file_writes(monkeypatch)
    due_subscriber.jump_clock(28 * DAY_S)
    assert due_subscriber.renew_license() is False
    assert due_subscriber.shop_requests == []
    assert "No space left" in caplog.text

    due_subscriber.jump_clock(DAY_S)
    assert due_subscriber.renew_license()

    due_subscriber.jump_clock(2 * DAY_S)
    assert due_subscriber.renew_license() is False
    assert len(due_subscriber.shop_requests) == 1

    # A new process also sees the renewed license, although it cannot link it to the key.
    monkeypatch.setattr(key_store, "_unsaved_changes", {})
    assert due_subscriber.renew_license() is False
    assert len(due_subscriber.shop_requests) == 1


def test_running_application_stays_licensed_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    app = due_subscriber.start_app()
    fail_key_file_writes(monkeypatch)
    for _ in range(130):
        due_subscriber.advance(DAY_S / 2, step_s=DAY_S / 2)
        assert app.is_licensed
    # One renewal at startup, and one at the end of each 30-day license.
    assert len(due_subscriber.shop_requests) == 3


def test_deleted_license_is_restored_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    # As after an upgrade from release 0.5.0, which stores only the features of a key.
    next(
        key_store._find_file(str(due_subscriber.local_license.path)).parent.glob("*.notes")
    ).unlink()
    due_subscriber.local_license.path.unlink()
    fail_key_file_writes(monkeypatch)
    assert due_subscriber.renew_license()


def test_expired_add_on_is_renewed_if_key_file_is_unwritable(subscriber, monkeypatch):
    issue = subscriber.local_license.issue
    subscriber.shop_handler = lambda _key: issue("F") + issue("G", days=3)
    subscriber.activate_key()
    subscriber.shop_handler = lambda _key: issue("F")
    subscriber.jump_clock(5 * DAY_S)
    subscriber.renew_license()

    # Only the stored key still records the add-on G.
    subscriber.local_license.path.write_text(issue("F"))
    fail_key_file_writes(monkeypatch)
    subscriber.shop_handler = lambda _key: issue("F") + issue("G", days=3)
    subscriber.jump_clock(HOUR_S)
    assert subscriber.renew_license()


def test_renewals_are_one_hour_apart_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    fail_key_file_writes(monkeypatch)
    due_subscriber.fail_shop_requests(ActivationRefused("Your card was declined."))
    due_subscriber.jump_clock(40 * DAY_S)
    for _ in range(7):
        due_subscriber.renew_license()
        due_subscriber.jump_clock(HOUR_S / 3)
    assert len(due_subscriber.shop_requests) == 3


@pytest.fixture(params=["make_private_directory", "replace_file"], ids=["read-only", "full"])
def disk_failure(request, due_subscriber, monkeypatch):  # noqa: ARG001 - the key is stored first
    """Make key file updates fail, before the read or at the write, until ``undo()`` is called."""
    with monkeypatch.context() as patch:
        patch.setattr(key_store, request.param, Mock(side_effect=OSError("The disk refuses.")))
        yield patch


@pytest.mark.parametrize("days", [0, 2])
def test_deactivation_removes_licenses_renewed_during_disk_failure(
    due_subscriber, disk_failure, days
):
    app = due_subscriber.start_app()
    due_subscriber.advance(65 * DAY_S, step_s=DAY_S)
    disk_failure.undo()
    due_subscriber.advance(days * DAY_S, step_s=DAY_S)
    assert "has been deactivated" in deactivate_in_license_window(due_subscriber, app).text
    assert not due_subscriber.local_license.path.exists()


@pytest.mark.usefixtures("disk_failure")
def test_unwritable_key_file_is_not_reported_as_failed_renewal(due_subscriber, caplog):
    due_subscriber.jump_clock(29 * DAY_S)
    assert due_subscriber.renew_license()
    assert "not renewed" not in caplog.text
    assert "renews automatically" in start_and_read_license_window(due_subscriber).text


@pytest.mark.parametrize(
    "error, message, default_button",
    [
        (OSError(), "not be reached", ButtonAction.RETRY),
        (PAYMENT_DECLINED, PAYMENT_DECLINED.user_message, ButtonAction.RENEW),
    ],
)
@pytest.mark.usefixtures("disk_failure")
def test_dialog_reports_renewal_failure_if_key_file_is_unwritable(
    due_subscriber, error, message, default_button
):
    """Checks the license window just before expiry, and the startup dialog just after it."""
    due_subscriber.fail_shop_requests(error)
    due_subscriber.jump_clock(29 * DAY_S)
    pages = [start_and_read_license_window(due_subscriber)]
    due_subscriber.exit_apps()
    due_subscriber.jump_clock(2 * DAY_S)
    pages.append(due_subscriber.start_app().page)
    for page in pages:
        assert message in page.text
        assert page.default == default_button


def test_running_application_restores_lapsed_add_on_within_one_hour(subscriber):
    issue = subscriber.local_license.issue

    def shop_with_add_on(_key):
        return issue("F") + issue("G", days=3)

    subscriber.shop_handler = shop_with_add_on
    subscriber.activate_key()
    subscriber.start_app()
    subscriber.shop_handler = lambda _key: issue("F")
    subscriber.advance(5 * DAY_S + HOUR_S, step_s=HOUR_S)
    with pytest.raises(PalError):
        checkout("G", **subscriber.local_license.arguments)

    subscriber.shop_handler = shop_with_add_on
    subscriber.advance(HOUR_S)
    with checkout("G", **subscriber.local_license.arguments) as add_on_lease:
        assert add_on_lease.is_local


def test_license_is_installed_if_key_file_becomes_unwritable_during_renewal(
    due_subscriber, monkeypatch
):
    call_during_shop_request(due_subscriber, lambda: fail_key_file_writes(monkeypatch))
    assert due_subscriber.renew_license()


def test_failed_installation_is_recorded_and_not_retried(due_subscriber, monkeypatch):
    attempts = []

    def fail_installation(*_):
        attempts.append(1)
        raise ConfigError("The license file is read-only.")

    monkeypatch.setattr(keyring, "install_into_file", fail_installation)
    assert due_subscriber.renew_license() is False
    assert attempts == [1]
    assert "read-only" in read_keys(str(due_subscriber.local_license.path))["KEY-12345"].detail


def test_refusal_is_kept_in_memory_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    due_subscriber.fail_shop_requests(ActivationRefused("Your card was declined."))
    call_during_shop_request(due_subscriber, lambda: fail_key_file_writes(monkeypatch))
    publisher_keys = (bytes.fromhex(due_subscriber.local_license.key.public),)
    product_keyring = keyring.Keyring(
        due_subscriber.product, str(due_subscriber.local_license.path), publisher_keys, "F"
    )
    product_keyring.renew_now()
    assert [(key.outcome, key.user_message) for key in product_keyring.keys] == [
        (ActivationOutcome.REFUSED, "Your card was declined.")
    ]


def test_license_is_not_installed_if_key_is_deactivated_during_renewal(due_subscriber):
    def remove_key():
        with edit_keys(str(due_subscriber.local_license.path)) as keys:
            keys.clear()

    call_during_shop_request(due_subscriber, remove_key)
    assert due_subscriber.renew_license() is False
    assert read_keys(str(due_subscriber.local_license.path)) == {}


@pytest.mark.parametrize(
    "key, text, expected",
    [
        ("e", "the key", "the key"),
        ("t---------h", "the key t---------h", "the key ***"),
        ("KEY-12345", "?k=key%2D12345&", "?k=***&"),
    ],
)
def test_redact_key_hides_key_unless_it_would_match_ordinary_text(key, text, expected):
    assert redact_key(text, key) == expected


@pytest.mark.parametrize("is_on_trial, expected_requests", [(False, 1), (True, 3)])
def test_refused_key_is_retried_hourly_only_if_application_is_on_trial(
    due_subscriber, is_on_trial, expected_requests
):
    due_subscriber.fail_shop_requests(ActivationRefused("Your card was declined."))
    if is_on_trial:
        due_subscriber.local_license.write_trial("F", shipped=True, version="9.0")
    # The key's license does not cover version 2.0.
    due_subscriber.start_app(version="2.0" if is_on_trial else "0")
    due_subscriber.advance(2.5 * HOUR_S, step_s=HOUR_S / 4)
    assert len(due_subscriber.shop_requests) == expected_requests


def test_deactivation_refusal_redacts_key(subscriber):
    def refuse(*_):
        raise ActivationRefused("KEY-12345 is unknown.")

    with pytest.raises(ActivationRefused) as exc_info:
        release_activation(subscriber.make_product(deactivate=refuse), "KEY-12345")
    assert exc_info.value.user_message == "*** is unknown."


def test_key_is_renewed_only_by_products_that_activated_it(due_subscriber):
    products = [due_subscriber.product, replace(due_subscriber.product, name="Sketch Viewer")]
    due_subscriber.product = products[1]
    due_subscriber.activate_key()
    for product in products * 2:
        due_subscriber.product = product
        due_subscriber.jump_clock(DAY_S)
        assert due_subscriber.renew_license()
    due_subscriber.jump_clock(DAY_S)
    due_subscriber.product = replace(due_subscriber.product, name="Another program")

    assert not due_subscriber.renew_license()


def test_key_still_renews_after_older_release_reassigns_its_product(due_subscriber, tmp_path):
    """An older release overwrites the product in the key file, but not in the metadata file."""
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"Sketch"', '"Sketch Viewer"'))
    assert due_subscriber.renew_license()


def test_renew_license_restores_lapsed_add_on_within_one_hour(subscriber):

    def shop_with_add_on(_key):
        return subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)

    subscriber.shop_handler = shop_with_add_on
    subscriber.activate_key()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.jump_clock(32 * DAY_S)
    subscriber.renew_license()
    subscriber.shop_handler = shop_with_add_on
    subscriber.jump_clock(HOUR_S)

    assert subscriber.renew_license()


def test_license_invalidated_by_clock_correction_is_renewed_within_one_hour(due_subscriber):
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


def test_dialog_distinguishes_html_response_from_license_for_other_feature(subscriber):
    app = subscriber.start_app()
    for response, message in (
        ("<html>", "not be reached"),
        (subscriber.local_license.issue("G"), "does not include a license for"),
    ):
        subscriber.shop_handler = lambda _, response=response: response
        app.press(ButtonAction.ACTIVATE, "KEY-12345")
        assert message in app.page.problem


def test_system_exit_in_shop_callback_is_recorded_as_failure(due_subscriber):
    due_subscriber.fail_shop_requests(SystemExit(3))
    assert not due_subscriber.renew_license()
    assert "SystemExit: 3" in read_keys(str(due_subscriber.local_license.path))["KEY-12345"].detail


@pytest.mark.parametrize("path", ["", ".", "a\0b"])
def test_invalid_license_path_is_rejected_before_contacting_shop(subscriber, path):
    arguments = {**subscriber.local_license.arguments, "license_file": path}
    with pytest.raises(ConfigError, match="license_file must"):
        activate_license("KEY-12345", product=subscriber.product, **arguments)
    assert subscriber.shop_requests == []


def test_oversized_key_is_not_stored_and_existing_key_survives(due_subscriber, monkeypatch):
    monkeypatch.setattr(key_store, "_MAX_FILE_BYTES", 2000)
    due_subscriber.activate_key("x" * 2000)
    assert list(read_keys(str(due_subscriber.local_license.path))) == ["KEY-12345"]
