"""Query a node over HTTP or a plain socket, where injected faults take effect."""

from __future__ import annotations

import socket
import uuid
from typing import Any

from fakeserver import FakeNode, FakeTriad
from tests.support.probing import CHECKOUT_BODY, WAIT_TIMEOUT_S, request_node

SHORT_TIMEOUT_S = 0.15  # A healthy node responds within a few milliseconds.
STATUS_REQUEST = b"GET /v1/status HTTP/1.1\r\nhost: [::1]\r\n\r\n"


def request_checkout(
    node: FakeNode,
    checkout_id: str | None = None,
    *,
    after_term: object = 0,
    timeout: float = WAIT_TIMEOUT_S,
    **body_overrides: object,
) -> tuple[int, dict[str, Any]]:
    """Request one seat of feature X; return the response's status and JSON body.

    The request long-polls until there is a master with a term above ``after_term``.
    """
    headers = {"Prefer": "wait=10", "After-Term": str(after_term)}
    return request_node(
        node,
        "PUT",
        f"/v1/checkouts/{checkout_id or uuid.uuid4()}",
        CHECKOUT_BODY | body_overrides,
        timeout=timeout,
        **headers,
    )


def count_seats_in_use(triad: FakeTriad, feature: str = "X") -> int:
    """Return the number of a feature's seats in use, as reported by the master."""
    return next(
        int(pool["in_use"]) for pool in triad.usage()["features"] if pool["feature"] == feature
    )


def connect(node: FakeNode, timeout: float = WAIT_TIMEOUT_S) -> socket.socket:
    """Return a plain TCP connection to the node."""
    return socket.create_connection((node.host, node.port), timeout=timeout)


def read_until_closed(client: socket.socket, chunks: list[bytes]) -> None:
    """Append received data to ``chunks``, so that the caller has it even after a reset."""
    while chunk := client.recv(65536):
        chunks.append(chunk)


def responds_to_status(node: FakeNode) -> bool:
    """Return whether the node sends a valid response to a status request."""
    return (node.status(timeout=WAIT_TIMEOUT_S) or {}).get("role") == node.role
