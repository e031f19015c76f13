"""Starting, restarting and monitoring the local etcd member. No process is started."""

import asyncio
import errno
import json
import os
import socket
from base64 import b64encode
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from palclient import ConfigError
from palserver.triad.etcd.key_certificates import derive_member_credentials
from palserver.triad.etcd.member_config import CA_FILE, build_members
from palserver.triad.etcd.tls_probe import HandshakeResult
from palserver.triad.managed_etcd import etcd_log, leader_transfer
from palserver.triad.managed_etcd.disk_monitor import CHECK_PAUSE_S
from palserver.triad.managed_etcd.divergence_monitor import ALERT_KIND, CHECK_INTERVAL_S, STATE_FILE
from palserver.triad.managed_etcd.flush_times import FlushSamples, FlushTotals
from palserver.triad.managed_etcd.membership import REBUILD_ADVICE
from palserver.triad.managed_etcd.supervisor import (
    LOG_SCAN_INTERVAL_S,
    MAX_RESTART_DELAY_S,
    POLL_INTERVAL_S,
    STABLE_AFTER_S,
    TLS_PROBE_INTERVAL_S,
    WRONG_CLUSTER_CHECKS,
)
from tests.support.simulated.etcd_supervisor import (
    HOSTS,
    LOCAL,
    MEMBERS,
    PEERS,
    PUBLIC_KEYS,
    SERVER_KEYS,
    SupervisorHarness,
)
from tests.support.stubs.etcd_clients import CONNECT_FAILED
from tests.support.stubs.etcd_gateway import OK, REVISION, encode_key, make_member_entry
from tests.support.systems import IS_WINDOWS, is_private

OUTDATED_DATA_LINE = "panic: tocommit(43) is out of range [lastIndex(3)]"
REJECTED_PEER_LINE = '{"remote-addr":"192.0.2.9:4711","error":"certificate is valid for lic2"}'

OTHER_MACHINES = build_members(["127.0.0.4", "127.0.0.5", "127.0.0.6"])
LOCAL_ENTRY = make_member_entry(LOCAL)
NEVER_STARTED_ENTRY = LOCAL_ENTRY | {"clientURLs": []}
NEWLY_ADDED_ENTRY = NEVER_STARTED_ENTRY | {"name": ""}
OTHER_MACHINE_ENTRY = make_member_entry(OTHER_MACHINES[0])


@pytest.fixture
def etcd(tmp_path, virtual_loop, monkeypatch):
    harness = SupervisorHarness(tmp_path, virtual_loop, monkeypatch)
    harness.gateway.responses[OTHER_MACHINES[0].url()] = CONNECT_FAILED
    yield harness
    harness.stop()


def form_peer_cluster(etcd, third_entry=LOCAL_ENTRY):
    """Give the peers a quorum, with ``third_entry`` in the local member's place."""
    etcd.gateway.serve_member_list([*map(make_member_entry, PEERS), third_entry])


def has_joined(etcd):
    return etcd.process.config["initial-cluster-state"] == "existing"


def diverge_from_peers(etcd, *, is_outdated=False):
    """Save a state ahead of the peers. If outdated, they have a newer checkpoint of ours."""
    state = {"version": 1, "prefix": "/test/", "revision": REVISION + 1, "checkpoints": {}}
    (etcd.data_dir / STATE_FILE).write_text(json.dumps(state))
    if is_outdated:
        checkpoint = {"key": encode_key(f"checkpoints/{LOCAL.name}"), "value": b64encode(b"500")}
        etcd.gateway.responses["kv/range"] = OK | {"kvs": [checkpoint]}


def make_samples(sender_ids=("1", "2"), flush_s=0.01):
    return FlushSamples(FlushTotals(0, 0), FlushTotals(1, flush_s), 0, set(sender_ids))


def get_tls_paths(process):
    security = process.config["peer-transport-security"]
    return [Path(security[name]) for name in ("trusted-ca-file", "cert-file", "key-file")]


def crash_and_restart(etcd, last_line=""):
    """Return how long the restart took."""
    etcd.process.crash(last_line)
    return etcd.wait_for_next_process()


