"""Advice in errors, ``status`` and ``doctor`` fits the server's problem and the cluster size."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from palclient import CheckoutTimeout, NodeStatus, NoQuorum, find_servername
from palclient.cli.status import _explain_no_master, _print_servers, _print_warnings
from palclient.core.failover.servername_check import check_topology
from palclient.core.failover.topology import new_topology
from palclient.core.flow import UNRESOLVED_DETAIL, FailureKind
from palclient.diagnosis.checks import run_checks
from palclient.diagnosis.data import DiagnosticData
from palclient.diagnosis.doctor import Diagnosis
from palclient.models import ROLES, TriadStatus
from palserver.model.long_poll import MasterRedirectInfo
from palserver.node.master import READ_ONLY
from tests.support.simulated.scripted_triad import (
    TRIAD_SERVERNAME,
    NodeBehavior,
    ScriptedTriad,
    down,
    overloaded,
    standby,
)

SINGLE_SERVERNAME = "27000@lic1"
CAUSE = "This server waits for a former server."


def rejecting_node(*, quorum, cause=""):
    """Return a node that knows no master, and sends the real server's error response for that."""
    hint = MasterRedirectInfo(master=None, master_term=7, quorum=quorum, retry_s=0.1, cause=cause)
    return NodeBehavior(term=7, rejection=hint.redirect_or_reject().body, parks_requests=False)


def checkout_error(servers, behavior, error_type=NoQuorum):
    """Return the error of a checkout when the first two nodes have this behavior."""
    triad = ScriptedTriad(servers=servers)
    triad.behaviors = [behavior, behavior, down()]
    with pytest.raises(error_type) as exc_info:
        triad.checkout(timeout_s=2)
    return exc_info.value


def doctor_advice(**data_fields):
    """Run doctor's checks on this data, and return their advice by reason code."""
    checks = run_checks(DiagnosticData(at=datetime.now(UTC), is_complete=True, **data_fields))
    return {check.reason: check.advice for check in checks}


@pytest.mark.parametrize("servers", [SINGLE_SERVERNAME, TRIAD_SERVERNAME])
@pytest.mark.parametrize(
    "behavior, advice",
    [
        (rejecting_node(quorum=False, cause=CAUSE), "Fix the problem"),
        (rejecting_node(quorum=True, cause=CAUSE), "Fix the problem"),
        (rejecting_node(quorum=True), "Try again shortly"),
        (overloaded(term=7, retry_after_s=1.0), "Try again later, and check the load"),
        (rejecting_node(quorum=False), "At least two of the three"),
    ],
)
def test_error_advice_matches_reason_for_rejection(servers, behavior, advice):
    assert checkout_error(servers, behavior).advice.startswith(advice)


@pytest.mark.parametrize(
    "servers, cluster_size", [(SINGLE_SERVERNAME, 1), (TRIAD_SERVERNAME, 1), (TRIAD_SERVERNAME, 3)]
)
def test_no_quorum_advice_mentions_three_servers_only_for_triad(servers, cluster_size):
    config = find_servername(servers=servers)
    first, *others = config.servername.endpoints
    running = NodeStatus(
        endpoint=first, state="no_quorum", triad=tuple(TRIAD_SERVERNAME.split(",")[:cluster_size])
    )
    stopped = [
        NodeStatus(endpoint=endpoint, state="unreachable", outcome="refused") for endpoint in others
    ]
    status = TriadStatus(nodes=(running, *stopped), master=None)
    advice = doctor_advice(config=config, status=status)
    summary = _explain_no_master(status, is_from_file=False)
    for text in (advice["no-quorum"], advice["no-master"], summary):
        assert ("three" in text) == (cluster_size == 3)

    assert "SERVERNAME" not in summary

    # If the server reports a cause, the advice refers to that instead.
    with_cause = doctor_advice(config=config, status=status, reasons={first: CAUSE})
    assert with_cause["no-quorum"].startswith("Fix the problem reported")


def test_advice_for_storage_failure_allows_for_stall():
    """A server sends the same response whether its disk is full or stalled."""
    error = checkout_error(
        SINGLE_SERVERNAME,
        NodeBehavior(term=7, rejection=READ_ONLY.body, parks_requests=False),
        CheckoutTimeout,
    )
    for text in (str(error), doctor_advice(seat_error=error)["overloaded"]):
        assert "stalled" in text
        assert "try again later" in text.lower()


def test_doctor_distinguishes_full_disk_from_overload():
    """A server reports both as "overloaded". READ_ONLY is its response when it cannot write."""
    error = checkout_error(
        SINGLE_SERVERNAME,
        NodeBehavior(term=7, rejection=READ_ONLY.body, parks_requests=False),
        CheckoutTimeout,
    )
    assert "Free up space" in doctor_advice(seat_error=error)["overloaded"]
    assert (
        "load"
        in doctor_advice(
            seat_error=checkout_error(SINGLE_SERVERNAME, overloaded(term=7, retry_after_s=1.0))
        )["overloaded"]
    )


