"""When subscription keys are renewed, and what a renewal installs."""

from dataclasses import replace

import pytest

from palclient import ActivationRefused, PalError, checkout, computer_id
from tests.simulation.keys.helpers import installed_lines, request_intervals, stored_keys
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    open_license_window,
    settle_dialog,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def test_renewal_retries_with_backoff_until_network_is_up(active_subscriber):
    working_shop = active_subscriber.shop_handler
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.fail_shop_requests(OSError("Network is unreachable"))
    app = active_subscriber.start_app()
    active_subscriber.advance(5 * MINUTE_S, step_s=30)
    active_subscriber.shop_handler = working_shop
    active_subscriber.advance(10 * MINUTE_S, step_s=30)
    assert app.lease.license_expires == days_from_today(30)
    assert request_intervals(active_subscriber)[:2] == [60, 120]
    assert len(active_subscriber.shop_requests) == 4

    # The successful renewal has reset the backoff.
    active_subscriber.fail_shop_requests(OSError())
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.advance(2 * MINUTE_S)
    assert request_intervals(active_subscriber)[-1] == MINUTE_S


def test_retry_due_between_periodic_checks_is_sent_on_time(active_subscriber):
    """The retry is due 20 s after the application starts, but it checks only once a minute."""
    active_subscriber.fail_shop_requests(OSError())
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    active_subscriber.jump_clock(40)
    active_subscriber.start_app()
    active_subscriber.advance(20, step_s=10)

    assert request_intervals(active_subscriber) == [MINUTE_S]


def test_late_failure_of_hung_request_does_not_override_newer_success(active_subscriber):
    """A renewal request hangs for two minutes, and fails after a second request has succeeded."""
    working_shop = active_subscriber.shop_handler

    def renew_concurrently_then_fail(_key):
        active_subscriber.shop_handler = working_shop
        active_subscriber.jump_clock(2 * MINUTE_S)
        active_subscriber.renew_license()
        raise OSError

    active_subscriber.shop_handler = renew_concurrently_then_fail
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    active_subscriber.jump_clock(HOUR_S)
    active_subscriber.renew_license()

    # A recorded failure would have caused a third request.
    assert len(active_subscriber.shop_requests) == 2


def test_unlicensed_start_tries_newest_keys_until_one_succeeds(active_subscriber):
    working_shop = active_subscriber.shop_handler
    for key in ("KEY-22222", "KEY-33333"):
        active_subscriber.activate_key(key)
    active_subscriber.shop_handler = lambda key: (
        working_shop(key) if key == "KEY-22222" else "<html>"
    )
    active_subscriber.jump_clock(40 * DAY_S)
    assert active_subscriber.start_app(run_due_work=False).is_licensed
    # The first two requests were the activations. The oldest key, KEY-12345, is not tried.
    assert [key for _, key in active_subscriber.shop_requests[2:]] == ["KEY-33333", "KEY-22222"]


@pytest.mark.parametrize("is_running", [False, True])
def test_expired_subscription_is_restored_within_one_hour_of_payment(active_subscriber, is_running):
    """A refused key is retried hourly once its 30-day license has expired.

    ``is_running`` is whether the application was started before the expiry.
    """
    working_shop = active_subscriber.shop_handler
    app = active_subscriber.start_app() if is_running else None
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.advance(32 * DAY_S, step_s=32 * DAY_S)
    app = app or active_subscriber.start_app()

    # The user pays just after the refusal.
    active_subscriber.shop_handler = working_shop
    active_subscriber.advance(50 * MINUTE_S, step_s=10 * MINUTE_S)
    assert not app.is_licensed

    active_subscriber.advance(10 * MINUTE_S, step_s=10 * MINUTE_S)
    assert app.is_licensed is True
    assert len(active_subscriber.shop_requests) == 2


def test_renew_button_opens_renew_url_and_polls_every_minute(active_subscriber):
    active_subscriber.product = active_subscriber.make_product(
        renew_url="https://shop.test/card?pc={computer_id}"
    )
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(32 * DAY_S)

    # The license has expired, so the default button is Renew.
    app = active_subscriber.start_app()
    app.press(app.page.default)
    assert active_subscriber.opened_links == [f"https://shop.test/card?pc={computer_id()}"]

    active_subscriber.advance(3 * MINUTE_S)
    active_subscriber.shop_handler = working_shop
    active_subscriber.advance(MINUTE_S)
    assert app.is_licensed is True
    assert request_intervals(active_subscriber) == [MINUTE_S] * 4


@pytest.mark.long(each_python=True)
def test_applications_share_15_minutes_of_polling_after_renew_button(active_subscriber):
    """Two applications are running, but the shop must get only one request per minute in total."""
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(10 * DAY_S)
    app = active_subscriber.start_app()
    active_subscriber.start_app()
    with open_license_window(active_subscriber, app) as window:
        # The default button is Renew.
        window.press(settle_dialog(window).default)
    active_subscriber.advance(17 * MINUTE_S)

    assert active_subscriber.opened_links == ["https://shop.test/buy"]
    assert request_intervals(active_subscriber) == [MINUTE_S] * 15


def test_add_on_subscription_is_renewed_when_main_license_is_perpetual(subscriber):
    """One key covers the perpetual feature F and the 30-day add-on G. Starting F must renew G."""
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)
    )
    subscriber.activate_key()
    subscriber.jump_clock(2 * DAY_S)
    subscriber.start_app("F")

    # Without a renewal, G would have only 28 days left.
    assert installed_lines(subscriber) == [
        ("F", "1.0", "None"),
        ("G", "1.0", str(days_from_today(30))),
    ]


