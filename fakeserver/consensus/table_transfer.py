"""Send a seat table to another node in pieces, outside the vote (E2, E3).

The node that lacks records asks for one piece after another. It builds the new table beside its
own, which stays in force until the last piece is there. So a transfer that fails leaves no trace,
and a piece that comes late or twice changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from fakeserver.consensus.durable_state import DurableState
from fakeserver.model.events import PeerSend
from fakeserver.model.lineage import Lineage, last_common_version, last_version
from fakeserver.model.peer_messages import TableChunkRequest, TableChunkResponse
from palserver.model.roles import Role
from palserver.model.seats import INITIAL_VERSION, Record, RecordVersion, SeatTable

MAX_DIVERGED_RECORDS = 1_000
"""The most local records in one request. A node with more to drop fetches the whole table."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TableSnapshot:
    """What another node lacks, as of its first request, last used at ``used_at``."""

    number: int
    records: tuple[Record, ...]
    lineage: Lineage
    used_at: float


class SnapshotSender:
    """Answers the requests of the other nodes. Each gets all pieces from one snapshot."""

    def __init__(self, durable: DurableState, *, chunk_size: int) -> None:
        self._durable = durable
        self._piece_records = chunk_size
        self._snapshots: dict[Role, TableSnapshot] = {}

    def handle_request(self, ask: TableChunkRequest, now: float) -> TableChunkResponse:
        """Return the piece that is asked for."""
        snapshot = self._snapshots.get(ask.sender)
        if ask.start == 0 and (snapshot is None or snapshot.number < ask.number):
            snapshot = self._take_snapshot(ask, now)
        if snapshot is None or snapshot.number != ask.number:
            return self.reject(ask)
        self._snapshots[ask.sender] = replace(snapshot, used_at=now)
        total = len(snapshot.records)
        if ask.start >= total:
            del self._snapshots[ask.sender]
        return TableChunkResponse(
            **self._durable.message_header(),
            accepted=True,
            number=ask.number,
            start=ask.start,
            total=total,
            records=snapshot.records[ask.start : ask.start + self._piece_records],
            lineage=snapshot.lineage,
        )

    def reject(self, ask: TableChunkRequest) -> TableChunkResponse:
        """Return a reply without a piece."""
        return TableChunkResponse(
            **self._durable.message_header(),
            accepted=False,
            number=ask.number,
            start=ask.start,
            total=0,
            records=(),
            lineage=(),
        )

    def drop_unused(self, *, before: float) -> None:
        """Drop the snapshots of transfers that have been silent since before this moment."""
        for role, snapshot in tuple(self._snapshots.items()):
            if snapshot.used_at < before:
                del self._snapshots[role]

    def _take_snapshot(self, ask: TableChunkRequest, now: float) -> TableSnapshot | None:
        table, lineage = self._durable.table, self._durable.lineage
        if ask.since != INITIAL_VERSION and last_common_version((ask.since,), lineage) != ask.since:
            return None
        known = [table.current_record(record) for record in ask.newer]
        older = [record for record in known if record and record.version <= ask.since]
        return TableSnapshot(
            number=ask.number,
            records=(*older, *_records_since(table, ask.since)),
            lineage=lineage,
            used_at=now,
        )


class SnapshotFetcher:
    """The transfer of another node's table to this one.

    Args:
        durable: This node's state, which the last piece changes.
        source: The other node.
        lineage: The last known lineage of its table.
        number: Above the numbers of all earlier transfers of this node.

    Attributes:
        send_at: When to ask again, because no reply came.
        heard_at: When the last piece came, or the transfer began.
    """

    def __init__(
        self, durable: DurableState, *, source: Role, lineage: Lineage, number: int, now: float
    ) -> None:
        self.source = source
        self.lineage = lineage
        self.send_at = self.last_progress_at = now
        self._durable = durable
        self._number = number
        self._received = 0
        self._since = last_common_version(durable.lineage, lineage)
        self._newer = (
            _records_since(durable.table, self._since) if self._since != INITIAL_VERSION else ()
        )
        if self._since == INITIAL_VERSION or len(self._newer) > MAX_DIVERGED_RECORDS:
            self._since, self._newer = INITIAL_VERSION, ()
        self._table = durable.table

    def request_next_chunk(self, *, retry_at: float) -> PeerSend:
        """Ask for the next piece, and once more at ``again_at`` if it does not come."""
        self.send_at = retry_at
        message = TableChunkRequest(
            **self._durable.message_header(),
            number=self._number,
            since=self._since,
            start=self._received,
            has=self._durable.last_applied,
            newer=() if self._received else self._newer,
        )
        return PeerSend(to=self.source, message=message)

    def is_expected(self, reply: TableChunkResponse) -> bool:
        """Whether this is the reply to the last request, and not a late or repeated one."""
        return reply.number == self._number and reply.start == self._received

    def is_usable(self, reply: TableChunkResponse) -> bool:
        """Whether this is a piece of a table that has everything that the other node promised."""
        return reply.accepted and last_version(reply.lineage) >= last_version(self.lineage)

    def store_chunk(self, piece: TableChunkResponse, now: float) -> bool:
        """Store a piece. Return whether it was the last one: then this node has the table."""
        self.last_progress_at = now
        is_only = len(piece.records) == piece.total
        if not self._received:
            self._table = self._table_for(now, in_place=is_only and not self._newer)
        self._table.apply(piece.records, now)
        self._durable.append_chunk(piece.records, since=None if self._received else self._since)
        self._received += len(piece.records)
        self.send_at = now
        if self._received < piece.total:
            return False
        self._durable.install_table(self._table, piece.lineage)
        return True

    def _table_for(self, now: float, *, in_place: bool) -> SeatTable:
        """The table to which the pieces are added."""
        if self._since == INITIAL_VERSION:
            return SeatTable(self._durable.features, now=now)
        # A copy of 100,000 seats takes 0.1 s. Most nodes lack little, which comes in one piece.
        return self._durable.table if in_place else self._durable.table.copy_without(self._newer)


def _records_since(table: SeatTable, since: RecordVersion) -> tuple[Record, ...]:
    """The records that are newer than ``since``."""
    return tuple([record for record in table.records() if record.version > since])
