"""What a subscriber lives through, and reads, on the virtual clock."""
# ruff: noqa: F811 - fixtures

import json
import stat
import sys
from itertools import pairwise

import pytest

from palclient import (
    ActivationRefused,
    ConfigError,
    LocalLicenseRefused,
    PalError,
    Product,
    activate_license,
    computer_id,
    install_license,
    read_license_file,
    renew_license,
)
from palclient.client.sources.local.key_store import read_keys
from palclient.dialog import loop
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.local_terms import claim_reminder
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.keys import api, renewer
from palclient.keys.keyring import Keyring
from tests.support.fixtures.dialogs import environ, write_site_servername  # noqa: F401
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    deactivate_in_license_window,
    open_license_window,
    page_facts,
    settle_dialog,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S, subscriber  # noqa: F401


def installed_lines(subscriber):
    """Return the feature, version and expiry date ("None" if perpetual) of each license line."""
    lines = (
        read_license_file(subscriber.local_license.path).features
        if subscriber.local_license.path.exists()
        else ()
    )
    return sorted((line.name, line.version, str(line.expiry)) for line in lines)


def stored_keys(subscriber):
    return list(read_keys(str(subscriber.local_license.path)))


def request_intervals(subscriber):
    """Return the seconds between consecutive requests to the shop."""
    return [later - earlier for (earlier, _), (later, _) in pairwise(subscriber.shop_requests)]


