"""The timers of the background key renewer, across several checks."""

from math import inf
from unittest.mock import Mock

import pytest

from palclient.keys.renewer import CHECK_INTERVAL_S, MAX_REMINDER_DELAY_S, BackgroundKeyRenewer
from tests.support.simulated.subscribers import DAY_S

pytestmark = pytest.mark.usefixtures("dialog_environ")


@pytest.fixture
def keyring():
    """A stub keyring with no renewal due or in progress."""
    return Mock(keys=(), next_call_at=inf, is_call_in_progress=Mock(return_value=False))


@pytest.fixture
def renewer(subscriber, keyring):
    """A renewer on the subscriber's clock, which has finished its first check."""
    lease = Mock()
    renewer = BackgroundKeyRenewer(keyring, lease, may_revive=True)
    subscriber.run_renewal_checks()
    yield renewer  # noqa: PT022 - keeps the weakly referenced lease alive


def test_each_check_restarts_check_interval(subscriber, renewer):
    subscriber.advance(2 * CHECK_INTERVAL_S, step_s=CHECK_INTERVAL_S / 4)
    # The initial check, and one for each of the two intervals.
    assert renewer.checks == 3


def test_reminder_is_not_delayed_while_checks_complete_on_time(subscriber, renewer):
    """An expiry reminder waits only for a pending or overdue renewal check."""
    subscriber.advance(5 * CHECK_INTERVAL_S, step_s=CHECK_INTERVAL_S)
    assert not renewer.should_delay_reminder()


def test_second_pending_renewal_delays_reminder_again(subscriber, keyring, renewer):
    """An expiry reminder waits a limited time for a renewal. Each renewal gets that time anew."""
    for _ in range(2):
        keyring.is_call_in_progress.return_value = True
        assert renewer.should_delay_reminder()

        keyring.is_call_in_progress.return_value = False
        assert not renewer.should_delay_reminder()
        subscriber.jump_clock(MAX_REMINDER_DELAY_S)


def test_reminder_is_delayed_again_one_day_after_hung_renewal(subscriber, keyring, renewer):
    """A hung renewal delays an expiry reminder for a limited time, which resets by the next day."""
    keyring.is_call_in_progress.return_value = True
    for _ in range(2):
        assert renewer.should_delay_reminder()

        subscriber.jump_clock(MAX_REMINDER_DELAY_S)
        assert not renewer.should_delay_reminder()
        subscriber.jump_clock(DAY_S)
