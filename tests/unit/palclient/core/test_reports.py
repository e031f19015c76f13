"""The usage and status flows, against scripted nodes."""

from __future__ import annotations

import pytest

from palclient.core.flow import PendingRequest
from palclient.core.reports import fetch_status, fetch_usage
from palclient.core.topology import NodeFailed
from palclient.errors import (
    NoServerReachable,
    ProtocolError,
)
from palclient.models import Role, TriadStatus
from tests.support.simulated.runner import NO_RESPONSE, ScriptedResponse
from tests.support.simulated.scripted_triad import (
    NodeBehavior,
    ScriptedTriad,
    denying_master,
    down,
    frozen,
    master,
    standby,
    unrelated_service,
)


def test_usage_request_follows_redirect_to_master() -> None:
    triad = ScriptedTriad()
    triad.set_behavior("primary", standby("secondary", term=8))
    triad.set_behavior("secondary", master(term=8))
    assert triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=5.0)) == ()
    assert triad.request_counts() == {"primary": 1, "secondary": 1}


def test_usage_request_raises_when_no_server_is_reachable() -> None:
    triad = ScriptedTriad()
    for role in ("primary", "secondary", "tertiary"):
        triad.set_behavior(role, down())
    with pytest.raises(NoServerReachable, match="tried usage"):
        triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=1.0))


def test_denied_usage_request_raises_protocol_error() -> None:
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.set_behavior("primary", denying_master(7, "feature-unknown"))
    with pytest.raises(ProtocolError):
        triad.run(fetch_usage(triad.context, now=triad.runner.now, timeout_s=1.0))


def node_in_state(node_state: str, *, term: int = 7, quorum: bool = True) -> NodeBehavior:
    """Return a node whose status response reports this state, such as "standby"."""

    def serve(_behavior: NodeBehavior, _request: PendingRequest, _now: float) -> ScriptedResponse:
        return ScriptedResponse(body={"state": node_state, "quorum": quorum, "master": "primary"})

    return master(term, serve)


def query_status(
    *behaviors: NodeBehavior, servers: str = "27000@lic1,27001@lic2,27002@lic3"
) -> tuple[ScriptedTriad, TriadStatus]:
    """Create a triad with these node behaviors, and return it with its fetched status."""
    triad = ScriptedTriad(servers=servers)
    for role, behavior in zip(("primary", "secondary", "tertiary"), behaviors, strict=False):
        triad.set_behavior(role, behavior)
    return triad, triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))


def test_status_reports_unresponsive_nodes_as_unreachable() -> None:
    triad, status = query_status(node_in_state("master"), frozen(), down())
    assert [node.state for node in status.nodes] == ["master", "unreachable", "unreachable"]
    assert [node.reachable for node in status.nodes] == [True, False, False]
    assert "timed out" in status.nodes[1].detail
    assert "refused" in status.nodes[2].detail
    assert status.master == status.nodes[0]
    assert status.nodes[0].role == Role.PRIMARY
    assert status.nodes[0].master == Role.PRIMARY
    assert status.nodes[0].term == 7
    # The frozen node is retried once on a new connection, until the 2 s timeout.
    assert triad.elapsed_s == 2.0
    assert triad.request_counts() == {"primary": 1, "secondary": 2, "tertiary": 1}


def test_status_prefers_master_with_higher_term() -> None:
    old_master = node_in_state("master", term=7)
    new_master = node_in_state("master", term=8)
    _, status = query_status(old_master, new_master, down())
    assert status.master == status.nodes[1]


def test_status_has_no_master_if_two_claim_same_term() -> None:
    _, status = query_status(node_in_state("master"), node_in_state("master"), down())
    assert status.master is None


def test_status_ignores_master_without_quorum_and_unknown_state() -> None:
    _, status = query_status(
        node_in_state("master", quorum=False), node_in_state("dreaming"), down()
    )
    assert status.master is None


def test_status_reports_invalid_responses_as_unreachable() -> None:
    truncating_master = master(7, lambda *_: ScriptedResponse(body=b'{"node": "27000@pri'))
    _, status = query_status(
        unrelated_service(),
        denying_master(7, "bad-request"),
        truncating_master,
    )
    assert [node.state for node in status.nodes] == ["unreachable"] * 3
    assert "must be JSON" in status.nodes[0].detail


def test_status_request_updates_known_master() -> None:
    triad, _ = query_status(
        node_in_state("standby", term=8),
        node_in_state("master", term=8),
        node_in_state("standby", term=8),
    )
    # Index 1 is the secondary.
    assert triad.tracker.topology.master == 1


def test_status_finds_unspecified_port_and_rescans_after_failure() -> None:
    """Without a configured port, a server takes the first free one from 27000 to 27009."""
    triad = ScriptedTriad(servers="@lic1")
    triad.listening_ports[0] = 27003
    triad.set_behavior("primary", node_in_state("master"))
    status = triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))

    assert status.nodes[0].endpoint.port == 27003
    assert status.nodes[0].state == "master"
    assert triad.tracker.topology.nodes[0].port == 27003

    # The server restarts on another port. The first request still uses the cached one.
    triad.listening_ports[0] = 27004
    status = triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))
    assert status.nodes[0].state == "unreachable"

    status = triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))
    assert status.nodes[0].endpoint.port == 27004


def test_status_finds_server_when_other_default_ports_time_out() -> None:
    """Without a configured port, the client tries ten. A firewall may drop the other nine."""
    triad = ScriptedTriad(servers="@lic1")
    triad.listening_ports[0] = 27003
    triad.wrong_port_outcome = NO_RESPONSE
    triad.set_behavior("primary", node_in_state("master"))
    status = triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))

    assert status.nodes[0].state == "master"
    assert status.nodes[0].endpoint.port == 27003
    assert triad.tracker.topology.nodes[0].port == 27003


def test_status_may_spend_whole_timeout_connecting() -> None:
    """Slow DNS must not make a node look unreachable."""
    requests = next(fetch_status(ScriptedTriad().context, now=10.0, timeout_s=5.0)).start
    assert [request.connect_deadline for request in requests] == [15.0] * 3


def test_status_queries_all_nodes_including_failed_master() -> None:
    triad = ScriptedTriad()
    triad.set_known_master()
    triad.tracker.update(NodeFailed(node=0, term=7))
    triad.run(fetch_status(triad.context, now=triad.runner.now, timeout_s=2.0))
    assert triad.request_counts() == {"primary": 1, "secondary": 1, "tertiary": 1}
