"""A triad's serving master as a function, for programs that mock HTTP.

The three nodes are those of `FakeTriad`, without processes, sockets, files or a clock. A message
between them arrives at once. Time passes only until the primary serves, so no lease expires.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import NoReturn

import httpx

from fakeserver.backends.triad_config import validate_features
from fakeserver.http.messages import HttpRequest, decode_target
from fakeserver.http.server import HttpServer, Respond
from fakeserver.model.events import (
    Answer,
    DiskImage,
    Event,
    PeerAnswer,
    PeerCall,
    PeerReply,
    PeerSend,
    Tick,
)
from fakeserver.model.node_config import FakeNodeConfig
from fakeserver.model.peer_messages import Message
from fakeserver.model.timing import DEFAULT_HEARTBEAT_S, check_ttl
from fakeserver.node.inactive import extract_node_info
from fakeserver.node.node import NodeStateMachine
from palclient.formats.servername import parse_servername
from palserver.model.requests import ClientCall, Status
from palserver.model.roles import Role
from palserver.wire import codec

DEFAULT_SERVERNAME = "27000@lic1,27000@lic2,27000@lic3"
EPOCH_S = 1767225600.0  # 2026-01-01, so that replies do not depend on the day
MAX_ELECTION_TICKS = 1_000  # ticks until all nodes know the master; it takes about ten


def answer(
    features: Mapping[str, int] | None = None, *, servers: str | None = None, ttl_s: float = 180.0
) -> Callable[[httpx.Request], httpx.Response]:
    """Return a request handler that acts as the master of a new triad.

    Use it with ``httpx.MockTransport``, as a respx side effect, or as a pytest-httpx callback. The
    handler is deterministic and thread-safe. It returns httpx2 responses for httpx2 requests.

    Args:
        features: The seat count for each feature.
        servers: The client's SERVERNAME, if it lists three servers. The second and third respond as
            standbys. With None, the master responds at every address.
        ttl_s: The lease TTL in seconds. Clients renew after a third of the TTL. The mock has no
            clock, so a seat is only released by a check-in.

    Raises:
        ValueError: An argument is out of range, or ``servers`` is not a valid SERVERNAME.
    """
    # Here, so that the package can be imported where h11 is missing.

    check_ttl(ttl_s, DEFAULT_HEARTBEAT_S)
    named = parse_servername(servers or DEFAULT_SERVERNAME)
    if not named.is_triad:
        raise ValueError(f"servers must name three servers, got {servers!r}.")
    triad = _InMemoryTriad(tuple(map(str, named.endpoints)), validate_features(features), ttl_s)
    # Never opened: they only decode requests and encode replies.
    decoders = {role: HttpServer(_MockRequestHandler(triad, role)) for role in Role}
    standbys = tuple(zip(Role, named.endpoints, strict=True))[1:] if servers else ()
    # The nodes are not thread-safe, and clients call a blocking transport on several threads.
    lock = threading.Lock()

    def respond(request: httpx.Request) -> httpx.Response:
        host, port = request.url.host, request.url.port
        asked = next(
            (role for role, at in standbys if (at.host.lower(), at.port or port) == (host, port)),
            Role.PRIMARY,
        )
        replies: list[codec.Reply] = []
        with lock:
            decoders[asked].handle_request(_convert_request(request), replies.append)
        [reply] = replies
        content = b"" if request.method == "HEAD" else reply.body
        return _get_response_class(request)(reply.status, headers=reply.headers, content=content)

    return respond


class _InMemoryTriad:
    """Three nodes that settled on the primary as master; since then their clock stands still."""

    def __init__(self, names: tuple[str, ...], features: Mapping[str, int], ttl_s: float) -> None:
        self._now = 0.0
        self._nodes = {
            role: NodeStateMachine(
                FakeNodeConfig(
                    role=role,
                    triad=names,
                    cluster="mock",
                    features=features,
                    heartbeat_s=DEFAULT_HEARTBEAT_S,
                    ttl_s=ttl_s,
                    wall_epoch_s=EPOCH_S,
                    software="fakeserver",
                ),
                DiskImage(),
                self._now,
            )
            for role in Role
        }
        for _ in range(MAX_ELECTION_TICKS):
            if all(node.is_settled(self._now) for node in self._nodes.values()):
                return
            role = min(Role, key=lambda role: self._nodes[role].wake_at)
            self._now = max(self._now, self._nodes[role].wake_at)
            self.handle(role, Tick())
        raise RuntimeError("No node serves; this is a defect of the fake server.")

    def handle(self, role: Role, event: Event) -> list[Answer]:
        """Pass an event to a node, and all messages that follow. Return the answers to clients."""
        answers: list[Answer] = []
        events = deque([(role, event)])
        while events:
            role, event = events.popleft()
            for effect in self._nodes[role].handle(event, self._now):
                if isinstance(effect, Answer):
                    answers.append(effect)
                elif isinstance(effect, PeerSend):
                    events.append((effect.to, PeerCall(token=0, message=effect.message)))
                elif isinstance(effect, PeerAnswer) and isinstance(event, PeerCall):
                    events.append((event.message.sender, PeerReply(message=effect.message)))
        return answers


class _MockRequestHandler:
    """Passes the requests of an ``HttpServer`` to one node."""

    def __init__(self, triad: _InMemoryTriad, role: Role) -> None:
        self._triad = triad
        self._role = role

    def submit(self, call: ClientCall, respond: Respond) -> None:
        """Answer a client's request before returning, so that there is nothing to cancel."""
        respond(self._execute(call))

    def handle_peer_request(self, message: Message) -> NoReturn:
        """Refuse messages from outside: the other nodes are inside."""
        raise codec.Refused(f"A mock takes no {message.kind} message.", status=404)

    def node_info(self) -> dict[str, object]:
        """Return the members that every reply contains."""
        return extract_node_info(self._execute(ClientCall(request=Status())).body)

    def _execute(self, call: ClientCall) -> Answer:
        # A standby refuses at once instead of parking the request, since no other master follows.
        asked = ClientCall(token=0, request=call.request)
        [answered] = self._triad.handle(self._role, asked)
        return answered


def _convert_request(request: httpx.Request) -> HttpRequest:

    headers = [(name.lower(), value) for name, value in request.headers.raw]
    return HttpRequest(
        method=request.method,
        path=decode_target(request.url.raw_path),
        # The mock answers for every host.
        headers=tuple(field for field in headers if field[0] != b"host"),
        body=request.read(),
    )


def _get_response_class(request: httpx.Request) -> type[httpx.Response]:
    """Return the response class of the library that the request is from."""
    httpx2 = sys.modules.get("httpx2")
    if httpx2 is not None and isinstance(request, httpx2.Request):
        response: type[httpx.Response] = httpx2.Response
        return response
    import httpx

    return httpx.Response
