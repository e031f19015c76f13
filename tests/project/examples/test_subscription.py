"""A subscription's lifecycle with the example shop, with and without the license dialog."""
# ruff: noqa: D102 - helpers of the tests

import json
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from functools import partial
from uuid import uuid4

import httpx
import pytest

from examples import activation
from examples import shop as example
from palclient import (
    ActivationRefused,
    ConfigError,
    Product,
    activate_license,
    checkout,
    computer_id,
    renew_license,
)
from palclient.client.sources.local.license import read_today
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from palclient.keys import renewer
from tests.support.fixtures.dialogs import find_purchase_button, wait_for_lease, wait_for_page
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until

pytestmark = pytest.mark.usefixtures("dialog_environ")


def days_from_today(days):
    return read_today() + timedelta(days)


class SimulatedSubscriber:
    """A user of the license dialog whose one-computer subscription is paid for 60 days."""

    def __init__(self, shop, activation_url, local_license, monkeypatch, stack):
        self._local_license = local_license
        self._stack = stack
        self._url = activation_url
        self._uuids = {}
        self.laptop = "old"
        self.is_online = True
        # The shop follows the simulated date, and each laptop has its own computer ID.
        monkeypatch.setattr(example, "_today", read_today)
        monkeypatch.setattr(
            "palclient.platforms.machine.read_firmware_uuid",
            lambda: self._uuids.setdefault(self.laptop, str(uuid4())),
        )
        # Wait for the shop's response before showing a reminder, however slow this machine is.
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", WAIT_TIMEOUT_S)
        self.key = shop.subscribe("17", "Example Ltd", computers=1, last_day=days_from_today(60))
        self.product = Product(
            "Sketch",
            buy_url="https://shop.test/buy",
            activate=partial(self._call_shop, activation.activate),
            deactivate=partial(self._call_shop, activation.deactivate),
            renews=True,
        )

    def _call_shop(self, function, key, computer):
        if not self.is_online:
            raise httpx.ConnectError("Network is unreachable")
        return function(key, computer, self._url)

    def start_app(self, after_days=0, version="1.0"):
        """Advance the clock, start the application on the current laptop, and return its dialog."""
        self._local_license.move_clock(days=after_days)
        options = {
            "license_file": self._local_license.path.with_name(self.laptop),
            "version": version,
        }
        dialog = DialogController(
            "SKETCH", None, self._local_license.arguments | options, self.product
        )
        return self._stack.enter_context(dialog)

    def enter_license_key(self):
        """Start the unlicensed application, submit the license key, and return the dialog."""
        dialog = self.start_app()
        wait_for_page(dialog, PageKind.NO_LICENSE, "License key")
        dialog.press(ButtonAction.ACTIVATE, self.key)
        return dialog

    @contextmanager
    def hold_lease(self, dialog):
        """Yield the dialog's lease once the startup renewal has finished."""
        with wait_for_lease(dialog) as lease:
            wait_until(lambda: dialog.keys.renewer._check.is_done, "the renewal")
            yield lease

    def start_without_prompt(self, after_days=0, version="1.0"):
        """Start the app, assert that it shows no prompt, and return the license's expiry."""
        dialog = self.start_app(after_days, version)

        def has_started():
            page = dialog.advance()
            assert page is None or page.state is PageKind.CONNECTING, page
            return dialog.is_done

        wait_until(has_started, "the start")
        with self.hold_lease(dialog) as lease:
            return lease.license_expires

    def start_with_reminder(self, after_days, message):
        """Start the app, dismiss a reminder containing ``message``, and return that page."""
        dialog = self.start_app(after_days)
        page = wait_for_page(dialog, PageKind.LEASE, message)
        dialog.press(ButtonAction.CONTINUE)
        with self.hold_lease(dialog):
            return page


@pytest.fixture
def user(shop, activation_url, local_license, monkeypatch):
    """A subscriber who has just activated a key, and has a 30-day license."""
    with ExitStack() as stack:
        user = SimulatedSubscriber(shop, activation_url, local_license, monkeypatch, stack)
        with user.hold_lease(user.enter_license_key()) as lease:
            assert lease.license_expires == days_from_today(30)
        yield user


def test_payment_on_last_paid_day_causes_no_prompt(user, shop):
    """A subscriber who pays on day 60, the last paid day, is never interrupted by the dialog.

    Each start renews the license for 30 days, but at most until day 74, when the grace period ends.
    The application starts on days 26, 52, 60 and 61.
    """
    expiry = user.start_without_prompt(after_days=26)
    assert expiry == days_from_today(30)
    expiry = user.start_without_prompt(after_days=26)
    assert expiry == days_from_today(22)
    expiry = user.start_without_prompt(after_days=8)
    assert expiry == days_from_today(14)
    shop.renew(user.key, days_from_today(30))
    expiry = user.start_without_prompt(after_days=1)
    assert expiry == days_from_today(30)


