"""Debug log lines about peer connections (T14), which only the master writes (T6)."""

from __future__ import annotations

from collections.abc import Iterable

from fakeserver.consensus.failure_detector import FailureDetector
from fakeserver.model.events import DebugLine, JournalLine
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.roles import PEER_ROLES
from palserver.model.digests import CONFIG_PARTS, differing_parts
from palserver.model.roles import Role


class PeerConnectionLogger:
    """Logs all peer connections when the node starts serving, and every change after that.

    Also logs peers whose license or options files differ from the local ones.
    """

    def __init__(self, config: FakeNodeConfig) -> None:
        self._role = config.role
        self._names = dict(zip(Role, config.triad, strict=True))
        hosts = [name.partition("@")[2] for name in config.triad]
        self._hosts = dict(zip(Role, hosts, strict=True))
        self._logged_as_connected: dict[Role, bool | None] = {}
        self._logged_differences: dict[Role, tuple[str, ...]] = {}

    def on_serving(self, detector: FailureDetector, now: float) -> list[DebugLine]:
        """Return a new master's first log lines. Peers that were never seen are omitted."""
        self._logged_as_connected = {
            role: None if detector.was_ever_seen(role) else False for role in PEER_ROLES[self._role]
        }
        self._logged_differences = {}
        line = DebugLine(text=f"CONNECTED, master is {self._hosts[self._role]}")
        return [*self.update(detector.live_peers(now)), line]

    def compare_configs(
        self, detector: FailureDetector, configuration: str
    ) -> list[DebugLine | JournalLine]:
        """Return log lines for peers whose configuration started or stopped differing from ours.

        ``configuration`` holds the digests of the local files. Each change is logged only once,
        both as text in the debug log and as a structured journal entry.
        """
        lines: list[DebugLine | JournalLine] = []
        for role, peer in detector.peers.items():
            parts = differing_parts(configuration, peer.configuration)
            if peer.configuration and parts != self._logged_differences.get(role, ()):
                self._logged_differences[role] = parts
                differences = " and ".join([CONFIG_PARTS[part] for part in parts])
                comparison = f"has {differences} than" if parts else "now has the same files as"
                local_name = self._names[self._role]
                peer_name = self._names[role]
                lines.append(DebugLine(text=f"{peer_name} {comparison} {local_name}"))
                facts = {"node": role.value, "differing": ",".join(parts)}
                lines.append(JournalLine(name="compared", facts=facts))
        return lines

    def update(self, live_peers: Iterable[Role]) -> list[DebugLine]:
        """Return a log line for each peer that connected or disconnected since the last call."""
        lines = []
        for role in PEER_ROLES[self._role]:
            is_connected = role in live_peers
            if is_connected is not self._logged_as_connected[role]:
                self._logged_as_connected[role] = is_connected
                change = "Connected" if is_connected else "Lost connection"
                lines.append(DebugLine(text=f"{change} to {self._hosts[role]}"))
        return lines

    def on_quorum_lost(self, detector: FailureDetector, now: float) -> list[DebugLine]:
        """Return the log lines for a lost quorum."""
        recent_peers = [
            role for role in PEER_ROLES[self._role] if detector.was_recently_seen(role, now)
        ]
        return [*self.update(recent_peers), DebugLine(text="Lost quorum")]
