"""A key's renewal state across repeated outages, refusals and purchases."""

from dataclasses import replace

import pytest

from palclient.dialog.pages.model import ButtonAction
from tests.support.simulated.subscriber_window import PAYMENT_DECLINED
from tests.support.simulated.subscribers import DAY_S, MINUTE_S


def count_shop_requests(subscriber, minutes):
    """Call ``renew_license`` once a minute, and return how many requests reach the shop."""
    subscriber.shop_requests.clear()
    for _ in range(minutes):
        subscriber.jump_clock(MINUTE_S)
        subscriber.renew_license()
    return len(subscriber.shop_requests)


def test_polling_after_renew_button_continues_if_license_is_unchanged(subscriber):
    """Pressing Renew starts polling the shop. An unextended license means no payment yet."""
    unchanged_license = subscriber.local_license.issue("F", days=30)
    subscriber.shop_handler = lambda _: unchanged_license
    subscriber.activate_key()

    # Press Renew in the expiry reminders of days 25 and 27.
    for days in (25, 2):
        subscriber.jump_clock(days * DAY_S)
        subscriber.start_app().press(ButtonAction.RENEW)
        subscriber.exit_apps()
        # One request per minute, for 15 minutes.
        assert count_shop_requests(subscriber, minutes=20) == 15


def test_second_outage_restarts_backoff(subscriber):
    working_shop = subscriber.shop_handler
    subscriber.activate_key()
    for _ in range(2):
        subscriber.jump_clock(DAY_S)
        subscriber.fail_shop_requests(OSError())
        # The first attempt, and retries after delays of one and two minutes.
        assert count_shop_requests(subscriber, minutes=7) == 3
        subscriber.shop_handler = working_shop
        assert count_shop_requests(subscriber, minutes=7) == 1


def test_key_survives_two_refusals_separated_by_successful_renewal(subscriber):
    """A key is dropped after 90 days of refusals, which must not count from the first one."""
    working_shop = subscriber.shop_handler
    subscriber.activate_key()
    for _ in range(2):
        subscriber.jump_clock(200 * DAY_S)
        subscriber.fail_shop_requests(PAYMENT_DECLINED)
        subscriber.renew_license()
        subscriber.jump_clock(DAY_S)
        subscriber.shop_handler = working_shop
        assert subscriber.renew_license()


def test_key_shared_by_two_products_keeps_renewing_for_first(subscriber):
    first_product = subscriber.product
    for product in (first_product, replace(first_product, name="Paint")):
        subscriber.product = product
        subscriber.activate_key()
    subscriber.product = first_product
    for _ in range(2):
        subscriber.jump_clock(DAY_S)
        assert subscriber.renew_license()


@pytest.mark.parametrize("remind_days, expected_requests", [(7, 1), (20, 2)])
def test_refused_key_is_retried_hourly_only_within_remind_days(
    subscriber, remind_days, expected_requests
):
    subscriber.product = subscriber.make_product(remind_days=remind_days)
    subscriber.activate_key()
    # Half of the 30-day license is left.
    subscriber.jump_clock(15 * DAY_S)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    assert count_shop_requests(subscriber, minutes=61) == expected_requests
