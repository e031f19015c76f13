"""Rebuilds the seat table by replaying its log (E7)."""

from __future__ import annotations

from fakeserver.model.events import AdoptPieces, AppendPiece, AppendRecords
from fakeserver.model.lineage import Lineage
from palserver.model.seats import INITIAL_VERSION, CheckoutTombstone, Record, RecordVersion

LogEntry = AppendRecords | AppendPiece | AdoptPieces


class TableLogReplayer:
    """Accumulates the table's state as log entries are applied.

    Attributes:
        records: The newest record of each seat and tombstone.
        lineage: The table's lineage.
        log_record_count: The number of records replayed, including superseded ones.
    """

    def __init__(self) -> None:
        self.records: dict[object, Record] = {}
        self.lineage: Lineage = ()
        self.log_record_count = 0
        self._snapshot_records: list[Record] = []
        self._snapshot_base: RecordVersion = INITIAL_VERSION

    def apply(self, entry: LogEntry) -> None:
        """Replay one log entry to rebuild the seat table.

        Ordinary records apply immediately. Chunks of a peer's snapshot (`AppendPiece`) are buffered
        until their commit marker (`AdoptPieces`), so an interrupted transfer has no effect.
        """
        if not isinstance(entry, AdoptPieces):
            self.log_record_count += len(entry.records)
        if isinstance(entry, AppendRecords):
            self.lineage = entry.lineage  # Advance the log position.
            self._merge(entry.records)
        elif isinstance(entry, AppendPiece):
            if entry.since is not None:  # The first chunk of a new transfer.
                self._snapshot_records = []
                self._snapshot_base = entry.since
            self._snapshot_records += entry.records
        else:
            self._commit_snapshot(entry)

    def _commit_snapshot(self, commit: AdoptPieces) -> None:
        """Replace all changes since the last version shared with a peer by that peer's records."""
        base = self._snapshot_base
        self.records = {
            key: record for key, record in self.records.items() if record.version <= base
        }
        self.lineage = commit.lineage
        self._merge(self._snapshot_records)
        self._snapshot_records = []

    def _merge(self, records: tuple[Record, ...] | list[Record]) -> None:
        """Merge records into the table, keeping the newest version of each seat or tombstone."""
        table = self.records
        for record in records:
            key = (
                record.id
                if isinstance(record, CheckoutTombstone)
                else (record.feature, record.index)
            )
            existing = table.get(key)
            if existing is None or existing.version < record.version:
                table[key] = record
