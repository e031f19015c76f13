"""Keep a triad from electing a master while one of its machines runs as a single server. No I/O.

A *lone server* is named in the triad's license, but runs with a license for one server and grants
the same seats. Example:

1. lic2 is restarted with a license for one server. It holds back, since lic1 and lic3 serve.
2. lic1 and lic3 are stopped. lic2 begins, and grants and lends seats.
3. lic1 and lic3 start again. Their seat table lacks those seats, so a master would grant them a
   second time. It would not help if lic2 held back now, since its seats stay valid.

So the triad holds back for as long as lic2 serves. The triad and a single server never both wait
for each other: a single server that holds back grants nothing, and so does not count as a lone
server. Neither does an unrelated server that has taken over the address of a dead member.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from palclient.licenses.file.hostid import is_hostid_of
from palclient.licenses.file.server_lines import ServerLine
from palserver.config.split_brain.startup_gate import RESTART_GRACE_S, ServerStatus
from palserver.model.timing import NEVER


def is_unrelated_server(other: ServerStatus, line: ServerLine, cluster_id: str) -> bool:
    """Whether the server at the address of a triad's SERVER ``line`` is provably another server.

    ``cluster`` is the triad's cluster ID; empty if it has none yet. A different ID is not enough,
    because a member that starts alone with an empty state folder also gets a new one.
    """
    if not cluster_id or other.cluster == cluster_id:
        return False
    if line.key and other.key and line.key != other.key:
        return True
    found = other.hostid.lower().split()
    if not found or "any" in found or "*" in other.hostid:
        return False
    return not is_hostid_of(line.hostid, found)


def find_blocking_standalone_servers(
    peers: Sequence[ServerStatus], features: Collection[str]
) -> list[str]:
    """Return the names of the lone servers for which a stopped server would wait after its start.

    ``partners`` has the status replies of the other two machines, and ``features`` are the features
    of the triad's license.
    """
    # A triad that already has a master goes on serving.
    if any(len(each.triad) > 1 and each.master for each in peers):
        return []
    singles = [each for each in peers if len(each.triad) == 1 and each.quorum]
    return [e.node for e in singles if e.features is None or not {*features}.isdisjoint(e.features)]


class StandaloneServerTracker:
    """Tracks the machines of a triad that run as single servers and grant the triad's seats.

    Attributes:
        names: The ``port@host`` of each such machine, by its server id. While there is one, the
            triad elects no master.
    """

    def __init__(self) -> None:
        self.servers: dict[str, str] = {}
        self._missing_since: dict[str, float] = {}

    def update(self, serving: Mapping[str, str], now: float) -> None:
        """Record which machines of the triad have just been found running as single servers.

        ``serving`` maps the id of each to its ``port@host``. A machine that was recorded earlier
        and is missing from ``serving`` stays recorded for 10 s, since it may only be restarting.
        """
        self._missing_since = {
            server: min(self._missing_since.get(server, NEVER), now)
            for server in self.servers
            if server not in serving
        }
        recent = [
            each for each, since in self._missing_since.items() if now < since + RESTART_GRACE_S
        ]
        self.servers = {server: self.servers[server] for server in recent} | {**serving}

    def discard(self, server: str) -> None:
        """Stop counting the machine with the id ``server`` as a single server, without any delay.

        This is for a machine whose status shows that it runs with a license for three servers
        again.
        """
        self.servers.pop(server, None)
