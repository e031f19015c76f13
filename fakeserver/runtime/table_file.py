"""The seat table's append-only log file (E7).

Each run of the node appends a header, followed by one line per entry. A crash can leave a torn last
line, in which case the node waits longer before voting (E2). Any other corruption is an error.

Compaction copies the table to a second file in small batches. New entries go to both files until
the copy replaces the log.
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
"""The number of records per compaction step, which takes a millisecond or two."""


class TableLogFile:
    """Reads, appends to and compacts the log.

    Only `sync_compacted_file` may run on another thread.

    Args:
        header: The fields of each run's first line: format, cluster, boot and fsync.
        fsync: Whether to flush every entry to disk.
    """

    def __init__(self, path: Path, *, header: Mapping[str, object], fsync: bool) -> None:
        """Set up an append-only log at ``path``, without opening it yet."""
        self._path = path
        self._header = header
        self._fsync = fsync
        self._file: BinaryIO | None = None
        self._valid_bytes = 0  # The length of the log without any torn tail.
        self._is_dirty = False
        # The state of the compaction in progress.
        self._compacted_file: BinaryIO | None = None
        self._records_to_copy: Sequence[Record] = ()
        self._copied_count = 0
        self._lineage: Lineage = ()  # The last logged operation of each term.
        # Seats borrowed for offline use outlast a reboot, so they are flushed even without `fsync`.
        self._has_borrowed_seats = self._fsync_on_next_flush = False

    # --- reading ----------------------------------------------------------------------------------

    def load(self) -> tuple[Mapping[str, object], TableLogReplayer, bool]:
        """Rebuild the seat table by replaying the log.

        Returns the last header, the table, and whether a crash left the log incomplete.
        """
        replayer = TableLogReplayer()
        header = dict[str, object]()
        self._valid_bytes = line_count = 0
        size = self._path.stat().st_size if self._path.exists() else 0
        for lines in _read_line_batches(self._path) if size else ():
            payloads = self._verify_lines(lines, first_number=line_count + 1, file_size=size)
            for fields in _parse_lines(payloads):
                if "format" in fields:
                    # A header. Its cluster ID is not checked, since a new node may adopt another.
                    check_format(fields, self._path)
                    header = fields
                else:
                    replayer.apply(_decode_entry(fields))
            self._valid_bytes += sum(map(len, lines[: len(payloads)]))
            line_count += len(lines)
        # Seats borrowed for offline use must be durable, but the last run may not have synced them.
        self._has_borrowed_seats = self._fsync_on_next_flush = has_borrowed_seat(
            replayer.records.values()
        )
        has_torn_tail = self._valid_bytes < size or not header
        return header, replayer, has_torn_tail

    def _verify_lines(
        self, lines: list[bytes], *, first_number: int, file_size: int
    ) -> list[bytes]:
        """Verify the checksums of the next batch of log lines, and return their JSON payloads.

        A bad last line is a torn write and is skipped. Any other raises InvalidStateError.
        """
        payloads = []
        for index, line in enumerate(lines):
            payload = verify_checksum(line)
            if payload is not None:
                payloads.append(payload)
                continue
            end_offset = self._valid_bytes + sum(map(len, lines[: index + 1]))
            if end_offset < file_size:
                raise InvalidStateError(
                    f"The state in {self._path} is corrupt: line {first_number + index} has an"
                    " invalid checksum."
                )
        return payloads

    # --- writing ----------------------------------------------------------------------------------

    def open(self, *, is_new: bool) -> None:
        """Open the log for appending. Truncate any torn tail, or everything if ``is_new``."""
        self.close()
        self._file = open(self._path, "ab", buffering=0)  # noqa: SIM115 - open until ``close``
        self._file.truncate(0 if is_new else self._valid_bytes)
        write_all(self._file, encode_line(self._header))
        self._is_dirty = True

    def append(self, entry: LogEntry) -> None:
        """Append an entry to the log in one write, and mirror it to any compaction in progress."""
        if self._file is None:
            raise RuntimeError("call `open` before `append`")
        # Seats borrowed for offline use must survive a reboot, so sync entries that affect them.
        if isinstance(entry, AdoptPieces):  # Installs a peer's snapshot.
            self._fsync_on_next_flush |= self._has_borrowed_seats
        elif has_borrowed_seat(entry.records):
            self._has_borrowed_seats = self._fsync_on_next_flush = True
        line = encode_line(_encode_entry(entry))
        write_all(self._file, line)
        self._is_dirty = True
        if isinstance(entry, AppendRecords):
            self._lineage = entry.lineage
            if self._compacted_file is not None:
                # `finish_compaction` flushes this.
                write_all(self._compacted_file, line)
        else:
            # A peer's snapshot is replacing the table, so the compacted copy is obsolete.
            self.abort_compaction()

    def flush(self) -> None:
        """Sync new entries to disk if ``fsync`` is enabled or they affect borrowed seats."""
        if self._file is None:
            return
        if self._fsync_on_next_flush or (self._fsync and self._is_dirty):
            os.fsync(self._file.fileno())
        self._is_dirty = self._fsync_on_next_flush = False

    def close(self) -> None:
        """Close the files."""
        self.abort_compaction()
        if self._file is not None:
            self._file.close()
            self._file = None

    # --- compaction -------------------------------------------------------------------------------

    @property
    def _compacted_path(self) -> Path:
        return self._path.with_name(f"{self._path.name}.new")

    def start_compaction(self, records: Sequence[Record], lineage: Lineage) -> bool:
        """Start writing ``records`` to a new log. Return False if a compaction is under way."""
        if self._compacted_file is not None:
            return False
        self._compacted_file = open(self._compacted_path, "wb", buffering=0)  # noqa: SIM115 - see `close`
        write_all(self._compacted_file, encode_line(self._header))
        self._records_to_copy = records
        self._copied_count = 0
        self._lineage = lineage
        return True

    def copy_next_batch(self) -> bool:
        """Copy the next batch to the compacted log, and return whether any records remain."""
        if self._compacted_file is None:
            return False
        batch = self._records_to_copy[
            self._copied_count : self._copied_count + COMPACTION_BATCH_SIZE
        ]
        self._copied_count += len(batch)
        entry = AppendRecords(records=tuple(batch), lineage=self._lineage)
        write_all(self._compacted_file, encode_line(_encode_entry(entry)))
        return self._copied_count < len(self._records_to_copy)

    def sync_compacted_file(self) -> None:
        """Sync the compacted log on a worker thread, so that `finish_compaction` is fast."""
        # The compaction may have been aborted.
        with suppress(FileNotFoundError), open(self._compacted_path, "r+b") as file:
            os.fsync(file.fileno())

    def finish_compaction(self) -> None:
        """Atomically replace the log with its compacted copy."""
        # During the background flush, the compaction may have been aborted or restarted.
        if (
            self._compacted_file is None
            or self._file is None
            or self._copied_count < len(self._records_to_copy)
        ):
            return
        # Sync before renaming, or a power failure could leave an incomplete log. Borrowed seats
        # must be durable even when `fsync` is off.
        if self._fsync or self._has_borrowed_seats:
            os.fsync(self._compacted_file.fileno())
        # Windows cannot rename an open file.
        self._compacted_file.close()
        self._file.close()
        try:
            self._compacted_path.replace(self._path)
        finally:
            # If the rename fails, the node continues with the old log.
            self._file = open(self._path, "ab", buffering=0)  # noqa: SIM115 - open until ``close``
            self.abort_compaction()
        if self._fsync or self._has_borrowed_seats:
            fsync_directory(self._path.parent)

    def abort_compaction(self) -> None:
        """Delete the partial copy, leaving the log unchanged."""
        if self._compacted_file is not None:
            self._compacted_file.close()
            self._compacted_file = None
            self._records_to_copy = ()
            with suppress(OSError):  # The next compaction overwrites a copy that is locked now.
                self._compacted_path.unlink()


# --- entries --------------------------------------------------------------------------------------


def _encode_entry(entry: LogEntry) -> dict[str, object]:
    if isinstance(entry, AdoptPieces):
        return {"adopted": entry.lineage}
    records = records_to_json(entry.records)
    if isinstance(entry, AppendRecords):
        return {"lineage": entry.lineage, "records": records}
    return {"since": entry.since, "piece": records}


def _read_line_batches(path: Path) -> Iterator[list[bytes]]:
    """Yield lines in batches, because reading them all would take as much memory as the table."""
    with open(path, "rb") as file:
        while lines := file.readlines(READ_BATCH_BYTES):
            yield lines


def _parse_lines(payloads: Sequence[bytes]) -> Iterator[dict[str, Any]]:
    """Parse JSON log lines, merging consecutive appends into one entry for faster replay."""
    # Parsing all lines as one array takes half the time.
    all_entries = json.loads(b"[%b]" % b",".join(payloads))
    for is_append, entries in groupby(all_entries, key=_is_append):
        if is_append:
            appends = list(entries)
            records = [record for entry in appends for record in entry["records"]]
            # The last entry has the resulting log position ("lineage").
            yield {"records": records, "lineage": appends[-1]["lineage"]}
        else:
            yield from entries


def _is_append(fields: Mapping[str, Any]) -> bool:
    return "lineage" in fields


def _decode_entry(fields: Mapping[str, Any]) -> LogEntry:
    if "adopted" in fields:
        return AdoptPieces(lineage=_decode_lineage(fields["adopted"]))
    if _is_append(fields):
        records = records_from_json(fields["records"])
        return AppendRecords(records=records, lineage=_decode_lineage(fields["lineage"]))
    since = fields["since"] and RecordVersion(*fields["since"])
    records = records_from_json(fields["piece"])
    return AppendPiece(records=records, since=since)


def _decode_lineage(value: list[tuple[int, int]]) -> Lineage:
    return tuple([RecordVersion(term, op) for term, op in value])