@pytest.fixture
def active_subscriber(subscriber):
    """A subscriber who has just activated KEY-12345, and received a 30-day license."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    return subscriber


# -------------------------------------------------------------------------------------- the renewal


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
    working_shop = active_subscriber.shop_handler
    app = active_subscriber.start_app() if is_running else None
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.advance(32 * DAY_S, step_s=32 * DAY_S)
    app = app or active_subscriber.start_app()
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


def test_applications_share_15_minutes_of_polling_after_renew_button(active_subscriber):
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


def test_purchase_page_is_replaced_when_renewal_succeeds(active_subscriber):
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(10 * DAY_S)
    app = active_subscriber.start_app()
    with open_license_window(active_subscriber, app) as window:
        # The default button is Renew.
        window.press(settle_dialog(window).default)
        active_subscriber.shop_handler = working_shop
        active_subscriber.jump_clock(MINUTE_S)
        settle_dialog(window)
        # Make the window poll its lease immediately.
        window._observer._poll_lease_at = 0.0
        assert "renews automatically" in settle_dialog(window).text


def test_background_renewal_does_not_close_license_entry_page(active_subscriber):
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(32 * DAY_S)
    app = active_subscriber.start_app()
    app.press(ButtonAction.ENTER_LICENSE)
    active_subscriber.shop_handler = working_shop
    active_subscriber.advance(HOUR_S, step_s=HOUR_S)

    assert app.shows_page(PageKind.LICENSE_ENTRY) is True
    assert len(active_subscriber.shop_requests) == 2


def test_add_on_subscription_is_renewed_when_main_license_is_perpetual(subscriber):
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)
    )
    subscriber.activate_key()
    subscriber.jump_clock(2 * DAY_S)
    subscriber.start_app("F")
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


def test_refused_evaluation_key_is_dropped_without_affecting_paid_key(active_subscriber):
    """The 14-day evaluation key is dropped 90 days after its license expires, on day 105."""
    working_shop = active_subscriber.shop_handler
    evaluation_license = active_subscriber.local_license.issue(
        "F", days=14
    ) + active_subscriber.local_license.issue("G", days=14)

    def shop(key):
        if key == "EVALUATION" and len(active_subscriber.shop_requests) > 1:
            raise ActivationRefused("The evaluation is over.")
        return evaluation_license if key == "EVALUATION" else working_shop(key)

    active_subscriber.shop_handler = shop
    active_subscriber.activate_key("EVALUATION")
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
        (50, None),
        (200, PAYMENT_DECLINED),
        (89, OSError()),
        (0.5, PAYMENT_DECLINED),
    ):
        active_subscriber.jump_clock(days * DAY_S)
        active_subscriber.shop_handler = working_shop
        if error:
            active_subscriber.fail_shop_requests(error)
        active_subscriber.renew_license()
        assert stored_keys(active_subscriber)
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    assert stored_keys(active_subscriber) == []


def test_key_for_trial_is_renewed_daily_then_hourly_after_expiry(subscriber):
    trial = subscriber.local_license.write_trial("F", days=14).read_text()
    subscriber.local_license.path.unlink()
    subscriber.shop_handler = lambda _: trial
    subscriber.activate_key()
    subscriber.start_app().exit()
    for days in (1 / 24, 1, 14, 1 / 24):
        subscriber.jump_clock(round(days * DAY_S))
        subscriber.renew_license()

    assert request_intervals(subscriber) == [25 * HOUR_S, 14 * DAY_S, HOUR_S]


def test_non_latin_keys_are_distinguished_and_normalized(subscriber):
    # The last two differ only in case and punctuation, so they are the same key.
    for key in ("ключ-1", "другой-1", "ДРУГОЙ 1"):
        subscriber.activate_key(key)
    assert stored_keys(subscriber) == ["ключ-1", "ДРУГОЙ 1"]


# ------------------------------------------------------------------------------------- the reminder


def test_reminder_appears_when_refusal_arrives_after_startup(active_subscriber):
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(27 * DAY_S)
    app = active_subscriber.start_app(run_due_work=False)
    assert app.is_licensed is True
    assert active_subscriber.reminder_times == []

    active_subscriber.run_due_work()
    assert app.reminder_window.page.text == PAYMENT_DECLINED.message
    assert len(active_subscriber.reminder_times) == 1
    assert app.reminder_window.page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE)


def test_no_reminder_appears_when_renewal_arrives_after_startup(active_subscriber):
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(OSError())
    active_subscriber.jump_clock(26 * DAY_S)
    active_subscriber.start_app().exit()
    active_subscriber.shop_handler = working_shop
    active_subscriber.jump_clock(DAY_S)

    assert active_subscriber.start_app().lease.license_expires == days_from_today(30)
    # Only the first start, whose renewal failed, showed a reminder.
    assert len(active_subscriber.reminder_times) == 1


def test_renewal_runs_before_reminder_after_waking_from_sleep(active_subscriber):
    app = active_subscriber.start_app(run_due_work=False)
    active_subscriber.run_renewal_checks()
    active_subscriber.jump_clock(27 * DAY_S)
    app.process_events()
    active_subscriber.run_due_work()

    assert app.lease.license_expires == days_from_today(30)
    assert active_subscriber.reminder_times == []


def test_no_reminder_appears_while_renewal_thread_is_starting(active_subscriber, monkeypatch):
    app = active_subscriber.start_app(run_due_work=False)
    start_check = renewer.BackgroundCall
    active_subscriber.run_renewal_checks()

    def start_slowly(call):
        app.process_events()
        return start_check(call)

    monkeypatch.setattr(renewer, "BackgroundCall", start_slowly)
    active_subscriber.jump_clock(27 * DAY_S)
    active_subscriber.run_due_work()

    assert app.lease.license_expires == days_from_today(30)
    assert active_subscriber.reminder_times == []


def test_reminder_appears_after_one_minute_if_renewal_hangs(active_subscriber):
    active_subscriber.jump_clock(27 * DAY_S)
    app = active_subscriber.start_app(run_due_work=False)
    active_subscriber.drop_renewal_checks()
    active_subscriber.jump_clock(MINUTE_S)
    active_subscriber.queue_renewal_checks()
    app.process_events()

    assert "expires in 4 days" in app.reminder_window.page.heading


def test_reminder_for_earlier_refusal_appears_at_next_start(active_subscriber):
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(25 * DAY_S)
    active_subscriber.renew_license()
    active_subscriber.jump_clock(DAY_S)
    # At startup, the dialog's lease page serves as the reminder.
    assert active_subscriber.start_app(run_due_work=False).shows_page(PageKind.LEASE)


@pytest.mark.parametrize("remind_days", [pytest.param(7, marks=pytest.mark.long), 2, 0])
def test_running_application_reminds_once_per_day_before_expiry(active_subscriber, remind_days):
    active_subscriber.product = active_subscriber.make_product(remind_days=remind_days)
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock((29 - remind_days) * DAY_S)
    app = active_subscriber.start_app()
    for step in (DAY_S, 23 * HOUR_S, HOUR_S, *[DAY_S] * remind_days):
        active_subscriber.advance(step, step_s=step)
        app.dismiss_reminder()

    assert len(active_subscriber.reminder_times) == remind_days
    assert app.is_licensed is False
    assert all(
        later - earlier >= DAY_S for earlier, later in pairwise(active_subscriber.reminder_times)
    )


def test_reminder_closes_when_license_window_opens_or_application_exits(
    active_subscriber, monkeypatch
):
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(26 * DAY_S)
    app = active_subscriber.start_app()
    monkeypatch.setattr(loop, "_open_dialogs", ["show_license"])
    active_subscriber.advance(DAY_S, step_s=DAY_S)
    assert app.reminder_window is None
    assert len(active_subscriber.reminder_times) == 1

    loop._open_dialogs.clear()
    active_subscriber.run_due_work()
    window = app.reminder_window
    app.exit()
    assert window.is_closed is True
    assert app.reminder.step() is None


def test_first_reminder_comes_one_day_after_activating_short_license(subscriber):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", days=5)
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-12345")
    assert page_facts(app.page) == {"Valid until:": str(days_from_today(5))}

    app.press(ButtonAction.CONTINUE)
    subscriber.advance(HOUR_S, step_s=HOUR_S)
    assert subscriber.reminder_times == []

    subscriber.advance(DAY_S, step_s=DAY_S)
    assert len(subscriber.reminder_times) == 1


def test_reminder_recorded_with_future_clock_does_not_suppress_next_one(subscriber):
    subscriber.jump_clock(400 * DAY_S)
    assert claim_reminder("Sketch")
    subscriber.jump_clock(-400 * DAY_S)
    assert claim_reminder("Sketch") is True
    assert claim_reminder("Sketch") is False


# --------------------------------------------------------------------------------- the deactivation


@pytest.mark.parametrize("is_refunded", [True, False])
def test_failed_deactivation_keeps_key_unless_it_was_refunded(active_subscriber, is_refunded):
    """The shop deactivates NEW-KEY, but refuses to deactivate the older KEY-12345."""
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


# ---------------------------------------------------------------------------------------- the pages


def test_subscription_date_is_shown_only_as_offline_limit(subscriber):
    """An expiry date on the confirmation page would suggest that the subscription ends then."""
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-12345")
    assert "renews automatically" in app.page.status
    assert app.page.facts == ()

    page = start_and_read_license_window(subscriber)
    assert page.icon == "success"
    assert page_facts(page) == {"Works offline until:": str(days_from_today(30))}


@pytest.mark.parametrize("days, is_refused", [(2, True), (26, True), (26, False)])
def test_license_window_warns_about_unpaid_subscription_and_offers_renew(
    active_subscriber, days, is_refused
):
    unchanged_license = active_subscriber.local_license.issue("F", days=30)
    active_subscriber.shop_handler = lambda _: unchanged_license
    if is_refused:
        active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(days * DAY_S)
    page = start_and_read_license_window(active_subscriber)
    payment_due_text = (
        "The license was not renewed. A payment may be due. Renew it to keep using Sketch."
    )

    assert page.text == (PAYMENT_DECLINED.message if is_refused else payment_due_text)
    assert page.icon == "warning"
    assert page.note == ""
    assert page.default == ButtonAction.RENEW
    assert page_facts(page) == {"The program works until:": str(days_from_today(30 - days))}
    assert page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE, ButtonAction.DEACTIVATE)


def test_lapsed_subscriber_on_trial_is_offered_renew_instead_of_buy(active_subscriber):
    active_subscriber.local_license.write_trial("F", days=30, shipped=True)
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(40 * DAY_S)
    page = active_subscriber.start_app().page
    assert page.text == "To continue after the trial, renew your license."
    assert page.default == ButtonAction.RENEW


def test_renew_is_not_default_button_if_site_has_floating_seats(
    active_subscriber, tmp_path, monkeypatch
):
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(DAY_S)
    page = start_and_read_license_window(active_subscriber)

    assert page.default == ButtonAction.CLOSE
    assert ButtonAction.CHANGE_SERVER in page.offers


@pytest.mark.parametrize("error", [PAYMENT_DECLINED, OSError()])
def test_renewal_failure_is_hidden_if_longer_license_is_installed(active_subscriber, error):
    install_license(
        active_subscriber.local_license.issue("F", days=365),
        **active_subscriber.local_license.arguments,
    )
    active_subscriber.fail_shop_requests(error)
    active_subscriber.jump_clock(DAY_S)
    page = start_and_read_license_window(active_subscriber)

    assert page.icon == "success"
    assert page.text == ""
    assert page_facts(page) == {"Valid until:": str(days_from_today(364))}


def test_dialog_reports_outage_for_paid_key_over_refused_evaluation_key(active_subscriber):
    active_subscriber.activate_key("EVALUATION")

    def shop(key):
        raise ActivationRefused("Over.") if key == "EVALUATION" else OSError()

    active_subscriber.shop_handler = shop
    active_subscriber.jump_clock(40 * DAY_S)
    assert "could not be reached" in active_subscriber.start_app().page.text


@pytest.mark.parametrize("days", [None, 26, 40])
def test_unreachable_shop_page_offers_activation_by_email(subscriber, days):
    """It must not blame the user's connection or payment. No ``days`` means a first activation."""
    if days:
        subscriber.activate_key()
        subscriber.jump_clock(days * DAY_S)
    subscriber.fail_shop_requests(OSError())
    app = subscriber.start_app()
    if not days:
        app.press(ButtonAction.ACTIVATE, "KEY-12345")
    page = app.page or app.reminder_window.page

    assert "email its ID" in page.text + page.problem
    assert "internet" not in str(page)
    assert [row.value for row in page.contacts] == [computer_id()]
    assert ButtonAction.RENEW not in page.buttons


