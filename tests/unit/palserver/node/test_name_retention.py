"""When a single server deletes old names, and what it tells the administrator."""

import asyncio
import shutil
import threading
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from unittest.mock import Mock

import pytest

from palclient import ConfigError
from palserver.events.event import EventQuery
from palserver.history.file import read_rows
from palserver.history.usage_counter import local_day
from palserver.node import name_retention
from palserver.process import load_server_files
from tests.support.old_names import HISTORY_FILES, files_naming, store_everywhere
from tests.support.processes.children import WAIT_TIMEOUT_S
from tests.support.simulated.configured_server import settings_from_flags, write_settings
from tests.support.simulated.server import DAY_S, HOUR_S, START_S, SimulatedServer

TODAY = local_day(START_S)
ALL_FILES = {"events.db", "debug.log", "debug.log.1", *HISTORY_FILES}


class RetentionServer(SimulatedServer):
    """A server with a settings file, whose retention task only runs in `wait`."""

    def __init__(self, directory):
        super().__init__(directory, "1.0 permanent 3 BORROW=720", ttl_s=None)
        self.ini = directory / "palserver.ini"
        self.state_dir = self.settings.state_dir

    def start_with(self, *lines):
        """Start the server with these lines in its settings file."""
        write_settings(self.ini, *lines)
        self.settings = settings_from_flags("--config", self.ini, "--state-dir", self.state_dir)
        self.start()
        self.wait(0)

    def reread(self, *lines):
        """Apply a settings file with these lines, and return the result."""
        write_settings(self.ini, *lines)
        result = self.run(self.admin.reread())
        self.wait(0)
        return result

    def wait(self, seconds):
        """Advance the clock, and let the retention task look at it once."""
        self.advance(seconds)
        self.run(self.admin.name_retention.poll())

    def list_ages(self):
        """Return the ages in days of the users who are still named anywhere."""
        return [age for age in (2, 30, 31) if files_naming(self.state_dir, f"aged{age}.")]


@pytest.fixture(scope="module")
def old_state_dir(tmp_path_factory):
    """Files that name one user for each of three days."""
    directory = tmp_path_factory.mktemp("state")
    for age_days in (31, 30, 2):
        store_everywhere(directory, TODAY - timedelta(age_days), f"aged{age_days}.")
    return directory


@pytest.fixture
def server(tmp_path, old_state_dir):
    with RetentionServer(tmp_path) as server:
        shutil.copytree(old_state_dir, server.state_dir, dirs_exist_ok=True)
        yield server


def test_nothing_is_deleted_without_setting(server):
    server.start_with()
    server.wait(DAY_S)
    assert files_naming(server.state_dir, "aged31.") >= ALL_FILES


def test_deletion_begins_after_an_hour_and_then_runs_once_a_day(server):
    server.start_with("keep-names = 30")
    server.wait(HOUR_S - 1)
    assert files_naming(server.state_dir, "aged31.") >= ALL_FILES
    server.wait(1)
    assert server.list_ages() == [2, 30]
    server.wait(1)
    assert server.read_debug_log().count("Deleted the names") == 1
    server.wait(DAY_S)
    assert server.list_ages() == [2]
    assert not server.warnings("names")


def test_each_change_restarts_hour_so_typo_can_be_corrected(server):
    server.start_with("keep-names = 300")
    server.wait(HOUR_S)
    server.reread("keep-names = 3")
    server.wait(HOUR_S - 1)
    server.reread("keep-names = 30")
    server.wait(HOUR_S - 1)
    assert server.list_ages() == [2, 30, 31]
    server.wait(1)
    assert server.list_ages() == [2, 30]


def test_correction_stops_pass_that_has_begun(server, monkeypatch):
    async def correct(*_):
        server.node.settings = replace(server.node.settings, keep_names=300)

    monkeypatch.setattr(name_retention, "trim_debug_logs", correct)
    server.start_with("keep-names = 3")
    server.wait(HOUR_S)
    assert files_naming(server.state_dir, "aged31.") >= ALL_FILES


def test_forward_jump_of_clock_deletes_nothing_while_it_is_distrusted(server):
    server.start_with("keep-names = 30")
    server.set_clock_offset(100 * DAY_S)
    server.wait(HOUR_S)
    assert server.list_ages() == [2, 30]


def test_held_and_borrowed_seats_outlast_their_events(server):
    server.start_with("keep-names = 1", "ttl = 3600")
    assert server.checkout("loan", user="borrower", for_s=20 * DAY_S) == 201
    server.wait(3 * DAY_S)
    assert server.seats_in_use() == 1
    events = server.run(server.node.events.read(EventQuery(), "lic1"))["events"]
    assert [event["kind"] for event in events] == ["gap"]
    rows = read_rows(server.state_dir, until=str(TODAY + timedelta(1)))
    assert {row.user for row in rows} == {"", "(deleted)"}


def test_failure_of_one_file_warns_spares_others_and_is_retried_hourly(server):
    server.start_with("keep-names = 30")
    damaged = server.state_dir / "single-history.db"
    damaged.write_bytes(b"aged31." * 1000)
    server.wait(HOUR_S)
    assert files_naming(server.state_dir, "aged31.") == {damaged.name}
    (warning,) = server.warnings("names")
    assert "names remain in single-history.db, although keep-names" in warning
    assert "not a database" in server.read_debug_log()
    assert server.checkout("a") == 201

    damaged.unlink()
    server.wait(HOUR_S - 1)
    assert server.warnings("names")
    server.wait(1)
    assert not server.warnings("names")


