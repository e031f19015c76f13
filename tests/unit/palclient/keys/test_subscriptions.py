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


def list_lines(subscriber):
    lines = (
        read_license_file(subscriber.local_license.path).features
        if subscriber.local_license.path.exists()
        else ()
    )
    return sorted((each.name, each.version, str(each.expiry)) for each in lines)


def list_keys(subscriber):
    return list(read_keys(str(subscriber.local_license.path)))


def list_pauses(subscriber):
    return [later - earlier for (earlier, _), (later, _) in pairwise(subscriber.shop_requests)]


@pytest.fixture
def user(subscriber):
    """A computer whose key has just brought a license for 30 days."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    return subscriber


# -------------------------------------------------------------------------------------- the renewal


def test_a_program_that_starts_before_the_network_renews_that_morning(user):
    paid = user.shop_handler
    user.jump_clock(DAY_S)
    user.fail_shop_requests(OSError("Network is unreachable"))
    app = user.start_app()
    user.advance(5 * MINUTE_S, step_s=30)
    user.shop_handler = paid
    user.advance(10 * MINUTE_S, step_s=30)
    assert app.lease.license_expires == days_from_today(30)
    assert list_pauses(user)[:2] == [60, 120]
    assert len(user.shop_requests) == 4
    # The license has ended the run of failures.
    user.fail_shop_requests(OSError())
    user.jump_clock(DAY_S)
    user.advance(2 * MINUTE_S)
    assert list_pauses(user)[-1] == MINUTE_S


def test_a_call_that_is_due_between_two_checks_is_not_delayed(user):
    user.fail_shop_requests(OSError())
    user.jump_clock(DAY_S)
    user.renew_license()
    user.jump_clock(40)
    user.start_app()
    user.advance(20, step_s=10)
    assert list_pauses(user) == [MINUTE_S]


def test_a_hung_call_that_fails_does_not_undo_a_later_license(user):
    paid = user.shop_handler

    def hang(_key):
        user.shop_handler = paid
        user.jump_clock(2 * MINUTE_S)
        user.renew_license()
        raise OSError

    user.shop_handler = hang
    user.jump_clock(DAY_S)
    user.renew_license()
    user.jump_clock(HOUR_S)
    user.renew_license()
    assert len(user.shop_requests) == 2


def test_try_again_goes_on_to_the_next_key_only_until_one_brings_a_license(user):
    paid = user.shop_handler
    for key in ("KEY-22222", "KEY-33333"):
        user.activate_key(key)
    user.shop_handler = lambda key: paid(key) if key == "KEY-22222" else "<html>"
    user.jump_clock(40 * DAY_S)
    assert user.start_app(run_due_work=False).is_licensed
    assert [key for _, key in user.shop_requests[2:]] == ["KEY-33333", "KEY-22222"]


@pytest.mark.parametrize("is_running", [False, True])
def test_a_locked_user_who_pays_and_waits_is_unlocked_within_the_hour(user, is_running):
    paid, app = user.shop_handler, user.start_app() if is_running else None
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.advance(32 * DAY_S, step_s=32 * DAY_S)
    app = app or user.start_app()
    user.shop_handler = paid
    user.advance(50 * MINUTE_S, step_s=10 * MINUTE_S)
    assert not app.is_licensed
    user.advance(10 * MINUTE_S, step_s=10 * MINUTE_S)
    assert app.is_licensed is True
    assert len(user.shop_requests) == 2


def test_a_locked_user_is_unlocked_a_minute_after_renew(user):
    user.product = user.make_product(renew_url="https://shop.test/card?pc={computer_id}")
    paid = user.shop_handler
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(32 * DAY_S)
    (app := user.start_app()).press(app.page.default)
    assert user.opened_links == [f"https://shop.test/card?pc={computer_id()}"]
    user.advance(3 * MINUTE_S)
    user.shop_handler = paid
    user.advance(MINUTE_S)
    assert app.is_licensed is True
    assert list_pauses(user) == [MINUTE_S] * 4


def test_after_renew_all_programs_together_call_for_a_quarter_of_an_hour(user):
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(10 * DAY_S)
    app, _ = user.start_app(), user.start_app()
    with open_license_window(user, app) as window:
        window.press(settle_dialog(window).default)
    user.advance(17 * MINUTE_S)
    assert user.opened_links == ["https://shop.test/buy"]
    assert list_pauses(user) == [MINUTE_S] * 15


def test_the_page_of_the_purchase_gives_way_to_the_new_license(user):
    paid = user.shop_handler
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(10 * DAY_S)
    app = user.start_app()
    with open_license_window(user, app) as window:
        window.press(settle_dialog(window).default)
        user.shop_handler = paid
        user.jump_clock(MINUTE_S)
        settle_dialog(window)
        window._observer._poll_lease_at = 0.0
        assert "renews automatically" in settle_dialog(window).text


def test_a_renewal_does_not_take_the_page_from_a_user_who_types(user):
    paid = user.shop_handler
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(32 * DAY_S)
    (app := user.start_app()).press(ButtonAction.ENTER_LICENSE)
    user.shop_handler = paid
    user.advance(HOUR_S, step_s=HOUR_S)
    assert app.shows_page(PageKind.LICENSE_ENTRY) is True
    assert len(user.shop_requests) == 2


def test_a_subscribed_module_beside_a_permanent_program_is_renewed(subscriber):
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)
    )
    subscriber.activate_key()
    subscriber.jump_clock(2 * DAY_S)
    subscriber.start_app("F")
    assert list_lines(subscriber) == [("F", "1.0", "None"), ("G", "1.0", str(days_from_today(30)))]


def test_a_module_whose_line_has_left_the_file_is_still_asked_for(subscriber):
    both = subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G", days=30)
    )
    subscriber.activate_key()
    subscriber.jump_clock(40 * DAY_S)
    subscriber.local_license.path.unlink()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    assert subscriber.renew_license()
    subscriber.jump_clock(DAY_S)
    subscriber.shop_handler = both
    assert subscriber.renew_license()


def test_a_renewal_with_a_dated_upgrade_deletes_no_permanent_line(subscriber):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F")
    subscriber.activate_key()
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", version="2.0", days=30)
    assert subscriber.start_app(version="2.0").is_licensed
    assert list_lines(subscriber) == [("F", "1.0", "None"), ("F", "2.0", str(days_from_today(30)))]


def test_an_evaluation_key_leaves_the_paid_key_and_goes_after_90_days_of_refusals(user):
    paid, evaluation = (
        user.shop_handler,
        user.local_license.issue("F", days=14) + user.local_license.issue("G", days=14),
    )

    def shop(key):
        if key == "EVALUATION" and len(user.shop_requests) > 1:
            raise ActivationRefused("The evaluation is over.")
        return evaluation if key == "EVALUATION" else paid(key)

    user.shop_handler = shop
    user.activate_key("EVALUATION")
    for days in (10, 94, 1):
        assert list_keys(user) == ["KEY-12345", "EVALUATION"]
        user.jump_clock(days * DAY_S)
        assert user.renew_license()
        assert "renews automatically" in start_and_read_license_window(user).text
        user.exit_apps()
    assert list_keys(user) == ["KEY-12345"]


def test_a_license_ends_the_90_days_of_refusals(user):
    paid = user.shop_handler
    for days, error in (
        (40, PAYMENT_DECLINED),
        (50, None),
        (200, PAYMENT_DECLINED),
        (89, OSError()),
        (0.5, PAYMENT_DECLINED),
    ):
        user.jump_clock(days * DAY_S)
        user.shop_handler = paid
        if error:
            user.fail_shop_requests(error)
        user.renew_license()
        assert list_keys(user)
    user.jump_clock(DAY_S)
    user.renew_license()
    assert list_keys(user) == []


def test_a_key_that_brings_a_trial_has_an_end(subscriber):
    trial = subscriber.local_license.write_trial("F", days=14).read_text()
    subscriber.local_license.path.unlink()
    subscriber.shop_handler = lambda _: trial
    subscriber.activate_key()
    subscriber.start_app().exit()
    for days in (1 / 24, 1, 14, 1 / 24):
        subscriber.jump_clock(round(days * DAY_S))
        subscriber.renew_license()
    assert list_pauses(subscriber) == [25 * HOUR_S, 14 * DAY_S, HOUR_S]


def test_keys_in_another_alphabet_are_not_taken_for_one(subscriber):
    for key in ("ключ-1", "другой-1", "ДРУГОЙ 1"):
        subscriber.activate_key(key)
    assert list_keys(subscriber) == ["ключ-1", "ДРУГОЙ 1"]


# ------------------------------------------------------------------------------------- the reminder


def test_a_reminder_is_shown_when_a_slow_refusal_arrives(user):
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(27 * DAY_S)
    app = user.start_app(run_due_work=False)
    assert app.is_licensed is True
    assert user.reminder_times == []
    user.run_due_work()
    assert app.reminder_window.page.text == PAYMENT_DECLINED.message
    assert len(user.reminder_times) == 1
    assert app.reminder_window.page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE)


def test_no_reminder_is_shown_when_a_slow_renewal_arrives(user):
    paid = user.shop_handler
    user.fail_shop_requests(OSError())
    user.jump_clock(26 * DAY_S)
    user.start_app().exit()
    user.shop_handler = paid
    user.jump_clock(DAY_S)
    assert user.start_app().lease.license_expires == days_from_today(30)
    assert len(user.reminder_times) == 1


def test_a_computer_that_wakes_asks_the_shop_before_it_reminds(user):
    app = user.start_app(run_due_work=False)
    user.run_renewal_checks()
    user.jump_clock(27 * DAY_S)
    app.process_events()
    user.run_due_work()
    assert app.lease.license_expires == days_from_today(30)
    assert user.reminder_times == []


def test_it_does_not_remind_while_the_thread_of_that_call_starts(user, monkeypatch):
    app, start_check = user.start_app(run_due_work=False), renewer.BackgroundCall
    user.run_renewal_checks()

    def start_slowly(call):
        app.process_events()
        return start_check(call)

    monkeypatch.setattr(renewer, "BackgroundCall", start_slowly)
    user.jump_clock(27 * DAY_S)
    user.run_due_work()
    assert app.lease.license_expires == days_from_today(30)
    assert user.reminder_times == []


def test_a_shop_that_hangs_delays_the_reminder_by_a_minute(user):
    user.jump_clock(27 * DAY_S)
    app = user.start_app(run_due_work=False)
    user.drop_renewal_checks()
    user.jump_clock(MINUTE_S)
    user.queue_renewal_checks()
    app.process_events()
    assert "expires in 4 days" in app.reminder_window.page.heading


def test_a_reminder_that_the_program_has_missed_comes_at_the_next_start(user):
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(25 * DAY_S)
    user.renew_license()
    user.jump_clock(DAY_S)
    assert user.start_app(run_due_work=False).shows_page(PageKind.LEASE)


@pytest.mark.parametrize("remind_days", [pytest.param(7, marks=pytest.mark.long), 2, 0])
def test_a_program_that_stays_open_warns_on_each_of_the_last_days(user, remind_days):
    user.product = user.make_product(remind_days=remind_days)
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock((29 - remind_days) * DAY_S)
    app = user.start_app()
    for step in (DAY_S, 23 * HOUR_S, HOUR_S, *[DAY_S] * remind_days):
        user.advance(step, step_s=step)
        app.dismiss_reminder()
    assert len(user.reminder_times) == remind_days
    assert app.is_licensed is False
    assert all(later - earlier >= DAY_S for earlier, later in pairwise(user.reminder_times))


def test_a_reminder_closes_with_its_lease_and_for_the_license_window(user, monkeypatch):
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(26 * DAY_S)
    app = user.start_app()
    monkeypatch.setattr(loop, "_open_dialogs", ["show_license"])
    user.advance(DAY_S, step_s=DAY_S)
    assert app.reminder_window is None
    assert len(user.reminder_times) == 1
    loop._open_dialogs.clear()
    user.run_due_work()
    window = app.reminder_window
    app.exit()
    assert window.is_closed is True
    assert app.reminder.step() is None


def test_a_user_who_has_just_activated_is_reminded_only_the_next_day(subscriber):
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", days=5)
    (app := subscriber.start_app()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert page_facts(app.page) == {"Valid until:": str(days_from_today(5))}
    app.press(ButtonAction.CONTINUE)
    subscriber.advance(HOUR_S, step_s=HOUR_S)
    assert subscriber.reminder_times == []
    subscriber.advance(DAY_S, step_s=DAY_S)
    assert len(subscriber.reminder_times) == 1


def test_a_reminder_under_a_wrong_clock_does_not_silence_the_next(subscriber):
    subscriber.jump_clock(400 * DAY_S)
    assert claim_reminder("Sketch")
    subscriber.jump_clock(-400 * DAY_S)
    assert claim_reminder("Sketch") is True
    assert claim_reminder("Sketch") is False


# --------------------------------------------------------------------------------- the deactivation


@pytest.mark.parametrize("is_refunded", [True, False])
def test_deactivation_tries_each_key_and_keeps_one_that_fails_unless_refunded(user, is_refunded):
    paid, tried = user.shop_handler, []
    user.fail_shop_requests(ActivationRefused("Refunded.") if is_refunded else OSError())
    user.jump_clock(DAY_S)
    user.renew_license()
    user.shop_handler = paid
    user.activate_key("NEW-KEY")

    def free(key):
        tried.append(key)
        if key == "KEY-12345":
            raise ActivationRefused(f"The key {key} is blocked.")

    user.deactivation_handler = free
    page = deactivate_in_license_window(user, app := user.start_app())
    assert tried == ["NEW-KEY", "KEY-12345"]
    assert "KEY" not in str(page)
    if is_refunded:
        assert list_lines(user) == []
        assert list_keys(user) == []
        assert app.is_licensed is False
    else:
        assert list_keys(user) == ["KEY-12345"]
        assert page.problem == "The key *** is blocked."
        assert list_lines(user) == [("F", "1.0", str(app.lease.license_expires))]


def test_a_failed_deactivation_stops_no_other_and_keeps_a_line_of_both_keys(user):
    user.activate_key("NEW-KEY")

    def free(key):
        if key == "NEW-KEY":
            raise OSError

    user.deactivation_handler = free
    page = deactivate_in_license_window(user, app := user.start_app())
    assert list_keys(user) == ["NEW-KEY"]
    assert len(list_lines(user)) == 1
    assert app.is_licensed is True
    assert page.problem == "Your supplier could not be reached. Try again later."


# ---------------------------------------------------------------------------------------- the pages


def test_a_subscriber_is_thanked_without_a_date(subscriber):
    (app := subscriber.start_app()).press(ButtonAction.ACTIVATE, "KEY-12345")
    assert "renews automatically" in app.page.status
    assert app.page.facts == ()
    page = start_and_read_license_window(subscriber)
    assert page.icon == "success"
    assert page_facts(page) == {"Works offline until:": str(days_from_today(30))}


@pytest.mark.parametrize("days, is_refused", [(2, True), (26, True), (26, False)])
def test_the_page_of_an_unpaid_subscription_says_one_thing(user, days, is_refused):
    same = user.local_license.issue("F", days=30)
    user.shop_handler = lambda _: same
    if is_refused:
        user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(days * DAY_S)
    page = start_and_read_license_window(user)
    in_grace = "The license was not renewed. A payment may be due. Renew it to keep using Sketch."
    assert page.text == (PAYMENT_DECLINED.message if is_refused else in_grace)
    assert page.icon == "warning"
    assert page.note == ""
    assert page.default == ButtonAction.RENEW
    assert page_facts(page) == {"The program works until:": str(days_from_today(30 - days))}
    assert page.offers == (ButtonAction.RETRY, ButtonAction.ENTER_LICENSE, ButtonAction.DEACTIVATE)


def test_a_subscriber_who_is_back_on_the_trial_is_not_told_to_buy(user):
    user.local_license.write_trial("F", days=30, shipped=True)
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(40 * DAY_S)
    page = user.start_app().page
    assert page.text == "To continue after the trial, renew your license."
    assert page.default == ButtonAction.RENEW


def test_a_subscriber_whose_site_has_seats_is_not_sent_to_pay(user, tmp_path, monkeypatch):
    write_site_servername(tmp_path, "1@127.0.0.1")
    monkeypatch.setattr(SeatCheckoutService, "query_site_feature", lambda _: True)
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(DAY_S)
    page = start_and_read_license_window(user)
    assert page.default == ButtonAction.CLOSE
    assert ButtonAction.CHANGE_SERVER in page.offers


@pytest.mark.parametrize("error", [PAYMENT_DECLINED, OSError()])
def test_a_longer_license_by_mail_is_not_said_to_renew_or_to_be_unpaid(user, error):
    install_license(user.local_license.issue("F", days=365), **user.local_license.arguments)
    user.fail_shop_requests(error)
    user.jump_clock(DAY_S)
    page = start_and_read_license_window(user)
    assert page.icon == "success"
    assert page.text == ""
    assert page_facts(page) == {"Valid until:": str(days_from_today(364))}


def test_the_trouble_of_the_paid_key_is_told_before_the_refusal_of_another(user):
    user.activate_key("EVALUATION")

    def shop(key):
        raise ActivationRefused("Over.") if key == "EVALUATION" else OSError()

    user.shop_handler = shop
    user.jump_clock(40 * DAY_S)
    assert "could not be reached" in user.start_app().page.text


@pytest.mark.parametrize("days", [None, 26, 40])
def test_a_shop_that_is_away_is_not_blamed_on_the_user_who_hears_of_mail(subscriber, days):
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


def test_renew_needs_no_buy_url_and_buy_does_not_open_renew_url(subscriber):
    subscriber.product = subscriber.make_product(buy_url=None, renew_url="https://shop.test/card")
    assert {ButtonAction.BUY, ButtonAction.RENEW}.isdisjoint(subscriber.start_app().page.buttons)
    subscriber.activate_key()
    subscriber.local_license.path.unlink()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    assert subscriber.start_app().page.default is ButtonAction.RENEW
    subscriber.product = subscriber.make_product(renew_url="https://shop.test/card")
    subscriber.start_app().press(ButtonAction.BUY)
    assert subscriber.opened_links == ["https://shop.test/buy"]


@pytest.mark.parametrize("case", ["first start", "no file", "wrong name", "licensed", "ended"])
@pytest.mark.parametrize("offers_servers", [True, False])
def test_a_publisher_without_pools_offers_no_server(subscriber, tmp_path, case, offers_servers):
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
    ways = {ButtonAction.USE_SERVER, ButtonAction.CHANGE_SERVER, ButtonAction.CONNECT}
    assert (not ways.isdisjoint(page.buttons)) == offers_servers
    assert bool(page.default) is True


# --------------------------------------------------------------------------------- without windows


def test_renew_license_tells_whether_the_file_has_changed_and_raises_no_failure(user):
    assert user.renew_license() is False
    assert user.shop_requests == []
    user.jump_clock(DAY_S)
    assert user.renew_license()
    same = user.local_license.issue("F", days=30)
    for answer in (same, "<html>Log in</html>", None):
        user.shop_handler = lambda _, answer=answer: answer
        user.jump_clock(DAY_S)
        assert not user.renew_license()
    assert len(user.shop_requests) == 4
    assert (
        "activate returned NoneType" in read_keys(str(user.local_license.path))["KEY-12345"].detail
    )


def test_renew_license_calls_only_for_a_product_that_renews(user):
    user.jump_clock(2 * DAY_S)
    user.product = user.make_product(renews=False)
    assert user.renew_license() is False
    assert user.shop_requests == []


def test_activate_license_tidies_the_key_and_raises_what_the_window_shows(subscriber, monkeypatch):
    subscriber.activate_key(" KEY-12345\N{ZERO WIDTH SPACE}\n")
    assert list_keys(subscriber) == ["KEY-12345"]
    with pytest.raises(ActivationRefused, match="Enter the key"):
        subscriber.activate_key(" ")
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("F", days=-2)
    with pytest.raises(LocalLicenseRefused) as ended:
        subscriber.activate_key("OTHER-KEY")
    assert "Sketch has expired" in ended.value.user_message
    subscriber.fail_shop_requests(OSError("GET /?key=OTHER-KEY"))
    with pytest.raises(PalError, match=r"key=\*\*\*") as away:
        subscriber.activate_key("OTHER-KEY")
    assert "email its ID" in away.value.user_message
    assert list_keys(subscriber) == ["KEY-12345"]
    subscriber.shop_handler = lambda _: (
        subscriber.local_license.issue("F") + subscriber.local_license.issue("G").rstrip()[:-1]
    )
    with pytest.warns(RuntimeWarning, match="damaged at line"):
        subscriber.activate_key()
    monkeypatch.setattr(api, "wait_until", lambda *_: False)
    with pytest.raises(PalError, match="not respond within 60 s"):
        subscriber.activate_key()


@pytest.mark.parametrize(
    "wrong", [{"product": "Sketch"}, {"license_file": None}, {"publisher_keys": []}]
)
def test_a_wrong_argument_is_named(subscriber, wrong):
    arguments = {"product": subscriber.product, **subscriber.local_license.arguments, **wrong}
    for call in (lambda: renew_license(**arguments), lambda: activate_license("K", **arguments)):
        with pytest.raises(ConfigError, match=next(iter(wrong))):
            call()


def test_activate_license_needs_a_shop_and_a_text(subscriber):
    with pytest.raises(ConfigError, match="must be a str"):
        subscriber.activate_key(b"KEY")
    subscriber.product = Product("Sketch")
    with pytest.raises(ConfigError, match="an activate function"):
        subscriber.activate_key()


@pytest.mark.parametrize("wrong", [{"renew_url": "file:///bin/sh"}, {"offers_servers": "no"}])
def test_a_wrong_member_of_a_product_is_named(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        Product("Sketch", **wrong)


# ---------------------------------------------------------------------------------------- the files


def test_the_file_of_keys_keeps_its_format_and_the_notes_have_no_key(user, tmp_path):
    [path], [notes] = (list(tmp_path.rglob(f"keys/*.{end}")) for end in ("json", "notes"))
    stored = json.loads(path.read_text())
    members = "key product features signatures replaced version asked_at is_answered answered_at"
    assert stored["palclient_keys"] == 1
    assert list(stored["keys"][0]) == [*members.split(), "outcome", "words", "detail"]
    assert "KEY-12345" not in notes.read_text()
    assert sys.platform == "win32" or stat.S_IMODE(notes.stat().st_mode) == 0o600
    deactivate_in_license_window(user, user.start_app())
    assert not notes.exists()


@pytest.mark.parametrize("content", [None, "", "[]", '{"keys": 5}', "\0" * 9])
def test_a_key_without_notes_is_renewed_and_its_refusals_count(user, tmp_path, content):
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(40 * DAY_S)
    user.renew_license()
    [notes] = tmp_path.rglob("keys/*.notes")
    notes.unlink() if content is None else notes.write_text(content)
    user.jump_clock(90 * DAY_S)
    user.renew_license()
    assert len(user.shop_requests) == 2
    assert list_keys(user) == []


def test_a_license_that_an_older_program_has_fetched_outdates_the_notes(user, tmp_path):
    for error in (PAYMENT_DECLINED, *[OSError()] * 4):
        user.fail_shop_requests(error)
        user.jump_clock(40 * DAY_S)
        user.renew_license()
    [path] = tmp_path.rglob("keys/*.json")
    path.write_text(path.read_text().replace('"unreachable"', '"accepted"'))
    user.jump_clock(DAY_S)
    user.renew_license()
    user.fail_shop_requests(PAYMENT_DECLINED)
    user.jump_clock(MINUTE_S)
    user.renew_license()
    assert list_pauses(user)[-1] == MINUTE_S
    assert list_keys(user) == ["KEY-12345"]


def test_a_deactivation_ends_the_lease_although_the_renewal_thread_reads_the_keys(
    user, monkeypatch
):
    remove_keys = Keyring.deactivate

    def overtake_a_read(keyring):
        read_before = keyring.keys
        remove_keys(keyring)
        keyring.keys = read_before

    monkeypatch.setattr(Keyring, "deactivate", overtake_a_read)
    deactivate_in_license_window(user, app := user.start_app())
    assert not app.is_licensed
