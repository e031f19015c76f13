"""The requests and replies for borrowed seats (licensing rules B1 to B7)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, ClassVar

from palclient.core.flow import NO_FEATURES, HttpResponse
from palclient.core.wire.json_fields import (
    InvalidReplyError,
    make_field_error,
    read_printable,
)
from palclient.core.wire.protocol import (
    CheckoutRequest,
    GrantReply,
    NodeInfo,
)
from palclient.models import Grant


@dataclass(frozen=True, slots=True, kw_only=True)
class BorrowReply:
    """The master's confirmation that the seats are borrowed.

    ``response`` is the raw HTTP response, which the seat file stores as proof. ``has_replaced`` is
    True if the master also released the checkout named in ``BorrowRequest.replaces``.
    """

    sender: NodeInfo
    grant: Grant
    response: HttpResponse
    has_replaced: bool = False
    is_master: ClassVar[bool] = True


@dataclass(frozen=True, slots=True, kw_only=True)
class BorrowRequest:
    """An idempotent request to borrow the seats of ``checkout`` for ``for_s`` seconds.

    ``replaces`` optionally names a checkout that the application already holds. Its seats are
    converted atomically, so no free seat is needed (rule B7).
    """

    name: ClassVar[str] = "borrow"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    checkout: CheckoutRequest
    for_s: float
    replaces: str = ""

    def to_http(self) -> tuple[str, str, Mapping[str, object]]:
        """Return the request's HTTP method, path and JSON body."""
        _, _, checkout_body = self.checkout.to_http()
        body = {**checkout_body, "for_s": self.for_s}
        if self.replaces:
            body["replaces"] = self.replaces
        return "PUT", f"/v1/borrows/{self.checkout.id}", body

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> BorrowReply | None:
        """Parse and validate a successful borrow response; return None for any other status."""
        reply = self.checkout.parse_reply(sender, body, response)
        if not isinstance(reply, GrantReply):
            return None
        mismatch = self.checkout.describe_mismatch(reply.grant)
        if mismatch:
            raise InvalidReplyError(mismatch)
        # Validate the timestamps now, before the response is stored.
        read_time(body, "borrowed_until")
        read_time(body, "granted_at")
        # The master confirms which existing checkout, if any, the borrowed seat replaced.
        has_replaced = bool(self.replaces) and body.get("replaced") == self.replaces
        return BorrowReply(
            sender=sender, grant=reply.grant, response=response, has_replaced=has_replaced
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ConvertReply:
    """The master's reply to a `ConvertToLeaseRequest`, granting an ordinary lease.

    ``has_replaced`` is True if the master also released the borrowed seat, retiring its ID.
    """

    sender: NodeInfo
    granted: GrantReply
    has_replaced: bool
    is_master: ClassVar[bool] = True


@dataclass(frozen=True, slots=True, kw_only=True)
class ConvertToLeaseRequest:
    """An idempotent request to atomically convert the borrowed seat ``replaces`` into a lease."""

    name: ClassVar[str] = "return"
    ids: ClassVar[tuple[str, ...]] = ()
    features: ClassVar[Mapping[str, str]] = NO_FEATURES

    checkout: CheckoutRequest
    replaces: str

    def to_http(self) -> tuple[str, str, Mapping[str, object]]:
        """Return the checkout's HTTP method, path and JSON body, plus the borrowed seat's ID."""
        method, target, body = self.checkout.to_http()
        return method, target, {**body, "replaces": self.replaces}

    def parse_reply(
        self, sender: NodeInfo, body: Mapping[str, Any], response: HttpResponse
    ) -> ConvertReply | None:
        """Parse the response to a request that converts a borrowed seat to a normal checkout.

        Returns None if the HTTP status does not indicate a grant.
        """
        reply = self.checkout.parse_reply(sender, body, response)
        if not isinstance(reply, GrantReply):
            return None
        if mismatch := self.checkout.describe_mismatch(reply.grant):
            raise InvalidReplyError(mismatch)
        # The master confirms that the new checkout replaced the borrowed seat.
        has_replaced = body.get("replaced") == self.replaces
        return ConvertReply(sender=sender, granted=reply, has_replaced=has_replaced)


def read_time(body: Mapping[str, Any], name: str) -> float:
    """Parse the RFC 3339 field ``name`` as a Unix timestamp, assuming UTC if it has no offset."""
    text = read_printable(body, name)
    try:
        parsed = datetime.fromisoformat(text)
    except ValueError:
        raise make_field_error(name, "an RFC 3339 timestamp", text) from None
    if not parsed.tzinfo:
        parsed = parsed.replace(tzinfo=UTC)
    return parsed.timestamp()
