"""The checks for mistakes accept an application's mocks, stubs and subclasses."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock, Mock, create_autospec

import pytest

from palclient import Acquired, AsyncLease, Client, Lease
from palclient.client.async_client import Acquiring
from tests.support.processes.children import wait_until


def on_event(event): ...


class _Window:
    def on_event(self, event): ...


class _UnboundProxy:
    """Imitates a web framework's context-local proxy outside a request."""

    def __call__(self, event): ...

    def __getattribute__(self, name):
        raise RuntimeError("working outside of a request")


def test_mock_listeners_get_events_without_warning(server, caplog):
    listeners = [
        create(spec)
        for create in (Mock, MagicMock, create_autospec)
        for spec in (on_event, _Window().on_event)
    ]
    with Client(server.start().servername) as client:
        for listener in listeners:
            client.with_options(on_event=listener).checkout("F").checkin()
        wait_until(lambda: all(mock.call_count == 2 for mock in listeners), "all events arrive")
    assert all(isinstance(mock.call_args_list[0].args[0], Acquired) for mock in listeners)
    assert "coroutine" not in caplog.text


def test_proxy_listener_is_accepted(caplog):
    Client(on_event=_UnboundProxy()).close()
    assert not caplog.text


@pytest.mark.parametrize("base", [Lease, AsyncLease])
def test_subclass_without_constructor_works_in_with_block(base, caplog):
    class StubLease(base):
        checkin = Mock() if base is Lease else AsyncMock()

        def __init__(self): ...

    async def enter(lease):
        if base is Lease:
            with lease:
                return
        async with lease:
            return

    asyncio.run(enter(StubLease()))
    StubLease.checkin.assert_called_once()
    assert not caplog.text


def test_unrelated_class_can_reuse_context_manager_methods():
    class StubLease:
        __enter__ = Lease.__enter__
        __aenter__ = AsyncLease.__aenter__

    stub = StubLease()
    assert stub.__enter__() is stub
    assert asyncio.run(stub.__aenter__()) is stub


def test_pending_checkout_may_return_stub():
    stub = SimpleNamespace(checkin=AsyncMock())

    async def enter():
        async with Acquiring(asyncio.sleep(0, stub)) as lease:
            return lease

    assert asyncio.run(enter()) is stub


def test_mixin_can_supply_missing_attributes():
    class EchoMixin:
        def __getattr__(self, name):
            return None if name.startswith("_") else name

    class StubLease(Lease, EchoMixin):
        def __init__(self): ...

    assert StubLease().release == "release"
    assert StubLease().other == "other"