# --- starting and stopping ---


@pytest.mark.parametrize(
    "host, family, port", [("127.0.0.1", socket.AF_INET, 2379), ("::1", socket.AF_INET6, 2380)]
)
def test_client_or_peer_port_in_use_prevents_start(etcd, host, family, port):
    def create_server(address, **options):
        if address == (host, port) and options["family"] == family:
            raise OSError(errno.EADDRINUSE, "")
        return Mock()

    etcd.create_server.side_effect = create_server
    with pytest.raises(ConfigError, match=f"port {port}") as exc_info:
        etcd.start(hosts=[host, *HOSTS[1:]])
    assert os.strerror(errno.EADDRINUSE) in exc_info.value.message


def test_member_with_data_runs_without_rejoining_or_warnings(etcd):
    etcd.write_data()
    form_peer_cluster(etcd)
    etcd.start()
    etcd.loop.advance(LOG_SCAN_INTERVAL_S + 1)
    [process] = etcd.processes
    assert process.exit_cause is None
    assert process.config["data-dir"] == str(etcd.data_dir)
    assert not has_joined(etcd)
    assert etcd.wal_path.exists()
    assert etcd.alerts == []
    assert etcd.supervisor.urls == [member.url() for member in MEMBERS]


@pytest.mark.parametrize("is_hung, exit_cause", [(False, "terminated"), (True, "killed")])
def test_shutdown_leaves_no_process_task_or_connection(etcd, is_hung, exit_cause):
    etcd.start()
    etcd.process.is_hung = is_hung
    etcd.stop()
    assert etcd.process.exit_cause == exit_cause
    assert etcd.process.is_reaped
    assert not asyncio.all_tasks(etcd.loop)
    assert etcd.gateway.close_count == etcd.open_gateway.call_count


def test_process_does_not_inherit_proxy_or_settings_of_other_services(etcd, monkeypatch):
    names = {"NOTIFY_SOCKET", "ETCD_NAME", "https_proxy", "HTTP_PROXY", "ETCD_UNSUPPORTED_ARCH"}
    for name in names:
        monkeypatch.setenv(name, "value")
    etcd.start()
    assert names & etcd.process.environment.keys() == {"ETCD_UNSUPPORTED_ARCH"}


def test_process_is_started_through_shell_except_on_windows(etcd):
    """The shell stops etcd if the server is killed."""
    etcd.start()
    program = str(etcd.settings.etcd_program)
    assert etcd.process.command[0] == (program if IS_WINDOWS else "/bin/sh")
    assert etcd.process.command[-3:-1] == [program, "--config-file"]


def test_license_without_keys_uses_certificate_files_and_needs_no_ed25519(etcd, tmp_path):
    certificate = tmp_path / LOCAL.certificate_file
    certificate.touch()
    (tmp_path / CA_FILE).touch()
    etcd.version_output = "etcd Version: 3.4.9"
    etcd.start(keys=())
    assert get_tls_paths(etcd.process) == [tmp_path / CA_FILE, certificate, certificate]
    assert etcd.supervisor.trusted_keys == set()

    crash_and_restart(etcd)
    assert "status 2" in etcd.warning
    assert "Ed25519" not in etcd.warning


def test_incompatible_version_is_not_started_until_replaced(etcd):
    etcd.peer_documents[PEERS[0].host, "version"] = {"etcdserver": "3.6.4", "etcdcluster": "3.6.0"}
    etcd.start()
    assert etcd.processes == []
    assert "3.5.21" in etcd.warning

    etcd.version_output = "etcd Version: 3.6.1"
    assert etcd.wait_for_next_process() < MAX_RESTART_DELAY_S


def test_unwritable_log_is_reported_instead_of_starting(etcd, tmp_path):
    (tmp_path / "etcd.log").mkdir()
    etcd.start()
    assert etcd.processes == []
    assert "cannot be started" in etcd.warning


# --- crashes ---


