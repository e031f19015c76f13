"""Readable trace lines for the responses of nodes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def describe_response(client: object, status: int, body: Mapping[str, Any]) -> str:
    """Return the trace line for a node's response to a client."""
    if status >= 400:
        return f"refuses {client}: {body['type'].rsplit(':', 1)[-1]}"
    if "state" in body:
        return f"tells {client} that it is {body['state']} in term {body['term']}"
    if "seq" in body:
        return (
            f"{'grants' if status == 201 else 'confirms'} {body['id']}, number {body['seq']}, for"
            f" {body['ttl_s']:.2f} s"
        )
    if "position" in body:
        return f"has {body['id']} queued at position {body['position']} of {body['of']}"
    if "returned" in body:
        return f"confirms a check-in from {client}"
    return f"responds to {client}: " + ", ".join(
        f"{lease_id} {_describe_result(result)}" for lease_id, result in body["results"].items()
    )


def _describe_result(result: Any) -> str:
    if isinstance(result, bool):
        return "returned"
    return f"renewed for {result['ttl_s']:.2f} s" if "ttl_s" in result else "is not known"