def test_renew_button_does_not_require_buy_url(subscriber):
    subscriber.product = subscriber.make_product(buy_url=None, renew_url="https://shop.test/card")
    assert {ButtonAction.BUY, ButtonAction.RENEW}.isdisjoint(subscriber.start_app().page.buttons)
    subscriber.activate_key()
    subscriber.local_license.path.unlink()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    assert subscriber.start_app().page.default is ButtonAction.RENEW


def test_buy_button_opens_buy_url_even_if_renew_url_is_set(subscriber):
    subscriber.activate_key()
    subscriber.local_license.path.unlink()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.product = subscriber.make_product(renew_url="https://shop.test/card")
    subscriber.start_app().press(ButtonAction.BUY)
    assert subscriber.opened_links == ["https://shop.test/buy"]


@pytest.mark.parametrize("case", ["first start", "no file", "wrong name", "licensed", "ended"])
@pytest.mark.parametrize("offers_servers", [True, False])
def test_server_buttons_appear_only_if_product_offers_servers(
    subscriber, tmp_path, case, offers_servers
):
    subscriber.product = subscriber.make_product(offers_servers=offers_servers, buy_url=None)
    if case in ("licensed", "ended"):
        subscriber.activate_key()
        subscriber.fail_shop_requests(PAYMENT_DECLINED)
        subscriber.jump_clock(40 * DAY_S if case == "ended" else 0)
    if case == "wrong name":
        write_site_servername(tmp_path, "a;b;c")
    if case == "licensed":
        page = start_and_read_license_window(subscriber)
    else:
        app = subscriber.start_app(**({"license_file": None} if case == "no file" else {}))
        if case == "first start":
            assert ("server" in app.page.text) is offers_servers
            app.press(ButtonAction.OTHER_WAYS)
        page = app.page
    server_buttons = {ButtonAction.USE_SERVER, ButtonAction.CHANGE_SERVER, ButtonAction.CONNECT}

    assert (not server_buttons.isdisjoint(page.buttons)) == offers_servers
    assert page.default


