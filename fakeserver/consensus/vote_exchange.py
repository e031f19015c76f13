"""Requesting, granting and counting votes, according to `voting_rules` (E1, E2).

A vote identifies the voter's last operation instead of carrying its seat table, so elections stay
fast with many seats.
"""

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
    """Runs a node's side of elections, as voter and as candidate. Times use the node's clock."""

    def __init__(
        self, role: Role, durable: DurableState, *, heartbeat_s: float, failover_s: float
    ) -> None:
        self._role = role
        self._durable = durable
        self._heartbeat_s = heartbeat_s
        self._failover_s = failover_s
        self._candidacy: Candidacy | None = None  # This node's election in progress.
        self._retry_at = LONG_AGO  # The earliest time to start another election.
        self._deposed_at = LONG_AGO
        self.highest_seen_term = durable.ballot.term

    # --- as a voter -------------------------------------------------------------------------------

    def handle_vote_request(
        self, request: VoteRequest, *, leading_until: float, now: float
    ) -> VoteResponse:
        """Grant or reject a Raft vote. ``leading_until`` is when our own master lease expires."""
        durable = self._durable
        has_history = durable.knows_of_prior_grants(
            request.sender
        )  # Seats may have been granted before.
        if self._has_priority_over(request, now):  # This node is the preferred candidate.
            decision = VoteDecision(granted=False, retry_s=self._heartbeat_s)
            return self.build_response(request, decision, has_history=has_history)
        decision = voting_rules.decide_vote(
            request,
            ballot=durable.ballot,
            voter=durable.voter,
            has_history=has_history,
            leading_until=leading_until,
            failover_s=self._failover_s,
            now=now,
        )
        if decision.granted:
            self._candidacy = None
            # Give the candidate time to win and announce itself.
            delay_s = voting_rules.election_retry_delay_s(self._role, self._heartbeat_s)
            self._retry_at = now + 1.5 * delay_s
            # Persist the vote before responding, so that a restart cannot cause a second vote.
            durable.adopt_cluster_id(request.cluster)
            durable.grant_vote(request.asked_term, request.sender)
            facts = {
                "term": request.asked_term,
                "for": request.sender.value,
                "early": decision.early,  # Cast during the startup delay.
            }
            durable.effects.append(JournalLine(name="voted", facts=facts))
        return self.build_response(request, decision, has_history=has_history)

    def _has_priority_over(self, request: VoteRequest, now: float) -> bool:
        """Whether this node is the primary and is campaigning, so it rejects the secondary."""
        candidacy = self._candidacy
        return (
            self._role is Role.PRIMARY
            and candidacy is not None
            and now < candidacy.priority_until
            and candidacy.term >= request.asked_term
        )

    def build_response(
        self, request: VoteRequest, decision: VoteDecision, *, has_history: bool
    ) -> VoteResponse:
        """Build the response to a vote request.

        A granted vote includes the local log position (``lineage``), so that the winner can fetch
        what it is missing. ``has_history`` warns it that seats may have been granted before.
        """
        return VoteResponse(
            **self._durable.message_header(),
            asked_term=request.asked_term,
            granted=decision.granted,
            early=decision.early,
            retry_s=decision.retry_s,
            has_history=has_history,
            lineage=self._durable.lineage if decision.granted else (),
        )

    # --- as a candidate ---------------------------------------------------------------------------

    def on_step_down(self, now: float) -> None:
        """Campaign again once a peer is heard. Votes that cannot arrive would delay a successor."""
        self._retry_at = now
        self._deposed_at = now

    def withdraw(self) -> None:
        """Abandon the election in progress, because there is a master."""
        self._candidacy = None

    def next_election_at(self, detector: FailureDetector, now: float) -> float:
        """Return the earliest time to start an election, or NEVER if this node cannot win one."""
        hears_peer = detector.has_quorum(now) and detector.last_message_at >= self._deposed_at
        if self._role not in voting_rules.CANDIDATES or not hears_peer:
            return NEVER
        is_new_cluster = self._durable.ballot.term == 0 and detector.is_new_cluster()
        if self._role is Role.PRIMARY and is_new_cluster:
            # A new cluster has no previous master whose lease must expire first.
            return self._retry_at
        start_at = max(
            voting_rules.earliest_election_at(self._durable.voter, failover_s=self._failover_s),
            detector.quorum_since,
        )
        # The primary is the preferred master, so give it a head start if it is alive.
        if now >= start_at and self._role is Role.SECONDARY and detector.is_primary_alive(now):
            start_at += self._heartbeat_s
        return max(start_at, self._retry_at)

    def start_election_if_due(self, detector: FailureDetector, now: float) -> float:
        """Start an election if one is due, and return when the next one will be."""
        next_at = self.next_election_at(detector, now)
        if now < next_at:
            return next_at
        self._start_election(now)
        return self._retry_at

    def _start_election(self, now: float) -> None:
        """Request both peers' votes for the next term, and schedule a retry.

        The local term does not change until the election is won, so as with Raft's pre-vote, a
        failed attempt cannot depose a live master. Retries for the same term keep their votes.
        """
        retry_delay_s = voting_rules.election_retry_delay_s(self._role, self._heartbeat_s)
        term = max(self._durable.ballot.term, self.highest_seen_term) + 1
        previous = self._candidacy
        votes = previous.votes if previous and previous.term == term else ()
        self._candidacy = Candidacy(term=term, priority_until=now + retry_delay_s / 2, votes=votes)
        self._retry_at = now + retry_delay_s
        request = VoteRequest(
            **self._durable.message_header(),
            asked_term=term,
            has_history=self._durable.knows_of_prior_grants(self._role),
        )
        self._durable.effects += [
            PeerSend(to=peer, message=request) for peer in PEER_ROLES[self._role]
        ]
        self._durable.effects.append(JournalLine(name="stood", facts={"term": term}))

    def count_vote(self, response: VoteResponse, now: float) -> tuple[VoteResponse, ...] | None:
        """Count a vote response. Return the winning votes, or None if not elected yet."""
        candidacy = self._candidacy
        if candidacy is None or response.asked_term != candidacy.term:
            return None
        if not response.granted:
            self._apply_retry_hint(candidacy, response, now)
            return None
        durable = self._durable
        self._candidacy = candidacy = candidacy.with_vote(response)
        if candidacy.term <= durable.ballot.term:
            # This node has already voted in that term, so it cannot vote for itself.
            return None
        # A vote cast during the startup delay only counts if the election is unanimous.
        own_vote_early = now < durable.voter.startup_delay_until
        if not voting_rules.is_elected(candidacy.votes, own_vote_early=own_vote_early):
            return None
        # Do not take over while another master may be alive. If this node lost its data, also wait
        # until any client leases granted by earlier masters (`has_history`) have expired.
        has_history = durable.knows_of_prior_grants(self._role) or any(
            vote.has_history for vote in candidacy.votes
        )
        unknown_leases_until = durable.voter.unknown_leases_until(has_history=has_history)
        if now < max(durable.voter.master_alive_until(self._failover_s), unknown_leases_until):
            self._retry_at = max(self._retry_at, unknown_leases_until)
            return None
        self._candidacy = None
        return candidacy.votes

    def _apply_retry_hint(self, candidacy: Candidacy, vote: VoteResponse, now: float) -> None:
        """Reschedule the election for when a rejecting voter expects to be able to vote.

        If both voters suggest a time, use the earlier one.
        """
        if vote.retry_s <= 0:
            return
        if vote.sender is Role.PRIMARY:
            # The primary may start its own election at that time, and has priority.
            wait_s = vote.retry_s + self._heartbeat_s
        else:
            # A minimum delay prevents a busy loop of requests and rejections.
            wait_s = max(vote.retry_s, self._heartbeat_s / 50)
        retry_at = now + min(wait_s, self._failover_s)
        self._retry_at = min(self._retry_at, retry_at) if candidacy.has_retry_hint else retry_at
        self._candidacy = replace(candidacy, has_retry_hint=True)
