"""Replace a file atomically, so that readers see either the old or the new content (R4).

The new content is written to a temporary (scratch) file in the same directory. That file gets the
mode, owner and ACL of the original, is flushed to disk, and is then renamed over it.

On Windows, ``ReplaceFileW`` performs the last step and preserves the ACL, attributes and streams.
It renames the old file and then the new one. `clean_up_scratch` recovers from an error or a kill
between the two renames.

An SMB server refuses to rename over an open file. Linux's cifs client then deletes that file and
tries again, which fails too, because the name stays taken until the file is closed. The temporary
file is then the last copy, and `_recreate_target` takes care of it.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from time import sleep
from typing import BinaryIO

from palclient.platforms import cifs
from palclient.platforms.file_in_use import RETRY_DELAYS_S, call_with_retries, rename_with_retries
from palclient.platforms.files import copy_attributes, swap_file

SCRATCH_PREFIX = ".palclient-"
TARGET_REMOVED_TEXT = "the share deleted the file instead of replacing it"
_BACKUP_SUFFIX = ".old"

# Windows error codes.
_ACCESS_DENIED = 5
_UNABLE_TO_MOVE_REPLACEMENT = frozenset({1176, 1177})
_ACL_WARNING = "its access control list may have been reset to the directory's default"


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteOptions:
    """Options for preserving a file's metadata. The mode, owner and ACL are always preserved.

    Attributes:
        allow_group_change: Replace the user's own file even if its group cannot be preserved.
        preserve_mtime: Preserve the modification time.
    """

    allow_group_change: bool = False
    preserve_mtime: bool = False


DEFAULTS = WriteOptions()


class TargetRemovedError(OSError):
    """A failed rename has deleted the file. The message says where its new content is."""


def replace_file(
    path: str,
    content: bytes,
    *,
    options: WriteOptions = DEFAULTS,
    scratch: str | None = None,
    may_overwrite: bool = True,
    before_swap: Callable[[], None] | None = None,
    swap: Callable[[str, str], None] | None = None,
    wait: Callable[[float], None] = sleep,
) -> tuple[str, ...]:
    """Atomically replace the content of the file at ``path``, following symbolic links.

    Blocks on disk I/O, and for up to 2.5 s more while another process has the file locked.

    Args:
        path: An existing file.
        content: The new content.
        options: Which metadata to preserve.
        scratch: The name of the temporary file. A leftover file with that name is overwritten.
        may_overwrite: Whether to overwrite a file that another program creates at ``path`` after a
            failed rename has deleted the original. ``before_swap`` is not called at that stage.
        before_swap: Called before each attempt. If it raises, the file is left unchanged.
        swap: Called as ``swap(scratch, target)`` instead of the default system call.
        wait: Sleeps for the given number of seconds.

    Returns:
        Warnings about metadata that was not preserved, such as ``its group is now 100, not 4711``.

    Raises:
        TargetRemovedError: The file is missing, and the new content is in a file beside it.
        OSError: The file could not be replaced. It is unchanged, and the temporary file is removed.
    """
    target = os.path.realpath(path, strict=True) if os.path.islink(path) else path
    original_stat = ensure_writable(target)
    temp_path = _make_scratch_path(target, scratch)
    warnings: list[str] = []
    keeps_scratch = False
    try:
        warnings += _write_replacement(temp_path, target, content, options)
        if options.preserve_mtime:
            times = (original_stat.st_atime_ns, original_stat.st_mtime_ns)
            warnings += _call_despite_acl(
                lambda name, _: os.utime(name, ns=times), temp_path, temp_path
            )
        warnings += _swap_with_retries(
            temp_path,
            target,
            content,
            before_swap,
            may_overwrite=may_overwrite,
            swap=swap,
            wait=wait,
        )
    except FileNotFoundError:
        raise  # Somebody else has deleted the file, so no copy is wanted.
    except BaseException as error:
        keeps_scratch = isinstance(error, TargetRemovedError) or is_last_copy(temp_path, target)
        raise
    finally:
        if not keeps_scratch:
            clean_up_scratch(temp_path, target)
    return tuple(warnings)


def is_last_copy(temp_path: str, target: str) -> bool:
    """Return whether an interrupted replacement may have left nothing but its temporary file."""
    return cifs.is_on_cifs(temp_path) and _is_missing(target)


def clean_up_scratch(temp_path: str, target: str) -> None:
    """Remove a temporary file, and restore ``target`` if its replacement was interrupted."""
    _restore_or_remove_backup(temp_path, target)
    with suppress(OSError):
        try:
            os.unlink(temp_path)
        except PermissionError:
            if cifs.grant_owner_full_control(temp_path):
                os.unlink(temp_path)


def _restore_or_remove_backup(temp_path: str, target: str) -> None:
    """Restore the backup made by ReplaceFileW if ``target`` is missing, or else delete it."""
    backup = temp_path + _BACKUP_SUFFIX
    if os.path.lexists(backup):
        if os.path.lexists(target):
            discard(backup)
        else:
            with suppress(OSError):
                rename_with_retries(os.rename, backup, target)


def _swap_with_retries(
    temp_path: str,
    target: str,
    content: bytes,
    before_swap: Callable[[], None] | None,
    *,
    may_overwrite: bool,
    swap: Callable[[str, str], None] | None,
    wait: Callable[[float], None],
) -> list[str]:
    """Replace ``target``, retrying while it is locked. Return warnings about lost metadata."""
    warnings: list[str] = []

    def attempt() -> list[str]:
        """Try once to replace the target, and recover from a partial failure."""
        nonlocal swap
        if before_swap is not None:
            before_swap()
        swap_files = swap or _swap
        try:
            warnings.extend(_call_despite_acl(swap_files, temp_path, target))
        except OSError as error:
            if _has_removed_target(error, temp_path, target):
                return _recreate_target(
                    temp_path, target, swap_files, wait, may_overwrite=may_overwrite
                )
            _restore_or_remove_backup(temp_path, target)
            code = getattr(error, "winerror", None)
            if code in _UNABLE_TO_MOVE_REPLACEMENT and not os.path.lexists(target):
                # ReplaceFileW moved the original away, and it could not be restored.
                _recover_failed_swap(temp_path, target, content)
                return [_ACL_WARNING]
            # Some network shares let users write a file but not its ACL. Retry without the ACL.
            if swap is None and code == _ACCESS_DENIED:
                swap = _swap_without_access_list
                warnings.append(_ACL_WARNING)
            raise
        return warnings

    return call_with_retries(attempt, wait)


def _call_despite_acl(
    operation: Callable[[str, str], None], temp_path: str, path: str
) -> list[str]:
    """Change a temporary file, even if the ACL that it got on cifs forbids it. Return warnings.

    ``operation(temp_path, path)`` must leave the file at ``path``.
    """
    try:
        operation(temp_path, path)
    except PermissionError:
        permissions = cifs.grant_owner_full_control(temp_path)
        if permissions is None:
            raise
    else:
        return []
    try:
        operation(temp_path, path)
    except OSError:
        cifs.apply_permissions(temp_path, permissions)
        raise
    with suppress(OSError):
        if cifs.apply_permissions(path, permissions):
            return []
    return ["its access control list now gives this account full control"]


def _has_removed_target(error: OSError, temp_path: str, target: str) -> bool:
    """Return whether a rename has deleted ``target`` before it failed with ``error``."""
    is_windows_error = hasattr(error, "winerror")
    if is_windows_error or _is_missing(temp_path):
        return False
    return _is_missing(target) or (error.errno == errno.ENOENT and cifs.is_on_cifs(temp_path))


def _is_missing(path: str) -> bool:
    """Return whether a file is gone, or will be when it is closed.

    cifs still lists such a file, and answers ``stat`` from its cache.
    """
    try:
        if os.stat(path).st_nlink == 0:
            return True
        os.close(os.open(path, os.O_RDONLY))
    except OSError as error:
        return error.errno in {errno.ENOENT, errno.ESTALE}
    return False


def _recreate_target(
    temp_path: str,
    target: str,
    swap: Callable[[str, str], None],
    wait: Callable[[float], None],
    *,
    may_overwrite: bool,
) -> list[str]:
    """Move the last copy of a file into place as soon as its name is free, and return warnings.

    ``may_overwrite`` applies if another program recreates the file first. Raises
    TargetRemovedError if the name stays taken.
    """
    # In case this process is killed, first give the copy a name that no clean-up removes.
    copy_path = f"{target}{SCRATCH_PREFIX}{os.urandom(4).hex()}.new"
    try:
        os.rename(temp_path, copy_path)
    except OSError:
        copy_path = temp_path
    for delay_s in RETRY_DELAYS_S:
        wait(delay_s)
        if may_overwrite or _is_missing(target):
            with suppress(OSError):
                return _call_despite_acl(swap, copy_path, target)
    reason = (
        f"{TARGET_REMOVED_TEXT}, because another program has it open; to restore it with the new"
        f" content, close that program and rename {copy_path} to {os.path.basename(target)}"
    )
    raise TargetRemovedError(errno.ENOENT, reason, target)


def _recover_failed_swap(temp_path: str, target: str, content: bytes) -> None:
    """Recreate ``target`` after ReplaceFileW has moved the original away and then failed."""
    try:
        os.replace(temp_path, target)
    except OSError:
        # A virus scanner may have locked the temporary file, so write the content directly.
        try:
            _write_new_file(target, content, 0o666)
        except OSError as error:
            discard(target)
            backup = temp_path + _BACKUP_SUFFIX
            reason = f"{error.strerror}; if the file is missing, restore it from {backup}"
            raise OSError(error.errno, reason, target) from error


def create_file(path: str, content: bytes, *, scratch: str | None = None) -> None:
    """Atomically create a file with ``content``, or raise ``OSError`` and create nothing.

    Blocks on disk I/O, and for up to 2.5 s more while another process locks the temporary file.
    """
    temp_path = _make_scratch_path(path, scratch)
    try:
        _write_new_file(temp_path, content, 0o666)
        rename_with_retries(_rename_without_overwriting, temp_path, path)
    finally:
        discard(temp_path)


def ensure_writable(target: str) -> os.stat_result:
    """Check that this user can write to ``target`` and its directory, and return its status.

    A rename only requires permission on the directory, so it would otherwise bypass the file's
    permissions. On Windows, ``os.access`` checks the read-only attribute. Raises OSError.
    """
    status = os.stat(target)
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "it is a directory or a device, not a file", target)
    if not os.access(target, os.W_OK):
        raise PermissionError(errno.EACCES, "it is read-only for this user", target)
    if not os.access(os.path.dirname(target) or ".", os.W_OK | os.X_OK):
        raise PermissionError(errno.EACCES, "its directory is read-only for this user", target)
    return status


def check_owner(target: str, options: WriteOptions) -> str:
    """Return an error message if replacing ``target`` would lose its owner or group, else "".

    This is only an estimate: some users are allowed to chown files, and some network mounts give
    all files the same owner. On Windows and cifs, the owner may change: access depends on the ACL.
    """
    if sys.platform != "win32" and os.geteuid() != 0:
        file_stat = os.stat(target)
        directory_stat = os.stat(os.path.dirname(target) or ".")
        allowed_groups = {os.getegid(), *os.getgroups()}
        # New files inherit the directory's group on macOS, or if the directory is setgid.
        if directory_stat.st_mode & stat.S_ISGID or sys.platform == "darwin":
            allowed_groups.add(directory_stat.st_gid)
        is_owner = file_stat.st_uid == os.geteuid()
        is_group_allowed = file_stat.st_gid in allowed_groups or options.allow_group_change
        if not (is_owner and is_group_allowed) and not cifs.is_on_cifs(target):
            return _format_ownership_error(file_stat, os.geteuid(), "probably cannot")
    return ""


def discard(path: str) -> None:
    """Remove a scratch file, if it exists and can be removed."""
    with suppress(OSError):
        os.unlink(path)


def _format_ownership_error(status: os.stat_result, uid: int, cannot: str) -> str:
    """Explain that the user ``uid`` cannot preserve a file's owner or group."""
    if status.st_uid == uid:
        return f"its group ({status.st_gid}) {cannot} be preserved, and changing it is not allowed"
    return f"this user {cannot} preserve its owner and group ({status.st_uid}:{status.st_gid})"


