"""A subscriber's life with the example shop: through the dialog's states, and without windows."""
# ruff: noqa: D102, F811 - helpers of the tests, and fixtures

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
from tests.support.fixtures.dialogs import (  # noqa: F401
    environ,
    find_purchase_button,
    wait_for_lease,
    wait_for_page,
)
from tests.support.fixtures.example_shop import activation_url, shop  # noqa: F401
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until


def day(days):
    return read_today() + timedelta(days)


class Subscriber:
    """A user with laptops, who has paid for 60 days."""

    def __init__(self, shop, activation_url, local_license, monkeypatch, stack):
        self._local, self._stack, self._url = local_license, stack, activation_url
        self._uuids, self.laptop, self.is_online = {}, "old", True
        monkeypatch.setattr(example, "_today", read_today)
        monkeypatch.setattr(
            "palclient.platforms.machine.read_firmware_uuid",
            lambda: self._uuids.setdefault(self.laptop, str(uuid4())),
        )
        # The shop answers in time for the reminder, however slow this machine is.
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", WAIT_TIMEOUT_S)
        self.key = shop.subscribe("17", "Example Ltd", 1, day(60))
        self.product = Product(
            "Sketch",
            buy_url="https://shop.test/buy",
            activate=partial(self._call, activation.activate),
            deactivate=partial(self._call, activation.deactivate),
            renews=True,
        )

    def _call(self, function, key, computer):
        if not self.is_online:
            raise httpx.ConnectError("Network is unreachable")
        return function(key, computer, self._url)

    def starts(self, after_days=0, version="1.0"):
        self._local.move_clock(days=after_days)
        own = {"license_file": self._local.path.with_name(self.laptop), "version": version}
        dialog = DialogController("SKETCH", None, self._local.arguments | own, self.product)
        return self._stack.enter_context(dialog)

    def types_the_key(self):
        wait_for_page(dialog := self.starts(), PageKind.NO_LICENSE, "License key")
        dialog.press(ButtonAction.ACTIVATE, self.key)
        return dialog

    @contextmanager
    def works(self, dialog):
        """Yield the lease once the renewal of the start is over."""
        with wait_for_lease(dialog) as lease:
            wait_until(lambda: dialog.keys.renewer._check.is_done, "the renewal")
            yield lease

    def notices_nothing(self, after_days=0, version="1.0"):
        """Start the program, which must ask nothing; return the last day of its license."""
        dialog = self.starts(after_days, version)

        def has_started():
            page = dialog.advance()
            assert page is None or page.state is PageKind.CONNECTING, page
            return dialog.is_done

        wait_until(has_started, "the start")
        with self.works(dialog) as lease:
            return lease.license_expires

    def is_reminded(self, after_days, words):
        page = wait_for_page(dialog := self.starts(after_days), PageKind.LEASE, words)
        dialog.press(ButtonAction.CONTINUE)
        with self.works(dialog):
            return page


@pytest.fixture
def user(shop, activation_url, local_license, monkeypatch):
    with ExitStack() as stack:
        user = Subscriber(shop, activation_url, local_license, monkeypatch, stack)
        with user.works(user.types_the_key()) as lease:
            assert lease.license_expires == day(30)
        yield user


def test_who_pays_on_the_last_day_notices_nothing(user, shop):
    assert user.notices_nothing(after_days=26) == day(30)
    assert user.notices_nothing(after_days=26) == day(22)
    assert user.notices_nothing(after_days=8) == day(14)
    shop.renew(user.key, day(30))
    assert user.notices_nothing(after_days=1) == day(30)


def test_an_unused_trial_is_not_spent_after_a_holiday(user, shop, local_license):
    local_license.write_trial("SKETCH", days=10, shipped=True)
    with wait_for_lease(user.starts(after_days=35)) as lease:
        assert lease.is_trial is False
        assert lease.license_expires == day(30)
    shop.block(user.key)
    assert "10 days left" in user.is_reminded(35, "no longer valid").heading
    assert user.notices_nothing() == day(10)


