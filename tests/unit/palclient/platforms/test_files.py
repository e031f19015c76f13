"""Private files and folders, and locks."""

import os
import sys

import pytest

from palclient.platforms.files import (
    best_effort_lock,
    make_private,
    make_private_directory,
    open_private,
    try_lock,
)
from tests.support.systems import is_private


def test_a_new_file_is_private_and_an_old_one_is_kept(tmp_path):
    """The opener honors the modes of ``open``, and translates no line ends."""
    path = tmp_path / "clé"
    for mode in ("xb", "ab"):
        with open(path, mode, opener=open_private) as file:
            file.write(b"a\n")
    with pytest.raises(FileExistsError), open(path, "xb", opener=open_private):
        pass
    assert path.read_bytes() == b"a\na\n"
    assert is_private(path)


def test_a_new_folder_is_private(tmp_path):
    """A second call is harmless; a file in its place is an error."""
    folder = tmp_path / "site" / "state"
    make_private_directory(folder)
    (folder / "file").touch()
    make_private_directory(folder)
    assert is_private(folder)
    with pytest.raises(FileExistsError):
        make_private_directory(folder / "file")


def test_what_exists_can_be_restricted(tmp_path):
    """Its owner still reads it."""
    path = tmp_path / "state" / "file"
    path.parent.mkdir()
    path.write_text("kept")
    for each in (path.parent, path):
        make_private(each)
        assert is_private(each)
    assert path.read_text() == "kept"
    with pytest.raises(FileNotFoundError):
        make_private(tmp_path / "missing")


def test_a_lock_lasts_until_the_file_is_closed(tmp_path):
    """Meanwhile the file can be read."""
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
def test_a_lock_ends_with_its_block_although_a_forked_child_has_the_file(
    tmp_path, monkeypatch, is_child
):
    """A copy of the descriptor is what a fork leaves. The child itself must not end the lock."""
    with open(tmp_path / "lock", "ab") as other:
        with open(tmp_path / "lock", "ab") as file, best_effort_lock(file, 0):
            copy = os.dup(file.fileno())
            assert try_lock(other) is False
            if is_child:
                monkeypatch.setattr(os, "getpid", lambda: 1)
        with open(copy, "ab"):
            assert try_lock(other) is not is_child
