"""Prepare the account of a service on Linux. The functions need root, and else do nothing."""

from __future__ import annotations

import os
import stat
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from palclient.errors import PalError

COMMAND_S = 60


def ensure_account(name: str) -> bool:
    """Create a system account without a login, and return whether it is new. Raises PalError."""
    if not _is_root() or _find_id(name) is not None:
        return False
    if "@" in name:
        raise PalError(f"There is no account {name}.", advice="Correct --user.")
    command = ["useradd", "--system", "--no-create-home", "--shell", "/usr/sbin/nologin", name]
    # After a plain su, the PATH lacks these folders.
    environment = {**os.environ, "PATH": f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"}
    try:
        subprocess.run(
            command, env=environment, capture_output=True, text=True, check=True, timeout=COMMAND_S
        )
    except (OSError, subprocess.SubprocessError) as error:
        cause = str(getattr(error, "stderr", "") or error).strip()
        advice = "Create it yourself, or name another one with --user."
        raise PalError(f"Cannot create the account {name}: {cause}", advice=advice) from error
    return True


def chown_private_files(name: str, paths: Iterable[Path]) -> Iterator[Path]:
    """Give the account those of these files that only root can read, and yield them."""
    if not (_is_root() and (number := _find_id(name))):
        return
    for path in paths:
        # What cannot be given away, the start of the service reports.
        with suppress(OSError):
            found = path.lstat()
            is_private = not found.st_mode & (stat.S_IRGRP | stat.S_IROTH)
            is_plain = stat.S_ISREG(found.st_mode) and found.st_nlink == 1
            if is_plain and is_private and found.st_uid == 0:
                if sys.platform != "win32":
                    os.lchown(path, number, -1)
                yield path


def find_unreadable(name: str, paths: Iterable[Path]) -> Path | None:
    """Return the first of these files that exists, and that the account cannot read."""
    existing = filter(os.path.exists, paths)
    return next((each for each in existing if _is_denied(name, "-r", each)), None)


def find_unwritable(name: str, folder: Path) -> Path | None:
    """Return the folder, or the one in which it would be made, if the account cannot write it."""
    existing = next(filter(os.path.exists, (folder, *folder.parents)))
    return existing if _is_denied(name, "-w", existing) else None


def _is_denied(name: str, test: str, path: Path) -> bool:
    """Whether the account lacks a right to a file, by running ``test`` as that account."""
    if sys.platform != "win32" and _is_root():
        import pwd

        with suppress(KeyError, OSError, subprocess.SubprocessError):
            group = pwd.getpwnam(name).pw_gid
            groups = os.getgrouplist(name, group)
            command = ["test", test, str(path)]
            return bool(
                subprocess.call(
                    command, user=name, group=group, extra_groups=groups, timeout=COMMAND_S
                )
            )
    return False


def _is_root() -> bool:
    return sys.platform != "win32" and os.geteuid() == 0


def _find_id(name: str) -> int | None:
    if name.isdecimal():  # systemd takes a number without an account
        return int(name)
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):
            return pwd.getpwnam(name).pw_uid
    return None
