"""Load ``palclient.pytest_plugin`` for suites that name this module as their plugin."""

from __future__ import annotations

import pytest

from fakeserver.fixtures.cache import CACHE_LIMIT as CACHE_LIMIT
from fakeserver.fixtures.cache import TriadCache as TriadCache
from palclient import pytest_plugin
from palclient.pytest_plugin import STATE_VARIABLE as STATE_VARIABLE
from palclient.pytest_plugin import local_license as local_license
from palclient.pytest_plugin import settings_of as settings_of
from palclient.pytest_plugin import triad as triad
from palclient.pytest_plugin import triad_ini as triad_ini


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register the plugin, unless pytest already has."""
    if not pluginmanager.is_registered(pytest_plugin):
        # Taking the entry point's name keeps pytest from registering it a second time.
        name = "fakeserver"
        is_taken = pluginmanager.has_plugin(name) or pluginmanager.is_blocked(name)
        pluginmanager.register(pytest_plugin, pytest_plugin.__name__ if is_taken else name)
