"""The key file and its metadata: their format, older releases and write failures."""

import json
import stat
import sys
from unittest.mock import Mock

import pytest

from palclient import ActivationRefused
from palclient.client.sources.local import key_store
from palclient.client.sources.local.key_model import ActivationOutcome
from palclient.client.sources.local.key_store import read_keys
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.keys import keyring
from tests.simulation.keys.helpers import call_during_shop_request, request_intervals, stored_keys
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    deactivate_in_license_window,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def fail_key_file_writes(monkeypatch):
    """Make the key store's disk full. The license file can still be written."""

    def raise_disk_full(_directory):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(key_store, "make_private_directory", raise_disk_full)


@pytest.fixture(params=["make_private_directory", "replace_file"], ids=["read-only", "full"])
def disk_failure(request, due_subscriber, monkeypatch):  # noqa: ARG001 - the key is stored first
    """Make key file updates fail, before the read or at the write, until ``undo()`` is called."""
    with monkeypatch.context() as patch:
        patch.setattr(key_store, request.param, Mock(side_effect=OSError("The disk refuses.")))
        yield patch


@pytest.mark.usefixtures("active_subscriber")
def test_key_file_format_is_stable(tmp_path):
    [path] = tmp_path.rglob("keys/*.json")
    content = json.loads(path.read_text())
    field_names = (
        "key product features signatures replaced version asked_at is_answered answered_at"
    )
    assert content["palclient_keys"] == 1
    assert list(content["keys"][0]) == [*field_names.split(), "outcome", "words", "detail"]


def test_key_metadata_file_is_private_and_deleted_on_deactivation(active_subscriber, tmp_path):
    [metadata_path] = tmp_path.rglob("keys/*.notes")
    assert "KEY-12345" not in metadata_path.read_text()
    assert sys.platform == "win32" or stat.S_IMODE(metadata_path.stat().st_mode) == 0o600
    deactivate_in_license_window(active_subscriber, active_subscriber.start_app())
    assert not metadata_path.exists()


@pytest.mark.parametrize("content", [None, "", "[]", '{"keys": 5}', "\0" * 9])
def test_refused_key_is_dropped_despite_missing_or_corrupt_metadata(
    active_subscriber, tmp_path, content
):
    """A key is dropped after 90 days of refusals, even if its metadata file is lost in between."""
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(40 * DAY_S)
    active_subscriber.renew_license()

    [metadata_path] = tmp_path.rglob("keys/*.notes")
    if content is None:
        metadata_path.unlink()
    else:
        metadata_path.write_text(content)
    active_subscriber.jump_clock(90 * DAY_S)
    active_subscriber.renew_license()

    assert len(active_subscriber.shop_requests) == 2
    assert stored_keys(active_subscriber) == []


def test_renewal_by_older_release_resets_backoff_and_refusal_period(active_subscriber, tmp_path):
    """An older palclient that shares the key file renews the key after months of failures.

    This release must then disregard the failures that its own metadata file still lists.
    """
    for error in (PAYMENT_DECLINED, *[OSError()] * 4):
        active_subscriber.fail_shop_requests(error)
        active_subscriber.jump_clock(40 * DAY_S)
        active_subscriber.renew_license()

    # An older release records its success in the key file, but not in the metadata file.
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"unreachable"', '"accepted"'))

    # Two new failures follow.
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(MINUTE_S)
    active_subscriber.renew_license()

    # The backoff restarted at one minute, and the key was not dropped for 90 days of refusals.
    assert request_intervals(active_subscriber)[-1] == MINUTE_S
    assert stored_keys(active_subscriber) == ["KEY-12345"]


def test_renewal_waits_until_last_day_if_key_file_is_unwritable(
    due_subscriber, monkeypatch, caplog
):
    """Unrecorded requests cannot be rate-limited across processes, so renewal is postponed.

    The license starts with 29 days left. It must be renewed exactly once, on its last day.
    """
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


@pytest.mark.long(each_python=True)
def test_running_application_stays_licensed_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    app = due_subscriber.start_app()
    fail_key_file_writes(monkeypatch)
    for _ in range(130):
        due_subscriber.advance(DAY_S / 2, step_s=DAY_S / 2)
        assert app.is_licensed
    # One renewal at startup, and one at the end of each 30-day license.
    assert len(due_subscriber.shop_requests) == 3


def test_deleted_license_is_restored_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    # Delete the key's metadata file, as after an upgrade from release 0.5.0, which has none.
    next(
        key_store._find_file(str(due_subscriber.local_license.path)).parent.glob("*.notes")
    ).unlink()
    due_subscriber.local_license.path.unlink()
    fail_key_file_writes(monkeypatch)
    assert due_subscriber.renew_license()


def test_expired_add_on_is_renewed_if_key_file_is_unwritable(subscriber, monkeypatch):
    """With an unwritable key file, renewal is put off until a license is about to expire.

    The lapsed add-on G must count as such a license, although the main feature F is perpetual.
    """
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
    # Call every 20 minutes. Only the calls after zero, one and two hours may reach the shop.
    for _ in range(7):
        due_subscriber.renew_license()
        due_subscriber.jump_clock(HOUR_S / 3)
    assert len(due_subscriber.shop_requests) == 3


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("days", [0, 2])
def test_deactivation_removes_licenses_renewed_during_disk_failure(
    due_subscriber, disk_failure, days
):
    """Licenses that could not be recorded in the key file must still be removed with their key."""
    app = due_subscriber.start_app()
    # The 30-day license is renewed twice while the key file is unwritable.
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
    """A renewal failure that cannot be stored must still be shown, before and after expiry."""
    due_subscriber.fail_shop_requests(error)
    # Read the license window on the license's last day, and the startup dialog after expiry.
    due_subscriber.jump_clock(29 * DAY_S)
    pages = [start_and_read_license_window(due_subscriber)]
    due_subscriber.exit_apps()
    due_subscriber.jump_clock(2 * DAY_S)
    pages.append(due_subscriber.start_app().page)
    for page in pages:
        assert message in page.text
        assert page.default == default_button


def test_license_is_installed_if_key_file_becomes_unwritable_during_renewal(
    due_subscriber, monkeypatch
):
    call_during_shop_request(due_subscriber, lambda: fail_key_file_writes(monkeypatch))
    assert due_subscriber.renew_license()


def test_refusal_is_kept_in_memory_if_key_file_is_unwritable(due_subscriber, monkeypatch):
    """The disk fails during a renewal request. The keyring must still report the refusal."""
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


def test_key_still_renews_after_older_release_reassigns_its_product(due_subscriber, tmp_path):
    """An older release overwrites the product in the key file, but not in the metadata file."""
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"Sketch"', '"Sketch Viewer"'))
    assert due_subscriber.renew_license()


def test_oversized_key_is_not_stored_and_existing_key_survives(due_subscriber, monkeypatch):
    monkeypatch.setattr(key_store, "_MAX_FILE_BYTES", 2000)
    due_subscriber.activate_key("x" * 2000)
    assert list(read_keys(str(due_subscriber.local_license.path))) == ["KEY-12345"]