def test_crash_is_reported_without_paths_until_member_keeps_running(etcd):
    etcd.version_output = "etcd Version: 3.4.9"
    etcd.start()
    crash_and_restart(etcd, '{"level":"fatal","msg":"failed","error":"open /srv/state/member.pem"}')
    assert etcd.processes[0].is_reaped

    etcd.loop.advance(LOG_SCAN_INTERVAL_S - 1)
    assert "status 2" in etcd.warning
    assert "open member.pem" in etcd.warning
    assert "Ed25519" in etcd.warning
    etcd.loop.advance(2)
    assert etcd.alerts == []


def test_crash_is_explained_only_by_output_of_last_process(etcd):
    etcd.start()
    crash_and_restart(etcd, "member 13b8 has already been bootstrapped")
    assert "2379 and 2380" in etcd.warning
    crash_and_restart(etcd)
    assert "etcd.log" in etcd.warning


def test_restart_delay_doubles_up_to_limit_and_resets_after_stable_run(etcd):
    etcd.write_data()
    etcd.start()
    delays_s = [crash_and_restart(etcd) for _ in range(6)]
    expected_s = [min(MAX_RESTART_DELAY_S, POLL_INTERVAL_S * 2**count) for count in range(1, 7)]
    assert delays_s == pytest.approx(expected_s, abs=POLL_INTERVAL_S)

    etcd.loop.advance(STABLE_AFTER_S + 1)
    assert crash_and_restart(etcd) < delays_s[0]


def test_restart_does_not_rewrite_unchanged_files(etcd):
    """Otherwise, etcd could not restart on a full disk."""
    etcd.start()
    paths = [*get_tls_paths(etcd.process), Path(etcd.process.command[-1])]
    for path in paths:
        os.utime(path, (0, 0))
    crash_and_restart(etcd)
    assert {path.stat().st_mtime for path in paths} == {0}


# --- joining the cluster ---


@pytest.mark.parametrize(
    "third_entry, should_join, removed_ids",
    [
        pytest.param(LOCAL_ENTRY, True, [LOCAL.name], id="data-lost"),
        pytest.param(OTHER_MACHINE_ENTRY, True, [OTHER_MACHINES[0].name], id="new-machine"),
        pytest.param(NEWLY_ADDED_ENTRY, True, [], id="interrupted-join"),
        pytest.param(NEVER_STARTED_ENTRY, False, [], id="last-to-bootstrap"),
    ],
)
def test_member_without_data_joins_unless_peers_await_its_bootstrap(
    etcd, third_entry, should_join, removed_ids
):
    form_peer_cluster(etcd, third_entry)
    etcd.start()
    assert has_joined(etcd) is should_join
    assert [body["ID"] for body in etcd.gateway.bodies("cluster/member/remove")] == removed_ids


@pytest.mark.parametrize("unreachable_peer", PEERS, ids=HOSTS[1:])
def test_member_joins_if_either_peer_reports_cluster(etcd, unreachable_peer):
    form_peer_cluster(etcd, NEWLY_ADDED_ENTRY)
    etcd.gateway.responses[unreachable_peer.url()] = CONNECT_FAILED
    etcd.start()
    assert has_joined(etcd)


@pytest.mark.parametrize("listeners", [HOSTS[1:2], HOSTS[2:], HOSTS[1:]], ids=" ".join)
def test_copy_of_machine_joins_only_once_peers_no_longer_hear_original(etcd, listeners):
    """Only the leader hears a follower. The metrics have the ID in hexadecimal."""
    form_peer_cluster(etcd, LOCAL_ENTRY | {"ID": "171"})
    etcd.sample_flushes.side_effect = lambda peer, _: (
        make_samples(["ab"]) if peer.host in listeners else None
    )
    etcd.start()
    etcd.loop.advance(2 * MAX_RESTART_DELAY_S)
    assert etcd.gateway.bodies("cluster/member/remove") == []
    assert etcd.processes == []
    assert "is a copy" in etcd.warning

    etcd.sample_flushes.side_effect = lambda *_: make_samples(["171", "abc"])
    etcd.wait_for_next_process()
    assert has_joined(etcd)