# --------------------------------------------------------------------------------- without windows


def test_renew_license_returns_true_only_if_license_file_changed(active_subscriber):
    # The key was just activated, so no renewal is due.
    assert active_subscriber.renew_license() is False
    assert active_subscriber.shop_requests == []

    active_subscriber.jump_clock(DAY_S)
    assert active_subscriber.renew_license()

    unchanged_license = active_subscriber.local_license.issue("F", days=30)
    for response in (unchanged_license, "<html>Log in</html>", None):
        active_subscriber.shop_handler = lambda _, response=response: response
        active_subscriber.jump_clock(DAY_S)
        assert not active_subscriber.renew_license()
    assert len(active_subscriber.shop_requests) == 4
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
    "invalid_argument", [{"renew_url": "file:///bin/sh"}, {"offers_servers": "no"}]
)
def test_product_error_names_invalid_argument(invalid_argument):
    with pytest.raises(ConfigError, match=next(iter(invalid_argument))):
        Product("Sketch", **invalid_argument)


# ---------------------------------------------------------------------------------------- the files


@pytest.mark.usefixtures("active_subscriber")
def test_key_file_format_is_stable(tmp_path):
    [path] = tmp_path.rglob("keys/*.json")
    content = json.loads(path.read_text())
    field_names = (
        "key product features signatures replaced version asked_at is_answered answered_at"
    )
    assert content["palclient_keys"] == 1
    assert list(content["keys"][0]) == [*field_names.split(), "outcome", "words", "detail"]


