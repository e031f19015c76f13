"""What a stored key remembers from one activation or renewal to the next."""

from dataclasses import replace

import pytest

from palclient import ActivationRefused
from palclient.client.sources.local.key_store import read_keys
from tests.support.simulated.subscribers import DAY_S

pytestmark = pytest.mark.usefixtures("dialog_environ")


def read_stored_key(subscriber):
    [stored_key] = read_keys(str(subscriber.local_license.path)).values()
    return stored_key


def test_key_entered_again_remembers_add_on_from_first_activation(subscriber):
    """Deactivation must still remove the add-on's line."""
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("ADDON", days=30)
    subscriber.activate_key()
    [add_on_signature] = read_stored_key(subscriber).signatures

    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.activate_key()

    assert add_on_signature in read_stored_key(subscriber).signatures


def test_reactivated_key_remembers_feature_from_deleted_license_file(subscriber):
    """The key first yields a 30-day add-on. The add-on stays on record, so that it is renewed."""
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("ADDON", days=30)
    subscriber.activate_key()
    subscriber.local_license.path.unlink()

    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.activate_key()

    assert read_stored_key(subscriber).covers_feature("ADDON")


def test_key_entered_in_third_product_still_belongs_to_first(subscriber):
    for name in ("Sketch", "Paint", "Draft"):
        subscriber.product = replace(subscriber.product, name=name)
        subscriber.activate_key()
    assert read_stored_key(subscriber).products == {"Sketch", "Paint", "Draft"}


def test_renewal_without_version_keeps_highest_version_seen(subscriber):
    """``renew_license`` passes no version, and must not erase the one that the application used."""
    subscriber.activate_key()
    # The key is due daily. The application renews it on the first day, with its version.
    subscriber.jump_clock(DAY_S)
    subscriber.start_app(version="1.0").exit()

    subscriber.jump_clock(DAY_S)
    assert subscriber.renew_license()

    assert read_stored_key(subscriber).version == "1.0"


def test_outage_after_refusal_restarts_backoff_and_clears_refusal_message(subscriber):
    """Three renewals fail: outage, refusal, outage. The last counts as a first failure."""
    subscriber.activate_key()
    for error in (OSError(), ActivationRefused("Your card was declined."), OSError()):
        subscriber.fail_shop_requests(error)
        subscriber.jump_clock(DAY_S)
        subscriber.renew_license()

    assert read_stored_key(subscriber).failures == 1
    assert read_stored_key(subscriber).user_message == ""
