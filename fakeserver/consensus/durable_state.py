"""What a node has promised and stored: its ballot, its vote limits, the seat table (E1, E2, E7).

Every change that must survive a crash is added to the effects here, before any message that relies
on it.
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

BARRIER_OP = 1
"""The first operation of each term. It writes no record (E3)."""

COMPACTION_THRESHOLD = 20_000
"""The log is compacted when it exceeds twice the table by this many records (about 5 MB)."""


class DurableState:
    """The stored state of a node.

    Attributes:
        voter: What limits this node's votes.
        table: The seat table. Another node's table replaces it as a whole.
        lineage: The last operation of each term in the table.
        out: The effects of the current event, in order.
    """

    def __init__(
        self, config: FakeNodeConfig, disk: events.DiskImage, *, failover_s: float, now: float
    ) -> None:
        self.voter = voting_rules.initial_voter_state(
            disk, failover_s=failover_s, ttl_s=config.ttl_s, now=now
        )
        fresh = events.SaveBallot(cluster=config.cluster, term=0, voted_for=None, incarnation=0)
        old = disk.ballot or fresh
        self.ballot = replace(
            old,
            incarnation=old.incarnation + 1,
            may_lack_records=self.voter.may_have_lost_records or self.voter.started_empty,
        )
        self.features = config.features
        self.table = SeatTable(config.features, disk.records, now=now)
        self.lineage = disk.lineage
        # The ballot first: after a crash between the two, the continued log looks whole, and only
        # the ballot shows that records may be missing.
        self.effects: list[events.Effect] = [self.ballot, events.OpenLog(is_new=disk.is_reset)]
        self._role = config.role
        self._log_record_count = disk.logged
        self._min_trusted_term = self._first_complete_term(old.term)

    def _first_complete_term(self, stored_term: int) -> float:
        """The first term in which a master's message proves that no record is missing here (E2).

        An older message may have been sent before this node lost what it had acknowledged. A node
        without a ballot does not even know the terms in which it did so.
        """
        if self.voter.started_empty:
            return NEVER
        return stored_term + 1 if self.voter.may_have_lost_records else LONG_AGO

    @property
    def last_applied(self) -> RecordVersion:
        """The last operation of a master up to which the table has no gap."""
        return last_version(self.lineage)

    def has_history(self, candidate: Role) -> bool:
        """Whether this node knows that a node other than ``candidate`` may have granted seats."""
        return voting_rules.has_history(self.ballot, self.last_applied.term, candidate)

    def message_header(self) -> dict[str, Any]:
        """The members that every message of this node has, without its kind."""
        ballot = self.ballot
        return {"sender": self._role, "cluster": ballot.cluster, "term": ballot.term}

    # --- the ballot -------------------------------------------------------------------------------

    def adopt_cluster_id(self, cluster: str) -> None:
        """On a fresh node, adopt the cluster id of a peer. The first vote saves it."""
        if self.ballot.term == 0:
            self.ballot = replace(self.ballot, cluster=cluster)

    def save_vote(self, term: int, role: Role) -> None:
        """Cast the only vote of a term. It is on disk before any message relies on it (E1)."""
        if (self.ballot.term, self.ballot.voted_for) != (term, role):
            self.ballot = replace(self.ballot, term=term, voted_for=role)
            self.effects.append(self.ballot)

    def grant_vote(self, term: int, role: Role) -> None:
        """Vote for a candidate that asked. All messages of its term are newer than this start."""
        self.save_vote(term, role)
        self._min_trusted_term = min(self._min_trusted_term, term)

    # --- the table --------------------------------------------------------------------------------

    def can_append(self, term: int, base_op: int, lineage: Lineage) -> bool:
        """Whether what the master of ``term`` wrote after ``base_op`` leaves no gap here (E2).

        Args:
            term: The master's term.
            base_op: An operation of that term; 0 is the table with which it began.
            lineage: The lineage of the master's table, if ``base_op`` is 0.
        """
        if term < self._min_trusted_term:
            return False
        if self.last_applied.term == term:
            return self.last_applied.op >= base_op
        return base_op == 0 and self.last_applied == last_version(lineage[:-1])

    def append(self, records: tuple[Record, ...], now: float, *, up_to: RecordVersion) -> None:
        """Add the records of operations that follow without a gap."""
        self.lineage = extend_lineage(self.lineage, up_to)
        self.table.apply(records, now)
        self._log_record_count += len(records)
        self.effects.append(events.AppendRecords(records=records, lineage=self.lineage))
        if (
            self._log_record_count > COMPACTION_THRESHOLD
            and self._log_record_count > 2 * len(self.table) + COMPACTION_THRESHOLD
        ):
            self._log_record_count = len(self.table)
            whole = events.CompactLog(records=self.table.records(), lineage=self.lineage)
            self.effects.append(whole)

    def append_chunk(self, records: tuple[Record, ...], *, since: RecordVersion | None) -> None:
        """Store a piece of another node's table without changing the local one."""
        self._log_record_count += len(records)
        self.effects.append(events.AppendPiece(records=records, since=since))

    def install_table(self, table: SeatTable, lineage: Lineage) -> None:
        """Continue with another node's table, whose pieces are stored."""
        self.table, self.lineage = table, lineage
        self.effects.append(events.AdoptPieces(lineage=lineage))

    def mark_complete(self) -> None:
        """Note that a live master's messages have filled every gap (E2)."""
        self._min_trusted_term = LONG_AGO
        if self.voter.may_have_lost_records or self.voter.started_empty:
            self.voter = self.voter.after_sync()
        # After the table: a crash between the two must leave a node that knows what it lacks.
        if self.ballot.may_lack_records:
            self.ballot = replace(self.ballot, may_lack_records=False)
            self.effects.append(self.ballot)

    def begin_term(self, term: int, now: float) -> None:
        """Lead a term with the table as it is (E3). Grant numbers continue above earlier ones."""
        self.voter = self.voter.after_election()
        self.table.advance_fencing_token(first_fencing_token(term))
        self.append((), now, up_to=RecordVersion(term, BARRIER_OP))
        self.mark_complete()

    def clear(self, now: float) -> None:
        """Drop all leases and dead ids, as FLEXnet's servers do (G5, E9)."""
        seq = self.table.seq
        self.append_chunk((), since=INITIAL_VERSION)
        self.install_table(SeatTable(self.features, now=now), ())
        self.table.advance_fencing_token(seq)
