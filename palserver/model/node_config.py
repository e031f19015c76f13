"""What the licensing rules need to know of a server: its pools, its options and its times."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from palclient.licenses.options.reader import OptionsFile
from palserver.model.license_lines import LicensedLine
from palserver.model.roles import Role
from palserver.model.timing import DEFAULT_INTERVAL_S

REPLICATED, FLEXNET = "replicated", "flexnet"
"""Whether the next master knows the grants of the last one.

palserver is always ``REPLICATED`` (G2). With ``FLEXNET`` a new master starts empty, as FLEXnet's
own servers do (G5).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The configuration of one server. Times are in seconds.

    Attributes:
        triad: ``port@host`` of the three nodes in role order.
        cluster: The id that a fresh triad takes.
        features: The seats of each pool.
        wall_epoch_s: The wall clock (seconds since 1970) when the monotonic clock was 0.
        ahead_s: How far the wall clock may be ahead. What ends by it is kept so much longer.
        lines: The license lines behind a pool. A pool without any covers all versions forever.
        unserved: The features with a license line that is not served.
        server_lines: What the SERVER lines of its own license file say, to compare with others.
        options: The options file (G7).
        grants: ``REPLICATED`` or ``FLEXNET``. It is part of the digest that servers compare.
        piece_records: For nodes that send each other their tables: the records in one piece.
            palserver has no use for it.
    """

    role: Role
    triad: tuple[str, ...]
    cluster: str
    features: Mapping[str, int]
    heartbeat_s: float
    ttl_s: float
    primary_is_master: bool = True
    heartbeat_interval_s: float = DEFAULT_INTERVAL_S
    wall_epoch_s: float = 0.0
    ahead_s: float = 0.0
    software: str = ""
    lines: Mapping[str, tuple[LicensedLine, ...]] = field(default_factory=dict)
    unserved: frozenset[str] = frozenset()
    server_lines: str = ""
    options: OptionsFile | None = None
    grants: str = REPLICATED
    piece_records: int = 500

    @property
    def safe_epoch_s(self) -> float:
        """The ``wall_epoch_s`` by which seats may be taken from their holders.

        It leaves out a jump of the clock that is in doubt, which would end loans too early.
        """
        return self.wall_epoch_s - self.ahead_s
