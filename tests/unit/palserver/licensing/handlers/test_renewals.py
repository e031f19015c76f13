"""Renewing several leases in one request."""

import pytest

from palserver.model.requests import Renew
from tests.support.simulated.dispatcher import DispatcherHarness


@pytest.mark.parametrize("lease_ids", [("older", "newer"), ("newer", "older")])
def test_batch_renewal_waits_until_newest_grant_is_stored(lease_ids):
    """Otherwise the response could confirm a lease that a failover then loses."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 2")
    master.checkout("older")
    newest_write = master.next_version.op
    master.checkout("newer")
    decision = master.service.handle_request(Renew(ids=lease_ids), waited_s=0.0, now=0.0)
    assert decision.required_write == newest_write


def test_renewal_does_not_wait_for_write_from_previous_term():
    """Write numbers start over in each term, so the response could wait indefinitely."""
    master = DispatcherHarness("FEATURE A acme 1 permanent 1")
    master.checkout("a")
    master.restart()
    decision = master.service.handle_request(Renew(ids=("a",)), waited_s=0.0, now=0.0)
    assert decision.required_write == 0
