"""The module G, which a key brings beside the program F, and which has no window of its own."""
# ruff: noqa: F811 - fixtures

import pytest

from palclient import install_license
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.key_service import LicenseKeyService
from palclient.dialog.services.reminder_schedule import is_add_on_reminder_due
from palclient.dialog.services.seat_service import SeatCheckoutService
from palclient.keys.renewer import BackgroundKeyRenewer
from tests.support.fixtures.dialogs import environ, write_site_servername  # noqa: F401
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    page_facts,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S, subscriber  # noqa: F401


def sell(subscriber, key="KEY-12345", **days):
    """Activate a key that brings each named feature for its days; None stands for no end."""
    issue = subscriber.local_license.issue
    subscriber.shop_handler = lambda _: "".join(
        issue(name, days=each) for name, each in days.items()
    )
    subscriber.activate_key(key)
    subscriber.shop_requests.clear()
    return subscriber.shop_handler


@pytest.fixture
def paid(subscriber):
    """The shop of a permanent program and a module for 30 days. The card has failed since."""
    shop = sell(subscriber, F=None, G=30)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    return shop


@pytest.mark.usefixtures("paid")
def test_a_user_is_warned_once_a_day_without_a_delay_of_the_start(subscriber):
    subscriber.jump_clock(23 * DAY_S)
    subscriber.start_app().exit()
    subscriber.jump_clock(DAY_S)
    app = subscriber.start_app(run_due_work=False)
    assert app.is_licensed is True
    assert subscriber.reminder_times == []
    subscriber.run_due_work()
    page = app.reminder_window.page
    assert page.icon == "warning"
    assert page.heading == "Your license for G expires in 7 days"
    assert page.text == PAYMENT_DECLINED.message
    assert page_facts(page) == {"G works until:": str(days_from_today(6))}
    assert page.status == "The rest of Sketch will keep working."
    assert page.default == ButtonAction.RENEW
    for step, count in ((23 * HOUR_S, 1), (HOUR_S, 2), (5 * DAY_S, 3), (DAY_S, 3)):
        app.dismiss_reminder()
        subscriber.advance(step, step_s=step)
        assert len(subscriber.reminder_times) == count


def test_the_reminder_waits_for_the_shop(subscriber, paid):
    subscriber.shop_handler = paid
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app(run_due_work=False)
    assert not is_add_on_reminder_due(app.dialog.keys, app.lease, subscriber.product)
    subscriber.run_due_work()
    assert subscriber.reminder_times == []


def test_a_renewal_during_that_wait_makes_the_reminder_needless(subscriber, paid, monkeypatch):
    subscriber.shop_handler = paid
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app(run_due_work=False)
    monkeypatch.setattr(
        BackgroundKeyRenewer, "should_delay_reminder", lambda _: subscriber.run_renewal_checks()
    )
    assert not is_add_on_reminder_due(app.dialog.keys, app.lease, subscriber.product)


@pytest.mark.usefixtures("paid")
@pytest.mark.parametrize("version, is_warned", [("1.0", False), ("0.9", True)])
def test_a_longer_license_by_mail_needs_no_warning(subscriber, version, is_warned):
    install_license(
        subscriber.local_license.issue("G", version=version), **subscriber.local_license.arguments
    )
    subscriber.jump_clock(26 * DAY_S)
    subscriber.start_app()
    assert bool(subscriber.reminder_times) is is_warned


@pytest.mark.parametrize("way", ["wait", "try again"])
def test_the_page_of_the_purchase_gives_way_to_the_renewed_module(subscriber, paid, way):
    subscriber.jump_clock(26 * DAY_S)
    (app := subscriber.start_app()).press(ButtonAction.RENEW)
    subscriber.advance(MINUTE_S)
    assert app.reminder_window.page.state is PageKind.PURCHASE
    subscriber.shop_handler = paid
    if way == "wait":
        subscriber.advance(MINUTE_S)
    else:
        subscriber.jump_clock(1)
        app.press(ButtonAction.RETRY)
    assert app.reminder_window.page.icon == "success"
    assert len(subscriber.shop_requests) == 3


@pytest.mark.parametrize("days", [None, 60])
def test_try_again_makes_one_call_for_a_key_with_two_modules(subscriber, days):
    sell(subscriber, F=days, G=31, H=30)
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
    assert len(subscriber.shop_requests) == 2


def test_the_page_tells_of_the_key_of_the_module(subscriber, tmp_path, monkeypatch):
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    sell(subscriber, "PROGRAM", F=None)
    sell(subscriber, "MODULE", G=30)
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.jump_clock(2 * DAY_S)
    page = start_and_read_license_window(subscriber)
    assert page.heading == "Your license for G could not be renewed"
    assert page.text == PAYMENT_DECLINED.message
    assert page.default == ButtonAction.RENEW
    assert subscriber.reminder_times == []


