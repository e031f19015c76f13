"""The check that leases outlast a failover: one request, at most one warning."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.model.timing import default_ttl_s
from palclient.core.ttl_check import check_ttl_flow, min_safe_ttl_s, survives_failover
from palserver.model.timing import failover_s as server_failover_s
from tests.support.simulated.renewal import SimulatedLeaseRenewer
from tests.support.simulated.scripted_triad import electing, master


def test_default_79_s_failover_requires_ttl_of_133_s() -> None:
    assert round(min_safe_ttl_s(79), 1) == 133.1
    assert not survives_failover(133.0, 79)
    assert survives_failover(133.2, 79)


@pytest.mark.parametrize("heartbeat_s", [0.02, 0.1, 0.5, 1.0, 1.3, 5.0, 6.0, 20.0, 120.0])
def test_client_and_server_agree_on_minimum_safe_ttl(heartbeat_s: float) -> None:
    """Each implements the formula: the server to reject a short TTL, the client to warn of it."""
    assert (
        0 <= default_ttl_s(heartbeat_s) - min_safe_ttl_s(server_failover_s(heartbeat_s)) <= 0.0012
    )


def test_ttl_check_is_postponed_until_master_is_stable() -> None:
    """The check's status request must not add to the load on a newly elected master."""
    renewer = SimulatedLeaseRenewer(ttl_s=9.0)
    renewer.add_leases("id-1")
    renewer.triad.spawn(
        check_ttl_flow(
            renewer.leases, renewer.triad.context, lambda *_: None, now=renewer.runner.now
        )
    )
    for role in ("primary", "secondary", "tertiary"):
        renewer.triad.set_behavior(role, electing(term=7))
    renewer.triad.set_behavior_at(5.0, "secondary", replace(master(term=8), ttl_s=9.0))

    # The check wakes every 3 s. From 6 to 9 s is the first period with an unchanged master.
    renewer.advance_to(8.9)
    assert renewer.requests_of_kind("status") == []

    renewer.advance_to(12.0)
    assert [at for at, _ in renewer.requests_of_kind("status")] == [9.0]


@pytest.mark.parametrize("ttl_s, expected_warnings", [(180.0, []), (90.0, [(90.0, 79.0)])])
def test_ttl_is_checked_once_after_third_of_first_lease(
    ttl_s: float, expected_warnings: list[tuple[float, float]]
) -> None:
    """One status request fetches the failover time. Short-lived processes never send it."""
    warnings: list[tuple[float, float]] = []
    renewer = SimulatedLeaseRenewer(ttl_s=ttl_s)
    task = renewer.triad.spawn(
        check_ttl_flow(
            renewer.leases,
            renewer.triad.context,
            lambda *ttl_and_failover: warnings.append(ttl_and_failover),
            now=renewer.runner.now,
        )
    )

    renewer.advance_to(1000.0)
    assert renewer.requests_of_kind("status") == []

    renewer.add_leases("id-1")
    renewer.runner.wake(task)
    renewer.advance_to(1000.0 + ttl_s / 3 - 0.1)
    assert renewer.requests_of_kind("status") == []

    renewer.advance_to(3000.0)
    assert [at for at, _ in renewer.requests_of_kind("status")] == [
        pytest.approx(1000.0 + ttl_s / 3)
    ]
    assert warnings == expected_warnings
