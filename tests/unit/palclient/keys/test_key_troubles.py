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
def user(subscriber):
    """A computer whose key is due."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    subscriber.jump_clock(DAY_S)
    return subscriber


def during_the_call(user, act):
    shop = user.shop_handler
    user.shop_handler = lambda key: (act(), shop(key))[1]


def fill_disk(monkeypatch):
    def refuse(_folder):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(key_store, "make_private_directory", refuse)


def test_a_call_that_cannot_be_counted_waits_for_the_last_day(user, monkeypatch, caplog):
    fill_disk(monkeypatch)
    user.jump_clock(28 * DAY_S)
    assert user.renew_license() is False
    assert user.shop_requests == []
    assert "No space left" in caplog.text
    user.jump_clock(DAY_S)
    assert user.renew_license()
    user.jump_clock(2 * DAY_S)
    assert user.renew_license() is False
    assert len(user.shop_requests) == 1
    # The new line also counts in a new process, which does not know that the key has brought it.
    monkeypatch.setattr(key_store, "_unsaved_changes", {})
    assert user.renew_license() is False
    assert len(user.shop_requests) == 1


def test_a_running_program_keeps_its_subscription_on_a_full_disk(user, monkeypatch):
    app = user.start_app()
    fill_disk(monkeypatch)
    for _ in range(130):
        user.advance(DAY_S / 2, step_s=DAY_S / 2)
        assert app.is_licensed
    assert len(user.shop_requests) == 3


def test_a_deleted_license_comes_back_although_no_call_can_be_counted(user, monkeypatch):
    # As after an upgrade from release 0.5.0, which stores only the features of a key.
    next(key_store._find_file(str(user.local_license.path)).parent.glob("*.notes")).unlink()
    user.local_license.path.unlink()
    fill_disk(monkeypatch)
    assert user.renew_license()


def test_a_module_that_has_ended_is_asked_for_although_no_call_can_be_counted(
    subscriber, monkeypatch
):
    issue = subscriber.local_license.issue
    subscriber.shop_handler = lambda _key: issue("F") + issue("G", days=3)
    subscriber.activate_key()
    subscriber.shop_handler = lambda _key: issue("F")
    subscriber.jump_clock(5 * DAY_S)
    subscriber.renew_license()
    # Only the stored key still knows of the module.
    subscriber.local_license.path.write_text(issue("F"))
    fill_disk(monkeypatch)
    subscriber.shop_handler = lambda _key: issue("F") + issue("G", days=3)
    subscriber.jump_clock(HOUR_S)
    assert subscriber.renew_license()


def test_calls_that_cannot_be_counted_are_an_hour_apart(user, monkeypatch):
    fill_disk(monkeypatch)
    user.fail_shop_requests(ActivationRefused("Your card was declined."))
    user.jump_clock(40 * DAY_S)
    for _ in range(7):
        user.renew_license()
        user.jump_clock(HOUR_S / 3)
    assert len(user.shop_requests) == 3


@pytest.fixture(params=["make_private_directory", "replace_file"], ids=["read-only", "full"])
def disk(request, user, monkeypatch):  # noqa: ARG001 - the key is stored first
    """Fail before the keys are read or when they are written, until ``disk.undo()``."""
    with monkeypatch.context() as patch:
        patch.setattr(key_store, request.param, Mock(side_effect=OSError("The disk refuses.")))
        yield patch


@pytest.mark.parametrize("days", [0, 2])
def test_deactivation_removes_the_lines_that_came_while_no_key_could_be_stored(user, disk, days):
    app = user.start_app()
    user.advance(65 * DAY_S, step_s=DAY_S)
    disk.undo()
    user.advance(days * DAY_S, step_s=DAY_S)
    assert "has been deactivated" in deactivate_in_license_window(user, app).text
    assert not user.local_license.path.exists()


@pytest.mark.usefixtures("disk")
def test_a_renewal_that_cannot_be_stored_is_no_failure(user, caplog):
    user.jump_clock(29 * DAY_S)
    assert user.renew_license()
    assert "not renewed" not in caplog.text
    assert "renews automatically" in start_and_read_license_window(user).text


@pytest.mark.parametrize(
    "error, words, main",
    [
        (OSError(), "not be reached", ButtonAction.RETRY),
        (PAYMENT_DECLINED, PAYMENT_DECLINED.user_message, ButtonAction.RENEW),
    ],
)
@pytest.mark.usefixtures("disk")
def test_the_pages_tell_of_a_failure_that_cannot_be_stored(user, error, words, main):
    user.fail_shop_requests(error)
    user.jump_clock(29 * DAY_S)
    pages = [start_and_read_license_window(user)]
    user.exit_apps()
    user.jump_clock(2 * DAY_S)
    pages.append(user.start_app().page)
    assert [(words in page.text, page.default) for page in pages] == [(True, main)] * 2


def test_a_module_that_is_paid_again_comes_back_within_the_hour(subscriber):
    issue = subscriber.local_license.issue
    both = subscriber.shop_handler = lambda _key: issue("F") + issue("G", days=3)
    subscriber.activate_key()
    subscriber.start_app()
    subscriber.shop_handler = lambda _key: issue("F")
    subscriber.advance(5 * DAY_S + HOUR_S, step_s=HOUR_S)
    with pytest.raises(PalError):
        checkout("G", **subscriber.local_license.arguments)
    subscriber.shop_handler = both
    subscriber.advance(HOUR_S)
    with checkout("G", **subscriber.local_license.arguments) as module:
        assert module.is_local


def test_a_paid_license_is_installed_although_the_keys_cannot_be_written(user, monkeypatch):
    during_the_call(user, lambda: fill_disk(monkeypatch))
    assert user.renew_license()


def test_an_installation_that_fails_is_not_repeated_and_is_kept_as_a_failure(user, monkeypatch):
    tried = []

    def refuse(*_):
        tried.append(1)
        raise ConfigError("The license file is read-only.")

    monkeypatch.setattr(keyring, "install_into_file", refuse)
    assert user.renew_license() is False
    assert tried == [1]
    assert "read-only" in read_keys(str(user.local_license.path))["KEY-12345"].detail


def test_a_refusal_that_cannot_be_stored_is_known_to_the_user_who_waits(user, monkeypatch):
    user.fail_shop_requests(ActivationRefused("Your card was declined."))
    during_the_call(user, lambda: fill_disk(monkeypatch))
    keys = (bytes.fromhex(user.local_license.key.public),)
    ring = keyring.Keyring(user.product, str(user.local_license.path), keys, "F")
    ring.renew_now()
    assert [(each.outcome, each.user_message) for each in ring.keys] == [
        (ActivationOutcome.REFUSED, "Your card was declined.")
    ]


def test_the_license_of_a_key_that_was_deactivated_during_the_call_is_not_installed(user):
    def remove_key():
        with edit_keys(str(user.local_license.path)) as stored:
            stored.clear()

    during_the_call(user, remove_key)
    assert user.renew_license() is False
    assert read_keys(str(user.local_license.path)) == {}


@pytest.mark.parametrize(
    "key, text, shown",
    [
        ("e", "the key", "the key"),
        ("t---------h", "the key t---------h", "the key ***"),
        ("KEY-12345", "?k=key%2D12345&", "?k=***&"),
    ],
)
def test_a_key_is_hidden_unless_it_is_so_short_that_words_would_be(key, text, shown):
    assert redact_key(text, key) == shown


@pytest.mark.parametrize("is_on_trial, calls", [(False, 1), (True, 3)])
def test_only_a_program_without_its_license_asks_hourly_after_a_refusal(user, is_on_trial, calls):
    user.fail_shop_requests(ActivationRefused("Your card was declined."))
    if is_on_trial:
        user.local_license.write_trial("F", shipped=True, version="9.0")
    user.start_app(version="2.0" if is_on_trial else "0")
    user.advance(2.5 * HOUR_S, step_s=HOUR_S / 4)
    assert len(user.shop_requests) == calls


def test_a_refused_deactivation_does_not_show_the_key(subscriber):
    def refuse(*_):
        raise ActivationRefused("KEY-12345 is unknown.")

    with pytest.raises(ActivationRefused) as caught:
        release_activation(subscriber.make_product(deactivate=refuse), "KEY-12345")
    assert caught.value.user_message == "*** is unknown."


def test_a_key_that_was_typed_into_two_products_is_renewed_by_each(user):
    products = [user.product, replace(user.product, name="Sketch Viewer")]
    user.product = products[1]
    user.activate_key()
    for user.product in products * 2:
        user.jump_clock(DAY_S)
        assert user.renew_license()
    user.jump_clock(DAY_S)
    user.product = replace(user.product, name="Another program")
    assert not user.renew_license()


def test_a_key_stays_with_its_product_when_an_older_program_takes_it_for_another(user, tmp_path):
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"Sketch"', '"Sketch Viewer"'))
    assert user.renew_license()


def test_a_module_that_is_paid_again_comes_within_the_hour(subscriber):
    both = subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)
    )
    subscriber.activate_key()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.jump_clock(32 * DAY_S)
    subscriber.renew_license()
    subscriber.shop_handler = both
    subscriber.jump_clock(HOUR_S)
    assert subscriber.renew_license()


def test_a_license_that_a_corrected_clock_has_spoilt_is_asked_for_each_hour(user):
    same = user.local_license.issue("F", days=30)
    user.shop_handler = lambda _: same
    user.renew_license()
    user.jump_clock(20 * DAY_S)
    checkout("F", **user.local_license.arguments).checkin()
    user.jump_clock(-20 * DAY_S + HOUR_S)
    user.shop_handler = lambda _: user.local_license.issue("F", days=31)
    assert user.renew_license()
    checkout("F", **user.local_license.arguments).checkin()


@pytest.mark.parametrize("answer", ["<html>Log in to the Wi-Fi</html>", "", "# no lines"])
def test_an_answer_that_is_no_license_is_told_as_a_shop_out_of_reach(subscriber, answer):
    subscriber.shop_handler = lambda _: answer
    with pytest.raises(PalError) as caught:
        subscriber.activate_key()
    assert "could not be reached" in caught.value.user_message


def test_the_window_tells_a_login_page_from_the_key_of_another_feature(subscriber):
    app = subscriber.start_app()
    for answer, told in (
        ("<html>", "not be reached"),
        (subscriber.local_license.issue("G"), "does not include a license for"),
    ):
        subscriber.shop_handler = lambda _, answer=answer: answer
        app.press(ButtonAction.ACTIVATE, "KEY-12345")
        assert told in app.page.problem


def test_a_shop_function_that_exits_is_a_failure(user):
    user.fail_shop_requests(SystemExit(3))
    assert not user.renew_license()
    assert "SystemExit: 3" in read_keys(str(user.local_license.path))["KEY-12345"].detail


@pytest.mark.parametrize("path", ["", ".", "a\0b"])
def test_a_path_that_can_be_no_file_takes_no_place_at_the_shop(subscriber, path):
    arguments = {**subscriber.local_license.arguments, "license_file": path}
    with pytest.raises(ConfigError, match="license_file must"):
        activate_license("KEY-12345", product=subscriber.product, **arguments)
    assert subscriber.shop_requests == []


def test_a_key_too_long_to_keep_costs_no_other_key(user, monkeypatch):
    monkeypatch.setattr(key_store, "_MAX_FILE_BYTES", 2000)
    user.activate_key("x" * 2000)
    assert list(read_keys(str(user.local_license.path))) == ["KEY-12345"]
