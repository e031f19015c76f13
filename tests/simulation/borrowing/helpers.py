"""Imitate old servers, and record what a simulated borrower does."""

from palserver.licensing.handlers import checkouts
from tests.support.simulated.clients import SimulatedTransport


def imitate_old_server(borrower, monkeypatch):
    """Imitate a server older than 0.4.0.

    It cannot convert a seat in place, and its grants do not say who may borrow or share a seat.
    """
    build_grant_body = checkouts.build_grant_body

    def build_old_grant_body(*args, **kwargs):
        body = build_grant_body(*args, **kwargs)
        return {name: body[name] for name in body.keys() - {"shared_by", "borrow_limit_s"}}

    borrower.disable_seat_replacement()
    monkeypatch.setattr(checkouts, "build_grant_body", build_old_grant_body)


def record_requests(borrower, monkeypatch):
    """Return a list that collects the time and the method of each request."""
    requests = []
    original_exchange = SimulatedTransport.exchange

    def exchange(transport, pending_request, wakeup):
        requests.append((borrower.simulation.now, pending_request.request.method))
        return original_exchange(transport, pending_request, wakeup)

    monkeypatch.setattr(SimulatedTransport, "exchange", exchange)
    return requests


def record_validity(borrower, lease):
    """Return a set that collects whether the lease is valid after each request."""
    validity_samples = set()
    borrower.simulation.after_request = lambda: validity_samples.add(lease.valid)
    return validity_samples
