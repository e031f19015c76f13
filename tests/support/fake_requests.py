"""Send plain HTTP requests to the nodes of a fake triad."""

from __future__ import annotations

import http.client
import json
import socket
from typing import Any

from fakeserver import FakeNode, FakeTriad

REQUEST_TIMEOUT_S = 45.0
HOLDER = {"user": "ann", "host": "pc7", "display": ":0", "pid": 4711, "app": "risk"}
CHECKOUT_BODY = {"feature": "X", "version": "0", "count": 1, "holder": HOLDER, "nonce": "n"}


def request_node(
    node: FakeNode, method: str, path: str, body: object = None, **headers: str
) -> tuple[int, dict[str, Any]]:
    """Send one request to a node; return the response's status and JSON body."""
    connection = http.client.HTTPConnection(node.host, node.port, timeout=REQUEST_TIMEOUT_S)
    try:
        connection.request(
            method, path, body=None if body is None else json.dumps(body), headers=headers
        )
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def request_checkout(
    node: FakeNode, checkout_id: str, *, after_term: int = 0
) -> tuple[int, dict[str, Any]]:
    """Request one seat of feature X; return the response's status and JSON body.

    The request long-polls for up to 10 s, until there is a master with a term above ``after_term``.
    """
    return request_node(
        node,
        "PUT",
        f"/v1/checkouts/{checkout_id}",
        CHECKOUT_BODY,
        **{"Prefer": "wait=10", "After-Term": str(after_term)},
    )


def count_seats_in_use(triad: FakeTriad) -> int:
    """Return the number of seats in use in the triad's only pool, as reported by the master."""
    (pool,) = triad.usage()["features"]
    return int(pool["in_use"])


def refuses_connections(node: FakeNode) -> bool:
    """Return whether the node's port refuses connections."""
    try:
        socket.create_connection((node.host, node.port), timeout=REQUEST_TIMEOUT_S).close()
    except ConnectionRefusedError:
        return True
    return False
