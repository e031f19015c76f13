"""Apply a planned change to its file, or plan to undo it (R4, R5, R9)."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from palclient.formats.ini import SIZE_LIMIT_BYTES, read_ini
from palclient.platforms.atomic_write import (
    DEFAULTS,
    SCRATCH_PREFIX,
    WriteOptions,
    check_owner,
    clean_up_scratch,
    create_file,
    ensure_writable,
    is_last_copy,
    replace_file,
)
from palclient.platforms.cifs import is_on_cifs
from palclient.platforms.file_in_use import open_with_retries, retry_while_locked
from palclient.redirect.diff import format_diff
from palclient.redirect.registry_values import plan_value_restore, read_value_digest, write_value
from palclient.redirect.results import (
    Advisory,
    FileChange,
    FileOutcome,
    Splice,
    Status,
    ValueChange,
    Why,
    apply_splices,
    intern,
    make_failure_outcome,
    make_outcome,
    sha256,
    with_warnings,
)
from palclient.text.source import read_limited


def apply_change(
    change: FileChange, run_id: str, is_wanted: Callable[[], bool], options: WriteOptions = DEFAULTS
) -> FileOutcome:
    """Write a planned change, unless the file has been modified since it was planned.

    Blocks on disk I/O. ``is_wanted`` is called just before the file is replaced, and cancels the
    write by returning False.
    """
    if isinstance(change, ValueChange):
        return write_value(change, is_wanted) or make_interrupted_outcome(change)
    is_new_file = change.old_sha256 is None
    write_warnings: tuple[str, ...] = ()
    try:
        if is_new_file:
            _create_target(change, run_id)
            change = replace(change, warnings=change.warnings + check_readable(change.target))
        else:
            write_warnings = _update_target(change, run_id, is_wanted, options)
    except _ConcurrentModificationError:
        action = "created" if is_new_file else "changed"
        reason = f"somebody else has {action} the file since it was read"
        return make_outcome(change, Status.SKIPPED, Why.CHANGED_SINCE, reason)
    except _WriteCancelledError:
        return make_interrupted_outcome(change)
    except (OSError, ValueError) as error:
        failure = make_failure_outcome(change.path, error)
        return replace(failure, line=change.line, old=change.old, new=change.new)
    warnings = (*_warn_about_hard_links(change), *write_warnings)
    return with_warnings(make_outcome(change, Status.CHANGED), warnings)


def check_readable(path: str) -> tuple[Advisory, ...]:
    """Return a warning if other users cannot read the file that was just created."""
    with suppress(OSError):
        mode = stat.S_IMODE(os.stat(path).st_mode)
        if not mode & stat.S_IROTH:
            readers = "owner and group" if mode & stat.S_IRGRP else "owner"
            message = (
                f"The new file is only readable by its {readers} (mode {mode:04o}; check the"
                " umask). If other users run the application, fix this with chmod a+r."
            )
            return (Advisory(line=1, column=1, message=message),)
    return ()


def plan_restore(
    history: Sequence[FileChange], options: WriteOptions, *, with_diff: bool
) -> FileChange | FileOutcome:
    """Plan the change that restores one file to its original content, without writing anything.

    Returns an outcome instead if the file is already restored, was modified by someone else, or
    cannot be written. Blocks while it reads the file.

    Args:
        history: the file's changes, oldest first. Some may never have been written.
        options: which attributes of the file to preserve.
        with_diff: whether to compute the diff.
    """
    first = history[0]
    if isinstance(first, ValueChange):
        return plan_value_restore(history, with_diff=with_diff)
    undo = replace(history[-1].reversed(), new=first.old, new_sha256=first.old_sha256)
    deletes_file = undo.new_sha256 is None
    try:
        is_deleted = deletes_file and not os.path.lexists(undo.target)
        raw = None if is_deleted else _read_file(undo.target)[0]
        digest = None if raw is None else sha256(raw)
        if digest == undo.new_sha256:
            return replace(make_outcome(undo, Status.RIGHT), old=undo.new)
        splices = None if raw is None else _compute_undo_splices(raw, digest, history)
        if raw is None or splices is None:
            reason = "somebody else has changed the file since the run that is to be undone"
            reason += f"; before that run, its SERVERNAME was {first.old or 'not set'}"
            return make_outcome(undo, Status.SKIPPED, Why.CHANGED_SINCE, reason)
        link_count = ensure_writable(undo.target).st_nlink
        owner_problem = "" if deletes_file else check_owner(undo.target, options)
        diff = format_diff(read_ini(raw), apply_splices(raw, splices), splices) if with_diff else ""
        return replace(
            undo,
            old_sha256=digest,
            splices=intern(splices),
            doubt=owner_problem,
            diff=intern(diff),
            links=link_count,
        )
    except (OSError, ValueError) as error:
        return make_failure_outcome(undo.path, error)


def _compute_undo_splices(
    raw: bytes, digest: str | None, history: Sequence[FileChange]
) -> tuple[Splice, ...] | None:
    """Return the byte edits that revert ``raw`` to its content before the first change.

    Returns None if the digests show that ``history`` did not produce ``raw``.
    """
    content = raw
    reversals: list[FileChange] = []
    for change in reversed(history):
        if digest != change.new_sha256:
            continue  # This change was planned but never written.
        reversal = change.reversed()
        previous_content = reversal.applied_to(content)
        if previous_content is None:
            return None
        reversals.append(reversal)
        content = previous_content
        digest = change.old_sha256 or ""
    original_digest = history[0].old_sha256 or ""
    if not reversals or digest != original_digest:
        return None
    if len(reversals) == 1:
        return reversals[0].splices
    # Offsets from different versions cannot be combined, so replace the whole content.
    return (Splice(start=0, old=raw, new=content),)


def predict_outcome(change: FileChange) -> FileOutcome:
    """Return the expected outcome of a change, with a warning if it is likely to fail."""
    warnings = list(_warn_about_hard_links(change))
    if change.doubt:
        warnings.append(f"this file may stay unchanged: {change.doubt}")
    return with_warnings(make_outcome(change, Status.CHANGED), warnings)


def _warn_about_hard_links(change: FileChange) -> tuple[str, ...]:
    if change.links < 2:
        return ()
    links = "another hard link" if change.links == 2 else f"{change.links - 1} other hard links"
    return (f"the file has {links}, which will keep the old content",)


def make_interrupted_outcome(change: FileChange) -> FileOutcome:
    """Return the outcome of a change that was canceled before it was written."""
    reason = "not written, since the run was interrupted"
    return make_outcome(change, Status.FAILED, Why.INTERRUPTED, reason)


def remove_temp_file(change: FileChange, run_id: str) -> None:
    """Remove the temporary file that a killed run may have left, unless it is the last copy."""
    if isinstance(change, ValueChange):
        return
    temp_path = os.path.join(os.path.dirname(change.target), get_temp_file_name(change, run_id))
    is_new_file = change.old_sha256 is None
    if is_new_file or not is_last_copy(temp_path, change.target):
        clean_up_scratch(temp_path, change.target)


def clean_up_killed_change(change: FileChange, run_id: str) -> bool | None:
    """Remove a killed run's temporary file, and return whether the change was written.

    Returns None if the file is unreadable, or has neither the old nor the new content.
    """
    remove_temp_file(change, run_id)
    digest = None
    try:
        if isinstance(change, ValueChange):
            digest = read_value_digest(change)
        elif os.path.lexists(change.target):
            content, _ = _read_file(change.target)
            digest = sha256(content)
    except (OSError, ValueError):
        return None
    if digest == change.new_sha256:
        return True
    if digest == change.old_sha256:
        return False
    return None


def get_temp_file_name(change: FileChange, run_id: str) -> str:
    """Return a deterministic temporary file name, so that a later run can clean it up."""
    return f"{SCRATCH_PREFIX}{run_id}-{sha256(os.fsencode(change.target))[:12]}.tmp"


def _create_target(change: FileChange, run_id: str) -> None:
    content = change.applied_to(b"")
    assert content is not None
    try:
        create_file(change.target, content, scratch=get_temp_file_name(change, run_id))
    except FileExistsError as error:
        raise _ConcurrentModificationError from error


def _update_target(
    change: FileChange, run_id: str, is_wanted: Callable[[], bool], options: WriteOptions
) -> tuple[str, ...]:
    """Atomically replace or delete the target file, and return any warnings."""
    raw, fingerprint = _read_file(change.target)
    content = change.applied_to(raw) if sha256(raw) == change.old_sha256 else None
    if content is None:
        raise _ConcurrentModificationError

    def check_can_commit() -> None:
        if _has_changed(change.target, raw, fingerprint):
            raise _ConcurrentModificationError
        if not is_wanted():
            raise _WriteCancelledError

    if change.new_sha256 is not None:
        return replace_file(
            change.target,
            content,
            options=options,
            scratch=get_temp_file_name(change, run_id),
            may_overwrite=False,
            before_swap=check_can_commit,
        )
    # Without a new digest, this change undoes the creation of the file.
    ensure_writable(change.target)
    for attempt in retry_while_locked():
        with attempt:
            check_can_commit()
            os.unlink(change.target)
    return ()


class _ConcurrentModificationError(Exception):
    """The file was changed after it was read."""


class _WriteCancelledError(Exception):
    """The run was interrupted, or this file has timed out."""


def _read_file(path: str) -> tuple[bytes, tuple[int, ...]]:
    with open_with_retries(path) as file:
        raw, status = read_limited(file, SIZE_LIMIT_BYTES)
        return raw, _get_fingerprint(status)


def _has_changed(path: str, raw: bytes, fingerprint: tuple[int, ...]) -> bool:
    """Return whether a file has changed since `_read_file` returned these values."""
    if _get_fingerprint(os.stat(path)) == fingerprint:
        return False
    # For an unchanged file, cifs can report its own modification time and later the server's.
    return not is_on_cifs(path) or _read_file(path)[0] != raw


def _get_fingerprint(status: os.stat_result) -> tuple[int, ...]:
    return (status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)
