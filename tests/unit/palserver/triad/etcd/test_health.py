"""How the server explains etcd outages and unhealthy members."""

import asyncio
import math

import pytest

from palserver.model.matched_text import SLOWNESS_ADVICE
from palserver.triad.etcd.client import OUT_OF_RANGE, PERMISSION_DENIED, EtcdError
from palserver.triad.etcd.health import (
    CHECK_INTERVAL_S,
    OUT_OF_SPACE_MESSAGE,
    PROBE_INTERVAL_S,
    RECLAIM_INTERVAL_S,
    SLOW_RESPONSE_S,
    SLOW_WARNING_DURATION_S,
    EtcdHealthMonitor,
)
from tests.support.stubs.etcd_clients import (
    CONNECT_FAILED,
    MEMBER_URLS,
    TIMED_OUT,
    make_client_with_members,
    make_scripted_client,
    ok_response,
)
from tests.support.stubs.etcd_gateway import NO_LEADER, NO_SPACE, OK, REVISION, make_stubbed_client

DENIED = EtcdError("permission denied", PERMISSION_DENIED)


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


def test_timeout_reported_by_etcd_is_explained_like_own_timeout():
    """The console merges the warning into that of slow mode by its advice."""
    health = run_health_check({}, {}, {}, last_error="request timed out")
    assert health.outage_cause == f"etcd is slow or has no quorum. {SLOWNESS_ADVICE}"
    assert health.is_slow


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
        ("3.5.21", False, True),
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


@pytest.mark.parametrize(
    "responses, last_error, expected",
    [
        ((CONNECT_FAILED, NO_LEADER, TIMED_OUT), TIMED_OUT, "etcd has no quorum"),
        ((OK, OK, OK), NO_LEADER, "etcd has no quorum"),
        ((OK, OK, CONNECT_FAILED), TIMED_OUT, "slow"),
        ((DENIED, DENIED, DENIED), DENIED, str(DENIED)),
    ],
)
def test_outage_cause_depends_on_errors_when_some_member_responds(responses, last_error, expected):
    assert expected in run_health_check(*responses, last_error=str(last_error)).outage_cause


@pytest.mark.parametrize("is_managed", [True, False])
@pytest.mark.parametrize(
    "responses, last_error, mentions_ports",
    [
        ((OK, OK, OK), TIMED_OUT, False),
        ((NO_LEADER, NO_LEADER, OK), NO_LEADER, False),
        ((OK, OK, TIMED_OUT), TIMED_OUT, True),
    ],
)
def test_slow_etcd_gets_advice_on_ports_only_if_member_is_silent(
    responses, last_error, mentions_ports, is_managed
):
    health = run_health_check(*responses, last_error=str(last_error))
    health.is_managed = is_managed
    assert all(word in health.outage_cause for word in ("disk", "CPU", "HEARTBEAT_INTERVAL"))
    assert ("TCP port" in " ".join(health.warnings())) is mentions_ports


@pytest.mark.parametrize("earlier_status", [{"version": "3.5.21"}, TIMED_OUT])
def test_silent_local_member_suggests_slowness_only_if_it_has_responded_before(
    virtual_loop, earlier_status
):
    etcd = make_stubbed_client()
    health = EtcdHealthMonitor(etcd)
    health.local_url = MEMBER_URLS[0]
    health.last_error = str(TIMED_OUT)
    for status in (earlier_status, TIMED_OUT):
        etcd.gateway.responses["maintenance/status"] = status
        virtual_loop.run(health.check(reclaim_space=False))
    assert ("CPU" in health.outage_cause) is (earlier_status is not TIMED_OUT)


@pytest.mark.parametrize("last_error", ["", str(TIMED_OUT)])
@pytest.mark.parametrize("silent_index, mentions_ports", [(0, False), (1, True)])
def test_member_that_stops_responding_gets_advice_on_ports_unless_it_is_local(
    virtual_loop, silent_index, mentions_ports, last_error
):
    etcd = make_stubbed_client()
    health = EtcdHealthMonitor(etcd)
    health.local_url = MEMBER_URLS[0]
    health.last_error = str(TIMED_OUT)
    for silent_url in ("", MEMBER_URLS[silent_index]):
        etcd.gateway.responses["maintenance/status"] = lambda request, url=silent_url: (
            TIMED_OUT if request.url == url else {"version": "3.5.21"}
        )
        virtual_loop.run(health.check(reclaim_space=False))
    health.last_error = last_error
    assert ("TCP port" in " ".join(health.problems())) is mentions_ports


