"""The interfaces of a compared system: its servers for the run, its client for a worker process."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Protocol

TTL_S = 5.0  # of a lease, in all systems
HEARTBEAT_S = 0.2
# A leader counts as lost after this time, in all systems; the election takes longer by an amount of
# their own.
SILENCE_S = 0.8
CALL_TIMEOUT_S = 5.0  # a caller's timeout
REQUEST_S = (
    0.5  # a client gives up an unanswered request after this time, where that can be configured
)
POLL_S = 0.05  # between two attempts of a recipe that has to retry
READ_S = 0.1  # between two readings of a held seat
NODES = 3

RACE, WIDE = "RACE", "WIDE"
POOLS = {RACE: 3, WIDE: 50}
"""Four clients compete for the seats of one pool; the other always has a free one."""


class Absent(Exception):
    """The system cannot run here; the message says what is missing."""


class NoSeat(Exception):
    """The pool was full until the caller's timeout; this is no error."""


class Failed(Exception):
    """The library's own error for a request without an answer, by name and text."""


class Seat(Protocol):
    """A seat that was taken."""

    def believed_until(self) -> float | None:
        """Return until when the seat is held, according to the API; None if it is lost for good.

        The time is on the clock of ``palclient.transport.monotonic``.
        """

    def wait_change(self, timeout_s: float) -> None:
        """Block until that may have changed, at most ``timeout_s``."""

    def give_back(self) -> None:
        """Return the seat. Raises Failed."""


class SeatClient(Protocol):
    """A client with a renewal of what it takes; used by several threads."""

    def acquire(self, pool: str) -> Seat:
        """Take a seat within CALL_TIMEOUT_S. Raises NoSeat and Failed."""

    def close(self) -> None:
        """Close the client."""


class Peer(Protocol):
    """A system: three nodes on the loopback interface."""

    @property
    def name(self) -> str:
        """Return the name used on the command line."""

    @property
    def version(self) -> str:
        """Return the versions of the servers and the client library."""

    @property
    def settings(self) -> str:
        """Return the settings, in one line."""

    def start(self, folder: Path) -> None:
        """Start three nodes in a clean state, with one leader. Raises Stuck."""

    def access(self) -> dict[str, Any]:
        """Return what a worker process needs to create its SeatClient, as JSON."""

    def leader(self) -> int | None:
        """Return the leader named by the running nodes; None if there is none."""

    def elected_at(self, since: float, old: int) -> float | None:
        """Return when a node other than ``old`` became leader; None if none has been seen yet."""

    def kill(self, node: int) -> None:
        """Kill everything that runs on the node (SIGKILL)."""

    def restart(self, node: int) -> None:
        """Start a killed node again, with the contents of its disk."""

    def freeze(self, node: int) -> None:
        """Freeze everything that runs on the node (SIGSTOP)."""

    def thaw(self, node: int) -> None:
        """Continue the node (SIGCONT)."""

    def wait_whole(self, limit_s: float) -> None:
        """Block until all three follow one leader and the system can survive the next fault.

        Raises Stuck.
        """

    def taken(self) -> int:
        """Return the seats taken in all pools, by the leader's count; -1 if there is no answer."""

    def stop(self) -> None:
        """Kill and reap all processes."""
