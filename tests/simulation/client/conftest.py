"""Fixtures for the client simulations."""

from random import Random

import pytest

from tests.simulation.client.helpers import LICENSE_TERMS, LicenseFallbackApplication
from tests.support.fixtures.user_settings import settings_environ
from tests.support.simulated.clients import (
    ClientSimulation,
    SimulatedComputer,
    SimulatedProcess,
    SimulatedTransport,
)
from tests.support.simulated.migration import SimulatedAdministrator, isolated_default_clients
from tests.support.simulated.redirects import scenario

__all__ = ["isolated_default_clients", "scenario", "settings_environ"]


@pytest.fixture
def app(scenario):
    return LicenseFallbackApplication(scenario)


@pytest.fixture
def request_log(monkeypatch):
    """The host and the method of each request from now on."""
    requests = []
    original_exchange = SimulatedTransport.exchange

    def exchange(transport, pending_request, wakeup):
        requests.append((pending_request.endpoint.host, pending_request.request.method))
        return original_exchange(transport, pending_request, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
    return requests


@pytest.fixture
def admin(tmp_path, monkeypatch):
    """The administrator of a running server that has two seats and no idle timeout."""
    with ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), LICENSE_TERMS) as simulation:
        simulation.current_process = SimulatedProcess(SimulatedComputer("pc", tmp_path / "pc"))
        yield SimulatedAdministrator(simulation, tmp_path)
