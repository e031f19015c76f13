"""Applications can mock the public API with ``autospec`` in their own tests."""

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

LEASE_CLASSES = [Lease, AsyncLease]


def sample_application(client: Client) -> str:
    """Check out a seat as an application would, and describe the outcome."""
    try:
        with client.checkout("RISK", wait=5.0) as lease:
            lease.ensure_held()
            return f"{lease.feature}: {lease.state.value}, term {lease.grant.term}"
    except SeatsTaken as error:
        return f"all {error.total} seats are taken"


async def sample_async_application(client: AsyncClient) -> str:
    """Check out a seat as an async application would, and return the lease's state."""
    async with client.checkout("RISK") as lease:
        return lease.state.value


@pytest.mark.parametrize("lease_class", LEASE_CLASSES)
@pytest.mark.parametrize("spec_set", [False, True])
def test_mocked_lease_attributes_can_be_set_and_read(lease_class: Any, *, spec_set: bool) -> None:
    lease = mock.create_autospec(lease_class, instance=True, spec_set=spec_set)
    assert isinstance(lease, lease_class)

    lease.state.value = "held"
    assert lease.state.value == "held"

    lease.state = LeaseState.SUSPECT
    assert lease.state.value == "suspect"

    # Raises AttributeError if the mock lacks any of these attributes.
    attrgetter("grant.seq", "master.host", "valid", "term", "id", "feature.upper")(lease)
    with pytest.raises(AttributeError):
        lease.stat  # noqa: B018 - a misspelled attribute must fail


@pytest.mark.parametrize("lease_class", LEASE_CLASSES)
def test_mocked_lease_rejects_unknown_argument(lease_class: Any) -> None:
    lease = mock.create_autospec(lease_class, instance=True)
    lease.ensure_held()
    with pytest.raises(TypeError):
        lease.checkin(now=True)


def test_application_runs_with_mocked_client() -> None:
    """Users must be able to test their own code with autospec mocks of `Client` and `Lease`.

    ``sample_application`` checks out a seat, and describes the lease or the denial.
    """
    client = mock.create_autospec(Client, instance=True)
    lease = mock.create_autospec(Lease, instance=True)
    client.checkout.return_value = lease
    lease.__enter__.return_value = lease
    lease.configure_mock(feature="RISK", state=LeaseState.HELD, **{"grant.term": 3})

    assert sample_application(client) == "RISK: held, term 3"

    client.checkout.assert_called_once_with("RISK", wait=5.0)
    lease.__exit__.assert_called_once()

    client.checkout.side_effect = SeatsTaken(
        "no seat", feature="RISK", reason="seats-taken", total=2
    )
    assert sample_application(client) == "all 2 seats are taken"


def test_mocked_async_client_supports_async_with() -> None:
    client = mock.create_autospec(AsyncClient, instance=True)
    lease = mock.create_autospec(AsyncLease, instance=True)
    lease.state.value = "held"
    client.checkout.return_value.__aenter__.return_value = lease
    assert asyncio.run(sample_async_application(client)) == "held"


def test_lazily_imported_checkout_can_be_patched_and_restored() -> None:
    with mock.patch("palclient.checkout", autospec=True) as checkout:
        lease = checkout.return_value.__enter__.return_value
        lease.state.value = "held"
        with palclient.checkout("RISK") as entered_lease:
            assert entered_lease.state.value == "held"
        with pytest.raises(TypeError):
            palclient.checkout()  # type: ignore[call-arg]
    assert palclient.checkout is not checkout


def test_real_lease_attributes_are_read_only() -> None:
    transport = httpx.MockTransport(fakeserver.answer({"RISK": 1}))
    with (
        Client("27000@lic1", transport=transport) as client,
        client.checkout("RISK") as lease,
        pytest.raises(AttributeError, match="no setter"),
    ):
        lease.valid = True  # type: ignore[misc]
