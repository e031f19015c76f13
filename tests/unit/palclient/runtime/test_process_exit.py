"""Checking in the seats of all clients when the process exits."""

from __future__ import annotations

from multiprocessing import util

import pytest

from palclient import Client
from palclient.core.flow import Flow, FlowStep
from palclient.platforms.clock import monotonic
from palclient.runtime.process_exit import (
    OWNER_EXIT_TIMEOUT_S,
    TOTAL_EXIT_TIMEOUT_S,
    SeatOwner,
    close_each,
)
from palclient.transport.default import DefaultTransport


class FailingSeatOwner:
    """Stands in for a client whose check-in at exit fails, and records the timeout it was given."""

    def __init__(self) -> None:
        self.timeouts_s: list[float] = []
        self.transport = DefaultTransport()

    def after_fork(self) -> None:
        """Do nothing, since this stub has no state to reset after a fork."""

    def close_flow(self, timeout_s: float) -> Flow[None]:
        """Record the time limit, then fail."""
        yield FlowStep(wake_at=monotonic())
        self.timeouts_s.append(timeout_s)
        raise OSError("the network is gone")


@pytest.mark.parametrize("client_count", [1, 2, 3, 50])
def test_exit_timeout_is_divided_among_clients(client_count: int) -> None:
    """A client with unreachable servers must not keep the others from checking in their seats."""
    owners = [FailingSeatOwner() for _ in range(client_count)]
    close_each(list[SeatOwner](owners))

    # Each client is closed exactly once, with no more than the per-client timeout.
    timeouts_by_owner = [owner.timeouts_s for owner in owners]
    assert all(
        len(timeouts_s) == 1 and timeouts_s[0] <= OWNER_EXIT_TIMEOUT_S
        for timeouts_s in timeouts_by_owner
    )
    # The first client gets no more than its share of the total.
    assert timeouts_by_owner[0][0] <= TOTAL_EXIT_TIMEOUT_S / client_count


def test_closing_client_removes_multiprocessing_finalizer():
    """An open client needs the finalizer, because multiprocessing children skip atexit handlers."""
    finalizers_before = set(util._finalizer_registry)
    with Client("1@127.0.0.1") as client:
        # Reading the configuration opens the client.
        assert client.config
        assert len(set(util._finalizer_registry) - finalizers_before) == 1
    assert set(util._finalizer_registry) <= finalizers_before
