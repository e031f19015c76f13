"""Caching of the usage report's entries."""

from palserver.model.requests import Usage
from tests.support.simulated.dispatcher import DispatcherHarness


def test_report_with_ids_does_not_leak_them_into_next_report():
    """Anyone who knows a checkout's ID can check it in."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("secret-id")
    master.request(Usage(shows_ids=True))
    master.request(Usage(shows_ids=False))
    assert "secret-id" not in str(master.last_response)
