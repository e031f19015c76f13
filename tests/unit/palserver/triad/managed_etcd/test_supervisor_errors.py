"""The supervisor's tasks report an unexpected error and resume, without harming etcd."""

import asyncio
from unittest.mock import DEFAULT, Mock, patch

import pytest

from palserver.state_dir.error_suppressor import ALERT_DURATION_S
from palserver.task_errors import RESUME_DELAY_S
from palserver.triad.managed_etcd import etcd_log, leader_transfer, supervisor
from palserver.triad.managed_etcd.disk_monitor import DiskMonitor
from palserver.triad.managed_etcd.divergence_monitor import DivergenceMonitor
from palserver.triad.managed_etcd.supervisor import LOG_SCAN_INTERVAL_S, EtcdSupervisor
from tests.support.simulated.etcd_supervisor import LOCAL, MEMBERS, SupervisorHarness
from tests.support.stubs.etcd_gateway import make_member_entry

PRIVATE_PATH = "/srv/private/state"

MONITOR_STEPS = [
    pytest.param(supervisor, "explain_trust_failure", id="peers"),
    pytest.param(DivergenceMonitor, "check", id="divergence"),
    pytest.param(leader_transfer, "transfer_if_unreachable", id="leader"),
    pytest.param(DiskMonitor, "check", id="disks"),
    pytest.param(etcd_log, "rejected_peer_alerts", id="process"),
]


@pytest.fixture
def etcd(tmp_path, virtual_loop, monkeypatch):
    harness = SupervisorHarness(tmp_path, virtual_loop, monkeypatch)
    yield harness
    harness.stop()


def fail_once(owner, name, error=RuntimeError):
    """Make the next call raise, and later ones work."""
    original = getattr(owner, name)
    errors = [error]

    def call(*args, **kwargs):
        if errors:
            raise errors.pop()
        return original(*args, **kwargs)

    return patch.object(owner, name, call)


def logged_errors(caplog):
    return [record.exc_info[0] for record in caplog.records if record.exc_info]


@pytest.mark.parametrize("error", [RuntimeError, OSError])
@pytest.mark.parametrize("owner, name", MONITOR_STEPS)
def test_lasting_error_in_monitor_is_reported_and_leaves_etcd_running(
    etcd, caplog, *, owner, name, error
):
    etcd.write_data()
    with patch.object(owner, name, side_effect=error(PRIVATE_PATH)) as step:
        etcd.start()
        etcd.loop.advance(6 * RESUME_DELAY_S)
        assert 2 <= step.call_count <= 7
        assert logged_errors(caplog) == [error]
        assert [process.exit_cause for process in etcd.processes] == [None]
        [alert] = etcd.supervisor.error_alerts
        assert alert.kind == "etcd"
        assert LOCAL.host in alert.text
        assert "private" not in alert.text
        # The health monitor would take it for the cause of any outage.
        assert etcd.alerts == []

        etcd.stop()
    assert etcd.process.exit_cause == "terminated"
    assert not asyncio.all_tasks(etcd.loop)


def test_warning_clears_ten_minutes_after_last_error(etcd, monkeypatch):
    monkeypatch.setattr(supervisor, "POLL_INTERVAL_S", 5)  # Fewer steps to simulate.
    monkeypatch.setattr(leader_transfer, "CHECK_INTERVAL_S", 5)
    with patch.object(supervisor, "explain_trust_failure", side_effect=RuntimeError):
        etcd.start()
        etcd.loop.advance(4 * RESUME_DELAY_S)
    etcd.loop.advance(ALERT_DURATION_S - RESUME_DELAY_S)
    assert etcd.supervisor.error_alerts
    etcd.loop.advance(RESUME_DELAY_S)
    assert etcd.supervisor.error_alerts == []


@pytest.mark.parametrize(
    "owner, name", [(DivergenceMonitor, "check_saved_state"), (supervisor, "build_member_config")]
)
def test_etcd_starts_after_error_in_preparation(etcd, caplog, owner, name):
    with fail_once(owner, name):
        etcd.start()
        assert logged_errors(caplog) == [RuntimeError]
        assert etcd.supervisor.error_alerts
        assert etcd.wait_for_next_process() <= RESUME_DELAY_S


@pytest.mark.parametrize("error", [RuntimeError, OSError])
def test_crashed_etcd_is_restarted_despite_lasting_error(etcd, caplog, error):
    etcd.write_data()
    etcd.start()
    with patch.object(etcd_log, "explain_exit", side_effect=error):
        for _ in range(3):
            etcd.process.crash()
            assert etcd.wait_for_next_process() >= RESUME_DELAY_S
    assert logged_errors(caplog) == [error]
    assert etcd.supervisor.error_alerts


@pytest.mark.parametrize("error", [RuntimeError, OSError])
def test_process_left_by_error_is_stopped_before_next_one_starts(etcd, error):
    etcd.start()
    etcd.process.terminate = Mock(wraps=etcd.process.terminate, side_effect=[error, error, DEFAULT])
    etcd.supervisor.update_trusted_keys(etcd.load_license(keys=(3, 1, 2)))
    with fail_once(etcd.process, "kill", error):
        etcd.wait_for_next_process()
    assert [process.exit_cause for process in etcd.processes] == ["terminated", None]


def test_new_keys_during_monitor_pause_still_restart_etcd(etcd):
    with fail_once(etcd_log, "rejected_peer_alerts"):
        etcd.start()
        etcd.loop.advance(LOG_SCAN_INTERVAL_S + 1)
    assert etcd.supervisor.error_alerts
    etcd.supervisor.update_trusted_keys(etcd.load_license(keys=(3, 1, 2)))
    assert etcd.wait_for_next_process() <= RESUME_DELAY_S


def test_mistaken_bootstrap_is_discarded_after_error_in_its_check(etcd, caplog):
    etcd.start()
    etcd.write_data()
    etcd.gateway.serve_member_list(list(map(make_member_entry, MEMBERS)))
    with fail_once(EtcdSupervisor, "_find_local_entry"):
        etcd.wait_for_next_process()
    assert logged_errors(caplog) == [RuntimeError]
    assert etcd.supervisor.error_alerts
    assert not etcd.wal_path.exists()
