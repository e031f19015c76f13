"""The lines about other nodes in a master's debug log (T14). No other node has a log (T6)."""

from __future__ import annotations

from collections.abc import Iterable

from fakeserver.consensus.failure_detector import FailureDetector
from fakeserver.model.events import DebugLine, JournalLine
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.roles import PEER_ROLES
from palserver.model.digests import CONFIG_PARTS, differing_parts
from palserver.model.roles import Role


class PeerConnectionLogger:
    """Logs all connections when the node starts serving, then each change.

    Also logs the nodes whose license or options files differ from the local ones.
    """

    def __init__(self, config: FakeNodeConfig) -> None:
        self._role = config.role
        self._names = dict(zip(Role, config.triad, strict=True))
        hosts = [name.partition("@")[2] for name in config.triad]
        self._hosts = dict(zip(Role, hosts, strict=True))
        self._logged: dict[Role, bool | None] = {}
        self._differing: dict[Role, tuple[str, ...]] = {}

    def on_serving(self, detector: FailureDetector, now: float) -> list[DebugLine]:
        """Log all connections, without those to a node that was never heard."""
        self._logged = {
            other: None if detector.was_ever_seen(other) else False
            for other in PEER_ROLES[self._role]
        }
        self._differing = {}
        line = DebugLine(text=f"CONNECTED, master is {self._hosts[self._role]}")
        return [*self.update(detector.live_peers(now)), line]

    def compare_configs(
        self, detector: FailureDetector, configuration: str
    ) -> list[DebugLine | JournalLine]:
        """Log each node whose files differ from those here, and when they no longer do."""
        lines: list[DebugLine | JournalLine] = []
        for other, peer in detector.peers.items():
            parts = differing_parts(configuration, peer.configuration)
            if peer.configuration and parts != self._differing.get(other, ()):
                self._differing[other] = parts
                names = " and ".join([CONFIG_PARTS[part] for part in parts])
                text = f"has {names} than" if parts else "now has the same files as"
                here, there = self._names[self._role], self._names[other]
                lines.append(DebugLine(text=f"{there} {text} {here}"))
                facts = {"node": other.value, "differing": ",".join(parts)}
                lines.append(JournalLine(name="compared", facts=facts))
        return lines

    def update(self, alive: Iterable[Role]) -> list[DebugLine]:
        """Log the connections that changed, given the nodes that are alive."""
        changed = {
            other: other in alive
            for other in PEER_ROLES[self._role]
            if (other in alive) is not self._logged[other]
        }
        self._logged |= changed
        return [
            DebugLine(text=f"{'Connected' if is_up else 'Lost connection'} to {self._hosts[other]}")
            for other, is_up in changed.items()
        ]

    def on_quorum_lost(self, detector: FailureDetector, now: float) -> list[DebugLine]:
        """Log that the quorum is lost."""
        heard = [
            other for other in PEER_ROLES[self._role] if detector.was_recently_seen(other, now)
        ]
        return [*self.update(heard), DebugLine(text="Lost quorum")]
