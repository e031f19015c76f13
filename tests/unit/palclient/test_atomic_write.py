"""replace_file and create_file: all or nothing, with the old file's attributes."""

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

from palclient import atomic_write, checkout, install_license
from palclient.atomic_write import create_file, ensure_writable, replace_file
from palclient.file_in_use import RETRY_DELAYS_S, is_locked
from palserver.state_dir.json_file import write_json
from tests.support.privileges import (
    as_nobody,
    change_owner,
    file_size_limit,
    unprivileged_directory,
)
from tests.support.systems import needs_linux, needs_posix

posix = needs_posix("symbolic links, modes and owners")


def ini(folder: Path, name: str = "x.ini", content: bytes = b"old") -> Path:
    """Write a file to replace."""
    path = folder / name
    path.write_bytes(content)
    return path


def names(folder: Path) -> list[str]:
    """Return the names in a folder."""
    return sorted(path.name for path in folder.iterdir())


def held(times: int) -> Callable[[str, str], None]:
    """Return a swap that fails ``times`` times, as for a file that is in use."""
    left = [times]

    def swap(scratch: str, target: str) -> None:
        if left[0]:
            left[0] -= 1
            raise OSError(errno.EBUSY, "busy")
        Path(scratch).replace(target)

    return swap


def test_a_file_is_replaced_and_no_scratch_file_remains(tmp_path: Path) -> None:
    """R4."""
    path = ini(tmp_path)
    replace_file(str(path), b"new")
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["x.ini"]


def test_the_new_content_is_on_the_disk_before_the_rename(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R4: a power cut must not leave an empty file under the old name."""
    path, deeds = ini(tmp_path), list[str]()
    flush = os.fsync

    def noted_flush(descriptor: int) -> None:
        deeds.append("flush")
        flush(descriptor)

    def noted_swap(scratch: str, target: str) -> None:
        deeds.append("swap")
        assert Path(scratch).read_bytes() == b"new"
        Path(scratch).replace(target)

    monkeypatch.setattr(os, "fsync", noted_flush)
    replace_file(str(path), b"new", swap=noted_swap)
    assert deeds == ["flush", "swap"]


def test_a_reader_with_the_old_file_open_keeps_the_old_content(tmp_path: Path) -> None:
    """R4: the file is replaced, not overwritten."""
    path = ini(tmp_path)
    with path.open("rb") as reader:
        if os.name == "posix":
            replace_file(str(path), b"new and longer")
        assert reader.read() == b"old"


@posix
@pytest.mark.parametrize("mode", [0o600, 0o664, 0o644, 0o4755])
def test_the_mode_is_carried_over(tmp_path: Path, mode: int) -> None:
    """R1, R4."""
    path = ini(tmp_path)
    path.chmod(mode)
    replace_file(str(path), b"new")
    assert stat.S_IMODE(path.stat().st_mode) == mode


@posix
@pytest.mark.skipif(
    not hasattr(os, "geteuid") or os.geteuid() != 0, reason="POSIX only: chown, as root"
)
def test_the_owner_is_carried_over_with_the_set_user_bit(tmp_path: Path) -> None:
    """R1, R4: a change of owner clears the bit, so it comes first."""
    path = ini(tmp_path)
    change_owner(path, 65534, 65533)
    path.chmod(0o4750)
    replace_file(str(path), b"new")
    status = path.stat()
    assert status.st_uid == 65534
    assert status.st_gid == 65533
    assert stat.S_IMODE(status.st_mode) == 0o4750


@needs_linux("extended attributes")
def test_extended_attributes_are_carried_over(tmp_path: Path) -> None:
    """R1: access lists are kept as such attributes."""
    path = ini(tmp_path)
    if sys.platform == "linux":
        try:
            os.setxattr(path, "user.note", b"keep")
        except OSError:
            pytest.skip("this file system has no extended attributes")
        replace_file(str(path), b"new")
        assert os.getxattr(path, "user.note") == b"keep"


@posix
def test_the_target_of_a_link_is_replaced_and_not_the_link(tmp_path: Path) -> None:
    """R4: through two links and another folder."""
    (tmp_path / "real").mkdir()
    path = ini(tmp_path / "real")
    (tmp_path / "one.ini").symlink_to("real/x.ini")
    (tmp_path / "two.ini").symlink_to("one.ini")
    replace_file(str(tmp_path / "two.ini"), b"new")
    assert path.read_bytes() == b"new"
    assert not path.is_symlink()
    assert (tmp_path / "two.ini").readlink() == Path("one.ini")
    assert names(tmp_path / "real") == ["x.ini"]


@posix
def test_a_link_loop_a_folder_and_a_missing_file_raise_oserror(
    tmp_path: Path,
) -> None:
    """R4."""
    (tmp_path / "loop.ini").symlink_to("loop.ini")
    (tmp_path / "folder.ini").mkdir()
    for name, number in {
        "loop.ini": errno.ELOOP,
        "folder.ini": errno.EINVAL,
        "gone.ini": errno.ENOENT,
    }.items():
        with pytest.raises(OSError, match=r".") as caught:
            replace_file(str(tmp_path / name), b"new")
        assert caught.value.errno == number
    assert names(tmp_path) == ["folder.ini", "loop.ini"]


def test_a_file_in_use_is_retried_for_two_and_a_half_seconds(tmp_path: Path) -> None:
    """R4: the pauses add up to 2.5 s, and the first are short."""
    path, waited = ini(tmp_path), list[float]()
    replace_file(str(path), b"new", swap=held(3), wait=waited.append)
    assert path.read_bytes() == b"new"
    assert waited == [0.05, 0.1, 0.2]
    assert sum(RETRY_DELAYS_S) == pytest.approx(2.5)


def test_an_access_list_that_may_not_be_written_does_not_stop_the_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R4: ReplaceFileW fails with "access denied" on such shares, unless it may lose the list."""
    path, waited = ini(tmp_path), list[float]()

    def refuse(scratch: str, target: str) -> None:
        error: Any = PermissionError(errno.EACCES, "access denied", scratch, None, target)
        error.winerror = 5
        raise error

    monkeypatch.setattr(atomic_write, "_swap", refuse)
    monkeypatch.setattr(atomic_write, "_swap_without_access_list", held(1))
    told = replace_file(str(path), b"new", wait=waited.append)
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["x.ini"]
    assert waited == [0.05, 0.1]
    assert told == ("its access control list may have been reset to the directory's default",)


@pytest.mark.parametrize("is_scratch_held", [False, True])
def test_a_file_that_windows_has_removed_and_not_replaced_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_scratch_held: bool
) -> None:
    """R4: what kept ReplaceFileW from renaming the scratch file may keep us from it, too."""
    path = ini(tmp_path)

    def remove_only(scratch: str, target: str) -> None:
        Path(target).unlink()
        error: Any = OSError(errno.EINVAL, "unable to move the replacement", scratch)
        error.winerror = 1176
        raise error

    if is_scratch_held:
        monkeypatch.setattr(os, "replace", held(99))
    told = replace_file(str(path), b"new", swap=remove_only)
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["x.ini"]
    assert told == ("its access control list may have been reset to the directory's default",)


