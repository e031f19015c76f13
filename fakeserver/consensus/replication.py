"""Replication of the seat table from the master to its followers (E2, E4, E5).

Each term numbers its operations from 1. Only one request per follower is in flight, and operations
written in the meantime go into the next one, so a slow follower gets larger batches instead of a
growing queue. A follower that is too far behind fetches a snapshot (`table_transfer`).

The master batches replication to the tertiary for 5 ms. The tertiary can lag because it never
becomes master.
"""

from __future__ import annotations

from collections import deque
from itertools import chain, islice

from fakeserver.consensus.durable_state import INITIAL_NOOP
from fakeserver.model.lineage import Lineage, extend_lineage
from fakeserver.model.peer_messages import AppendRequest, AppendResponse, HeartbeatResponse
from fakeserver.model.roles import PEER_ROLES
from palserver.model.roles import Role
from palserver.model.seats import Record, RecordVersion, SeatRecord
from palserver.model.timing import LONG_AGO

MAX_RECENT_OPS = 2_000
"""How many operations are retained for lagging followers: about one second at full load."""

MAX_APPEND_CHUNKS = 32
"""The maximum size of an append, in chunks. A larger gap requires a snapshot."""

MAX_HOLDER_CHARS = 2_000_000
"""The maximum length of all holder JSON in one append, as peers reject messages over 16 MiB."""


class FollowerProgress:
    """The master's view of one follower's replication progress.

    Attributes:
        acked_op: Its last consecutive operation (Raft's matchIndex), or None if out of sync.
        in_flight_since: When the outstanding request was sent.
        needs_probe: Whether to send a request even if there are no new records.
    """

    def __init__(self) -> None:
        self.acked_op: int | None = None
        self.in_flight_since: float | None = None
        self.needs_probe = True