def test_copy_of_machine_checks_again_if_leader_fails_during_check(etcd):
    form_peer_cluster(etcd, LOCAL_ENTRY | {"ID": "171"})
    etcd.sample_flushes.side_effect = [None, make_samples(["1"]), None, make_samples(["ab"])]
    etcd.start()
    assert etcd.gateway.bodies("cluster/member/remove") == []
    assert "is a copy" in etcd.warning


def test_new_machine_names_running_member_that_it_would_replace(etcd):
    form_peer_cluster(etcd, OTHER_MACHINE_ENTRY | {"ID": "171"})
    etcd.gateway.responses[OTHER_MACHINES[0].url()] = OK
    etcd.sample_flushes.return_value = make_samples(["ab"])
    etcd.start()
    assert f"{OTHER_MACHINES[0].url()}, because it is still running" in etcd.warning


def test_outdated_data_is_deleted_before_rejoining(etcd):
    etcd.write_data()
    form_peer_cluster(etcd)
    etcd.start()
    crash_and_restart(etcd, OUTDATED_DATA_LINE)
    assert has_joined(etcd)
    assert not etcd.wal_path.exists()


@pytest.mark.parametrize(
    "last_line, third_entry",
    [
        pytest.param("panic: out of memory", LOCAL_ENTRY, id="other-cause"),
        pytest.param(OUTDATED_DATA_LINE, OTHER_MACHINE_ENTRY, id="machine-was-replaced"),
        pytest.param(OUTDATED_DATA_LINE, None, id="peers-have-no-quorum"),
    ],
)
def test_crashed_member_keeps_data_unless_rejoining_is_needed_and_safe(
    etcd, last_line, third_entry
):
    etcd.write_data()
    if third_entry:
        form_peer_cluster(etcd, third_entry)
    etcd.start()
    crash_and_restart(etcd, last_line)
    etcd.loop.advance(WRONG_CLUSTER_CHECKS + 2)
    assert not has_joined(etcd)
    assert etcd.wal_path.exists()


def test_mistaken_bootstrap_is_discarded_once_peers_report_their_cluster(etcd):
    etcd.start()
    assert not has_joined(etcd)
    etcd.write_data()
    form_peer_cluster(etcd)
    # There is one check per second.
    assert WRONG_CLUSTER_CHECKS < etcd.wait_for_next_process() < WRONG_CLUSTER_CHECKS + 1
    assert has_joined(etcd)
    assert not etcd.wal_path.exists()
    assert "bootstrapped" in etcd.warning

    etcd.loop.advance(WRONG_CLUSTER_CHECKS + 2)
    assert [process.exit_cause for process in etcd.processes] == ["terminated", None]


def test_bootstrap_continues_while_peers_await_it(etcd):
    form_peer_cluster(etcd, NEVER_STARTED_ENTRY)
    etcd.start()
    etcd.loop.advance(WRONG_CLUSTER_CHECKS + 2)
    assert etcd.processes[0].exit_cause is None


def test_bootstrap_continues_unless_both_peers_contradict_it_in_consecutive_checks(etcd):
    etcd.start()
    form_peer_cluster(etcd)
    for _ in range(2):
        etcd.loop.advance(WRONG_CLUSTER_CHECKS - 1)
        etcd.gateway.responses[PEERS[0].url()] = CONNECT_FAILED
        etcd.loop.advance(1)
        del etcd.gateway.responses[PEERS[0].url()]
    assert etcd.processes[0].exit_cause is None


def test_bootstrap_is_never_discarded_after_first_quorum(etcd):
    etcd.start()
    etcd.write_data()
    form_peer_cluster(etcd)
    del etcd.gateway.responses[LOCAL.url()]
    etcd.loop.advance(1)

    etcd.gateway.responses[LOCAL.url()] = CONNECT_FAILED
    crash_and_restart(etcd)
    etcd.loop.advance(WRONG_CLUSTER_CHECKS + 2)
    assert etcd.wal_path.exists()


# --- new server keys ---