def test_renewal_continues_for_add_on_missing_from_license_file(subscriber):
    """Only the perpetual feature F is left in the file, which alone would need no renewal."""

    def shop_with_add_on(_key):
        return subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)

    subscriber.shop_handler = shop_with_add_on
    subscriber.activate_key()
    subscriber.jump_clock(40 * DAY_S)
    subscriber.local_license.path.unlink()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    assert subscriber.renew_license()

    subscriber.jump_clock(DAY_S)
    subscriber.shop_handler = shop_with_add_on
    assert subscriber.renew_license()


def test_time_limited_upgrade_keeps_perpetual_license_of_older_version(subscriber):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.activate_key()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", version="2.0", days=30)
    assert subscriber.start_app(version="2.0").is_licensed
    assert installed_lines(subscriber) == [
        ("F", "1.0", "None"),
        ("F", "2.0", str(days_from_today(30))),
    ]


@pytest.mark.long(each_python=True)
def test_refused_evaluation_key_is_dropped_without_affecting_paid_key(active_subscriber):
    """The 14-day evaluation key is dropped 90 days after its license expires, on day 105."""
    working_shop = active_subscriber.shop_handler
    evaluation_license = active_subscriber.local_license.issue(
        "F", days=14
    ) + active_subscriber.local_license.issue("G", days=14)

    def issue_evaluation_only_once(key):
        if key == "EVALUATION" and len(active_subscriber.shop_requests) > 1:
            raise ActivationRefused("The evaluation is over.")
        return evaluation_license if key == "EVALUATION" else working_shop(key)

    active_subscriber.shop_handler = issue_evaluation_only_once
    active_subscriber.activate_key("EVALUATION")

    # On days 10, 104 and 105, the fixture's paid key, KEY-12345, must renew normally.
    for days in (10, 94, 1):
        assert stored_keys(active_subscriber) == ["KEY-12345", "EVALUATION"]
        active_subscriber.jump_clock(days * DAY_S)
        assert active_subscriber.renew_license()
        assert "renews automatically" in start_and_read_license_window(active_subscriber).text
        active_subscriber.exit_apps()

    assert stored_keys(active_subscriber) == ["KEY-12345"]


def test_successful_renewal_resets_90_day_limit_for_refused_key(active_subscriber):
    """A key is dropped after 90 days of refusals, which here count from the second refusal."""
    working_shop = active_subscriber.shop_handler
    for days, error in (
        (40, PAYMENT_DECLINED),
        (50, None),  # a successful renewal
        (200, PAYMENT_DECLINED),  # the 90 days start here
        (89, OSError()),
        (0.5, PAYMENT_DECLINED),  # half a day before the limit
    ):
        active_subscriber.jump_clock(days * DAY_S)
        active_subscriber.shop_handler = working_shop
        if error:
            active_subscriber.fail_shop_requests(error)
        active_subscriber.renew_license()
        assert stored_keys(active_subscriber)

    # The next refusal is past the limit.
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    assert stored_keys(active_subscriber) == []


def test_key_for_trial_is_renewed_daily_then_hourly_after_expiry(subscriber):
    """The shop responds to the key with a 14-day trial, which is renewed like any license."""
    trial = subscriber.local_license.write_trial("F", days=14).read_text()
    subscriber.local_license.path.unlink()
    subscriber.shop_handler = lambda _: trial
    subscriber.activate_key()
    subscriber.start_app().exit()

    # Try after an hour (too early), after a day, after the expiry, and an hour after that.
    for days in (1 / 24, 1, 14, 1 / 24):
        subscriber.jump_clock(round(days * DAY_S))
        subscriber.renew_license()

    assert request_intervals(subscriber) == [25 * HOUR_S, 14 * DAY_S, HOUR_S]


@pytest.mark.long(each_python=True)
def test_running_application_restores_lapsed_add_on_within_one_hour(subscriber):
    issue = subscriber.local_license.issue

    def shop_with_add_on(_key):
        return issue("F") + issue("G", days=3)

    subscriber.shop_handler = shop_with_add_on
    subscriber.activate_key()
    subscriber.start_app()
    # The shop stops including the three-day add-on G, which then expires.
    subscriber.shop_handler = lambda _key: issue("F")
    subscriber.advance(5 * DAY_S + HOUR_S, step_s=HOUR_S)
    with pytest.raises(PalError):
        checkout("G", **subscriber.local_license.arguments)

    subscriber.shop_handler = shop_with_add_on
    subscriber.advance(HOUR_S)
    with checkout("G", **subscriber.local_license.arguments) as add_on_lease:
        assert add_on_lease.is_local


def test_key_is_renewed_only_by_products_that_activated_it(due_subscriber):
    """Three products share a license file. The fixture activated the key in the first one."""
    products = [due_subscriber.product, replace(due_subscriber.product, name="Sketch Viewer")]
    due_subscriber.product = products[1]
    due_subscriber.activate_key()
    for product in products * 2:
        due_subscriber.product = product
        due_subscriber.jump_clock(DAY_S)
        assert due_subscriber.renew_license()

    # The third product never activated the key, so it must not send the key to its shop.
    due_subscriber.jump_clock(DAY_S)
    due_subscriber.product = replace(due_subscriber.product, name="Another program")

    assert not due_subscriber.renew_license()


def test_renew_license_restores_lapsed_add_on_within_one_hour(subscriber):
    """The shop omits add-on G until it expires. The next try must come after an hour, not a day."""

    def shop_with_add_on(_key):
        return subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)

    subscriber.shop_handler = shop_with_add_on
    subscriber.activate_key()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.jump_clock(32 * DAY_S)
    subscriber.renew_license()
    subscriber.shop_handler = shop_with_add_on
    subscriber.jump_clock(HOUR_S)

    assert subscriber.renew_license()
