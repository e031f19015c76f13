"""The state directory: log rotation, retention, and errors for unusable files."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest

from palclient import Client, TriadUnavailable
from palclient.errors import ConfigError
from palserver.config.files.loader import load_files
from palserver.config.settings import Settings
from palserver.process import LicenseServer
from palserver.store.seat_file import SeatDatabase
from tests.support.privileges import as_nobody, unprivileged_directory
from tests.support.processes.children import wait_until
from tests.support.processes.servers import DAY_S
from tests.support.systems import needs_linux, needs_posix

pytestmark = pytest.mark.real


def test_logs_rotate_and_old_history_is_pruned_after_long_uptime(server):
    server.start("--ttl", 1, clock_offset_s=0).checkout(user="early", for_s=DAY_S)
    # Rotate the log at 200 bytes, and let the borrowed seat expire.
    server.exec_python("import logging; logging.root.handlers[0].maxBytes = 200")
    server.exec_python(
        "palserver.state_dir.debug_log.MAX_FILE_BYTES = 200; clock_offset_s += 2 * 86_400"
    )
    server.wait_for_log('IN: "F" early')
    # Simulate 360 days of use. Only the current log and nine backups may remain.
    for _ in range(36):
        server.exec_python(f"clock_offset_s += {10 * DAY_S}")
        server.checkin(server.checkout().body["id"])
    logs = list(server.state_dir.glob("debug.log*"))
    assert len(logs) == 10
    assert max(path.stat().st_size for path in logs) < 400

    # After 407 days, the first user is still among the newest 400 recorded days.
    server.exec_python(f"clock_offset_s += {45 * DAY_S}")
    assert "early" in server.run_command("report").stdout
    # The 36 later days fill a retention of 20.
    server.exec_python(f"palserver.history.file.RETENTION /= 20; clock_offset_s += {DAY_S}")
    assert "early" not in server.run_command("report").stdout


@needs_linux("setresuid")
def test_error_for_root_owned_database_names_owner(server):
    """This happens after root restores a backup. Advice to free disk space would mislead."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with unprivileged_directory() as directory:
        (directory / "license.dat").write_text(server.license_file.read_text())
        (directory / "license.dat").chmod(0o644)
        SeatDatabase(directory).close()
        license_server = LicenseServer(
            Settings(license=directory / "license.dat", state_dir=directory)
        )

        # Finish the lazy imports before dropping root privileges.
        load_files(license_server._settings)
        with (
            as_nobody(),
            pytest.raises(ConfigError, match=r"seats\.db belongs to root") as exc_info,
        ):
            license_server.run()
    assert "space" not in str(exc_info.value)


def test_history_from_newer_release_is_reported_and_seats_are_granted(server, run_command):
    server.state_dir.mkdir()
    with closing(sqlite3.connect(server.state_dir / "history.db")) as db:
        db.execute("PRAGMA user_version = 99")
    assert server.start().checkout().status == 201
    assert "Reinstall the newer release" in run_command("report").output
    server.wait_for_log("a newer palserver release. Reinstall")


@pytest.mark.long(each_python=True)
@needs_linux("prlimit")
def test_client_error_blames_full_disk_instead_of_quorum(server):
    """A file size limit of zero imitates a full disk. A single server has no quorum to lose."""
    from resource import RLIM_INFINITY, RLIMIT_FSIZE, prlimit

    prlimit(server.start().process.pid, RLIMIT_FSIZE, (0, RLIM_INFINITY))
    wait_until(lambda: server.checkout().problem == "overloaded", "checkouts are rejected")
    with Client(server.servername) as client, pytest.raises(TriadUnavailable) as exc_info:
        client.checkout("F", timeout=3)
    assert "its disk" in str(exc_info.value)
    assert "quorum" not in str(exc_info.value)


@needs_posix("SIGHUP, and moving an open file")
def test_sighup_reopens_debug_log(server):
    """After logrotate moves the log and sends SIGHUP, new lines must go to a new file."""
    log = server.start().state_dir / "debug.log"
    log.rename(moved := log.with_name("moved.log"))
    server.process.send_signal(signal.SIGHUP)
    server.wait_for_log("Reread")
    server.checkout(user="later")
    server.wait_for_log("later")
    assert "later" in log.read_text()
    assert "later" not in moved.read_text()
