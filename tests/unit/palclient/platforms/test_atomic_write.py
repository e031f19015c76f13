"""replace_file and create_file write atomically and preserve the old file's attributes (R1, R4)."""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from palclient import checkout, install_license
from palclient.platforms import atomic_write
from palclient.platforms.atomic_write import create_file, ensure_writable, replace_file
from palclient.platforms.file_in_use import RETRY_DELAYS_S, is_locked
from palserver.state_dir.json_file import write_json
from tests.support.privileges import (
    as_nobody,
    change_owner,
    file_size_limit,
    unprivileged_directory,
)
from tests.support.systems import needs_linux, needs_posix

posix_only = needs_posix("symbolic links, modes and owners")


def write_old_file(directory: Path, name: str = "x.ini", content: bytes = b"old") -> Path:
    path = directory / name
    path.write_bytes(content)
    return path


def list_file_names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def make_busy_swap(failures: int) -> Callable[[str, str], None]:
    """Return a rename function that fails with EBUSY ``failures`` times, then succeeds."""
    failures_left = [failures]

    def swap(scratch: str, target: str) -> None:
        if failures_left[0]:
            failures_left[0] -= 1
            raise OSError(errno.EBUSY, "busy")
        Path(scratch).replace(target)

    return swap


def test_replace_file_leaves_no_scratch_file(tmp_path: Path) -> None:
    path = write_old_file(tmp_path)
    replace_file(str(path), b"new")
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["x.ini"]


