"""Expiry reminders for add-on G, which has no dialog of its own, in application F."""

from types import SimpleNamespace

import pytest

from palclient import install_license
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.reminder_schedule import is_add_on_reminder_due
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.keys.renewer import BackgroundKeyRenewer
from tests.support.fixtures.dialogs import write_site_servername
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    page_facts,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def activate_features(subscriber, key="KEY-12345", **days_by_feature):
    """Activate a key that licenses each feature for some days, or perpetually for None.

    Return the shop handler that issues these licenses.
    """
    issue = subscriber.local_license.issue
    subscriber.shop_handler = lambda _: "".join(
        issue(name, days=term_days) for name, term_days in days_by_feature.items()
    )
    subscriber.activate_key(key)
    subscriber.shop_requests.clear()
    return subscriber.shop_handler


@pytest.fixture
def unpaid_add_on(subscriber):
    """Activate a perpetual license with a 30-day add-on, and decline all further payments.

    The result's ``resume_payments()`` makes renewals succeed again.
    """
    shop = activate_features(subscriber, F=None, G=30)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)

    def resume_payments():
        subscriber.shop_handler = shop

    return SimpleNamespace(resume_payments=resume_payments)


@pytest.mark.usefixtures("unpaid_add_on")
def test_unpaid_add_on_reminder_appears_daily_without_delaying_startup(subscriber):
    """The 30-day add-on G cannot be renewed. Reminders appear only in its last seven days."""
    subscriber.jump_clock(23 * DAY_S)
    subscriber.start_app().exit()
    subscriber.jump_clock(DAY_S)
    app = subscriber.start_app(run_due_work=False)
    assert app.is_licensed is True
    assert subscriber.reminder_times == []

    # The reminder appears once the background renewal has been refused.
    subscriber.run_due_work()
    page = app.reminder_window.page
    assert page.icon == "warning"
    assert page.heading == "Your license for G expires in 7 days"
    assert page.text == PAYMENT_DECLINED.message
    assert page_facts(page) == {"G works until:": str(days_from_today(6))}
    assert page.status == "The rest of Sketch will keep working."
    assert page.default == ButtonAction.RENEW

    # It reappears only after a full day, and not after the add-on expires in the last step.
    for step_s, total_reminders in ((23 * HOUR_S, 1), (HOUR_S, 2), (5 * DAY_S, 3), (DAY_S, 3)):
        app.dismiss_reminder()
        subscriber.advance(step_s, step_s=step_s)
        assert len(subscriber.reminder_times) == total_reminders


def test_add_on_reminder_waits_for_pending_renewal(subscriber, unpaid_add_on):
    """The 30-day add-on is about to expire, but the renewal that is pending at startup succeeds."""
    unpaid_add_on.resume_payments()
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app(run_due_work=False)
    assert not is_add_on_reminder_due(app.dialog.keys, app.lease, subscriber.product)
    subscriber.run_due_work()
    assert subscriber.reminder_times == []


def test_add_on_reminder_is_not_due_if_renewal_completes_during_check(
    subscriber, unpaid_add_on, monkeypatch
):
    """The add-on is about to expire, but is renewed while the reminder logic inspects it.

    A reminder would mean that the decision used the expiry date from before the renewal.
    """
    unpaid_add_on.resume_payments()
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app(run_due_work=False)

    # Complete the pending renewal in the middle of the check.
    monkeypatch.setattr(
        BackgroundKeyRenewer, "should_delay_reminder", lambda _: subscriber.run_renewal_checks()
    )
    assert not is_add_on_reminder_due(app.dialog.keys, app.lease, subscriber.product)


@pytest.mark.usefixtures("unpaid_add_on")
@pytest.mark.parametrize("version, is_warned", [("1.0", False), ("0.9", True)])
def test_perpetual_add_on_license_suppresses_reminder_unless_older_version(
    subscriber, version, is_warned
):
    """The unpaid 30-day add-on G, version 1.0, is about to expire beside a perpetual G license."""
    install_license(
        subscriber.local_license.issue("G", version=version), **subscriber.local_license.arguments
    )
    subscriber.jump_clock(26 * DAY_S)
    subscriber.start_app()
    assert bool(subscriber.reminder_times) is is_warned