def test_new_keys_restart_member_immediately_with_new_certificates(etcd):
    etcd.start()
    etcd.supervisor.update_trusted_keys(etcd.load_license(keys=(3, 1, 2)))
    assert etcd.supervisor.trusted_keys == set(PUBLIC_KEYS[:3])

    assert etcd.wait_for_next_process() <= POLL_INTERVAL_S
    assert etcd.supervisor.trusted_keys == set(PUBLIC_KEYS[1:])
    assert etcd.processes[0].exit_cause == "killed"
    assert etcd.processes[0].is_reaped
    assert etcd.alerts == []
    expected = derive_member_credentials(SERVER_KEYS[3], LOCAL.host, PUBLIC_KEYS[1:])
    ca, certificate, key = get_tls_paths(etcd.process)
    assert ca.read_bytes() == expected.trust_anchors
    assert certificate.read_bytes() == key.read_bytes() == expected.identity_pem
    assert is_private(key)


def test_restart_for_new_keys_keeps_data_of_resynchronized_member(etcd):
    etcd.write_data()
    form_peer_cluster(etcd)
    etcd.start()
    crash_and_restart(etcd, OUTDATED_DATA_LINE)
    # The member has rejoined, and receives the current data.
    etcd.write_data()
    form_peer_cluster(etcd)

    etcd.supervisor.update_trusted_keys(etcd.load_license(keys=(0, 1, 3)))
    etcd.wait_for_next_process()
    assert etcd.wal_path.exists()
    assert not has_joined(etcd)


@pytest.mark.parametrize(
    "keys, expected_hosts",
    [
        pytest.param((3, 1, 2), HOSTS, id="new-local-key"),
        pytest.param((0, 1, 3), (*HOSTS[:2], OTHER_MACHINES[2].host), id="new-peer-key"),
    ],
)
def test_new_host_name_applies_only_to_replaced_peer(etcd, keys, expected_hosts):
    etcd.start()
    new_hosts = [member.host for member in OTHER_MACHINES]
    etcd.supervisor.update_trusted_keys(etcd.load_license(new_hosts, keys))
    assert etcd.supervisor.urls == [member.url() for member in build_members(expected_hosts)]


# --- diverged data ---


def test_member_that_conflicts_with_both_peers_is_not_started(etcd):
    etcd.write_data()
    diverge_from_peers(etcd)
    etcd.gateway.delays_s["kv/range"] = 0.01
    etcd.start()
    assert etcd.processes == []
    assert [alert.kind for alert in etcd.alerts] == [ALERT_KIND]


def test_diverged_member_is_stopped_and_keeps_data_until_conflict_ends(etcd):
    etcd.write_data()
    form_peer_cluster(etcd)
    etcd.start()
    diverge_from_peers(etcd)
    etcd.loop.advance(CHECK_INTERVAL_S + POLL_INTERVAL_S)
    assert etcd.process.exit_cause == "terminated"
    assert [alert.kind for alert in etcd.alerts] == [ALERT_KIND]

    etcd.gateway.responses["kv/range"] = {"header": {"revision": REVISION + 1}}
    etcd.gateway.delays_s["kv/range"] = 0.01
    etcd.wait_for_next_process()
    assert etcd.wal_path.exists()
    assert etcd.alerts == []


def test_reverted_member_stays_stopped_until_it_can_rejoin(etcd):
    etcd.write_data()
    diverge_from_peers(etcd, is_outdated=True)
    etcd.start()
    assert etcd.processes == []
    assert etcd_log.OUTDATED_DATA_MESSAGE in etcd.warning

    form_peer_cluster(etcd)
    assert etcd.wait_for_next_process() < CHECK_INTERVAL_S / 2
    assert has_joined(etcd)
    assert not etcd.wal_path.exists()
    assert etcd.process.exit_cause is None


# --- monitoring ---


def test_untrusted_peer_is_reported_until_handshake_succeeds(etcd):
    etcd.handshakes[PEERS[1].host] = HandshakeResult.UNTRUSTED_KEY
    etcd.start()
    [alert] = etcd.alerts
    assert PEERS[1].host in alert.text

    etcd.handshakes.clear()
    etcd.loop.advance(TLS_PROBE_INTERVAL_S)
    assert etcd.alerts == []