@pytest.mark.parametrize("code", [1176, 1177])
@pytest.mark.parametrize("failures, content", [(2, b"new"), (99, b"old")])
def test_a_replacement_that_fails_half_way_is_taken_back(
    tmp_path, monkeypatch, code, failures, content
):
    """R4: the stand-in leaves the files as Microsoft's page on ReplaceFileW says."""
    path, waited = ini(tmp_path), []

    def swap_file(new, target, backup, **_):
        is_failing = len(waited) < failures
        if code == 1177 or not is_failing:
            Path(target).rename(backup)
        if is_failing:
            error = OSError(errno.EINVAL, "unable to move the replacement")
            error.winerror = code
            raise error
        Path(new).rename(target)

    monkeypatch.setattr(atomic_write, "swap_file", swap_file)
    with pytest.raises(OSError, match="unable") if content == b"old" else nullcontext():
        assert replace_file(str(path), b"new", wait=waited.append) == ()
    assert path.read_bytes() == content
    assert names(tmp_path) == ["x.ini"]


def test_a_file_is_put_back_after_a_kill_between_the_two_renames(tmp_path):
    """R4: the next run cleans up."""
    path = ini(tmp_path)
    path.rename(tmp_path / "scratch.old")
    (tmp_path / "scratch").write_bytes(b"new")
    atomic_write.clean_up_scratch(str(tmp_path / "scratch"), str(path))
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["x.ini"]


def test_a_file_that_stays_in_use_is_unchanged(tmp_path: Path) -> None:
    """R4: after the last attempt the scratch file is removed."""
    path, waited = ini(tmp_path), list[float]()
    with pytest.raises(OSError, match="busy"):
        replace_file(str(path), b"new", swap=held(99), wait=waited.append)
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["x.ini"]
    assert waited == list(RETRY_DELAYS_S)


def test_other_errors_are_not_retried(tmp_path: Path) -> None:
    """R4: only a file in use becomes free by itself."""

    def refuse(scratch: str, target: str) -> None:
        raise OSError(errno.EIO, "broken disk", scratch, None, target)

    with pytest.raises(OSError, match="broken disk"):
        replace_file(
            str(ini(tmp_path)),
            b"new",
            swap=refuse,
            wait=lambda _: pytest.fail("waited"),
        )


@pytest.mark.parametrize(
    "number, is_it", [(5, True), (32, True), (33, True), (1175, True), (2, False), (None, False)]
)
def test_error_codes_of_windows_for_a_file_in_use(*, number: int | None, is_it: bool) -> None:
    """R4: Microsoft's list of system error codes."""
    error: Any = OSError(errno.EACCES, "no")
    error.winerror = number  # there on Windows alone
    assert is_locked(error) is is_it


def test_an_error_before_the_swap_prevents_it(tmp_path: Path) -> None:
    """R9: a file that somebody has changed meanwhile is not replaced."""
    path = ini(tmp_path)

    def stop() -> None:
        raise KeyError

    with pytest.raises(KeyError):
        replace_file(str(path), b"new", before_swap=stop)
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["x.ini"]


