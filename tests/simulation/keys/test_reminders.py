"""When a subscriber is reminded that the license is about to expire."""

from itertools import pairwise

import pytest

from palclient.dialog import loop
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.local_terms import claim_reminder
from palclient.keys import renewer
from tests.support.simulated.subscriber_window import PAYMENT_DECLINED, days_from_today, page_facts
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def test_reminder_appears_when_refusal_arrives_after_startup(active_subscriber):
    """The 30-day license is about to expire. Startup does not wait for the shop's response."""
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(27 * DAY_S)
    app = active_subscriber.start_app(run_due_work=False)
    assert app.is_licensed is True
    assert active_subscriber.reminder_times == []

    # The background renewal now runs, and is refused.
    active_subscriber.run_due_work()
    assert app.reminder_window.page.text == PAYMENT_DECLINED.message
    assert len(active_subscriber.reminder_times) == 1
    assert app.reminder_window.page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE)


def test_no_reminder_appears_when_renewal_arrives_after_startup(active_subscriber):
    """The 30-day license is about to expire. Its renewal fails at one start, but not the next."""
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
    """The computer wakes near the expiry, and the event loop runs first. It must not remind."""
    app = active_subscriber.start_app(run_due_work=False)
    active_subscriber.run_renewal_checks()
    active_subscriber.jump_clock(27 * DAY_S)
    app.process_events()
    active_subscriber.run_due_work()

    assert app.lease.license_expires == days_from_today(30)
    assert active_subscriber.reminder_times == []


def test_no_reminder_appears_while_renewal_thread_is_starting(active_subscriber, monkeypatch):
    """The event loop runs after a renewal has become due, but before its thread has started.

    The license is close to expiry then. A reminder would be a false alarm, since renewal succeeds.
    """
    app = active_subscriber.start_app(run_due_work=False)
    start_check = renewer.BackgroundCall
    active_subscriber.run_renewal_checks()

    # Run the event loop just before the renewal's background call starts.
    def process_events_then_start(call):
        app.process_events()
        return start_check(call)

    monkeypatch.setattr(renewer, "BackgroundCall", process_events_then_start)
    active_subscriber.jump_clock(27 * DAY_S)
    active_subscriber.run_due_work()

    assert app.lease.license_expires == days_from_today(30)
    assert active_subscriber.reminder_times == []


def test_reminder_appears_after_one_minute_if_renewal_hangs(active_subscriber):
    active_subscriber.jump_clock(27 * DAY_S)
    app = active_subscriber.start_app(run_due_work=False)
    # Never run the renewal check that was queued at startup.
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
    """An unpaid 30-day license causes one reminder on each of its last ``remind_days`` days."""
    active_subscriber.product = active_subscriber.make_product(remind_days=remind_days)
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock((29 - remind_days) * DAY_S)
    app = active_subscriber.start_app()

    # Stop an hour before the reminder period, at its start, and then daily until the expiry.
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
    """An unpaid 30-day license is close to expiry, so the application starts with a reminder."""
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(26 * DAY_S)
    app = active_subscriber.start_app()

    # Pretend that the license window is open. The reminder closes, and no new one appears.
    monkeypatch.setattr(loop, "_open_dialogs", ["show_license"])
    active_subscriber.advance(DAY_S, step_s=DAY_S)
    assert app.reminder_window is None
    assert len(active_subscriber.reminder_times) == 1

    # Once the window is closed, the reminder returns until the application exits.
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
    """``claim_reminder`` allows one reminder per day, which must survive a clock correction."""
    subscriber.jump_clock(400 * DAY_S)
    assert claim_reminder("Sketch")
    subscriber.jump_clock(-400 * DAY_S)
    assert claim_reminder("Sketch") is True
    assert claim_reminder("Sketch") is False