def test_orphaned_peer_is_reported_until_local_member_has_quorum(etcd):
    old_members = [PEERS[0], *OTHER_MACHINES[:2]]
    etcd.peer_documents[PEERS[0].host, "members"] = list(map(make_member_entry, old_members))
    etcd.start()
    assert PEERS[0].host in etcd.warning
    assert REBUILD_ADVICE in etcd.warning

    form_peer_cluster(etcd)
    del etcd.gateway.responses[LOCAL.url()]
    etcd.loop.advance(TLS_PROBE_INTERVAL_S)
    assert etcd.alerts == []


def test_rejected_peer_is_reported_for_one_scan_interval(etcd):
    etcd.start()
    etcd.process.log(REJECTED_PEER_LINE)
    etcd.loop.advance(1.5 * LOG_SCAN_INTERVAL_S)
    assert "192.0.2.9" in etcd.warning
    etcd.loop.advance(LOG_SCAN_INTERVAL_S)
    assert etcd.alerts == []


def test_only_large_log_is_rotated_and_then_read_from_start(etcd, tmp_path, monkeypatch):
    monkeypatch.setattr(etcd_log, "MAX_LOG_BYTES", 500)
    (tmp_path / "etcd.log").write_text("x" * 501)
    etcd.start()
    etcd.loop.advance(LOG_SCAN_INTERVAL_S + 1)
    assert (tmp_path / "etcd.log").read_text() == ""

    etcd.process.log('{"level":"fatal","msg":"disk failure"}')
    etcd.process.log(REJECTED_PEER_LINE)
    etcd.loop.advance(LOG_SCAN_INTERVAL_S)
    assert "192.0.2.9" in etcd.warning
    crash_and_restart(etcd)
    assert "disk failure" in etcd.warning
    assert (tmp_path / "etcd.log.1").read_text() == "x" * 501


@pytest.mark.parametrize(
    "has_quorum, is_slow, checks", [(True, False, 0), (False, False, 2), (True, True, 2)]
)
def test_disks_are_checked_only_without_quorum_or_while_etcd_is_slow(
    etcd, has_quorum, is_slow, checks
):
    etcd.start()
    etcd.supervisor.has_quorum = lambda: has_quorum
    etcd.supervisor.disks.is_etcd_slow = lambda: is_slow
    etcd.loop.advance(2 * CHECK_PAUSE_S)
    assert etcd.sample_flushes.await_count == checks * len(MEMBERS)


def test_disks_are_checked_with_current_certificate_until_warning_clears(etcd):
    etcd.sample_flushes.return_value = make_samples(flush_s=0.11)
    etcd.start()
    etcd.loop.advance(1)
    assert len(etcd.supervisor.disks.alerts) == len(MEMBERS)
    # The health monitor would take these for the cause of any outage.
    assert etcd.alerts == []

    etcd.supervisor.has_quorum = lambda: True
    etcd.files.etcd_tls.current = "renewed"
    etcd.sample_flushes.return_value = make_samples(flush_s=0.01)
    etcd.loop.advance(3 * CHECK_PAUSE_S)
    assert etcd.supervisor.disks.alerts == []
    assert etcd.sample_flushes.await_count == 2 * len(MEMBERS)
    assert etcd.sample_flushes.await_args.args[1] == "renewed"


def test_leader_is_checked_only_without_quorum_and_not_soon_after_transfer(etcd, monkeypatch):
    transfer = AsyncMock(return_value=False)
    monkeypatch.setattr(leader_transfer, "transfer_if_unreachable", transfer)
    etcd.start()
    etcd.loop.advance(2 * leader_transfer.CHECK_INTERVAL_S)
    assert transfer.await_count == 2

    etcd.supervisor.has_quorum = lambda: True
    etcd.loop.advance(2 * leader_transfer.CHECK_INTERVAL_S)
    assert transfer.await_count == 2

    etcd.supervisor.has_quorum = lambda: False
    transfer.return_value = True
    etcd.loop.advance(leader_transfer.MIN_TRANSFER_INTERVAL_S)
    assert transfer.await_count == 3
