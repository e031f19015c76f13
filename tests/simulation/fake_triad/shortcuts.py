"""Shortcuts that nine histories of ten use: no wire encoding, no frozen dataclasses.

The events of a history stay the same (``test_a_history_is_the_same_without_shortcuts``). The
product does not know about this.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields, is_dataclass, make_dataclass, replace
from functools import cache
from typing import Any
from unittest.mock import patch

from palclient.core import dispatch, protocol, server_selection
from palclient.core.borrowing import BorrowRequest
from palclient.core.protocol import CheckinRequest, CheckoutRequest, LongPoll, RenewRequest
from palserver.model.requests import Checkout, ClientCall, Renew, Return

PRODUCT = ("fakeserver", "palserver", "palclient")
RECLAIMED = ("seq", "term", "cluster", "granted_at")


# --- requests and replies as values ---------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Carried:
    """Replace an ``HttpRequest``: the values that the node would read from its bytes."""

    method: str
    target: str
    call: ClientCall


@contextmanager
def values_for_bytes() -> Iterator[None]:
    """Within the block, pass requests and answers as values, without encoding them.

    Clients send ``Carried`` and receive the mapping that the node created as the body.
    """
    with (
        patch.object(dispatch, "encode", carried),
        patch.object(server_selection, "encode", carried),
        patch.object(protocol, "_parse_object", lambda body: body),
    ):
        yield


def carried(request: protocol.Request, parking: LongPoll | None = None) -> Carried:
    """Return the values that the node's ``decode_request`` reads from what the client encodes."""
    method, target, read = _read(request)
    call = (
        ClientCall(request=read)
        if parking is None
        else ClientCall(request=read, park_s=float(parking.wait_s), after_term=parking.after_term)
    )
    return Carried(method=method, target=target, call=call)


def _read(request: protocol.Request) -> tuple[str, str, Checkout | Renew | Return]:
    match request:
        case CheckoutRequest():
            return "PUT", f"/v1/checkouts/{request.id}", _checkout(request)
        case BorrowRequest(checkout=asked, for_s=for_s):
            return "PUT", f"/v1/borrows/{asked.id}", replace(_checkout(asked), for_s=for_s)
        case RenewRequest():
            return "POST", "/v1/renewals", Renew(ids=request.ids)
        case CheckinRequest() if idle := request.idle.intersection(request.ids):
            return "POST", "/v1/returns", Return(ids=request.ids, idle=idle)
        case CheckinRequest(ids=(only,)):
            return "DELETE", f"/v1/checkouts/{only}", Return(ids=request.ids, single=True)
        case CheckinRequest():
            return "POST", "/v1/returns", Return(ids=request.ids)
    raise TypeError(f"simulated clients do not send this request: {request}")


def _checkout(request: CheckoutRequest) -> Checkout:
    holder, earlier = request.holder, request.reclaim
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
        reclaim=None if earlier is None else {name: getattr(earlier, name) for name in RECLAIMED},
    )


# --- values without guards ------------------------------------------------------------------------


@contextmanager
def no_guards() -> Iterator[None]:
    """Within the block, create the product's frozen values by plain assignment.

    That takes a sixth of the time.
    """
    guarded = [(cls, cls.__init__, cls.__setattr__) for cls in _frozen()]
    for cls, _, _ in guarded:
        del cls.__setattr__
        cls.__init__ = _plain_init(cls)
    try:
        yield
    finally:
        for cls, init, setter in guarded:
            cls.__init__, cls.__setattr__ = init, setter


def _frozen() -> list[Any]:
    modules = [module for name, module in sys.modules.items() if name.partition(".")[0] in PRODUCT]
    own = {
        cls
        for module in modules
        for cls in vars(module).values()
        if isinstance(cls, type) and is_dataclass(cls)
    }
    return [
        cls
        for cls in own
        if "__setattr__" in vars(cls)
        and cls.__module__.partition(".")[0] in PRODUCT
        and not hasattr(cls, "__post_init__")
    ]


@cache
def _plain_init(cls: Any) -> Any:
    """Return the ``__init__`` of a dataclass with the same fields that is not frozen."""
    members = [
        (
            each.name,
            object,
            field(
                default=each.default,
                default_factory=each.default_factory,
                init=each.init,
                kw_only=each.kw_only,
            ),
        )
        for each in fields(cls)
    ]
    return vars(make_dataclass(cls.__name__, members))["__init__"]
