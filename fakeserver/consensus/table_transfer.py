"""Chunked transfer of a seat table between nodes, like Raft's InstallSnapshot (E2, E3).

The node that is missing records requests one chunk at a time, separately from the vote. It applies
them to a staging table, which replaces the active one after the last chunk. Failed transfers and
delayed or duplicate chunks therefore have no effect.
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
"""A node with more diverged records than this fetches the whole table instead of listing them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TableSnapshot:
    """The records that a peer is missing, as of the first request of transfer ``number``."""

    number: int
    records: tuple[Record, ...]
    lineage: Lineage
    used_at: float


class SnapshotSender:
    """Serves chunk requests, using one consistent snapshot per transfer."""

    def __init__(self, durable: DurableState, *, chunk_size: int) -> None:
        self._durable = durable
        self._chunk_size = chunk_size
        self._snapshots: dict[Role, TableSnapshot] = {}

    def handle_request(self, request: TableChunkRequest, now: float) -> TableChunkResponse:
        """Return the requested chunk of the seat table to a peer that is catching up.

        The first request of a transfer (identified by ``number``) takes a snapshot, so that all
        chunks are consistent. A request past the end releases it.
        """
        snapshot = self._snapshots.get(request.sender)
        if request.start == 0 and (snapshot is None or snapshot.number < request.number):
            snapshot = self._take_snapshot(request, now)
        if snapshot is None or snapshot.number != request.number:
            return self.reject(request)
        self._snapshots[request.sender] = replace(snapshot, used_at=now)
        total = len(snapshot.records)
        if request.start >= total:
            del self._snapshots[request.sender]
        return TableChunkResponse(
            **self._durable.message_header(),
            accepted=True,
            number=request.number,
            start=request.start,
            total=total,
            records=snapshot.records[request.start : request.start + self._chunk_size],
            lineage=snapshot.lineage,
        )

    def reject(self, request: TableChunkRequest) -> TableChunkResponse:
        """Build an empty response that tells the peer to restart its snapshot transfer."""
        return TableChunkResponse(
            **self._durable.message_header(),
            accepted=False,
            number=request.number,
            start=request.start,
            total=0,
            records=(),
            lineage=(),
        )

    def drop_unused(self, *, before: float) -> None:
        """Release the snapshots of abandoned transfers, last used before the given time."""
        for role, snapshot in tuple(self._snapshots.items()):
            if snapshot.used_at < before:
                del self._snapshots[role]

    def _take_snapshot(self, request: TableChunkRequest, now: float) -> TableSnapshot | None:
        """Collect the records that a peer needs to catch up from version ``request.since``.

        The peer discards its own records after that version, which it lists in ``request.newer``.
        Returns None if the version is not part of the local log's history.
        """
        table = self._durable.table
        lineage = self._durable.lineage
        if (
            request.since != INITIAL_VERSION
            and last_common_version((request.since,), lineage) != request.since
        ):
            return None
        # Replace each discarded record with ours for the same seat, even if ours is older.
        local_records = [table.current_record(record) for record in request.newer]
        replacements = [
            record for record in local_records if record and record.version <= request.since
        ]
        return TableSnapshot(
            number=request.number,
            records=(*replacements, *_records_since(table, request.since)),
            lineage=lineage,
            used_at=now,
        )


class SnapshotFetcher:
    """Downloads a peer's table in chunks, and installs it.

    Args:
        durable: The local state, whose table is replaced after the last chunk.
        source: The peer to fetch from.
        lineage: The last known lineage of the peer's table.
        number: A transfer ID, higher than any that this node has used before.

    Attributes:
        send_at: When to send or resend the next request.
        last_progress_at: When the last chunk arrived, or the transfer started.
    """

    def __init__(
        self, durable: DurableState, *, source: Role, lineage: Lineage, number: int, now: float
    ) -> None:
        """Prepare to fetch the records of ``source`` from the point where the two logs diverge."""
        self.source = source
        self.lineage = lineage  # The peer's last operation of each term.
        self.send_at = self.last_progress_at = now
        self._durable = durable
        self._transfer_id = number
        self._received_count = 0
        self._common_version, self._diverged_records = _find_divergence(durable, lineage)
        self._staging_table = durable.table  # A placeholder until the first chunk arrives.

    def request_next_chunk(self, *, retry_at: float) -> PeerSend:
        """Build the request for the next snapshot chunk, and schedule a retry at ``retry_at``."""
        self.send_at = retry_at
        message = TableChunkRequest(
            **self._durable.message_header(),
            number=self._transfer_id,
            since=self._common_version,
            start=self._received_count,
            has=self._durable.last_applied,
            # Records changed here since the logs diverged, whose peer versions we need. Sent once.
            newer=() if self._received_count else self._diverged_records,
        )
        return PeerSend(to=self.source, message=message)

    def is_expected(self, response: TableChunkResponse) -> bool:
        """Whether this responds to the latest request, rather than being late or duplicated."""
        return response.number == self._transfer_id and response.start == self._received_count

    def is_usable(self, response: TableChunkResponse) -> bool:
        """Whether the chunk is from a table at least as recent as the peer advertised."""
        return response.accepted and last_version(response.lineage) >= last_version(self.lineage)

    def store_chunk(self, chunk: TableChunkResponse, now: float) -> bool:
        """Add a snapshot chunk to the staging table and the log. Return True after the last one.

        Only then is the active table replaced, so an interrupted transfer has no effect.
        """
        self.last_progress_at = now
        is_first_chunk = not self._received_count
        if is_first_chunk:
            # A single chunk with nothing to roll back applies atomically, so it needs no copy.
            in_place = len(chunk.records) == chunk.total and not self._diverged_records
            self._staging_table = self._create_staging_table(now, in_place=in_place)
        self._staging_table.apply(chunk.records, now)
        # The first log entry records the version that the snapshot is based on.
        since = self._common_version if is_first_chunk else None
        self._durable.append_chunk(chunk.records, since=since)
        self._received_count += len(chunk.records)
        self.send_at = now  # Request the next chunk immediately.
        if self._received_count < chunk.total:
            return False
        self._durable.install_table(self._staging_table, chunk.lineage)
        return True

    def _create_staging_table(self, now: float, *, in_place: bool) -> SeatTable:
        """Return the table that incoming snapshot chunks are applied to."""
        if self._common_version == INITIAL_VERSION:
            return SeatTable(self._durable.features, now=now)
        # Copying 100,000 seats takes 0.1 s, so avoid it for the usual single-chunk transfer.
        if in_place:
            return self._durable.table
        return self._durable.table.copy_without(self._diverged_records)


def _find_divergence(
    durable: DurableState, peer_history: Lineage
) -> tuple[RecordVersion, tuple[Record, ...]]:
    """Return the last version shared with a peer, and the records changed locally since then.

    To catch up, this node requests the peer's version of each of those records. If they would not
    fit in one request, return the initial version, so that it downloads the whole table instead.
    """
    common_version = last_common_version(durable.lineage, peer_history)
    changed: tuple[Record, ...] = ()
    if common_version != INITIAL_VERSION:
        changed = _records_since(durable.table, common_version)
    if len(changed) > MAX_DIVERGED_RECORDS:
        return INITIAL_VERSION, ()
    return common_version, changed


def _records_since(table: SeatTable, since: RecordVersion) -> tuple[Record, ...]:
    return tuple([record for record in table.records() if record.version > since])
