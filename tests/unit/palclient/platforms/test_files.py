"""Private files and directories, and file locks."""

import os
import sys
from unittest.mock import Mock

import pytest

from palclient.platforms.files import (
    best_effort_lock,
    create_private_database,
    make_private,
    make_private_directory,
    open_private,
    try_lock,
)
from tests.support.systems import is_private


def test_open_private_creates_private_file_and_honors_mode(tmp_path):
    path = tmp_path / "clé"
    for mode in ("xb", "ab"):
        with open(path, mode, opener=open_private) as file:
            file.write(b"a\n")
    with pytest.raises(FileExistsError), open(path, "xb", opener=open_private):
        pass
    assert path.read_bytes() == b"a\na\n"
    assert is_private(path)


def test_existing_database_is_not_opened_because_closing_it_releases_posix_locks(
    tmp_path, monkeypatch
):
    path = tmp_path / "history.db"
    create_private_database(path)
    assert is_private(path)
    monkeypatch.setattr(os, "close", close := Mock(wraps=os.close))
    create_private_database(path)
    assert close.called == (sys.platform == "win32")


def test_make_private_directory_is_idempotent_and_rejects_file(tmp_path):
    directory = tmp_path / "site" / "state"
    make_private_directory(directory)
    (directory / "file").touch()
    make_private_directory(directory)

    assert is_private(directory)

    with pytest.raises(FileExistsError):
        make_private_directory(directory / "file")


def test_make_private_restricts_existing_file_and_directory(tmp_path):
    path = tmp_path / "state" / "file"
    path.parent.mkdir()
    path.write_text("kept")
    for target in (path.parent, path):
        make_private(target)
        assert is_private(target)

    assert path.read_text() == "kept"

    with pytest.raises(FileNotFoundError):
        make_private(tmp_path / "missing")


def test_lock_is_held_until_close_and_allows_reading(tmp_path):
    path = tmp_path / "journal"
    path.write_bytes(b"text")
    with open(path, "r+b") as second:
        with open(path, "r+b") as first:
            assert try_lock(first) is True
            assert try_lock(second) is False
            assert second.read() == b"text"
        assert try_lock(second)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows does not fork")
@pytest.mark.parametrize("is_child", [False, True])
def test_only_parent_releases_lock_shared_with_forked_child(tmp_path, monkeypatch, is_child):
    """A duplicated descriptor simulates the fork, and a changed PID simulates being the child."""
    with open(tmp_path / "lock", "ab") as contender:
        with open(tmp_path / "lock", "ab") as file, best_effort_lock(file, 0):
            inherited_fd = os.dup(file.fileno())
            assert try_lock(contender) is False
            if is_child:
                monkeypatch.setattr(os, "getpid", lambda: 1)
        with open(inherited_fd, "ab"):
            is_parent = not is_child
            assert try_lock(contender) is is_parent
