"""The rules of an election: terms, votes, and the wait after a start (T2, T7, E1, E2).

Pure functions of what a node knows. All times are readings of the node's own clock, in seconds.
``decide_vote`` gives a vote, ``is_elected`` makes a master.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from fakeserver.model.events import DiskImage, SaveBallot
from fakeserver.model.peer_messages import VoteAsk, VoteReply
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, held_s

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

    waits_until: float
    lacks_until: float
    lost: bool
    fresh: bool
    master: Role | None = None
    heard_at: float = LONG_AGO

    def heard(self, master: Role, now: float) -> VoterState:
        """The state after a message of a live master. It also ends the wait after a start."""
        # Runs at every heartbeat; `replace` takes three times as long.
        return VoterState(
            waits_until=LONG_AGO,
            lacks_until=self.lacks_until,
            lost=self.lost,
            fresh=self.fresh,
            master=master,
            heard_at=now,
        )

    def up_to_date(self) -> VoterState:
        """The state after a master's whole table was received: nothing is lacking (E2)."""
        return replace(self, lost=False, fresh=False, lacks_until=LONG_AGO)

    def elected(self) -> VoterState:
        """The state after this node became master."""
        return replace(self.up_to_date(), master=None, heard_at=LONG_AGO, waits_until=LONG_AGO)

    def sticky_until(self, failover: float, candidate: Role | None = None) -> float:
        """Until when the node gives no vote because a master is alive (E1).

        A master that is itself the candidate no longer serves in its old term.
        """
        return LONG_AGO if self.master in (None, candidate) else self.heard_at + failover

    def lacking_until(self, *, history: bool) -> float:
        """Until when leases may be in force that this node does not know (E2)."""
        return self.lacks_until if self.lost or (self.fresh and history) else LONG_AGO


def voter_state_at_start(
    disk: DiskImage, *, failover: float, ttl_s: float, now: float
) -> VoterState:
    """Derive the state from the disk.

    A node in term 0 has acknowledged nothing yet, or its disk was wiped: it cannot know which.
    """
    fresh = disk.ballot is None or disk.ballot.term == 0
    flagged = disk.ballot is not None and disk.ballot.may_lack_records
    return VoterState(
        waits_until=now + failover,
        lacks_until=now + held_s(ttl_s),
        lost=not fresh and (disk.may_lack_records or flagged),
        fresh=fresh,
    )


def has_history(ballot: SaveBallot, table_term: int, candidate: Role) -> bool:
    """Whether a node other than ``candidate`` may have granted seats, as far as this node knows."""
    return table_term > 0 or ballot.voted_for not in (None, candidate)


# --- votes ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """A voter's decision.

    Attributes:
        early: Granted before the wait after the start was over (E2).
        retry_s: With a refusal, after how many seconds it may change; 0: not by waiting.
    """

    granted: bool
    early: bool = False
    retry_s: float = 0.0


def decide_vote(
    ask: VoteAsk,
    *,
    ballot: SaveBallot,
    voter: VoterState,
    history: bool,
    leading_until: float,
    failover: float,
    now: float,
) -> Verdict:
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
    if ask.sender not in CANDIDATES or not is_vote_free(ballot, ask.asked_term, ask.sender):
        return Verdict(granted=False)
    blocked_until = max(
        leading_until,
        voter.sticky_until(failover, ask.sender),
        voter.lacking_until(history=history or ask.has_history),
    )
    if now < blocked_until:
        return Verdict(granted=False, retry_s=blocked_until - now)
    if now >= voter.waits_until:
        return Verdict(granted=True)
    # The first election of a fresh triad need not wait.
    if ballot.term == 0 and ask.asked_term == 1 and ask.sender is Role.PRIMARY:
        return Verdict(granted=True, early=True)
    return Verdict(granted=False, retry_s=voter.waits_until - now)


def is_vote_free(ballot: SaveBallot, term: int, candidate: Role) -> bool:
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

    asked_term: int
    until: float
    votes: tuple[VoteReply, ...] = ()
    refused: bool = False

    def with_vote(self, vote: VoteReply) -> Candidacy:
        """Add a vote; a repeated one counts once."""
        others = tuple(each for each in self.votes if each.sender is not vote.sender)
        return replace(self, votes=(*others, vote))


def is_elected(votes: Iterable[VoteReply], *, own_vote_early: bool) -> bool:
    """Whether the candidate's own vote and these make it master: two of three.

    If its own or the other vote is early, all three are needed (E2).
    """
    votes = tuple(votes)
    return len(votes) == 2 or (not own_vote_early and any(not vote.early for vote in votes))


def election_from(voter: VoterState, *, failover: float) -> float:
    """When a candidate may ask for votes: it obeys the rules of every voter (E1, E2)."""
    return max(voter.waits_until, voter.sticky_until(failover), voter.lacking_until(history=False))


def retry_pause_s(role: Role, heartbeat_s: float) -> float:
    """The pause after a failed election. The candidates' pauses differ, so they do not collide."""
    return heartbeat_s * (1.0 if role is Role.PRIMARY else 1.7)
