"""Shared fixtures for the unit tests of palclient."""

from tests.support.fixtures.user_settings import settings_environ

__all__ = ["settings_environ"]
