"""palclient with the fake triad as processes: a checkout with a timeout, as an application does."""

from __future__ import annotations

import platform
from pathlib import Path
from typing import Any

import palclient
from fakeserver import FakeTriad
from fakeserver.model.errors import FakeTriadError
from palclient import CheckoutDenied, Client, Lease, PalError
from palclient.transport import monotonic
from tests.proof.chaos.members import Stuck
from tests.proof.compare.peer import CALL_TIMEOUT_S, HEARTBEAT_S, POOLS, TTL_S, Failed, NoSeat, Seat
from tests.proof.compare.servers import wait_until

NAME = "palclient"
START_S = 20.0


class PalTriad:
    """The triad."""

    name = NAME
    version = (
        f"palclient {palclient.__version__} and its fake triad, Python {platform.python_version()}"
    )
    settings = (
        f"heartbeat_s={HEARTBEAT_S:g}, ttl_s={TTL_S:g}, fsync=True;"
        f" checkout(timeout={CALL_TIMEOUT_S:g}, wait={CALL_TIMEOUT_S:g})"
    )

    def __init__(self) -> None:
        self._open: FakeTriad | None = None

    @property
    def triad(self) -> FakeTriad:
        """Return the triad, which must have been started."""
        assert self._open is not None
        return self._open

    def start(self, folder: Path) -> None:
        """Start three processes."""
        self._open = FakeTriad(
            features=POOLS, heartbeat_s=HEARTBEAT_S, ttl_s=TTL_S, fsync=True, state_dir=folder
        )
        self._open.__enter__()
        self.wait_whole(START_S)

    def access(self) -> dict[str, Any]:
        """Return the triad's SERVERNAME."""
        return {"servername": self.triad.servername}

    def leader(self) -> int | None:
        """Return the node that serves."""
        return next(
            (number for number, node in enumerate(self.triad.nodes) if node.is_master), None
        )

    def elected_at(self, since: float, old: int) -> float | None:
        """Return when another node became master, by its own journal."""
        roles = [node.role for node in self.triad.nodes]
        return next(
            (
                entry.at_s
                for entry in self.triad.journal.named("serving")
                if entry.at_s > since and entry.node != roles[old]
            ),
            None,
        )

    def kill(self, node: int) -> None:
        """Kill the node as SIGKILL does."""
        self.triad.nodes[node].kill()

    def restart(self, node: int) -> None:
        """Start the node again, with the same port and state."""
        self.triad.nodes[node].restart()

    def freeze(self, node: int) -> None:
        """Freeze the node (SIGSTOP)."""
        self.triad.nodes[node].pause()

    def thaw(self, node: int) -> None:
        """Continue the node (SIGCONT)."""
        self.triad.nodes[node].resume()

    def wait_whole(self, limit_s: float) -> None:
        """Block until the primary serves and both others follow it."""
        wait_until(lambda: self.triad.primary.is_master, limit_s, "the primary serves")
        try:
            self.triad.wait_until_serving(limit_s)
        except FakeTriadError as error:
            raise Stuck(str(error)) from error

    def taken(self) -> int:
        """Return the number of seats in use, according to the master."""
        try:
            return sum(len(feature["holders"]) for feature in self.triad.usage()["features"])
        except FakeTriadError as error:
            raise Stuck(str(error)) from error

    def stop(self) -> None:
        """Kill the processes."""
        if self._open is not None:
            self._open.close()
            self._open = None


def peer() -> PalTriad:
    """Return the system, which is always available."""
    return PalTriad()


class PalClient:
    """A Client."""

    def __init__(self, servername: str) -> None:
        self._client = Client(servername)

    def acquire(self, pool: str) -> Seat:
        """Check out with a queue wait."""
        try:
            return PalSeat(self._client.checkout(pool, timeout=CALL_TIMEOUT_S, wait=CALL_TIMEOUT_S))
        except CheckoutDenied as error:
            raise NoSeat from error
        except PalError as error:
            raise Failed(f"{type(error).__name__}: {error}") from error

    def close(self) -> None:
        """Close the client with all its leases."""
        self._client.close()


class PalSeat:
    """A Lease."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease

    def believed_until(self) -> float | None:
        """Return the end by ``expires_in``, on the client's clock."""
        now = monotonic()
        left_s = self._lease.expires_in()
        return now + left_s if left_s > 0 else None

    def wait_change(self, timeout_s: float) -> None:
        """Wait by ``wait_lost``."""
        self._lease.wait_lost(timeout_s)

    def give_back(self) -> None:
        """Return the seat by ``checkin``, which raises nothing."""
        self._lease.checkin()


def seat_client(access: dict[str, Any], _name: str) -> PalClient:
    """Return the client for a worker process."""
    return PalClient(access["servername"])