def test_etcd_is_slow_after_one_slow_poll_or_timeout_and_during_warning(virtual_loop):
    health = EtcdHealthMonitor(make_stubbed_client())
    health.record_latency(SLOW_RESPONSE_S)
    assert not health.is_slow
    health.record_latency(2 * SLOW_RESPONSE_S)
    assert health.is_slow

    health.record_latency(2 * SLOW_RESPONSE_S)
    health.record_latency(0)
    assert health.is_slow
    assert "HEARTBEAT_INTERVAL" in "".join(health.problems())
    virtual_loop.advance(SLOW_WARNING_DURATION_S + 1)
    assert not health.is_slow

    health.last_error = str(TIMED_OUT)
    assert health.is_slow


def test_error_before_first_check_is_quoted():
    health = EtcdHealthMonitor(make_stubbed_client())
    health.last_error = str(DENIED)
    assert str(DENIED) in health.outage_cause


def test_unreachable_managed_etcd_is_not_blamed_on_certificates_if_any_member_is_down():
    cause = run_health_check(CONNECT_FAILED, EtcdError("unknown host"), TIMED_OUT).outage_cause
    assert "2380" in cause
    assert "certificates" not in cause


@pytest.mark.parametrize(
    "error, local_faults, is_plain_outage",
    [
        (CONNECT_FAILED, [], True),
        (CONNECT_FAILED, ["The member has exited."], False),
        (EtcdError("certificate verify failed"), [], False),
    ],
)
def test_unreachable_member_is_blamed_on_firewall_or_startup_unless_cause_is_known(
    error, local_faults, is_plain_outage
):
    health = run_health_check(error, NO_LEADER, OK, last_error="", local_faults=local_faults)
    [warning] = health.warnings()
    assert ("2380" in warning) is is_plain_outage
    assert health.may_be_starting is is_plain_outage


def test_only_consecutive_slow_responses_cause_temporary_warning(virtual_loop):
    health = EtcdHealthMonitor(make_stubbed_client())
    for latency_s in (2 * SLOW_RESPONSE_S, SLOW_RESPONSE_S, 2 * SLOW_RESPONSE_S):
        health.record_latency(latency_s)
    assert list(health.problems()) == []

    health.record_latency(2 * SLOW_RESPONSE_S)
    virtual_loop.advance(SLOW_WARNING_DURATION_S - 1)
    assert "slow" in "".join(health.problems())
    virtual_loop.advance(2)
    assert list(health.problems()) == []


@pytest.mark.parametrize("status, check_count", [(OK, 2), (CONNECT_FAILED, 3)])
def test_checks_are_rate_limited_only_while_etcd_is_healthy(virtual_loop, status, check_count):
    etcd = make_stubbed_client()
    etcd.gateway.responses[MEMBER_URLS[2]] = status
    health = EtcdHealthMonitor(etcd)
    for _ in range(3):
        virtual_loop.run(health.check(reclaim_space=True))
        virtual_loop.advance(0.6 * CHECK_INTERVAL_S)
    assert [request.url for request in etcd.gateway.requests] == MEMBER_URLS * check_count


def test_version_of_removed_member_is_no_longer_reported(virtual_loop):
    etcd = make_stubbed_client()
    etcd.gateway.responses[MEMBER_URLS[2]] = {"version": "3.5.0"}
    health = EtcdHealthMonitor(etcd)
    virtual_loop.run(health.check(reclaim_space=False))
    assert any(health.warnings())

    etcd.set_endpoints(MEMBER_URLS[:2])
    virtual_loop.advance(CHECK_INTERVAL_S)
    virtual_loop.run(health.check(reclaim_space=False))
    assert list(health.warnings()) == []


