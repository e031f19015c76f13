"""Report files that a search cannot see.

They are behind an empty mount point, or an SMB share has deleted them and `atomic_write` has kept a
copy.

On an SMB mount, Linux can delete an open file, but cannot reuse its name until the file is closed.
No later run removes the copy while the file is missing. With a ``--path-timeout`` below 3 seconds,
the run that lost the file only reports a timeout.
"""

from __future__ import annotations

import glob
import os
import re

from palclient.platforms.atomic_write import SCRATCH_PREFIX, TARGET_REMOVED_TEXT
from palclient.redirect.results import FileOutcome, Status, Why

_COPY_SUFFIX = re.compile(rf"{re.escape(SCRATCH_PREFIX)}[0-9a-f]+\.new$")


def strip_copy_suffix(path: str) -> str:
    """Return the path of the file that a copy stands for. Any other path is unchanged."""
    return _COPY_SUFFIX.sub("", path)


def report_missing_file(path: str) -> FileOutcome | None:
    """Return a failure if only a copy of ``path`` remains. Blocks while it lists the directory."""
    if os.path.lexists(path):
        return None
    copies = glob.glob(f"{glob.escape(path)}{SCRATCH_PREFIX}*.new")
    if not copies:
        return None
    reason = (
        f"{TARGET_REMOVED_TEXT}; to restore it, rename {min(copies)} to {os.path.basename(path)}"
    )
    return FileOutcome(path=path, status=Status.FAILED, why=Why.SYSTEM, reason=reason)


def find_empty_ancestor(path: str) -> str | None:
    """Return the longest part of a path or pattern that exists, if that is an empty directory."""
    while not os.path.lexists(path) and path != os.path.dirname(path):
        path = os.path.dirname(path)
    return path if is_empty_directory(path) else None


def make_mount_point_outcome(path: str, directory: str) -> FileOutcome:
    """Return the failure of a path or pattern that leads into the empty ``directory``."""
    reason = (
        f"{directory} is empty. If it is the mount point of a computer that is switched off, retry"
        " when that computer is back. Otherwise, remove the directory or put any file in it"
    )
    return FileOutcome(path=path, status=Status.FAILED, why=Why.EMPTY_DIRECTORY, reason=reason)


def is_empty_directory(path: str) -> bool | None:
    """Return whether a directory has no entries, or None if it cannot be listed."""
    try:
        with os.scandir(path) as entries:
            return next(entries, None) is None
    except OSError:
        return None
