"""The rules of an election: terms, votes, and the wait after a start (T2, T7, E1, E2).

Pure functions of what a node knows. All times are readings of the node's own clock, in seconds.
``decide_vote`` gives a vote, ``is_elected`` makes a master.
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
    """What a node knows that limits its votes.

    Attributes:
        waits_until: E after the start. A restarted node has forgotten which master it heard.
        lacks_until: One ttl, with margin, after the start. By then every lease that the node may
            have forgotten has expired.
        lost: The node lost records.
        fresh: The disk was empty at the start. Harmless by itself: if the triad has granted
            seats before, the disk was wiped.
        master: The master heard last, at ``heard_at``.
    """

    startup_delay_until: float
    lost_leases_expire_at: float
    may_have_lost_records: bool
    started_empty: bool
    master: Role | None = None
    master_seen_at: float = LONG_AGO

    def with_master_seen(self, master: Role, now: float) -> VoterState:
        """The state after a message of a live master. It also ends the wait after a start."""
        # Runs at every heartbeat; `replace` takes three times as long.
        return VoterState(
            startup_delay_until=LONG_AGO,
            lost_leases_expire_at=self.lost_leases_expire_at,
            may_have_lost_records=self.may_have_lost_records,
            started_empty=self.started_empty,
            master=master,
            master_seen_at=now,
        )

    def after_sync(self) -> VoterState:
        """The state after a master's whole table was received: nothing is lacking (E2)."""
        return replace(
            self, may_have_lost_records=False, started_empty=False, lost_leases_expire_at=LONG_AGO
        )

    def after_election(self) -> VoterState:
        """The state after this node became master."""
        return replace(
            self.after_sync(), master=None, master_seen_at=LONG_AGO, startup_delay_until=LONG_AGO
        )

    def master_alive_until(self, failover_s: float, candidate: Role | None = None) -> float:
        """Until when the node gives no vote because a master is alive (E1).

        A master that is itself the candidate no longer serves in its old term.
        """
        return LONG_AGO if self.master in (None, candidate) else self.master_seen_at + failover_s

    def unknown_leases_until(self, *, has_history: bool) -> float:
        """Until when leases may be in force that this node does not know (E2)."""
        return (
            self.lost_leases_expire_at
            if self.may_have_lost_records or (self.started_empty and has_history)
            else LONG_AGO
        )


def initial_voter_state(
    disk: DiskImage, *, failover_s: float, ttl_s: float, now: float
) -> VoterState:
    """Derive the state from the disk.

    A node in term 0 has acknowledged nothing yet, or its disk was wiped: it cannot know which.
    """
    fresh = disk.ballot is None or disk.ballot.term == 0
    flagged = disk.ballot is not None and disk.ballot.may_lack_records
    return VoterState(
        startup_delay_until=now + failover_s,
        lost_leases_expire_at=now + with_drift_margin_s(ttl_s),
        may_have_lost_records=not fresh and (disk.may_lack_records or flagged),
        started_empty=fresh,
    )


def has_history(ballot: SaveBallot, table_term: int, candidate: Role) -> bool:
    """Whether a node other than ``candidate`` may have granted seats, as far as this node knows."""
    return table_term > 0 or ballot.voted_for not in (None, candidate)


# --- votes ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class VoteDecision:
    """A voter's decision.

    Attributes:
        early: Granted before the wait after the start was over (E2).
        retry_s: With a refusal, after how many seconds it may change; 0: not by waiting.
    """

    granted: bool
    early: bool = False
    retry_s: float = 0.0


def decide_vote(
    ask: VoteRequest,
    *,
    ballot: SaveBallot,
    voter: VoterState,
    has_history: bool,
    leading_until: float,
    failover_s: float,
    now: float,
) -> VoteDecision:
    """Decide whether to vote for ``ask.sender`` in ``ask.asked_term`` (E1, E2).

    Args:
        ask: The request.
        ballot: What this node has promised.
        voter: What it knows.
        history: Whether it knows that another node may have granted seats.
        leading_until: Until when it may be master itself.
        failover: E.
        now: Its clock.
    """
    if ask.sender not in CANDIDATES or not can_vote_for(ballot, ask.asked_term, ask.sender):
        return VoteDecision(granted=False)
    blocked_until = max(
        leading_until,
        voter.master_alive_until(failover_s, ask.sender),
        voter.unknown_leases_until(has_history=has_history or ask.has_history),
    )
    if now < blocked_until:
        return VoteDecision(granted=False, retry_s=blocked_until - now)
    if now >= voter.startup_delay_until:
        return VoteDecision(granted=True)
    # The first election of a fresh triad need not wait.
    if ballot.term == 0 and ask.asked_term == 1 and ask.sender is Role.PRIMARY:
        return VoteDecision(granted=True, early=True)
    return VoteDecision(granted=False, retry_s=voter.startup_delay_until - now)


def can_vote_for(ballot: SaveBallot, term: int, candidate: Role) -> bool:
    """Whether the node may vote for ``candidate``: once per term, and never in a lower one.

    The same candidate may get its vote again. It saves its own vote before it leads, so after a
    restart it cannot ask for that term once more.
    """
    return term > ballot.term or (term == ballot.term and ballot.voted_for is candidate)


# --- candidates -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidacy:
    """An open election in which this node is candidate.

    Attributes:
        until: Until then the primary does not vote for the secondary.
        refused: A voter has reported when to ask again.
    """

    term: int
    priority_until: float
    votes: tuple[VoteResponse, ...] = ()
    has_retry_hint: bool = False

    def with_vote(self, vote: VoteResponse) -> Candidacy:
        """Add a vote; a repeated one counts once."""
        others = tuple(each for each in self.votes if each.sender is not vote.sender)
        return replace(self, votes=(*others, vote))


def is_elected(votes: Iterable[VoteResponse], *, own_vote_early: bool) -> bool:
    """Whether the candidate's own vote and these make it master: two of three.

    If its own or the other vote is early, all three are needed (E2).
    """
    votes = tuple(votes)
    return len(votes) == 2 or (not own_vote_early and any(not vote.early for vote in votes))


def earliest_election_at(voter: VoterState, *, failover_s: float) -> float:
    """When a candidate may ask for votes: it obeys the rules of every voter (E1, E2)."""
    return max(
        voter.startup_delay_until,
        voter.master_alive_until(failover_s),
        voter.unknown_leases_until(has_history=False),
    )


def election_retry_delay_s(role: Role, heartbeat_s: float) -> float:
    """The pause after a failed election. The candidates' pauses differ, so they do not collide."""
    return heartbeat_s * (1.0 if role is Role.PRIMARY else 1.7)
