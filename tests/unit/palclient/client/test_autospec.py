"""Mocks with ``autospec``, in the ways in which the tests of applications use them."""

from __future__ import annotations

import asyncio
from operator import attrgetter
from typing import Any
from unittest import mock

import httpx
import pytest

import fakeserver
import palclient
from palclient import AsyncClient, AsyncLease, Client, Lease, LeaseState, SeatsTaken

LEASES = [Lease, AsyncLease]


def report(client: Client) -> str:
    """Stand for a function of an application."""
    try:
        with client.checkout("RISK", wait=5.0) as lease:
            lease.ensure_held()
            return f"{lease.feature}: {lease.state.value}, term {lease.grant.term}"
    except SeatsTaken as error:
        return f"all {error.total} seats are taken"


async def report_awaited(client: AsyncClient) -> str:
    """Stand for a coroutine of an application."""
    async with client.checkout("RISK") as lease:
        return lease.state.value


@pytest.mark.parametrize("kind", LEASES)
@pytest.mark.parametrize("spec_set", [False, True])
def test_the_attributes_of_a_mocked_lease_can_be_set_and_read(kind: Any, *, spec_set: bool) -> None:
    """``state.value`` works as on a mock of a class with properties."""
    lease = mock.create_autospec(kind, instance=True, spec_set=spec_set)
    assert isinstance(lease, kind)
    lease.state.value = "held"
    assert lease.state.value == "held"
    lease.state = LeaseState.SUSPECT
    assert lease.state.value == "suspect"
    # Raises AttributeError where a mock has no shape.
    attrgetter("grant.seq", "master.host", "valid", "term", "id", "feature.upper")(lease)
    with pytest.raises(AttributeError):
        lease.stat  # noqa: B018 - the access is what fails


@pytest.mark.parametrize("kind", LEASES)
def test_calls_of_a_mocked_lease_are_checked(kind: Any) -> None:
    """Autospec compares calls with the signatures."""
    lease = mock.create_autospec(kind, instance=True)
    lease.ensure_held()
    with pytest.raises(TypeError):
        lease.checkin(now=True)


def test_a_program_runs_with_a_mocked_client() -> None:
    """The client, what it returns, and the errors that it raises."""
    client = mock.create_autospec(Client, instance=True)
    lease = client.checkout.return_value = mock.create_autospec(Lease, instance=True)
    lease.__enter__.return_value = lease
    lease.configure_mock(feature="RISK", state=LeaseState.HELD, **{"grant.term": 3})
    assert report(client) == "RISK: held, term 3"
    client.checkout.assert_called_once_with("RISK", wait=5.0)
    lease.__exit__.assert_called_once()
    client.checkout.side_effect = SeatsTaken(
        "no seat", feature="RISK", reason="seats-taken", total=2
    )
    assert report(client) == "all 2 seats are taken"


def test_a_coroutine_runs_with_a_mocked_client() -> None:
    """``async with`` on the mocked checkout, as on the real one."""
    client = mock.create_autospec(AsyncClient, instance=True)
    lease = mock.create_autospec(AsyncLease, instance=True)
    lease.state.value = "held"
    client.checkout.return_value.__aenter__.return_value = lease
    assert asyncio.run(report_awaited(client)) == "held"


def test_the_functions_of_the_package_can_be_patched() -> None:
    """They are imported on first use, which ``mock.patch`` must not notice."""
    with mock.patch("palclient.checkout", autospec=True) as checkout:
        lease = checkout.return_value.__enter__.return_value
        lease.state.value = "held"
        with palclient.checkout("RISK") as held:
            assert held.state.value == "held"
        with pytest.raises(TypeError):
            palclient.checkout()  # type: ignore[call-arg]
    assert not isinstance(palclient.checkout, mock.NonCallableMock)


def test_a_real_lease_stays_read_only() -> None:
    """A lease shows what the server granted."""
    transport = httpx.MockTransport(fakeserver.answer({"RISK": 1}))
    with (
        Client("27000@lic1", transport=transport) as client,
        client.checkout("RISK") as lease,
        pytest.raises(AttributeError, match="no setter"),
    ):
        lease.valid = True  # type: ignore[misc]
