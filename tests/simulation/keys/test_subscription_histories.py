"""Seeded histories of a subscription, on a virtual clock. Each checks three invariants:

- A user who has paid has a license once the application has run for two hours with a working shop.
- With dialogs, a user who ran the application for two minutes in the last ``remind_days`` before
  an expiry has seen a reminder.
- The shop gets no more requests than the documented renewal schedule allows.
"""

from collections import Counter, defaultdict
from datetime import UTC, datetime
from math import inf
from random import Random

import pytest

from palclient import ActivationRefused, PalError, checkout
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.keys.keyring import Keyring
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S, START_S
from tests.support.systems import skip_on_wine

USAGE_PATTERNS = ("daily", "monthly", "offline", "always open")
# A real application checks every minute. To save time, a history stops at every due request only in
# the first hours after a change, such as a start or a payment. Otherwise it takes long steps.
DETAILED_PERIOD_S = 3 * HOUR_S
MAX_STEP_S = 20 * HOUR_S


def end_of_day(at):
    return (at // DAY_S + 1) * DAY_S


class SubscriptionSimulation:
    """A user and a web shop, with random outages and failed payments. Times are Unix timestamps."""

    def __init__(self, subscriber, monkeypatch, seed, days):
        """Derive a product, a user's habits, and ``days`` days of shop failures from the seed."""
        self.subscriber = subscriber
        self.random = Random(seed)
        self.ends_at = START_S + days * DAY_S
        rng = self.random
        # Any 12 consecutive seeds cover each usage pattern twice with dialogs, and once without.
        self.usage_pattern = USAGE_PATTERNS[seed % 4]
        self.has_dialogs = seed // 4 % 3 < 2
        self.remind_days = rng.choice((7, 7, 3, 0))
        # The subscription is for the application (F), or for an add-on (G) to a perpetual license.
        self.feature = rng.choice("FFG")
        # Some applications get their add-on with ``checkout``, so it has no dialog of its own.
        self.acquired_feature = "F" if seed % 2 == 0 else self.feature
        self.term_days = 30 if days > 100 else 10
        subscriber.product = subscriber.make_product(remind_days=self.remind_days)
        subscriber.shop_handler = self._handle_shop_request
        self.key = "KEY-0"
        self.refunded_keys = set()

        # Schedule the unpaid bills, the shop's outages, and two times when the user enters a key.
        self.unpaid_periods = [
            self._random_period(2, 1.5 * self.term_days) for _ in range(days // 150 + 1)
        ]
        self.outages = [
            (*self._random_period(0.1, 6), rng.choice(("down", "slow", "login page")))
            for _ in range(days // 40 + 1)
        ]
        # Draw four (time, kind) pairs, and keep the first and the third in order of time.
        self.key_changes = sorted(
            (self._random_period(0, 0)[0], kind) for kind in ("refund", "evaluation") * 2
        )[::2]

        self.offline_until = 0.0
        self.paid_at = 0.0
        # All three are indexed by license key.
        self.expiry_times = defaultdict(float)
        self.last_requests = {}
        self.consecutive_failures = Counter()

        self.renew_pressed_at = -inf
        self.is_user_request = False
        self.run_periods = []
        self.event_counts = Counter()
        self.checked_expiry = 0.0
        self.early_requests = []

        # Mark renewals that the user triggers, which are exempt from the rate limits.
        renew_now = Keyring.renew_now
        monkeypatch.setattr(
            Keyring, "renew_now", lambda keyring: self._call_as_user(renew_now, keyring)
        )

    def _random_period(self, min_days, max_days):
        """Return the start and end of a random period that begins after the first day."""
        start = self.random.uniform(START_S + DAY_S, self.ends_at)
        return start, start + self.random.uniform(min_days, max_days) * DAY_S

    def _call_as_user(self, call, *arguments):
        """Make a call that the user requested, which is exempt from the renewal schedule."""
        self.is_user_request = True
        try:
            call(*arguments)
        finally:
            self.is_user_request = False

    # --- The shop ---

    def _handle_shop_request(self, key):
        """Return a license for the key, unless there is an outage or the key is not paid for."""
        now = self.subscriber.now
        local_license = self.subscriber.local_license
        self._check_request_interval(key)

        outage_kind = next((kind for start, end, kind in self.outages if start <= now < end), "")
        if now < self.offline_until or outage_kind == "down":
            self._record_request(key, "failure")
            raise OSError("no answer")
        if outage_kind == "login page":
            self._record_request(key, "failure")
            return "<html>Log in to the Wi-Fi</html>"
        if outage_kind == "slow":
            self.subscriber.jump_clock(self.random.randint(1, 25))

        # Refuse an unpaid or refunded key, and an evaluation key that was already used.
        is_unpaid = key == self.key and any(
            start <= now < end for start, end in self.unpaid_periods
        )
        if (
            is_unpaid
            or key in self.refunded_keys
            or (key == "EVALUATION" and self.expiry_times[key])
        ):
            self._record_request(key, "refusal")
            raise ActivationRefused("Not paid.")

        # Issue the license. The add-on G comes with a perpetual license for the application, F.
        self._record_request(key, "license", requested_at=now)
        days = self.term_days // 2 if key == "EVALUATION" else self.term_days
        self.expiry_times[key] = end_of_day(self.subscriber.now) + days * DAY_S
        perpetual_line = local_license.issue("F") if self.feature == "G" else ""
        return perpetual_line + local_license.issue(self.feature, days=days, vendor_string=key)

    def _record_request(self, key, outcome, requested_at=None):
        """Store the time and outcome of a key's latest request, and count consecutive failures."""
        self.last_requests[key] = (
            self.subscriber.shop_requests[-1][0] if requested_at is None else requested_at,
            outcome,
        )
        self.consecutive_failures[key] = (
            self.consecutive_failures[key] + 1 if outcome == "failure" else 0
        )
        self.event_counts[outcome] += 1

    def _check_request_interval(self, key):
        """Record a violation if this request comes earlier than the renewal schedule allows."""
        if self.is_user_request:
            return
        now = self.subscriber.now
        requested_at, outcome = self.last_requests[key]
        remaining_s = self.expiry_times[key] - now
        is_urgent = remaining_s <= (self.remind_days or 7) * DAY_S

        # The minimum interval depends on the last outcome. Failures back off exponentially, less up
        # to 10% of jitter.
        backoff_s = min(
            MINUTE_S * 2 ** min(self.consecutive_failures[key] - 1, 20),
            HOUR_S * (1 if is_urgent else 4),
        )
        min_interval_s = {
            "license": DAY_S,
            "refusal": HOUR_S if is_urgent else DAY_S,
            "failure": max(MINUTE_S, 0.9 * backoff_s),
        }[outcome]
        if remaining_s <= 0:
            min_interval_s = min(min_interval_s, HOUR_S)
        # After the user presses Renew, the client polls every minute for 15 minutes.
        if requested_at < self.renew_pressed_at + 15 * MINUTE_S:
            min_interval_s = MINUTE_S

        # The client would catch an AssertionError as a failure of the shop.
        if now - requested_at < min_interval_s - 0.01:
            self.early_requests.append(
                f"{key}, {now - requested_at} s after a {outcome}: {self._describe_time(now)}"
            )

    # --- The user ---

    def run_and_check_invariants(self):
        """Activate a key, then alternate between absence and use until the simulation ends."""
        subscriber = self.subscriber
        rng = self.random
        self._try_activate(self.key)
        while subscriber.now < self.ends_at:
            # Choose how long the application is closed, and how long it then runs. The shortest
            # run, 130 s, is just long enough to require a reminder.
            away_days, duration_s = {
                "daily": (rng.uniform(0.5, 3), rng.choice((130, HOUR_S, 8 * HOUR_S))),
                "monthly": (
                    rng.uniform(0.7, 1.4) * self.term_days,
                    rng.choice((130, 3 * HOUR_S)),
                ),
                "offline": (rng.uniform(1, 5), rng.choice((130, 3 * HOUR_S))),
                "always open": (0.01, 2 * self.term_days * DAY_S),
            }[self.usage_pattern]
            subscriber.jump_clock(round(away_days * DAY_S))

            # The network may come up only some time after the application starts.
            self.offline_until = subscriber.now + rng.choice((0, 0, 20, 10 * MINUTE_S))
            if self.usage_pattern == "offline" and rng.random() < 0.8:
                self.offline_until = subscriber.now + DAY_S
            self._run_application(min(duration_s, max(130, self.ends_at - subscriber.now)))

    def _try_activate(self, key):
        """Activate a key, and return whether that succeeded."""
        try:
            self._call_as_user(self.subscriber.activate_key, key)
        except PalError:
            return False
        return True

    def _run_application(self, duration_s):
        """Start the application, check the invariants at each step of the clock, and exit."""
        subscriber = self.subscriber
        started_at = subscriber.now
        stop_at = subscriber.now + duration_s
        run_period = [started_at, started_at]
        self.run_periods.append(run_period)
        self._check_reminder_preceded_expiry()
        if self.has_dialogs:
            for _ in range(self.random.choice((1, 1, 2))):
                subscriber.start_app(self.acquired_feature)
        while True:
            self._simulate_user_actions()
            if not self.has_dialogs:
                subscriber.renew_license()
            run_period[1] = subscriber.now
            assert self.early_requests == []
            self._check_paying_user_is_licensed(started_at)
            if subscriber.now >= stop_at:
                break
            step_s = self._next_step_time(started_at) - subscriber.now
            subscriber.jump_clock(max(1, min(step_s, MAX_STEP_S, stop_at - subscriber.now)))
            self._check_reminder_preceded_expiry()
            subscriber.run_due_work()
        subscriber.exit_apps()

    def _next_step_time(self, started_at):
        """Return the next time to simulate, skipping the periods in which nothing changes.

        Changes include outages, unpaid bills and expiries. Shortly after one, the simulation also
        stops at each scheduled renewal.
        """
        now = self.subscriber.now
        failure_periods = [*self.unpaid_periods, *self.outages]
        # The worst time for a request is just before an outage ends.
        changes = [at - 1 for start, end, *_ in failure_periods for at in (start, end)]
        changes += [started_at, self.renew_pressed_at, *self.expiry_times.values()]
        next_change = min((at for at in changes if at > now), default=inf)
        if not any(at <= now < at + DETAILED_PERIOD_S for at in changes):
            return next_change

        keyrings = [app.dialog.keys.keyring for app in self.subscriber.apps]
        if not keyrings:
            # No application is running, so compute the schedule from the stored keys.
            local_license = self.subscriber.local_license
            publisher_keys = tuple(map(bytes.fromhex, local_license.publisher_keys))
            keyring = Keyring(self.subscriber.product, str(local_license.path), publisher_keys)
            keyring._reschedule_renewals(keyring.read(), None)
            keyrings = [keyring]
        due_times = [keyring.next_call_at for keyring in keyrings]
        soonest = min((at if now < at < inf else now + MINUTE_S for at in due_times), default=inf)
        return min(soonest, next_change)

    def _simulate_user_actions(self):
        """Enter a new key if one is scheduled, and dismiss reminders, sometimes after paying."""
        now = self.subscriber.now
        # Each key change is (due time, kind). It stays scheduled until its key is activated.
        if self.key_changes and self.key_changes[0][0] <= now:
            key = (
                "EVALUATION"
                if self.key_changes[0][1] == "evaluation"
                else f"KEY-{len(self.key_changes)}"
            )
            if self.expiry_times.get(key) or self._try_activate(key):
                self.event_counts[self.key_changes.pop(0)[1]] += 1
                if key != "EVALUATION":
                    # The user has bought a new key, and the old one is refunded.
                    self.refunded_keys.add(self.key)
                    self.key = key
                    self.paid_at = now

        for app in self.subscriber.apps:
            # The user presses Renew on one in ten pages that have it as the default button.
            page = app.reminder_window.page if app.reminder_window else app.page
            if page and page.default is ButtonAction.RENEW and self.random.random() < 0.1:
                self.renew_pressed_at = now
                # The payment goes through 200 s later.
                self.unpaid_periods = [
                    (start, min(end, now + 200) if start <= now else end)
                    for start, end in self.unpaid_periods
                ]
                app.press(ButtonAction.RENEW)
                self.event_counts["pressed"] += 1
                # Without a license, the user leaves the startup dialog open until the renewal.
                if app.reminder_window is None and app.dialog._observer.lease is None:
                    continue
                app.press(ButtonAction.CLOSE)
            app.dismiss_reminder()

    # --- Invariants ---

    def _check_paying_user_is_licensed(self, started_at):
        """Assert that the user has a license after two hours without an outage or unpaid bill."""
        now = self.subscriber.now
        since = now - 2 * HOUR_S
        failure_periods = [*self.unpaid_periods, *(outage[:2] for outage in self.outages)]
        if max(started_at, self.offline_until, self.paid_at) > since:
            return
        if any(start <= now and since < end for start, end in failure_periods):
            return
        self.event_counts["paid"] += 1
        assert all(app.is_licensed for app in self.subscriber.apps), self._describe_time(now)
        # If no application holds the subscribed feature, a checkout must succeed instead.
        if not self.has_dialogs or self.acquired_feature != self.feature:
            checkout(self.feature, **self.subscriber.local_license.arguments).checkin()

    def _check_reminder_preceded_expiry(self):
        """Once per expiry, assert that a user who recently ran the application was reminded."""
        expires_at = max(self.expiry_times.values())
        if self.subscriber.now < expires_at or expires_at == self.checked_expiry:
            return
        self.checked_expiry = expires_at
        remind_from = expires_at - self.remind_days * DAY_S
        self.event_counts["ended"] += 1
        # A reminder is only required if one run covered two minutes of the reminder period.
        has_run = any(
            min(stop, expires_at) - max(start, remind_from) >= 120
            for start, stop in self.run_periods
        )
        if self.has_dialogs and has_run:
            self.event_counts["warned"] += 1
            assert any(remind_from <= at < expires_at for at in self.subscriber.reminder_times), (
                self._describe_time(expires_at)
            )

    def _describe_time(self, at):
        """Return the date and the usage pattern, for a failure message."""
        return f"{datetime.fromtimestamp(at, UTC)}, usage pattern: {self.usage_pattern}"


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "seed, expected_events",
    [(6, "warned paid evaluation"), (15, "paid refund failure"), (9, "license")],
)
def test_subscription_invariants_hold_for_25_days(subscriber, monkeypatch, seed, expected_events):
    """Simulate a subscriber with random shop outages and failed payments.

    A paying user must be licensed, a reminder must precede each expiry, and renewal requests must
    keep to their schedule.
    """
    simulation = SubscriptionSimulation(subscriber, monkeypatch, seed, days=25)
    (simulation.run_and_check_invariants())
    # The seed must still produce the events that it was chosen for.
    assert simulation.event_counts.keys() >= set(expected_events.split())


@pytest.mark.long
@pytest.mark.timeout(600)
@skip_on_wine("file reads are too slow to simulate a year within the timeout")
@pytest.mark.parametrize("seed", [0, 2, 5, 6, 7, 8, 9, 11])
def test_subscription_invariants_hold_for_one_year(subscriber, monkeypatch, seed):
    """Simulate a subscriber with random shop outages and failed payments.

    A paying user must be licensed, a reminder must precede each expiry, and renewal requests must
    keep to their schedule.
    """
    simulation = SubscriptionSimulation(subscriber, monkeypatch, seed, days=365)
    (simulation.run_and_check_invariants())
    assert simulation.event_counts["license"] > 1
