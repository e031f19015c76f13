"""Send plain HTTP requests to the nodes of a fake triad."""

from __future__ import annotations

import http.client
import json
import socket
from typing import Any

from fakeserver import FakeNode, FakeTriad

LIMIT_S = 45.0
HOLDER = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
ASKED = {"feature": "X", "version": "0", "count": 1, "holder": HOLDER, "nonce": "n"}


def ask(
    node: FakeNode, method: str, path: str, body: object = None, **headers: str
) -> tuple[int, dict[str, Any]]:
    """Send one request to a node and return the reply."""
    connection = http.client.HTTPConnection(node.host, node.port, timeout=LIMIT_S)
    try:
        connection.request(
            method, path, body=None if body is None else json.dumps(body), headers=headers
        )
        reply = connection.getresponse()
        return reply.status, json.loads(reply.read())
    finally:
        connection.close()


def take_seat(node: FakeNode, name: str, *, after_term: int = 0) -> tuple[int, dict[str, Any]]:
    """Check out one seat of X as ``name``, parked until a master's term is above ``after_term``."""
    return ask(
        node,
        "PUT",
        f"/v1/checkouts/{name}",
        ASKED,
        **{"Prefer": "wait=10", "After-Term": str(after_term)},
    )


def in_use(triad: FakeTriad) -> int:
    """Return the number of seats of X in use, as reported by the master."""
    (pool,) = triad.usage()["features"]
    return int(pool["in_use"])


def refuses_connections(node: FakeNode) -> bool:
    """Return whether the node's port refuses connections."""
    try:
        socket.create_connection((node.host, node.port), timeout=LIMIT_S).close()
    except ConnectionRefusedError:
        return True
    return False
