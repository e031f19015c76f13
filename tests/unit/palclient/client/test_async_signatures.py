"""The asynchronous interface has the names, parameters and defaults of the blocking one."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest

import palclient
from palclient.client.async_client import Acquiring

SYNC_TO_ASYNC_NAMES = {
    "close": "aclose",
    "__enter__": "__aenter__",
    "__exit__": "__aexit__",
}
BLOCKING_METHODS = {
    *("status", "usage", "borrow", "borrowed", "return_borrowed", "aclose"),
    *("refresh", "wait_lost", "checkin", "__aenter__", "__aexit__"),
}
CLASS_PAIRS = [(palclient.Client, palclient.AsyncClient), (palclient.Lease, palclient.AsyncLease)]


def describe_parameters(function: Callable[..., Any]) -> list[tuple[str, object, object]]:
    """Return the name, kind and default of each parameter."""
    return [
        (parameter.name, parameter.kind, parameter.default)
        for parameter in inspect.signature(function).parameters.values()
    ]


def public_members(cls: type) -> dict[str, object]:
    """Return a class's public members and context manager methods, including inherited ones."""
    return {
        name: member
        for base in reversed(cls.__mro__[:-1])
        for name, member in vars(base).items()
        if not name.startswith("_")
        or name in SYNC_TO_ASYNC_NAMES
        or name in SYNC_TO_ASYNC_NAMES.values()
    }


@pytest.mark.parametrize("sync_class,async_class", CLASS_PAIRS)
def test_sync_and_async_classes_have_same_members_and_signatures(
    sync_class: type, async_class: type
) -> None:
    sync_members = public_members(sync_class)
    async_members = public_members(async_class)
    assert {SYNC_TO_ASYNC_NAMES.get(name, name) for name in sync_members} == set(async_members)
    for name, member in sync_members.items():
        if inspect.isfunction(member):
            async_member = async_members[SYNC_TO_ASYNC_NAMES.get(name, name)]
            assert inspect.isfunction(async_member)
            assert describe_parameters(member) == describe_parameters(async_member), name
        else:
            assert type(member) is type(async_members[name]), name


@pytest.mark.parametrize("async_class", [async_class for _, async_class in CLASS_PAIRS])
def test_only_methods_that_may_block_are_coroutines(async_class: type) -> None:
    coroutines = {
        name
        for name, member in public_members(async_class).items()
        if inspect.iscoroutinefunction(member)
    }
    assert coroutines == BLOCKING_METHODS & set(public_members(async_class))


def test_async_checkout_and_constructor_match_sync_parameters() -> None:
    assert describe_parameters(palclient.acheckout) == describe_parameters(palclient.checkout)
    assert describe_parameters(palclient.AsyncClient) == describe_parameters(palclient.Client)


def test_async_checkout_wrapper_implements_coroutine_protocol() -> None:
    """``AsyncClient.checkout`` returns `Acquiring`, which ``asyncio.create_task`` must accept."""

    async def failing_checkout() -> palclient.AsyncLease:
        raise NotImplementedError

    acquiring = Acquiring(failing_checkout())
    assert inspect.isawaitable(acquiring)

    with pytest.raises(NotImplementedError):
        acquiring.send(None)
    closed = Acquiring(failing_checkout())
    closed.close()
    with pytest.raises(RuntimeError, match="cannot reuse"):
        closed.send(None)


def test_pickling_lease_raises_type_error_with_advice() -> None:
    """A lease belongs to one process."""
    with pytest.raises(TypeError, match="Check out a new lease"):
        # The method does not use ``self``.
        palclient.AsyncLease.__reduce__(None)  # type: ignore[arg-type]
