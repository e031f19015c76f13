"""Track the clients that connect without TLS, for the ``--allow-plain`` warning."""

from __future__ import annotations

import logging
from collections.abc import Hashable

from palserver import clock
from palserver.config.settings import Settings
from palserver.model.alerts import Alert
from palserver.model.problems import format_utc

ALERT_KIND = "plain"

MAX_LOGGED_ADDRESSES = 20_000
"""The maximum number of client addresses to log per run."""

log = logging.getLogger("palserver")


class PlaintextClientTracker:
    """Tracks the open plaintext connections that have carried seat requests.

    Each running application keeps one connection, so this also counts the clients. A relayed
    machine has no connection here, and counts as one for a TTL after each request.
    """

    def __init__(self) -> None:
        self._connections: set[Hashable] = set()
        self._relayed_at: dict[str, float] = {}
        self._logged_addresses: set[str] = set()
        self._last_disconnect_s = clock.wall_s()

    @property
    def has_connections(self) -> bool:
        """Whether a client without TLS is connected."""
        return bool(self._connections)

    def add(self, connection: Hashable, address: str) -> None:
        """Record a request. The address is only logged, because every client can read alerts."""
        self._connections.add(connection)
        if (
            address not in self._logged_addresses
            and len(self._logged_addresses) < MAX_LOGGED_ADDRESSES
        ):
            self._logged_addresses.add(address)
            log.info("The client at %s is not using TLS.", address)

    def add_relayed(self, client: str, address: str) -> None:
        """Record a request that a standby received without TLS."""
        self._relayed_at[client] = clock.elapsed_s()
        self.add(client, address)

    def expire_relayed(self, ttl_s: float) -> None:
        """Stop counting the relayed machines whose leases must have expired."""
        cutoff = clock.elapsed_s() - ttl_s
        for client in [client for client, at in self._relayed_at.items() if at < cutoff]:
            del self._relayed_at[client]
            self.discard(client)

    def discard(self, connection: Hashable) -> None:
        """Record that a connection has closed."""
        if connection in self._connections:
            self._connections.remove(connection)
            self._last_disconnect_s = clock.wall_s()

    def alerts(self, settings: Settings, *, is_master: bool) -> list[Alert]:
        """Warn while a TLS server still accepts plaintext, and say whether any client needs it.

        Only the master can tell, because clients stay connected to it.
        """
        if not (settings.allow_plain and settings.tls_cert):
            return []
        if count := len(self._connections):
            status = _format_client_count(count)
        elif is_master:
            since = format_utc(self._last_disconnect_s)[:16].replace("T", " ")
            status = f"This server has seen no clients without TLS since {since} UTC."
        else:
            status = "Check the master for the number of clients without TLS."
        advice = "Remove this setting once all clients use TLS=yes."
        return [Alert(kind=ALERT_KIND, text=f"--allow-plain is set. {status} {advice}")]

    def check_restart(self, current: Settings, new: Settings, *, is_master: bool) -> list[Alert]:
        """Warn if restarting with the new TLS settings would lock out clients."""
        count = len(self._connections)
        if current.tls_cert and not new.tls_cert:
            text = "After a restart, clients with TLS=yes will be locked out and lose their seats."
            return [Alert(kind=ALERT_KIND, text=text)]
        if not _accepts_plaintext(current) or _accepts_plaintext(new):
            return []
        # The master sees every client, so it knows if all of them have switched to TLS.
        if current.tls_cert and is_master and not count:
            return []
        sentences = [
            "After a restart, clients without TLS will be locked out and lose their seats.",
            *([_format_client_count(count)] if count else []),
            "Enable allow-plain until all clients use TLS=yes.",
        ]
        return [Alert(kind=ALERT_KIND, text=" ".join(sentences))]


def _accepts_plaintext(settings: Settings) -> bool:
    return settings.allow_plain or not settings.tls_cert


def _format_client_count(count: int) -> str:
    clients = "1 client is" if count == 1 else f"{count} clients are"
    return f"{clients} still connected without TLS. See the log for addresses."