def _make_scratch_path(target: str, scratch: str | None) -> str:
    # Not derived from the target's name, which may already have the maximum length.
    name = scratch or f"{SCRATCH_PREFIX}{os.urandom(8).hex()}.tmp"
    return os.path.join(os.path.dirname(target), name)


def _write_replacement(
    temp_path: str, target: str, content: bytes, options: WriteOptions
) -> list[str]:
    """Create a file with the metadata of ``target``, flush it to disk, and return warnings."""
    is_on_cifs = cifs.is_on_cifs(target)
    warnings: list[str] = []
    with _open_new_file(temp_path, 0o600) as file:
        # A share ignores the mode, so the ACL must be in place before an access key is written.
        if is_on_cifs:
            warnings += _copy_cifs_metadata(target, file.fileno())
        file.write(content)
        file.flush()
        if not is_on_cifs:
            warnings += _copy_metadata(target, file.fileno(), options)
        os.fsync(file.fileno())
    return warnings


def _write_new_file(path: str, content: bytes, mode: int) -> None:
    """Create a file and flush it to disk."""
    with _open_new_file(path, mode) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _open_new_file(path: str, mode: int) -> BinaryIO:
    def create(name: str, flags: int) -> int:
        try:
            return os.open(name, flags, mode)
        except FileExistsError:
            discard(name)  # It was left behind by a process that was killed.
            return os.open(name, flags, mode)

    return open(path, "xb", opener=create)


