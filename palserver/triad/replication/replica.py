"""A server's replica of the seat table in etcd.

The master writes the table. Standbys load and watch it, so that they can take over immediately. If
etcd loses data, one server repairs it from its local copy.

A repair raises the term by at least 1,000, so that clients don't mistake the new master for an old
one.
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
    """Mirrors the seat table in etcd, both in memory and in the local copy on disk.

    All coroutines raise EtcdError.

    Attributes:
        cache: The in-memory table. It is None at startup and whenever it may differ from etcd, as
            after an unconfirmed write. The server cannot become master until it is reloaded.
    """

    def __init__(
        self, etcd: EtcdClient, local_copy: LocalSeatTableCopy, tombstone_ttl_s: float
    ) -> None:
        self._etcd = etcd
        self._local_copy = local_copy
        self._tombstone_ttl_s = tombstone_ttl_s
        self._revision = 0  # The etcd revision from which to resume watching.
        # Identifies this server's attempts to restore etcd from the local copy after data loss.
        self._repair_tokens: deque[str] = deque(maxlen=MAX_HISTORY_TERMS)
        # After a step-down, the watch can restart while a write is still in flight. The lock keeps
        # them from modifying the table concurrently.
        self._lock = asyncio.Lock()
        self.cache: SeatTableCache | None = None

    @property
    def lineage(self) -> SeatTableLineage:
        """This replica's write history."""
        return self._local_copy.lineage

    def apply(self, rows: Rows) -> None:
        """Apply changed etcd keys to this replica, both in memory (``cache``) and on disk.

        A ``cache`` of None means that a full reload is due, so changes can be skipped. It is also
        None during the update, so that a failure partway through forces that reload.
        """
        cache, self.cache = self.cache, None
        write_id = self.lineage.with_changes(rows).last_write
        if cache is not None:
            now = clock.elapsed_s()
            cache.apply_rows(rows, RecordVersion(write_id.term, write_id.op), now)
            cache.table.prune_tombstones(before=now - self._tombstone_ttl_s)
            self._local_copy.update(rows)
            self.cache = cache

    # --- As standby ---

    async def replicate(self, on_progress: Callable[[], None]) -> None:
        """Catch up with the seat table in etcd, and then watch it and apply each change.

        Calls ``on_progress`` after each update. Returns if the watch missed a change or etcd has
        lost data, in which case the caller must retry.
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
                    self.apply({entry.key: entry.value or None for entry in entries})
                    self._revision = entries[-1].mod_revision
                    on_progress()

    async def _try_resume(self) -> bool:
        """Find a revision from which an interrupted watch can resume without a full reload.

        A revision qualifies if the table's last write ID at that revision matches the replica's.
        The number alone is not enough, because a restored etcd reuses revisions. If none qualifies,
        discards the cache and returns False.
        """
        if self.cache is None:
            return False
        etcd = self._etcd
        for revision in (0, self._revision):  # 0 means the current revision.
            request = {**etcd.key_range(LAST_WRITE_KEY), "revision": revision}
            try:
                response = await etcd.call("kv/range", request)
            except EtcdError as error:
                if error.code != OUT_OF_RANGE:
                    raise
                break
            if parse_lineage(etcd.parse_entries(response)).last_write == self.lineage.last_write:
                self._revision = revision or get_revision(response)
                return True
        self.cache = None
        return False

    async def _load(self) -> bool:
        """Load the whole seat table from etcd into memory and the local copy.

        Returns False without loading if etcd has lost writes, because the local copy may be the
        only remaining record of them.
        """
        etcd = self._etcd
        response = await etcd.read(etcd.key_range(LAST_WRITE_KEY), etcd.key_range(META_KEY))
        lineage = parse_lineage(etcd.parse_entries(response))
        if not lineage.contains(self.lineage.last_write):
            return False
        cache = SeatTableCache()
        rows: Rows = {}
        async for revision, page in etcd.read_pages(TABLE_PREFIX):
            self._revision = revision
            values = _extract_values(page)
            cache.apply_rows(values, RecordVersion(0, 0), clock.elapsed_s())
            rows.update(values)
        # Check again, in case etcd was restored between the two reads.
        if not SeatTableLineage().with_changes(rows).contains(self.lineage.last_write):
            return False
        self._local_copy.replace(rows)
        self.cache = cache
        return True

    # --- As master ---

    async def write(self, records: Sequence[Record], fence: Json) -> None:
        """Commit the master's seat table changes to etcd in batches, and update the local copy.

        ``fence`` is the transaction condition that this server is still master. If it fails, etcd
        rejects the write and EtcdError is raised.
        """
        async with self._lock:
            cache = self.cache
            if cache is None:
                raise EtcdError("the seat table must be reloaded")
            try:
                for batch in split_records(records):
                    last = self.lineage.last_write
                    now = clock.elapsed_s()
                    write_id = last._replace(writes=last.writes + 1, op=batch[-1].version.op)
                    rows = cache.apply_records(
                        batch, write_id, now, tombstone_ttl_s=self._tombstone_ttl_s
                    )
                    cache.table.prune_tombstones(before=now - self._tombstone_ttl_s)
                    # The write ID and key count let standbys detect missed watch events.
                    rows[LAST_WRITE_KEY] = write_id.encode()
                    rows[WRITE_SIZE_KEY] = b"%d" % len(rows)
                    await self._commit(rows, last, fence)
                    self._local_copy.update(rows)
            except BaseException:
                # The cache has changes that etcd may not have committed, so force a reload.
                self.cache = None
                raise

    def record_repair_attempt(self, etcd_last_write: WriteId, token: str) -> None:
        """Remember the ``token`` of an election held to overwrite etcd with the local copy.

        The election is itself a write that the local copy does not have. Without this record, a
        retry after an interruption would conclude that the two tables had diverged. Call this
        before the election, which etcd may commit even if its response is lost.
        """
        if self._can_overwrite(etcd_last_write):
            self._repair_tokens.append(token)

    def _can_overwrite(self, etcd_last_write: WriteId) -> bool:
        """Whether the local copy contains all of etcd's writes, so that a repair can overwrite it.

        Overwriting is better than merging, which can leave checked-in seats held. Writes from this
        server's interrupted repairs are ignored, since they came from the local copy.
        """
        return (
            self.lineage.contains(etcd_last_write) or etcd_last_write.token in self._repair_tokens
        )

    async def repair(
        self, etcd_last_write: WriteId, lineage: SeatTableLineage, fence: Json
    ) -> None:
        """Restore the seats that etcd has lost from the local copy.

        If etcd is merely behind, its table is overwritten. If the two have diverged, they are
        merged.

        Args:
            etcd_last_write: etcd's last write before this server was elected to repair it.
            lineage: The write ID and metadata that the election stored.
            fence: The transaction condition that this server still holds the master key.
        """
        self.cache = None
        etcd_rows: dict[str, bytes] = {}
        async for _, page in self._etcd.read_pages(TABLE_PREFIX):
            etcd_rows |= _extract_values(page)
        is_foreign = lineage.meta.cluster != self.lineage.meta.cluster
        compute_changes = (
            changes_to_replace
            if self._can_overwrite(etcd_last_write)
            else partial(changes_to_merge, is_foreign=is_foreign)
        )
        last = lineage.last_write
        for rows in split_rows(
            await asyncio.to_thread(compute_changes, etcd_rows, self._local_copy.rows())
        ):
            write_id = last._replace(writes=last.writes + 1, is_repair=True)
            await self._commit(rows | {LAST_WRITE_KEY: write_id.encode()}, last, fence)
            last = write_id
        # Only this final write marks the repair as complete, so no server can serve from a
        # partially restored table.
        merged = SeatTableLineage(
            last._replace(writes=last.writes + 1),
            lineage.merge_metadata(self.lineage, clock.wall_s()),
        )
        await self._commit(merged.to_rows(), last, fence)

    async def _commit(self, rows: Rows, last: WriteId, fence: Json) -> None:
        """Write ``rows`` to etcd in one fenced transaction, or raise EtcdError.

        The transaction has two conditions:

        1. This server still holds the master key (``fence``). Otherwise, a master that was paused
           past its lease could commit a seat that its successor has already granted.
        2. ``last`` is still the table's last write. Otherwise, a duplicate or delayed request could
           overwrite newer rows, even in the same server's next term.
        """
        etcd = self._etcd
        response = await etcd.transact(
            [etcd.put_op(key, value) for key, value in rows.items()],
            when=[fence, etcd.compare_value(LAST_WRITE_KEY, last.encode())],
            otherwise=[etcd.get_op(LAST_WRITE_KEY)],
        )
        if not response.get("succeeded"):
            # A retry fails if the first attempt committed, but then finds its own write ID.
            stored_write_id = _extract_values(etcd.parse_entries(response)).get(LAST_WRITE_KEY)
            if stored_write_id != rows[LAST_WRITE_KEY]:
                raise EtcdError("this server is no longer the master")
        self._revision = get_revision(response)


def _can_apply_incrementally(lineage: SeatTableLineage, changes: Sequence[KeyValue]) -> bool:
    """Whether these watch events continue ``lineage`` without gaps, so that no reload is needed.

    etcd before 3.4.36 and 3.5.18 can drop events, and a standby that missed a grant would grant the
    seat again after a failover. So each write must be the next in sequence, and have the key count
    that the master recorded. A write that restores lost data always requires a reload.
    """
    for _, entries in groupby(changes, attrgetter("mod_revision")):
        rows = {entry.key: entry.value for entry in entries}
        previous = lineage
        lineage = lineage.with_changes(rows)
        received_count = b"%d" % (len(rows) - 1)  # Excludes the size key itself.
        is_complete = WRITE_SIZE_KEY not in rows or rows[WRITE_SIZE_KEY] == received_count
        if lineage.last_write.is_repair or not (is_complete and lineage.directly_follows(previous)):
            return False
    return True


def parse_lineage(entries: Mapping[str, KeyValue]) -> SeatTableLineage:
    """Parse the seat table's last write ID and metadata from etcd entries."""
    return SeatTableLineage().with_changes(_extract_values(entries))


def _extract_values(entries: Mapping[str, KeyValue]) -> dict[str, bytes]:
    return {key: entry.value for key, entry in entries.items()}
