"""Expand paths, directories and glob patterns into files (R1, R8).

Each step lists one directory, so an offline machine costs one timeout and delays nothing else.
"""

from __future__ import annotations

import glob
import ntpath
import os
import re
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from fnmatch import fnmatch
from functools import partial

from palclient.platforms.atomic_write import SCRATCH_PREFIX
from palclient.redirect.edit import make_directory_outcome, plan_edit, plan_new_file
from palclient.redirect.missing_files import (
    find_empty_ancestor,
    make_mount_point_outcome,
    report_missing_file,
    strip_copy_suffix,
)
from palclient.redirect.request import ServerNameEditOptions
from palclient.redirect.results import FileChange, FileOutcome, Status, Why, make_failure_outcome
from palclient.redirect.search_filter import make_unrelated_outcome

_WILDCARD = re.compile(r"[*?\[]")
INI_PATTERN = "*.[iI][nN][iI]"
_INI_FILES = ("**", INI_PATTERN)  # what a directory argument expands to
_EXTENDED_LENGTH_DRIVE = re.compile(r"[\\/]{2}[?.][\\/](?!UNC[\\/])", re.IGNORECASE)  # \\?\C:\...
_JUNCTION_TAG = 0xA0000003  # IO_REPARSE_TAG_MOUNT_POINT
# In lower case. No client reads its settings from these, and most are unreadable or read-only.
_SYSTEM_DIRECTORIES = frozenset(
    {
        *(".snapshot", "~snapshot", "#snapshot", ".snapshots", ".zfs", "@recently-snapshot"),
        *("$recycle.bin", "#recycle", "@recycle", ".trashes"),
        *("lost+found", "system volume information", "dfsrprivate"),
    }
)


class DiscoveredPath(str):
    """A path to retry that came from an earlier run's directory search, not from the user."""

    __slots__ = ()


