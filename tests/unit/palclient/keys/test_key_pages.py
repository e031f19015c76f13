"""The dialog's pages about an add-on's key, and about a renewal that is still pending."""
# ruff: noqa: F811 - fixtures

import pytest

from palclient import checkout
from palclient.dialog.pages.model import ButtonAction, PageKind
from palclient.issuing import Feature, issue_license
from tests.support.fixtures.dialogs import environ  # noqa: F401
from tests.support.simulated.subscriber_window import open_license_window, settle_dialog
from tests.support.simulated.subscribers import DAY_S, subscriber  # noqa: F401


@pytest.fixture(autouse=True)
def _sell_each_feature(subscriber):
    subscriber.shop_handler = lambda key: subscriber.local_license.issue(
        key.removeprefix("KEY-"), days=30
    )


def enter_key(window, key):
    settle_dialog(window)
    window.press(ButtonAction.ENTER_LICENSE)
    window.press(ButtonAction.ACTIVATE, key)
    return settle_dialog(window)


@pytest.mark.parametrize("renews", [False, True])
def test_the_license_window_installs_and_names_an_add_on(subscriber, renews):
    subscriber.product = subscriber.make_product(renews=renews)
    subscriber.activate_key("KEY-F")
    app = subscriber.start_app()
    for name in ("RENDER", "EXPORT"):
        with open_license_window(subscriber, app) as window:
            page = enter_key(window, f"KEY-{name}")
        assert page.state == PageKind.CONFIRMATION
        assert name in page.text
        assert page.facts == ()
    subscriber.advance(40 * DAY_S if renews else 0, step_s=20 * DAY_S)
    for name in ("F", "RENDER", "EXPORT"):
        checkout(name, **subscriber.local_license.arguments).checkin()


def test_an_add_on_entered_first_is_kept_and_the_main_key_is_asked_for(subscriber):
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-RENDER")
    subscriber.advance(DAY_S / 2, step_s=DAY_S / 4)  # the dialog notices the changed license file
    assert "RENDER is installed. This key does not include a license for Sketch" in app.page.problem
    assert app.page.default is ButtonAction.ACTIVATE
    app.press(ButtonAction.ACTIVATE, "KEY-F")
    assert "Sketch is ready" in app.page.text
    checkout("RENDER", **subscriber.local_license.arguments).checkin()


def test_an_add_on_for_another_computer_is_refused(subscriber):
    subscriber.shop_handler = lambda _: issue_license(
        subscriber.local_license.key,
        vendor="acme",
        hostid="0200DEADBEEF",
        features=[Feature("RENDER")],
    )
    (app := subscriber.start_app()).press(ButtonAction.ACTIVATE, "KEY-RENDER")
    assert "another computer" in app.page.problem


def test_no_payment_is_asked_for_before_the_shop_responds(subscriber):
    unchanged = subscriber.local_license.issue("F", days=30)
    subscriber.activate_key("KEY-F")
    app = subscriber.start_app()
    pages = []

    def read_page():
        with open_license_window(subscriber, app) as window:
            pages.append(settle_dialog(window))

    subscriber.shop_handler = lambda _: read_page() or unchanged
    for days in (25, 2):
        subscriber.jump_clock(days * DAY_S)
        read_page()
        subscriber.renew_license()
        read_page()
    assert ["payment" in page.text for page in pages] == [False, False, True] * 2
    assert [page.default is ButtonAction.RENEW for page in pages] == [False, False, True] * 2
