"""Warnings about the files on disk, across repeated edits and polls."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from palclient import ConfigError
from palserver.config.files.loader import load_files
from palserver.config.settings import SettingsOrigin
from palserver.model.roles import Role
from palserver.node.monitors import config_files
from palserver.node.monitors.config_files import (
    REREAD_GRACE_PERIOD_S,
    RETRY_INTERVAL_S,
    ConfigFileMonitor,
)
from tests.support.loopback_licenses import (
    TRIAD_PORTS,
    load_loopback_license,
    write_loopback_license,
)
from tests.support.simulated.configured_server import poll_file_warnings
from tests.support.simulated.server import START_S


def test_second_edit_gets_its_own_grace_period(server):
    for seats in (10, 100):
        server.write_license(f"1.0 permanent {seats}")
        assert poll_file_warnings(server) == ""
        assert "not been applied" in poll_file_warnings(server, after_s=REREAD_GRACE_PERIOD_S)
        server.run(server.admin.reread())


def test_unchanged_files_are_not_loaded_again(server):
    poll_file_warnings(server)
    with patch.object(server.admin.file_monitor, "read") as read:
        poll_file_warnings(server, after_s=RETRY_INTERVAL_S)
    read.assert_not_called()


def test_temporary_read_error_clears_without_file_change(server):
    with patch.object(server.admin.file_monitor, "_loader", Mock(side_effect=OSError)):
        assert "Cannot read" in poll_file_warnings(server)
    assert poll_file_warnings(server, after_s=RETRY_INTERVAL_S) == ""


def test_listen_warning_clears_when_server_line_is_restored(server):
    original = server.license.read_text()
    server.license.write_text(original.replace("127.0.0.1", "127.0.0.22"))
    error = ConfigError("The address is unusable.", advice="Correct it.")
    with patch.object(config_files, "resolve_listen_addresses", side_effect=error):
        assert "would fail to restart" in poll_file_warnings(server)

    server.license.write_text(original)
    assert poll_file_warnings(server) == ""


class MonitoredFiles:
    """A `ConfigFileMonitor` for a server that was started with one SERVER line per port.

    Attributes:
        fields: Overrides fields of the files that the monitor loads.
        edits: Overrides the settings that it loads, like an edited settings file.
    """

    def __init__(self, directory, ports=(27000,), **fields):
        self.fields = fields
        self.edits = {}
        origin = SettingsOrigin((), (), lambda _: replace(self.node.settings, **self.edits))
        files = load_loopback_license(directory, ports, origin=origin)
        self.node = SimpleNamespace(
            files=replace(files, **fields),
            settings=files.settings,
            alerts_by_source={},
            license_time_s=lambda: START_S,
        )
        self.monitor = ConfigFileMonitor(self.node, self._load)

    def _load(self, settings, running):
        return replace(load_files(settings, running), **self.fields)

    def reread(self):
        """Read and apply the files, and return the published warnings."""
        self.node.files = asyncio.run(self.monitor.read())
        self.monitor.on_applied(self.node.files)
        return " ".join(alert.text for alert in self.node.alerts_by_source["files"])

    def dry_run(self):
        """Return the warnings of a dry run."""
        *_, alerts = asyncio.run(self.monitor.dry_run([], self._load))
        return " ".join(alert.text for alert in alerts)


@pytest.mark.parametrize("edits, key", [({}, "with-etcd"), ({"etcd": "http://127.0.0.1"}, "etcd")])
def test_switch_to_triad_passes_check_but_cannot_be_reread(tmp_path, edits, key):
    files = MonitoredFiles(tmp_path)
    write_loopback_license(tmp_path, TRIAD_PORTS)
    files.edits = edits
    assert f"restart: {key}" in files.dry_run()
    with pytest.raises(ConfigError, match="number of servers"):
        files.reread()


def test_reordered_server_lines_advise_new_node_flag(tmp_path):
    files = MonitoredFiles(tmp_path, TRIAD_PORTS)
    write_loopback_license(tmp_path, reversed(TRIAD_PORTS))
    assert "--node tertiary" in files.reread()


def test_reread_accepts_new_address_only_in_same_role(tmp_path):
    files = MonitoredFiles(tmp_path, TRIAD_PORTS)
    write_loopback_license(tmp_path, (27005, 27001, 27002))
    assert "27005@127.0.0.1" in files.reread()
    write_loopback_license(tmp_path, (27001, 27006, 27002))
    files.edits = {"node": "secondary"}
    files.fields = {"role": Role.SECONDARY}
    with pytest.raises(ConfigError, match="entry has changed"):
        files.reread()


@pytest.mark.parametrize("old, new, message", [(("key",), (), "Found"), ((), ("key",), "missing")])
def test_switch_between_etcd_certificates_and_server_keys_is_rejected(tmp_path, old, new, message):
    files = MonitoredFiles(tmp_path, TRIAD_PORTS, etcd_keys=old)
    assert files.reread() == ""
    files.fields = {"etcd_keys": new}
    for command in (files.reread, files.dry_run):
        with pytest.raises(ConfigError, match=message):
            command()


def test_changed_etcd_entry_requires_restart_but_added_one_does_not(tmp_path):
    files = MonitoredFiles(tmp_path, TRIAD_PORTS, etcd_member={"a": 1})
    files.fields = {"etcd_member": {"a": 1, "b": 1}}
    assert files.reread() == ""
    files.fields = {"etcd_member": {"a": 1, "b": 2}}
    assert "etcd" in files.reread()


def test_changed_etcd_ca_file_requires_restart_until_reverted(tmp_path):
    files = MonitoredFiles(tmp_path, TRIAD_PORTS, etcd_ca_digest="old")
    files.fields = {"etcd_ca_digest": "new"}
    for _ in range(2):
        assert "CA file has changed, and the local etcd member needs a restart" in files.reread()
    files.fields = {"etcd_ca_digest": "old"}
    assert files.reread() == ""


def test_skipped_license_file_fails_check_and_reread(tmp_path):
    files = MonitoredFiles(tmp_path)
    files.fields = {"load_error": ConfigError("Invalid renewal.")}
    for command in (files.reread, files.dry_run):
        with pytest.raises(ConfigError, match="Invalid renewal"):
            command()


def test_check_warns_about_settings_file_that_server_does_not_read(tmp_path):
    files = MonitoredFiles(tmp_path)
    assert files.dry_run() == ""
    files.edits = {"config": tmp_path / "other.ini"}
    assert "--config" in files.dry_run()


def test_check_does_not_repeat_listen_error_of_earlier_files(tmp_path):
    files = MonitoredFiles(tmp_path)
    files.edits = {"listen": "127.0.0.22"}
    with patch.object(config_files, "resolve_listen_addresses", side_effect=ConfigError("Bad.")):
        assert "Bad." in files.reread()
    files.edits = {}
    assert files.dry_run() == ""


def test_reduced_seat_count_on_disk_causes_immediate_warning(server):
    server.write_license("1.0 permanent 2")
    assert "fewer seats for F" in poll_file_warnings(server)
