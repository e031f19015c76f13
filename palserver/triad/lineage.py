"""Tell which writes a seat table has, so that a server notices when etcd has lost some.

etcd's revisions cannot tell that: after a snapshot is restored, they are used a second time. So
each write to the table stores an id of its own (`WriteId`), and each election records at which
write the term before it has ended (`TableMeta`). The class `Lineage` holds both.

The fields of `TableMeta`, and the order of the fields of `WriteId`, are a stored format.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import NamedTuple

from palserver.store.seat_file import CLOCK_TERMS_LIMIT, RESTORED_TERMS, TERM_S

SCHEMA = 1
TABLE = "table/"
"""The prefix of the etcd keys that hold the seat table."""

LAST_WRITE = TABLE + "mark"
"""The key in etcd with the `WriteId` of the last write to the table. Each write replaces it."""

META = TABLE + "meta"
SIZE = TABLE + "size"
"""The etcd key that says how many other keys the master's last write of seats has changed.

A standby compares this number with the changes that it has received, and so notices when etcd has
reported only a part of a write. Release 0.2 does not write this key.
"""

HISTORY_TERMS = 100
"""How many earlier terms, and how many earlier masters, a seat table remembers."""

EARLIEST_S = 1_767_225_600.0
"""The start of 2026, which is assumed as a seat table's creation time if it records none."""


class WriteId(NamedTuple):
    """Identifies one write to the seat table. The default stands for a table without any write.

    Attributes:
        term: The number of the term in which it was written.
        writes: Its number within the term; 0 is the election itself.
        token: The election token of that term.
        op: The serial number of the master's last decision, such as a grant, that this write
            stores.
        is_repair: Whether the write brings back seats that etcd had lost, from a server's local
            copy. A standby that sees such a write loads the whole table again.
    """

    term: int = 0
    writes: int = 0
    token: str = ""
    op: int = 0
    is_repair: bool = False

    def encode(self) -> bytes | None:
        """Return this id as it is stored in etcd; None for a table without any write."""
        return json.dumps(self).encode() if self.token else None


@dataclass(frozen=True, slots=True, kw_only=True)
class TableMeta:
    """The facts about a seat table that change only in an election, or when lost seats come back.

    Times are seconds since 1970.

    Attributes:
        cluster: The cluster id, by which clients tell this triad from another one.
        founded_s: When the cluster id was made. If two tables are merged, the older id stays.
        history: Where each earlier term has ended. It maps the term's election token to ``[term,
            number of its last write]``.
        forgotten: The highest term that was dropped from ``history``, which keeps only 100 terms.
        servers: The ids of the servers in the last master's license. It is empty if the table comes
            from a single server.
        repaired_s: When a server last brought back seats that etcd had lost.
        merged_s: When the table of a single server was last added to the table of a triad.
        masters: The servers that have been master, so that a report can warn when the usage history
            of one of them is missing. It maps the id of a server's history file to the server's
            name and the time at which it stopped being master. That time is 0 for the latest
            master.
    """

    schema: int = SCHEMA
    cluster: str = ""
    founded_s: float = 0.0
    history: Mapping[str, list[int]] = field(default_factory=dict)
    forgotten: int = -1
    servers: list[str] = field(default_factory=list)
    repaired_s: float = 0.0
    merged_s: float = 0.0
    masters: Mapping[str, tuple[str, float]] = field(default_factory=dict)


