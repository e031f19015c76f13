"""A node's outgoing connections to its peers."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Callable, Mapping
from functools import partial

from fakeserver.faults.behavior import Delay
from fakeserver.faults.connections import sample_delay_s
from fakeserver.http.peer_client import PeerClient
from fakeserver.http.resolver import PeerResolver
from fakeserver.model import events, peer_messages
from fakeserver.runtime.journal import NodeLogWriter
from palserver.model.addresses import format_server_name
from palserver.model.json_fields import to_json
from palserver.model.roles import Role

SEND_QUEUE_LIMITS = {"heartbeat": 1, "vote": 1, "append": 1_000, "table": 1, "transfer": 1}
"""The maximum number of queued messages per peer, by kind.

Except for appends, only the newest message matters.
"""

STALE_TIMEOUT_FRACTION = 0.25
"""The fraction of the failover time after which a heartbeat is retried on a new connection.

This is about one heartbeat interval, well before the master lease expires at 0.95.
"""

log = logging.getLogger("fakeserver")


class PeerClientPool:
    """Keeps one `PeerClient` per peer and message kind."""

    def __init__(
        self,
        peers: Mapping[Role, tuple[str, int]],
        *,
        timeout_s: float,
        secret: str,
        tls: ssl.SSLContext | None,
        log_writer: NodeLogWriter,
        on_response: Callable[[str, bytes], None],
    ) -> None:
        """Create an empty client pool. ``on_response`` receives each response's kind and body."""
        self._log_writer = log_writer
        self._on_response = on_response
        self._peers = peers
        self._timeout_s = timeout_s
        self._resolvers = {role: PeerResolver(host) for role, (host, _) in peers.items()}
        self._secret = secret
        self._tls = tls
        self._clients: dict[tuple[Role, str], PeerClient] = {}  # By peer and message kind.
        self._last_encoded: tuple[peer_messages.Message | None, bytes] = (None, b"")

    def discard_pending(self) -> None:
        """Discard all queued messages, and ignore outstanding responses."""
        for client in self._clients.values():
            client.discard_pending()

    def close(self) -> None:
        """Close all connections."""
        for client in self._clients.values():
            client.close()

    def send(self, effect: events.PeerSend, delay: Delay | None) -> None:
        """Send a message to a peer, optionally after a simulated network delay."""
        kind = effect.message.kind
        client = self._clients.get((effect.to, kind)) or self._create_client(effect.to, kind)
        last_message, content = self._last_encoded
        # Both peers usually get the same message, which may be large, so encode it only once.
        if last_message is not effect.message:
            content = to_json(peer_messages.encode(effect.message)).encode("ascii")
            self._last_encoded = effect.message, content
        if delay is None:
            client.send(content)
        else:
            asyncio.get_running_loop().call_later(sample_delay_s(delay), client.send, content)

    def _create_client(self, role: Role, kind: str) -> PeerClient:
        """Create and cache the HTTP client for one peer and message kind."""
        # Heartbeats are small and regular, so they detect a dead connection first. They also report
        # authentication failures, which the other clients would only duplicate.
        is_heartbeat = kind == "heartbeat"
        client = PeerClient(
            self._peers[role],
            kind,
            resolver=self._resolvers[role],
            max_queued=SEND_QUEUE_LIMITS[kind],
            timeout_s=self._timeout_s,
            on_response=self._on_response,
            secret=self._secret,
            on_auth_failure=partial(self._log_auth_failure, role) if is_heartbeat else None,
            stale_timeout_s=self._timeout_s * STALE_TIMEOUT_FRACTION if is_heartbeat else None,
            on_reconnected=partial(self._reconnect_others, role, kind),
            tls=self._tls,
        )
        self._clients[role, kind] = client
        return client

    def _reconnect_others(self, role: Role, reconnected_kind: str) -> None:
        """Replace the remaining connections to a peer after one of them turned out to be stale."""
        for (peer, kind), client in self._clients.items():
            if peer is role and kind != reconnected_kind:
                client.reconnect()

    def _log_auth_failure(self, role: Role, tls_error: str) -> None:
        """Log why authentication with a peer failed: a TLS error, the secret or the certificate."""
        peer = format_server_name(self._peers[role])
        hint = ""
        if tls_error:
            text = f"TLS connection to {peer} failed: {tls_error}"
        elif self._secret:
            text = f"{peer} rejected this server because they have different secrets"
            hint = " (FAKESERVER_SECRET)"
        else:
            text = f"{peer} rejected this server's certificate because it matches no cluster host"
        self._log_writer.debug(text)
        log.warning("%s%s.", text, hint)
