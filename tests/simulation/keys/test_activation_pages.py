"""The dialog's pages for an add-on's key, and for a renewal that is still pending."""

import pytest

from palclient import checkout
from palclient.dialog.pages.model import ButtonAction, PageKind
from palclient.issuing import Feature, issue_license
from tests.support.simulated.subscriber_window import open_license_window, settle_dialog
from tests.support.simulated.subscribers import DAY_S


@pytest.fixture(autouse=True)
def _issue_feature_named_by_key(subscriber):
    """Make the shop respond to KEY-X with a 30-day license for feature X."""
    subscriber.shop_handler = lambda key: subscriber.local_license.issue(
        key.removeprefix("KEY-"), days=30
    )


def enter_key(window, key):
    """Activate a key in the license window, and return the resulting page."""
    settle_dialog(window)
    window.press(ButtonAction.ENTER_LICENSE)
    window.press(ButtonAction.ACTIVATE, key)
    return settle_dialog(window)


@pytest.mark.parametrize("renews", [False, True])
def test_license_window_installs_add_on_and_names_it_in_confirmation(subscriber, renews):
    """The shop responds to KEY-X with a license for feature X. F is the main feature.

    Entering the keys of two add-ons must leave all three features usable.
    """
    subscriber.product = subscriber.make_product(renews=renews)
    subscriber.activate_key("KEY-F")
    app = subscriber.start_app()
    for name in ("RENDER", "EXPORT"):
        with open_license_window(subscriber, app) as window:
            page = enter_key(window, f"KEY-{name}")
        assert page.state == PageKind.CONFIRMATION
        assert name in page.text
        assert page.facts == ()

    # The licenses last 30 days. If the product is a subscription, all three must get renewed.
    subscriber.advance(40 * DAY_S if renews else 0, step_s=20 * DAY_S)
    for name in ("F", "RENDER", "EXPORT"):
        checkout(name, **subscriber.local_license.arguments).checkin()


def test_dialog_installs_add_on_key_and_still_prompts_for_main_key(subscriber):
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-RENDER")
    subscriber.advance(DAY_S / 2, step_s=DAY_S / 4)  # The dialog notices the changed license file.
    assert "RENDER is installed. This key does not include a license for Sketch" in app.page.problem
    assert app.page.default is ButtonAction.ACTIVATE

    app.press(ButtonAction.ACTIVATE, "KEY-F")
    assert "Sketch is ready" in app.page.text

    checkout("RENDER", **subscriber.local_license.arguments).checkin()


def test_add_on_for_other_computer_is_refused(subscriber):
    subscriber.shop_handler = lambda _: issue_license(
        subscriber.local_license.key,
        vendor="acme",
        hostid="0200DEADBEEF",
        features=[Feature("RENDER")],
    )
    app = subscriber.start_app()
    app.press(ButtonAction.ACTIVATE, "KEY-RENDER")
    assert "another computer" in app.page.problem


def test_license_window_mentions_payment_only_after_shop_responds(subscriber):
    """The window may suggest a payment only after a renewal has failed to extend the license.

    The page is read before, during and after each of two such renewals.
    """
    unchanged_license = subscriber.local_license.issue("F", days=30)
    subscriber.activate_key("KEY-F")
    app = subscriber.start_app()
    pages = []

    def record_page():
        with open_license_window(subscriber, app) as window:
            pages.append(settle_dialog(window))

    def handle_renewal(_key):
        record_page()
        return unchanged_license

    subscriber.shop_handler = handle_renewal
    for days in (25, 2):
        subscriber.jump_clock(days * DAY_S)
        record_page()
        subscriber.renew_license()
        record_page()

    assert ["payment" in page.text for page in pages] == [False, False, True] * 2
    assert [page.default is ButtonAction.RENEW for page in pages] == [False, False, True] * 2
