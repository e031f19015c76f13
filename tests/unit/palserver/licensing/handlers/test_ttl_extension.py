"""Which leases of a renewal get a longer TTL."""

import pytest

from palserver.licensing.handlers import ttl_extension
from tests.support.simulated.dispatcher import DAY_S, DispatcherHarness


def find_extended_ids(master, lease_ids, *, default_ttl_s=120, extended_ttl_s=360):
    """Return the IDs of the leases whose records a TTL extension would rewrite."""
    records_by_id = ttl_extension.build_ttl_extensions(
        master.table,
        lease_ids,
        master.next_version,
        default_ttl_s=default_ttl_s,
        extended_ttl_s=extended_ttl_s,
    )
    return list(records_by_id)


@pytest.mark.parametrize(
    "ttl_s, expected_ids", [(119, []), (120, ["a"]), (359, ["a"]), (360, []), (361, [])]
)
def test_only_ttl_between_default_and_target_is_extended(ttl_s, expected_ids):
    master = DispatcherHarness("FEATURE A acme 1 permanent 1", ttl_s=ttl_s)
    master.checkout("a")
    assert find_extended_ids(master, ["a"], default_ttl_s=120, extended_ttl_s=360) == expected_ids


@pytest.mark.parametrize("fields", [{"for_s": DAY_S}, {"ttl_s": 60.0}, {"ttl_s": 120.0}])
def test_extension_skips_borrowed_seat_or_client_chosen_ttl(fields):
    master = DispatcherHarness("FEATURE A acme 1 permanent 2 BORROW", ttl_s=120)
    assert master.checkout("skipped", **fields) == 201
    master.checkout("ordinary")
    assert find_extended_ids(master, ["skipped", "ordinary"]) == ["ordinary"]


@pytest.mark.parametrize("seat_limit, expected_ids", [(2, ["a"]), (3, ["a", "b"])])
def test_extension_stops_after_lease_that_reaches_seat_limit(monkeypatch, seat_limit, expected_ids):
    monkeypatch.setattr(ttl_extension, "MAX_SEATS_PER_CHECKOUT", seat_limit)
    master = DispatcherHarness("FEATURE A acme 1 permanent 6")
    lease_ids = ["a", "b", "c"]
    for lease_id in lease_ids:
        master.checkout(lease_id, count=2)
    assert find_extended_ids(master, lease_ids) == expected_ids