@pytest.mark.parametrize("user_action", ["wait", "try again"])
def test_purchase_page_shows_success_once_add_on_is_renewed(subscriber, unpaid_add_on, user_action):
    """The user presses Renew in the reminder for a 30-day add-on, and then pays in the shop.

    The page must notice the payment at its next poll, or when the user presses Retry.
    """
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    app.press(ButtonAction.RENEW)
    subscriber.advance(MINUTE_S)
    assert app.reminder_window.page.state is PageKind.PURCHASE

    unpaid_add_on.resume_payments()
    if user_action == "wait":
        subscriber.advance(MINUTE_S)
    else:
        subscriber.jump_clock(1)
        app.press(ButtonAction.RETRY)
    assert app.reminder_window.page.icon == "success"
    # One request at startup, one poll before the payment, and the successful renewal.
    assert len(subscriber.shop_requests) == 3


@pytest.mark.parametrize("days", [None, 60])
def test_reminder_lists_both_add_ons_and_retry_sends_one_request(subscriber, days):
    """Add-ons G and H share one key, and are about to expire while the shop is unreachable.

    The main feature F needs no reminder: it lasts ``days`` days, or is perpetual for None.
    """
    activate_features(subscriber, F=days, G=31, H=30)
    subscriber.fail_shop_requests(OSError())
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    page = app.reminder_window.page
    assert page_facts(page) == {
        "H works until:": str(days_from_today(4)),
        "G works until:": str(days_from_today(5)),
    }
    assert page.heading == "Your license for H expires in 5 days"
    assert page.default == ButtonAction.RETRY
    assert "email its ID" in page.text

    subscriber.jump_clock(1)
    app.press(ButtonAction.RETRY)
    # One request at startup, and one for the retry.
    assert len(subscriber.shop_requests) == 2


def test_license_window_reports_refusal_of_separate_add_on_key(subscriber, tmp_path, monkeypatch):
    """Add-on G has its own key, whose renewal is declined long before a reminder is due.

    Renew must be the default button, even though a license server offers the main feature F.
    """
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    # F is perpetual, and G lasts 30 days.
    activate_features(subscriber, "PROGRAM", F=None)
    activate_features(subscriber, "MODULE", G=30)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.jump_clock(2 * DAY_S)
    page = start_and_read_license_window(subscriber)

    assert page.heading == "Your license for G could not be renewed"
    assert page.text == PAYMENT_DECLINED.message
    assert page.default == ButtonAction.RENEW
    assert subscriber.reminder_times == []


def test_expiring_evaluation_add_on_does_not_make_subscription_look_unpaid(subscriber):
    """Feature F is a paid subscription. Add-on G comes from an evaluation key that fails to renew.

    G gets an expiry reminder, but the license window must still show the subscription as healthy.
    """
    working_shop = activate_features(subscriber, F=30)
    activate_features(subscriber, "EVALUATION", F=14, G=14)
    subscriber.shop_handler = lambda key: "<html>" if key == "EVALUATION" else working_shop(key)
    subscriber.jump_clock(10 * DAY_S)
    assert (
        subscriber.start_app().reminder_window.page.heading
        == "Your license for G expires in 5 days"
    )

    page = start_and_read_license_window(subscriber)
    assert page.icon == "success"
    assert page.default == ButtonAction.CLOSE
    assert page.offers[0] == ButtonAction.RENEW
    assert page_facts(page) == {
        "Works offline until:": str(days_from_today(30)),
        "G works until:": str(days_from_today(4)),
    }


@pytest.mark.parametrize("days, expected_rows", [(30, 1), (28, 2)])
def test_main_license_reminder_lists_add_on_only_if_it_expires_earlier(
    subscriber, days, expected_rows
):
    """Main feature F lasts 30 days, and add-on G ``days``. Each row of ``facts`` is a date."""
    activate_features(subscriber, F=30, G=days)
    subscriber.fail_shop_requests(OSError())
    subscriber.jump_clock(26 * DAY_S)
    page = subscriber.start_app().reminder_window.page

    assert page.heading == "Your license for Sketch expires in 5 days"
    assert len(page.facts) == expected_rows
    # Paying would not help, because the shop is unreachable.
    assert ButtonAction.RENEW not in page.buttons


