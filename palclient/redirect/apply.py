"""Apply a planned change to its file, or plan to undo it (R4, R5, R9)."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import replace

from palclient.formats.ini import SIZE_LIMIT_BYTES, read_ini
from palclient.formats.source import read_limited
from palclient.redirect.atomic_write import (
    KEEP,
    SCRATCH_PREFIX,
    WriteOptions,
    create_file,
    discard,
    owner_doubt,
    refuse_unwritable,
    replace_file,
)
from palclient.redirect.diff import unified_diff
from palclient.redirect.results import (
    FileChange,
    FileOutcome,
    Splice,
    Status,
    Why,
    failure,
    outcome_of,
    sha256,
    shared,
    spliced,
    with_remarks,
)


def apply_change(
    change: FileChange, run: str, is_wanted: Callable[[], bool], keeping: WriteOptions = KEEP
) -> FileOutcome:
    """Write the change, unless the file was changed since it was planned.

    Blocks for the disk. ``is_wanted`` is called right before the file is replaced; if it returns
    False, the file stays as it is.
    """
    lost: tuple[str, ...] = ()
    try:
        if change.old_sha256 is None:
            _create(change, run)
        else:
            lost = _replace(change, run, is_wanted, keeping)
    except _ChangedError:
        deed = "created" if change.old_sha256 is None else "changed"
        reason = f"somebody else has {deed} the file since it was read"
        return outcome_of(change, Status.SKIPPED, Why.CHANGED_SINCE, reason)
    except _UnwantedError:
        return interrupted_outcome(change)
    except (OSError, ValueError) as error:
        failed = failure(change.path, error)
        return replace(failed, line=change.line, old=change.old, new=change.new)
    return with_remarks(outcome_of(change, Status.CHANGED), (*_link_remark(change), *lost))


def plan_restore(
    history: Sequence[FileChange], keeping: WriteOptions, *, with_diff: bool
) -> FileChange | FileOutcome:
    """Return the change that undoes the changes of one file.

    If the file no longer has what they have written, return its outcome. Blocks for reading it, and
    writes nothing.

    Args:
        history: the changes in their order; some may not have been written.
        keeping: what the file keeps.
        with_diff: False leaves the diff of the change empty.
    """
    first = history[0]
    undo = replace(history[-1].reversed(), new=first.old, new_sha256=first.old_sha256)
    try:
        is_removed = undo.new_sha256 is None and not os.path.lexists(undo.target)
        raw = None if is_removed else _read(undo.target)[0]
        digest = None if raw is None else sha256(raw)
        if digest == undo.new_sha256:
            return replace(outcome_of(undo, Status.RIGHT), old=undo.new)
        splices = None if raw is None else _splices_back(raw, digest, history)
        if raw is None or splices is None:
            reason = "somebody else has changed the file since the run that is to be undone"
            return outcome_of(undo, Status.SKIPPED, Why.CHANGED_SINCE, reason)
        links = refuse_unwritable(undo.target).st_nlink
        doubt = "" if undo.new_sha256 is None else owner_doubt(undo.target, keeping)
        diff = unified_diff(read_ini(raw), spliced(raw, splices), splices) if with_diff else ""
        return replace(
            undo,
            old_sha256=digest,
            splices=shared(splices),
            doubt=doubt,
            diff=shared(diff),
            links=links,
        )
    except (OSError, ValueError) as error:
        return failure(undo.path, error)


def _splices_back(
    raw: bytes, digest: str | None, history: Sequence[FileChange]
) -> tuple[Splice, ...] | None:
    """Return what turns ``raw`` into the content before the first change; None if nothing does."""
    content, undone = raw, list[FileChange]()
    for change in reversed(history):
        if digest == change.new_sha256:
            undone.append(change.reversed())
            before = undone[-1].applied_to(content)
            if before is None:
                return None
            content, digest = before, change.old_sha256 or ""
    if not undone or digest != (history[0].old_sha256 or ""):
        return None
    if len(undone) == 1:
        return undone[0].splices
    return (Splice(start=0, old=raw, new=content),)


def predicted_outcome(change: FileChange) -> FileOutcome:
    """Return the outcome of a successful change, with a warning if success is in doubt."""
    doubt = [f"this file may stay unchanged: {change.doubt}"] if change.doubt else []
    return with_remarks(outcome_of(change, Status.CHANGED), (*_link_remark(change), *doubt))


def _link_remark(change: FileChange) -> tuple[str, ...]:
    if change.links < 2:
        return ()
    names = "another name" if change.links == 2 else f"{change.links - 1} other names"
    return (f"the file has {names} (hard links), which keep the old content",)


def interrupted_outcome(change: FileChange) -> FileOutcome:
    """Return the outcome of a change that was not written before the run ended."""
    reason = "not written, since the run was interrupted"
    return outcome_of(change, Status.FAILED, Why.INTERRUPTED, reason)


def remove_scratch(change: FileChange, run: str) -> None:
    """Remove the scratch file that a killed run may have left."""
    discard(os.path.join(os.path.dirname(change.target), scratch_name(change, run)))


def clean_up(change: FileChange, run: str) -> bool | None:
    """Remove the scratch file of a killed run; return whether it has written the change.

    None if the file has neither the content before nor the one after.
    """
    remove_scratch(change, run)
    digest = None
    try:
        if os.path.lexists(change.target):
            digest = sha256(_read(change.target)[0])
    except (OSError, ValueError):
        return None
    return {change.old_sha256: False, change.new_sha256: True}.get(digest)


def scratch_name(change: FileChange, run: str) -> str:
    """Return the name of the scratch file: the same for a run and for undoing it."""
    return f"{SCRATCH_PREFIX}{run}-{sha256(os.fsencode(change.target))[:12]}.tmp"


def _create(change: FileChange, run: str) -> None:
    content = change.applied_to(b"")
    assert content is not None
    try:
        create_file(change.target, content, scratch=scratch_name(change, run))
    except FileExistsError as error:
        raise _ChangedError from error


def _replace(
    change: FileChange, run: str, is_wanted: Callable[[], bool], keeping: WriteOptions
) -> tuple[str, ...]:
    raw, identity = _read(change.target)
    content = change.applied_to(raw) if sha256(raw) == change.old_sha256 else None
    if content is None:
        raise _ChangedError

    def check_unchanged() -> None:
        if _identity(os.stat(change.target)) != identity:
            raise _ChangedError
        if not is_wanted():
            raise _UnwantedError

    if change.new_sha256 is not None:
        return replace_file(
            change.target,
            content,
            keeping=keeping,
            scratch=scratch_name(change, run),
            before_swap=check_unchanged,
        )
    # Undoing removes a file that the run has created.
    refuse_unwritable(change.target)
    check_unchanged()
    os.unlink(change.target)
    return ()


class _ChangedError(Exception):
    """The file was changed after it was read."""


class _UnwantedError(Exception):
    """The run was interrupted, or has given up this file."""


def _read(path: str) -> tuple[bytes, tuple[int, ...]]:
    with open(path, "rb") as file:
        raw, status = read_limited(file, SIZE_LIMIT_BYTES)
        return raw, _identity(status)


def _identity(status: os.stat_result) -> tuple[int, ...]:
    return (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)
