"""A subscriber's programs on a virtual clock, without threads of the dialog or of the renewal.

The keys, their files, the leases and the dialog's pages are real. Only the windows are left out.
"""
# ruff: noqa: D102 - helpers of the tests

from collections import deque
from datetime import UTC, datetime

import pytest

from palclient import Product, activate_license, renew_license
from palclient.client import wall_clock
from palclient.dialog import reminder
from palclient.dialog.controller import background, settings_monitor
from palclient.dialog.controller.dialog_controller import ButtonAction, DialogController, PageKind
from palclient.dialog.services import desktop
from palclient.keys import api, keyring, renewer
from tests.support.publisher_clock import freeze_issuing_clock
from tests.support.simulated.license_cache import cache_license_checks

MINUTE_S, HOUR_S, DAY_S = 60, 3600, 86_400
START_S = datetime(2031, 3, 3, 9, tzinfo=UTC).timestamp()


class InlineBackgroundCall:
    """A ``BackgroundCall`` that runs at once, or else when ``queue`` is worked off."""

    def __init__(self, call, discard=lambda _: None, *, queue=None):
        self._discard = discard
        self._call, self.is_done = call, False
        if queue is None:
            self.run()
        else:
            queue.append(self)

    def run(self):
        self._result = self._error = None
        try:
            self._result = self._call()
        except Exception as error:  # noqa: BLE001 - `pop_result` raises it
            self._error = error
        self._call, self.is_done = None, True

    def pop_result(self):
        if self._error is not None:
            raise self._error
        return self._result

    def cancel(self):
        if self.is_done and self._error is None:
            self._discard(self._result)


class StubReminderWindow:
    """The ``View`` of a reminder."""

    def __init__(self, app):
        self.pressed, self._program, self.is_closed = deque(), app, False
        self.page = None

    def is_open(self):
        return True

    def load(self):
        pass

    def draw(self, _title, page):
        if self.page is None:
            self._program.subscriber.reminder_times.append(self._program.subscriber.now)
        self.page = page

    def read_field(self):
        return ""

    def close(self):
        self.is_closed = True


class SimulatedApplication:
    """A program that calls ``acquire``. ``page`` is what that shows, until there is a ``lease``."""

    def __init__(self, subscriber, feature, product, **arguments):
        self.subscriber, self.lease, self.page, self.reminder_window = subscriber, None, None, None
        arguments = subscriber.local_license.arguments | arguments
        self.dialog = DialogController(feature, None, arguments, product).__enter__()
        self.reminder = None
        self.process_events()

    def process_events(self):
        """Let the program's event loop run until nothing changes. The user closes no window."""
        for _ in range(6):
            if self.reminder is not None:
                self.reminder.step()
            elif not self.dialog.is_done:
                before, self.page = self.page, self.dialog.advance()
                if self.shows_page(PageKind.LEASE) and (
                    before is None or before.state is not PageKind.LEASE
                ):
                    self.subscriber.reminder_times.append(self.subscriber.now)
            else:
                self.lease, self.page = self.dialog.take_lease(), None
                self.dialog.__exit__()
                self.reminder = reminder.ExpiryReminder(self.dialog, self._open_window)
        if self.reminder_window is not None and self.reminder_window.is_closed:
            self.reminder_window = None

    def shows_page(self, state):
        return self.page is not None and self.page.state is state

    def _open_window(self):
        self.reminder_window = StubReminderWindow(self)
        return self.reminder_window

    def press(self, action, text=""):
        """Press a button of the reminder, or else of the dialog of ``acquire``."""
        if self.reminder_window is not None:
            self.reminder_window.pressed.append(action)
        else:
            self.dialog.press(action, text)
        self.process_events()

    def dismiss_reminder(self):
        """Close a reminder, if there is one."""
        if self.reminder_window is not None or self.shows_page(PageKind.LEASE):
            self.press(ButtonAction.CLOSE)

    @property
    def is_licensed(self):
        return self.lease is not None and self.lease.valid

    def exit(self):
        self.subscriber.apps.remove(self)
        self.dialog.__exit__()
        if self.lease is not None:
            self.lease.checkin()
            self.reminder.step()


