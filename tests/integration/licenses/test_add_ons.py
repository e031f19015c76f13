"""An application on a floating seat of F, whose user has a subscription to the add-on G."""

import time
from datetime import timedelta

import pytest

from palclient.client.sources.local.license import read_today
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.issuing import Feature
from tests.support.fixtures.dialogs import start_signed_server, write_site_servername
from tests.support.simulated.subscriber_window import (
    PAYMENT_DECLINED,
    days_from_today,
    page_facts,
    start_and_read_license_window,
)
from tests.support.simulated.subscribers import DAY_S

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]


@pytest.fixture(autouse=True)
def expiring_add_on_subscription(dialog_environ, subscriber, server, tmp_path):  # noqa: ARG001 - must be set up first
    """Serve F from a server, and activate a 3-day license for G that the shop will not renew."""
    # Advance the simulated date past today, because the server checks expiry by the real clock.
    subscriber.now += max(0, (time.time() - subscriber.now) // DAY_S + 1) * DAY_S
    seats = Feature("F", seats=2, borrow_hours=48, expires=read_today() + timedelta(2))
    start_signed_server(server, subscriber.local_license, seats)
    write_site_servername(tmp_path, server.servername)
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("G", days=3)
    subscriber.activate_key()
    subscriber.fail_shop_requests(PAYMENT_DECLINED)


@pytest.mark.long(each_python=True)
def test_expiring_add_on_triggers_reminder_and_retry_renews_it(subscriber):
    """Renewing an add-on from its reminder must not disturb the application's floating seat.

    The fixture activates a license for add-on G that is about to expire, and makes the shop refuse
    the renewal at startup.
    """
    app = subscriber.start_app()
    assert len(subscriber.reminder_times) == 1
    page = app.reminder_window.page
    grant_id = app.lease.grant.id
    assert page.heading == "Your license for G expires in 4 days"
    assert page.default == ButtonAction.RENEW

    # The shop accepts the second request, which the user's retry sends.
    subscriber.shop_handler = lambda _: subscriber.local_license.issue("G", days=30)
    app.press(ButtonAction.RETRY)
    assert app.reminder_window.page.icon == "success"
    assert len(subscriber.shop_requests) == 2
    assert app.lease.is_local is False
    assert app.lease.grant.id == grant_id

    # The server's license expires soon too, but users are not reminded of that.
    app.dismiss_reminder()
    subscriber.advance(DAY_S, step_s=DAY_S)
    assert len(subscriber.reminder_times) == 1


@pytest.mark.long(each_python=True)
def test_window_of_floating_seat_shows_add_on_expiry_and_offers_borrowing(subscriber):
    """The subscription to add-on G expires in three days, and its renewal was declined."""
    page = start_and_read_license_window(subscriber)
    assert page_facts(page).get("G works until:") == str(days_from_today(3))
    assert page.field.action == ButtonAction.BORROW
    assert page.offers[0] == ButtonAction.RENEW
