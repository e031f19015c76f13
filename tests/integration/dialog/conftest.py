"""Shared fixtures for the license dialog tests."""

from tests.support.fixtures.dialogs import dialog_environ, open_dialog, server
from tests.support.fixtures.user_settings import settings_environ

__all__ = ["dialog_environ", "open_dialog", "server", "settings_environ"]
