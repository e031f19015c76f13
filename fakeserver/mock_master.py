"""An in-memory triad behind a request handler, for tests that mock HTTP.

It runs the same node logic as `FakeTriad`, without processes, sockets, files or timers. Peer
messages arrive instantly. Time stops once the primary is elected, so leases never expire.
"""

from __future__ import annotations

import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from time import time
from typing import NoReturn

import httpx

from fakeserver.backends.triad_config import validate_features
from fakeserver.http.messages import HttpRequest, decode_target
from fakeserver.http.server import HttpServer, Respond
from fakeserver.model.events import (
    Answer,
    ClockSet,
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
from palserver.model.requests import Checkout, ClientCall, Status
from palserver.model.roles import Role
from palserver.wire import codec

DEFAULT_SERVERNAME = "27000@lic1,27000@lic2,27000@lic3"
EPOCH_S = 1767225600.0  # 2026-01-01. A fixed date keeps responses deterministic.
MAX_ELECTION_TICKS = 1_000  # An election takes about ten.


def answer(
    features: Mapping[str, int] | None = None, *, servers: str | None = None, ttl_s: float = 180.0
) -> Callable[[httpx.Request], httpx.Response]:
    """Return a request handler that acts as the master of a new triad.

    Use it with ``httpx.MockTransport``, as a respx side effect, or as a pytest-httpx callback. The
    handler is thread-safe, and returns httpx2 responses for httpx2 requests. Its date is fixed, so
    responses are deterministic, except that borrowing a seat sets it to the current time.

    Args:
        features: The seat count for each feature.
        servers: The client's SERVERNAME, if it lists three servers. The second and third respond as
            standbys. With None, the master responds at every address.
        ttl_s: The lease TTL in seconds. Clients renew after a third of the TTL. The mock has no
            clock, so a seat is only released by a check-in.

    Raises:
        ValueError: An argument is out of range, or ``servers`` is not a valid SERVERNAME.
    """
    check_ttl(ttl_s, DEFAULT_HEARTBEAT_S)
    servername = parse_servername(servers or DEFAULT_SERVERNAME)
    if not servername.is_triad:
        raise ValueError(f"servers must list three servers, got {servers!r}.")
    triad = _InMemoryTriad(
        tuple(map(str, servername.endpoints)), validate_features(features), ttl_s
    )
    # These servers never listen. They only decode requests and encode responses.
    http_servers = {role: HttpServer(_MockRequestHandler(triad, role)) for role in Role}
    standbys = tuple(zip(Role, servername.endpoints, strict=True))[1:] if servers else ()

    def find_role(url: httpx.URL) -> Role:
        for role, endpoint in standbys:
            if endpoint.host.lower() == url.host and (endpoint.port or url.port) == url.port:
                return role
        return Role.PRIMARY

    # The nodes are not thread-safe, and clients call a blocking transport on several threads.
    lock = threading.Lock()

    def respond(request: httpx.Request) -> httpx.Response:
        """Route a mocked request to the node at its URL, which defaults to the master."""
        target = find_role(request.url)
        responses: list[codec.Reply] = []
        with lock:
            http_servers[target].handle_request(_convert_request(request), responses.append)
        [response] = responses
        content = b"" if request.method == "HEAD" else response.body
        response_class = _get_response_class(request)
        return response_class(response.status, headers=response.headers, content=content)

    return respond


class _InMemoryTriad:
    """Three node state machines whose clock stops once the primary is elected master."""

    def __init__(self, names: tuple[str, ...], features: Mapping[str, int], ttl_s: float) -> None:
        """Create three nodes, and advance a simulated clock until they agree on a master."""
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
            # Jump to the next timer of any node.
            role = min(Role, key=lambda role: self._nodes[role].wake_at)
            self._now = max(self._now, self._nodes[role].wake_at)
            self.handle(role, Tick())
        raise RuntimeError("No master was elected. This is a bug in fakeserver.")

    def set_date(self, wall_s: float) -> None:
        """Set every node's wall clock to a Unix time, without advancing its timers."""
        for role in Role:
            self.handle(role, ClockSet(wall_epoch_s=wall_s - self._now))

    def handle(self, role: Role, event: Event) -> list[Answer]:
        """Deliver an event to a node, and return the resulting responses to clients.

        This stands in for the network: messages between nodes are relayed until none are left.
        """
        responses: list[Answer] = []
        events = deque([(role, event)])
        while events:
            role, event = events.popleft()
            for effect in self._nodes[role].handle(event, self._now):
                if isinstance(effect, Answer):
                    responses.append(effect)
                elif isinstance(effect, PeerSend):
                    events.append((effect.to, PeerCall(token=0, message=effect.message)))
                elif isinstance(effect, PeerAnswer) and isinstance(event, PeerCall):
                    events.append((event.message.sender, PeerReply(message=effect.message)))
        return responses


class _MockRequestHandler:
    """Connects an ``HttpServer`` to one node of an in-memory triad."""

    def __init__(self, triad: _InMemoryTriad, role: Role) -> None:
        self._triad = triad
        self._role = role

    def submit(self, call: ClientCall, respond: Respond) -> None:
        """Respond to a client synchronously, so there is never anything to cancel."""
        if isinstance(call.request, Checkout) and call.request.for_s:
            # The client compares a borrowed seat's expiry with its own clock.
            self._triad.set_date(time())
        respond(self._execute(call))

    def handle_peer_request(self, message: Message) -> NoReturn:
        """Reject peer messages over HTTP, since the nodes communicate in memory."""
        raise codec.Refused(f"The mock does not accept {message.kind} messages.", status=404)

    def node_info(self) -> dict[str, object]:
        """Return the fields that identify this node in every response."""
        return extract_node_info(self._execute(ClientCall(request=Status())).body)

    def _execute(self, call: ClientCall) -> Answer:
        # Disable long polling: a standby would wait for a failover that never happens.
        immediate_call = ClientCall(token=0, request=call.request)
        [response] = self._triad.handle(self._role, immediate_call)
        return response


def _convert_request(request: httpx.Request) -> HttpRequest:
    headers = [(name.lower(), value) for name, value in request.headers.raw]
    return HttpRequest(
        method=request.method,
        path=decode_target(request.url.raw_path),
        # Drop the Host header, so that any host name is accepted.
        headers=tuple((name, value) for name, value in headers if name != b"host"),
        body=request.read(),
    )


def _get_response_class(request: httpx.Request) -> type[httpx.Response]:
    """Return the ``Response`` class of httpx or httpx2, whichever created the request."""
    httpx2 = sys.modules.get("httpx2")
    if httpx2 is not None and isinstance(request, httpx2.Request):
        response_class: type[httpx.Response] = httpx2.Response
        return response_class
    import httpx

    return httpx.Response