def test_a_scratch_file_of_a_killed_run_is_replaced(tmp_path: Path) -> None:
    """R4: each attempt at a file uses the same scratch name."""
    path = ini(tmp_path)
    ini(tmp_path, "scratch.tmp", b"half")
    replace_file(str(path), b"new", scratch="scratch.tmp")
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["x.ini"]


def test_a_file_name_may_have_the_greatest_length(tmp_path: Path) -> None:
    """R4: the scratch name is not derived from it."""
    path = ini(tmp_path, "n" * 251 + ".ini")
    replace_file(str(path), b"new")
    assert path.read_bytes() == b"new"


def test_a_new_file_is_complete_and_never_replaces_another(tmp_path: Path) -> None:
    """R7."""
    path = tmp_path / "new.ini"
    create_file(str(path), b"new")
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["new.ini"]
    with pytest.raises(FileExistsError):
        create_file(str(path), b"other")
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["new.ini"]


@posix
def test_a_full_disk_leaves_the_old_file(tmp_path: Path) -> None:
    """The limit of 4 KiB a file has the effect of a full disk."""
    path = ini(tmp_path)
    with file_size_limit(4096), pytest.raises(OSError, match=r".") as caught:
        replace_file(str(path), b"n" * 5000)
    assert caught.value.errno == errno.EFBIG
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["x.ini"]


@posix
@pytest.mark.parametrize("locked", ["file", "folder"])
def test_a_file_that_may_not_be_written_is_not_replaced_by_a_rename(locked: str) -> None:
    """R4: a rename needs the folder's permission only, and must not bypass the file's."""
    with unprivileged_directory() as folder, as_nobody():
        path = ini(folder)
        (path if locked == "file" else folder).chmod(0o444 if locked == "file" else 0o555)
        with pytest.raises(PermissionError, match="read-only for this user"):
            ensure_writable(str(path))
        with pytest.raises(PermissionError):
            replace_file(str(path), b"new")
        folder.chmod(0o755)
        assert path.read_bytes() == b"old"
        assert names(folder) == ["x.ini"]


@posix
@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="POSIX only: chown, as root"
)
def test_a_file_whose_owner_cannot_be_kept_is_unchanged() -> None:
    """R1: the owner must not change."""
    with unprivileged_directory() as folder:
        path = ini(folder)
        path.chmod(0o666)
        with as_nobody(), pytest.raises(PermissionError):
            replace_file(str(path), b"new")
        assert path.read_bytes() == b"old"
        assert path.stat().st_uid == 0
        assert names(folder) == ["x.ini"]


@posix
def test_a_file_is_created_where_hard_links_are_not_supported(tmp_path: Path) -> None:
    """SMB shares report ENOTSUP, not EPERM. An existing file is still refused."""
    with patch("os.link", side_effect=OSError(errno.ENOTSUP, "Operation not supported")):
        create_file(str(tmp_path / "x.ini"), b"new")
        with pytest.raises(FileExistsError):
            create_file(str(tmp_path / "x.ini"), b"other")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"new"]


@pytest.fixture
def scanner(monkeypatch):
    """Make the first two renames of each file fail as on Windows; return those that failed."""
    failed = []

    def hold(rename):
        def attempt(old, new):
            if failed.count(old) < 2:
                failed.append(old)
                error = PermissionError(errno.EACCES, "in use by another process", old)
                error.winerror = 32
                raise error
            rename(old, new)

        return attempt

    def link(*_):
        raise NotImplementedError

    monkeypatch.setattr(os, "link", link)
    monkeypatch.setattr(os, "rename", hold(os.rename))
    monkeypatch.setattr(os, "replace", hold(os.replace))
    return failed


def test_a_new_file_waits_for_a_scanner(tmp_path, scanner):
    create_file(str(tmp_path / "x.ini"), b"new")
    assert (tmp_path / "x.ini").read_bytes() == b"new"
    assert names(tmp_path) == ["x.ini"]
    assert len(scanner) == 2


def test_a_file_is_put_back_in_spite_of_a_scanner(tmp_path, scanner):
    ini(tmp_path, "scratch.old")
    atomic_write.clean_up_scratch(str(tmp_path / "scratch"), str(tmp_path / "x.ini"))
    assert names(tmp_path) == ["x.ini"]
    assert len(scanner) == 2


def test_a_first_trial_and_a_first_license_wait_for_a_scanner(local_license, scanner):
    install_license(
        local_license.write_trial("CAM", shipped=True).read_bytes(),
        license_file=local_license.path,
        publisher_keys=local_license.publisher_keys,
    )
    assert len(scanner) == 2
    with checkout("CAM", **local_license.arguments) as lease:
        assert lease.is_trial
    assert len(scanner) > 2


def test_the_state_of_a_server_waits_for_a_scanner(tmp_path, scanner):
    write_json(tmp_path / "x.json", {})
    assert names(tmp_path) == ["x.json"]
    assert len(scanner) == 2
