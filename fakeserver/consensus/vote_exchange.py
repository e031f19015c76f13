"""Vote, and ask for votes (E1, E2). The rules are functions of `voting_rules`."""

from __future__ import annotations

from dataclasses import replace

from fakeserver.consensus import voting_rules
from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.failure_detector import FailureDetector
from fakeserver.consensus.voting_rules import Candidacy, VoteDecision
from fakeserver.model.events import JournalLine, PeerSend
from fakeserver.model.peer_messages import VoteRequest, VoteResponse
from fakeserver.model.roles import PEER_ROLES
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, NEVER


class ElectionManager:
    """The votes that one node gives and gets. ``now`` is its clock, in seconds."""

    def __init__(
        self, role: Role, durable: DurableState, *, heartbeat_s: float, failover_s: float
    ) -> None:
        self._role = role
        self._durable = durable
        self._heartbeat_s = heartbeat_s
        self._failover_s = failover_s
        self._candidacy: Candidacy | None = None
        self._retry_at = LONG_AGO
        self.highest_seen_term = durable.ballot.term

    # --- as a voter -------------------------------------------------------------------------------

    def handle_vote_request(
        self, ask: VoteRequest, *, leading_until: float, now: float
    ) -> VoteResponse:
        """Answer a candidate. ``leading_until``: until when this node may be master itself."""
        durable = self._durable
        history = durable.has_history(ask.sender)
        if self._goes_first(ask, now):
            verdict = VoteDecision(granted=False, retry_s=self._heartbeat_s)
            return self.build_response(ask, verdict, has_history=history)
        verdict = voting_rules.decide_vote(
            ask,
            ballot=durable.ballot,
            voter=durable.voter,
            has_history=history,
            leading_until=leading_until,
            failover_s=self._failover_s,
            now=now,
        )
        if verdict.granted:
            self._candidacy = None
            # Leave the other candidate time to win and to be heard.
            self._retry_at = now + 1.5 * voting_rules.election_retry_delay_s(
                self._role, self._heartbeat_s
            )
            # The vote is on disk before the reply leaves: a node that restarts in between must not
            # vote for somebody else in this term (E1).
            durable.adopt_cluster_id(ask.cluster)
            durable.grant_vote(ask.asked_term, ask.sender)
            facts = {"term": ask.asked_term, "for": ask.sender.value, "early": verdict.early}
            durable.effects.append(JournalLine(name="voted", facts=facts))
        return self.build_response(ask, verdict, has_history=history)

    def _goes_first(self, ask: VoteRequest, now: float) -> bool:
        """Whether this node is the primary and a candidate, and so refuses the secondary."""
        mine = self._candidacy
        return (
            self._role is Role.PRIMARY
            and mine is not None
            and now < mine.priority_until
            and mine.term >= ask.asked_term
        )

    def build_response(
        self, ask: VoteRequest, verdict: VoteDecision, *, has_history: bool
    ) -> VoteResponse:
        """The verdict as a message. A vote tells what the candidate's table may lack (E1)."""
        return VoteResponse(
            **self._durable.message_header(),
            asked_term=ask.asked_term,
            granted=verdict.granted,
            early=verdict.early,
            retry_s=verdict.retry_s,
            has_history=has_history,
            lineage=self._durable.lineage if verdict.granted else (),
        )

    # --- as a candidate ---------------------------------------------------------------------------

    def postpone_until(self, moment: float) -> None:
        """Ask for no votes before this moment."""
        self._retry_at = moment

    def withdraw(self) -> None:
        """End the open election, because a live master was heard."""
        self._candidacy = None

    def next_election_at(self, detector: FailureDetector, now: float) -> float:
        """The earliest time at which this node may ask for votes, given what it knows now."""
        if self._role not in voting_rules.CANDIDATES or not detector.has_quorum(now):
            return NEVER
        is_fresh = self._durable.ballot.term == 0 and detector.is_new_cluster()
        if self._role is Role.PRIMARY and is_fresh:
            # A fresh triad need not wait (E2).
            return self._retry_at
        start = max(
            voting_rules.earliest_election_at(self._durable.voter, failover_s=self._failover_s),
            detector.quorum_since,
        )
        # The secondary waits one more heartbeat if the primary is alive, which goes first (E1).
        if now >= start and self._role is Role.SECONDARY and detector.is_primary_alive(now):
            start += self._heartbeat_s
        return max(start, self._retry_at)

    def start_election_if_due(self, detector: FailureDetector, now: float) -> float:
        """Ask both other nodes for their votes if it is time.

        Returns:
            When the next election is due.
        """
        next_at = self.next_election_at(detector, now)
        if now < next_at:
            return next_at
        self._start_election(now)
        return self._retry_at

    def _start_election(self, now: float) -> None:
        # Nothing is saved or promised before the first vote comes. So a failed election changes no
        # term and disturbs no master (E1).
        pause_s = voting_rules.election_retry_delay_s(self._role, self._heartbeat_s)
        asked_term = max(self._durable.ballot.term, self.highest_seen_term) + 1
        last = self._candidacy
        votes = last.votes if last and last.term == asked_term else ()
        self._candidacy = Candidacy(term=asked_term, priority_until=now + pause_s / 2, votes=votes)
        self._retry_at = now + pause_s
        ask = VoteRequest(
            **self._durable.message_header(),
            asked_term=asked_term,
            has_history=self._durable.has_history(self._role),
        )
        self._durable.effects += [
            PeerSend(to=other, message=ask) for other in PEER_ROLES[self._role]
        ]
        self._durable.effects.append(JournalLine(name="stood", facts={"term": asked_term}))

    def count_vote(self, vote: VoteResponse, now: float) -> tuple[VoteResponse, ...] | None:
        """Handle a reply. Return the votes that elect this node, or None if they do not."""
        mine = self._candidacy
        if mine is None or vote.asked_term != mine.term:
            return None
        if not vote.granted:
            self._note_retry_hint(mine, vote, now)
            return None
        durable = self._durable
        self._candidacy = mine = mine.with_vote(vote)
        if mine.term <= durable.ballot.term:
            # This node's own vote of that term is spent. No term is led twice.
            return None
        own_vote_early = now < durable.voter.startup_delay_until
        if not voting_rules.is_elected(mine.votes, own_vote_early=own_vote_early):
            return None
        # The candidate obeys the rules of every voter (E1): a master may have been heard, or a vote
        # may report a history that this node lacks, since it asked.
        history = durable.has_history(self._role) or any(each.has_history for each in mine.votes)
        lacking_until = durable.voter.unknown_leases_until(has_history=history)
        if now < max(durable.voter.master_alive_until(self._failover_s), lacking_until):
            self._retry_at = max(self._retry_at, lacking_until)
            return None
        self._candidacy = None
        return mine.votes

    def _note_retry_hint(self, mine: Candidacy, vote: VoteResponse, now: float) -> None:
        """Ask again when a voter reports that it may vote then; the sooner of two hints counts."""
        if vote.retry_s <= 0:
            return
        if vote.sender is Role.PRIMARY:
            # The primary may wait for the same moment to be candidate itself, and goes first (E1).
            wait_s = vote.retry_s + self._heartbeat_s
        else:
            # Never in the same instant, or two nodes could exchange messages without end.
            wait_s = max(vote.retry_s, self._heartbeat_s / 50)
        retry_at = now + min(wait_s, self._failover_s)
        self._retry_at = min(self._retry_at, retry_at) if mine.has_retry_hint else retry_at
        self._candidacy = replace(mine, has_retry_hint=True)
