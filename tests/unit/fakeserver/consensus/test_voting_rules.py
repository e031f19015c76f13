"""Who may vote or start an election, and when (T2, E1, E2)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.consensus import voting_rules
from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.failure_detector import create_failure_detector
from fakeserver.consensus.vote_exchange import ElectionManager
from fakeserver.consensus.voting_rules import VoterState
from fakeserver.model.events import DiskImage, SaveBallot
from fakeserver.model.peer_messages import (
    VoteRequest,
    VoteResponse,
)
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, MASTER_LEASE_FRACTION, NEVER
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    InMemoryTriad,
)

READY_VOTER = VoterState(
    startup_delay_until=LONG_AGO,
    lost_leases_expire_at=LONG_AGO,
    may_have_lost_records=False,
    started_empty=False,
)
BALLOT = SaveBallot(cluster="c1", term=5, voted_for=PRIMARY, incarnation=1)


def decide_vote(
    *,
    ballot: SaveBallot = BALLOT,
    voter: VoterState = READY_VOTER,
    sender: Role = SECONDARY,
    term: int = 6,
    has_history: bool = True,
    leading_until: float = LONG_AGO,
) -> voting_rules.VoteDecision:
    """Decide on a vote request at time 100. By default, the primary got the vote in term 5."""
    request = VoteRequest(
        sender=sender, cluster="c1", term=0, asked_term=term, has_history=has_history
    )
    return voting_rules.decide_vote(
        request,
        ballot=ballot,
        voter=voter,
        has_history=has_history,
        leading_until=leading_until,
        failover_s=FAILOVER_S,
        now=100.0,
    )


def granted_vote(sender: Role, *, early: bool = False) -> VoteResponse:
    """Return a vote granted for term 6. An ``early`` one was cast during the startup delay."""
    return VoteResponse(
        sender=sender,
        cluster="c1",
        term=6,
        asked_term=6,
        granted=True,
        early=early,
        retry_s=0.0,
        has_history=False,
        lineage=(),
    )


def test_node_votes_once_per_term_and_never_in_earlier_term() -> None:
    """The node voted for the primary in term 5. The default candidate is the secondary."""
    assert decide_vote(term=6).granted
    assert not decide_vote(term=5).granted
    assert not decide_vote(term=4).granted
    # The same vote may be repeated.
    assert decide_vote(term=5, sender=PRIMARY).granted


def test_tertiary_is_never_candidate() -> None:
    assert not decide_vote(sender=TERTIARY).granted
    assert next_election_at(TERTIARY, live_peer=PRIMARY) == NEVER


def test_secondary_delays_election_while_primary_is_alive() -> None:
    """An election is possible from time 99.9. The secondary adds one heartbeat interval, 0.1 s."""
    assert next_election_at(PRIMARY, live_peer=SECONDARY) == 99.9
    assert next_election_at(SECONDARY, live_peer=TERTIARY) == 99.9
    assert next_election_at(SECONDARY, live_peer=PRIMARY) == pytest.approx(100.0)


def next_election_at(role: Role, *, live_peer: Role) -> float:
    """Return when a node may start an election, given a message from ``live_peer`` at 99.9."""
    config = InMemoryTriad().hosts[role].config
    durable = DurableState(config, DiskImage(), failover_s=FAILOVER_S, now=90.0)
    election = ElectionManager(role, durable, heartbeat_s=0.1, failover_s=FAILOVER_S)
    detector = create_failure_detector(role, 0.1, FAILOVER_S).with_message(
        granted_vote(live_peer), 99.9, is_response=True
    )
    return election.next_election_at(detector, 100.0)


def test_vote_is_denied_for_failover_time_after_master_was_seen() -> None:
    # The vote is requested at time 100.
    voter = READY_VOTER.with_master_seen(PRIMARY, now=99.9)
    assert decide_vote(voter=voter).retry_s == pytest.approx(FAILOVER_S - 0.1)
    assert decide_vote(voter=READY_VOTER.with_master_seen(PRIMARY, now=100.0 - FAILOVER_S)).granted


def test_recently_seen_master_does_not_block_vote_for_itself() -> None:
    """A master that requests votes has already stepped down."""
    # The secondary requests the vote at time 100.
    assert decide_vote(voter=READY_VOTER.with_master_seen(SECONDARY, now=99.9)).granted


def test_master_denies_vote_until_its_lease_expires() -> None:
    # The vote is requested at time 100.
    decision = decide_vote(leading_until=100.1)
    assert not decision.granted
    assert decision.retry_s == pytest.approx(0.1)


def test_vote_is_denied_during_startup_delay() -> None:
    """The node may have acknowledged a master's lease just before it restarted."""
    # The vote is requested at time 100.
    restarted_voter = replace(READY_VOTER, startup_delay_until=100.2)
    assert decide_vote(voter=restarted_voter).retry_s == pytest.approx(0.2)


