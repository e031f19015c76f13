"""Drop superuser rights for tests of permissions; wrap POSIX-only functions for Windows."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

NOBODY = 65534


@contextmanager
def as_nobody() -> Iterator[None]:
    """Run the block as an unprivileged user if this process is root. This affects all threads."""
    if sys.platform == "linux" and os.geteuid() == 0:
        os.setresuid(NOBODY, NOBODY, 0)
        try:
            yield
        finally:
            os.setresuid(0, 0, 0)
    else:
        yield


@contextmanager
def unprivileged_directory() -> Iterator[Path]:
    """Yield a temporary directory that ``as_nobody`` can write to, unlike pytest's ``tmp_path``."""
    is_root = sys.platform != "win32" and os.geteuid() == 0
    # Other users may be unable to enter root's TMPDIR.
    parent = "/tmp" if is_root else None  # noqa: S108 - mkdtemp creates the directory safely
    directory = Path(tempfile.mkdtemp(prefix="palclient-test-", dir=parent))
    try:
        if is_root:
            change_owner(directory, NOBODY, NOBODY)
        yield directory
    finally:
        shutil.rmtree(directory)


def change_owner(path: Path, user: int, group: int) -> None:
    """Change the owner of a file, except on Windows."""
    if sys.platform != "win32":
        os.chown(path, user, group)


def make_named_pipe(path: Path) -> None:
    """Create a named pipe, except on Windows."""
    if sys.platform != "win32":
        os.mkfifo(path)


@contextmanager
def file_size_limit(limit_bytes: int) -> Iterator[None]:
    """Simulate a full disk by limiting the size of files. Does nothing on Windows."""
    if sys.platform != "win32":
        import resource

        original_limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (limit_bytes, original_limits[1]))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, original_limits)
    else:
        yield
