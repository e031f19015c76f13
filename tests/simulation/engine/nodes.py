"""What simulated clients and checkers need from a node, whichever server it runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from palclient.core.flow import HttpRequest
from palserver.licensing.tracking.queue import is_queue_record
from palserver.licensing.tracking.sharing import is_group_member
from palserver.model import seats
from palserver.model.requests import ClientCall
from palserver.wire import codec
from tests.simulation.engine.shortcuts import UnencodedRequest

RESET = 0  # Used as a status when the process died and its connections were reset.
ResponseBody = bytes | Mapping[str, object]  # a mapping if encoding is skipped
ReplyCallback = Callable[[int, ResponseBody], object]
RequestKey = tuple[str, int]  # a client's name and the number of its request


class SimulatedNode(Protocol):
    """A fakeserver node or a palserver, as the engine sees it."""

    name: str
    node: Any  # the product's node, or None while the process is down
    disk: Any  # has a ``has_lost_records`` flag
    term: int
    table: seats.SeatTable
    may_serve: bool
    accepts_connections: bool
    late_checkout_ids: set[str]

    def start(self) -> None:
        """Start the process, unless it is running."""

    def crash(self) -> None:
        """Kill the process."""

    def resume(self) -> None:
        """Resume the process if it is frozen."""

    def receive_request(
        self, key: RequestKey, request: HttpRequest | UnencodedRequest, reply: ReplyCallback
    ) -> None:
        """Handle a client's request, and eventually call ``reply``."""

    def on_disconnect(self, key: RequestKey) -> None:
        """Handle the closing of a request's connection."""


def decode_call(request: HttpRequest) -> ClientCall:
    """Decode a client's HTTP request as a server does, and fail if it is rejected."""
    headers = [(name.lower().encode(), value.encode()) for name, value in request.headers]
    try:
        return codec.decode_request(
            method=request.method, path=request.target, headers=headers, body=request.body
        )
    except codec.Refused as refused:
        raise AssertionError(
            f"the node rejects the client's request: {request} {refused}"
        ) from refused


def users_holding_seats(node: SimulatedNode) -> list[str]:
    """Return the user of each checkout that has seats of its own."""
    owner_ids = [checkout_id for checkout_id, count in seats_by_checkout(node).items() if count]
    return [node.table.first_seat(owner_id).grant.holder["user"] for owner_id in owner_ids]


def seats_by_checkout(node: SimulatedNode) -> dict[str, int]:
    """Return the number of seats that the node counts for each checkout ID.

    Queued checkouts are omitted, and members of a sharing group count as zero.
    """
    assert node.node is not None
    table = node.table
    return {
        seat.grant.id: 0 if is_group_member(seat) else len(table.seats_held_by(seat.grant.id))
        for seat in table.held_checkouts()
        if seat.grant is not None and not is_queue_record(seat)
    }