@pytest.mark.parametrize(
    "sender, term, granted", [(PRIMARY, 1, True), (PRIMARY, 2, False), (SECONDARY, 1, False)]
)
def test_new_node_skips_startup_delay_only_for_primary_in_term_1(
    sender: Role, term: int, *, granted: bool
) -> None:
    """The vote is requested at time 100, within the delay, so a granted one is marked ``early``."""
    new_voter = VoterState(
        startup_delay_until=100.2,
        lost_leases_expire_at=101.0,
        may_have_lost_records=False,
        started_empty=True,
    )
    decision = decide_vote(
        ballot=replace(BALLOT, term=0, voted_for=None),
        voter=new_voter,
        sender=sender,
        term=term,
        has_history=False,
    )
    assert decision.granted == granted
    assert decision.early == granted


def test_node_with_lost_records_denies_vote_until_leases_expire() -> None:
    """Otherwise the new master could grant seats that clients still hold."""
    # The vote is requested at time 100.
    voter = replace(READY_VOTER, may_have_lost_records=True, lost_leases_expire_at=100.7)
    assert decide_vote(voter=voter).retry_s == pytest.approx(0.7)


@pytest.mark.parametrize("has_history", [True, False])
def test_node_with_empty_disk_denies_vote_if_triad_has_history(*, has_history: bool) -> None:
    """If the triad has granted seats before, the disk may have been wiped and leases lost."""
    # The vote is requested at time 100.
    new_voter = replace(READY_VOTER, started_empty=True, lost_leases_expire_at=100.7)
    assert decide_vote(voter=new_voter, has_history=has_history).granted is not has_history


def test_election_needs_two_votes_or_three_if_any_is_early() -> None:
    """An early vote is cast during the startup delay, so it may come from a wiped node.

    The candidate's vote for itself counts in addition to those listed.
    """
    assert not voting_rules.is_elected([], own_vote_early=False)
    assert voting_rules.is_elected([granted_vote(TERTIARY)], own_vote_early=False)
    assert not voting_rules.is_elected([granted_vote(TERTIARY, early=True)], own_vote_early=False)
    assert not voting_rules.is_elected([granted_vote(TERTIARY)], own_vote_early=True)
    assert voting_rules.is_elected(
        [granted_vote(TERTIARY, early=True), granted_vote(SECONDARY, early=True)],
        own_vote_early=True,
    )


def test_master_lease_expires_before_failover_despite_clock_drift() -> None:
    """The master's clock is 2 % slow, and the voter's is 2 % fast."""
    assert MASTER_LEASE_FRACTION * FAILOVER_S / 0.98 < FAILOVER_S / 1.02


def start_candidacy() -> tuple[ElectionManager, DurableState]:
    """Make the secondary start an election for term 6 at time 100.

    Return its election manager and its persistent state.
    """
    durable = DurableState(
        InMemoryTriad().hosts[SECONDARY].config, DiskImage(), failover_s=FAILOVER_S, now=90.0
    )
    election = ElectionManager(SECONDARY, durable, heartbeat_s=0.1, failover_s=FAILOVER_S)
    detector = create_failure_detector(SECONDARY, 0.1, FAILOVER_S)
    election.highest_seen_term = 5
    # Any recent message from the tertiary gives it the quorum that a candidate needs.
    election.start_election_if_due(
        detector.with_message(granted_vote(TERTIARY), 99.9, is_response=True), 100.0
    )
    return election, durable


def test_election_waits_for_failover_time_after_master_was_seen() -> None:
    voter = READY_VOTER.with_master_seen(PRIMARY, now=99.9)
    election_at = voting_rules.earliest_election_at(voter, failover_s=FAILOVER_S)
    assert election_at == pytest.approx(99.9 + FAILOVER_S)


@pytest.mark.parametrize("now, wins", [(100.1, False), (100.0 + FAILOVER_S, True)])
def test_candidate_cannot_win_within_failover_time_of_seeing_master(
    now: float, *, wins: bool
) -> None:
    election, durable = start_candidacy()
    durable.voter = durable.voter.with_master_seen(PRIMARY, now=100.0)
    # count_vote() returns None unless the vote wins the election.
    assert (election.count_vote(granted_vote(TERTIARY), now) is not None) is wins


def test_candidate_cannot_win_after_voting_for_other_node() -> None:
    """The secondary is the candidate for term 6, and needs its own vote for a majority."""
    election, durable = start_candidacy()
    durable.save_vote(6, PRIMARY)
    # count_vote() returns None unless the vote wins the election.
    assert election.count_vote(granted_vote(TERTIARY), now=100.0) is None
