"""A subscriber's applications on a virtual clock, without dialog or renewal threads.

License keys, files, leases and dialog pages are real. The windows and the web shop are stubs.
"""
# ruff: noqa: D102 - stub methods mirror the interfaces that they replace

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

MINUTE_S = 60
HOUR_S = 3600
DAY_S = 86_400
START_S = datetime(2031, 3, 3, 9, tzinfo=UTC).timestamp()


class InlineBackgroundCall:
    """A `BackgroundCall` without a thread. It runs immediately, unless it is put in ``queue``."""

    def __init__(self, call, discard=lambda _: None, *, queue=None):
        self._discard = discard
        self._call = call
        self.is_done = False
        if queue is None:
            self.run()
        else:
            queue.append(self)

    def run(self):
        """Call the function, and store its result or exception for `pop_result`."""
        self._result = None
        self._error = None
        try:
            self._result = self._call()
        except Exception as error:  # noqa: BLE001 - `pop_result` raises it
            self._error = error
        self._call = None
        self.is_done = True

    def pop_result(self):
        if self._error is not None:
            raise self._error
        return self._result

    def cancel(self):
        """Pass an unwanted result to the ``discard`` callback for cleanup."""
        if self.is_done and self._error is None:
            self._discard(self._result)


class StubReminderWindow:
    """The `View` of an expiry reminder, which records its page instead of displaying it."""

    def __init__(self, app):
        self.pressed = deque()
        self._app = app
        self.is_closed = False
        self.page = None

    def is_open(self):
        return True

    def load(self):
        pass

    def draw(self, _title, page):
        """Store the page. On the first draw, record the time at which the reminder appeared."""
        if self.page is None:
            self._app.subscriber.reminder_times.append(self._app.subscriber.now)
        self.page = page

    def read_field(self):
        return ""

    def close(self):
        self.is_closed = True


class SimulatedApplication:
    """An application that calls ``acquire``, and shows expiry reminders while it runs.

    Attributes:
        page: The page of the ``acquire`` dialog, or None once the dialog has finished.
        lease: The result of ``acquire``, or None until then.
        reminder_window: The open reminder of the running application, if any.
    """

    def __init__(self, subscriber, feature, product, **arguments):
        self.subscriber = subscriber
        self.lease = None
        self.page = None
        self.reminder_window = None
        arguments = subscriber.local_license.arguments | arguments
        self.dialog = DialogController(feature, None, arguments, product).__enter__()
        self.reminder = None
        self.process_events()

    def process_events(self):
        """Simulate six turns of the GUI event loop, which is enough for the windows to settle.

        The ``acquire`` dialog runs until it yields a lease. After that, the expiry reminder runs.
        """
        for _ in range(6):
            if self.reminder is not None:
                self.reminder.step()
            elif not self.dialog.is_done:
                was_on_lease_page = self.shows_page(PageKind.LEASE)
                self.page = self.dialog.advance()
                # At startup, the dialog's lease page serves as the expiry reminder.
                if self.shows_page(PageKind.LEASE) and not was_on_lease_page:
                    self.subscriber.reminder_times.append(self.subscriber.now)
            else:
                self.lease = self.dialog.take_lease()
                self.page = None
                self.dialog.__exit__()
                self.reminder = reminder.ExpiryReminder(self.dialog, self._open_window)
        if self.reminder_window is not None and self.reminder_window.is_closed:
            self.reminder_window = None

    def shows_page(self, page_kind):
        """Return whether the ``acquire`` dialog is showing this kind of page."""
        return self.page is not None and self.page.state is page_kind

    def _open_window(self):
        self.reminder_window = StubReminderWindow(self)
        return self.reminder_window

    def press(self, action, text=""):
        """Press a button in the reminder window if it is open, or in the ``acquire`` dialog."""
        if self.reminder_window is not None:
            self.reminder_window.pressed.append(action)
        else:
            self.dialog.press(action, text)
        self.process_events()

    def dismiss_reminder(self):
        """Close the expiry reminder, if one is showing."""
        if self.reminder_window is not None or self.shows_page(PageKind.LEASE):
            self.press(ButtonAction.CLOSE)

    @property
    def is_licensed(self):
        return self.lease is not None and self.lease.valid

    def exit(self):
        """Close the dialog, check in the lease, and let the reminder notice the check-in."""
        self.subscriber.apps.remove(self)
        self.dialog.__exit__()
        if self.lease is not None:
            self.lease.checkin()
            self.reminder.step()


