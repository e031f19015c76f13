"""Build the values that the tests of palclient.core need."""

from __future__ import annotations

import pytest

from palclient.core.failover.retry import RetryPolicy
from palclient.core.leases.lease_table import LeaseRecord
from palclient.errors import TriadUnavailable
from palclient.models import Endpoint, Grant, Probe
from tests.support.simulated.scripted_triad import (
    CLUSTER_ID,
    ROLE_NAMES,
    NodeBehavior,
    ScriptedTriad,
    grant_body,
    make_checkout_request,
)


def make_probe(
    host: str,
    outcome: str,
    detail: str = "",
    *,
    answered: bool = False,
    took_s: float = 0.01,
    port: int = 27000,
) -> Probe:
    """Return the attempt log's entry for one checkout request to ``host``."""
    return Probe(
        endpoint=Endpoint(host=host, port=port),
        asked="checkout",
        began_s=0.0,
        took_s=took_s,
        outcome=outcome,
        detail=detail,
        answered=answered,
    )


def make_lease_record(
    *, ttl_s: float = 180.0, waited_s: float = 0.0, sent_at: float = 100.0
) -> LeaseRecord:
    """Return the lease table's record of a newly granted lease with the ID "a"."""
    grant = Grant(
        **grant_body("a", ttl_s=ttl_s, waited_s=waited_s),
        node="27000@lic1",
        role=None,
        cluster=CLUSTER_ID,
        term=7,
    )
    return LeaseRecord(grant, make_checkout_request(), sent_at=sent_at)


# Lets a fixture check every triad that a test created with `make_triad`.
CREATED_TRIADS: list[ScriptedTriad] = []


def make_triad(
    *behaviors: NodeBehavior,
    servers: str = "27000@lic1,27001@lic2,27002@lic3",
    random: float = 0.0,
    policy: RetryPolicy | None = None,
) -> ScriptedTriad:
    """Return a triad with these behaviors for its primary, secondary and tertiary, in that order.

    Omitted nodes keep their default: the primary is master in term 7, and the others follow it.
    """
    triad = ScriptedTriad(servers=servers, random=random, policy=policy)
    CREATED_TRIADS.append(triad)
    for role, behavior in zip(ROLE_NAMES, behaviors, strict=False):
        triad.set_behavior(role, behavior)
    return triad


def checkout_expecting_unavailable(
    triad: ScriptedTriad, *, timeout_s: float = 10.0, wait_s: float = 0.0
) -> TriadUnavailable:
    """Run a checkout that must raise `TriadUnavailable`, and return the error."""
    with pytest.raises(TriadUnavailable) as exc_info:
        triad.checkout(timeout_s=timeout_s, wait_s=wait_s)
    return exc_info.value
