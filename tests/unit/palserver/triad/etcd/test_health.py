"""How the server explains etcd outages and unhealthy members."""

import asyncio
from types import SimpleNamespace

import pytest

from palserver import clock
from palserver.triad.election.readiness import LocalEtcdMemberMonitor, find_local_member_url
from palserver.triad.etcd.advice import connectivity_advice
from palserver.triad.etcd.client import EtcdClient, EtcdError
from palserver.triad.etcd.gateway import TIMEOUT_PREFIX
from palserver.triad.etcd.health import EtcdHealthMonitor
from palserver.triad.etcd.member_config import build_members
from palserver.triad.etcd.versions import explain_missing_ed25519_support, read_version_output
from palserver.triad.managed_etcd.etcd_log import explain_exit
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE, explain_orphaned_member
from tests.support.systems import needs_linux

MEMBER_URLS = ["https://lic1:2379", "https://lic2:2379", "https://lic3:2379"]
CONNECT_FAILED = EtcdError("All connection attempts failed")
TIMED_OUT = EtcdError(TIMEOUT_PREFIX)


def make_client_with_members(*responses):
    """Return an etcd client whose Nth member always gives the Nth response, or raises it."""
    etcd = EtcdClient(MEMBER_URLS, "/", timeout_s=1)

    async def post(request):
        response = responses[MEMBER_URLS.index(request.url)]
        if isinstance(response, EtcdError):
            raise response
        return response

    etcd.gateway = SimpleNamespace(post=post)
    return etcd


@pytest.mark.parametrize(
    "member_hosts, server_hosts, expected_host",
    [
        ("lic2 lic1 lic3", "LIC1 lic2 lic3", "lic1"),
        ("lic1.example.com lic2.example.com", "lic1 lic2 lic3", "lic1.example.com"),
        ("lic1 lic2", "lic1.example.com. lic2.example.com lic3.example.com", "lic1"),
        ("lic.b.com lic.a.com", "lic.a.com lic.b.com lic.c.com", "lic.a.com"),
        ("[fd00::1] [fd00::2]", "fd00:0::1 fd00::2 fd00::3", "[fd00::1]"),
        ("localhost lic2 lic3", "lic1 lic2 lic3", "localhost"),
        ("127.0.0.1", "lic1 lic2 lic3", "127.0.0.1"),
        ("127.0.0.2 127.0.0.3", "127.0.0.3 127.0.0.2 127.0.0.4", "127.0.0.3"),
        ("etcd1 etcd2 etcd3", "lic1 lic2 lic3", ""),
        ("127.0.0.1", "127.0.0.1 127.0.0.1 127.0.0.1", ""),
        ("lic1 lic1.example.com", "lic1 lic2 lic3", ""),
    ],
)
def test_local_etcd_member_is_found_by_hostname(member_hosts, server_hosts, expected_host):
    """The first server is the local one. Without a unique match, the URL is empty."""
    local_host, *peer_hosts = server_hosts.split()
    urls = [f"https://{member_host}:2379" for member_host in member_hosts.split()]
    expected_url = f"https://{expected_host}:2379" if expected_host else ""
    assert find_local_member_url(urls, local_host, peer_hosts) == expected_url


@pytest.mark.parametrize(
    "response, expected",
    [
        ({"header": {"cluster_id": "7"}}, True),
        ({"header": {"cluster_id": "8"}}, False),
        (EtcdError("rpc not supported for learner", code=14), False),
    ],
)
def test_local_member_is_voting_if_it_serves_read_in_same_cluster(response, expected):
    monitor = LocalEtcdMemberMonitor(make_client_with_members(response), MEMBER_URLS[0])
    assert not monitor.is_voting
    cluster_id = "7"
    asyncio.run(monitor.check(cluster_id, is_etcd_available=True))
    assert monitor.is_voting is expected