class SimulatedSubscriber:
    """A customer's computer, which activates and renews license keys at a stub web shop.

    Attributes:
        shop_handler: Takes a license key, and returns the license text or raises. By default,
            it issues feature F for 30 days.
        deactivation_handler: Called with each key that is deactivated.
        shop_requests: The time and key of each activation or renewal request.
        reminder_times: When each expiry reminder appeared.
        apps: The running applications.
        opened_links: The URLs that would have opened in a browser.
    """

    def __init__(self, local_license, monkeypatch):
        """Set up a shop for 30-day licenses, and simulate the client's clock and threads."""
        self.local_license = local_license
        self.now = START_S
        self.shop_handler = lambda _key: local_license.issue("F", days=30)
        self.deactivation_handler = lambda _key: None
        self.shop_requests = []
        self.reminder_times = []
        self.apps = []
        self.opened_links = []
        self._renewer_ticks = []
        self._queued_checks = deque()

        monkeypatch.setattr(wall_clock, "read_clock", lambda: self.now)
        freeze_issuing_clock(monkeypatch.setattr)
        monkeypatch.setattr(settings_monitor, "monotonic", lambda: self.now)
        # Reading the settings at every step would slow the simulated years down.
        monkeypatch.setattr(settings_monitor, "POLL_INTERVAL_S", 6 * HOUR_S)

        # Run background work on the test's thread.
        for module in (background, reminder, keyring, api):
            monkeypatch.setattr(module, "BackgroundCall", InlineBackgroundCall)
        # Renewal checks run only after ``acquire`` has returned, as with a slow shop.
        monkeypatch.setattr(
            renewer,
            "BackgroundCall",
            lambda call: InlineBackgroundCall(call, queue=self._queued_checks),
        )
        monkeypatch.setattr(renewer, "repeat", lambda tick, *_: self._renewer_ticks.append(tick))
        monkeypatch.setattr(renewer, "STARTUP_RENEWAL_WAIT_S", 0.0)
        # The renewer must not mistake a stalled test machine for waking from sleep.
        monkeypatch.setattr(renewer, "DELAY_AFTER_WAKE_S", 3600.0)

        monkeypatch.setattr(desktop, "open_link", lambda link: not self.opened_links.append(link))
        cache_license_checks(monkeypatch.setattr)
        self.product = self.make_product()

    def make_product(self, **overrides):
        """Return a subscription `Product` whose callbacks go to the stub shop."""
        defaults = {
            "buy_url": "https://shop.test/buy",
            "renews": True,
            "activate": self._request_license,
        }
        defaults["deactivate"] = lambda key, _: self.deactivation_handler(key)
        return Product("Sketch", **(defaults | overrides))

    def _request_license(self, key, _computer_id):
        self.shop_requests.append((self.now, key))
        return self.shop_handler(key)

    def fail_shop_requests(self, error):
        """Make all later activation and renewal requests raise ``error``."""

        def raise_error(_key):
            raise error

        self.shop_handler = raise_error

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
        """Start an application. With ``run_due_work=False``, its renewal check does not run yet."""
        app = SimulatedApplication(self, feature, self.product, **arguments)
        self.apps.append(app)
        if run_due_work:
            self.run_due_work()
        return app

    def jump_clock(self, seconds):
        """Move the clock without running renewals or event loops."""
        self.now += seconds
        self.local_license.move_clock(days=seconds / DAY_S)

    def queue_renewal_checks(self):
        """Tick each renewer so that it queues any due check. Remove renewers that have stopped."""
        self._renewer_ticks = [tick for tick in self._renewer_ticks if tick()]

    def run_due_work(self):
        """Run due renewal checks and every application's event loop, without moving the clock."""
        self.queue_renewal_checks()
        for _ in range(2):
            self.run_renewal_checks()
            for app in self.apps:
                app.process_events()

    def run_renewal_checks(self):
        """Run the queued renewal checks, and propagate their exceptions."""
        while self._queued_checks:
            check = self._queued_checks.popleft()
            check.run()
            check.pop_result()

    def drop_renewal_checks(self):
        """Discard the queued renewal checks, as if the application had exited before they ran."""
        self._queued_checks.clear()

    def advance(self, seconds, step_s=MINUTE_S):
        """Advance the clock in whole steps, running renewals and event loops after each step."""
        for _ in range(int(seconds // step_s)):
            self.jump_clock(step_s)
            self.run_due_work()

    def exit_apps(self):
        for app in tuple(self.apps):
            app.exit()


@pytest.fixture
def subscriber(local_license, monkeypatch):
    """A `SimulatedSubscriber` who has not activated a key yet."""
    subscriber = SimulatedSubscriber(local_license, monkeypatch)
    yield subscriber
    subscriber.exit_apps()
