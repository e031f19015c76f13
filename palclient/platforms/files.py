"""Private files and directories, file locks, and file replacement.

"Private" means mode 0600 or 0700. Windows ignores modes, so there it means an ACL that grants
access only to the current user, Administrators and SYSTEM.
"""

from __future__ import annotations

import errno
import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from palclient.platforms.cifs import is_on_cifs
from palclient.platforms.clock import monotonic

# Windows locks also block readers, so lock a byte far beyond the end of the file.
_LOCK_OFFSET = 1 << 40
# Reported by file systems without extended attributes.
_XATTR_UNSUPPORTED_ERRNOS = frozenset({errno.ENOTSUP, errno.ENODATA, errno.EINVAL})
_ACL_XATTR_NAME = "system.posix_acl_access"


def open_private(path: str | os.PathLike[str], flags: int) -> int:
    """Like ``os.open``, but create the file with owner-only access. Usable as an ``opener``."""
    if sys.platform == "win32":
        from palclient.platforms.windows.access_lists import create_private_file

        if flags & os.O_CREAT:
            try:
                create_private_file(_to_checked_str(path))
            except FileExistsError:
                if flags & os.O_EXCL:
                    raise
        # Any new file was created above, with its ACL, so only open it here.
        flags = flags & ~(os.O_CREAT | os.O_EXCL) | os.O_BINARY
    return os.open(path, flags, 0o600)


def create_private_database(path: str | os.PathLike[str]) -> None:
    """Create any missing files of an SQLite database, with owner-only access."""
    # On POSIX, closing any descriptor of a file releases this process's SQLite locks on it.
    is_usable = os.path.isfile(path) and os.access(path, os.R_OK | os.W_OK)
    if sys.platform == "win32" or not is_usable:
        os.close(open_private(path, os.O_RDWR | os.O_CREAT))
    if sys.platform == "win32":
        # On Windows these would inherit the directory's ACL. On POSIX, SQLite copies the file mode.
        for suffix in ("-wal", "-shm"):
            # PermissionError means that another connection is deleting the file.
            with suppress(FileExistsError, PermissionError):
                os.close(open_private(f"{_to_checked_str(path)}{suffix}", os.O_CREAT | os.O_EXCL))


def make_private_directory(path: str | os.PathLike[str]) -> None:
    """Create a directory with owner-only access, if missing. Parents get default permissions."""
    path = os.path.abspath(path)
    if os.path.isdir(path):
        return
    os.makedirs(os.path.dirname(path), exist_ok=True)
    try:
        if sys.platform == "win32":
            from palclient.platforms.windows.access_lists import create_private_directory

            create_private_directory(_to_checked_str(path))
        else:
            os.mkdir(path, 0o700)
    except FileExistsError:
        if not os.path.isdir(path):
            raise


def make_private(path: str | os.PathLike[str], *, also: tuple[str, ...] = ()) -> None:
    """Restrict a file or directory to its owner and, on Windows, to the SIDs in ``also``."""
    is_directory = os.path.isdir(path)
    if sys.platform == "win32":
        from palclient.platforms.windows import access_lists

        access_lists.restrict(_to_checked_str(path), is_folder=is_directory, also=also)
    else:
        os.chmod(path, 0o700 if is_directory else 0o600)


def describe_exposed_key(path: str | os.PathLike[str]) -> str:
    """Return a warning if the file system may have ignored a new key file's mode, otherwise ""."""
    # The mode that cifs shows comes from the mount options, and says nothing about other clients.
    if is_on_cifs(path):
        return (
            f"The private key in {path} may be readable by others, because it is on an SMB share."
            " Keep it on a local disk, or restrict its permissions on the file server."
        )
    with suppress(OSError):
        if sys.platform != "win32" and os.stat(path).st_mode & (stat.S_IRGRP | stat.S_IROTH):
            return (
                f"The private key in {path} is readable by others, because its file system"
                " ignores file modes. Keep it on a local disk that supports them."
            )
    return ""


