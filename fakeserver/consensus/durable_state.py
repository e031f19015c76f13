"""A node's persistent consensus state: its term, vote and seat table (E1, E2, E7).

Each change queues a disk write, which is executed before any message that depends on it is sent.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from fakeserver.consensus import voting_rules
from fakeserver.model import events
from fakeserver.model.lineage import Lineage, extend_lineage, last_version
from fakeserver.model.node_config import FakeNodeConfig
from palserver.model.roles import Role
from palserver.model.seats import (
    INITIAL_VERSION,
    Record,
    RecordVersion,
    SeatTable,
    first_fencing_token,
)
from palserver.model.timing import LONG_AGO, NEVER

INITIAL_NOOP = 1
"""The first operation of each term, which is a no-op as in Raft (E3)."""

COMPACTION_THRESHOLD = 20_000
"""Compact the log when it exceeds twice the table's size by this many records (about 5 MB)."""


class DurableState:
    """Updates a node's persistent state in memory, and queues the matching disk writes.

    Attributes:
        ballot: The cluster ID, current term, vote and restart counter (``incarnation``).
        voter: The conditions that restrict when this node may vote.
        lineage: The last operation of each term in ``table``.
        effects: The I/O queued while handling the current event, in order.
    """

    def __init__(
        self, config: FakeNodeConfig, disk: events.DiskImage, *, failover_s: float, now: float
    ) -> None:
        """Restore the ballot (term and vote) and the seat table from disk at startup."""
        self.voter = voting_rules.initial_voter_state(
            disk, failover_s=failover_s, ttl_s=config.ttl_s, now=now
        )
        initial_ballot = events.SaveBallot(
            cluster=config.cluster, term=0, voted_for=None, incarnation=0
        )
        stored_ballot = disk.ballot or initial_ballot
        self.ballot = replace(
            stored_ballot,
            incarnation=stored_ballot.incarnation + 1,  # Counts restarts.
            may_lack_records=self.voter.may_have_lost_records or self.voter.started_empty,
        )
        self.features = config.features
        self.table = SeatTable(config.features, disk.records, now=now)
        self.lineage = disk.lineage  # The last operation of each term in the log.
        # Queued disk operations. Persist `may_lack_records` first, because opening the log
        # truncates any partial write, which erases the only other evidence of data loss.
        self.effects: list[events.Effect] = [self.ballot, events.OpenLog(is_new=disk.is_reset)]
        self._role = config.role
        self._log_record_count = disk.logged
        # After a data loss, only a master of a later term can confirm that the log is complete.
        self._min_trusted_term = self._first_trusted_term(stored_ballot.term)

    def _first_trusted_term(self, stored_term: int) -> float:
        """Return the first term whose master can confirm that the local log is complete (E2).

        A message from an earlier term may have been sent before this node lost acknowledged
        records. A node with an empty disk does not know which terms are affected.
        """
        if self.voter.started_empty:
            return NEVER
        return stored_term + 1 if self.voter.may_have_lost_records else LONG_AGO

    @property
    def last_applied(self) -> RecordVersion:
        """The last operation in the table. All earlier operations are present too."""
        return last_version(self.lineage)

    def knows_of_prior_grants(self, candidate: Role) -> bool:
        """Whether this node knows that a node other than ``candidate`` may have granted seats."""
        return voting_rules.has_history(self.ballot, self.last_applied.term, candidate)

    def message_header(self) -> dict[str, Any]:
        """Return the fields that all outgoing peer messages have in common."""
        ballot = self.ballot
        return {"sender": self._role, "cluster": ballot.cluster, "term": ballot.term}

    # --- term and vote ----------------------------------------------------------------------------

    def adopt_cluster_id(self, cluster: str) -> None:
        """Adopt a peer's cluster ID if this node is new. It is persisted with the first vote."""
        if self.ballot.term == 0:
            self.ballot = replace(self.ballot, cluster=cluster)

    def save_vote(self, term: int, role: Role) -> None:
        """Persist this node's only vote of ``term``, before any message depends on it (E1)."""
        if (self.ballot.term, self.ballot.voted_for) != (term, role):
            self.ballot = replace(self.ballot, term=term, voted_for=role)
            self.effects.append(self.ballot)

    def grant_vote(self, term: int, role: Role) -> None:
        """Vote for a candidate, and trust its term, which must have begun after this startup."""
        self.save_vote(term, role)
        self._min_trusted_term = min(self._min_trusted_term, term)

    # --- seat table -------------------------------------------------------------------------------

    def can_append(self, term: int, base_op: int, lineage: Lineage) -> bool:
        """Whether the master's operations after ``base_op`` continue the local log without a gap.

        This is Raft's log consistency check. ``lineage`` lists the master's last operation of each
        term, and operation numbers restart in each term.
        """
        if term < self._min_trusted_term:
            return False  # The message may predate a local data loss.
        if self.last_applied.term == term:
            return self.last_applied.op >= base_op
        # To enter a new term, the local log must end exactly where the previous term did.
        return base_op == 0 and self.last_applied == last_version(lineage[:-1])

    def append(self, records: tuple[Record, ...], now: float, *, up_to: RecordVersion) -> None:
        """Apply consecutive records to the table and log them, compacting an oversized log."""
        self.lineage = extend_lineage(self.lineage, up_to)  # Advance the log position.
        self.table.apply(records, now)
        self._log_record_count += len(records)
        self.effects.append(events.AppendRecords(records=records, lineage=self.lineage))
        if (
            self._log_record_count > COMPACTION_THRESHOLD
            and self._log_record_count > 2 * len(self.table) + COMPACTION_THRESHOLD
        ):
            self._log_record_count = len(self.table)
            compaction = events.CompactLog(records=self.table.records(), lineage=self.lineage)
            self.effects.append(compaction)

    def append_chunk(self, records: tuple[Record, ...], *, since: RecordVersion | None) -> None:
        """Log a chunk of a peer's snapshot without changing the active table."""
        self._log_record_count += len(records)
        self.effects.append(events.AppendPiece(records=records, since=since))

    def install_table(self, table: SeatTable, lineage: Lineage) -> None:
        """Switch to a table fetched from a peer, once all of its chunks are logged."""
        self.table = table
        self.lineage = lineage
        self.effects.append(events.AdoptPieces(lineage=lineage))

    def mark_log_complete(self) -> None:
        """Record that the table is in sync with a live master, so no records are missing (E2)."""
        self._min_trusted_term = LONG_AGO
        if self.voter.may_have_lost_records or self.voter.started_empty:
            self.voter = self.voter.after_sync()
        # Clear the flag after the records are written, so that a crash in between leaves it set.
        if self.ballot.may_lack_records:
            self.ballot = replace(self.ballot, may_lack_records=False)
            self.effects.append(self.ballot)

    def begin_term(self, term: int, now: float) -> None:
        """Start a term as master: advance the fencing token, and log the initial no-op (E3)."""
        self.voter = self.voter.after_election()
        self.table.advance_fencing_token(first_fencing_token(term))
        self.append((), now, up_to=RecordVersion(term, INITIAL_NOOP))
        self.mark_log_complete()

    def clear(self, now: float) -> None:
        """Discard all leases and tombstones, as a new FLEXnet master does (G5, E9)."""
        seq = self.table.seq
        self.append_chunk((), since=INITIAL_VERSION)
        self.install_table(SeatTable(self.features, now=now), ())
        self.table.advance_fencing_token(seq)
