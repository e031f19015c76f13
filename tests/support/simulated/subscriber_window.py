"""Operate the license window of a simulated subscriber."""

from datetime import timedelta

from palclient import ActivationRefused
from palclient.client.sources.local.license import read_today
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController

PAYMENT_DECLINED = ActivationRefused("Your card was declined.")


def days_from_today(days):
    return read_today() + timedelta(days)


def page_facts(page):
    """Return the license details on a dialog page, by label."""
    return {row.label: row.value for row in page.facts}


def settle_dialog(dialog):
    """Advance a dialog often enough to finish its background calls, and return its page."""
    for _ in range(5):
        page = dialog.advance()
    return page


def open_license_window(subscriber, app):
    """Return the controller of the window that ``show_license`` opens for the app's lease."""
    return DialogController.for_lease(app.lease, None, subscriber.product)


def start_and_read_license_window(subscriber):
    """Start an application, and return the page that its license window shows."""
    app = subscriber.start_app()
    app.dismiss_reminder()
    with open_license_window(subscriber, app) as window:
        return settle_dialog(window)


def deactivate_in_license_window(subscriber, app):
    """Press Deactivate in the license window, confirm, and return the resulting page."""
    with open_license_window(subscriber, app) as window:
        assert ButtonAction.DEACTIVATE in settle_dialog(window).offers
        window.press(ButtonAction.DEACTIVATE)
        window.press(ButtonAction.CONFIRM_DEACTIVATION)
        return settle_dialog(window)
