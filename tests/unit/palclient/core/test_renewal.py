"""When the renewal thread may exit (``wait_until_empty``), in virtual time."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from palclient.core.flow import TimerFired
from palclient.core.leases.lease_table import LeaseTable
from palclient.core.renewal import IDLE_TIMEOUT_S, wait_until_empty


def make_empty_lease_table() -> LeaseTable:
    return LeaseTable(nullcontext(), lambda: 0.5, lambda _event: None, lambda: None)


def test_idle_renewal_thread_exits_after_idle_timeout() -> None:
    """A client that is dropped without close() must not leave its thread behind."""
    flow = wait_until_empty(make_empty_lease_table(), now=100.0)
    assert next(flow).wake_at == 100.0 + IDLE_TIMEOUT_S
    # The idle period starts at the first wakeup that finds no leases.
    step = flow.send(TimerFired(now=100.0 + IDLE_TIMEOUT_S))
    assert step.wake_at == 100.0 + 2 * IDLE_TIMEOUT_S
    with pytest.raises(StopIteration):
        flow.send(TimerFired(now=100.0 + 2 * IDLE_TIMEOUT_S))


def test_early_wakeups_neither_end_nor_extend_idle_period() -> None:
    """The renewal thread must survive a pause between checkouts. It is first found idle at 101."""
    flow = wait_until_empty(make_empty_lease_table(), now=100.0)
    next(flow)
    for now in (101.0, 102.0, 103.0):
        assert flow.send(TimerFired(now=now)).wake_at == 101.0 + IDLE_TIMEOUT_S


def test_pending_checkin_keeps_renewal_thread_running() -> None:
    """The thread exits when the generator ``wait_until_empty`` finishes after an idle timeout."""
    leases = make_empty_lease_table()
    leases.queue_checkin("an id", now=100.0)
    flow = wait_until_empty(leases, now=100.0)
    next(flow)
    # send() would raise StopIteration if the thread were allowed to exit.
    for number in range(1, 20):
        flow.send(TimerFired(now=100.0 + number * IDLE_TIMEOUT_S))

    # Once the check-in is confirmed, the thread waits for one more idle timeout and exits.
    leases.confirm_checkins(frozenset({"an id"}))
    now = 100.0 + 20 * IDLE_TIMEOUT_S

    assert flow.send(TimerFired(now=now)).wake_at == now + IDLE_TIMEOUT_S

    with pytest.raises(StopIteration):
        flow.send(TimerFired(now=now + IDLE_TIMEOUT_S))


def test_new_work_restarts_idle_period() -> None:
    """The renewal thread exits after an idle timeout, which a check-in must restart."""
    leases = make_empty_lease_table()
    flow = wait_until_empty(leases, now=100.0)
    next(flow)
    flow.send(TimerFired(now=101.0))  # The first idle period starts.

    leases.queue_checkin("an id", now=102.0)
    flow.send(TimerFired(now=102.0))
    leases.confirm_checkins(frozenset({"an id"}))

    assert flow.send(TimerFired(now=103.0)).wake_at == 103.0 + IDLE_TIMEOUT_S
