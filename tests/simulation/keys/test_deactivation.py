"""Deactivating license keys, when the shop or another thread interferes."""

import pytest

from palclient import ActivationRefused
from palclient.keys.keyring import Keyring
from palclient.keys.shop import release_activation
from tests.simulation.keys.helpers import installed_lines, stored_keys
from tests.support.simulated.subscriber_window import deactivate_in_license_window
from tests.support.simulated.subscribers import DAY_S


@pytest.mark.parametrize("is_refunded", [True, False])
def test_failed_deactivation_keeps_key_unless_it_was_refunded(active_subscriber, is_refunded):
    """The shop deactivates NEW-KEY, but refuses to deactivate the older KEY-12345.

    The older key and its license stay, unless the shop had already refused to renew it (a refund).
    """
    working_shop = active_subscriber.shop_handler
    attempted_keys = []
    active_subscriber.fail_shop_requests(
        ActivationRefused("Refunded.") if is_refunded else OSError()
    )
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    active_subscriber.shop_handler = working_shop
    active_subscriber.activate_key("NEW-KEY")

    def deactivate_key(key):
        attempted_keys.append(key)
        if key == "KEY-12345":
            raise ActivationRefused(f"The key {key} is blocked.")

    active_subscriber.deactivation_handler = deactivate_key
    app = active_subscriber.start_app()
    page = deactivate_in_license_window(active_subscriber, app)
    assert attempted_keys == ["NEW-KEY", "KEY-12345"]
    # Keys are secret, so the page must mask them.
    assert "KEY" not in str(page)

    if is_refunded:
        assert installed_lines(active_subscriber) == []
        assert stored_keys(active_subscriber) == []
        assert app.is_licensed is False
    else:
        assert stored_keys(active_subscriber) == ["KEY-12345"]
        assert page.problem == "The key *** is blocked."
        assert installed_lines(active_subscriber) == [("F", "1.0", str(app.lease.license_expires))]


def test_partly_failed_deactivation_keeps_license_shared_by_both_keys(active_subscriber):
    """The older key is deactivated, but the request for NEW-KEY fails."""
    active_subscriber.activate_key("NEW-KEY")

    def deactivate_key(key):
        if key == "NEW-KEY":
            raise OSError

    active_subscriber.deactivation_handler = deactivate_key
    app = active_subscriber.start_app()
    page = deactivate_in_license_window(active_subscriber, app)

    assert stored_keys(active_subscriber) == ["NEW-KEY"]
    assert len(installed_lines(active_subscriber)) == 1
    assert app.is_licensed is True
    assert page.problem == "Your supplier could not be reached. Try again later."


def test_deactivation_invalidates_lease_despite_concurrent_key_read(active_subscriber, monkeypatch):
    """The renewal thread reads the keys before the deactivation, and caches them afterwards."""
    original_deactivate = Keyring.deactivate

    def deactivate_then_cache_stale_keys(keyring):
        stale_keys = keyring.keys
        original_deactivate(keyring)
        keyring.keys = stale_keys

    monkeypatch.setattr(Keyring, "deactivate", deactivate_then_cache_stale_keys)
    app = active_subscriber.start_app()
    deactivate_in_license_window(active_subscriber, app)
    assert not app.is_licensed


def test_deactivation_refusal_redacts_key(subscriber):
    def refuse(*_):
        raise ActivationRefused("KEY-12345 is unknown.")

    with pytest.raises(ActivationRefused) as exc_info:
        release_activation(subscriber.make_product(deactivate=refuse), "KEY-12345")
    assert exc_info.value.user_message == "*** is unknown."
