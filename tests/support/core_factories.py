"""Build the values that the tests of palclient.core need."""

from __future__ import annotations

import pytest

from palclient.core.lease_table import LeaseRecord
from palclient.core.retry import RetryPolicy
from palclient.errors import (
    TriadUnavailable,
)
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
    """Return the log entry of one request."""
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
    """A lease that was just granted."""
    own = Grant(
        **grant_body("a", ttl_s=ttl_s, waited_s=waited_s),
        node="27000@lic1",
        role=None,
        cluster=CLUSTER_ID,
        term=7,
    )
    return LeaseRecord(own, make_checkout_request(), sent_at=sent_at)


CREATED_TRIADS: list[ScriptedTriad] = []


def make_triad(
    *parts: NodeBehavior,
    servers: str = "27000@lic1,27001@lic2,27002@lic3",
    random: float = 0.0,
    policy: RetryPolicy | None = None,
) -> ScriptedTriad:
    """A triad whose first nodes behave like this."""
    made = ScriptedTriad(servers=servers, random=random, policy=policy)
    CREATED_TRIADS.append(made)
    for name, part in zip(ROLE_NAMES, parts, strict=False):
        made.set_behavior(name, part)
    return made


def checkout_expecting_unavailable(
    one: ScriptedTriad, *, timeout_s: float = 10.0, wait_s: float = 0.0
) -> TriadUnavailable:
    """Return the error of a checkout that finds no master."""
    with pytest.raises(TriadUnavailable) as caught:
        one.checkout(timeout_s=timeout_s, wait_s=wait_s)
    return caught.value
