"""The log of the seat table as a file (E7).

A header starts each run of the node, and each entry adds one line. A crash can leave an incomplete
last line. Then the node waits longer before it votes (E2). Any other unreadable content is refused.

When the log has grown, the table is copied to a second file, a few records at a time. Meanwhile
each entry goes to both files. Then the second one replaces the first.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any, BinaryIO

from fakeserver.model.events import AdoptPieces, AppendPiece, AppendRecords
from fakeserver.model.lineage import Lineage
from fakeserver.model.table_log import LogEntry, TableLogReplayer
from fakeserver.runtime.state_lines import (
    InvalidStateError,
    check_format,
    encode_line,
    fsync_directory,
    verify_checksum,
    write_all,
)
from palserver.model.record_codec import records_from_json, records_to_json
from palserver.model.seats import Record, RecordVersion, has_borrowed_seat

READ_BATCH_BYTES = 128 * 1024
"""The size of a batch of lines that are read and parsed together."""

COMPACTION_BATCH_SIZE = 200
"""Records that one step of a copy writes: a millisecond or two."""


class TableLogFile:
    """One log. Every method but `flush_copy` is called from the node's own thread.

    Args:
        header: What the first line of each run says: format, cluster, boot, fsync.
        fsync: Flush each entry.
    """

    def __init__(self, path: Path, *, header: Mapping[str, object], fsync: bool) -> None:
        self._path = path
        self._header = header
        self._fsync = fsync
        self._file: BinaryIO | None = None
        self._whole_bytes = 0
        self._is_dirty = False
        self._copy: BinaryIO | None = None
        self._to_copy: Sequence[Record] = ()
        self._copied = 0
        self._lineage: Lineage = ()
        # Whether the log has had borrowed seats, and whether they must still be flushed.
        self._has_borrowed = self._must_flush = False

    # --- reading ----------------------------------------------------------------------------------

    def load(self) -> tuple[Mapping[str, object], TableLogReplayer, bool]:
        """Return the newest header, the table, and whether the end of the log is missing."""
        log, header = TableLogReplayer(), dict[str, object]()
        self._whole_bytes = number = 0
        size = self._path.stat().st_size if self._path.exists() else 0
        for lines in _some_lines(self._path) if size else ():
            contents = [content for line in lines if (content := verify_checksum(line)) is not None]
            if len(contents) < len(lines):
                bad = next(
                    index for index, line in enumerate(lines) if verify_checksum(line) is None
                )
                if self._whole_bytes + sum(map(len, lines[: bad + 1])) < size:
                    raise InvalidStateError(
                        f"The state in {self._path} was altered: line {number + bad + 1} does not"
                        " fit its checksum."
                    )
            for fields in _parsed(contents):
                if "format" in fields:
                    # The cluster is not checked: a fresh node begins its log before it adopts one.
                    check_format(fields, self._path)
                    header = fields
                else:
                    log.apply(_entry(fields))
            self._whole_bytes += sum(map(len, lines[: len(contents)]))
            number += len(lines)
        # The last run may have been killed between a write and its flush.
        self._has_borrowed = self._must_flush = has_borrowed_seat(log.records.values())
        return header, log, self._whole_bytes < size or not header

    # --- writing ----------------------------------------------------------------------------------

    def open(self, *, is_new: bool) -> None:
        """Continue the log after its last complete line, or with ``is_new`` from its start."""
        self.close()
        self._file = open(self._path, "ab", buffering=0)  # noqa: SIM115 - open until ``close``
        self._file.truncate(0 if is_new else self._whole_bytes)
        write_all(self._file, encode_line(self._header))
        self._is_dirty = True

    def append(self, entry: LogEntry) -> None:
        """Add an entry, in one write."""
        if self._file is None:
            raise RuntimeError("call `open` before `append`")
        if isinstance(entry, AdoptPieces):
            self._must_flush |= self._has_borrowed
        elif has_borrowed_seat(entry.records):
            self._has_borrowed = self._must_flush = True
        line = encode_line(_members(entry))
        write_all(self._file, line)
        self._is_dirty = True
        if isinstance(entry, AppendRecords):
            self._lineage = entry.lineage
            if self._copy is not None:
                # `end_copy` flushes it.
                write_all(self._copy, line)
        else:
            # The copy lacks the earlier pieces, and has what the other node's table replaces.
            self.abort_compaction()

    def flush(self) -> None:
        """Flush what was added, if a power cut must not lose it."""
        if self._file is None:
            return
        if self._must_flush or (self._fsync and self._is_dirty):
            os.fsync(self._file.fileno())
        self._is_dirty = self._must_flush = False

    def close(self) -> None:
        """Close the files."""
        self.abort_compaction()
        if self._file is not None:
            self._file.close()
            self._file = None

    # --- compaction -------------------------------------------------------------------------------

    @property
    def _copy_path(self) -> Path:
        return self._path.with_name(f"{self._path.name}.new")

    def start_compaction(self, records: Sequence[Record], lineage: Lineage) -> bool:
        """Start to copy the table. Return False if a copy is being made already."""
        if self._copy is not None:
            return False
        self._copy = open(self._copy_path, "wb", buffering=0)  # noqa: SIM115 - see `close`
        write_all(self._copy, encode_line(self._header))
        self._to_copy, self._copied, self._lineage = records, 0, lineage
        return True

    def copy_next_batch(self) -> bool:
        """Copy the next records. Return whether there are more."""
        if self._copy is None:
            return False
        some = self._to_copy[self._copied : self._copied + COMPACTION_BATCH_SIZE]
        self._copied += len(some)
        entry = AppendRecords(records=tuple(some), lineage=self._lineage)
        write_all(self._copy, encode_line(_members(entry)))
        return self._copied < len(self._to_copy)

    def flush_copy(self) -> None:
        """Flush the copy, in another thread. `end_copy` then takes no time."""
        # The copy may have been dropped.
        with suppress(FileNotFoundError), open(self._copy_path, "r+b") as file:
            os.fsync(file.fileno())

    def finish_compaction(self) -> None:
        """Replace the log by its copy, which has the same state."""
        # While one copy was flushed, it may have been dropped and another one begun.
        if self._copy is None or self._file is None or self._copied < len(self._to_copy):
            return
        # Flush before the rename, or a power cut could leave an incomplete copy as the log.
        if self._fsync or self._has_borrowed:
            os.fsync(self._copy.fileno())
        # Windows cannot rename an open file.
        self._copy.close()
        self._file.close()
        self._copy, self._to_copy = None, ()
        self._copy_path.replace(self._path)
        self._file = open(self._path, "ab", buffering=0)  # noqa: SIM115 - open until ``close``
        if self._fsync or self._has_borrowed:
            fsync_directory(self._path.parent)

    def abort_compaction(self) -> None:
        """Stop copying. The log remains as it is."""
        if self._copy is not None:
            self._copy.close()
            self._copy, self._to_copy = None, ()
            self._copy_path.unlink(missing_ok=True)


# --- entries --------------------------------------------------------------------------------------


def _members(entry: LogEntry) -> dict[str, object]:
    """The JSON members of an entry; `_entry` reads them back."""
    if isinstance(entry, AdoptPieces):
        return {"adopted": entry.lineage}
    records = records_to_json(entry.records)
    if isinstance(entry, AppendRecords):
        return {"lineage": entry.lineage, "records": records}
    return {"since": entry.since, "piece": records}


def _some_lines(path: Path) -> Iterator[list[bytes]]:
    """Read a file in parts. All lines at once would take as much memory as the table."""
    with open(path, "rb") as file:
        while lines := file.readlines(READ_BATCH_BYTES):
            yield lines


def _parsed(contents: Sequence[bytes]) -> Iterator[dict[str, Any]]:
    """Parse the JSON of several lines in one call, in half the time.

    Successive batches of records become one.
    """
    for is_batch, entries in groupby(json.loads(b"[%b]" % b",".join(contents)), key=_is_batch):
        if is_batch:
            batches = list(entries)
            records = [record for batch in batches for record in batch["records"]]
            yield {"records": records, "lineage": batches[-1]["lineage"]}
        else:
            yield from entries


def _is_batch(fields: Mapping[str, Any]) -> bool:
    return "lineage" in fields


def _entry(fields: Mapping[str, Any]) -> LogEntry:
    if "adopted" in fields:
        return AdoptPieces(lineage=_lineage(fields["adopted"]))
    if _is_batch(fields):
        records = records_from_json(fields["records"])
        return AppendRecords(records=records, lineage=_lineage(fields["lineage"]))
    since = fields["since"] and RecordVersion(*fields["since"])
    records = records_from_json(fields["piece"])
    return AppendPiece(records=records, since=since)


def _lineage(value: list[tuple[int, int]]) -> Lineage:
    return tuple([RecordVersion(term, op) for term, op in value])
