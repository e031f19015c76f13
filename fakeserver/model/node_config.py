"""The real server's node configuration, extended for the fake's consensus protocol."""

from __future__ import annotations

from dataclasses import dataclass

from palserver.model.node_config import NodeConfig

REPLICATED, FLEXNET = "replicated", "flexnet"
"""The grant modes, which determine what survives a failover.

With ``REPLICATED``, a new master keeps all grants, like palserver (G2). With ``FLEXNET``, it starts
empty, like FLEXnet (G5).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FakeNodeConfig(NodeConfig):
    """The configuration of one fake node.

    Attributes:
        cluster: The cluster ID to use for a new triad.
        heartbeat_s: The heartbeat interval in real seconds.
        server_lines: A summary of the local license's SERVER lines, for comparison with peers.
        grants: ``REPLICATED`` or ``FLEXNET``.
        chunk_size: The number of records per snapshot chunk.
    """

    cluster: str
    server_lines: str = ""
    grants: str = REPLICATED
    chunk_size: int = 500

    @property
    def borrowing_disabled_reason(self) -> str:
        """Why seats cannot be borrowed, or an empty string if they can.

        Borrowed seats are not renewed, so a master that starts with an empty table would never find
        out about them, and would grant them again.
        """
        if self.grants == FLEXNET:
            return "With grants='flexnet', a borrowed seat would be lost in a failover."
        return ""

    @property
    def compared_settings(self) -> tuple[object, ...]:
        """The settings that must match on all nodes. Peers compare them to report a mismatch."""
        return (
            self.triad,
            self.server_lines,
            self.primary_is_master,
            self.heartbeat_interval_s,
            self.heartbeat_s,
            self.ttl_s,
            self.grants,
        )
