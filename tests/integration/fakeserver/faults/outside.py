"""Access to a node over HTTP and plain sockets, as a client has it."""

from __future__ import annotations

import socket
import uuid
from typing import Any

from fakeserver import FakeNode, FakeTriad
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S, request_node

SILENCE_S = 0.15  # a node that answers does so within a few milliseconds
STATUS = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def take(
    node: FakeNode,
    name: str | None = None,
    *,
    after: object = 0,
    timeout: float = WAIT_TIMEOUT_S,
    **changes: object,
) -> tuple[int, dict[str, Any]]:
    """Request a seat of X. The request is parked until a master has a term above ``after``."""
    headers = {"Prefer": "wait=10", "After-Term": str(after)}
    return request_node(
        node,
        "PUT",
        f"/v1/checkouts/{name or uuid.uuid4()}",
        CHECKOUT_BODY | changes,
        timeout=timeout,
        **headers,
    )


def in_use(triad: FakeTriad, feature: str = "X") -> int:
    """Return the number of taken seats of a pool."""
    return next(
        int(pool["in_use"]) for pool in triad.usage()["features"] if pool["feature"] == feature
    )


def connected(node: FakeNode, timeout: float = WAIT_TIMEOUT_S) -> socket.socket:
    """Return a plain TCP connection to the node."""
    return socket.create_connection((node.host, node.port), timeout=timeout)


def read_on(client: socket.socket, got: list[bytes]) -> None:
    """Read until the connection ends."""
    while piece := client.recv(65536):
        got.append(piece)


def answers(node: FakeNode) -> bool:
    """Whether the node answers a status request correctly."""
    return (node.status(timeout=WAIT_TIMEOUT_S) or {}).get("role") == node.role
