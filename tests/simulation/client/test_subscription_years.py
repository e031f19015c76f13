"""Seeded years of a subscriber, on the virtual clock. Three things hold in every history:

- A user who has paid, and whose program has just run for two hours while the shop answered, has a
  license.
- With windows and ``remind_days`` above 0, a user who ran the program for two minutes in those days
  was warned before an end that no renewal prevented.
- The shop gets no more calls than the table of the manual allows.
"""
# ruff: noqa: D102, F811 - helpers of the tests, and fixtures

from collections import Counter, defaultdict
from datetime import UTC, datetime
from math import inf
from random import Random

import pytest

from palclient import ActivationRefused, PalError, checkout
from palclient.dialog.controller.dialog_controller import ButtonAction
from palclient.keys.keyring import Keyring
from tests.support.fixtures.dialogs import environ  # noqa: F401
from tests.support.simulated.subscribers import DAY_S, HOUR_S, MINUTE_S, START_S, subscriber  # noqa: F401

HABITS = ("daily", "monthly", "offline", "always open")
# A running program checks each minute. To save time, a history makes each call when it is due only
# in the first hours after a change, such as a start or a payment. Otherwise it takes long steps.
CLOSE_LOOK, LONGEST_STEP = 3 * HOUR_S, 20 * HOUR_S


