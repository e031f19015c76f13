"""Query nodes over plain HTTP, and poll with a deadline."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Callable
from typing import Any, TypeVar

from fakeserver import Control, FakeNode

T = TypeVar("T")

WAIT_TIMEOUT_S = 45.0
CHECKOUT_BODY = {
    "feature": "X",
    "version": "0",
    "count": 1,
    "holder": {"user": "ann", "host": "pc7"},
    "nonce": "n",
}


def request_json(
    host: str,
    port: int,
    method: str,
    path: str,
    body: object = None,
    *,
    timeout: float = WAIT_TIMEOUT_S,
    **headers: str,
) -> tuple[int, dict[str, Any]]:
    """Send one request on a new connection; return the response's status and JSON body.

    ``body`` is sent as JSON, or unchanged if it is bytes.
    """
    connection = http.client.HTTPConnection(host, port, timeout=timeout)
    try:
        content = body if isinstance(body, bytes) else None if body is None else json.dumps(body)
        connection.request(method, path, body=content, headers=headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def request_node(
    node: FakeNode,
    method: str,
    path: str,
    body: object = None,
    *,
    timeout: float = WAIT_TIMEOUT_S,
    **headers: str,
) -> tuple[int, dict[str, Any]]:
    """Send one request to a fake node; return the response's status and JSON body."""
    return request_json(node.host, node.port, method, path, body, timeout=timeout, **headers)


def request_control(
    control: Control, method: str, path: str, body: object = None, **headers: str
) -> tuple[int, dict[str, Any]]:
    """Send one request to a fake triad's control port; return the status and JSON body."""
    return request_json(
        "127.0.0.1", control.port, method, path, body, timeout=WAIT_TIMEOUT_S, **headers
    )


def wait_for(condition: Callable[[], T], description: str) -> T:
    """Poll ``condition`` until its result is truthy, and return the result. Fail on timeout."""
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {WAIT_TIMEOUT_S:g} s: {description}"
        time.sleep(0.005)
    return result
