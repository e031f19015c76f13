"""The results, errors and argument checks of ``activate_license`` and ``renew_license``."""

import pytest

from palclient import (
    ActivationRefused,
    ConfigError,
    LocalLicenseRefused,
    PalError,
    Product,
    activate_license,
    renew_license,
)
from palclient.client.sources.local.key_store import read_keys
from palclient.keys import api
from tests.simulation.keys.helpers import stored_keys
from tests.support.simulated.subscribers import DAY_S


def test_non_latin_keys_are_distinguished_and_normalized(subscriber):
    # The last two differ only in case and punctuation, so they are the same key.
    for key in ("ключ-1", "другой-1", "ДРУГОЙ 1"):
        subscriber.activate_key(key)
    assert stored_keys(subscriber) == ["ключ-1", "ДРУГОЙ 1"]


def test_renew_license_returns_true_only_if_license_file_changed(active_subscriber):
    # The key was just activated, so no renewal is due.
    assert active_subscriber.renew_license() is False
    assert active_subscriber.shop_requests == []

    active_subscriber.jump_clock(DAY_S)
    assert active_subscriber.renew_license()

    # The file does not change if the shop returns the same license, a web page or nothing.
    unchanged_license = active_subscriber.local_license.issue("F", days=30)
    for response in (unchanged_license, "<html>Log in</html>", None):
        active_subscriber.shop_handler = lambda _, response=response: response
        active_subscriber.jump_clock(DAY_S)
        assert not active_subscriber.renew_license()
    assert len(active_subscriber.shop_requests) == 4

    # The reason for the last failure is stored with the key.
    assert (
        "activate returned NoneType"
        in read_keys(str(active_subscriber.local_license.path))["KEY-12345"].detail
    )


def test_renew_license_sends_nothing_if_product_does_not_renew(active_subscriber):
    active_subscriber.jump_clock(2 * DAY_S)
    active_subscriber.product = active_subscriber.make_product(renews=False)
    assert active_subscriber.renew_license() is False
    assert active_subscriber.shop_requests == []


def test_activate_license_strips_whitespace_and_rejects_empty_key(subscriber):
    subscriber.activate_key(" KEY-12345\N{ZERO WIDTH SPACE}\n")
    assert stored_keys(subscriber) == ["KEY-12345"]
    with pytest.raises(ActivationRefused, match="Enter the key"):
        subscriber.activate_key(" ")


def test_activate_license_rejects_expired_license(subscriber):
    subscriber.activate_key("KEY-12345")
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", days=-2)
    with pytest.raises(LocalLicenseRefused) as exc_info:
        subscriber.activate_key("OTHER-KEY")
    assert "Sketch has expired" in exc_info.value.user_message
    assert stored_keys(subscriber) == ["KEY-12345"]


def test_failed_activation_neither_reveals_nor_stores_key(subscriber):
    subscriber.activate_key("KEY-12345")
    subscriber.fail_shop_requests(OSError("GET /?key=OTHER-KEY"))
    with pytest.raises(PalError, match=r"key=\*\*\*") as exc_info:
        subscriber.activate_key("OTHER-KEY")
    assert "email its ID" in exc_info.value.user_message
    assert stored_keys(subscriber) == ["KEY-12345"]


def test_activate_license_warns_about_truncated_line(subscriber):
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G").rstrip()[:-1]
    )
    with pytest.warns(RuntimeWarning, match="damaged at line"):
        subscriber.activate_key()


def test_activate_license_times_out_after_60_seconds(subscriber, monkeypatch):
    monkeypatch.setattr(api, "wait_until", lambda *_: False)
    with pytest.raises(PalError, match="not respond within 60 s"):
        subscriber.activate_key()


@pytest.mark.parametrize(
    "invalid_argument", [{"product": "Sketch"}, {"license_file": None}, {"publisher_keys": []}]
)
def test_config_error_names_invalid_argument(subscriber, invalid_argument):
    arguments = {
        "product": subscriber.product,
        **subscriber.local_license.arguments,
        **invalid_argument,
    }
    for call in (lambda: renew_license(**arguments), lambda: activate_license("K", **arguments)):
        with pytest.raises(ConfigError, match=next(iter(invalid_argument))):
            call()


def test_activate_license_requires_str_key_and_activate_callback(subscriber):
    with pytest.raises(ConfigError, match="must be a str"):
        subscriber.activate_key(b"KEY")
    subscriber.product = Product("Sketch")
    with pytest.raises(ConfigError, match="an activate function"):
        subscriber.activate_key()


@pytest.mark.parametrize(
    "invalid_argument",
    [
        {"renew_url": "file:///bin/sh"},
        {"offers_servers": "no"},
        {"renews": True},
        {"renews": "yes"},
        {"deactivate": "yes"},
        {"icon": b"PNG"},
    ],
)
def test_product_error_names_invalid_argument(invalid_argument):
    with pytest.raises(ConfigError, match=next(iter(invalid_argument))):
        Product("Sketch", **invalid_argument)


@pytest.mark.parametrize("path", ["", ".", "a\0b"])
def test_invalid_license_path_is_rejected_before_contacting_shop(subscriber, path):
    arguments = {**subscriber.local_license.arguments, "license_file": path}
    with pytest.raises(ConfigError, match="license_file must"):
        activate_license("KEY-12345", product=subscriber.product, **arguments)
    assert subscriber.shop_requests == []
