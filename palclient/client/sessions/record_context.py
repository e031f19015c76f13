"""Typed access to a lease record's context, which `core` knows only as `LeaseHooks`."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from palclient.core.leases.lease_record import LeaseRecord

if TYPE_CHECKING:
    from palclient.client.sources.lease_context import LeaseContext


def get_lease_context(record: LeaseRecord) -> LeaseContext:
    """Return the `LeaseContext` of a lease that is checked out."""
    assert record.context is not None
    return cast("LeaseContext", record.context)