def test_content_is_fsynced_before_rename(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A power failure must not leave an empty file under the old name."""
    path = write_old_file(tmp_path)
    calls = list[str]()
    real_fsync = os.fsync

    def recording_fsync(descriptor: int) -> None:
        calls.append("flush")
        real_fsync(descriptor)

    def recording_swap(scratch: str, target: str) -> None:
        calls.append("swap")
        assert Path(scratch).read_bytes() == b"new"
        Path(scratch).replace(target)

    monkeypatch.setattr(os, "fsync", recording_fsync)
    replace_file(str(path), b"new", swap=recording_swap)
    assert calls == ["flush", "swap"]


@needs_posix("replacing an open file")
def test_open_reader_still_sees_old_content(tmp_path: Path) -> None:
    """The file is replaced by a rename, not overwritten in place."""
    path = write_old_file(tmp_path)
    with path.open("rb") as reader:
        replace_file(str(path), b"new and longer")
        assert reader.read() == b"old"


@posix_only
@pytest.mark.parametrize("mode", [0o600, 0o664, 0o644, 0o4755])
def test_file_mode_is_preserved(tmp_path: Path, mode: int) -> None:
    path = write_old_file(tmp_path)
    path.chmod(mode)
    replace_file(str(path), b"new")
    assert stat.S_IMODE(path.stat().st_mode) == mode


@posix_only
@pytest.mark.skipif(
    not hasattr(os, "geteuid") or os.geteuid() != 0, reason="POSIX only: chown, as root"
)
def test_owner_and_setuid_bit_are_preserved(tmp_path: Path) -> None:
    """chown clears the setuid bit, so the owner must be copied before the mode."""
    path = write_old_file(tmp_path)
    change_owner(path, 65534, 65533)
    path.chmod(0o4750)
    replace_file(str(path), b"new")
    status = path.stat()
    assert status.st_uid == 65534
    assert status.st_gid == 65533
    assert stat.S_IMODE(status.st_mode) == 0o4750


@needs_linux("extended attributes")
def test_extended_attributes_are_preserved(tmp_path: Path) -> None:
    """Linux stores access control lists in extended attributes."""
    path = write_old_file(tmp_path)
    if sys.platform == "linux":
        try:
            os.setxattr(path, "user.note", b"keep")
        except OSError:
            pytest.skip("this file system has no extended attributes")
        replace_file(str(path), b"new")
        assert os.getxattr(path, "user.note") == b"keep"


@posix_only
def test_replacing_symlink_changes_target_and_preserves_link(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    path = write_old_file(tmp_path / "real")
    (tmp_path / "one.ini").symlink_to("real/x.ini")
    (tmp_path / "two.ini").symlink_to("one.ini")

    replace_file(str(tmp_path / "two.ini"), b"new")

    assert path.read_bytes() == b"new"
    assert not path.is_symlink()
    assert (tmp_path / "two.ini").readlink() == Path("one.ini")
    assert list_file_names(tmp_path / "real") == ["x.ini"]


@posix_only
def test_symlink_loop_directory_and_missing_file_raise_oserror(
    tmp_path: Path,
) -> None:
    (tmp_path / "loop.ini").symlink_to("loop.ini")
    (tmp_path / "folder.ini").mkdir()
    for name, expected_errno in {
        "loop.ini": errno.ELOOP,
        "folder.ini": errno.EINVAL,
        "gone.ini": errno.ENOENT,
    }.items():
        with pytest.raises(OSError, match=r".") as caught:
            replace_file(str(tmp_path / name), b"new")
        assert caught.value.errno == expected_errno
    assert list_file_names(tmp_path) == ["folder.ini", "loop.ini"]


def test_busy_file_is_retried_with_backoff(tmp_path: Path) -> None:
    path = write_old_file(tmp_path)
    delays = list[float]()
    replace_file(str(path), b"new", swap=make_busy_swap(failures=3), wait=delays.append)
    assert path.read_bytes() == b"new"
    assert delays == [0.05, 0.1, 0.2]
    assert sum(RETRY_DELAYS_S) == pytest.approx(2.5)


def test_file_is_replaced_with_warning_if_acl_cannot_be_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On some Windows shares, ReplaceFileW is denied access unless it may drop the file's ACL."""
    path = write_old_file(tmp_path)
    delays = list[float]()

    def deny_access(scratch: str, target: str) -> None:
        error: Any = PermissionError(errno.EACCES, "access denied", scratch, None, target)
        error.winerror = 5  # ERROR_ACCESS_DENIED
        raise error

    monkeypatch.setattr(atomic_write, "_swap", deny_access)
    monkeypatch.setattr(atomic_write, "_swap_without_access_list", make_busy_swap(failures=1))
    warnings = replace_file(str(path), b"new", wait=delays.append)
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["x.ini"]

    # One delay follows the denial, and one the fallback's first attempt.
    assert delays == [0.05, 0.1]
    assert warnings == ("its access control list may have been reset to the directory's default",)


@pytest.mark.parametrize("is_scratch_locked", [False, True])
def test_file_is_written_if_windows_deletes_target_and_then_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_scratch_locked: bool
) -> None:
    """ReplaceFileW can delete the target and then fail to rename the scratch file.

    The lock that caused this may block the fallback rename too.
    """
    path = write_old_file(tmp_path)

    def delete_target_and_fail(scratch: str, target: str) -> None:
        Path(target).unlink()
        error: Any = OSError(errno.EINVAL, "unable to move the replacement", scratch)
        error.winerror = 1176  # ERROR_UNABLE_TO_MOVE_REPLACEMENT
        raise error

    if is_scratch_locked:
        monkeypatch.setattr(os, "replace", make_busy_swap(failures=99))
    warnings = replace_file(str(path), b"new", swap=delete_target_and_fail)
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["x.ini"]
    assert warnings == ("its access control list may have been reset to the directory's default",)


@pytest.mark.parametrize("winerror", [1176, 1177])
@pytest.mark.parametrize("failures, expected_content", [(2, b"new"), (99, b"old")])
def test_partial_windows_replace_is_retried_or_rolled_back(
    tmp_path, monkeypatch, winerror, failures, expected_content
):
    """The stub fails as ReplaceFileW does: error 1177 leaves the target under its backup name.

    A few failures are retried. If they persist, the old content must be restored.
    """
    path = write_old_file(tmp_path)
    delays = []

    def swap_file(new, target, backup, **_):
        is_failing = len(delays) < failures
        if winerror == 1177 or not is_failing:
            Path(target).rename(backup)
        if is_failing:
            error = OSError(errno.EINVAL, "unable to move the replacement")
            error.winerror = winerror
            raise error
        Path(new).rename(target)

    monkeypatch.setattr(atomic_write, "swap_file", swap_file)
    with pytest.raises(OSError, match="unable") if expected_content == b"old" else nullcontext():
        assert replace_file(str(path), b"new", wait=delays.append) == ()
    assert path.read_bytes() == expected_content
    assert list_file_names(tmp_path) == ["x.ini"]


