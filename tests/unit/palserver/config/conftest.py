"""Shared fixtures for the configuration tests."""

from tests.support.simulated.configured_server import (
    configured_server,
    other_servers_unreachable,
    settings_path,
)

__all__ = ["configured_server", "other_servers_unreachable", "settings_path"]
