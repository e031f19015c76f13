"""Shared fixtures for the tests of the examples."""

from tests.support.fixtures.dialogs import dialog_environ
from tests.support.fixtures.example_shop import activation_url, shop

__all__ = ["activation_url", "dialog_environ", "shop"]
