"""The configuration of a node: that of a real server, and what the fake's consensus needs."""

from __future__ import annotations

from dataclasses import dataclass

from palserver.model.node_config import NodeConfig

REPLICATED, FLEXNET = "replicated", "flexnet"
"""Whether the next master knows the grants of the last one.

With ``REPLICATED`` it does, as in palserver (G2). With ``FLEXNET`` a new master starts empty, as
FLEXnet's own servers do (G5).
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FakeNodeConfig(NodeConfig):
    """The configuration of one node of the fake.

    Attributes:
        cluster: The id that a fresh triad takes.
        heartbeat_s: The real seconds between two heartbeats.
        server_lines: What the SERVER lines of its own license file say, to compare with others.
        grants: ``REPLICATED`` or ``FLEXNET``.
        piece_records: The records in one piece of a table that is sent to another node.
    """

    cluster: str
    server_lines: str = ""
    grants: str = REPLICATED
    chunk_size: int = 500

    @property
    def borrowing_disabled_reason(self) -> str:
        """See `NodeConfig`.

        Borrowers do not renew, so a master that starts with an empty table would never learn of a
        loan, and would grant its seat again.
        """
        if self.grants == FLEXNET:
            return "The next master would not know of the seat (grants='flexnet')."
        return ""

    @property
    def compared_settings(self) -> tuple[object, ...]:
        """See `NodeConfig`."""
        return (
            self.triad,
            self.server_lines,
            self.primary_is_master,
            self.heartbeat_interval_s,
            self.heartbeat_s,
            self.ttl_s,
            self.grants,
        )
