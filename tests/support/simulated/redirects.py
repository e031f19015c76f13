"""A simulated application whose INI file is redirected while it runs."""

from random import Random

import pytest

import palclient
from palclient import Client
from palclient.client.sessions import listeners
from palclient.core.flow import FlowStep
from palclient.issuing import Feature, issue_on
from tests.support.simulated.clients import (
    TTL_S,
    ClientSimulation,
    SimulatedComputer,
    SimulatedHttpRequest,
    SimulatedProcess,
)
from tests.support.simulated.migration import SimulatedAdministrator

# License terms for feature F.
ONE_SEAT = {"seats": 1, "borrow_hours": 9}
TWO_SEATS = {"seats": 2, "borrow_hours": 9}
IDLE_TIMEOUT_S = 100


class RedirectScenario:
    """A running application, and an administrator who can redirect it to other servers.

    Attributes:
        old_server: The server that the INI file points to at first.
        events: The events of all leases, recorded by the `scenario` fixture.
    """

    def __init__(self, simulation, directory):
        self.simulation = simulation
        self.old_server = simulation.server
        self.directory = directory
        self.admin = SimulatedAdministrator(simulation, directory)
        self.events = []
        simulation.current_process = SimulatedProcess(SimulatedComputer("pc", directory / "pc"))
        self.client = Client(**self.admin.client_options)

    def checkout(self, client=None, **arguments):
        """Check out feature F, by default with the scenario's client, and return the lease."""
        return self.simulation.track_lease((client or self.client).checkout("F", **arguments))

    def stays_valid_over_time(self, lease, seconds=2 * TTL_S):
        """Advance the clock, and return whether the lease stayed valid. Clears earlier events."""
        self.events.clear()
        self.simulation.advance(seconds)
        return lease.valid and not self.events_of(palclient.Lost)

    def events_of(self, event_type):
        """Return the recorded lease events of one type."""
        return [event for event in self.events if isinstance(event, event_type)]

    def call_later(self, seconds, callback):
        """Run ``callback`` after a simulated delay, even if the test is in a blocking call."""

        def flow():
            yield FlowStep(wake_at=self.simulation.now + seconds)
            callback()

        self.simulation.add_task(self.simulation.current_process, flow(), None, lambda *_: None)

    def make_client_with_trial(self):
        """Return a client that uses the INI file and also has a 30-day trial of feature F."""
        key = self.simulation.publisher_key
        trial_path = self.directory / "trial.lic"
        trial_path.write_text(
            issue_on(None, key, vendor="acme", features=[Feature("F", trial_days=30)])
        )
        return Client(trial_file=trial_path, **self.admin.client_options)


@pytest.fixture
def scenario(tmp_path, monkeypatch):
    """A `RedirectScenario` whose server has two seats and an idle timeout.

    Lease events are recorded in ``events`` instead of being delivered to listeners.
    """
    simulation = ClientSimulation(tmp_path, monkeypatch.setattr, Random(0), TWO_SEATS)
    simulation.server.options.write_text(f"TIMEOUT F {IDLE_TIMEOUT_S}\n")
    with simulation:
        scenario = RedirectScenario(simulation, tmp_path)
        monkeypatch.setattr(
            listeners.ListenerRegistry, "deliver", lambda _, event: scenario.events.append(event)
        )
        yield scenario


def drop_checkout_responses(monkeypatch, host):
    """Drop the host's responses to checkouts. Return a list that collects the time of each drop."""
    original_respond = SimulatedHttpRequest.respond
    drop_times = []

    def respond_or_drop(exchange, at, reply):
        if exchange.pending.request.method == "PUT" and exchange.pending.endpoint.host == host:
            drop_times.append(at)
        else:
            original_respond(exchange, at, reply)

    monkeypatch.setattr(SimulatedHttpRequest, "respond", respond_or_drop)
    return drop_times
