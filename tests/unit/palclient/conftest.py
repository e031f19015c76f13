"""Shared fixtures for the unit tests of palclient."""

from tests.support.fixtures.dialogs import dialog_environ
from tests.support.fixtures.user_settings import settings_environ
from tests.support.simulated.borrowing import borrower, make_borrower
from tests.support.simulated.migration import isolated_default_clients
from tests.support.simulated.redirects import scenario
from tests.support.simulated.subscribers import subscriber

__all__ = [
    "borrower",
    "dialog_environ",
    "isolated_default_clients",
    "make_borrower",
    "scenario",
    "settings_environ",
    "subscriber",
]
