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
from tests.support.simulated.clients import TTL_S, Computer, Exchange, Office, Program
from tests.support.simulated.migration import Administrator

ONE, TWO = {"seats": 1, "borrow_hours": 9}, {"seats": 2, "borrow_hours": 9}
IDLE_S = 100


class Day:
    """One program at a site with two seats, and all events of its leases."""

    def __init__(self, office, folder):
        self.office, self.old, self.folder = office, office.site, folder
        self.admin, self.events = Administrator(office, folder), []
        office.running = Program(Computer("pc", folder / "pc"))
        self.client = Client(**self.admin.arguments)

    def checkout(self, client=None, **arguments):
        """Return a lease."""
        return self.office.keep((client or self.client).checkout("F", **arguments))

    def stays_valid(self, lease, seconds=2 * TTL_S):
        """Let time pass; return whether the lease was valid all the time."""
        self.events.clear()
        self.office.wait(seconds)
        return lease.valid and not self.heard(palclient.Lost)

    def heard(self, kind):
        """Return the events of a kind."""
        return [each for each in self.events if isinstance(each, kind)]

    def later(self, seconds, act):
        """Have something happen while a call blocks."""

        def flow():
            yield FlowStep(wake_at=self.office.now + seconds)
            act()

        self.office.add_task(self.office.running, flow(), None, lambda *_: None)

    def with_trial(self):
        """Return a client of a program that ships a trial."""
        key, trial = self.office.key, self.folder / "trial.lic"
        trial.write_text(issue_on(None, key, vendor="acme", features=[Feature("F", trial_days=30)]))
        return Client(trial_file=trial, **self.admin.arguments)


@pytest.fixture
def day(tmp_path, monkeypatch):
    office = Office(tmp_path, monkeypatch.setattr, Random(0), TWO)
    office.site.options.write_text(f"TIMEOUT F {IDLE_S}\n")
    with office:
        day = Day(office, tmp_path)
        monkeypatch.setattr(
            listeners.ListenerRegistry, "deliver", lambda _, event: day.events.append(event)
        )
        yield day


def lose_grants(monkeypatch, site):
    """Let no answer to a checkout come back from a server; return the list of the lost ones."""
    answer, lost = Exchange.answer, []

    def lose(exchange, at, reply):
        is_lost = (
            exchange.pending.request.method == "PUT" and exchange.pending.endpoint.host == site
        )
        lost.append(at) if is_lost else answer(exchange, at, reply)

    monkeypatch.setattr(Exchange, "answer", lose)
    return lost