class FullEtcd:
    """A cluster that has reached its quota, and its monitor."""

    def __init__(self, loop):
        etcd = make_stubbed_client()
        self.loop = loop
        self.health = EtcdHealthMonitor(etcd)
        self.write_response = NO_SPACE
        self.foreign_key_count = 0
        self.gateway = etcd.gateway
        self.gateway.responses = {
            "maintenance/status": {"errors": ["memberID:1 alarm:NOSPACE"]},
            "maintenance/alarm": {"alarms": [{"alarm": "CORRUPT"}, {"alarm": "NOSPACE"}]},
            "kv/txn": self._transact,
        }

    def _transact(self, request):
        operations = request.body["success"]
        if "request_put" in operations[0]:
            return self.write_response
        assert all(operation["request_range"]["count_only"] for operation in operations)
        counts = (5, 5 + self.foreign_key_count)
        return OK | {"responses": [{"response_range": {"count": count}} for count in counts]}

    def check(self, *, reclaim_space=True):
        """Run a health check, and return whether it sent a compaction request."""
        self.gateway.requests.clear()
        self.loop.run(self.health.check(reclaim_space=reclaim_space))
        return bool(self.gateway.bodies("kv/compaction"))


@pytest.fixture
def full_etcd(virtual_loop):
    return FullEtcd(virtual_loop)


def test_full_etcd_is_reported_until_write_succeeds(full_etcd):
    assert not full_etcd.check(reclaim_space=False)
    assert full_etcd.health.outage_cause == OUT_OF_SPACE_MESSAGE
    assert not full_etcd.health.may_be_starting

    full_etcd.gateway.responses["maintenance/status"] = OK
    for response, is_full in [(DENIED, True), (OK, False)]:
        full_etcd.write_response = response
        full_etcd.check(reclaim_space=False)
        assert full_etcd.health.is_full is is_full


@pytest.mark.parametrize("compaction", [OK, EtcdError("already compacted", OUT_OF_RANGE)])
def test_full_etcd_is_compacted_defragmented_and_disarmed(full_etcd, compaction):
    gateway = full_etcd.gateway
    gateway.responses["kv/compaction"] = compaction
    gateway.delays_s["kv/compaction"] = 1.5 * PROBE_INTERVAL_S
    full_etcd.check()
    assert gateway.bodies("kv/compaction") == [{"revision": REVISION, "physical": True}]
    assert gateway.urls("maintenance/defragment") == MEMBER_URLS
    assert gateway.bodies("maintenance/alarm")[1:] == [{"alarm": "NOSPACE", "action": "DEACTIVATE"}]


def test_etcd_shared_with_other_software_is_not_compacted(full_etcd):
    full_etcd.foreign_key_count = 1
    assert not full_etcd.check()


def test_space_is_reclaimed_at_most_once_per_interval(full_etcd):
    assert full_etcd.check()
    full_etcd.loop.advance(RECLAIM_INTERVAL_S - 1)
    assert not full_etcd.check()
    full_etcd.loop.advance(2)
    assert full_etcd.check()


def test_failure_to_reclaim_space_is_logged_and_not_retried_immediately(full_etcd, caplog):
    full_etcd.gateway.responses["kv/txn"] = [NO_SPACE, DENIED]
    full_etcd.check()
    full_etcd.check()
    assert caplog.text.count(str(DENIED)) == 1


def test_hung_compaction_is_abandoned_once_etcd_accepts_writes(full_etcd):
    loop = full_etcd.loop
    full_etcd.gateway.delays_s["kv/compaction"] = math.inf
    freed_at = loop.time() + 1.5 * PROBE_INTERVAL_S
    loop.call_at(freed_at, setattr, full_etcd, "write_response", OK)
    full_etcd.check()
    assert freed_at <= loop.time() <= freed_at + PROBE_INTERVAL_S
    loop.advance(1)
    assert full_etcd.gateway.pending_count == 0


def test_etcd_is_assumed_external_so_peer_port_is_not_derived():
    health = EtcdHealthMonitor(make_stubbed_client(["https://lic1:4000"]))
    health.last_error = str(NO_LEADER)
    assert "port 4000 " in health.outage_cause


@pytest.mark.parametrize("uses_server_keys", [True, False])
def test_handshake_failure_is_blamed_on_ed25519_only_if_etcd_uses_it(uses_server_keys):
    """A crypto policy without Ed25519 leaves no common signature algorithm."""
    error = EtcdError("[SSL: SSLV3_ALERT_HANDSHAKE_FAILURE] ssl/tls alert handshake failure")
    health = run_health_check(error, error, CONNECT_FAILED, last_error=str(error))
    health.uses_server_keys = uses_server_keys
    for term in "FIPS", "Ed25519", "etcd-certificates":
        assert (term in health.outage_cause) == uses_server_keys