def test_cleanup_restores_backup_after_interrupted_replace(tmp_path):
    """The process was killed after moving the old file away, before moving the new one in."""
    path = write_old_file(tmp_path)
    path.rename(tmp_path / "scratch.old")
    (tmp_path / "scratch").write_bytes(b"new")
    atomic_write.clean_up_scratch(str(tmp_path / "scratch"), str(path))
    assert path.read_bytes() == b"old"
    assert list_file_names(tmp_path) == ["x.ini"]


def test_permanently_busy_file_is_unchanged_after_all_retries(tmp_path: Path) -> None:
    path = write_old_file(tmp_path)
    delays = list[float]()
    with pytest.raises(OSError, match="busy"):
        replace_file(str(path), b"new", swap=make_busy_swap(failures=99), wait=delays.append)
    assert path.read_bytes() == b"old"
    assert list_file_names(tmp_path) == ["x.ini"]
    assert delays == list(RETRY_DELAYS_S)


def test_io_error_is_not_retried(tmp_path: Path) -> None:

    def failing_swap(scratch: str, target: str) -> None:
        raise OSError(errno.EIO, "broken disk", scratch, None, target)

    with pytest.raises(OSError, match="broken disk"):
        replace_file(
            str(write_old_file(tmp_path)),
            b"new",
            swap=failing_swap,
            wait=lambda _: pytest.fail("waited"),
        )


# Access denied, sharing violation, lock violation, unable to remove, and file not found.
@pytest.mark.parametrize(
    "winerror, expected",
    [(5, True), (32, True), (33, True), (1175, True), (2, False), (None, False)],
)
def test_is_locked_recognizes_windows_error_codes(*, winerror: int | None, expected: bool) -> None:
    error: Any = OSError(errno.EACCES, "no")
    error.winerror = winerror  # Only Windows sets this attribute.
    assert is_locked(error) is expected


def test_exception_in_before_swap_leaves_file_unchanged(tmp_path: Path) -> None:
    """Redirect raises in this hook if someone else has changed the file in the meantime."""
    path = write_old_file(tmp_path)

    def failing_hook() -> None:
        raise KeyError

    with pytest.raises(KeyError):
        replace_file(str(path), b"new", before_swap=failing_hook)
    assert path.read_bytes() == b"old"
    assert list_file_names(tmp_path) == ["x.ini"]


def test_leftover_scratch_file_is_overwritten(tmp_path: Path) -> None:
    """A killed run leaves its scratch file behind, and the next run uses the same name."""
    path = write_old_file(tmp_path)
    write_old_file(tmp_path, "scratch.tmp", b"half")
    replace_file(str(path), b"new", scratch="scratch.tmp")
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["x.ini"]


def test_file_with_255_character_name_is_replaced(tmp_path: Path) -> None:
    """A scratch name made by adding a suffix would exceed the file system's limit."""
    path = write_old_file(tmp_path, "n" * 251 + ".ini")
    replace_file(str(path), b"new")
    assert path.read_bytes() == b"new"


def test_create_file_writes_new_file_but_never_overwrites(tmp_path: Path) -> None:
    path = tmp_path / "new.ini"
    create_file(str(path), b"new")
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["new.ini"]

    with pytest.raises(FileExistsError):
        create_file(str(path), b"other")
    assert path.read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["new.ini"]


@posix_only
def test_full_disk_leaves_file_unchanged(tmp_path: Path) -> None:
    """A file size limit imitates the full disk."""
    path = write_old_file(tmp_path)
    with file_size_limit(4096), pytest.raises(OSError, match=r".") as caught:
        replace_file(str(path), b"n" * 5000)
    assert caught.value.errno == errno.EFBIG
    assert path.read_bytes() == b"old"
    assert list_file_names(tmp_path) == ["x.ini"]