@pytest.mark.parametrize("cluster_size, expected_state", [(1, "waiting"), (3, "no_quorum")])
def test_status_shows_no_quorum_as_waiting_for_single_server(cluster_size, expected_state, capsys):
    (endpoint,) = find_servername(servers=SINGLE_SERVERNAME).servername.endpoints
    node = NodeStatus(
        endpoint=endpoint,
        state="no_quorum",
        triad=tuple(TRIAD_SERVERNAME.split(",")[:cluster_size]),
    )
    _print_servers(TriadStatus(nodes=(node,), master=None))
    assert capsys.readouterr().out.splitlines()[0].endswith(expected_state)


@pytest.mark.parametrize(
    "primary, advice",
    [(rejecting_node(quorum=False), "Try again shortly"), (down(), "Check the network")],
)
def test_advice_blames_network_only_if_master_does_not_respond(primary, advice):
    """The standbys still follow the primary, which is either restarting or unreachable."""
    triad = ScriptedTriad()
    triad.behaviors = [
        primary,
        *(standby("primary", term=7, parks_requests=False) for _ in range(2)),
    ]
    with pytest.raises(CheckoutTimeout) as exc_info:
        triad.checkout(timeout_s=2)
    assert exc_info.value.advice.startswith(advice)


def make_no_quorum_data(terms):
    """Return doctor's data for three servers without a quorum, in these terms.

    Term 0 means that a server has never joined. Each has two shared warnings and one of its own.
    """
    config = find_servername(servers=TRIAD_SERVERNAME)
    endpoints = config.servername.endpoints
    nodes = tuple(
        NodeStatus(
            endpoint=endpoint,
            state="no_quorum",
            role=role,
            term=term,
            cluster="formed" if term else f"placeholder of {endpoint}",
            triad=tuple(TRIAD_SERVERNAME.split(",")),
            warnings=(("etcd", CAUSE), ("license", "Shared."), ("store", f"Only {role.value}.")),
        )
        for endpoint, role, term in zip(endpoints, ROLES, terms, strict=True)
    )
    return DiagnosticData(
        at=datetime.now(UTC),
        is_complete=True,
        config=config,
        status=TriadStatus(nodes=nodes, master=None),
        reasons=dict.fromkeys(endpoints, CAUSE),
    )


def test_shared_warning_is_printed_once_with_all_its_servers(capsys):
    # All three servers report CAUSE and "Shared.", and each reports "Only <role>.".
    data = make_no_quorum_data(terms=(0, 0, 0))
    _print_warnings(data.status)
    servers = TRIAD_SERVERNAME.replace(",", ", ")
    for output in (str(Diagnosis(checks=run_checks(data))), capsys.readouterr().err):
        assert output.count(CAUSE) == 1
        assert output.count("Shared.") == 1
        assert output.count("Only ") == 3
        assert f"{servers}: {CAUSE}" in output


@pytest.mark.parametrize("terms, reason", [((0, 0, 0), "no-quorum"), ((1, 1, 0), "other-triad")])
def test_advice_does_not_blame_servername_for_unjoined_servers(terms, reason):
    failure = Diagnosis(checks=run_checks(make_no_quorum_data(terms))).first_failure
    assert failure.reason == reason
    assert "SERVERNAME" not in failure.advice


def test_checkout_error_from_unformed_triad_shows_shared_cause_once():
    """Before its first election, each server has term 0 and a provisional cluster ID."""
    triad = ScriptedTriad(servers=TRIAD_SERVERNAME)
    behavior = rejecting_node(quorum=False, cause=CAUSE)
    triad.behaviors = [
        replace(behavior, term=0, cluster=f"provisional-{index}") for index in range(3)
    ]
    with pytest.raises(NoQuorum) as exc_info:
        triad.checkout(timeout_s=2)
    text = str(exc_info.value)

    assert text.count(CAUSE) == 1
    assert text.count("same cause") == 2
    assert "SERVERNAME" not in text
    assert exc_info.value.advice.startswith("Fix the problem")


@pytest.mark.parametrize("term, finding_count", [(0, 0), (1, 1)])
def test_cluster_id_mismatch_is_reported_only_after_first_election(term, finding_count):
    topology = new_topology(find_servername(servers=TRIAD_SERVERNAME).servername)
    nodes = tuple(
        node._replace(name=str(node.endpoint), other_cluster=cluster_id)
        for node, cluster_id in zip(topology.nodes, (None, None, "two"), strict=True)
    )
    findings = check_topology(topology._replace(nodes=nodes, cluster="one", term=term))
    assert len(findings) == finding_count


def test_doctor_blames_dns_for_lookup_that_times_out():
    config = find_servername(servers=SINGLE_SERVERNAME)
    node = NodeStatus(
        endpoint=config.servername.endpoints[0],
        state="unreachable",
        outcome=FailureKind.TIMED_OUT.value,
        detail=f"the name lic1 was {UNRESOLVED_DETAIL} within 2.5 s",
    )
    advice = doctor_advice(config=config, status=TriadStatus(nodes=(node,), master=None))
    assert "DNS" in advice["name-unknown"]
    assert "no-connection" not in advice