def test_retry_leaves_finished_files_until_first_kept_day_changes(server, monkeypatch):
    server.start_with("keep-names = 30")
    (server.state_dir / "single-hosts.db").write_bytes(b"damaged" * 1000)
    server.wait(HOUR_S)
    anonymize = Mock(wraps=name_retention.anonymize_history)
    monkeypatch.setattr(name_retention, "anonymize_history", anonymize)
    server.wait(HOUR_S)
    assert [call.args[0].name for call in anonymize.call_args_list] == ["single-hosts.db"]
    assert server.warnings("names")
    assert server.list_ages() == [2, 30]
    server.wait(DAY_S)
    assert server.list_ages() == [2]


def test_removing_setting_clears_warning(server):
    server.start_with("keep-names = 30")
    (server.state_dir / "single-hosts.db").write_bytes(b"damaged" * 1000)
    server.wait(HOUR_S)
    assert server.warnings("names")
    server.reread()
    assert not server.warnings("names")


class BlockedPass:
    """Runs a pass up to the step ``function_name``, and blocks its thread until the end."""

    def __init__(self, server, monkeypatch, function_name):
        self._server = server
        self._has_begun = threading.Event()
        self.may_continue = threading.Event()
        monkeypatch.setattr(name_retention, function_name, self._block)

    def _block(self, *_):
        self._has_begun.set()
        assert self.may_continue.wait(WAIT_TIMEOUT_S)

    def __enter__(self):
        server = self._server
        server.advance(HOUR_S)
        self.task = server.call(asyncio.ensure_future, server.admin.name_retention.poll())
        assert server.run(asyncio.to_thread(self._has_begun.wait, WAIT_TIMEOUT_S))
        return self

    def __exit__(self, *_):
        self.may_continue.set()
        with suppress(asyncio.CancelledError):
            self._server.run(asyncio.wait_for(self.task, WAIT_TIMEOUT_S))


@pytest.mark.parametrize("is_canceled", [False, True])
def test_usage_waits_in_memory_while_history_is_rewritten(server, monkeypatch, is_canceled):
    server.start_with("keep-names = 30")
    with BlockedPass(server, monkeypatch, "anonymize_history") as blocked:
        if is_canceled:  # The server is stopping, but the thread continues.
            blocked.task.cancel()
        assert server.checkout("a", user="during") == 201
        server.advance(1)
        server.advance(1)
        assert "during" not in {row.user for row in read_rows(server.state_dir)}
    server.stop()
    assert "during" in {row.user for row in read_rows(server.state_dir)}


def test_stalled_pass_holds_events_back_and_warns_after_an_hour(server, monkeypatch):
    server.start_with("keep-names = 30")
    with BlockedPass(server, monkeypatch, "delete_old_events"):
        assert server.node.events._write_lock.locked()
        assert server.checkout("a") == 201
        server.advance(HOUR_S)
        server.run(server.admin.refresh_warnings())
        assert "stalled" in server.warnings("names")[0]
    assert not server.warnings("names")


def test_check_reread_and_log_announce_deletion(server):
    server.start_with()
    write_settings(server.ini, "keep-names = 30")
    checked = server.run(server.admin.check([], load_server_files))
    server.wait(0)
    server.wait(2 * HOUR_S)
    assert server.list_ages() == [2, 30, 31]

    applied = server.reread("keep-names = 30")
    first_day = str(local_day(server.wall_s()) - timedelta(30))
    for text in (*(" ".join(r["summary"]) for r in (checked, applied)), server.read_debug_log()):
        for phrase in (first_day, "permanently", "one to two hours", "after `palserver reread`"):
            assert phrase in text


def test_notice_says_that_reread_cannot_correct_flag(server):
    server.start_with()
    checked = server.run(server.admin.check(["--keep-names", "7"], load_server_files))
    assert "restart the server" in checked["summary"][-1]


@pytest.mark.parametrize("value", ["0", "3651", "-1", "1.5", "90d", "no"])
def test_invalid_value_is_rejected(tmp_path, value):
    ini = write_settings(tmp_path / "palserver.ini", f"keep-names = {value}")
    with pytest.raises(ConfigError, match="keep-names must be a number of days from 1 to 3650"):
        settings_from_flags("--config", ini)


def test_key_in_other_programs_section_is_ignored(tmp_path):
    ini = write_settings(tmp_path / "palserver.ini", "[backup]", "keep-names = 1")
    assert settings_from_flags("--config", ini).keep_names is None


@pytest.mark.parametrize("lines, is_on_stderr", [([], True), (["keep-names = 3650"], False)])
def test_usage_lines_reach_stderr_only_without_setting(server, capsys, lines, is_on_stderr):
    server.start_with(*lines)
    server.node.debug_log._last_timestamp_hour = ()
    capsys.readouterr()
    server.checkout("a", user="holder")
    server.checkout("b", user="denied", count=3)
    server.checkin("a")
    stderr = capsys.readouterr().err
    assert "TIMESTAMP" in stderr
    for text in ('OUT: "F" holder', 'DENIED: "F" denied', 'IN: "F" holder'):
        assert text in server.read_debug_log()
        assert (text in stderr) == is_on_stderr
