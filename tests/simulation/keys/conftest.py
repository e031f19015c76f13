"""Fixtures for the key simulations."""

import pytest

from tests.support.fixtures.dialogs import dialog_environ, server
from tests.support.simulated.subscribers import DAY_S, subscriber

__all__ = ["dialog_environ", "server", "subscriber"]


@pytest.fixture(autouse=True)
def _isolate_settings(dialog_environ):
    """Give every test in this directory its own settings, state directory and default clients."""


@pytest.fixture(autouse=True)
def _skip_fsync(monkeypatch):
    """A simulated year rewrites the key file thousands of times, and has no power failures."""
    monkeypatch.setattr("os.fsync", lambda _: None)


@pytest.fixture
def active_subscriber(subscriber):
    """A subscriber who has just activated KEY-12345, and received a 30-day license."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    return subscriber


@pytest.fixture
def due_subscriber(subscriber):
    """A subscriber who activated KEY-12345 for 30 days yesterday, so that a renewal is due."""
    subscriber.activate_key()
    subscriber.shop_requests.clear()
    subscriber.jump_clock(DAY_S)
    return subscriber
