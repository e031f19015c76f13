"""Send a seat table to another node in pieces, outside the vote (E2, E3).

The node that lacks records asks for one piece after another. It builds the new table beside its
own, which stays in force until the last piece is there. So a transfer that fails leaves no trace,
and a piece that comes late or twice changes nothing.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from fakeserver.consensus.durable_state import DurableState
from fakeserver.model.events import PeerSend
from fakeserver.model.lineage import Lineage, agreement, position
from fakeserver.model.peer_messages import TableAsk, TableReply
from palserver.model.roles import Role
from palserver.model.seats import FRESH, Record, Table, Version

NEWER_LIMIT = 1_000
"""The most local records in one request. A node with more to drop fetches the whole table."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """What another node lacks, as of its first request, last used at ``used_at``."""

    number: int
    records: tuple[Record, ...]
    lineage: Lineage
    used_at: float


class TableSource:
    """Answers the requests of the other nodes. Each gets all pieces from one snapshot."""

    def __init__(self, durable: DurableState, *, piece_records: int) -> None:
        self._durable = durable
        self._piece_records = piece_records
        self._snapshots: dict[Role, Snapshot] = {}

    def reply(self, ask: TableAsk, now: float) -> TableReply:
        """Return the piece that is asked for."""
        snapshot = self._snapshots.get(ask.sender)
        if ask.start == 0 and (snapshot is None or snapshot.number < ask.number):
            snapshot = self._take_snapshot(ask, now)
        if snapshot is None or snapshot.number != ask.number:
            return self.refuse(ask)
        self._snapshots[ask.sender] = replace(snapshot, used_at=now)
        total = len(snapshot.records)
        if ask.start >= total:
            del self._snapshots[ask.sender]
        return TableReply(
            **self._durable.header(),
            accepted=True,
            number=ask.number,
            start=ask.start,
            total=total,
            records=snapshot.records[ask.start : ask.start + self._piece_records],
            lineage=snapshot.lineage,
        )

    def refuse(self, ask: TableAsk) -> TableReply:
        """Return a reply without a piece."""
        return TableReply(
            **self._durable.header(),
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

    def _take_snapshot(self, ask: TableAsk, now: float) -> Snapshot | None:
        table, lineage = self._durable.table, self._durable.lineage
        if ask.since != FRESH and agreement((ask.since,), lineage) != ask.since:
            return None
        known = [table.known(record) for record in ask.newer]
        older = [record for record in known if record and record.version <= ask.since]
        return Snapshot(
            number=ask.number,
            records=(*older, *_records_since(table, ask.since)),
            lineage=lineage,
            used_at=now,
        )


class TableFetch:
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
        self.send_at = self.heard_at = now
        self._durable = durable
        self._number = number
        self._received = 0
        self._since = agreement(durable.lineage, lineage)
        self._newer = _records_since(durable.table, self._since) if self._since != FRESH else ()
        if self._since == FRESH or len(self._newer) > NEWER_LIMIT:
            self._since, self._newer = FRESH, ()
        self._table = durable.table

    def ask(self, *, again_at: float) -> PeerSend:
        """Ask for the next piece, and once more at ``again_at`` if it does not come."""
        self.send_at = again_at
        message = TableAsk(
            **self._durable.header(),
            number=self._number,
            since=self._since,
            start=self._received,
            has=self._durable.in_step,
            newer=() if self._received else self._newer,
        )
        return PeerSend(to=self.source, message=message)

    def is_answered_by(self, reply: TableReply) -> bool:
        """Whether this is the reply to the last request, and not a late or repeated one."""
        return reply.number == self._number and reply.start == self._received

    def can_take(self, reply: TableReply) -> bool:
        """Whether this is a piece of a table that has everything that the other node promised."""
        return reply.accepted and position(reply.lineage) >= position(self.lineage)

    def take(self, piece: TableReply, now: float) -> bool:
        """Store a piece. Return whether it was the last one: then this node has the table."""
        self.heard_at = now
        is_only = len(piece.records) == piece.total
        if not self._received:
            self._table = self._table_for(now, in_place=is_only and not self._newer)
        self._table.apply(piece.records, now)
        self._durable.add_piece(piece.records, since=None if self._received else self._since)
        self._received += len(piece.records)
        self.send_at = now
        if self._received < piece.total:
            return False
        self._durable.adopt(self._table, piece.lineage)
        return True

    def _table_for(self, now: float, *, in_place: bool) -> Table:
        """The table to which the pieces are added."""
        if self._since == FRESH:
            return Table(self._durable.features, now=now)
        # A copy of 100,000 seats takes 0.1 s. Most nodes lack little, which comes in one piece.
        return self._durable.table if in_place else self._durable.table.without(self._newer)


def _records_since(table: Table, since: Version) -> tuple[Record, ...]:
    """The records that are newer than ``since``."""
    return tuple([record for record in table.records() if record.version > since])
