"""``garbage``: send responses that violate the protocol."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Annotated, Literal, get_args

from fakeserver.faults.behavior import Behavior, Delivery, Ending
from fakeserver.faults.settings import Flag, one_of

GarbageKind = Literal["not_http", "not_json", "other_shape"]

_BODIES = {
    "not_json": (b"text/html", b"<!DOCTYPE html><title>Welcome</title><h1>It works!</h1>"),
    "other_shape": (b"application/json", b'{"answer":42,"licenses":["all","of","them"]}'),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Garbage:
    """Process requests, but respond with non-HTTP data, HTML or unrelated JSON."""

    kind: Annotated[GarbageKind, one_of(*get_args(GarbageKind))] = field(
        default="not_http", kw_only=False
    )
    clients_only: Flag = False
    name: str = "garbage"

    def behavior(self) -> Behavior:
        """Replace responses, and block peer messages unless ``clients_only`` is set."""
        return Behavior(deliver=self._garble, is_isolated=not self.clients_only)

    def _garble(self, delivery: Delivery) -> Delivery:
        if self.kind == "not_http":
            data = b"\x15\x03\x01\x00\x02\x02\x28 220 mail ready\r\n"
            return replace(delivery, data=data, ending=Ending.CLOSE)
        content_type, body = _BODIES[self.kind]
        head = b"HTTP/1.1 200 OK\r\ncontent-type: %b\r\ncontent-length: %d\r\n\r\n"
        return replace(delivery, data=head % (content_type, len(body)) + body)
