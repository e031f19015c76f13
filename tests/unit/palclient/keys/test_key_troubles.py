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
from tests.support.simulated.subscriber_window import UNPAID, deactivate, read_window
from tests.support.simulated.subscribers import DAY, HOUR, computer  # noqa: F401


@pytest.fixture
def user(computer):
    """A computer whose key is due."""
    computer.activate()
    computer.calls.clear()
    computer.move_clock(DAY)
    return computer


def during_the_call(user, act):
    shop = user.shop
    user.shop = lambda key: (act(), shop(key))[1]


def fill_disk(monkeypatch):
    def refuse(_folder):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(key_store, "make_private_directory", refuse)


def test_a_call_that_cannot_be_counted_waits_for_the_last_day(user, monkeypatch, caplog):
    fill_disk(monkeypatch)
    user.move_clock(28 * DAY)
    assert user.renew() is False
    assert user.calls == []
    assert "No space left" in caplog.text
    user.move_clock(DAY)
    assert user.renew()
    user.move_clock(2 * DAY)
    assert user.renew() is False
    assert len(user.calls) == 1
    # The new line also counts in a new process, which does not know that the key has brought it.
    monkeypatch.setattr(key_store, "_unsaved_changes", {})
    assert user.renew() is False
    assert len(user.calls) == 1


def test_a_running_program_keeps_its_subscription_on_a_full_disk(user, monkeypatch):
    program = user.start()
    fill_disk(monkeypatch)
    for _ in range(130):
        user.wait(DAY / 2, step=DAY / 2)
        assert program.is_licensed
    assert len(user.calls) == 3


def test_a_deleted_license_comes_back_although_no_call_can_be_counted(user, monkeypatch):
    # As after an upgrade from release 0.5.0, which stores only the features of a key.
    next(key_store._find_file(str(user.local.path)).parent.glob("*.notes")).unlink()
    user.local.path.unlink()
    fill_disk(monkeypatch)
    assert user.renew()


def test_a_module_that_has_ended_is_asked_for_although_no_call_can_be_counted(
    computer, monkeypatch
):
    issue = computer.local.issue
    computer.shop = lambda _key: issue("F") + issue("G", days=3)
    computer.activate()
    computer.shop = lambda _key: issue("F")
    computer.move_clock(5 * DAY)
    computer.renew()
    # Only the stored key still knows of the module.
    computer.local.path.write_text(issue("F"))
    fill_disk(monkeypatch)
    computer.shop = lambda _key: issue("F") + issue("G", days=3)
    computer.move_clock(HOUR)
    assert computer.renew()


def test_calls_that_cannot_be_counted_are_an_hour_apart(user, monkeypatch):
    fill_disk(monkeypatch)
    user.fail(ActivationRefused("Your card was declined."))
    user.move_clock(40 * DAY)
    for _ in range(7):
        user.renew()
        user.move_clock(HOUR / 3)
    assert len(user.calls) == 3


@pytest.fixture(params=["make_private_directory", "replace_file"], ids=["read-only", "full"])
def disk(request, user, monkeypatch):  # noqa: ARG001 - the key is stored first
    """Fail before the keys are read or when they are written, until ``disk.undo()``."""
    with monkeypatch.context() as patch:
        patch.setattr(key_store, request.param, Mock(side_effect=OSError("The disk refuses.")))
        yield patch


@pytest.mark.parametrize("days", [0, 2])
def test_deactivation_removes_the_lines_that_came_while_no_key_could_be_stored(user, disk, days):
    program = user.start()
    user.wait(65 * DAY, step=DAY)
    disk.undo()
    user.wait(days * DAY, step=DAY)
    assert "has been deactivated" in deactivate(user, program).text
    assert not user.local.path.exists()


@pytest.mark.usefixtures("disk")
def test_a_renewal_that_cannot_be_stored_is_no_failure(user, caplog):
    user.move_clock(29 * DAY)
    assert user.renew()
    assert "not renewed" not in caplog.text
    assert "renews automatically" in read_window(user).text


@pytest.mark.parametrize(
    "error, words, main",
    [
        (OSError(), "not be reached", ButtonAction.RETRY),
        (UNPAID, UNPAID.user_message, ButtonAction.RENEW),
    ],
)
@pytest.mark.usefixtures("disk")
def test_the_pages_tell_of_a_failure_that_cannot_be_stored(user, error, words, main):
    user.fail(error)
    user.move_clock(29 * DAY)
    pages = [read_window(user)]
    user.end_programs()
    user.move_clock(2 * DAY)
    pages.append(user.start().page)
    assert [(words in page.text, page.default) for page in pages] == [(True, main)] * 2


def test_a_module_that_is_paid_again_comes_back_within_the_hour(computer):
    issue = computer.local.issue
    both = computer.shop = lambda _key: issue("F") + issue("G", days=3)
    computer.activate()
    computer.start()
    computer.shop = lambda _key: issue("F")
    computer.wait(5 * DAY + HOUR, step=HOUR)
    with pytest.raises(PalError):
        checkout("G", **computer.local.arguments)
    computer.shop = both
    computer.wait(HOUR)
    with checkout("G", **computer.local.arguments) as module:
        assert module.is_local


