"""A server's replica of the seat table in etcd.

A standby loads the table and follows its changes, so that it can take over at once. The master
writes the table. After etcd has lost data, one server writes the lost seats back from its local
copy.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from functools import partial
from itertools import groupby
from operator import attrgetter

from palserver import clock
from palserver.model.seats import Record, RecordVersion
from palserver.triad.etcd.client import (
    OUT_OF_RANGE,
    EtcdClient,
    EtcdError,
    Json,
    KeyValue,
    get_revision,
)
from palserver.triad.replication.lineage import (
    LAST_WRITE_KEY,
    MAX_HISTORY_TERMS,
    META_KEY,
    TABLE_PREFIX,
    WRITE_SIZE_KEY,
    SeatTableLineage,
    WriteId,
)
from palserver.triad.replication.local_copy import LocalSeatTableCopy
from palserver.triad.replication.rows import (
    Rows,
    SeatTableCache,
    changes_to_merge,
    changes_to_replace,
    split_records,
    split_rows,
)


class SeatTableReplica:
    """The seat table as etcd has it, kept in memory and in the local copy on disk.

    ``dead_s`` is how long the ids of returned checkouts are remembered. All coroutines raise
    EtcdError.

    Attributes:
        stored: The seat table in memory, or None while it must be loaded from etcd. That is so at
            the start, and when it may differ from etcd's table, as after a write that etcd did not
            answer. While it is None, the server cannot become master.
    """

    def __init__(
        self, etcd: EtcdClient, local_copy: LocalSeatTableCopy, retired_id_ttl_s: float
    ) -> None:
        self._etcd = etcd
        self._local_copy = local_copy
        self._retired_id_ttl_s = retired_id_ttl_s
        self._revision = 0
        # The tokens of this server's elections whose only purpose was to replace an older table in
        # etcd by the local copy. See `_is_ahead_of`.
        self._repair_tokens: deque[str] = deque(maxlen=MAX_HISTORY_TERMS)
        # A write can still be under way when its term has ended and the watch starts again. They
        # must not both change the table.
        self._lock = asyncio.Lock()
        self.cache: SeatTableCache | None = None

    @property
    def lineage(self) -> SeatTableLineage:
        """Which writes to the seat table this replica has."""
        return self._local_copy.lineage

    def apply(self, rows: Rows) -> None:
        """Apply changed keys and values from etcd to the table in memory and to the local copy.

        If that fails halfway, ``stored`` is left None, so that the table is loaded again.
        """
        stored, self.cache = self.cache, None
        write_id = self.lineage.with_changes(rows).last_write
        if stored is not None:
            now = clock.elapsed_s()
            stored.apply_rows(rows, RecordVersion(write_id.term, write_id.op), now)
            stored.table.prune_tombstones(before=now - self._retired_id_ttl_s)
            self._local_copy.update(rows)
            self.cache = stored

    # --- as standby -------------------------------------------------------------------------------

    async def replicate(self, on_progress: Callable[[], None]) -> None:
        """Catch up with the seat table in etcd, and then apply each change as it happens.

        ``on_progress`` is called whenever the replica has been brought up to date. The method
        returns early if the replica has missed a change, or if etcd has lost writes that the
        replica has. The caller must then run it again.
        """
        async with self._lock:
            if not (await self._try_resume() or await self._load()):
                return
            on_progress()
            async with aclosing(self._etcd.watch(TABLE_PREFIX, self._revision)) as changes:
                async for entries in changes:
                    if not _can_apply_incrementally(self.lineage, entries):
                        self.cache = None
                        return
                    self.apply({each.key: each.value or None for each in entries})
                    self._revision = entries[-1].mod_revision
                    on_progress()

    async def _try_resume(self) -> bool:
        """Return whether the replica can follow etcd's changes again without a full reload.

        This is asked after the stream of changes from etcd was interrupted. A new stream must begin
        at a revision at which etcd's seat table had the same last write as the replica. If there is
        such a revision, it is noted and the result is True. Otherwise the table in memory is
        discarded.
        """
        # Two revisions are tried: etcd's present one (0), and the last one that the replica has
        # seen. The ids of the last writes are compared, because the revision number alone proves
        # nothing: an etcd that was restored from a backup uses the same numbers again.
        etcd = self._etcd
        for revision in (0, self._revision) if self.cache else ():
            try:
                answer = await etcd.call(
                    "kv/range", {**etcd.key_range(LAST_WRITE_KEY), "revision": revision}
                )
            except EtcdError as error:
                if error.code != OUT_OF_RANGE:
                    raise
                break
            if parse_lineage(etcd.parse_entries(answer)).last_write == self.lineage.last_write:
                self._revision = revision or get_revision(answer)
                return True
        self.cache = None
        return False

    async def _load(self) -> bool:
        """Load the seat table from etcd into memory and into the local copy; True on success.

        If etcd has lost writes that the local copy still has, nothing is loaded and the result is
        False. Loading would overwrite what may be the only record of those writes.
        """
        etcd = self._etcd
        lineage = parse_lineage(
            etcd.parse_entries(
                await etcd.read(etcd.key_range(LAST_WRITE_KEY), etcd.key_range(META_KEY))
            )
        )
        if not lineage.contains(self.lineage.last_write):
            return False
        stored = SeatTableCache()
        rows: Rows = {}
        async for revision, page in etcd.read_pages(TABLE_PREFIX):
            self._revision = revision
            values = _values(page)
            stored.apply_rows(values, RecordVersion(0, 0), clock.elapsed_s())
            rows.update(values)
        # Checked again, since etcd may have been restored between the two reads.
        if not SeatTableLineage().with_changes(rows).contains(self.lineage.last_write):
            return False
        self._local_copy.replace(rows)
        self.cache = stored
        return True

    # --- as master --------------------------------------------------------------------------------

    async def write(self, records: Sequence[Record], fence: Json) -> None:
        """Store the master's changes to the seat table in etcd.

        ``fence`` is the condition that this server still has the master key. If it has not, etcd
        stores nothing, and EtcdError is raised.
        """
        async with self._lock:
            stored = self.cache
            if stored is None:
                raise EtcdError("the table must be loaded again")
            try:
                for part in split_records(records):
                    last = self.lineage.last_write
                    now = clock.elapsed_s()
                    write_id = last._replace(writes=last.writes + 1, op=part[-1].version.op)
                    rows = stored.apply_records(
                        part, write_id, now, retired_id_ttl_s=self._retired_id_ttl_s
                    )
                    stored.table.prune_tombstones(before=now - self._retired_id_ttl_s)
                    rows[LAST_WRITE_KEY] = write_id.encode()
                    rows[WRITE_SIZE_KEY] = b"%d" % len(rows)
                    await self._commit(rows, last, fence)
                    self._local_copy.update(rows)
            except BaseException:
                # The table in memory has the records, and etcd may or may not have them. Only
                # loading the table again can tell.
                self.cache = None
                raise

    def record_repair_attempt(self, etcd_last_write: WriteId, token: str) -> None:
        """Note that this server is about to take the master key to write its local copy to etcd.

        Taking the master key is itself a write to etcd's seat table, and the local copy lacks that
        write. If the server is interrupted and tries again, etcd would thus seem to have seats that
        the copy lacks. This method remembers the election ``token``, so that `_is_ahead_of` can
        ignore the writes of the interrupted attempt.

        ``found`` is etcd's last write before the election. The token is remembered only if the
        local copy may replace the table as of that write.
        """
        # This must run before the election is sent, since etcd may store the election even if no
        # answer arrives.
        if self._can_overwrite(etcd_last_write):
            self._repair_tokens.append(token)

    def _can_overwrite(self, found: WriteId) -> bool:
        """Return whether the local copy has all of etcd's writes, and may overwrite etcd's table.

        This is asked when etcd has lost data, as after a restore from a backup. ``found`` is the
        last write that etcd has. If the result is False, the caller adds the copy's seats to etcd's
        seats instead of replacing them.
        """
        # Replacing is better than adding, after which seats that were returned since the backup can
        # stay taken. ``_repairs`` has the tokens of this server's own interrupted attempts to write
        # the copy back. Their writes have added nothing that the copy lacks.
        return self.lineage.contains(found) or found.token in self._repair_tokens

    async def repair(
        self, etcd_last_write: WriteId, lineage: SeatTableLineage, fence: Json
    ) -> None:
        """Write to etcd the seats that it has lost, and that the local copy still has.

        If etcd only has an older state of the local copy's seat table, the copy replaces it. If
        each has writes that the other lacks, the copy's seats are added to etcd's seats.

        Args:
            found: The last write to etcd's seat table before this server took the master key in
                order to write the seats back.
            lineage: The new term and the list of earlier terms, as this server stored them in etcd
                when it took the master key.
            fence: The condition that this server still has the master key.
        """
        self.cache = None
        stored: dict[str, bytes] = {}
        async for _, page in self._etcd.read_pages(TABLE_PREFIX):
            stored |= _values(page)
        is_foreign = lineage.meta.cluster != self.lineage.meta.cluster
        plan = (
            changes_to_replace
            if self._can_overwrite(etcd_last_write)
            else partial(changes_to_merge, is_foreign=is_foreign)
        )
        last = lineage.last_write
        for rows in split_rows(await asyncio.to_thread(plan, stored, self._local_copy.rows())):
            write_id = last._replace(writes=last.writes + 1, is_repair=True)
            await self._commit(rows | {LAST_WRITE_KEY: write_id.encode()}, last, fence)
            last = write_id
        # Only this last write says that etcd contains the copy. Until then the server goes on
        # announcing that etcd lacks writes, so nobody serves from a half restored table.
        end = SeatTableLineage(
            last._replace(writes=last.writes + 1),
            lineage.merge_metadata(self.lineage, clock.wall_s()),
        )
        await self._commit(end.to_rows(), last, fence)

    async def _commit(self, rows: Rows, last: WriteId, fence: Json) -> None:
        """Write rows of the seat table to etcd in one transaction, or raise EtcdError.

        etcd stores them only on two conditions. The first, ``fence``, is that this server still has
        the master key. It stops a deposed master:

        1. The master decides on a grant, and is frozen before its write reaches etcd.
        2. Its etcd lease ends. Another server becomes master, and grants the same seat.
        3. The old master wakes, and sends its write. Its master key is gone, so etcd refuses.

        The second is that ``last`` is still the table's last write. It stops a delayed write of a
        server that still has the master key. `EtcdClient.call` may send a request twice, and a write that
        has timed out may arrive in that server's next term. Either would overwrite newer rows.
        """
        etcd = self._etcd
        answer = await etcd.transact(
            [etcd.put_op(key, value) for key, value in rows.items()],
            when=[fence, etcd.compare_value(LAST_WRITE_KEY, last.encode())],
            otherwise=[etcd.get_op(LAST_WRITE_KEY)],
        )
        # If the request was sent twice, the second one fails and finds the id that the first one
        # has written. That is a success.
        if (
            not answer.get("succeeded")
            and _values(etcd.parse_entries(answer)).get(LAST_WRITE_KEY) != rows[LAST_WRITE_KEY]
        ):
            raise EtcdError("this server is no longer the master")
        self._revision = get_revision(answer)


def _can_apply_incrementally(lineage: SeatTableLineage, changes: Sequence[KeyValue]) -> bool:
    """Whether a standby can apply these ``changes`` from etcd, instead of loading the table again.

    ``lineage`` says which writes the standby has. etcd before 3.4.36 and 3.5.18 can fail to report
    whole writes, or some of their keys. A standby that has missed a grant would, as master, grant
    that seat again. So each write must be the very next one, and must have as many keys as the
    master has recorded for it.

    The result is also False for a write that brings back seats which etcd had lost.
    """
    for _, entries in groupby(changes, attrgetter("mod_revision")):
        rows = {each.key: each.value for each in entries}
        last = lineage
        lineage = lineage.with_changes(rows)
        is_whole = WRITE_SIZE_KEY not in rows or rows[WRITE_SIZE_KEY] == b"%d" % (len(rows) - 1)
        if lineage.last_write.is_repair or not (is_whole and lineage.directly_follows(last)):
            return False
    return True


def parse_lineage(entries: Mapping[str, KeyValue]) -> SeatTableLineage:
    """Return a seat table's `SeatTableLineage`, which says which writes the table has.

    ``entries`` are keys and values that were read from etcd. Two of them are used: the id of the
    table's last write, and its `TableMeta`.
    """
    return SeatTableLineage().with_changes(_values(entries))


def _values(entries: Mapping[str, KeyValue]) -> dict[str, bytes]:
    return {key: entry.value for key, entry in entries.items()}
