"""When the renewal thread may end (``wait_until_empty``), in virtual time."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from palclient.core.flow import Woke
from palclient.core.lease_table import LeaseTable
from palclient.core.renewal import EMPTY_S, wait_until_empty


def table() -> LeaseTable:
    """Return an empty lease table."""
    return LeaseTable(nullcontext(), lambda: 0.5, lambda _event: None, lambda: None)


def test_an_idle_renewal_thread_ends_after_a_while() -> None:
    """A client that is dropped without close() must not leave its thread behind."""
    flow = wait_until_empty(table(), now=100.0)
    assert next(flow).wake_at == 100.0 + EMPTY_S
    step = flow.send(Woke(now=100.0 + EMPTY_S))
    assert step.wake_at == 100.0 + 2 * EMPTY_S
    with pytest.raises(StopIteration):
        flow.send(Woke(now=100.0 + 2 * EMPTY_S))


def test_a_renewal_thread_that_is_woken_early_continues() -> None:
    """A pause between two checkouts must not end it."""
    flow = wait_until_empty(table(), now=100.0)
    next(flow)
    for now in (101.0, 102.0, 103.0):
        assert flow.send(Woke(now=now)).wake_at == 101.0 + EMPTY_S


def test_a_renewal_thread_with_an_open_return_continues() -> None:
    """Protocol, Identity: an unconfirmed return is repeated."""
    leases = table()
    leases.give_up("an id", now=100.0)
    flow = wait_until_empty(leases, now=100.0)
    next(flow)
    for number in range(1, 20):
        flow.send(Woke(now=100.0 + number * EMPTY_S))
    leases.confirm_returns(frozenset({"an id"}))
    now = 100.0 + 20 * EMPTY_S
    assert flow.send(Woke(now=now)).wake_at == now + EMPTY_S
    with pytest.raises(StopIteration):
        flow.send(Woke(now=now + EMPTY_S))