@pytest.mark.usefixtures("unpaid_add_on")
@pytest.mark.parametrize("days, is_mentioned", [(31, True), (120, True), (121, False)])
def test_license_window_offers_to_renew_add_on_for_90_days_after_expiry(
    subscriber, days, is_mentioned
):
    # The shop no longer includes the 30-day add-on G.
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.jump_clock(days * DAY_S)
    page = start_and_read_license_window(subscriber)

    assert page.icon == "success"
    assert page.default == ButtonAction.CLOSE
    assert subscriber.reminder_times == []
    assert ("for G has expired" in page.note) == is_mentioned
    assert (ButtonAction.RENEW in page.offers) == is_mentioned


@pytest.mark.parametrize("days, expected_rows", [(5, 2), (30, 1)])
def test_activation_confirmation_lists_add_on_only_if_it_expires_soon(
    subscriber, days, expected_rows
):
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=days)
    )
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-12345")
    # One row is for the main feature F, and the second for the add-on G.
    assert len(app.page.facts) == expected_rows


def test_expiring_add_on_is_not_mentioned_if_product_does_not_renew(subscriber):
    subscriber.product = subscriber.make_product(renews=False)
    activate_features(subscriber, F=None, G=3)
    assert "G" not in start_and_read_license_window(subscriber).heading
    assert subscriber.reminder_times == []


def test_add_on_reminder_appears_during_trial(subscriber):
    subscriber.local_license.write_trial("F", days=30, shipped=True)
    activate_features(subscriber, G=3)
    app = subscriber.start_app()
    assert len(subscriber.reminder_times) == 1

    page = app.reminder_window.page
    assert page.heading == "Your license for G expires in 4 days"
    assert page.default == ButtonAction.RENEW


def test_trial_reminder_takes_priority_and_lists_expiring_add_on(subscriber):
    subscriber.local_license.write_trial("F", days=2, shipped=True)
    activate_features(subscriber, G=3)
    page = subscriber.start_app().page
    assert page.heading == "Trial of Sketch: 2 days left"
    assert page_facts(page).get("G works until:") == str(days_from_today(3))


@pytest.mark.parametrize("case", ["higher version", "trial line", "far from its end"])
def test_no_add_on_reminder_for_upgrade_trial_or_distant_expiry(subscriber, case):
    """Besides the main feature F, the license has a line that must not cause an add-on reminder.

    That line is an expiring newer version of F, an expiring trial, or an add-on with 30 days left.
    """
    issue = subscriber.local_license.issue
    license_text = issue("F") + issue("F", version="2.0", days=3)
    if case == "trial line":
        license_text = issue("F") + subscriber.local_license.write_trial("G", days=3).read_text()
    elif case == "far from its end":
        license_text = issue("F", days=60) + issue("G", days=30)
    subscriber.shop_handler = lambda _: license_text
    subscriber.activate_key()
    page = start_and_read_license_window(subscriber)

    assert page.icon == "success"
    # The window has a row for the main feature, and none for an add-on.
    assert len(page.facts) == 1
    assert subscriber.reminder_times == []


def test_add_on_renewal_does_not_close_license_entry_page(subscriber, unpaid_add_on):
    """A background renewal must not interrupt a user who is entering a key from the reminder."""
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    app.press(ButtonAction.ENTER_LICENSE)
    unpaid_add_on.resume_payments()
    subscriber.advance(HOUR_S, step_s=HOUR_S)

    assert app.reminder_window.page.state == PageKind.LICENSE_ENTRY
    # The refusal at startup, and the successful renewal.
    assert len(subscriber.shop_requests) == 2


@pytest.mark.usefixtures("unpaid_add_on")
def test_open_reminder_does_not_reread_keys_on_every_step(subscriber, monkeypatch):
    """A reminder for an unpaid add-on is open. It must read the stored keys only once per poll."""
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    reads = []
    monkeypatch.setattr(LicenseKeyService, "find_add_ons", lambda *_: reads.append(1) or ())
    # Make the next poll due.
    subscriber.jump_clock(5)

    # Runs six steps of the event loop.
    app.process_events()
    assert reads == [1]


def test_open_reminder_shows_latest_renewal_failure(subscriber):
    activate_features(subscriber, F=30)
    subscriber.fail_shop_requests(OSError())
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)

    # The renewal is retried after a minute, and the window notices within five seconds.
    subscriber.advance(MINUTE_S)
    subscriber.advance(5, step_s=5)
    assert app.reminder_window.page.text == PAYMENT_DECLINED.message
    assert app.reminder_window.page.default == ButtonAction.RENEW