@pytest.mark.parametrize("is_etcd_available", [True, False])
def test_unreachable_local_member_warns_after_delay_if_etcd_is_up(monkeypatch, is_etcd_available):
    monitor = LocalEtcdMemberMonitor(make_client_with_members(CONNECT_FAILED), MEMBER_URLS[0])
    monkeypatch.setattr(clock, "elapsed_s", lambda: 100.0)
    cluster_id = "7"
    asyncio.run(monitor.check(cluster_id, is_etcd_available=is_etcd_available))
    assert not monitor.should_warn
    monkeypatch.setattr(clock, "elapsed_s", lambda: 104.0)
    assert monitor.should_warn is is_etcd_available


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


@pytest.mark.parametrize(
    "urls, is_managed, ports",
    [
        ("https://a:4000 https://[::1]:4000", True, "ports 4000 and 4001 "),
        ("https://a:4000 https://a:4002", True, "ports 4000, 4001, 4002 and 4003 "),
        ("https://a:4000 https://b:4000", False, "port 4000 "),
    ],
)
def test_connectivity_advice_lists_configured_ports(urls, is_managed, ports):
    assert ports in connectivity_advice(urls.split(), is_managed=is_managed)


@pytest.mark.parametrize("is_local_down", [True, False])
def test_lost_quorum_is_blamed_on_local_member_only_while_it_is_down(is_local_down):
    leaderless = EtcdError("no leader", code=14)
    responses = (CONNECT_FAILED, leaderless) if is_local_down else (leaderless, CONNECT_FAILED)
    health = EtcdHealthMonitor(make_client_with_members(*responses, CONNECT_FAILED))
    health.last_error = "no leader"
    health.local_url = MEMBER_URLS[0]
    health.get_local_faults = lambda: ["The member has ended."]
    asyncio.run(health.check(reclaim_space=False))
    assert (health.outage_cause == "etcd has no quorum. The member has ended.") is is_local_down


@pytest.mark.parametrize(
    "etcd_hosts, expect_rebuild", [("a b c", False), ("a b d", False), ("a d e", True), ("", False)]
)
def test_rebuild_is_advised_only_if_both_etcd_peers_are_unlicensed(etcd_hosts, expect_rebuild):
    licensed = build_members(["a", "b", "c"])
    # None means that etcd's member list is unknown.
    member_list = [{"peerURLs": [f"https://{host}:2380"]} for host in etcd_hosts.split()] or None
    explanation = explain_orphaned_member(licensed[0], member_list, licensed)
    assert (REBUILD_ADVICE in explanation) is expect_rebuild


@pytest.mark.parametrize(
    "error, expected",
    [
        ("member 13b8394a88a8bb70 has already been bootstrapped", "Open the ports."),
        ("tocommit(43) is out of range [lastIndex(3)]", "data is outdated"),
        ("no space left on device", "no space left on device"),
    ],
)
def test_exit_of_one_member_is_explained_without_advising_rebuild(error, expected):
    line = f'{{"level":"fatal","msg":"discovery failed","error":"{error}"}}'
    cause = explain_exit(line, "Open the ports.")
    assert expected in cause
    assert REBUILD_ADVICE not in cause


@pytest.mark.parametrize(
    "version_output, expected",
    [
        ("etcd Version: 3.4.18\nGo Version: go1.12.17", True),
        ("etcd Version: 3.4.9", True),
        ("etcd Version: 3.4.16\nGo Version: go1.13.15", False),
        ("etcd Version: 3.4.19", False),
        ("", False),
    ],
)
def test_missing_ed25519_support_is_reported_only_for_old_builds(version_output, expected):
    assert ("cannot read Ed25519" in explain_missing_ed25519_support(version_output)) is expected


@needs_linux("a shell script as a program")
def test_version_output_includes_go_version(tmp_path):
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\necho etcd Version: 3.4.16; echo Go Version: go1.13.15\n")
    program.chmod(0o755)
    assert read_version_output(program).splitlines()[1] == "Go Version: go1.13.15"
