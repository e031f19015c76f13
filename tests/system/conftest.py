"""Shared fixtures for the system tests. `make test-clusters` loads them with few packages."""

from tests.support.fixtures.wheel_install import wheel

__all__ = ["wheel"]
