"""Shared fixtures for the documentation tests."""

from tests.support.fixtures.wheel_install import wheel

__all__ = ["wheel"]
