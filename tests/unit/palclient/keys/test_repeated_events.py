"""What a key must remember, or forget, by the second renewal, outage, refusal or purchase."""
# ruff: noqa: F811 - fixtures

from dataclasses import replace

import pytest

from palclient.dialog.pages.model import ButtonAction
from tests.support.fixtures.dialogs import environ  # noqa: F401
from tests.support.simulated.subscriber_window import UNPAID
from tests.support.simulated.subscribers import DAY, MINUTE, computer  # noqa: F401


def count_calls(computer, minutes):
    computer.calls.clear()
    for _ in range(minutes):
        computer.move_clock(MINUTE)
        computer.renew()
    return len(computer.calls)


def test_polling_after_each_purchase_outlasts_an_unchanged_license(computer):
    unchanged = computer.local.issue("F", days=30)
    computer.shop = lambda _: unchanged
    computer.activate()
    for days in (25, 2):
        computer.move_clock(days * DAY)
        computer.start().press(ButtonAction.RENEW)
        computer.end_programs()
        assert count_calls(computer, 20) == 15


def test_a_second_outage_starts_with_the_shortest_backoff(computer):
    working_shop = computer.shop
    computer.activate()
    for _ in range(2):
        computer.move_clock(DAY)
        computer.fail(OSError())
        assert count_calls(computer, 7) == 3
        computer.shop = working_shop
        assert count_calls(computer, 7) == 1


def test_a_second_refusal_does_not_count_from_the_first(computer):
    working_shop = computer.shop
    computer.activate()
    for _ in range(2):
        computer.move_clock(200 * DAY)
        computer.fail(UNPAID)
        computer.renew()
        computer.move_clock(DAY)
        computer.shop = working_shop
        assert computer.renew()


def test_a_shared_key_renews_repeatedly_for_its_first_product(computer):
    first = computer.product
    for computer.product in (first, replace(first, name="Paint")):
        computer.activate()
    computer.product = first
    for _ in range(2):
        computer.move_clock(DAY)
        assert computer.renew()


@pytest.mark.parametrize("remind_days, calls", [(7, 1), (20, 2)])
def test_renew_license_takes_the_last_days_from_remind_days(computer, remind_days, calls):
    computer.product = computer.make_product(remind_days=remind_days)
    computer.activate()
    computer.move_clock(15 * DAY)
    computer.fail(UNPAID)
    assert count_calls(computer, 61) == calls
