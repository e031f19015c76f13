"""Choosing, checking and locking the state directory."""

import errno
import os
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from palclient import ConfigError
from palserver.state_dir import directory
from palserver.state_dir.admin_channel import ADMIN_FILE
from palserver.state_dir.directory import (
    check_free_space,
    check_state_dir_writable,
    default_state_dir,
    is_unused,
    last_used_state_dir,
    lock_state_dir,
)
from tests.support.systems import is_private, needs_posix


@pytest.mark.parametrize(
    "oldest_first, running, expected",
    [
        ([], None, ("user", "user")),
        (["service"], None, ("service", "service")),
        (["user", "service"], None, ("user", "service")),
        (["service", "user"], None, ("user", "user")),
        (["service", "user"], "service", ("user", "service")),
    ],
)
def test_default_and_last_used_directory_depend_on_previous_runs(
    tmp_path, monkeypatch, oldest_first, running, expected
):
    monkeypatch.setattr(directory, "find_state_directory", lambda _: tmp_path / "user")
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", tmp_path / "service")
    for used_at, name in enumerate(oldest_first):
        (tmp_path / name).mkdir()
        if name == running:
            (tmp_path / name / ADMIN_FILE).touch()
        os.utime(tmp_path / name, (used_at, used_at))
    assert (default_state_dir().name, last_used_state_dir().name) == expected


def test_unreadable_service_directory_is_not_chosen(tmp_path, monkeypatch):
    monkeypatch.setattr(directory, "find_state_directory", lambda _: tmp_path / "user")
    monkeypatch.setattr(directory, "SERVICE_STATE_DIR", tmp_path)
    with patch("os.access", lambda path, mode: path.exists() and mode == os.F_OK):
        assert last_used_state_dir() == tmp_path / "user"


def test_directory_is_unused_until_first_locked(tmp_path):
    assert is_unused(tmp_path / "state")
    with lock_state_dir(tmp_path / "state"):
        pass
    assert not is_unused(tmp_path / "state")


def test_unreadable_directory_is_not_assumed_unused(tmp_path):
    with patch("pathlib.Path.stat", side_effect=PermissionError):
        result = is_unused(tmp_path)
    assert not result


@pytest.mark.parametrize("relative_path", [".", "missing/state"])
def test_check_of_new_directory_leaves_no_files(tmp_path, relative_path):
    assert check_state_dir_writable(tmp_path / relative_path) == []
    assert list(tmp_path.iterdir()) == []


def test_check_does_not_make_directory_look_recently_used(tmp_path):
    (tmp_path / "lock").touch()
    os.utime(tmp_path, (0, 0))
    assert check_state_dir_writable(tmp_path) == []
    assert tmp_path.stat().st_mtime == 0


def test_check_reports_unwritable_lock_file(tmp_path):
    (tmp_path / "lock").mkdir()
    [alert] = check_state_dir_writable(tmp_path)
    assert "--state-dir" in alert.text


def test_check_reports_directory_that_cannot_be_created(tmp_path):
    with patch("pathlib.Path.mkdir", side_effect=PermissionError):
        [alert] = check_state_dir_writable(tmp_path / "state")
    assert "--state-dir" in alert.text


@pytest.mark.parametrize("total_bytes, is_full", [(10**9, True), (0, False)])
def test_disk_without_free_space_is_full_unless_it_reports_no_size(tmp_path, total_bytes, is_full):
    with patch("shutil.disk_usage", return_value=SimpleNamespace(total=total_bytes, free=0)):
        alerts = check_state_dir_writable(tmp_path)
    assert any("is full" in alert.text for alert in alerts) is is_full


@pytest.mark.parametrize("code, is_full", [(errno.EDQUOT, True), (errno.EACCES, False)])
def test_failed_write_means_full_disk_only_for_lack_of_space(tmp_path, code, is_full):
    with patch("pathlib.Path.write_bytes", side_effect=OSError(code, "failed")):
        assert bool(check_free_space(tmp_path)) is is_full


@needs_posix("file modes")
@pytest.mark.parametrize("is_empty, is_writable", [(True, True), (False, True), (True, False)])
def test_existing_directory_is_made_private_only_if_empty_and_writable(
    tmp_path, is_empty, is_writable
):
    tmp_path.chmod(0o755)
    if not is_empty:
        (tmp_path / "license.dat").touch()
    with patch("os.access", return_value=is_writable), lock_state_dir(tmp_path):
        assert is_private(tmp_path) is (is_empty and is_writable)


@needs_posix("file modes")
def test_empty_writable_directory_of_another_owner_is_used_with_private_files(tmp_path):
    """A container's volume often belongs to root, and only its owner may change its mode."""
    tmp_path.chmod(0o775)
    refusal = PermissionError(errno.EPERM, "Operation not permitted")
    with patch("os.chmod", side_effect=refusal), lock_state_dir(tmp_path):
        assert is_private(tmp_path / "lock")


def test_locked_directory_cannot_be_locked_again(tmp_path):
    with (
        lock_state_dir(tmp_path),
        pytest.raises(ConfigError, match="already running"),
        lock_state_dir(tmp_path),
    ):
        pass


def test_file_system_without_locks_is_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(directory, "try_lock", lambda _: None)
    with pytest.raises(ConfigError, match="cannot be locked"), lock_state_dir(tmp_path):
        pass


def test_file_in_place_of_directory_is_rejected(tmp_path):
    (tmp_path / "state").touch()
    with (
        pytest.raises(ConfigError, match="--state-dir") as exc_info,
        lock_state_dir(tmp_path / "state"),
    ):
        pass
    assert "Errno" not in exc_info.value.message
