"""What the licensing rules need to know of a server: its pools, its options and its times."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from palclient.licenses.options.reader import OptionsFile
from palserver.model.license_lines import PoolLine
from palserver.model.roles import Role
from palserver.model.timing import DEFAULT_HEARTBEAT_INTERVAL_S


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The configuration of one server. Times are in seconds.

    Attributes:
        triad: ``port@host`` of the three nodes in role order.
        features: The seats of each pool.
        heartbeat_s: Only goes into the digest. A triad puts the length of its lease in etcd here.
        wall_epoch_s: The wall clock (seconds since 1970) when the monotonic clock was 0.
        ahead_s: How far the wall clock may be ahead. What ends by it is kept so much longer.
        lines: The license lines behind a pool. A pool without any covers all versions forever.
        with_unused_lines: The features with a license line that is not served.
        options: The options file (G7).
    """

    role: Role
    triad: tuple[str, ...]
    features: Mapping[str, int]
    ttl_s: float
    heartbeat_s: float = 0.0
    primary_is_master: bool = True
    heartbeat_interval_s: float = DEFAULT_HEARTBEAT_INTERVAL_S
    wall_epoch_s: float = 0.0
    clock_ahead_s: float = 0.0
    software: str = ""
    lines: Mapping[str, tuple[PoolLine, ...]] = field(default_factory=dict)
    features_with_unused_lines: frozenset[str] = frozenset()
    options: OptionsFile | None = None

    @property
    def safe_epoch_s(self) -> float:
        """The ``wall_epoch_s`` by which seats may be taken from their holders.

        It leaves out a jump of the clock that is in doubt, which would end loans too early.
        """
        return self.wall_epoch_s - self.clock_ahead_s

    @property
    def borrowing_disabled_reason(self) -> str:
        """Why this server lends no seats, whatever the license says; empty if it does lend."""
        return ""

    @property
    def compared_settings(self) -> tuple[object, ...]:
        """What the servers of a triad must have in common, apart from licenses and options.

        The two fixed texts are part of the digest of each release. Without them, the servers would
        warn of differing files during an upgrade.
        """
        return (
            self.triad,
            "",
            self.primary_is_master,
            self.heartbeat_interval_s,
            self.heartbeat_s,
            self.ttl_s,
            "replicated",
        )