@posix_only
@pytest.mark.parametrize("read_only", ["file", "folder"])
def test_read_only_file_or_directory_prevents_replace(read_only: str) -> None:
    """A rename only needs write access to the directory, but must respect a read-only file too."""
    with unprivileged_directory() as directory, as_nobody():
        path = write_old_file(directory)
        if read_only == "file":
            path.chmod(0o444)
        else:
            directory.chmod(0o555)

        with pytest.raises(PermissionError, match="read-only for this user"):
            ensure_writable(str(path))
        with pytest.raises(PermissionError):
            replace_file(str(path), b"new")
        directory.chmod(0o755)
        assert path.read_bytes() == b"old"
        assert list_file_names(directory) == ["x.ini"]


@posix_only
@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="POSIX only: chown, as root"
)
def test_replace_fails_if_owner_cannot_be_preserved() -> None:
    """The file belongs to root. Another user may write to it, but cannot chown a copy."""
    with unprivileged_directory() as directory:
        path = write_old_file(directory)
        path.chmod(0o666)
        with as_nobody(), pytest.raises(PermissionError):
            replace_file(str(path), b"new")
        assert path.read_bytes() == b"old"
        assert path.stat().st_uid == 0
        assert list_file_names(directory) == ["x.ini"]


@posix_only
def test_create_file_works_without_hard_link_support(tmp_path: Path) -> None:
    """SMB shares report ENOTSUP, not EPERM. An existing file is still refused."""
    with patch("os.link", side_effect=OSError(errno.ENOTSUP, "Operation not supported")):
        create_file(str(tmp_path / "x.ini"), b"new")
        with pytest.raises(FileExistsError):
            create_file(str(tmp_path / "x.ini"), b"other")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"new"]


@pytest.fixture
def blocked_renames(monkeypatch):
    """Imitate a Windows virus scanner that blocks the first two renames of each file.

    Returns a list with the source path of each blocked rename.
    """
    blocked_paths = []

    def block_twice(rename):
        """Wrap ``rename`` so that its first two calls for each source fail as "file in use"."""

        def flaky_rename(source, target):
            if blocked_paths.count(source) < 2:
                blocked_paths.append(source)
                error = PermissionError(errno.EACCES, "in use by another process", source)
                error.winerror = 32  # ERROR_SHARING_VIOLATION
                raise error
            rename(source, target)

        return flaky_rename

    def unsupported_link(*_):
        raise NotImplementedError

    # Without hard links, new files are also put in place by a rename, as on Windows.
    monkeypatch.setattr(os, "link", unsupported_link)
    monkeypatch.setattr(os, "rename", block_twice(os.rename))
    monkeypatch.setattr(os, "replace", block_twice(os.replace))
    return blocked_paths


def test_create_file_retries_rename_blocked_by_virus_scanner(tmp_path, blocked_renames):
    create_file(str(tmp_path / "x.ini"), b"new")
    assert (tmp_path / "x.ini").read_bytes() == b"new"
    assert list_file_names(tmp_path) == ["x.ini"]
    assert len(blocked_renames) == 2


def test_backup_restore_retries_rename_blocked_by_virus_scanner(tmp_path, blocked_renames):
    # An interrupted replace has left only the backup, which the cleanup renames to x.ini.
    write_old_file(tmp_path, "scratch.old")
    atomic_write.clean_up_scratch(str(tmp_path / "scratch"), str(tmp_path / "x.ini"))
    assert list_file_names(tmp_path) == ["x.ini"]
    assert len(blocked_renames) == 2


@pytest.mark.long(each_python=True)
def test_license_install_and_trial_start_retry_blocked_renames(local_license, blocked_renames):
    """A simulated virus scanner blocks the first two renames of each file."""
    install_license(
        local_license.write_trial("CAM", shipped=True).read_bytes(),
        license_file=local_license.path,
        publisher_keys=local_license.publisher_keys,
    )
    assert len(blocked_renames) == 2

    # The first checkout writes another file, to record the start of the trial.
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.is_trial
    assert len(blocked_renames) > 2


def test_write_json_retries_rename_blocked_by_virus_scanner(tmp_path, blocked_renames):
    write_json(tmp_path / "x.json", {})
    assert list_file_names(tmp_path) == ["x.json"]
    assert len(blocked_renames) == 2