def _rename_without_overwriting(temp_path: str, path: str) -> None:
    """Rename a file, raising FileExistsError if ``path`` already exists."""
    if sys.platform != "win32":
        # Unlike rename, link fails if the path exists. Some file systems do not support hard links,
        # and the errno for that varies.
        with suppress(OSError, NotImplementedError):
            os.link(temp_path, path)
            return
        if os.path.lexists(path):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    # On Windows this fails if the path exists.
    os.rename(temp_path, path)


def _swap(temp_path: str, target: str) -> None:
    swap_file(temp_path, target, temp_path + _BACKUP_SUFFIX, keep_access_list=True)


def _swap_without_access_list(temp_path: str, target: str) -> None:
    swap_file(temp_path, target, temp_path + _BACKUP_SUFFIX, keep_access_list=False)


def _copy_cifs_metadata(target: str, descriptor: int) -> list[str]:
    """Copy what the account may copy to an open file, and return a warning if the ACL is lost.

    The ACL comes last, because chmod rewrites it if the share is mounted with ``cifsacl``.
    """
    permissions = cifs.read_permissions(target)
    cifs.copy_dos_attributes(target, descriptor)
    # Modes and owners are real on a share with POSIX extensions.
    if sys.platform != "win32" and permissions is not None:
        old_stat = os.stat(target)
        new_stat = os.fstat(descriptor)
        with suppress(OSError):
            copy_attributes(target, descriptor)
        with suppress(OSError):
            if old_stat.st_mode != new_stat.st_mode:
                os.fchmod(descriptor, stat.S_IMODE(old_stat.st_mode))
        with suppress(OSError):
            if (old_stat.st_uid, old_stat.st_gid) != (new_stat.st_uid, new_stat.st_gid):
                os.fchown(descriptor, old_stat.st_uid, old_stat.st_gid)
    return [] if cifs.apply_permissions(descriptor, permissions) else [_ACL_WARNING]