class LogReplicator:
    """Replicates the master's operations during one term, and tracks which are committed.

    Args:
        role: The master's role.
        cluster: The cluster ID.
        lineage: The lineage of the master's table at the start of the term.
        resend_s: How long to wait for a response before resending.
        chunk_size: The number of records per snapshot chunk.
    """

    def __init__(
        self, *, role: Role, cluster: str, lineage: Lineage, resend_s: float, chunk_size: int
    ) -> None:
        """Set up the leader's state for a new term. ``lineage`` is its log position per term."""
        self.term = lineage[-1].term
        self.op = INITIAL_NOOP  # The last operation logged, at first the term's initial no-op.
        self.next_version = RecordVersion(self.term, INITIAL_NOOP + 1)
        self.committed = 0  # The last operation stored on a majority (Raft's commitIndex).
        self.lease_start = LONG_AGO  # When the last acknowledged message was sent.
        self.followers = {peer: FollowerProgress() for peer in PEER_ROLES[role]}
        self._role = role
        self._cluster = cluster
        self._lineage = lineage
        self._resend_s = resend_s
        self._chunk_size = chunk_size
        # The records of each operation up to `op`, retained for followers that lag behind.
        self._recent_ops: deque[tuple[Record, ...]] = deque(maxlen=MAX_RECENT_OPS)

    def add(self, records: tuple[Record, ...]) -> None:
        """Queue an operation for replication. It must already be in the master's table and log."""
        self.op += 1
        self.next_version = RecordVersion(self.term, self.op + 1)
        self._recent_ops.append(records)

    def count_pending_records(self) -> int:
        """Count the recent records that are not committed yet."""
        uncommitted = islice(reversed(self._recent_ops), max(0, self.op - self.committed))
        return sum(map(len, uncommitted))

    def collect_due_appends(self, now: float) -> list[tuple[Role, AppendRequest]]:
        """Return the append requests to send now, as (follower, request) pairs.

        Each follower has at most one request in flight, which is resent after a timeout. Followers
        at the same position share a request, so it is only built once.
        """
        due: list[tuple[Role, AppendRequest]] = []
        requests_by_position: dict[int | None, AppendRequest] = {}
        for role, follower in self.followers.items():
            sent_at = follower.in_flight_since
            if sent_at is not None and now < sent_at + self._resend_s:
                continue
            is_behind = follower.acked_op not in (None, self.op)
            # A probe is sent even without new records, to find out the follower's position.
            if not is_behind and not follower.needs_probe:
                follower.in_flight_since = None
                continue
            follower.in_flight_since = now
            follower.needs_probe = False
            acked_op = follower.acked_op
            if acked_op not in requests_by_position:
                requests_by_position[acked_op] = self._build_catch_up_request(acked_op, now)
            due.append((role, requests_by_position[acked_op]))
        return due

    def on_heartbeat_response(self, response: HeartbeatResponse) -> None:
        """Update a follower's progress from a heartbeat response in the current term."""
        follower = self.followers[response.sender]
        if response.accepted:
            self._acknowledge(follower, response)
        else:
            follower.acked_op = None
            follower.needs_probe = True

    def on_append_response(self, response: AppendResponse) -> None:
        """Update a follower's progress from an append response in the current term."""
        follower = self.followers[response.sender]
        follower.in_flight_since = None
        if response.accepted:
            self._acknowledge(follower, response)
        else:
            # The follower is out of sync. Send one probe with our log position, so that it can
            # fetch what it is missing. Further probes are paced by its heartbeat responses.
            was_in_sync = follower.acked_op is not None
            follower.needs_probe = was_in_sync
            follower.acked_op = None

    def on_caught_up(self, role: Role, op: int) -> None:
        """Resume replication after ``op`` for a follower that has fetched a snapshot."""
        follower = self.followers[role]
        if follower.acked_op is None:
            follower.acked_op = op
            follower.in_flight_since = None
            follower.needs_probe = True

    def _acknowledge(
        self, follower: FollowerProgress, response: HeartbeatResponse | AppendResponse
    ) -> None:
        """Advance the master lease and the commit index on a follower's acknowledgment."""
        follower.acked_op = max(response.op, follower.acked_op or 0)
        follower.needs_probe = False
        # The lease starts when the request was sent, not when the response arrived, because the
        # follower's election timeout has been running since it received the request.
        self.lease_start = max(self.lease_start, response.sent_at)
        # The master and one follower are a majority of three.
        self.committed = max(self.committed, follower.acked_op)

    def _build_catch_up_request(self, acked_op: int | None, now: float) -> AppendRequest:
        """Build an append request with the operations that a follower is missing.

        If the follower is too far behind or its position is unknown, send no records, only the
        master's log position (``lineage``). The follower then fetches a snapshot if it needs one.
        """
        if acked_op is not None:
            records = self._records_after(acked_op)
            if records is not None:
                return self._build_request(now, base_op=acked_op, records=records, lineage=())
        # If the term has only its initial no-op, an up-to-date follower can append that directly.
        base_op = 0 if self.op == INITIAL_NOOP else self.op
        lineage = extend_lineage(self._lineage, RecordVersion(self.term, self.op))
        return self._build_request(now, base_op=base_op, records=(), lineage=lineage)

    def _records_after(self, acked_op: int) -> tuple[Record, ...] | None:
        """Return the records that a follower is missing, or None if it needs a snapshot.

        It needs one if the records are no longer retained, or would not fit in one message.
        """
        missing_count = self.op - acked_op
        if missing_count and (not self._recent_ops or missing_count > len(self._recent_ops)):
            return None
        # Index from the end of the deque, because a follower is rarely far behind.
        missing_ops = [self._recent_ops[index] for index in range(-missing_count, 0)]
        if sum(map(len, missing_ops)) > MAX_APPEND_CHUNKS * self._chunk_size:
            return None
        records = tuple(chain.from_iterable(missing_ops))
        # Each seat record embeds JSON about its holder, which can be large.
        if len(records) > self._chunk_size and _count_holder_chars(records) > MAX_HOLDER_CHARS:
            return None
        return records

    def _build_request(
        self, now: float, *, base_op: int, records: tuple[Record, ...], lineage: Lineage
    ) -> AppendRequest:
        """Build the request that replicates the operations after ``base_op`` to a follower."""
        return AppendRequest(
            sender=self._role,
            cluster=self._cluster,
            term=self.term,
            sent_at=now,
            base_op=base_op,
            op=self.op,
            records=records,
            lineage=lineage,
        )


def _count_holder_chars(records: tuple[Record, ...]) -> int:
    """Return the total length of the holder JSON, counting each checkout once."""
    grants = [record.grant for record in records if isinstance(record, SeatRecord)]
    return sum(map(len, {grant.id: grant.holder_json for grant in grants if grant}.values()))