def test_a_paid_license_is_installed_although_the_keys_cannot_be_written(user, monkeypatch):
    during_the_call(user, lambda: fill_disk(monkeypatch))
    assert user.renew()


def test_an_installation_that_fails_is_not_repeated_and_is_kept_as_a_failure(user, monkeypatch):
    tried = []

    def refuse(*_):
        tried.append(1)
        raise ConfigError("The license file is read-only.")

    monkeypatch.setattr(keyring, "install_into_file", refuse)
    assert user.renew() is False
    assert tried == [1]
    assert "read-only" in read_keys(str(user.local.path))["KEY-12345"].detail


def test_a_refusal_that_cannot_be_stored_is_known_to_the_user_who_waits(user, monkeypatch):
    user.fail(ActivationRefused("Your card was declined."))
    during_the_call(user, lambda: fill_disk(monkeypatch))
    keys = (bytes.fromhex(user.local.key.public),)
    ring = keyring.Keyring(user.product, str(user.local.path), keys, "F")
    ring.renew_now()
    assert [(each.outcome, each.user_message) for each in ring.keys] == [
        (ActivationOutcome.REFUSED, "Your card was declined.")
    ]


def test_the_license_of_a_key_that_was_deactivated_during_the_call_is_not_installed(user):
    def remove_key():
        with edit_keys(str(user.local.path)) as stored:
            stored.clear()

    during_the_call(user, remove_key)
    assert user.renew() is False
    assert read_keys(str(user.local.path)) == {}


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
    user.fail(ActivationRefused("Your card was declined."))
    if is_on_trial:
        user.local.write_trial("F", shipped=True, version="9.0")
    user.start(version="2.0" if is_on_trial else "0")
    user.wait(2.5 * HOUR, step=HOUR / 4)
    assert len(user.calls) == calls


def test_a_refused_deactivation_does_not_show_the_key(computer):
    def refuse(*_):
        raise ActivationRefused("KEY-12345 is unknown.")

    with pytest.raises(ActivationRefused) as caught:
        release_activation(computer.make_product(deactivate=refuse), "KEY-12345")
    assert caught.value.user_message == "*** is unknown."


def test_a_key_that_was_typed_into_two_products_is_renewed_by_each(user):
    products = [user.product, replace(user.product, name="Sketch Viewer")]
    user.product = products[1]
    user.activate()
    for user.product in products * 2:
        user.move_clock(DAY)
        assert user.renew()
    user.move_clock(DAY)
    user.product = replace(user.product, name="Another program")
    assert not user.renew()


def test_a_key_stays_with_its_product_when_an_older_program_takes_it_for_another(user, tmp_path):
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"Sketch"', '"Sketch Viewer"'))
    assert user.renew()


def test_a_module_that_is_paid_again_comes_within_the_hour(computer):
    both = computer.shop = lambda _: computer.local.issue("F") + computer.local.issue("G", days=30)
    computer.activate()
    computer.shop = lambda _: computer.local.issue("F")
    computer.move_clock(32 * DAY)
    computer.renew()
    computer.shop = both
    computer.move_clock(HOUR)
    assert computer.renew()


def test_a_license_that_a_corrected_clock_has_spoilt_is_asked_for_each_hour(user):
    same = user.local.issue("F", days=30)
    user.shop = lambda _: same
    user.renew()
    user.move_clock(20 * DAY)
    checkout("F", **user.local.arguments).checkin()
    user.move_clock(-20 * DAY + HOUR)
    user.shop = lambda _: user.local.issue("F", days=31)
    assert user.renew()
    checkout("F", **user.local.arguments).checkin()


@pytest.mark.parametrize("answer", ["<html>Log in to the Wi-Fi</html>", "", "# no lines"])
def test_an_answer_that_is_no_license_is_told_as_a_shop_out_of_reach(computer, answer):
    computer.shop = lambda _: answer
    with pytest.raises(PalError) as caught:
        computer.activate()
    assert "could not be reached" in caught.value.user_message


def test_the_window_tells_a_login_page_from_the_key_of_another_feature(computer):
    program = computer.start()
    for answer, told in (
        ("<html>", "not be reached"),
        (computer.local.issue("G"), "does not include a license for"),
    ):
        computer.shop = lambda _, answer=answer: answer
        program.press(ButtonAction.ACTIVATE, "KEY-12345")
        assert told in program.page.problem


def test_a_shop_function_that_exits_is_a_failure(user):
    user.fail(SystemExit(3))
    assert not user.renew()
    assert "SystemExit: 3" in read_keys(str(user.local.path))["KEY-12345"].detail


@pytest.mark.parametrize("path", ["", ".", "a\0b"])
def test_a_path_that_can_be_no_file_takes_no_place_at_the_shop(computer, path):
    arguments = {**computer.local.arguments, "license_file": path}
    with pytest.raises(ConfigError, match="license_file must"):
        activate_license("KEY-12345", product=computer.product, **arguments)
    assert computer.calls == []


def test_a_key_too_long_to_keep_costs_no_other_key(user, monkeypatch):
    monkeypatch.setattr(key_store, "_MAX_FILE_BYTES", 2000)
    user.activate("x" * 2000)
    assert list(read_keys(str(user.local.path))) == ["KEY-12345"]