if sys.platform == "win32":

    def _copy_metadata(target: str, descriptor: int, options: WriteOptions) -> Iterator[str]:
        """Do nothing, because ReplaceFileW preserves the metadata."""
        del target, descriptor, options
        yield from ()

else:

    def _copy_metadata(target: str, descriptor: int, options: WriteOptions) -> Iterator[str]:
        """Copy the owner, mode and ACL to an open file, and yield a warning if its group changes.

        The order matters: chown clears the setuid bit, and chmod rewrites the ACL.
        """
        old_stat = os.stat(target)
        new_stat = os.fstat(descriptor)
        if (old_stat.st_uid, old_stat.st_gid) != (new_stat.st_uid, new_stat.st_gid):
            try:
                os.fchown(descriptor, old_stat.st_uid, old_stat.st_gid)
            except PermissionError as error:
                if old_stat.st_uid != new_stat.st_uid or not options.allow_group_change:
                    reason = _format_ownership_error(old_stat, new_stat.st_uid, "cannot")
                    raise PermissionError(errno.EPERM, reason, target) from error
                yield f"its group is now {new_stat.st_gid}, not {old_stat.st_gid}"
        os.fchmod(descriptor, stat.S_IMODE(old_stat.st_mode))
        copy_attributes(target, descriptor)
