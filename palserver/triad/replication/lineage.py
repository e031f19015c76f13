"""Tell which writes a seat table has, so that a server notices when etcd has lost some.

etcd loses writes when it is restored from a snapshot. Its revision numbers do not reveal that,
because the restored etcd uses the same numbers again for new writes. So each write to the seat
table stores an id of its own (`WriteId`), and each election records the last write of the previous
term (`SeatTableMetadata`). The class `SeatTableLineage` holds both.

Other releases read these values from etcd. So the field names of `SeatTableMetadata` and the order of the
fields of `WriteId` must not change.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import NamedTuple

from palserver.store.seat_file import MAX_CLOCK_TERM, SECONDS_PER_TERM, TERMS_SKIPPED_ON_RESTORE

SCHEMA_VERSION = 1
TABLE_PREFIX = "table/"
"""The prefix of the etcd keys that hold the seat table."""

LAST_WRITE_KEY = TABLE_PREFIX + "mark"
"""The key in etcd with the `WriteId` of the last write to the table. Each write replaces it."""

META_KEY = TABLE_PREFIX + "meta"
WRITE_SIZE_KEY = TABLE_PREFIX + "size"
"""The etcd key that says how many other keys the master's last write of seats has changed.

A standby compares this number with the changes that it has received, and so notices when etcd has
reported only a part of a write. Release 0.2 does not write this key.
"""

MAX_HISTORY_TERMS = 100
"""How many earlier terms, and how many earlier masters, a seat table remembers."""

DEFAULT_CREATION_TIME_S = 1_767_225_600.0
"""The start of 2026, which is assumed as a seat table's creation time if it records none."""


class WriteId(NamedTuple):
    """Identifies one write to the seat table. ``WriteId()`` means that nothing was written yet.

    Attributes:
        term: The number of the term in which it was written.
        writes: The number of the write within its term. Write 0 records the master's election.
        token: The election token of that term.
        op: The master numbers its decisions, such as grants and returns. This is the number of the
            last decision that the write stores.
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
class SeatTableMetadata:
    """Facts about a seat table as a whole, which are stored in etcd beside the seats.

    They change only when a master is elected, or when a server writes its local copy back to etcd.
    Times are seconds since 1970.

    Attributes:
        cluster: The cluster id, by which clients tell this triad from another one.
        founded_s: When the cluster id was made. When the seats of two tables are combined, the
            result keeps the older cluster id.
        history: The last write of each earlier term. It maps the term's election token to the
            term's number and the number of that write.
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

    schema: int = SCHEMA_VERSION
    cluster: str = ""
    founded_s: float = 0.0
    history: Mapping[str, list[int]] = field(default_factory=dict)
    forgotten: int = -1
    servers: list[str] = field(default_factory=list)
    repaired_s: float = 0.0
    merged_s: float = 0.0
    masters: Mapping[str, tuple[str, float]] = field(default_factory=dict)


