"""Shared fixtures for the command-line tests."""

from tests.support.simulated.configured_server import configured_server, settings_path

__all__ = ["configured_server", "settings_path"]
