"""Make sure that no other user owns the state folder, on Windows.

Any user can create the folder before the server does. As its owner, that user could change its
access list at any time, and so read and change the seats.
"""

from __future__ import annotations

import stat
import sys
from contextlib import suppress
from pathlib import Path

from palclient.errors import ConfigError

assert sys.platform == "win32"

from palclient.platforms.windows import access_lists  # noqa: E402 - mypy stops above elsewhere

SERVICE_ACCOUNTS = ("S-1-5-19", "S-1-5-20")
TRUSTED_OWNERS = ("S-1-5-18", access_lists.ADMINISTRATORS_SID, *SERVICE_ACCOUNTS)


def secure_ownership(folder: Path, services_folder: Path) -> None:
    """Leave no other user the owner of a state folder that exists. Raises ConfigError or OSError.

    Below ``services_folder``, what another user has put there is refused, since it may be forged.
    """
    if folder.parent != services_folder:
        _take(folder, is_ours=False)
        return
    # These accounts may not read it. The installation has checked it.
    if access_lists.read_user_sid() not in SERVICE_ACCOUNTS:
        _take(services_folder, is_ours=True)
    _take(folder, is_ours=True)
    for path in folder.iterdir() if folder.exists() else ():
        _take(path, is_ours=True)


def _take(path: Path, *, is_ours: bool) -> None:
    """Take an object from a foreign owner, or raise ConfigError.

    ``is_ours`` says that only palserver uses this place. Then only an empty folder is taken.
    """
    if not path.exists() or not _is_foreign(path):
        return
    # Through a link, its owner could have any other folder changed.
    is_link = path.lstat().st_file_attributes & stat.FILE_ATTRIBUTE_REPARSE_POINT
    if path.is_dir() and not is_link and not (is_ours and any(path.iterdir())):
        with suppress(OSError):
            access_lists.take_ownership(str(path))
            if is_ours:
                access_lists.restrict(str(path), is_folder=True, also=())
    if _is_foreign(path):
        raise ConfigError(
            f"{path} belongs to another user, who could read and change the seats.",
            advice="Delete it, or name another --state-dir. If you trust its content, run as an"
            f' administrator: takeown /a /f "{path}"{" /r" if path.is_dir() else ""}',
        )


def _is_foreign(path: Path) -> bool:
    owner = access_lists.read_owner_sid(str(path))
    return owner not in {
        None,
        access_lists.EVERYONE_SID,
        access_lists.read_user_sid(),
        *TRUSTED_OWNERS,
    }
