"""Past runs: list their journals, and clean up after those that were killed (R5)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, groupby, islice, starmap
from operator import itemgetter
from typing import BinaryIO

from palclient.errors import ConfigError
from palclient.platforms.files import make_private_directory, try_lock
from palclient.redirect.apply import clean_up_killed_change
from palclient.redirect.file_batches import MAX_JOBS, BatchLimits, NumberedChange, run_changes
from palclient.redirect.journal_reader import (
    ChangeState,
    JournalContent,
    group_by_file,
    read_journal,
)
from palclient.redirect.results import FileOutcome
from palclient.redirect.undo_journal import (
    UNDO_EVENTS,
    append_lines,
    encode_event,
    encode_state,
    get_journal_directory,
    new_journal_path,
)
from palclient.redirect.worker_pool import TimeoutWorkerPool

_MAX_RUNS = 1000  # Older runs are ignored.
_CLEAN_ENDING = b'"unsure": []}\n'  # how a journal ends if its run left no temporary files
_CLEANUP_LIMITS = BatchLimits(jobs=MAX_JOBS, path_timeout=2.0)
_STATE_BY_CLEANUP_RESULT: dict[object, ChangeState] = {
    True: ChangeState.WRITTEN,
    False: ChangeState.UNTOUCHED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSummary:
    """A past run, as listed by ``--journals``.

    Attributes:
        journal: the path of its journal.
        began: its start time in UTC, in RFC 3339 format.
        written: the number of files changed or, after an undo, restored.
        files: the number of files that it planned to change or restore.
        state: ``complete``, ``incomplete``, ``interrupted``, ``undone`` or ``partly undone``.
    """

    journal: str
    began: str
    written: int
    files: int
    state: str


def register_run(journal: str, run_id: str) -> None:
    """Record the path of a journal outside the state directory, so that `list_runs` finds it."""
    # Best effort: a failure here must not stop the run.
    with suppress(OSError, ValueError, ConfigError):
        pointer = f"{os.path.splitext(new_journal_path(run_id))[0]}.path"
        make_private_directory(os.path.dirname(pointer))
        with open(pointer, "xb") as file:
            file.write(os.fsencode(os.path.abspath(journal)))


def list_runs() -> tuple[RunSummary, ...]:
    """Return the runs that still have a journal, newest first. Raises OSError or ConfigError."""
    runs = []
    for path in _list_journals():
        with suppress(ConfigError):
            runs.append(_summarize_run(path, read_journal(path)))
    return tuple(runs)


def clean_up_killed_runs() -> tuple[RunSummary, ...]:
    """Remove the temporary files left by killed runs, and return summaries of those runs.

    This may block for a few seconds if the files are on an offline machine. In that case, the
    journal records them, and the next call tries once more.
    """
    # Use a pool with timeouts, because a journal may be on an offline share.
    pool: TimeoutWorkerPool[str, bool] = _CLEANUP_LIMITS.pool(
        lambda path, _: _needs_cleanup(path), path_of=str
    )
    # The journal directory may be unreadable after a run with sudo, or the user may have no home.
    with suppress(OSError, ConfigError):
        pool.add_all(_list_journals())
    unfinished_journals = sorted(path for path, result in pool.results() if result is True)
    killed_runs = []
    for path in unfinished_journals:
        with suppress(ConfigError, OSError), open(path, "r+b") as file:
            # The lock excludes active runs and concurrent undos.
            if try_lock(file):
                content = read_journal(path, locked_file=file)
                # Only an end record has a list of unresolved changes (the "unsure" field).
                has_end_record = content.event.get("unsure") is not None
                summary = _summarize_run(path, _clean_up_run(file, content))
                if not has_end_record:
                    killed_runs.append(summary)
    return tuple(killed_runs)


def _clean_up_run(file: BinaryIO, content: JournalContent) -> JournalContent:
    """Remove a killed run's temporary files, and complete its journal with what it had written."""
    event = content.event.get("event", "interrupted")
    is_undo = event in UNDO_EVENTS
    changes = _list_restores(content) if is_undo else content.changes
    # An earlier cleanup, or the run's own end record, lists the changes still to be checked.
    is_first_attempt = content.event.get("unsure") is None
    if not is_first_attempt:
        retry_numbers = set(content.event["unsure"] or ())
        tasks = [(number, change) for number, change in changes if number in retry_numbers]
    elif is_undo:
        tasks = changes
    else:
        tasks = [task for task in changes if content.states[task[0]] == ChangeState.OPEN]

    states = bytearray(content.states)
    resolved: list[tuple[int, ChangeState]] = []
    timed_out: list[int] = []
    written = _count_written_changes(content)
    for number, result in run_changes(
        tasks, lambda task, _: clean_up_killed_change(task[1], content.run), _CLEANUP_LIMITS
    ):
        # A timeout yields a FileOutcome. Retry it only once, so that a decommissioned machine does
        # not delay every future run.
        if isinstance(result, FileOutcome) and is_first_attempt:
            timed_out.append(number)
            continue
        state = _STATE_BY_CLEANUP_RESULT.get(result, ChangeState.UNKNOWN)
        states[number] = state
        resolved.append((number, state))
        if state is ChangeState.WRITTEN:
            written += 1

    file_count = len(changes) if is_first_attempt else int(content.event["files"])
    end_record = encode_event(
        event, written_count=written, planned_count=file_count, unresolved_changes=timed_out
    )
    if is_undo:
        append_lines(file, [end_record])
        return replace(content, event=end_record)
    append_lines(file, chain(starmap(encode_state, resolved), [end_record]))
    return replace(content, event=end_record, states=bytes(states))