class SimulatedSubscriber:
    """``shop(key)`` answers for the publisher. ``calls`` has the time and key of each call."""

    def __init__(self, local_license, monkeypatch):
        self.local_license, self.now = local_license, START_S
        self.shop_handler = lambda _key: local_license.issue("F", days=30)
        self.deactivation_handler = lambda _key: None
        self.shop_requests, self.reminder_times, self.apps, self.opened_links = [], [], [], []
        self._ticks, self._checks = [], deque()
        monkeypatch.setattr(wall_clock, "read_clock", lambda: self.now)
        freeze_issuing_clock(monkeypatch.setattr)
        monkeypatch.setattr(settings_monitor, "monotonic", lambda: self.now)
        # Reading the settings at every step would slow the simulated years down.
        monkeypatch.setattr(settings_monitor, "POLL_INTERVAL_S", 6 * HOUR_S)
        for module in (background, reminder, keyring, api):
            monkeypatch.setattr(module, "BackgroundCall", InlineBackgroundCall)
        # A check of the keys runs only after ``acquire`` has returned, as with a slow shop.
        monkeypatch.setattr(
            renewer, "BackgroundCall", lambda call: InlineBackgroundCall(call, queue=self._checks)
        )
        monkeypatch.setattr(renewer, "repeat", lambda tick, *_: self._ticks.append(tick))
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", 0.0)
        # A stall of the machine is no sleep.
        monkeypatch.setattr(renewer, "DELAY_AFTER_WAKE_S", 3600.0)
        monkeypatch.setattr(desktop, "open_link", lambda link: not self.opened_links.append(link))
        cache_license_checks(monkeypatch.setattr)
        self.product = self.make_product()

    def make_product(self, **members):
        usual = {"buy_url": "https://shop.test/buy", "renews": True, "activate": self._activate}
        usual["deactivate"] = lambda key, _: self.deactivation_handler(key)
        return Product("Sketch", **(usual | members))

    def _activate(self, key, _computer):
        self.shop_requests.append((self.now, key))
        return self.shop_handler(key)

    def fail_shop_requests(self, error):
        def shop(_key):
            raise error

        self.shop_handler = shop

    @property
    def license_options(self):
        return {
            "license_file": self.local_license.path,
            "publisher_keys": self.local_license.publisher_keys,
        }

    def activate_key(self, key="KEY-12345"):
        activate_license(key, product=self.product, **self.license_options)

    def renew_license(self):
        return renew_license(product=self.product, **self.license_options)

    def start_app(self, feature="F", *, run_due_work=True, **arguments):
        self.apps.append(app := SimulatedApplication(self, feature, self.product, **arguments))
        if run_due_work:
            self.run_due_work()
        return app

    def jump_clock(self, seconds):
        self.now += seconds
        self.local_license.move_clock(days=seconds / DAY_S)

    def queue_renewal_checks(self):
        """Let the renewal threads start the checks that are due, which do not run yet."""
        self._ticks = [tick for tick in self._ticks if tick()]

    def run_due_work(self):
        """Let the threads and event loops of all programs do what is due now."""
        self.queue_renewal_checks()
        for _ in range(2):
            self.run_renewal_checks()
            for app in self.apps:
                app.process_events()

    def run_renewal_checks(self):
        while self._checks:
            (check := self._checks.popleft()).run()
            check.pop_result()

    def drop_renewal_checks(self):
        """Forget the checks that have not run, as when their program exits at once."""
        self._checks.clear()

    def advance(self, seconds, step_s=MINUTE_S):
        for _ in range(int(seconds // step_s)):
            self.jump_clock(step_s)
            self.run_due_work()

    def exit_apps(self):
        for app in tuple(self.apps):
            app.exit()


@pytest.fixture
def subscriber(local_license, monkeypatch):
    yield (subscriber := SimulatedSubscriber(local_license, monkeypatch))
    subscriber.exit_apps()