@pytest.mark.long(each_python=True)
def test_expired_license_falls_back_to_trial_only_if_renewal_is_refused(user, shop, local_license):
    """The subscriber's 30-day license expires twice while the application is not in use."""
    local_license.write_trial("SKETCH", days=10, shipped=True)

    # The first time, the shop renews it, so the trial is not used.
    with wait_for_lease(user.start_app(after_days=35)) as lease:
        assert lease.is_trial is False
        assert lease.license_expires == days_from_today(30)

    # The second time, the shop refuses. The trial starts, and the user is told why.
    shop.block(user.key)
    assert (
        "10 days left" in user.start_with_reminder(after_days=35, message="no longer valid").heading
    )

    # The next start continues the trial without a reminder.
    expiry = user.start_without_prompt()
    assert expiry == days_from_today(10)


@pytest.mark.long(each_python=True)
def test_fallback_to_trial_reports_unreachable_shop_and_offers_retry(user, local_license):
    local_license.write_trial("SKETCH", days=20, shipped=True)
    user.is_online = False
    # The 30-day license has expired. "email its ID" is part of the advice for offline computers.
    dialog = user.start_app(after_days=35)
    page = wait_for_page(dialog, PageKind.LEASE, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None
    user.is_online = True
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.LEASE, "is licensed")


def test_subscription_covers_new_major_version_while_offline(user):
    user.is_online = False
    expiry = user.start_without_prompt(version="2.0")
    assert expiry == days_from_today(30)


@pytest.mark.long(each_python=True)
def test_first_start_after_missed_payment_gets_rest_of_grace_period(user):
    """The subscription is paid for 60 days, followed by a 14-day grace period."""
    expiry = user.start_without_prompt(after_days=63)
    assert expiry == days_from_today(11)