class SeatTableLineage(NamedTuple):
    """Which writes a seat table has: its last write, and the last write of each earlier term."""

    last_write: WriteId = WriteId()
    meta: SeatTableMetadata = SeatTableMetadata()

    def with_changes(self, rows: Mapping[str, bytes | None]) -> SeatTableLineage:
        """Return a copy of this `SeatTableLineage`, brought up to date with changes from etcd.

        ``rows`` maps the changed etcd keys to their new values. Only two etcd keys matter: the id
        of the seat table's last write, and its `SeatTableMetadata`. If ``rows`` lacks one of them, the old
        value is kept. Raises ValueError or TypeError for a value that this release cannot read.
        """
        write_id, meta = self
        if value := rows.get(META_KEY):
            members = dict(json.loads(value))
            if members.get("schema") != SCHEMA_VERSION:
                raise ValueError(
                    f"schema {members.get('schema')}; this version reads {SCHEMA_VERSION}"
                )
            meta = SeatTableMetadata(**members)
        if value := rows.get(LAST_WRITE_KEY):
            write_id = WriteId(*json.loads(value))
        return SeatTableLineage(write_id, meta)

    def to_rows(self) -> dict[str, bytes | None]:
        """Return the etcd keys and values that store the table's last write and its `SeatTableMetadata`."""
        return {
            LAST_WRITE_KEY: self.last_write.encode(),
            META_KEY: json.dumps(asdict(self.meta)).encode(),
        }

    def contains(self, write_id: WriteId) -> bool:
        """Whether the seat table has the write with this id.

        This is how a server notices that etcd has lost data. For example, etcd's table says that
        term 4 has ended with write 17, but the server's local copy has write 18 of term 4.

        A table remembers only its last 100 terms. For a write from an older term, the result is
        True. Otherwise a server that was off for months would conclude that etcd has lost data, and
        would write its outdated seats back to etcd.
        """
        if not write_id.token or write_id.term <= self.meta.forgotten:
            return True
        return self._last_write_by_term().get(write_id.token, [0, -1])[1] >= write_id.writes

    def directly_follows(self, previous: SeatTableLineage) -> bool:
        """Whether this table is exactly one write ahead of the table ``last``.

        Write 17 of term 4 is followed by write 18 of term 4, or by the election of term 5.
        """
        write_id = self.last_write
        before = previous.last_write
        if write_id.token == before.token:
            return write_id.writes == before.writes + 1
        is_next = write_id.writes == 0 and write_id.term == before.term + 1
        ended = self.meta.history.get(before.token)
        # An election writes two rows, and a watch can lose the one with the `SeatTableMetadata`. After the
        # first election, the standby's copy would then have no cluster id. If that copy were later
        # written back to etcd, the triad would get a new cluster id.
        has_meta = ended == [before.term, before.writes] if before.token else self.meta.cluster
        return is_next and bool(has_meta)

    def term_after_restore(self, wall_s: float) -> int:
        """Return the number for the next term, after etcd was restored from a backup.

        Clients ignore a master whose term is lower than one that they have seen, and they may have
        seen terms that the backup lacks. So the result is at least 1,000 above this seat table's
        last term.

        The result also grows with the present time ``wall_s``, so that a second restore of the same
        backup does not repeat the term of the first restore.
        """
        by_clock = (
            int(wall_s - (self.meta.founded_s or DEFAULT_CREATION_TIME_S)) // SECONDS_PER_TERM
        )
        return max(self.last_write.term, min(by_clock, MAX_CLOCK_TERM)) + TERMS_SKIPPED_ON_RESTORE

    def with_new_term(
        self, term: int, servers: list[str], wall_s: float, local_meta: SeatTableMetadata
    ) -> SeatTableLineage:
        """Return the `SeatTableLineage` that a server writes to etcd to become master of the new ``term``.

        Args:
            term: The number of the new term, which gets a new election token.
            servers: The ids of the three servers in this server's license.
            wall_s: The present time.
            copied: The `SeatTableMetadata` of this server's local copy of the seat table. It is used only
                if etcd has no cluster id yet. The result then takes the copy's cluster id, so that
                clients recognize the triad and keep their seats.
        """
        terms = sorted(self._last_write_by_term().items(), key=lambda item: item[1])
        dropped = [each for _, (each, _) in terms[:-MAX_HISTORY_TERMS]]
        meta = replace(
            self.meta,
            history=dict(terms[-MAX_HISTORY_TERMS:]),
            forgotten=max([self.meta.forgotten, *dropped]),
            servers=servers,
        )
        if not meta.cluster:
            first = (
                local_meta
                if local_meta.cluster
                else SeatTableMetadata(cluster=secrets.token_hex(16), founded_s=wall_s)
            )
            meta = replace(meta, cluster=first.cluster, founded_s=first.founded_s)
        return SeatTableLineage(WriteId(term=term, token=secrets.token_hex(6)), meta)

    def with_master(self, history_id: str, name: str, wall_s: float) -> SeatTableLineage:
        """Return a new `SeatTableLineage` that records the server ``name`` as master from ``wall_s`` on.

        ``history`` is the id of that server's usage history. With this record, ``palserver report``
        can warn when the history of a former master is missing.
        """
        masters = sorted(self.meta.masters.items(), key=lambda item: item[1][1] or wall_s)
        ended = {
            key: (who, until_s or wall_s) for key, (who, until_s) in masters[-MAX_HISTORY_TERMS:]
        }
        return self._replace(meta=replace(self.meta, masters=ended | {history_id: (name, 0.0)}))

    def merge_metadata(self, other: SeatTableLineage, wall_s: float) -> SeatTableMetadata:
        """Return the `SeatTableMetadata` to store in etcd after a local copy was written back to etcd.

        ``self`` describes etcd's seat table, and ``other`` the local copy. The result lists the
        terms and the former masters of both, and has the older of their two cluster ids. ``wall_s``
        is the present time, which is recorded for the warnings in the status.
        """
        history = dict(self.meta.history)
        for token, end in SeatTableLineage._last_write_by_term(other).items():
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

    def _last_write_by_term(self) -> dict[str, list[int]]:
        """Return the last write of each term, including the present term.

        The result maps a term's election token to the term's number and the number of that write.
        For example, ``{"a1b2": [4, 17]}`` says that the last write of term 4 is write 17.
        """
        last = (
            {self.last_write.token: [self.last_write.term, self.last_write.writes]}
            if self.last_write.token
            else {}
        )
        return {**self.meta.history, **last}