class OfflinePath(str):
    """A path or pattern to retry that led into an empty mount point in an earlier run."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CandidatePath:
    """A file or directory that is waiting to be visited.

    Attributes:
        order: the index of the user's argument that led to this path.
        path: a file, or a directory if ``parts`` is not empty.
        parts: the remaining components of a glob pattern, one for each directory level.
        is_explicit: the user supplied ``path``, so it may also be a directory or a pattern.
        is_recursive: subdirectories are searched anyway, so a matching one is not expanded again.
        is_discovered: it came from a directory search, so it may belong to another application.
        is_from_pattern: the user's argument was a pattern, which also searches system directories.
        was_offline: it is an `OfflinePath`.
    """

    order: int
    path: str
    parts: tuple[str, ...] = ()
    is_explicit: bool = False
    is_recursive: bool = False
    is_discovered: bool = False
    is_from_pattern: bool = False
    was_offline: bool = False

    @property
    def is_tree(self) -> bool:
        """Whether this directory is searched together with all of its subdirectories."""
        return self.parts[:1] == ("**",)

    @property
    def argument(self) -> str:
        """The path or pattern that selects exactly the same files in a later run."""
        if self.parts in {(), _INI_FILES}:
            return self.path
        return os.path.join(glob.escape(self.path), *self.parts)


@dataclass(frozen=True, slots=True, kw_only=True)
class VisitResult:
    """Further paths to visit, and the planned changes or outcomes of any files.

    ``links`` are the symbolic links and junctions that a recursive search did not descend into.
    ``system_directories`` are the snapshot and system directories that it skipped.
    """

    candidates: tuple[CandidatePath, ...] = ()
    results: tuple[FileChange | FileOutcome, ...] = ()
    links: tuple[str, ...] = ()
    system_directories: tuple[str, ...] = ()


def visit_path(candidate: CandidatePath, request: ServerNameEditOptions) -> VisitResult:
    """Plan the change to one file, or list one directory. I/O errors become failed outcomes."""
    try:
        if candidate.parts:
            return _expand_directory(candidate, request)
        if candidate.is_explicit:
            return _visit_explicit(candidate, request)
        return _visit_file(candidate, request)
    except NotADirectoryError:
        return VisitResult()
    # ValueError: a NUL character in the path.
    except (OSError, ValueError) as error:
        return VisitResult(results=(make_failure_outcome(candidate.argument, error),))


def get_host_or_directory(path: str) -> str:
    r"""Return the host of a UNC path (``\\pc7\c$\...``), or the directory of any other path.

    Paths that share this value are likely to time out together.
    """
    if not is_unc(path):
        return os.path.dirname(path)
    components = re.split(r"[\\/]", path.lower())
    # An extended-length path has the form \\?\UNC\pc7\c$\...
    is_extended_length = components[2] in {"?", "."} and len(components) > 4
    return components[4] if is_extended_length else components[2]


def is_unc(path: str) -> bool:
    r"""Return whether ``path`` is on a network share, such as ``\\pc7\c$\...``."""
    drive = ntpath.splitdrive(path)[0].replace("/", "\\")
    return drive.startswith("\\\\") and not _EXTENDED_LENGTH_DRIVE.match(path)


def make_nothing_found_outcome(
    candidate: CandidatePath, request: ServerNameEditOptions
) -> FileOutcome:
    """Return the outcome of a directory or pattern that matched no files."""
    is_pattern = _is_pattern(candidate.path)
    names = " or ".join(request.ini_names) or "*.ini"
    reason = "no file matches" if is_pattern else f"there is no {names} file in this folder"
    return FileOutcome(
        path=candidate.path, status=Status.SKIPPED, why=Why.NOTHING_FOUND, reason=reason
    )


def _is_pattern(path: str) -> bool:
    return bool(_WILDCARD.search(os.path.splitdrive(path)[1]))


def _visit_explicit(candidate: CandidatePath, request: ServerNameEditOptions) -> VisitResult:
    """Handle a path supplied by the user, which may be a directory, a glob pattern or a file."""
    path = candidate.path
    if not path:
        return VisitResult(results=(make_failure_outcome(path, ValueError("the name is empty")),))
    is_directory = os.path.isdir(path)
    # A retry does not search the siblings by which a mount point is recognized. A share that did
    # not respond may also have been unmounted since.
    may_be_offline = candidate.was_offline or (candidate.is_discovered and is_directory)
    if may_be_offline and (mount_point := find_empty_ancestor(path)):
        return VisitResult(results=(make_mount_point_outcome(path, mount_point),))
    if is_directory:
        directory = CandidatePath(
            order=candidate.order,
            path=path,
            parts=_INI_FILES,
            is_recursive=True,
            is_discovered=True,
            is_from_pattern=candidate.is_from_pattern,
        )
        return VisitResult(candidates=(directory,))
    exists = os.path.lexists(path)
    if not exists and _is_pattern(path):
        return VisitResult(candidates=(_split_pattern(candidate),))
    # A retry repeats an earlier search. Any other missing path may be an offline directory.
    is_retried_file = candidate.is_discovered and (
        fnmatch(path, INI_PATTERN) or os.path.isfile(path)
    )
    if is_retried_file and request.ini_names and not request.selects_name(path):
        return VisitResult(results=(make_unrelated_outcome(path, "--ini-name does not select it"),))
    if not exists and request.add is not None and not candidate.was_offline:
        result = report_missing_file(path) or plan_new_file(
            path, request, is_discovered=candidate.is_discovered
        )
        return VisitResult(results=(result,))
    return _visit_file(candidate, request)


def _visit_file(candidate: CandidatePath, request: ServerNameEditOptions) -> VisitResult:
    result = plan_edit(candidate.path, request, is_discovered=candidate.is_discovered)
    if isinstance(result, FileOutcome) and result.why is Why.SYSTEM:
        result = report_missing_file(candidate.path) or result
    return VisitResult(results=(result,))


def _split_pattern(candidate: CandidatePath) -> CandidatePath:
    """Split a glob pattern into its literal base directory and the remaining components."""
    drive, rest = os.path.splitdrive(candidate.path)
    components = re.split(r"[\\/]+" if os.sep == "\\" else "/+", rest)
    first_wildcard = next(index for index, name in enumerate(components) if _WILDCARD.search(name))
    base_components = components[:first_wildcard]
    is_root = base_components == [""]  # as in /*.ini
    directory = drive + (os.sep if is_root else os.sep.join(base_components))
    parts = tuple(name for name in components[first_wildcard:] if name)
    return replace(
        candidate,
        path=directory,
        parts=parts,
        is_explicit=False,
        is_recursive="**" in parts,
        is_from_pattern=True,
    )


def _expand_directory(candidate: CandidatePath, request: ServerNameEditOptions) -> VisitResult:
    """Match one directory against the next component of a glob pattern."""
    pattern, *remaining = candidate.parts
    if not _WILDCARD.search(pattern):
        path = os.path.join(candidate.path, pattern)
        # Unlike lexists(), lstat() raises if the directory is unreadable.
        try:
            os.lstat(path)
        except FileNotFoundError:
            failure = None if remaining else report_missing_file(path)
            return VisitResult(results=(failure,) if failure else ())
        return VisitResult(candidates=(_make_child(candidate, path, remaining),))
    if pattern == "**":
        return _expand_tree(candidate)
    uses_names = request.ini_names and candidate.is_discovered and pattern == INI_PATTERN
    is_match = request.selects_name if uses_names else partial(fnmatch, pat=pattern)
    # A copy stands for its file, which then fails if it is missing.
    get_file = str if remaining else strip_copy_suffix
    entries = _list_entries(candidate.path, lambda name: is_match(get_file(name)))
    expects_files = candidate.is_recursive and not remaining
    directories = {path for path, entry in entries if expects_files and _is_real_directory(entry)}
    paths = dict.fromkeys(get_file(path) for path, _ in entries if path not in directories)
    return VisitResult(
        candidates=tuple(_make_child(candidate, path, remaining) for path in paths),
        # Evaluated here, on the worker thread, because it can block.
        results=tuple(map(make_directory_outcome, directories)),
    )


def _expand_tree(candidate: CandidatePath) -> VisitResult:
    """Expand ``**``: try the rest of the pattern here, and all of it in each subdirectory."""
    entries = _list_entries(candidate.path, lambda _: True)
    candidates = [replace(candidate, parts=candidate.parts[1:] or ("*",))]
    skipped = []
    for path, entry in entries:
        if not _is_real_directory(entry):
            continue
        if entry.name.lower() in _SYSTEM_DIRECTORIES and not candidate.is_from_pattern:
            skipped.append(path)
        else:
            candidates.append(replace(candidate, path=path))
    links = tuple(path for path, entry in entries if _is_link(entry))
    return VisitResult(candidates=tuple(candidates), links=links, system_directories=tuple(skipped))


def _list_entries(
    directory: str, is_match: Callable[[str], bool]
) -> list[tuple[str, os.DirEntry[str]]]:
    """Return the path and entry of each matching name, except for our own temporary files."""
    with os.scandir(directory or ".") as entries:
        return [
            (os.path.join(directory, entry.name), entry)
            for entry in entries
            if is_match(entry.name) and not entry.name.startswith(SCRATCH_PREFIX)
        ]


def _is_real_directory(entry: os.DirEntry[str]) -> bool:
    """Return False for links, because following them could loop."""
    return entry.is_dir(follow_symlinks=False) and not _is_link(entry)


def _is_link(entry: os.DirEntry[str]) -> bool:
    # is_symlink() is False for a junction, and is_junction() requires Python 3.12.
    if (
        sys.platform == "win32"
        and entry.stat(follow_symlinks=False).st_reparse_tag == _JUNCTION_TAG
    ):
        return True
    return entry.is_symlink()


def _make_child(parent: CandidatePath, path: str, remaining_parts: list[str]) -> CandidatePath:
    """Return the candidate for a path that matched one component of a glob pattern."""
    # As in a shell, a complete match of a non-recursive pattern acts like a path the user typed.
    is_explicit = not remaining_parts and not parent.is_recursive
    return CandidatePath(
        order=parent.order,
        path=path,
        parts=tuple(remaining_parts),
        is_explicit=is_explicit,
        is_recursive=parent.is_recursive,
        is_discovered=parent.is_discovered,
        is_from_pattern=parent.is_from_pattern,
    )
