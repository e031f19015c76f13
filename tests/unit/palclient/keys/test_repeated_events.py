"""What a key must remember, or forget, by the second renewal, outage, refusal or purchase."""
# ruff: noqa: F811 - fixtures

from dataclasses import replace

import pytest

from palclient.dialog.pages.model import ButtonAction
from tests.support.fixtures.dialogs import environ  # noqa: F401
from tests.support.simulated.subscriber_window import PAYMENT_DECLINED
from tests.support.simulated.subscribers import DAY_S, MINUTE_S, subscriber  # noqa: F401


def count_calls(subscriber, minutes):
    subscriber.shop_requests.clear()
    for _ in range(minutes):
        subscriber.jump_clock(MINUTE_S)
        subscriber.renew_license()
    return len(subscriber.shop_requests)


def test_polling_after_each_purchase_outlasts_an_unchanged_license(subscriber):
    unchanged = subscriber.local_license.issue("F", days=30)
    subscriber.shop_handler = lambda _: unchanged
    subscriber.activate_key()
    for days in (25, 2):
        subscriber.jump_clock(days * DAY_S)
        subscriber.start_app().press(ButtonAction.RENEW)
        subscriber.exit_apps()
        assert count_calls(subscriber, 20) == 15


def test_a_second_outage_starts_with_the_shortest_backoff(subscriber):
    working_shop = subscriber.shop_handler
    subscriber.activate_key()
    for _ in range(2):
        subscriber.jump_clock(DAY_S)
        subscriber.fail_shop_requests(OSError())
        assert count_calls(subscriber, 7) == 3
        subscriber.shop_handler = working_shop
        assert count_calls(subscriber, 7) == 1


def test_a_second_refusal_does_not_count_from_the_first(subscriber):
    working_shop = subscriber.shop_handler
    subscriber.activate_key()
    for _ in range(2):
        subscriber.jump_clock(200 * DAY_S)
        subscriber.fail_shop_requests(PAYMENT_DECLINED)
        subscriber.renew_license()
        subscriber.jump_clock(DAY_S)
        subscriber.shop_handler = working_shop
        assert subscriber.renew_license()


def test_a_shared_key_renews_repeatedly_for_its_first_product(subscriber):
    first = subscriber.product
    for subscriber.product in (first, replace(first, name="Paint")):
        subscriber.activate_key()
    subscriber.product = first
    for _ in range(2):
        subscriber.jump_clock(DAY_S)
        assert subscriber.renew_license()


@pytest.mark.parametrize("remind_days, calls", [(7, 1), (20, 2)])
def test_renew_license_takes_the_last_days_from_remind_days(subscriber, remind_days, calls):
    subscriber.product = subscriber.make_product(remind_days=remind_days)
    subscriber.activate_key()
    subscriber.jump_clock(15 * DAY_S)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    assert count_calls(subscriber, 61) == calls
