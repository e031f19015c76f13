"""Rebuild the seat table by applying the entries of its log in order (E7)."""

from __future__ import annotations

from fakeserver.model.events import AdoptPieces, AppendPiece, AppendRecords
from fakeserver.model.lineage import Lineage
from palserver.model.seats import INITIAL_VERSION, CheckoutTombstone, Record, RecordVersion

LogEntry = AppendRecords | AppendPiece | AdoptPieces


class TableLogReplayer:
    """The state after the entries so far.

    Attributes:
        records: By seat or dead id.
        lineage: The lineage of the table.
        logged: The records of all entries.
    """

    def __init__(self) -> None:
        self.records: dict[object, Record] = {}
        self.lineage: Lineage = ()
        self.log_record_count = 0
        self._pieces: list[Record] = []
        self._since: RecordVersion = INITIAL_VERSION

    def apply(self, entry: LogEntry) -> None:
        """Continue with the next entry."""
        self.log_record_count += 0 if isinstance(entry, AdoptPieces) else len(entry.records)
        if isinstance(entry, AppendRecords):
            self.lineage = entry.lineage
            self._put(entry.records)
        elif isinstance(entry, AppendPiece):
            if entry.since is not None:
                self._pieces, self._since = [], entry.since
            self._pieces += entry.records
        else:
            since = self._since
            self.records = {
                key: record for key, record in self.records.items() if record.version <= since
            }
            self.lineage = entry.lineage
            self._put(self._pieces)
            self._pieces = []

    def _put(self, records: tuple[Record, ...] | list[Record]) -> None:
        known = self.records
        for record in records:
            key = (
                record.id
                if isinstance(record, CheckoutTombstone)
                else (record.feature, record.index)
            )
            old = known.get(key)
            if old is None or old.version < record.version:
                known[key] = record
