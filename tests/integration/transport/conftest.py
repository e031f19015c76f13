"""Shared fixtures for the transport tests."""

from tests.support.fixtures.proxy_environment import no_proxy_variables

__all__ = ["no_proxy_variables"]