@pytest.mark.long(each_python=True)
def test_shop_outage_prompts_only_near_expiry_without_purchase_button(user):
    """A subscriber who cannot reach the shop is offered a retry, not asked to buy again.

    The license lasts 30 days. "email its ID" is part of the advice for offline computers.
    """
    user.is_online = False
    # Day 23: a week is left, so there is no prompt yet.
    expiry = user.start_without_prompt(after_days=23)
    assert expiry == days_from_today(7)

    # Day 24: a reminder appears.
    assert (
        find_purchase_button(user.start_with_reminder(after_days=1, message="email its ID")) is None
    )

    # Day 31: the license has expired.
    dialog = user.start_app(after_days=7)
    page = wait_for_page(dialog, PageKind.NO_LICENSE, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None

    # Once the shop is reachable, a retry renews the license.
    user.is_online = True
    dialog.press(ButtonAction.RETRY)
    with user.hold_lease(dialog) as lease:
        assert lease.license_expires == days_from_today(30)


def test_expired_license_is_renewed_silently_at_startup(user):
    """The license expires on day 30. The new one lasts until day 74: 60 paid, plus 14 of grace."""
    expiry = user.start_without_prompt(after_days=45)
    assert expiry == days_from_today(29)


@pytest.mark.long(each_python=True)
def test_blocked_key_is_reported_only_near_and_after_license_expiry(user, shop):
    """The installed license is valid for 30 more days."""
    shop.block(user.key)
    expiry = user.start_without_prompt(after_days=1)
    assert expiry == days_from_today(29)
    user.start_with_reminder(after_days=25, message="This key is no longer valid.")
    wait_for_page(user.start_app(after_days=5), PageKind.NO_LICENSE, "This key is no longer valid.")


@pytest.mark.long(each_python=True)
def test_unpaid_subscription_is_reported_only_near_and_after_expiry(user):
    """The subscription is paid for 60 days, followed by a 14-day grace period."""
    message = f"This key expired on {days_from_today(74)}."

    # Days 60 and 61: the grace period starts without a prompt.
    expiry = user.start_without_prompt(after_days=60)
    assert expiry == days_from_today(14)
    expiry = user.start_without_prompt(after_days=1)
    assert expiry == days_from_today(13)

    # Day 68: a reminder names the expiry date, and suggests renewing.
    assert (
        user.start_with_reminder(after_days=7, message=str(days_from_today(13))).default
        is ButtonAction.RENEW
    )

    # Day 75: the license has expired, and the dialog offers a purchase.
    assert find_purchase_button(
        wait_for_page(user.start_app(after_days=7), PageKind.NO_LICENSE, message)
    )


@pytest.mark.long(each_python=True)
def test_key_deactivated_in_dialog_can_be_activated_on_new_laptop(user):
    """The key allows one computer, so the old laptop must release its activation first."""
    with (
        user.hold_lease(user.start_app()) as lease,
        DialogController.for_lease(lease, None, user.product) as window,
    ):
        # Wait until the license window has a Deactivate button.
        wait_for_page(window, PageKind.LEASE, "Action.DEACTIVATE")
        window.press(ButtonAction.DEACTIVATE)
        wait_for_page(window, PageKind.DEACTIVATION)
        window.press(ButtonAction.CONFIRM_DEACTIVATION)
        wait_for_page(window, PageKind.LEASE, "deactivated")
        assert not lease.valid

    # The old laptop now prompts for a key instead of reactivating itself.
    wait_for_page(user.start_app(after_days=1), PageKind.NO_LICENSE, "License key")

    user.laptop = "new"
    with user.hold_lease(user.enter_license_key()) as lease:
        assert lease.license_expires == days_from_today(30)


@pytest.mark.long(each_python=True)
def test_new_laptop_can_activate_once_old_laptop_license_expires(user, local_license):
    """The key allows one computer, and the old laptop's license is valid for 30 more days."""
    user.laptop = "new"
    local_license.move_clock(days=30)
    wait_for_page(user.enter_license_key(), PageKind.NO_LICENSE, "maximum number")
    local_license.move_clock(days=1)
    with user.hold_lease(user.enter_license_key()) as lease:
        assert lease.license_expires == days_from_today(30)


@pytest.mark.long(each_python=True)
def test_laptop_released_by_support_does_not_reactivate_itself(user, shop):
    """It keeps its 30-day license without renewing it, and a new laptop can use the key."""
    shop.release(user.key, computer_id())
    expiry = user.start_without_prompt(after_days=1)
    assert expiry == days_from_today(29)
    assert json.loads(shop.show(user.key))["in_use_on"] == []
    user.start_with_reminder(after_days=25, message="moved to another computer")
    user.laptop = "new"
    with user.hold_lease(user.enter_license_key()) as lease:
        assert lease.license_expires == days_from_today(30)


class HeadlessApplication:
    """An application without a dialog, which calls the shop directly instead of over HTTP."""

    def __init__(self, shop, local_license):
        self._local_license = local_license
        self._product = Product("Sketch", activate=self._request_license, renews=True)
        self._shop = shop
        self._license_options = local_license.arguments

    def _request_license(self, key, computer):
        try:
            return self._shop.activate_online(key, computer)
        except example.RequestRejected as refusal:
            raise ActivationRefused(str(refusal)) from None

    def activate_key(self, key):
        activate_license(key, product=self._product, **self._license_options)

    def expiry_after_renewal(self, after_days, version="1"):
        """Advance the clock, try to renew, and return the expiry date, or None if unlicensed."""
        self._local_license.move_clock(days=after_days)
        renew_license(product=self._product, **self._license_options)
        try:
            with checkout("SKETCH", version=version, **self._license_options) as lease:
                return lease.license_expires
        except ConfigError:
            return None


@pytest.fixture
def service(shop, local_license, monkeypatch):
    monkeypatch.setattr(example, "_today", read_today)
    return HeadlessApplication(shop, local_license)


def test_headless_renewal_follows_missed_payment_late_payment_and_refund(service, shop):
    key = shop.subscribe("17", "Example Ltd", computers=1, last_day=days_from_today(30))
    service.activate_key(key)
    # The 30 paid days are followed by a 14-day grace period.
    assert service.expiry_after_renewal(after_days=35) == days_from_today(9)
    assert service.expiry_after_renewal(after_days=9) == days_from_today(0)
    assert service.expiry_after_renewal(after_days=1) is None

    # A late payment restores the license within an hour, for any version.
    shop.renew(key, days_from_today(365))
    assert service.expiry_after_renewal(after_days=1 / 24, version="2") == days_from_today(30)

    # After a refund, the installed license runs out and is not renewed.
    shop.block(key)
    assert service.expiry_after_renewal(after_days=30) == days_from_today(0)
    assert service.expiry_after_renewal(after_days=1) is None
    assert json.loads(shop.show(key))["last_asked"] == {computer_id(): str(days_from_today(0))}


def test_renewal_delivers_version_upgrade_of_purchased_key(service, shop):
    key = shop.sell("17", "Example Ltd")
    service.activate_key(key)
    # The key covers only version 1, so version 2 is unlicensed until the upgrade.
    assert service.expiry_after_renewal(after_days=1, version="2") is None
    shop.upgrade(key, "2")
    # Two days of the one-year term have passed.
    assert service.expiry_after_renewal(after_days=1, version="2") == days_from_today(363)