class Lineage(NamedTuple):
    """Which writes a seat table has: its last write, and the last write of each earlier term."""

    last_write: WriteId = WriteId()
    meta: TableMeta = TableMeta()

    def updated(self, rows: Mapping[str, bytes | None]) -> Lineage:
        """Return a new `Lineage` with the last write and the `TableMeta` that are in ``rows``.

        ``rows`` are changed keys and values from etcd. What they do not contain stays as it is.
        Raises ValueError or TypeError for rows that this release cannot read.
        """
        write_id, meta = self
        if value := rows.get(META):
            members = dict(json.loads(value))
            if members.get("schema") != SCHEMA:
                raise ValueError(f"schema {members.get('schema')}; this version reads {SCHEMA}")
            meta = TableMeta(**members)
        if value := rows.get(LAST_WRITE):
            write_id = WriteId(*json.loads(value))
        return Lineage(write_id, meta)

    def rows(self) -> dict[str, bytes | None]:
        """Return the etcd keys and values that store the table's last write and its `TableMeta`."""
        return {LAST_WRITE: self.last_write.encode(), META: json.dumps(asdict(self.meta)).encode()}

    def contains(self, write_id: WriteId) -> bool:
        """Whether the seat table has the write with this id.

        This is how a server notices that etcd has lost data. For example, etcd's table says that
        term 4 has ended with write 17, but the server's local copy has write 18 of term 4.

        A write from a term that is too old to be remembered counts as contained. Otherwise a server
        that was away for long would bring back seats that were returned since.
        """
        if not write_id.token or write_id.term <= self.meta.forgotten:
            return True
        return self._history().get(write_id.token, [0, -1])[1] >= write_id.writes

    def follows(self, last: Lineage) -> bool:
        """Whether this table is exactly one write ahead of the table ``last``.

        Write 17 of term 4 is followed by write 18 of term 4, or by the election of term 5.
        """
        write_id = self.last_write
        before = last.last_write
        if write_id.token == before.token:
            return write_id.writes == before.writes + 1
        is_next = write_id.writes == 0 and write_id.term == before.term + 1
        ended = self.meta.history.get(before.token)
        # An election writes two rows, and a watch can lose the one with the `TableMeta`. After the
        # first election, the standby's copy would then have no cluster id. If that copy were later
        # written back to etcd, the triad would get a new cluster id.
        has_meta = ended == [before.term, before.writes] if before.token else self.meta.cluster
        return is_next and bool(has_meta)

    def term_after_restore(self, wall_s: float) -> int:
        """Return the term with which a triad goes on after etcd has lost data.

        Running clients ignore a master with a lower term than they have seen, and this table may be
        from a backup that lacks the latest terms. So the result is at least 1,000 above the table's
        last term. It also grows with the present time ``wall_s``. When the same backup is restored
        a second time, the triad thus gets a higher term than the first time.
        """
        by_clock = int(wall_s - (self.meta.founded_s or EARLIEST_S)) // TERM_S
        return max(self.last_write.term, min(by_clock, CLOCK_TERMS_LIMIT)) + RESTORED_TERMS

    def elected(self, term: int, servers: list[str], wall_s: float, copied: TableMeta) -> Lineage:
        """Return the `Lineage` that a server writes to etcd to become master of the new ``term``.

        Args:
            term: The number of the new term, which gets a new election token.
            servers: The ids of the three servers in this server's license.
            wall_s: The present time.
            copied: The facts about this server's local copy of the seat table. When etcd is new and
                has no cluster id, it gets the cluster id of that copy, so that clients recognize
                the triad and keep their seats.
        """
        terms = sorted(self._history().items(), key=lambda item: item[1])
        dropped = [each for _, (each, _) in terms[:-HISTORY_TERMS]]
        meta = replace(
            self.meta,
            history=dict(terms[-HISTORY_TERMS:]),
            forgotten=max([self.meta.forgotten, *dropped]),
            servers=servers,
        )
        if not meta.cluster:
            first = (
                copied
                if copied.cluster
                else TableMeta(cluster=secrets.token_hex(16), founded_s=wall_s)
            )
            meta = replace(meta, cluster=first.cluster, founded_s=first.founded_s)
        return Lineage(WriteId(term=term, token=secrets.token_hex(6)), meta)

    def served_by(self, history: str, name: str, wall_s: float) -> Lineage:
        """Return a new `Lineage` that records the server ``name`` as master from ``wall_s`` on.

        ``history`` is the id of that server's usage history. With this record, ``palserver report``
        can warn when the history of a former master is missing.
        """
        masters = sorted(self.meta.masters.items(), key=lambda item: item[1][1] or wall_s)
        ended = {key: (who, until_s or wall_s) for key, (who, until_s) in masters[-HISTORY_TERMS:]}
        return self._replace(meta=replace(self.meta, masters=ended | {history: (name, 0.0)}))

    def merged(self, other: Lineage, wall_s: float) -> TableMeta:
        """Return the `TableMeta` of this seat table after the table ``other`` was added to it.

        ``other`` is the local copy from which a server has brought back seats that etcd lacked.
        """
        history = dict(self.meta.history)
        for token, end in Lineage._history(other).items():
            history[token] = max(end, history.get(token, end))
        both = [*self.meta.masters.items(), *other.meta.masters.items()]
        masters = dict(sorted(both, key=lambda item: item[1][1] or wall_s))
        older = min(self.meta, other.meta, key=lambda meta: meta.founded_s)
        # The table of a single server was never in etcd, so nothing was lost.
        was_lost = bool(other.meta.servers)
        # A single server has joined a triad that had begun without it: both have granted seats.
        is_late = not was_lost and self.meta.cluster != other.meta.cluster
        return replace(
            self.meta,
            cluster=older.cluster,
            founded_s=older.founded_s,
            history=history,
            masters=masters,
            forgotten=max(self.meta.forgotten, other.meta.forgotten),
            repaired_s=wall_s if was_lost else self.meta.repaired_s,
            merged_s=wall_s if is_late else max(self.meta.merged_s, other.meta.merged_s),
        )

    def _history(self) -> dict[str, list[int]]:
        """Return the term and number of the last write of each term, by election token.

        Unlike ``meta.history``, this includes the present term.
        """
        last = (
            {self.last_write.token: [self.last_write.term, self.last_write.writes]}
            if self.last_write.token
            else {}
        )
        return {**self.meta.history, **last}