def test_an_unused_trial_does_not_hide_that_the_shop_is_away(user, local_license):
    local_license.write_trial("SKETCH", days=20, shipped=True)
    user.is_online = False
    page = wait_for_page(dialog := user.starts(after_days=35), PageKind.LEASE, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None
    user.is_online = True
    dialog.press(ButtonAction.RETRY)
    wait_for_page(dialog, PageKind.LEASE, "is licensed")


def test_a_major_release_is_not_noticed_even_without_the_shop(user):
    user.is_online = False
    assert user.notices_nothing(version="2.0") == day(30)


def test_who_was_away_when_the_card_failed_gets_the_days_of_grace(user):
    assert user.notices_nothing(after_days=63) == day(11)


def test_an_outage_is_noticed_only_in_the_last_days_and_sells_nothing(user):
    user.is_online = False
    assert user.notices_nothing(after_days=23) == day(7)
    assert find_purchase_button(user.is_reminded(1, "email its ID")) is None
    page = wait_for_page(dialog := user.starts(after_days=7), PageKind.NO_LICENSE, "email its ID")
    assert page.default == ButtonAction.RETRY
    assert find_purchase_button(page) is None
    user.is_online = True
    dialog.press(ButtonAction.RETRY)
    with user.works(dialog) as lease:
        assert lease.license_expires == day(30)


def test_a_license_that_ran_out_in_a_holiday_is_renewed_at_the_start(user):
    assert user.notices_nothing(after_days=45) == day(29)


def test_a_refund_is_told_in_the_last_days_and_at_the_end(user, shop):
    shop.block(user.key)
    assert user.notices_nothing(after_days=1) == day(29)
    user.is_reminded(25, "This key is no longer valid.")
    wait_for_page(user.starts(after_days=5), PageKind.NO_LICENSE, "This key is no longer valid.")


def test_a_cancelled_subscription_is_told_in_the_last_days_and_at_the_end(user):
    words = f"This key expired on {day(74)}."
    assert user.notices_nothing(after_days=60) == day(14)
    assert user.notices_nothing(after_days=1) == day(13)
    assert user.is_reminded(7, str(day(13))).default is ButtonAction.RENEW
    assert find_purchase_button(
        wait_for_page(user.starts(after_days=7), PageKind.NO_LICENSE, words)
    )


def test_a_key_moves_to_a_new_laptop(user):
    with (
        user.works(user.starts()) as lease,
        DialogController.for_lease(lease, None, user.product) as window,
    ):
        wait_for_page(window, PageKind.LEASE, "Action.DEACTIVATE")
        window.press(ButtonAction.DEACTIVATE)
        wait_for_page(window, PageKind.DEACTIVATION)
        window.press(ButtonAction.CONFIRM_DEACTIVATION)
        wait_for_page(window, PageKind.LEASE, "deactivated")
        assert not lease.valid
    wait_for_page(user.starts(after_days=1), PageKind.NO_LICENSE, "License key")
    user.laptop = "new"
    with user.works(user.types_the_key()) as lease:
        assert lease.license_expires == day(30)


def test_the_place_of_a_dead_laptop_is_free_when_its_license_has_ended(user, local_license):
    user.laptop = "new"
    local_license.move_clock(days=30)
    wait_for_page(user.types_the_key(), PageKind.NO_LICENSE, "maximum number")
    local_license.move_clock(days=1)
    with user.works(user.types_the_key()) as lease:
        assert lease.license_expires == day(30)


def test_support_frees_a_place_at_once_and_the_laptop_does_not_take_it_back(user, shop):
    shop.release(user.key, computer_id())
    assert user.notices_nothing(after_days=1) == day(29)
    assert json.loads(shop.show(user.key))["in_use_on"] == []
    user.is_reminded(25, "moved to another computer")
    user.laptop = "new"
    with user.works(user.types_the_key()) as lease:
        assert lease.license_expires == day(30)


class Service:
    """A program without windows, which calls the shop's functions in this process."""

    def __init__(self, shop, local_license):
        self._local = local_license
        self._product = Product("Sketch", activate=self._ask, renews=True)
        self._shop = shop
        self._files = local_license.arguments

    def _ask(self, key, computer):
        try:
            return self._shop.activate_online(key, computer)
        except example.RequestRejected as refusal:
            raise ActivationRefused(str(refusal)) from None

    def activates(self, key):
        activate_license(key, product=self._product, **self._files)

    def runs_until(self, after_days, version="1"):
        """Renew, and return the last day of the license; None if there is none."""
        self._local.move_clock(days=after_days)
        renew_license(product=self._product, **self._files)
        try:
            with checkout("SKETCH", version=version, **self._files) as lease:
                return lease.license_expires
        except ConfigError:
            return None


@pytest.fixture
def service(shop, local_license, monkeypatch):
    monkeypatch.setattr(example, "_today", read_today)
    return Service(shop, local_license)


def test_a_program_without_windows_through_a_failed_card_a_release_and_a_refund(service, shop):
    service.activates(key := shop.subscribe("17", "Example Ltd", 1, day(30)))
    assert service.runs_until(after_days=35) == day(9)
    assert service.runs_until(after_days=9) == day(0)
    assert service.runs_until(after_days=1) is None
    shop.renew(key, day(365))
    assert service.runs_until(after_days=1 / 24, version="2") == day(30)
    shop.block(key)
    assert service.runs_until(after_days=30) == day(0)
    assert service.runs_until(after_days=1) is None
    assert json.loads(shop.show(key))["last_asked"] == {computer_id(): str(day(0))}


def test_the_upgrade_of_a_bought_key_arrives_by_itself(service, shop):
    service.activates(key := shop.sell("17", "Example Ltd"))
    assert service.runs_until(after_days=1, version="2") is None
    shop.upgrade(key, "2")
    assert service.runs_until(after_days=1, version="2") == day(363)