def test_key_metadata_file_is_private_and_deleted_on_deactivation(active_subscriber, tmp_path):
    [metadata_path] = tmp_path.rglob("keys/*.notes")
    assert "KEY-12345" not in metadata_path.read_text()
    assert sys.platform == "win32" or stat.S_IMODE(metadata_path.stat().st_mode) == 0o600
    deactivate_in_license_window(active_subscriber, active_subscriber.start_app())
    assert not metadata_path.exists()


@pytest.mark.parametrize("content", [None, "", "[]", '{"keys": 5}', "\0" * 9])
def test_refused_key_is_dropped_despite_missing_or_corrupt_metadata(
    active_subscriber, tmp_path, content
):
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(40 * DAY_S)
    active_subscriber.renew_license()
    [metadata_path] = tmp_path.rglob("keys/*.notes")
    if content is None:
        metadata_path.unlink()
    else:
        metadata_path.write_text(content)
    active_subscriber.jump_clock(90 * DAY_S)
    active_subscriber.renew_license()

    assert len(active_subscriber.shop_requests) == 2
    assert stored_keys(active_subscriber) == []


def test_renewal_by_older_release_resets_backoff_and_refusal_period(active_subscriber, tmp_path):
    for error in (PAYMENT_DECLINED, *[OSError()] * 4):
        active_subscriber.fail_shop_requests(error)
        active_subscriber.jump_clock(40 * DAY_S)
        active_subscriber.renew_license()

    # An older release records its success in the key file, but not in the metadata file.
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"unreachable"', '"accepted"'))
    active_subscriber.jump_clock(DAY_S)
    active_subscriber.renew_license()
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(MINUTE_S)
    active_subscriber.renew_license()
    assert request_intervals(active_subscriber)[-1] == MINUTE_S
    assert stored_keys(active_subscriber) == ["KEY-12345"]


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
