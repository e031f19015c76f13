"""Shared fixtures for the license tests."""

from tests.support.fixtures.dialogs import dialog_environ, open_dialog, server
from tests.support.fixtures.license_sources import private_home
from tests.support.simulated.subscribers import subscriber

__all__ = ["dialog_environ", "open_dialog", "private_home", "server", "subscriber"]
