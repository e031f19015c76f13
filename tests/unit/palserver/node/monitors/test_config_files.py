"""Warnings about the files on disk, across repeated edits and polls."""

from unittest.mock import patch

from palclient import ConfigError
from palserver.node.monitors import config_files
from palserver.node.monitors.config_files import REREAD_GRACE_PERIOD_S, RETRY_INTERVAL_S
from tests.support.simulated.configured_server import poll_file_warnings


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
    with patch.object(server.admin.file_monitor, "_loader", side_effect=OSError):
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
