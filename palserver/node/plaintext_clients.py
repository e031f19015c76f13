"""Count the clients that ``--allow-plain`` serves without TLS, for its standing warning."""

from __future__ import annotations

import logging
from collections.abc import Hashable

from palserver import clock
from palserver.config.settings import Settings
from palserver.model.alerts import Alert
from palserver.model.problems import format_utc

ALERT_KIND = "plain"

MAX_LOGGED_ADDRESSES = 20_000
"""How many addresses the log names in one run."""

log = logging.getLogger("palserver")


class PlaintextClientTracker:
    """Tracks the open connections without TLS that were used for seats.

    Each running program keeps one connection, so their number is the number of such clients.
    """

    def __init__(self) -> None:
        self._connections: set[Hashable] = set()
        self._logged: set[str] = set()
        self._none_since_s = clock.wall_s()

    @property
    def has_connections(self) -> bool:
        """Whether a client without TLS is connected."""
        return bool(self._connections)

    def add(self, connection: Hashable, address: str) -> None:
        """Note a request. Its address goes into the log, since every client sees the warning."""
        self._connections.add(connection)
        if address not in self._logged and len(self._logged) < MAX_LOGGED_ADDRESSES:
            self._logged.add(address)
            log.info("The client at %s uses no TLS.", address)

    def discard(self, connection: Hashable) -> None:
        """Note that a connection has ended."""
        if connection in self._connections:
            self._connections.remove(connection)
            self._none_since_s = clock.wall_s()

    def alerts(self, settings: Settings, *, is_master: bool) -> list[Alert]:
        """Return the warning. Only a master has the connections of running programs."""
        if not (settings.allow_plain and settings.tls_cert):
            return []
        if count := len(self._connections):
            found = _describe(count)
        elif is_master:
            since = format_utc(self._none_since_s)[:16].replace("T", " ")
            found = f"This server has had no client without TLS since {since} UTC."
        else:
            found = "The master counts the clients without TLS."
        advice = "Remove the setting when all clients have TLS=yes."
        return [Alert(kind=ALERT_KIND, text=f"--allow-plain is set. {found} {advice}")]

    def check_restart(self, now: Settings, restart: Settings, *, is_master: bool) -> list[Alert]:
        """Return a warning if a restart with other settings for TLS would lock clients out."""
        count = len(self._connections)
        if now.tls_cert and not restart.tls_cert:
            text = "After a restart, clients with TLS=yes cannot connect, and lose their seats."
            return [Alert(kind=ALERT_KIND, text=text)]
        if not _serves_plain(now) or _serves_plain(restart):
            return []
        if now.tls_cert and is_master and not count:
            return []
        sentences = [
            "After a restart, clients without TLS cannot connect, and lose their seats.",
            *([_describe(count)] if count else []),
            "Have allow-plain set until all clients have TLS=yes.",
        ]
        return [Alert(kind=ALERT_KIND, text=" ".join(sentences))]


def _serves_plain(settings: Settings) -> bool:
    return settings.allow_plain or not settings.tls_cert


def _describe(count: int) -> str:
    clients = "1 client is" if count == 1 else f"{count} clients are"
    return f"{clients} still connected without TLS; the log has the addresses."
