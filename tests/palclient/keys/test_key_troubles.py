"""Kept keys while the disk fills up, or another program changes them during a call."""
# ruff: noqa: F811 - fixtures

import pytest

from palclient import ActivationRefused, ConfigError
from palclient.keys import kept_keys, keyring
from palclient.keys.kept_keys import changing_keys, read_keys
from palclient.keys.model import Outcome
from palclient.keys.shop import free_place, hide_key
from tests.dialogs import environ, set_site  # noqa: F401
from tests.subscribers import DAY, HOUR, computer  # noqa: F401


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

    monkeypatch.setattr(kept_keys, "make_private_directory", refuse)


def test_a_call_that_cannot_be_counted_is_not_made(user, monkeypatch):
    fill_disk(monkeypatch)
    assert (user.renew(), user.calls) == (False, [])


def test_a_paid_license_is_installed_although_the_keys_cannot_be_written(user, monkeypatch):
    during_the_call(user, lambda: fill_disk(monkeypatch))
    assert user.renew()


def test_an_installation_that_fails_is_not_repeated_and_is_kept_as_a_failure(user, monkeypatch):
    tried = []

    def refuse(*_):
        tried.append(1)
        raise ConfigError("The license file is read-only.")

    monkeypatch.setattr(keyring, "install_for", refuse)
    assert (user.renew(), tried) == (False, [1])
    assert "read-only" in read_keys(str(user.local.path))["KEY-12345"].detail


def test_a_refusal_that_cannot_be_stored_is_known_to_the_user_who_waits(user, monkeypatch):
    user.fail(ActivationRefused("Your card was declined."))
    during_the_call(user, lambda: fill_disk(monkeypatch))
    keys = (bytes.fromhex(user.local.key.public),)
    ring = keyring.Keyring(user.product, str(user.local.path), keys, "F")
    ring.renew_now()
    assert [(each.outcome, each.words) for each in ring.keys] == [
        (Outcome.REFUSED, "Your card was declined.")
    ]


def test_the_license_of_a_key_that_was_deactivated_during_the_call_is_not_installed(user):
    def remove_key():
        with changing_keys(str(user.local.path)) as stored:
            stored.clear()

    during_the_call(user, remove_key)
    assert (user.renew(), read_keys(str(user.local.path))) == (False, {})


@pytest.mark.parametrize(
    "key, text, shown",
    [
        ("e", "the key", "the key"),
        ("t---------h", "the key t---------h", "the key ***"),
        ("KEY-12345", "?k=key%2D12345&", "?k=***&"),
    ],
)
def test_a_key_is_hidden_unless_it_is_so_short_that_words_would_be(key, text, shown):
    assert hide_key(text, key) == shown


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
        free_place(computer.make_product(deactivate=refuse), "KEY-12345")
    assert caught.value.user_message == "*** is unknown."
