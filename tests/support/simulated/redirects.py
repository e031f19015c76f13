"""A simulated application whose INI file is redirected while it runs."""

from random import Random

import pytest

import palclient
from palclient import (
    Client,
)
from palclient.client.sessions import listeners
from palclient.core.flow import FlowStep
from palclient.issuing import Feature, issue_on
from tests.support.simulated.clients import (
    TTL_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedExchange,
    SimulatedProcess,
)
from tests.support.simulated.migration import SimulatedAdministrator

ONE_SEAT, TWO_SEATS = {"seats": 1, "borrow_hours": 9}, {"seats": 2, "borrow_hours": 9}
IDLE_TIMEOUT_S = 100


class RedirectScenario:
    """One program at a site with two seats, and all events of its leases."""

    def __init__(self, simulation, folder):
        self.simulation, self.old_server, self.directory = simulation, simulation.server, folder
        self.admin, self.events = SimulatedAdministrator(simulation, folder), []
        simulation.current_process = SimulatedProcess(SimulatedComputer("pc", folder / "pc"))
        self.client = Client(**self.admin.client_options)

    def checkout(self, client=None, **arguments):
        """Return a lease."""
        return self.simulation.track_lease((client or self.client).checkout("F", **arguments))

    def stays_valid_over_time(self, lease, seconds=2 * TTL_S):
        """Let time pass; return whether the lease was valid all the time."""
        self.events.clear()
        self.simulation.advance(seconds)
        return lease.valid and not self.events_of(palclient.Lost)

    def events_of(self, kind):
        """Return the events of a kind."""
        return [each for each in self.events if isinstance(each, kind)]

    def call_later(self, seconds, act):
        """Have something happen while a call blocks."""

        def flow():
            yield FlowStep(wake_at=self.simulation.now + seconds)
            act()

        self.simulation.add_task(self.simulation.current_process, flow(), None, lambda *_: None)

    def make_client_with_trial(self):
        """Return a client of a program that ships a trial."""
        key, trial = self.simulation.publisher_key, self.directory / "trial.lic"
        trial.write_text(issue_on(None, key, vendor="acme", features=[Feature("F", trial_days=30)]))
        return Client(trial_file=trial, **self.admin.client_options)


@pytest.fixture
def scenario(tmp_path, monkeypatch):
    simulation = ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), TWO_SEATS)
    simulation.server.options.write_text(f"TIMEOUT F {IDLE_TIMEOUT_S}\n")
    with simulation:
        scenario = RedirectScenario(simulation, tmp_path)
        monkeypatch.setattr(
            listeners.ListenerRegistry, "deliver", lambda _, event: scenario.events.append(event)
        )
        yield scenario


def drop_checkout_responses(monkeypatch, site):
    """Let no answer to a checkout come back from a server; return the list of the lost ones."""
    answer, lost = SimulatedExchange.respond, []

    def lose(exchange, at, reply):
        is_lost = (
            exchange.pending.request.method == "PUT" and exchange.pending.endpoint.host == site
        )
        lost.append(at) if is_lost else answer(exchange, at, reply)

    monkeypatch.setattr(SimulatedExchange, "respond", lose)
    return lost
