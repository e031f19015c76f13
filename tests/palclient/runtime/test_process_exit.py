"""The return of the seats of many clients at the exit of the process."""

from __future__ import annotations

import pytest

from palclient.core.flow import Flow, Step
from palclient.runtime.process_exit import EXIT_S, EXITS_S, SeatOwner, close_each
from palclient.transport import Transport, monotonic


class RecordingOwner:
    """Holds seats, and records the time that it gets to return them."""

    def __init__(self) -> None:
        self.given_s: list[float] = []
        self.transport = Transport()

    def forget(self) -> None:
        """Do nothing."""

    def close_flow(self, timeout_s: float) -> Flow[None]:
        """Record the time limit, then fail."""
        yield Step(wake_at=monotonic())
        self.given_s.append(timeout_s)
        raise OSError("the network is gone")


@pytest.mark.parametrize("clients", [1, 2, 3, 50])
def test_a_client_with_silent_servers_leaves_time_for_the_others(clients: int) -> None:
    """At exit 1 s for each client, 2 s in all."""
    owners = [RecordingOwner() for _ in range(clients)]
    close_each(list[SeatOwner](owners))
    shares_s = [owner.given_s for owner in owners]
    assert all(len(given_s) == 1 and given_s[0] <= EXIT_S for given_s in shares_s)
    assert shares_s[0][0] <= EXITS_S / clients
