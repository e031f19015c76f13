"""Remove old lines from ``debug.log`` and its rotated copies.

A line has no date, so each section that a TIMESTAMP line begins is kept or removed as a whole.
Sections need not be in order, because the clock may have been wrong. The live log is never
rewritten. It is rotated first, and only if it has expired lines, since there are just ten files.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from datetime import date
from functools import partial
from pathlib import Path
from typing import BinaryIO, NamedTuple

from palclient.platforms.file_in_use import call_with_retries, rename_with_retries
from palclient.platforms.files import open_private
from palclient.text.pacing import paced
from palserver import clock
from palserver.background import run_in_background
from palserver.history.usage_counter import local_day
from palserver.retention.free_space import require_free_space
from palserver.state_dir.debug_log import BACKUP_COUNT, TIMESTAMP_LINE, DebugLog

CHUNK_BYTES = 64 * 1024
ROTATION_TIMEOUT_S = 10.0


class Section(NamedTuple):
    """The lines that were logged in one hour. ``day`` is an ISO date, or empty if unknown."""

    start: int
    end: int
    day: str
    hour: bytes


class LogFile(NamedTuple):
    """A log's sections, divided into those that stay and those that have expired."""

    path: Path
    kept: list[Section]
    expired: list[Section]


async def trim_debug_logs(debug_log: DebugLog, first_day: date) -> None:
    """Remove the lines before ``first_day``. Raises OSError after trying every file."""
    errors: list[OSError] = []
    try:
        if await run_in_background(_prepare_rotation, debug_log, first_day):
            debug_log.rotate_now()
            await debug_log.file_writer.catch_up(ROTATION_TIMEOUT_S)
    except OSError as error:
        errors.append(error)
    errors += await run_in_background(_trim_rotated_logs, debug_log, first_day)
    if errors:
        raise errors[0]


def _prepare_rotation(debug_log: DebugLog, first_day: date) -> bool:
    """Return whether the live log must be rotated, and keep that from discarding newer lines."""
    with debug_log.rotation_lock:
        (oldest, next_oldest, *_, live), errors = _scan_logs(debug_log, first_day)
        if not live.expired:
            return False
        _reject_link(live.path)
        # Rotation overwrites the oldest file with the next one, so merge the two.
        if oldest.path.exists() and next_oldest.path.exists():
            if errors:
                raise errors[0]
            _reject_link(oldest.path)
            if oldest.kept:
                _reject_link(next_oldest.path)
                _replace_log(oldest.path, [oldest, next_oldest])
                call_with_retries(next_oldest.path.unlink)
        return True


def _trim_rotated_logs(debug_log: DebugLog, first_day: date) -> list[OSError]:
    """Remove the expired lines from all but the live log, and return the failures."""
    with debug_log.rotation_lock:
        (*rotated, live), errors = _scan_logs(debug_log, first_day)
        _get_temp_path(live.path).unlink(missing_ok=True)  # Left by a pass that was killed.
        # Go from new to old, because a file's first lines can depend on the previous file's date.
        for log in reversed(rotated):
            try:
                if log.expired:
                    _replace_log(log.path, [log])
            except OSError as error:
                errors.append(error)
        if live.expired:
            errors.append(OSError("it could not be rotated; close any program that has it open"))
        return errors


def _scan_logs(debug_log: DebugLog, first_day: date) -> tuple[list[LogFile], list[OSError]]:
    """Return all ten logs, oldest first, and the errors of those that could not be read."""
    suffixes = [*(f".{number}" for number in range(BACKUP_COUNT, 0, -1)), ""]
    logs = []
    errors = []
    sections: list[Section] = []
    for path in (Path(debug_log.baseFilename + suffix) for suffix in suffixes):
        try:
            sections = _read_sections(path, sections[-1:]) if path.is_file() else []
        except OSError as error:
            errors.append(error)
            sections = []
        kept = [section for section in sections if section.day >= first_day.isoformat()]
        expired = [section for section in sections if section.day < first_day.isoformat()]
        logs.append(LogFile(path, kept, expired))
    return logs, errors


def _read_sections(path: Path, previous: Sequence[Section]) -> list[Section]:
    """Split a log into dated sections. ``previous`` has the last one of the next older file."""
    starts: list[Section] = []
    offset = 0
    with path.open("rb") as file:
        for lines in paced(iter(partial(file.readlines, CHUNK_BYTES), [])):
            for line in lines:
                match = b"TIMESTAMP" in line and TIMESTAMP_LINE.match(line.decode(errors="replace"))
                if match:
                    month, day, year = map(int, match.groups())
                    starts.append(Section(offset, 0, f"{year:04}-{month:02}-{day:02}", line[:2]))
                elif not starts:
                    starts.append(Section(0, 0, "", line[:2]))
                offset += len(line)
    ends = [*(section.start for section in starts[1:]), offset]
    sections = [section._replace(end=end) for section, end in zip(starts, ends, strict=False)]
    if sections and not sections[0].day:
        sections[0] = sections[0]._replace(day=_date_first_lines(path, sections, previous))
    return sections


def _date_first_lines(path: Path, sections: Sequence[Section], previous: Sequence[Section]) -> str:
    """Return the latest possible day of the lines before a file's first TIMESTAMP.

    They continue the previous file if their hour matches. Otherwise, that file may be much older.
    """
    today = local_day(clock.wall_s()).isoformat()
    continued = [section for section in previous if section.hour == sections[0].hour]
    days = (section.day for section in (*continued, *sections[1:]) if section.day <= today)
    return next(days, local_day(path.stat().st_mtime).isoformat())


def _replace_log(path: Path, sources: Sequence[LogFile]) -> None:
    """Atomically replace a log with the kept lines of ``sources``. If none, delete it."""
    _reject_link(path)
    kept_bytes = sum(section.end - section.start for log in sources for section in log.kept)
    if not kept_bytes:
        call_with_retries(path.unlink)
        return
    require_free_space(path, kept_bytes)
    temp_path = _get_temp_path(path)
    temp_path.unlink(missing_ok=True)
    try:
        with open(temp_path, "xb", opener=open_private) as output:
            for log in sources:
                _copy_kept_lines(log, output)
            output.flush()
            os.fsync(output.fileno())
        rename_with_retries(os.replace, str(temp_path), str(path))
    finally:
        temp_path.unlink(missing_ok=True)


def _copy_kept_lines(log: LogFile, output: BinaryIO) -> None:
    with log.path.open("rb") as file:
        for section in log.kept:
            file.seek(section.start)
            for remaining in paced(range(section.end - section.start, 0, -CHUNK_BYTES)):
                chunk = file.read(min(CHUNK_BYTES, remaining))
                output.write(chunk)


def _reject_link(path: Path) -> None:
    """Raise OSError for a symbolic link, since replacing it leaves every name in its target."""
    if path.is_symlink():
        raise OSError(f"{path.name} is a symbolic link; replace it with a regular file")


def _get_temp_path(log_path: Path) -> Path:
    return log_path.with_name("debug.log.new")
