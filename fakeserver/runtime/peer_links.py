"""The connections of a node to the other nodes."""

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
"""The number of messages of each kind that may wait for one peer.

Except for appends, only the newest message matters.
"""

STALE_TIMEOUT_FRACTION = 0.25
"""When an unanswered heartbeat is repeated on a new connection, as a share of the timeout E.

About one interval. A master whose heartbeats are not acknowledged for 0.95 E stops serving.
"""

log = logging.getLogger("fakeserver")


class PeerClientPool:
    """One link for each peer and kind of message. ``deliver`` gets the kind and body of replies."""

    def __init__(
        self,
        peers: Mapping[Role, tuple[str, int]],
        *,
        timeout_s: float,
        secret: str,
        tls: ssl.SSLContext | None,
        recorder: NodeLogWriter,
        on_response: Callable[[str, bytes], None],
    ) -> None:
        self._recorder = recorder
        self._deliver = on_response
        self._peers, self._timeout_s = peers, timeout_s
        self._resolvers = {role: PeerResolver(host) for role, (host, _) in peers.items()}
        self._secret = secret
        self._tls = tls
        self._links: dict[tuple[Role, str], PeerClient] = {}
        self._sent: tuple[peer_messages.Message | None, bytes] = (None, b"")

    def discard_pending(self) -> None:
        """Drop the pending messages."""
        for link in self._links.values():
            link.discard_pending()

    def close(self) -> None:
        """Close all connections."""
        for link in self._links.values():
            link.close()

    def send(self, effect: events.PeerSend, delay: Delay | None) -> None:
        """Send a message, after the delay that a fault has set."""
        kind = effect.message.kind
        link = self._links.get((effect.to, kind)) or self._link(effect.to, kind)
        message, content = self._sent
        # Both peers usually get the same message, which may be a whole table: encode it once.
        if message is not effect.message:
            content = to_json(peer_messages.encode(effect.message)).encode("ascii")
            self._sent = effect.message, content
        if delay is None:
            link.send(content)
        else:
            asyncio.get_running_loop().call_later(sample_delay_s(delay), link.send, content)

    def _link(self, to: Role, kind: str) -> PeerClient:
        # Heartbeats are small and regular, so that they notice first that a connection is dead. The
        # other links would only repeat that the peer refuses this node.
        notices = kind == "heartbeat"
        link = PeerClient(
            self._peers[to],
            kind,
            resolver=self._resolvers[to],
            max_queued=SEND_QUEUE_LIMITS[kind],
            timeout_s=self._timeout_s,
            on_response=self._deliver,
            secret=self._secret,
            on_auth_failure=partial(self._warn_of_refusal, to) if notices else None,
            stale_timeout_s=self._timeout_s * STALE_TIMEOUT_FRACTION if notices else None,
            on_reconnected=partial(self._renew_links, to, kind),
            tls=self._tls,
        )
        self._links[to, kind] = link
        return link

    def _renew_links(self, to: Role, renewed: str) -> None:
        """Replace the other connections to a peer: one was dead, while a new one works."""
        for (peer, kind), link in self._links.items():
            if peer is to and kind != renewed:
                link.reconnect()

    def _warn_of_refusal(self, to: Role, tls_error: str) -> None:
        peer, hint = format_server_name(self._peers[to]), ""
        if tls_error:
            text = f"TLS to {peer} fails: {tls_error}"
        elif self._secret:
            text = f"{peer} refuses this server: they have different secrets"
            hint = " (FAKESERVER_SECRET)"
        else:
            text = f"{peer} refuses this server: its certificate is for no server of that triad"
        self._recorder.debug(text)
        log.warning("%s%s.", text, hint)