def open_to_read(path: str) -> BinaryIO:
    """Like ``open(path, "rb")``, but on Windows a PermissionError includes its ``winerror``."""
    try:
        return open(path, "rb")
    except PermissionError:
        # The C runtime also reports "Permission denied" if another program has the file open.
        # Retry through the Win32 API, whose error code distinguishes the two cases.
        if sys.platform == "win32":
            from palclient.platforms.windows import files

            return open(files.open_to_read(path), "rb")
        raise


def try_lock(file: BinaryIO, *, shared: bool = False) -> bool | None:
    """Try to lock a file, without blocking, until it is closed. Other processes can still read it.

    A ``shared`` lock conflicts only with exclusive locks.

    Returns:
        True if the lock was acquired, False if another process holds it, or None if the file system
        does not support locks.
    """
    try:
        if sys.platform == "win32":
            import msvcrt

            if shared:
                from palclient.platforms.windows.files import lock_shared

                lock_shared(file.fileno(), _LOCK_OFFSET)
                return True
            position = file.tell()
            file.seek(_LOCK_OFFSET)
            try:
                msvcrt.locking(file.fileno(), msvcrt.LK_NBLCK, 1)
            finally:
                file.seek(position)
        else:
            import fcntl

            fcntl.flock(file.fileno(), (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        return False if error.errno in {errno.EACCES, errno.EAGAIN, errno.EDEADLK} else None
    return True


def wait_for_shared_lock(file: BinaryIO, wait_s: float) -> bool | None:
    """Retry `try_lock` with a shared lock for up to ``wait_s`` seconds."""
    deadline = monotonic() + wait_s
    while (is_locked := try_lock(file, shared=True)) is False and monotonic() < deadline:
        time.sleep(0.01)
    return is_locked


@contextmanager
def best_effort_lock(file: BinaryIO, timeout_s: float) -> Iterator[None]:
    """Lock a file during a ``with`` block, but proceed without the lock after ``timeout_s``.

    The lock is released explicitly, because closing the file is not enough while a forked child
    has a copy of the descriptor. Pool workers would otherwise block the user's other applications.
    """
    deadline = monotonic() + timeout_s
    owner_pid = os.getpid()
    while (is_locked := try_lock(file)) is False and monotonic() < deadline:
        time.sleep(0.02)
    try:
        yield
    finally:
        # Windows does not fork. A child that leaves this block must not release its parent's lock.
        if sys.platform != "win32" and is_locked and os.getpid() == owner_pid:
            import fcntl

            with suppress(OSError):
                fcntl.flock(file.fileno(), fcntl.LOCK_UN)


def swap_file(new: str, target: str, backup: str, *, keep_access_list: bool) -> None:
    """Replace the file ``target`` with the file ``new``.

    Windows also copies the attributes and keeps the old file as ``backup``, even after some errors.
    """
    if sys.platform == "win32":
        from palclient.platforms.windows import files

        files.replace(new, target, backup, keep_access_list=keep_access_list)
    else:
        os.replace(new, target)


def copy_attributes(source: str, descriptor: int) -> None:
    """Copy a file's ACL and extended attributes to an open file, on Linux and macOS."""
    if sys.platform == "darwin":
        from palclient.platforms import macos

        macos.copy_attributes(source, descriptor)
    elif sys.platform == "linux":
        try:
            names = os.listxattr(source)
        except OSError as error:
            if error.errno in _XATTR_UNSUPPORTED_ERRNOS:
                return
            raise
        for name in names:
            try:
                os.setxattr(descriptor, name, os.getxattr(source, name))
            except OSError:
                # Only the ACL is essential. Others, such as security labels, may need privileges.
                if name == _ACL_XATTR_NAME:
                    raise


def _to_checked_str(path: str | os.PathLike[str]) -> str:
    """Convert a path to a string, rejecting NUL characters, at which ctypes would truncate it."""
    text = os.fspath(path)
    if "\0" in text:
        raise ValueError("embedded null character")
    return text
