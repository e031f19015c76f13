"""What a server needs from the place that keeps its seats and says who is master."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from palclient.errors import PalError
from palserver.model.alerts import Alert
from palserver.model.roles import Role
from palserver.model.seats import Record, SeatTable


class StoreError(PalError):
    """A write failed, or it is unknown whether it happened. The table must be loaded again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MasterTerm:
    """A period in which this server is master, with the seats that it starts from.

    Attributes:
        number: Goes into each reply. Clients ignore a master with a lower one than they have seen.
        table: The stored seats, dated by `clock.elapsed_s`. The master changes it from now on.
        is_read_only: The store cannot write. Held seats are renewed, and nothing else changes.
    """

    number: int
    table: SeatTable
    is_read_only: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """What a store knows of its cluster now, for the status reply.

    Attributes:
        cluster: The id by which clients tell this pool of seats from another one.
        term: The number of the latest term.
        master: The role of the server that is master, if one is known.
        quorum: Whether enough servers are present to have a master.
        cause: Why nobody serves, unless that is just the absence of the other servers.
        hears: The roles of the other servers that are present.
        failover_s: How long it can take until a lost master has a successor.
        heartbeat_interval_s: The HEARTBEAT_INTERVAL that is in effect.
        alerts: What needs the administrator's attention now.
        advice: What should be improved some day; unlike an alert, it calls nobody.
        has_other_keys: Whether the access keys of this server differ from the master's.
        gives_way_to: The ``port@host`` of the servers because of which no master is elected.
        lone_term: The highest term in which a server of the triad was seen to serve alone.
        is_ready: Whether this server does its part in surviving the loss of the master.
    """

    cluster: str
    term: int
    master: Role | None
    quorum: bool = True
    cause: str = ""
    reachable_peers: tuple[Role, ...] = ()
    failover_s: float = 0.0
    heartbeat_interval_s: float = 0.0
    alerts: tuple[Alert, ...] = ()
    advice: tuple[str, ...] = ()
    has_access_key_mismatch: bool = False
    yields_to: tuple[str, ...] = ()
    standalone_term: int = 0
    is_ready: bool = True


class SeatStore(Protocol):
    """Tells a server when it is master, and stores the seat records that it writes then.

    It is used on one event loop.

    Attributes:
        on_change: Set by the server. The store calls it when `view` or `is_master` has changed.
    """

    on_change: Callable[[], None]

    async def become_master(self, features: Mapping[str, int]) -> MasterTerm:
        """End the last term, if any, and wait until this server is master. May be cancelled.

        ``features`` has the seats of each pool. A PalError ends the server.
        """

    async def write(self, records: Sequence[Record]) -> None:
        """Make records durable, in order; those of one version all or not at all.

        Called for one batch at a time. Raises StoreError, which ends the term.
        """

    def is_master(self) -> bool:
        """Whether the term from the last `lead` still lasts.

        It is asked before each decision and each answer, and does not block.
        """

    def view(self) -> ClusterView:
        """Return what is known of the cluster. Asked for each answer; does not block."""

    async def close(self) -> None:
        """Give up the mastership, and release everything. No write is under way."""