def end_of_day(at):
    return (at // DAY_S + 1) * DAY_S


class History:
    """A user, a shop, and what the test knows of both. Times are seconds since 1970."""

    def __init__(self, subscriber, monkeypatch, seed, days):
        self.subscriber, self.random, self.end = subscriber, Random(seed), START_S + days * DAY_S
        chance = self.random
        self.habit = HABITS[seed % 4]
        self.has_windows = seed // 4 % 3 < 2
        self.remind_days = chance.choice((7, 7, 3, 0))
        # The subscription is for the program, or for a module beside a permanent program.
        self.feature = chance.choice("FFG")
        # Some programs take their module by ``checkout``, so that it has no window of its own.
        self.acquired = "F" if seed % 2 == 0 else self.feature
        self.term_days = 30 if days > 100 else 10
        subscriber.product = subscriber.make_product(remind_days=self.remind_days)
        subscriber.shop_handler = self._answer
        self.key, self.refunded = "KEY-0", set()
        self.unpaid = [self._span(2, 1.5 * self.term_days) for _ in range(days // 150 + 1)]
        self.outages = [
            (*self._span(0.1, 6), chance.choice(("down", "slow", "login page")))
            for _ in range(days // 40 + 1)
        ]
        self.events = sorted((self._span(0, 0)[0], e) for e in ("refund", "evaluation") * 2)[::2]
        self.offline_until = self.paid_at = 0.0
        # For each key: when its license ends, its last call, and its run of failures.
        self.ends, self.last, self.failures = defaultdict(float), {}, Counter()
        self.pressed_at, self.is_unlimited, self.runs, self.seen = -inf, False, [], Counter()
        self.judged_end, self.too_early = 0.0, []
        renew_now = Keyring.renew_now
        monkeypatch.setattr(Keyring, "renew_now", lambda ring: self._unlimited(renew_now, ring))

    def _span(self, least_days, most_days):
        start = self.random.uniform(START_S + DAY_S, self.end)
        return start, start + self.random.uniform(least_days, most_days) * DAY_S

    def _unlimited(self, call, *arguments):
        self.is_unlimited = True
        try:
            call(*arguments)
        finally:
            self.is_unlimited = False

    # ------------------------------------------------------------------------------------- the shop

    def _answer(self, key):
        now, local = self.subscriber.now, self.subscriber.local_license
        self._judge_call(key)
        trouble = next((kind for start, end, kind in self.outages if start <= now < end), "")
        if now < self.offline_until or trouble == "down":
            self._note(key, "failure")
            raise OSError("no answer")
        if trouble == "login page":
            self._note(key, "failure")
            return "<html>Log in to the Wi-Fi</html>"
        if trouble == "slow":
            self.subscriber.jump_clock(self.random.randint(1, 25))
        is_unpaid = key == self.key and any(start <= now < end for start, end in self.unpaid)
        if is_unpaid or key in self.refunded or (key == "EVALUATION" and self.ends[key]):
            self._note(key, "refusal")
            raise ActivationRefused("Not paid.")
        self._note(key, "license", asked_at=now)
        days = self.term_days // 2 if key == "EVALUATION" else self.term_days
        self.ends[key] = end_of_day(self.subscriber.now) + days * DAY_S
        permanent = local.issue("F") if self.feature == "G" else ""
        return permanent + local.issue(self.feature, days=days, vendor_string=key)

    def _note(self, key, outcome, asked_at=None):
        self.last[key] = (
            self.subscriber.shop_requests[-1][0] if asked_at is None else asked_at,
            outcome,
        )
        self.failures[key] = self.failures[key] + 1 if outcome == "failure" else 0
        self.seen[outcome] += 1

    def _judge_call(self, key):
        if self.is_unlimited:
            return
        now, (asked_at, outcome) = self.subscriber.now, self.last[key]
        left_s = self.ends[key] - now
        is_urgent = left_s <= (self.remind_days or 7) * DAY_S
        doubled = min(
            MINUTE_S * 2 ** min(self.failures[key] - 1, 20), HOUR_S * (1 if is_urgent else 4)
        )
        least = {
            "license": DAY_S,
            "refusal": HOUR_S if is_urgent else DAY_S,
            "failure": max(MINUTE_S, 0.9 * doubled),
        }[outcome]
        if left_s <= 0:
            least = min(least, HOUR_S)
        if asked_at < self.pressed_at + 15 * MINUTE_S:
            least = MINUTE_S
        # Not an assertion, which the caller would take for a failure of the shop.
        if now - asked_at < least - 0.01:
            self.too_early.append(f"{key}, {now - asked_at} s after a {outcome}: {self._tell(now)}")

    # ------------------------------------------------------------------------------------- the user

    def live(self):
        subscriber, chance = self.subscriber, self.random
        self._type(self.key)
        while subscriber.now < self.end:
            away_days, length_s = {
                "daily": (chance.uniform(0.5, 3), chance.choice((130, HOUR_S, 8 * HOUR_S))),
                "monthly": (
                    chance.uniform(0.7, 1.4) * self.term_days,
                    chance.choice((130, 3 * HOUR_S)),
                ),
                "offline": (chance.uniform(1, 5), chance.choice((130, 3 * HOUR_S))),
                "always open": (0.01, 2 * self.term_days * DAY_S),
            }[self.habit]
            subscriber.jump_clock(round(away_days * DAY_S))
            self.offline_until = subscriber.now + chance.choice((0, 0, 20, 10 * MINUTE_S))
            if self.habit == "offline" and chance.random() < 0.8:
                self.offline_until = subscriber.now + DAY_S
            self._run(min(length_s, max(130, self.end - subscriber.now)))

    def _type(self, key):
        """Activate a key; return whether that has worked."""
        try:
            self._unlimited(self.subscriber.activate_key, key)
        except PalError:
            return False
        return True

    def _run(self, length_s):
        subscriber = self.subscriber
        started_at, stop_at = subscriber.now, subscriber.now + length_s
        self.runs.append(run := [started_at, started_at])
        self._judge_warning()
        if self.has_windows:
            for _ in range(self.random.choice((1, 1, 2))):
                subscriber.start_app(self.acquired)
        while True:
            self._act()
            if not self.has_windows:
                subscriber.renew_license()
            run[1] = subscriber.now
            assert self.too_early == []
            self._judge_license(started_at)
            if subscriber.now >= stop_at:
                break
            step_s = self._find_next_step(started_at) - subscriber.now
            subscriber.jump_clock(max(1, min(step_s, LONGEST_STEP, stop_at - subscriber.now)))
            self._judge_warning()
            subscriber.run_due_work()
        subscriber.exit_apps()

    def _find_next_step(self, started_at):
        """Return the time of the next change, or soon after a change, of the next call."""
        now, troubles = self.subscriber.now, [*self.unpaid, *self.outages]
        # Just before a trouble ends is the worst time for a call.
        changes = [at - 1 for start, end, *_ in troubles for at in (start, end)]
        changes += [started_at, self.pressed_at, *self.ends.values()]
        next_change = min((at for at in changes if at > now), default=inf)
        if not any(at <= now < at + CLOSE_LOOK for at in changes):
            return next_change
        rings = [each.dialog.keys.keyring for each in self.subscriber.apps]
        if not rings:
            keys = tuple(map(bytes.fromhex, self.subscriber.local_license.publisher_keys))
            rings = [
                ring := Keyring(
                    self.subscriber.product, str(self.subscriber.local_license.path), keys
                )
            ]
            ring._reschedule_renewals(ring.read(), None)
        times = [each.next_call_at for each in rings]
        soonest = min((at if now < at < inf else now + MINUTE_S for at in times), default=inf)
        return min(soonest, next_change)

    def _act(self):
        """Let the user type a key, or answer a page: replace the card, or close the reminder."""
        now = self.subscriber.now
        if self.events and self.events[0][0] <= now:
            key = "EVALUATION" if self.events[0][1] == "evaluation" else f"KEY-{len(self.events)}"
            if self.ends.get(key) or self._type(key):
                self.seen[self.events.pop(0)[1]] += 1
                if key != "EVALUATION":
                    self.refunded.add(self.key)
                    self.key, self.paid_at = key, now
        for app in self.subscriber.apps:
            page = app.reminder_window.page if app.reminder_window else app.page
            if page and page.default is ButtonAction.RENEW and self.random.random() < 0.1:
                self.pressed_at = now
                self.unpaid = [(a, min(b, now + 200) if a <= now else b) for a, b in self.unpaid]
                app.press(ButtonAction.RENEW)
                self.seen["pressed"] += 1
                if app.reminder_window is None and app.dialog._observer.lease is None:
                    continue
                app.press(ButtonAction.CLOSE)
            app.dismiss_reminder()

    # ------------------------------------------------------------------------------- the invariants

    def _judge_license(self, started_at):
        now = self.subscriber.now
        since = now - 2 * HOUR_S
        troubles = [*self.unpaid, *(each[:2] for each in self.outages)]
        if max(started_at, self.offline_until, self.paid_at) > since:
            return
        if any(start <= now and since < end for start, end in troubles):
            return
        self.seen["paid"] += 1
        assert all(each.is_licensed for each in self.subscriber.apps), self._tell(now)
        if not self.has_windows or self.acquired != self.feature:
            checkout(self.feature, **self.subscriber.local_license.arguments).checkin()

    def _judge_warning(self):
        end = max(self.ends.values())
        if self.subscriber.now < end or end == self.judged_end:
            return
        self.judged_end, first = end, end - self.remind_days * DAY_S
        self.seen["ended"] += 1
        has_run = any(min(stop, end) - max(start, first) >= 120 for start, stop in self.runs)
        if self.has_windows and has_run:
            self.seen["warned"] += 1
            assert any(first <= at < end for at in self.subscriber.reminder_times), self._tell(end)

    def _tell(self, at):
        return f"{datetime.fromtimestamp(at, UTC)}, for a user who works {self.habit}"


@pytest.mark.parametrize(
    "seed, met", [(6, "warned paid evaluation"), (15, "paid refund failure"), (9, "license")]
)
def test_some_weeks(subscriber, monkeypatch, seed, met):
    (history := History(subscriber, monkeypatch, seed, days=25)).live()
    assert history.seen.keys() >= set(met.split())


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [0, 2, 5, 6, 7, 8, 9, 11])
def test_a_year(subscriber, monkeypatch, seed):
    (history := History(subscriber, monkeypatch, seed, days=365)).live()
    assert history.seen["license"] > 1
