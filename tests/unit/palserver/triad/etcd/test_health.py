"""How the server explains etcd outages and unhealthy members."""

import asyncio

import pytest

from palserver.triad.etcd.client import EtcdError
from palserver.triad.etcd.health import EtcdHealthMonitor
from tests.support.stubs.etcd_clients import (
    CONNECT_FAILED,
    MEMBER_URLS,
    TIMED_OUT,
    make_client_with_members,
    make_scripted_client,
    ok_response,
)


def run_health_check(*responses, last_error=str(TIMED_OUT), local_faults=()):
    """Check a managed etcd with one response per member, local first, and return the monitor."""
    health = EtcdHealthMonitor(make_client_with_members(*responses))
    health.last_error = last_error
    health.local_url = MEMBER_URLS[0]
    health.is_managed = True
    health.get_local_faults = lambda: local_faults
    asyncio.run(health.check(reclaim_space=False))
    return health


@pytest.mark.parametrize(
    "local_response, local_faults, expected_cause",
    [
        (EtcdError("no leader", code=14), [], "etcd has no quorum"),
        (TIMED_OUT, [], "etcd has no quorum"),
        (CONNECT_FAILED, [], "Cannot reach any etcd member"),
        (CONNECT_FAILED, ["The member has ended."], "The member has ended."),
    ],
)
def test_outage_cause_depends_on_local_member_when_peers_are_down(
    local_response, local_faults, expected_cause
):
    health = run_health_check(local_response, CONNECT_FAILED, TIMED_OUT, local_faults=local_faults)
    warnings = " ".join(health.warnings())
    assert health.outage_cause.startswith(expected_cause)
    # Firewall advice appears once, unless a local fault explains the outage. Deleting data is never
    # advised.
    assert warnings.count("ports 2379 and 2380") == (0 if local_faults else 1)
    assert "delete" not in warnings


def test_unreachable_external_etcd_advises_checking_configuration():
    health = run_health_check(CONNECT_FAILED, CONNECT_FAILED, CONNECT_FAILED)
    health.is_managed = False
    assert "port 2379" in health.outage_cause
    assert "addresses and certificates" in health.outage_cause


def test_members_with_same_error_share_one_warning():
    # The first member is healthy.
    [warning] = run_health_check({}, TIMED_OUT, TIMED_OUT, last_error="").warnings()
    assert f"{MEMBER_URLS[1]}, {MEMBER_URLS[2]}" in warning
    assert "ports 2379 and 2380" in warning


def test_certificate_error_is_not_blamed_on_firewall_or_startup():
    error = EtcdError("[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed")
    health = run_health_check(error, error, error, last_error=str(error))
    assert "certificates" in health.outage_cause
    assert "2380" not in " ".join(health.warnings())
    assert not health.may_be_starting
    # Connection errors, by contrast, are normal during startup.
    assert run_health_check(TIMED_OUT, CONNECT_FAILED, CONNECT_FAILED).may_be_starting


@pytest.mark.parametrize("is_local_down", [True, False])
def test_lost_quorum_is_blamed_on_local_member_only_while_it_is_down(is_local_down):
    """Only one etcd member responds. A local fault is the cause only if that one is a peer."""
    leaderless = EtcdError("no leader", code=14)
    responses = (CONNECT_FAILED, leaderless) if is_local_down else (leaderless, CONNECT_FAILED)
    health = EtcdHealthMonitor(make_client_with_members(*responses, CONNECT_FAILED))
    health.last_error = "no leader"
    health.local_url = MEMBER_URLS[0]
    health.get_local_faults = lambda: ["The member has ended."]
    asyncio.run(health.check(reclaim_space=False))
    assert (health.outage_cause == "etcd has no quorum. The member has ended.") is is_local_down


@pytest.mark.parametrize(
    "version, expect_warning, expect_advice",
    [
        ("3.4.23", False, True),
        ("3.5.0", True, False),
        ("3.5.2", True, False),
        ("3.5.17", False, True),
        ("3.5.18", False, False),
        ("3.5.21", False, False),
        ("3.6.0-rc.1", False, False),
    ],
)
def test_buggy_etcd_version_causes_warning_or_advice_but_no_outage(
    monkeypatch, version, expect_warning, expect_advice
):
    """Versions that corrupt data cause a warning. Lesser bugs only cause upgrade advice."""
    etcd = make_scripted_client(monkeypatch, ok_response(raft_term=4, version=version))
    health = EtcdHealthMonitor(etcd)
    asyncio.run(health.check(reclaim_space=False))
    warnings = list(health.warnings())
    advice = list(health.advice())
    assert len(warnings) == (1 if expect_warning else 0)
    assert len(advice) == (1 if expect_advice else 0)
    assert all(version in text for text in warnings + advice)
    assert not health.outage_cause
