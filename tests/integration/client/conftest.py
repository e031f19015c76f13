"""Shared fixtures for the client tests."""

from tests.support.fixtures.dialogs import dialog_environ, server
from tests.support.fixtures.license_sources import private_home
from tests.support.fixtures.user_settings import settings_environ

__all__ = ["dialog_environ", "private_home", "server", "settings_environ"]
