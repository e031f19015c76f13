"""Election rules: who may vote, when, and how many votes win (T2, T7, E1, E2).

These are pure functions of a node's local state. Times are in seconds on the node's clock.

The fake adds one rule to those of a real triad, whose servers coordinate through etcd:

- T8 Cutting only the link between the primary and secondary never changes the master. If no master
  exists yet, the primary is elected.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from fakeserver.model.events import DiskImage, SaveBallot
from fakeserver.model.peer_messages import VoteRequest, VoteResponse
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, with_drift_margin_s

CANDIDATES = (Role.PRIMARY, Role.SECONDARY)
"""The tertiary is never a candidate (T2)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VoterState:
    """The conditions that restrict when a node may vote.

    Attributes:
        startup_delay_until: One failover time after startup. A restarted node does not remember
            which master's lease it acknowledged.
        lost_leases_expire_at: One TTL plus a margin after startup, when any lease that the node
            lost has expired.
        may_have_lost_records: Whether acknowledged records may be missing.
        started_empty: Whether the disk was empty. This means data loss only if the triad has
            granted seats before.
        master: The last master seen, at ``master_seen_at``.
    """

    startup_delay_until: float
    lost_leases_expire_at: float
    may_have_lost_records: bool
    started_empty: bool
    master: Role | None = None
    master_seen_at: float = LONG_AGO

    def with_master_seen(self, master: Role, now: float) -> VoterState:
        """Return a copy that records contact with a live master, which ends the startup delay."""
        # This runs for every heartbeat, and `replace` would take three times as long.
        return VoterState(
            startup_delay_until=LONG_AGO,
            lost_leases_expire_at=self.lost_leases_expire_at,
            may_have_lost_records=self.may_have_lost_records,
            started_empty=self.started_empty,
            master=master,
            master_seen_at=now,
        )

    def after_sync(self) -> VoterState:
        """Return the state after catching up with a master, when no records are missing (E2)."""
        return replace(
            self, may_have_lost_records=False, started_empty=False, lost_leases_expire_at=LONG_AGO
        )

    def after_election(self) -> VoterState:
        """Return the state after this node has become master."""
        return replace(
            self.after_sync(), master=None, master_seen_at=LONG_AGO, startup_delay_until=LONG_AGO
        )

    def master_alive_until(self, failover_s: float, candidate: Role | None = None) -> float:
        """Return until when the last master is presumed alive, which blocks voting (E1).

        This does not apply if that master is the candidate, because it has already stepped down.
        """
        return LONG_AGO if self.master in (None, candidate) else self.master_seen_at + failover_s

    def unknown_leases_until(self, *, has_history: bool) -> float:
        """Return until when clients may hold leases that this node has lost (E2)."""
        if self.may_have_lost_records or (self.started_empty and has_history):
            return self.lost_leases_expire_at
        return LONG_AGO


def initial_voter_state(
    disk: DiskImage, *, failover_s: float, ttl_s: float, now: float
) -> VoterState:
    """Determine how long a node must wait after startup before it can vote safely.

    It always waits for any master lease that it acknowledged before the restart to expire. If it
    may have lost records, it also waits for client leases to expire, so no seat is granted twice.
    """
    # Without a persisted term and vote (the ballot), the node is either new or was wiped.
    started_empty = disk.ballot is None or disk.ballot.term == 0
    had_earlier_loss = disk.ballot is not None and disk.ballot.may_lack_records
    return VoterState(
        startup_delay_until=now + failover_s,
        lost_leases_expire_at=now + with_drift_margin_s(ttl_s),
        may_have_lost_records=not started_empty and (disk.may_lack_records or had_earlier_loss),
        started_empty=started_empty,
    )


def has_history(ballot: SaveBallot, table_term: int, candidate: Role) -> bool:
    """Whether a node other than ``candidate`` may have granted seats, as far as this node knows."""
    return table_term > 0 or ballot.voted_for not in (None, candidate)


# --- votes ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class VoteDecision:
    """A voter's decision.

    Attributes:
        early: Whether the vote was granted during the startup delay (E2).
        retry_s: How soon a rejected request may succeed, or 0 if waiting will not help.
    """

    granted: bool
    early: bool = False
    retry_s: float = 0.0


def decide_vote(
    request: VoteRequest,
    *,
    ballot: SaveBallot,
    voter: VoterState,
    has_history: bool,
    leading_until: float,
    failover_s: float,
    now: float,
) -> VoteDecision:
    """Decide whether to vote for a candidate without risking two masters or lost leases.

    ``ballot`` is the persisted term and vote. ``has_history`` means that another node may have
    granted seats before. This node may itself be leader until ``leading_until``.
    """
    is_eligible = request.sender in CANDIDATES
    if not is_eligible or not can_vote_for(ballot, request.asked_term, request.sender):
        return VoteDecision(granted=False)
    blocked_until = max(
        leading_until,
        voter.master_alive_until(failover_s, request.sender),
        voter.unknown_leases_until(has_history=has_history or request.has_history),
    )
    if now < blocked_until:
        return VoteDecision(granted=False, retry_s=blocked_until - now)
    if now >= voter.startup_delay_until:
        return VoteDecision(granted=True)
    # To start quickly, a new cluster's first vote for the primary skips the startup delay. It is
    # marked `early`, which tells the candidate that it needs all three votes.
    if ballot.term == 0 and request.asked_term == 1 and request.sender is Role.PRIMARY:
        return VoteDecision(granted=True, early=True)
    return VoteDecision(granted=False, retry_s=voter.startup_delay_until - now)


def can_vote_for(ballot: SaveBallot, term: int, candidate: Role) -> bool:
    """Apply Raft's rule: one vote per term, and none in an earlier term.

    Repeating a vote for the same candidate is safe. A winner persists its own vote before it leads,
    so it cannot campaign for that term again after a restart.
    """
    return term > ballot.term or (term == ballot.term and ballot.voted_for is candidate)


# --- candidates -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidacy:
    """An election in progress, in which this node is the candidate.

    Attributes:
        priority_until: Until this time, a campaigning primary does not vote for the secondary.
        has_retry_hint: Whether a voter has suggested when to retry.
    """

    term: int
    priority_until: float
    votes: tuple[VoteResponse, ...] = ()
    has_retry_hint: bool = False

    def with_vote(self, vote: VoteResponse) -> Candidacy:
        """Return a copy with ``vote`` added, counting each voter once."""
        other_votes = tuple(counted for counted in self.votes if counted.sender is not vote.sender)
        return replace(self, votes=(*other_votes, vote))


def is_elected(votes: Iterable[VoteResponse], *, own_vote_early: bool) -> bool:
    """Whether the peers' votes, together with the candidate's, win the election.

    Two of three suffice, unless either was cast during the startup delay (E2).
    """
    votes = tuple(votes)
    return len(votes) == 2 or (not own_vote_early and any(not vote.early for vote in votes))


def earliest_election_at(voter: VoterState, *, failover_s: float) -> float:
    """Return when a candidate may start an election: once it could vote itself (E1, E2)."""
    return max(
        voter.startup_delay_until,
        voter.master_alive_until(failover_s),
        voter.unknown_leases_until(has_history=False),
    )


def election_retry_delay_s(role: Role, heartbeat_s: float) -> float:
    """Return the delay after a failed election. It differs by role to avoid split votes."""
    return heartbeat_s * (1.0 if role is Role.PRIMARY else 1.7)
