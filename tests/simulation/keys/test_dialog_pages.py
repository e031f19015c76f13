"""What the license dialog and license window show to a subscriber."""

import pytest

from palclient import ActivationRefused, computer_id, install_license
from palclient.dialog.controller.dialog_controller import ButtonAction, PageKind
from palclient.dialog.services.seat_service import SeatCheckoutService
from tests.support.fixtures.dialogs import write_site_servername
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    open_license_window,
    page_facts,
    settle_dialog,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S


def test_purchase_page_is_replaced_when_renewal_succeeds(active_subscriber):
    """After the user presses Renew and pays, the open window must show the active subscription."""
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(10 * DAY_S)
    app = active_subscriber.start_app()
    with open_license_window(active_subscriber, app) as window:
        # The default button is Renew.
        window.press(settle_dialog(window).default)

        # The payment goes through, and the next poll renews the license.
        active_subscriber.shop_handler = working_shop
        active_subscriber.jump_clock(MINUTE_S)
        settle_dialog(window)
        # Make the window poll its lease immediately.
        window._observer._poll_lease_at = 0.0
        assert "renews automatically" in settle_dialog(window).text


def test_background_renewal_does_not_close_license_entry_page(active_subscriber):
    """The 30-day license has expired. A late renewal must not interrupt a user entering a key."""
    working_shop = active_subscriber.shop_handler
    active_subscriber.fail_shop_requests(PAYMENT_DECLINED)
    active_subscriber.jump_clock(32 * DAY_S)
    app = active_subscriber.start_app()
    app.press(ButtonAction.ENTER_LICENSE)
    active_subscriber.shop_handler = working_shop
    active_subscriber.advance(HOUR_S, step_s=HOUR_S)

    assert app.shows_page(PageKind.LICENSE_ENTRY) is True
    # The refusal at startup, and the successful renewal.
    assert len(active_subscriber.shop_requests) == 2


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
    """``days`` into a 30-day license, the shop refuses to renew it or returns it unextended.

    The window shows the shop's reason if there is one, and otherwise suggests that a payment is
    due.
    """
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
    """The subscription is unpaid, but the user could use a license server instead of paying."""
    # Configure a server for the site, and pretend that it has the feature.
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
    """If the shop is unreachable, the page offers email instead of blaming connection or payment.

    ``days`` is the age of the 30-day license, or None for a first activation.
    """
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
    # A new user has nothing to renew, and no URL to buy from.
    assert {ButtonAction.BUY, ButtonAction.RENEW}.isdisjoint(subscriber.start_app().page.buttons)
    # A user with a stored key, no license and a declined payment is offered Renew.
    subscriber.activate_key()
    subscriber.local_license.path.unlink()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)
    assert subscriber.start_app().page.default is ButtonAction.RENEW


def test_buy_button_opens_buy_url_even_if_renew_url_is_set(subscriber):
    # The user has a stored key, but no license, and the renewal is declined.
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
    """A product that is sold without license servers must not offer one on any dialog page.

    ``case`` selects the page: first start, no license file, an invalid SERVERNAME ("wrong name"), a
    valid license, or an expired one ("ended").
    """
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


def test_dialog_distinguishes_html_response_from_license_for_other_feature(subscriber):
    app = subscriber.start_app()
    for response, message in (
        ("<html>", "not be reached"),
        (subscriber.local_license.issue("G"), "does not include a license for"),
    ):
        subscriber.shop_handler = lambda _, response=response: response
        app.press(ButtonAction.ACTIVATE, "KEY-12345")
        assert message in app.page.problem
