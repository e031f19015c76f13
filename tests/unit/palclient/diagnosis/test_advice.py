"""Errors, ``status`` and ``doctor`` advise by the server's cause and by the size of the site."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from palclient import CheckoutTimeout, NodeStatus, NoQuorum, find_servername
from palclient.cli.status import _explain_no_master, _print_status, _print_warnings
from palclient.core.servername_check import check_topology
from palclient.core.topology import new_topology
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

SINGLE = "27000@lic1"
CAUSE = "This server waits for a former server."


def refusing(*, quorum, cause=""):
    """Return a node that refuses in the words of palserver."""
    hint = MasterRedirectInfo(master=None, master_term=7, quorum=quorum, retry_s=0.1, cause=cause)
    return NodeBehavior(term=7, rejection=hint.redirect_or_reject().body, parks_requests=False)


def fail(servers, part, kind=NoQuorum):
    triad = ScriptedTriad(servers=servers)
    triad.behaviors = [part, part, down()]
    with pytest.raises(kind) as caught:
        triad.checkout(timeout_s=2)
    return caught.value


def diagnose(**facts):
    checks = run_checks(DiagnosticData(at=datetime.now(UTC), is_complete=True, **facts))
    return {check.reason: check.advice for check in checks}


@pytest.mark.parametrize("servers", [SINGLE, TRIAD_SERVERNAME])
@pytest.mark.parametrize(
    "part, advice",
    [
        (refusing(quorum=False, cause=CAUSE), "Fix the problem"),
        (refusing(quorum=True, cause=CAUSE), "Fix the problem"),
        (refusing(quorum=True), "Try again shortly"),
        (overloaded(7, 1.0), "Try again later, and check the load"),
        (refusing(quorum=False), "At least two of the three"),
    ],
)
def test_the_advice_of_an_error_follows_from_the_refusal(servers, part, advice):
    assert fail(servers, part).advice.startswith(advice)


@pytest.mark.parametrize(
    "servers, size", [(SINGLE, 1), (TRIAD_SERVERNAME, 1), (TRIAD_SERVERNAME, 3)]
)
def test_only_a_triad_is_told_to_run_two_of_three(servers, size):
    config = find_servername(servers=servers)
    first, *others = config.servername.endpoints
    running = NodeStatus(
        endpoint=first, state="no_quorum", triad=tuple(TRIAD_SERVERNAME.split(",")[:size])
    )
    stopped = [NodeStatus(endpoint=each, state="unreachable", outcome="refused") for each in others]
    status = TriadStatus(nodes=(running, *stopped), master=None)
    advice = diagnose(config=config, status=status)
    summary = _explain_no_master(status, is_from_file=False)
    for text in (advice["no-quorum"], advice["no-master"], summary):
        assert ("three" in text) == (size == 3)
    assert "SERVERNAME" not in summary
    with_cause = diagnose(config=config, status=status, reasons={first: CAUSE})
    assert with_cause["no-quorum"].startswith("Fix the problem reported")


def test_a_full_disk_is_not_blamed_on_load():
    error = fail(
        SINGLE,
        NodeBehavior(term=7, rejection=READ_ONLY.body, parks_requests=False),
        CheckoutTimeout,
    )
    assert "Free up space" in diagnose(seat_error=error)["overloaded"]
    assert "load" in diagnose(seat_error=fail(SINGLE, overloaded(7, 1.0)))["overloaded"]


@pytest.mark.parametrize("size, shown", [(1, "waiting"), (3, "no_quorum")])
def test_the_status_table_shows_a_single_server_as_waiting(size, shown, capsys):
    (endpoint,) = find_servername(servers=SINGLE).servername.endpoints
    node = NodeStatus(
        endpoint=endpoint, state="no_quorum", triad=tuple(TRIAD_SERVERNAME.split(",")[:size])
    )
    _print_status(TriadStatus(nodes=(node,), master=None), is_from_file=False)
    assert capsys.readouterr().out.splitlines()[0].endswith(shown)


@pytest.mark.parametrize(
    "primary, advice",
    [(refusing(quorum=False), "Try again shortly"), (down(), "Check the network")],
)
def test_the_network_is_not_blamed_if_the_restarting_master_responds(primary, advice):
    triad = ScriptedTriad()
    triad.behaviors = [primary, *(standby("primary", 7, parks_requests=False) for _ in range(2))]
    with pytest.raises(CheckoutTimeout) as caught:
        triad.checkout(timeout_s=2)
    assert caught.value.advice.startswith(advice)


def without_quorum(terms):
    """Return what doctor collects from three servers whose etcd members cannot connect."""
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


def test_a_repeated_cause_is_printed_once_with_all_its_servers(capsys):
    data = without_quorum((0, 0, 0))
    _print_warnings(data.status)
    servers = TRIAD_SERVERNAME.replace(",", ", ")
    for output in (str(Diagnosis(checks=run_checks(data))), capsys.readouterr().err):
        assert output.count(CAUSE) == 1
        assert output.count("Shared.") == 1
        assert output.count("Only ") == 3
        assert f"{servers}: {CAUSE}" in output


@pytest.mark.parametrize("terms, reason", [((0, 0, 0), "no-quorum"), ((1, 1, 0), "other-triad")])
def test_servername_is_not_blamed_for_servers_that_have_not_joined(terms, reason):
    failure = Diagnosis(checks=run_checks(without_quorum(terms))).first_failure
    assert failure.reason == reason
    assert "SERVERNAME" not in failure.advice


def test_a_checkout_from_a_new_triad_reports_its_cause_once():
    triad = ScriptedTriad(servers=TRIAD_SERVERNAME)
    part = refusing(quorum=False, cause=CAUSE)
    triad.behaviors = [replace(part, term=0, cluster=f"provisional-{n}") for n in range(3)]
    with pytest.raises(NoQuorum) as caught:
        triad.checkout(timeout_s=2)
    text = str(caught.value)
    assert text.count(CAUSE) == 1
    assert text.count("same cause") == 2
    assert "SERVERNAME" not in text
    assert caught.value.advice.startswith("Fix the problem")


@pytest.mark.parametrize("term, finding_count", [(0, 0), (1, 1)])
def test_another_cluster_id_is_a_mistake_only_after_an_election(term, finding_count):
    topology = new_topology(find_servername(servers=TRIAD_SERVERNAME).servername)
    nodes = tuple(
        replace(node, name=str(node.endpoint), other_cluster=other)
        for node, other in zip(topology.nodes, (None, None, "two"), strict=True)
    )
    findings = check_topology(replace(topology, nodes=nodes, cluster="one", term=term))
    assert len(findings) == finding_count