def _list_restores(content: JournalContent) -> list[NumberedChange]:
    """Return the change that restores each file in a journal."""
    return [
        (number, replace(history[-1].reversed(), new_sha256=history[0].old_sha256))
        for number, history in group_by_file(content.changes)
    ]


def _count_written_changes(content: JournalContent) -> int:
    """Return the number of written changes, according to the journal."""
    return int(content.event.get("written", content.states.count(ChangeState.WRITTEN)))


def _count_distinct_files(content: JournalContent) -> tuple[int, int]:
    """Return the numbers of distinct files that a journal's runs wrote and planned to write."""
    planned = 0
    written = 0
    # Runs that share a journal may have changed the same file more than once.
    for _, file_changes in groupby(content.targets, itemgetter(0)):
        planned += 1
        if any(content.states[number] == ChangeState.WRITTEN for _, number in file_changes):
            written += 1
    # If the disk was full, some writes are in the final total but have no record of their own.
    unrecorded = _count_written_changes(content) - content.states.count(ChangeState.WRITTEN)
    return min(planned, written + unrecorded), planned


def _summarize_run(path: str, content: JournalContent) -> RunSummary:
    """Derive a run's file counts and overall state from the last event in its journal."""
    event = content.event.get("event", "interrupted")
    # For an undo, these are the numbers of files restored and to be restored.
    processed = _count_written_changes(content)
    total = content.event.get("files", len(content.changes))
    if event in {"ended", "interrupted"}:
        # Not an undo. Runs that share a journal may change a file twice, so count each file once.
        processed, total = _count_distinct_files(content)
    if event == "ended":
        state = "complete" if processed == total else "incomplete"
    elif event == "undone":
        state = "undone" if processed == total else "partly undone"
    elif event == "undoing":
        state = "partly undone"
    else:
        state = event
    return RunSummary(
        journal=path, began=content.began, written=processed, files=total, state=state
    )


def _list_journals() -> Iterator[str]:
    """Yield the paths of the newest journals, whether they still exist or not."""
    directory = get_journal_directory()
    names = sorted(os.listdir(directory), reverse=True) if directory.is_dir() else []
    seen = set[str]()
    for name in islice(names, _MAX_RUNS):
        file = directory / name
        # A .path file contains the location of a journal that is stored elsewhere.
        path = os.fsdecode(file.read_bytes() if file.suffix == ".path" else file)
        # Several runs may have appended to the same journal.
        if path not in seen:
            seen.add(path)
            yield path


def _needs_cleanup(path: str) -> bool:
    """Return whether a journal exists and does not end with the record of a clean finish."""
    try:
        with open(path, "rb") as file:
            file.seek(-min(len(_CLEAN_ENDING), os.fstat(file.fileno()).st_size), os.SEEK_END)
            return file.read() != _CLEAN_ENDING
    except (OSError, ValueError):
        return False
