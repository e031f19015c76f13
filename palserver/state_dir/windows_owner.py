"""Ensure that no untrusted user owns the state directory on Windows.

Any user can create the directory before the server does. As its owner, that user could change its
ACL at any time, and then read and modify the seat data.
"""

from __future__ import annotations

import stat
import sys
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError

assert sys.platform == "win32"

from palclient.platforms.windows import access_lists  # noqa: E402 - needs the platform check

SERVICE_ACCOUNTS = ("S-1-5-19", "S-1-5-20")
TRUSTED_OWNERS = ("S-1-5-18", access_lists.ADMINISTRATORS_SID, *SERVICE_ACCOUNTS)


def secure_ownership(state_dir: Path, services_dir: Path) -> None:
    """Ensure that no untrusted user owns the state directory, since an owner can change its ACL.

    ``services_dir`` is reserved for this server, so anything that another user has put there may be
    forged, and is rejected. Raises ConfigError or OSError.
    """
    if state_dir.parent != services_dir:
        _take_ownership(state_dir, is_reserved=False)
        return
    # Service accounts cannot read the parent directory, but the installer has already checked it.
    if access_lists.read_user_sid() not in SERVICE_ACCOUNTS:
        _take_ownership(services_dir, is_reserved=True)
    _take_ownership(state_dir, is_reserved=True)
    for path in state_dir.iterdir() if state_dir.exists() else ():
        _take_ownership(path, is_reserved=True)


def _take_ownership(path: Path, *, is_reserved: bool) -> None:
    """Take ownership of ``path`` from an untrusted user, or raise ConfigError if that is unsafe.

    In a location reserved for this server, only an empty directory is taken over, because existing
    content may be forged.
    """
    if not path.exists() or not _has_untrusted_owner(path):
        return
    # Never follow a link: its owner could point it at any other directory.
    is_link = path.lstat().st_file_attributes & stat.FILE_ATTRIBUTE_REPARSE_POINT
    if path.is_dir() and not is_link and not (is_reserved and any(path.iterdir())):
        with suppress(OSError):
            access_lists.take_ownership(str(path))
            if is_reserved:
                access_lists.restrict(str(path), is_folder=True, also=())
    if _has_untrusted_owner(path):
        raise ConfigError(
            f"{path} is owned by another user, who could read and modify the seat data.",
            advice="Delete it, or use a different --state-dir. If you trust its contents, run this"
            f' as an administrator: takeown /a /f "{path}"{" /r" if path.is_dir() else ""}',
        )


def _has_untrusted_owner(path: Path) -> bool:
    owner = access_lists.read_owner_sid(str(path))
    return owner not in {
        None,
        access_lists.EVERYONE_SID,
        access_lists.read_user_sid(),
        *TRUSTED_OWNERS,
    }