def test_a_paid_subscription_does_not_look_unpaid_beside_an_evaluation(subscriber):
    paid = sell(subscriber, F=30)
    sell(subscriber, "EVALUATION", F=14, G=14)
    subscriber.shop_handler = lambda key: "<html>" if key == "EVALUATION" else paid(key)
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


@pytest.mark.parametrize("days, rows", [(30, 1), (28, 2)])
def test_the_end_of_the_program_comes_first_and_names_an_earlier_module(subscriber, days, rows):
    sell(subscriber, F=30, G=days)
    subscriber.fail_shop_requests(OSError())
    subscriber.jump_clock(26 * DAY_S)
    page = subscriber.start_app().reminder_window.page
    assert page.heading == "Your license for Sketch expires in 5 days"
    assert len(page.facts) == rows
    assert ButtonAction.RENEW not in page.buttons


@pytest.mark.usefixtures("paid")
@pytest.mark.parametrize("days, is_told", [(31, True), (120, True), (121, False)])
def test_a_module_that_has_ended_can_be_renewed_for_a_while(subscriber, days, is_told):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.jump_clock(days * DAY_S)
    page = start_and_read_license_window(subscriber)
    assert page.icon == "success"
    assert page.default == ButtonAction.CLOSE
    assert subscriber.reminder_times == []
    assert ("for G has expired" in page.note) == is_told
    assert (ButtonAction.RENEW in page.offers) == is_told


@pytest.mark.parametrize("days, rows", [(5, 2), (30, 1)])
def test_the_thanks_name_a_module_that_ends_soon(subscriber, days, rows):
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=days)
    )
    (app := subscriber.start_app()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert len(app.page.facts) == rows


def test_no_module_is_told_of_without_renewal(subscriber):
    subscriber.product = subscriber.make_product(renews=False)
    sell(subscriber, F=None, G=3)
    assert "G" not in start_and_read_license_window(subscriber).heading
    assert subscriber.reminder_times == []


def test_a_user_on_a_trial_is_warned_of_a_module(subscriber):
    subscriber.local_license.write_trial("F", days=30, shipped=True)
    sell(subscriber, G=3)
    app = subscriber.start_app()
    assert len(subscriber.reminder_times) == 1
    page = app.reminder_window.page
    assert page.heading == "Your license for G expires in 4 days"
    assert page.default == ButtonAction.RENEW


def test_the_end_of_a_trial_comes_first_and_names_the_module(subscriber):
    subscriber.local_license.write_trial("F", days=2, shipped=True)
    sell(subscriber, G=3)
    page = subscriber.start_app().page
    assert page.heading == "Trial of Sketch: 2 days left"
    assert page_facts(page).get("G works until:") == str(days_from_today(3))


@pytest.mark.parametrize("case", ["higher version", "trial line", "far from its end"])
def test_other_dated_lines_are_not_told_of(subscriber, case):
    issue = subscriber.local_license.issue
    answer = issue("F") + issue("F", version="2.0", days=3)
    if case == "trial line":
        answer = issue("F") + subscriber.local_license.write_trial("G", days=3).read_text()
    elif case == "far from its end":
        answer = issue("F", days=60) + issue("G", days=30)
    subscriber.shop_handler = lambda _: answer
    subscriber.activate_key()
    page = start_and_read_license_window(subscriber)
    assert page.icon == "success"
    assert len(page.facts) == 1
    assert subscriber.reminder_times == []


def test_a_renewed_module_does_not_take_the_page_from_a_user_who_types(subscriber, paid):
    subscriber.jump_clock(26 * DAY_S)
    (app := subscriber.start_app()).press(ButtonAction.ENTER_LICENSE)
    subscriber.shop_handler = paid
    subscriber.advance(HOUR_S, step_s=HOUR_S)
    assert app.reminder_window.page.state == PageKind.LICENSE_ENTRY
    assert len(subscriber.shop_requests) == 2


@pytest.mark.usefixtures("paid")
def test_an_open_window_does_not_read_the_keys_at_each_step(subscriber, monkeypatch):
    subscriber.jump_clock(26 * DAY_S)
    app, reads = subscriber.start_app(), []
    monkeypatch.setattr(LicenseKeyService, "find_add_ons", lambda *_: reads.append(1) or ())
    subscriber.jump_clock(5)
    app.process_events()
    assert reads == [1]


def test_an_open_reminder_tells_of_the_latest_answer_of_the_shop(subscriber):
    sell(subscriber, F=30)
    subscriber.fail_shop_requests(OSError())
    subscriber.jump_clock(26 * DAY_S)
    app = subscriber.start_app()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    subscriber.advance(MINUTE_S)
    subscriber.advance(5, step_s=5)
    assert app.reminder_window.page.text == PAYMENT_DECLINED.message
    assert app.reminder_window.page.default == ButtonAction.RENEW
