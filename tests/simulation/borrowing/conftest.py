"""Fixtures for the borrowing simulations."""

import pytest

from palclient.client.sessions import listeners
from tests.support.simulated.borrowing import borrower, make_borrower
from tests.support.simulated.migration import isolated_default_clients

__all__ = ["borrower", "isolated_default_clients", "make_borrower"]


@pytest.fixture
def events(monkeypatch):
    """The events of all leases, which are recorded instead of being delivered to listeners."""
    recorded_events = []
    monkeypatch.setattr(
        listeners.ListenerRegistry, "deliver", lambda _, event: recorded_events.append(event)
    )
    return recorded_events
