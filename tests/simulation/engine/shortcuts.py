"""Patches that speed up histories by skipping message encoding and frozen dataclasses.

They change no event, which ``test_shortcuts_do_not_change_history`` checks.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields, is_dataclass, make_dataclass, replace
from functools import cache
from typing import Any
from unittest.mock import patch

from palclient.core.failover import dispatch, server_selection
from palclient.core.flow import HttpRequest
from palclient.core.wire import protocol
from palclient.core.wire.borrowing import BorrowRequest
from palclient.core.wire.protocol import CheckinRequest, CheckoutRequest, LongPoll, RenewRequest
from palserver.model.requests import Checkout, ClientCall, Renew, Return

PRODUCT_PACKAGES = ("fakeserver", "palserver", "palclient")
RECLAIM_FIELDS = ("seq", "term", "cluster", "granted_at")


# --- requests and replies as values ---------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class UnencodedRequest:
    """Stands in for an ``HttpRequest``, and holds the call that a node would decode from it."""

    method: str
    target: str
    call: ClientCall


@contextmanager
def skip_encoding() -> Iterator[None]:
    """Within the block, pass requests and responses as objects instead of bytes."""
    with (
        patch.object(dispatch, "encode", _to_unencoded_request),
        patch.object(server_selection, "encode", _to_unencoded_request),
        patch.object(protocol, "parse_body", lambda body: body),
    ):
        yield


def _to_unencoded_request(
    request: protocol.Request, long_poll: LongPoll | None = None
) -> UnencodedRequest | HttpRequest:
    """Convert a client's request directly to the call that a node would decode."""
    if long_poll and long_poll.relay_term:
        return protocol.encode(request, long_poll)  # A standby relays the bytes.
    method, target, server_request = _to_server_request(request)
    call = (
        ClientCall(request=server_request)
        if long_poll is None
        else ClientCall(
            request=server_request, park_s=float(long_poll.wait_s), after_term=long_poll.after_term
        )
    )
    return UnencodedRequest(method=method, target=target, call=call)


def _to_server_request(request: protocol.Request) -> tuple[str, str, Checkout | Renew | Return]:
    """Return the HTTP method, path and server-side form of a client's request."""
    match request:
        case CheckoutRequest():
            return "PUT", f"/v1/checkouts/{request.id}", _to_server_checkout(request)
        case BorrowRequest(checkout=checkout, for_s=for_s):
            return (
                "PUT",
                f"/v1/borrows/{checkout.id}",
                replace(_to_server_checkout(checkout), for_s=for_s),
            )
        case RenewRequest():
            return "POST", "/v1/renewals", Renew(ids=request.ids)
        case CheckinRequest() if idle := request.idle.intersection(request.ids):
            return "POST", "/v1/returns", Return(ids=request.ids, idle=idle)
        case CheckinRequest(ids=(lease_id,)):
            return "DELETE", f"/v1/checkouts/{lease_id}", Return(ids=request.ids, single=True)
        case CheckinRequest():
            return "POST", "/v1/returns", Return(ids=request.ids)
    raise TypeError(f"simulated clients do not send this request: {request}")


def _to_server_checkout(request: CheckoutRequest) -> Checkout:
    holder = request.holder
    reclaim = request.reclaim
    return Checkout(
        id=request.id,
        feature=request.feature,
        version=request.version,
        count=request.count,
        holder={
            "user": holder.user,
            "host": holder.host,
            "display": holder.display,
            "app": holder.app,
            "pid": holder.pid,
        },
        queue=request.queue,
        nonce=request.nonce,
        reclaim=None
        if reclaim is None
        else {name: getattr(reclaim, name) for name in RECLAIM_FIELDS},
    )


# --- unfrozen dataclasses ---


@contextmanager
def unfrozen_dataclasses() -> Iterator[None]:
    """Within the block, unfreeze the product's dataclasses, to create them six times as fast."""
    originals = [(cls, cls.__init__, cls.__setattr__) for cls in _find_frozen_dataclasses()]
    for cls, _, _ in originals:
        del cls.__setattr__
        cls.__init__ = _plain_init(cls)
    try:
        yield
    finally:
        for cls, init, setter in originals:
            cls.__init__ = init
            cls.__setattr__ = setter


def _find_frozen_dataclasses() -> list[Any]:
    """Return the product's frozen dataclasses whose ``__init__`` can safely be replaced."""
    modules = [
        module for name, module in sys.modules.items() if name.partition(".")[0] in PRODUCT_PACKAGES
    ]
    classes = {
        cls
        for module in modules
        for cls in vars(module).values()
        if isinstance(cls, type) and is_dataclass(cls)
    }
    # A frozen dataclass defines `__setattr__`. A replaced `__init__` would skip `__post_init__`.
    return [
        cls
        for cls in classes
        if "__setattr__" in vars(cls)
        and cls.__module__.partition(".")[0] in PRODUCT_PACKAGES
        and not hasattr(cls, "__post_init__")
    ]


@cache
def _plain_init(cls: Any) -> Any:
    """Return the ``__init__`` of a dataclass with the same fields that is not frozen."""
    field_specs = [
        (
            spec.name,
            object,
            field(
                default=spec.default,
                default_factory=spec.default_factory,
                init=spec.init,
                kw_only=spec.kw_only,
            ),
        )
        for spec in fields(cls)
    ]
    return vars(make_dataclass(cls.__name__, field_specs))["__init__"]
