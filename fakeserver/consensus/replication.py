"""Replicate the seat table from the master to the other two nodes (E2, E4, E5).

A master numbers its operations from 1, the barrier. One message at a time is in flight to each
node; what is written meanwhile goes with the next. So a slow node causes large batches, not a
queue. A node that lacks more than the recent operations fetches them itself: `table_transfer`.
"""

from __future__ import annotations

from collections import deque
from itertools import chain, islice

from fakeserver.consensus.durable_state import BARRIER_OP
from fakeserver.model.lineage import Lineage, extend_lineage
from fakeserver.model.peer_messages import AppendRequest, AppendResponse, HeartbeatResponse
from fakeserver.model.roles import PEER_ROLES
from palserver.model.roles import Role
from palserver.model.seats import Record, RecordVersion, SeatRecord
from palserver.model.timing import LONG_AGO

MAX_RECENT_OPS = 2_000
"""Operations kept to fill a gap: a second of full load."""

MAX_APPEND_CHUNKS = 32
"""The maximum size of an append, in table pieces. A larger gap needs a table transfer."""

MAX_HOLDER_CHARS = 2_000_000
"""Characters of all holders in one append. A node refuses a message of more than 16 MB."""


class FollowerProgress:
    """The state of another node, as the master knows it.

    Attributes:
        acked: The operation up to which its table has no gap; None while it is not in step.
        in_flight_since: When the message in flight was sent.
        wants_message: It must be sent a message, even if it lacks nothing.
    """

    def __init__(self) -> None:
        self.acked_op: int | None = None
        self.in_flight_since: float | None = None
        self.needs_probe = True


class LogReplicator:
    """The master's log and its followers, in one term.

    Args:
        role: The master's role.
        cluster: The triad's id.
        lineage: The lineage of the master's table, which has just begun the term.
        resend_s: Seconds after which an unanswered message is sent again.
        piece_records: The records in one piece of a table.

    Attributes:
        committed: The last operation that is on two nodes (E4).
        next_version: The version of the next operation's records.
        newest_acked_sent_at: When the newest acknowledged message was sent (E5).
    """

    def __init__(
        self, *, role: Role, cluster: str, lineage: Lineage, resend_s: float, chunk_size: int
    ) -> None:
        self.term = lineage[-1].term
        self.op = BARRIER_OP
        self.next_version = RecordVersion(self.term, BARRIER_OP + 1)
        self.committed = 0
        self.lease_start = LONG_AGO
        self.followers = {other: FollowerProgress() for other in PEER_ROLES[role]}
        self._role = role
        self._cluster = cluster
        self._lineage = lineage
        self._resend_s = resend_s
        self._piece_records = chunk_size
        self._recent: deque[tuple[int, tuple[Record, ...]]] = deque(maxlen=MAX_RECENT_OPS)

    def add(self, records: tuple[Record, ...]) -> None:
        """Add an operation, whose records are in the master's own table and log already."""
        self.op += 1
        self.next_version = RecordVersion(self.term, self.op + 1)
        self._recent.append((self.op, records))

    def count_pending_records(self) -> int:
        """Count the recent records that no second node has yet."""
        unconfirmed = islice(reversed(self._recent), max(0, self.op - self.committed))
        return sum([len(records) for _, records in unconfirmed])

    def collect_due_appends(self, now: float) -> list[tuple[Role, AppendRequest]]:
        """Return what to send now, and to whom. Nodes at the same position share a message."""
        due: list[tuple[Role, AppendRequest]] = []
        messages: dict[int | None, AppendRequest] = {}
        for role, follower in self.followers.items():
            sent_at = follower.in_flight_since
            if sent_at is not None and now < sent_at + self._resend_s:
                continue
            is_behind = follower.acked_op not in (None, self.op)
            follower.in_flight_since = now if is_behind or follower.needs_probe else None
            if follower.in_flight_since is not None:
                follower.needs_probe = False
                acked = follower.acked_op
                messages[acked] = messages.get(acked) or self._message_after(acked, now)
                due.append((role, messages[acked]))
        return due

    def on_heartbeat_response(self, reply: HeartbeatResponse) -> None:
        """Handle a reply of this term."""
        follower = self.followers[reply.sender]
        if reply.accepted:
            self._acknowledge(follower, reply)
        else:
            follower.acked_op, follower.needs_probe = None, True

    def on_append_response(self, reply: AppendResponse) -> None:
        """Handle a reply of this term."""
        follower = self.followers[reply.sender]
        follower.in_flight_since = None
        if reply.accepted:
            self._acknowledge(follower, reply)
        else:
            # Tell it the lineage, once. While it fetches what it lacks, the heartbeats repeat that.
            follower.needs_probe = follower.acked_op is not None
            follower.acked_op = None

    def on_caught_up(self, role: Role, op: int) -> None:
        """Continue after this operation with a node that has fetched what it lacked."""
        follower = self.followers[role]
        if follower.acked_op is None:
            follower.acked_op, follower.in_flight_since, follower.needs_probe = op, None, True

    def _acknowledge(
        self, follower: FollowerProgress, reply: HeartbeatResponse | AppendResponse
    ) -> None:
        follower.acked_op = max(reply.op, follower.acked_op or 0)
        follower.needs_probe = False
        # The lease counts from when the message was sent, not from when the reply came: another
        # node may have elected a new master E after it received the message (E5).
        self.lease_start = max(self.lease_start, reply.sent_at)
        # This node and one other are two of three (E4).
        self.committed = max(self.committed, follower.acked_op)

    def _message_after(self, acked: int | None, now: float) -> AppendRequest:
        """Return the operations after ``acked``, or the lineage if the follower must fetch."""
        is_kept = acked == self.op or (self._recent and self._recent[0][0] <= (acked or 0) + 1)
        if acked is not None and is_kept:
            # From the end, since a follower rarely lacks more than a few of the recent operations.
            missing = [self._recent[index][1] for index in range(acked - self.op, 0)]
            if sum(map(len, missing)) <= MAX_APPEND_CHUNKS * self._piece_records:
                records = tuple(chain.from_iterable(missing))
                if (
                    len(records) <= self._piece_records
                    or _holders_size(records) <= MAX_HOLDER_CHARS
                ):
                    return self._append(now, base_op=acked, records=records, lineage=())
        base_op = 0 if self.op == BARRIER_OP else self.op
        lineage = extend_lineage(self._lineage, RecordVersion(self.term, self.op))
        return self._append(now, base_op=base_op, records=(), lineage=lineage)

    def _append(
        self, now: float, *, base_op: int, records: tuple[Record, ...], lineage: Lineage
    ) -> AppendRequest:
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


def _holders_size(records: tuple[Record, ...]) -> int:
    """The characters of the holders, once for each checkout."""
    grants = [record.grant for record in records if isinstance(record, SeatRecord)]
    return sum(map(len, {grant.id: grant.holder_json for grant in grants if grant}.values()))
