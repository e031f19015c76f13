"""Which member is a server's own, and what the server says when etcd does not work."""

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

URLS = ["https://lic1:2379", "https://lic2:2379", "https://lic3:2379"]
REFUSED, SILENT = EtcdError("All connection attempts failed"), EtcdError(TIMEOUT_PREFIX)


def answering(*answers):
    """Return a client whose members give these answers."""
    etcd = EtcdClient(URLS, "/", timeout_s=1)

    async def post(request):
        if isinstance(answer := answers[URLS.index(request.url)], EtcdError):
            raise answer
        return answer

    etcd.gateway = SimpleNamespace(post=post)
    return etcd


@pytest.mark.parametrize(
    "members, servers, own",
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
def test_the_own_member_is_found_by_its_host(members, servers, own):
    host, *others = servers.split()
    urls = [f"https://{each}:2379" for each in members.split()]
    assert find_local_member_url(urls, host, others) == (own and f"https://{own}:2379")


@pytest.mark.parametrize(
    "answer, counts",
    [
        ({"header": {"cluster_id": "7"}}, True),
        ({"header": {"cluster_id": "8"}}, False),
        (EtcdError("rpc not supported for learner", 14), False),
    ],
)
def test_a_member_votes_if_it_answers_a_read_in_the_cluster_of_the_triad(answer, counts):
    vote = LocalEtcdMemberMonitor(answering(answer), URLS[0])
    assert not vote.is_voting
    asyncio.run(vote.check("7", is_etcd_available=True))
    assert vote.is_voting is counts


@pytest.mark.parametrize("does_etcd_work", [True, False])
def test_a_member_is_blamed_only_after_a_while_in_which_etcd_works(monkeypatch, does_etcd_work):
    vote = LocalEtcdMemberMonitor(answering(REFUSED), URLS[0])
    monkeypatch.setattr(clock, "elapsed_s", lambda: 100.0)
    asyncio.run(vote.check("7", is_etcd_available=does_etcd_work))
    assert not vote.should_warn
    monkeypatch.setattr(clock, "elapsed_s", lambda: 104.0)
    assert vote.should_warn is does_etcd_work


def checked(*responses, last_error=str(SILENT), faults=()):
    """Return a monitor that has checked managed members with these responses."""
    health = EtcdHealthMonitor(answering(*responses))
    health.last_error = last_error
    health.local_url = URLS[0]
    health.is_managed = True
    health.get_local_faults = lambda: faults
    asyncio.run(health.check(reclaim_space=False))
    return health


@pytest.mark.parametrize(
    "own, faults, start",
    [
        (EtcdError("no leader", 14), [], "etcd has no quorum"),
        (SILENT, [], "etcd has no quorum"),
        (REFUSED, [], "Cannot reach any etcd member"),
        (REFUSED, ["The member has ended."], "The member has ended."),
    ],
)
def test_the_cause_of_an_outage(own, faults, start):
    health = checked(own, REFUSED, SILENT, faults=faults)
    warnings = " ".join(health.warnings())
    assert health.outage_cause.startswith(start)
    assert warnings.count("ports 2379 and 2380") == (0 if faults else 1)
    assert "delete" not in warnings


def test_an_unreachable_external_etcd_may_be_misconfigured():
    health = checked(REFUSED, REFUSED, REFUSED)
    health.is_managed = False
    assert "port 2379" in health.outage_cause
    assert "addresses and certificates" in health.outage_cause


def test_members_with_the_same_error_share_one_warning():
    [warning] = checked({}, SILENT, SILENT, last_error="").warnings()
    assert f"{URLS[1]}, {URLS[2]}" in warning
    assert "ports 2379 and 2380" in warning


def test_a_certificate_error_is_not_blamed_on_the_firewall_or_on_startup():
    error = EtcdError("[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed")
    health = checked(error, error, error, last_error=str(error))
    assert "certificates" in health.outage_cause
    assert "2380" not in " ".join(health.warnings())
    assert not health.may_be_starting
    assert checked(SILENT, REFUSED, REFUSED).may_be_starting


@pytest.mark.parametrize(
    "urls, is_managed, ports",
    [
        ("https://a:4000 https://[::1]:4000", True, "ports 4000 and 4001 "),
        ("https://a:4000 https://a:4002", True, "ports 4000, 4001, 4002 and 4003 "),
        ("https://a:4000 https://b:4000", False, "port 4000 "),
    ],
)
def test_the_advice_lists_the_configured_ports(urls, is_managed, ports):
    assert ports in connectivity_advice(urls.split(), is_managed=is_managed)


@pytest.mark.parametrize("is_own_down", [True, False])
def test_a_lost_quorum_is_blamed_on_the_own_member_only_while_that_is_down(is_own_down):
    leaderless = EtcdError("no leader", 14)
    members = (REFUSED, leaderless) if is_own_down else (leaderless, REFUSED)
    health = EtcdHealthMonitor(answering(*members, REFUSED))
    health.last_error, health.local_url = "no leader", URLS[0]
    health.get_local_faults = lambda: ["The member has ended."]
    asyncio.run(health.check(reclaim_space=False))
    assert (health.outage_cause == "etcd has no quorum. The member has ended.") is is_own_down


@pytest.mark.parametrize(
    "hosts, has_recipe", [("a b c", False), ("a b d", False), ("a d e", True), ("", False)]
)
def test_a_member_with_two_partners_that_the_license_lacks_gets_the_recipe(hosts, has_recipe):
    members = build_members(["a", "b", "c"])
    listed = [{"peerURLs": [f"https://{each}:2380"]} for each in hosts.split()] or None
    assert (REBUILD_ADVICE in explain_orphaned_member(members[0], listed, members)) is has_recipe


@pytest.mark.parametrize(
    "error, expected",
    [
        ("member 13b8394a88a8bb70 has already been bootstrapped", "Open the ports."),
        ("tocommit(43) is out of range [lastIndex(3)]", "data is outdated"),
        ("no space left on device", "no space left on device"),
    ],
)
def test_the_exit_of_one_member_does_not_call_for_a_rebuild(error, expected):
    line = f'{{"level":"fatal","msg":"discovery failed","error":"{error}"}}'
    cause = explain_exit(line, "Open the ports.")
    assert expected in cause
    assert REBUILD_ADVICE not in cause


@pytest.mark.parametrize(
    "description, is_blamed",
    [
        ("etcd Version: 3.4.18\nGo Version: go1.12.17", True),
        ("etcd Version: 3.4.9", True),
        ("etcd Version: 3.4.16\nGo Version: go1.13.15", False),
        ("etcd Version: 3.4.19", False),
        ("", False),
    ],
)
def test_only_a_build_without_ed25519_is_blamed(description, is_blamed):
    assert ("cannot read Ed25519" in explain_missing_ed25519_support(description)) is is_blamed


@needs_linux("a shell script as a program")
def test_the_description_of_a_program_has_its_version_of_go(tmp_path):
    program = tmp_path / "etcd"
    program.write_text("#!/bin/sh\necho etcd Version: 3.4.16; echo Go Version: go1.13.15\n")
    program.chmod(0o755)
    assert read_version_output(program).splitlines()[1] == "Go Version: go1.13.15"
