"""Elections: single rules, then whole elections in a virtual triad (T4, T5, E1 to E3, E5, E6).

The triad raises SplitBrainError if two nodes serve at the same time, so every test also checks T7.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.consensus import voting_rules
from fakeserver.consensus.durable_state import DurableState
from fakeserver.consensus.failure_detector import create_failure_detector
from fakeserver.consensus.states import ReplicaState
from fakeserver.consensus.vote_exchange import ElectionManager
from fakeserver.consensus.voting_rules import VoterState
from fakeserver.model.events import DiskImage, PeerCall, PeerReply, SaveBallot
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HandoverRequest,
    Heartbeat,
    HeartbeatResponse,
    VoteRequest,
    VoteResponse,
)
from palserver.model.requests import Checkout, Renew, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import LONG_AGO, MASTER_LEASE_FRACTION, NEVER, failover_s
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    TTL_S,
    SimulatedFakeTriad,
)

AWAKE = VoterState(
    startup_delay_until=LONG_AGO,
    lost_leases_expire_at=LONG_AGO,
    may_have_lost_records=False,
    started_empty=False,
)
BALLOT = SaveBallot(cluster="c1", term=5, voted_for=PRIMARY, incarnation=1)
STEP_S = 0.01


def verdict(
    *,
    ballot: SaveBallot = BALLOT,
    voter: VoterState = AWAKE,
    sender: Role = SECONDARY,
    term: int = 6,
    history: bool = True,
    leading_until: float = LONG_AGO,
) -> voting_rules.VoteDecision:
    """Return the decision of a voter at time 100."""
    ask = VoteRequest(sender=sender, cluster="c1", term=0, asked_term=term, has_history=history)
    return voting_rules.decide_vote(
        ask,
        ballot=ballot,
        voter=voter,
        has_history=history,
        leading_until=leading_until,
        failover_s=FAILOVER_S,
        now=100.0,
    )


def vote(sender: Role, *, early: bool = False) -> VoteResponse:
    """Return a granted vote."""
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


def checkout(identity: str, count: int = 1) -> Checkout:
    """Return a request for seats of the only pool."""
    return Checkout(id=identity, feature="RISK", version="0", count=count, holder=HOLDER)


def serving_triad(*, primary_is_master: bool = True) -> SimulatedFakeTriad:
    """Return a triad with three running nodes and the primary as master."""
    triad = SimulatedFakeTriad(primary_is_master=primary_is_master)
    triad.start(*Role)
    assert triad.advance_until_serving(0.1) is PRIMARY
    triad.advance(0.5)
    return triad


def held_ids(triad: SimulatedFakeTriad) -> set[str]:
    """Return the ids that hold seats, as reported by the master."""
    master = triad.master()
    assert master is not None
    token = triad.send_request(master, Usage())
    triad.advance(STEP_S)
    features = triad.responses[token].body["features"]
    assert isinstance(features, list)
    return {holder["id"] for holder in features[0]["holders"]}


# --- votes ----------------------------------------------------------------------------------------


def test_a_node_votes_once_in_a_term_and_never_in_a_lower_one() -> None:
    """E1."""
    assert verdict(term=6).granted
    assert not verdict(term=5).granted
    assert not verdict(term=4).granted
    # The same vote may be repeated.
    assert verdict(term=5, sender=PRIMARY).granted


def test_the_tertiary_is_never_a_candidate() -> None:
    """T2."""
    assert not verdict(sender=TERTIARY).granted
    assert may_ask_at(TERTIARY, heard=PRIMARY) == NEVER


def test_the_secondary_lets_a_running_primary_go_first() -> None:
    """E1, T8: it waits one interval longer, counted from when either may be a candidate."""
    assert may_ask_at(PRIMARY, heard=SECONDARY) == 99.9
    assert may_ask_at(SECONDARY, heard=TERTIARY) == 99.9
    assert may_ask_at(SECONDARY, heard=PRIMARY) == pytest.approx(100.0)


def may_ask_at(role: Role, *, heard: Role) -> float:
    """Return from when a node may ask for votes that has heard another one since 99.9."""
    config = SimulatedFakeTriad().hosts[role].config
    durable = DurableState(config, DiskImage(), failover_s=FAILOVER_S, now=90.0)
    voting = ElectionManager(role, durable, heartbeat_s=0.1, failover_s=FAILOVER_S)
    detector = create_failure_detector(role, 0.1, FAILOVER_S).with_message(
        vote(heard), 99.9, is_response=True
    )
    return voting.next_election_at(detector, 100.0)


def test_a_voter_respects_a_live_master_for_e_and_says_how_long() -> None:
    """E1: stickiness."""
    heard = AWAKE.with_master_seen(PRIMARY, 99.9)
    assert verdict(voter=heard).retry_s == pytest.approx(FAILOVER_S - 0.1)
    assert verdict(voter=AWAKE.with_master_seen(PRIMARY, 100.0 - FAILOVER_S)).granted


def test_a_master_that_asks_for_a_new_term_serves_no_longer_in_its_old_one() -> None:
    """E1: a master that asks for votes does not count as a live master for itself."""
    assert verdict(voter=AWAKE.with_master_seen(SECONDARY, 99.9)).granted


def test_a_master_does_not_vote_while_its_lease_lasts() -> None:
    """E5."""
    refused = verdict(leading_until=100.1)
    assert not refused.granted
    assert refused.retry_s == pytest.approx(0.1)


def test_after_a_restart_a_node_waits_e_before_it_votes() -> None:
    """E2: it may have heard a master just before the restart."""
    waiting = replace(AWAKE, startup_delay_until=100.2)
    assert verdict(voter=waiting).retry_s == pytest.approx(0.2)


@pytest.mark.parametrize(
    "sender, term, granted", [(PRIMARY, 1, True), (PRIMARY, 2, False), (SECONDARY, 1, False)]
)
def test_in_term_0_a_node_votes_at_once_for_the_primary_in_term_1_and_for_nothing_else(
    sender: Role, term: int, *, granted: bool
) -> None:
    """E2."""
    fresh = VoterState(
        startup_delay_until=100.2,
        lost_leases_expire_at=101.0,
        may_have_lost_records=False,
        started_empty=True,
    )
    given = verdict(
        ballot=replace(BALLOT, term=0, voted_for=None),
        voter=fresh,
        sender=sender,
        term=term,
        history=False,
    )
    assert given.granted == granted
    assert given.early == granted


def test_a_node_that_lost_records_waits_for_the_longest_lease() -> None:
    """E2: the leases that it forgot have expired by then."""
    assert verdict(
        voter=replace(AWAKE, may_have_lost_records=True, lost_leases_expire_at=100.7)
    ).retry_s == pytest.approx(0.7)


@pytest.mark.parametrize("history", [True, False])
def test_a_fresh_disk_in_a_triad_with_a_past_counts_as_one_that_lost_records(
    *, history: bool
) -> None:
    """E2: only the other nodes can tell that the disk was wiped and is not new."""
    fresh = replace(AWAKE, started_empty=True, lost_leases_expire_at=100.7)
    assert verdict(voter=fresh, history=history).granted is not history


def test_two_of_three_make_a_master_and_early_votes_only_all_three() -> None:
    """Two votes are a quorum. E2: with one wiped node, two are not enough."""
    assert not voting_rules.is_elected([], own_vote_early=False)
    assert voting_rules.is_elected([vote(TERTIARY)], own_vote_early=False)
    assert not voting_rules.is_elected([vote(TERTIARY, early=True)], own_vote_early=False)
    assert not voting_rules.is_elected([vote(TERTIARY)], own_vote_early=True)
    assert voting_rules.is_elected(
        [vote(TERTIARY, early=True), vote(SECONDARY, early=True)], own_vote_early=True
    )


def test_the_masters_lease_is_over_before_e_is_on_clocks_that_drift_apart() -> None:
    """E5: the master's clock is 2 % slow, the voter's 2 % fast."""
    assert MASTER_LEASE_FRACTION * FAILOVER_S / 0.98 < FAILOVER_S / 1.02


def candidate() -> tuple[ElectionManager, DurableState]:
    """Return the secondary after it asked for votes in term 6 at time 100."""
    durable = DurableState(
        SimulatedFakeTriad().hosts[SECONDARY].config, DiskImage(), failover_s=FAILOVER_S, now=90.0
    )
    voting = ElectionManager(SECONDARY, durable, heartbeat_s=0.1, failover_s=FAILOVER_S)
    detector = create_failure_detector(SECONDARY, 0.1, FAILOVER_S)
    voting.highest_seen_term = 5
    voting.start_election_if_due(
        detector.with_message(vote(TERTIARY), 99.9, is_response=True), 100.0
    )
    return voting, durable


def test_a_node_that_heard_a_master_is_no_candidate_for_e() -> None:
    """E1."""
    heard = AWAKE.with_master_seen(PRIMARY, 99.9)
    start = voting_rules.earliest_election_at(heard, failover_s=FAILOVER_S)
    assert start == pytest.approx(99.9 + FAILOVER_S)


@pytest.mark.parametrize("now, wins", [(100.1, False), (100.0 + FAILOVER_S, True)])
def test_a_candidate_respects_a_master_that_it_heard_after_it_asked(
    now: float, *, wins: bool
) -> None:
    """E1: like every voter."""
    voting, durable = candidate()
    durable.voter = durable.voter.with_master_seen(PRIMARY, 100.0)
    assert (voting.count_vote(vote(TERTIARY), now) is not None) is wins


def test_a_vote_for_a_term_in_which_the_candidate_has_voted_comes_too_late() -> None:
    """E1: its own vote is one of the two."""
    voting, durable = candidate()
    durable.save_vote(6, PRIMARY)
    assert voting.count_vote(vote(TERTIARY), 100.0) is None


# --- stories --------------------------------------------------------------------------------------


@pytest.mark.parametrize("phase", range(5))
def test_a_new_master_serves_e_after_the_last_message_of_a_killed_one(phase: int) -> None:
    """T4: the election takes E and a few messages, whenever in the interval the master ends."""
    triad = serving_triad()
    triad.advance(phase * 0.02)
    triad.crash(PRIMARY)
    killed_at = triad.now

    assert triad.advance_until_serving(1.0) is SECONDARY
    assert triad.now - killed_at < FAILOVER_S + 0.02
    _, _, serving = triad.events_of("serving")[-1]
    assert serving.facts["silent_s"] == pytest.approx(FAILOVER_S, abs=0.02)
    assert serving.facts["term"] == 2


def test_a_disconnected_master_stops_before_another_can_be_elected() -> None:
    """E5."""
    triad = serving_triad()
    triad.isolate(PRIMARY)
    triad.advance(FAILOVER_S + 0.1)

    assert triad.serving_roles() == [SECONDARY]
    stopped_at, _, _ = triad.events_of("deposed")[-1]
    serving_at, who, _ = triad.events_of("serving")[-1]
    assert who is SECONDARY
    assert stopped_at < serving_at


def test_a_voter_that_forgot_the_master_by_a_restart_does_not_elect_a_second_one() -> None:
    """E1, E2: a secondary that cannot hear the primary asks a restarted tertiary for its vote."""
    triad = serving_triad()
    triad.cut_link(PRIMARY, SECONDARY)
    triad.advance(FAILOVER_S - 0.02)
    triad.crash(TERTIARY)
    triad.cut_link(PRIMARY, TERTIARY)
    triad.start(TERTIARY)
    triad.advance(0.1)
    assert triad.serving_roles() == [PRIMARY]  # by its lease, which the tertiary has forgotten

    assert triad.advance_until_serving(1.0) is PRIMARY
    triad.advance(FAILOVER_S + 0.1)
    assert triad.serving_roles() == [SECONDARY]


def test_a_vote_survives_a_restart() -> None:
    """E1, E7: the ballot is written to the disk before the reply is sent."""
    triad = serving_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.crash(TERTIARY)
    ballot = triad.hosts[TERTIARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 2
    assert ballot.voted_for == SECONDARY

    triad.start(TERTIARY)
    assert triad.node(TERTIARY)._replica.ballot.term == 2


def test_a_frozen_master_does_not_serve_after_it_resumes() -> None:
    """E5: requests that waited in its sockets are handled with a fresh reading of the clock."""
    triad = serving_triad()
    held = triad.send_request(PRIMARY, checkout("a"))
    triad.advance(STEP_S)
    assert triad.responses[held].status == 201
    triad.pause(PRIMARY)
    renewal, grant = (
        triad.send_request(PRIMARY, Renew(ids=("a",))),
        triad.send_request(PRIMARY, checkout("b")),
    )
    triad.advance(FAILOVER_S + 0.1)
    assert triad.serving_roles() == [SECONDARY]

    triad.resume(PRIMARY)
    assert {triad.responses[token].status for token in (renewal, grant)} <= {421, 503}
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]  # returned to the primary (T5)


def test_with_primary_is_master_a_returned_primary_catches_up_and_takes_over_with_every_seat() -> (
    None
):
    """T5, E6."""
    triad = serving_triad()
    triad.send_request(PRIMARY, checkout("a"))
    triad.advance(STEP_S)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    token = triad.send_request(SECONDARY, checkout("b"))
    triad.advance(STEP_S)
    assert triad.responses[token].status == 201

    triad.start(PRIMARY)
    triad.advance(0.3)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 3
    assert held_ids(triad) == {"a", "b"}


def test_without_primary_is_master_the_secondary_stays() -> None:
    """T5."""
    triad = serving_triad(primary_is_master=False)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance(3.0)
    assert triad.serving_roles() == [SECONDARY]
    assert triad.node(SECONDARY)._replica.ballot.term == 2


def test_an_orderly_stop_of_the_master_hands_over_without_waiting_for_e() -> None:
    """E6."""
    triad = serving_triad()
    triad.send_request(PRIMARY, checkout("a"))
    triad.advance(STEP_S)
    triad.stop(PRIMARY)
    triad.advance(0.05)

    assert triad.halt_reasons == {PRIMARY: ""}
    assert triad.serving_roles() == [SECONDARY]
    assert held_ids(triad) == {"a"}
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]


def test_a_stopped_master_without_a_successor_halts_at_once() -> None:
    """E6: the secondary is down, so there is no successor."""
    triad = serving_triad()
    triad.crash(SECONDARY)
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    triad.stop(PRIMARY)
    assert triad.halt_reasons == {PRIMARY: ""}


def test_a_stopping_master_halts_even_if_its_successor_does_not_reply() -> None:
    """E6: the successor never acknowledges the last grant, so handover and mastership time out."""
    triad = serving_triad()
    triad.cut_link(SECONDARY, PRIMARY, bidirectional=False)
    triad.send_request(
        PRIMARY, Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER)
    )
    triad.stop(PRIMARY)
    triad.advance(FAILOVER_S / 2 + 0.05)
    assert triad.halt_reasons == {PRIMARY: ""}


@pytest.mark.parametrize("lost", [1, 2, 3, 4])
def test_a_handover_that_loses_messages_still_ends_with_one_master(lost: int) -> None:
    """E6: the transfer is repeated. If it fails, an election follows."""
    triad = serving_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance_until(lambda: triad.events_of("handed_over"))
    left = lost

    def delays() -> tuple[float, ...]:
        nonlocal left
        left -= 1
        return () if left >= 0 else (0.001,)

    triad.message_delays = delays
    triad.advance(FAILOVER_S + 1.0)
    assert triad.serving_roles() == [PRIMARY]


def test_a_node_that_lost_records_does_not_let_their_seats_be_given_twice() -> None:
    """E2: the killed primary had the grant, and the tertiary, whose log is incomplete."""
    triad = serving_triad()
    triad.isolate(SECONDARY)
    token = triad.send_request(PRIMARY, checkout("a", count=2))
    triad.advance(STEP_S)
    assert triad.responses[token].status == 201
    granted_at = triad.now
    triad.crash(PRIMARY)
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.heal()
    triad.start(TERTIARY)

    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > granted_at + TTL_S  # the client that holds it has given up by now
    assert held_ids(triad) == set()


def test_a_second_restart_does_not_make_a_node_forget_that_it_lacks_records() -> None:
    """E2: the log is rewritten at the start and is complete then; the ballot keeps the fact."""
    triad = serving_triad()
    triad.isolate(SECONDARY)
    triad.crash(PRIMARY)
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.start(TERTIARY)
    triad.advance(0.1)
    triad.crash(TERTIARY)
    tertiary.disk = replace(tertiary.disk, may_lack_records=False)
    triad.heal()
    triad.start(TERTIARY)
    restarted_at = triad.now

    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > restarted_at + TTL_S


def test_a_node_that_a_master_brought_up_to_date_votes_without_the_long_wait() -> None:
    """E2."""
    triad = serving_triad()
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.start(TERTIARY)
    triad.advance(0.3)
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(FAILOVER_S + 0.02) is SECONDARY


def test_a_fresh_triad_serves_at_once_and_a_fresh_pair_after_e() -> None:
    """E2."""
    triad = SimulatedFakeTriad()
    triad.start(*Role)
    triad.advance_until_serving(0.02)
    pair = SimulatedFakeTriad()
    pair.start(PRIMARY, TERTIARY)
    pair.advance_until_serving(FAILOVER_S + 0.05)
    assert pair.now > FAILOVER_S


def test_one_wiped_disk_does_not_make_a_second_master_out_of_a_fresh_primary() -> None:
    """E2: the tertiary votes for the secondary, is wiped, and meets a primary that never ran."""
    triad = SimulatedFakeTriad()
    triad.start(SECONDARY, TERTIARY)
    assert triad.advance_until_serving(1.0) is SECONDARY
    triad.advance(0.1)
    triad.wipe_disk(TERTIARY)
    triad.isolate(SECONDARY)
    triad.start(PRIMARY, TERTIARY)
    triad.advance(0.2)
    assert triad.serving_roles() == [SECONDARY]
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]


def test_a_wiped_voter_waits_until_the_leases_that_it_forgot_are_over() -> None:
    """E2: the grant was on the primary, which is killed, and the tertiary, which is wiped."""
    triad = serving_triad()
    triad.isolate(SECONDARY)
    token = triad.send_request(PRIMARY, checkout("a", count=2))
    triad.advance(STEP_S)
    assert triad.responses[token].status == 201
    granted_at = triad.now
    triad.crash(PRIMARY)
    triad.wipe_disk(TERTIARY)
    triad.heal()
    triad.start(TERTIARY)
    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > granted_at + TTL_S


def test_a_returning_node_outside_the_quorum_does_not_disturb_the_master() -> None:
    """E1: an election without votes does not change the term, so no master is deposed."""
    triad = serving_triad(primary_is_master=False)
    triad.isolate(SECONDARY)
    triad.advance(5.0)
    triad.heal()
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 1
    assert not triad.events_of("deposed")


@pytest.mark.parametrize("master", [True, False])
def test_one_message_with_an_impossible_term_changes_nothing(*, master: bool) -> None:
    """Written to disk, the highest term would end every later election."""
    triad = SimulatedFakeTriad()
    triad.start(*Role)
    triad.advance_until_serving(1)
    triad.advance(0.5)
    for term in (1, 2**53):
        forged = Heartbeat(
            sender=SECONDARY,
            cluster="c1",
            term=term if master else 1,
            sent_at=0.0,
            leading=master,
            master=SECONDARY,
            master_term=2**53,
            hears=(),
        )
        vote = VoteRequest(
            sender=SECONDARY, cluster="c1", term=1, asked_term=2**53, has_history=False
        )
        for message in (forged, vote):
            triad._deliver_request(SECONDARY, 1, TERTIARY, message)
    assert triad.node(TERTIARY)._replica.ballot.term == 1
    assert triad.status(TERTIARY)["term"] == 1
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(5) is SECONDARY


def test_one_foreign_master_ends_no_node() -> None:
    """A single node may have the wrong files, or be a stranger."""
    triad = SimulatedFakeTriad()
    triad.start(*Role)
    triad.advance_until_serving(1)
    triad.advance(0.5)
    foreign = AppendRequest(
        sender=PRIMARY, cluster="c9", term=7, sent_at=0.0, base_op=0, op=1, records=(), lineage=()
    )
    triad._deliver_request(PRIMARY, 1, TERTIARY, foreign)
    assert triad.halt_reasons == {}
    triad._deliver_request(SECONDARY, 1, TERTIARY, replace(foreign, sender=SECONDARY))
    assert "cluster 'c9'" in triad.halt_reasons[TERTIARY]


def test_a_node_with_another_clusters_state_says_so_and_stops() -> None:
    """Terms can be compared only within one cluster."""
    triad = serving_triad()
    triad.crash(SECONDARY)
    secondary = triad.hosts[SECONDARY]
    assert secondary.disk.ballot is not None
    secondary.disk = replace(
        secondary.disk, ballot=replace(secondary.disk.ballot, cluster="c2", term=9)
    )
    triad.start(SECONDARY)
    triad.advance(1.0)
    assert "cluster 'c2'" in triad.halt_reasons[SECONDARY]
    assert triad.serving_roles() == [PRIMARY]


def test_a_master_steps_down_when_it_learns_of_a_higher_term() -> None:
    """E1: a node in the higher term cannot acknowledge operations of the old one."""
    triad = serving_triad()
    reply = HeartbeatResponse(
        sender=TERTIARY, cluster="c1", term=5, sent_at=0.0, accepted=False, op=0
    )
    triad._handle(PRIMARY, PeerReply(message=reply))
    assert triad.serving_roles() == []
    triad.advance(0.1)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 6


def test_a_reply_of_an_old_term_confirms_nothing_in_a_new_one() -> None:
    """E4, G4: each term numbers its operations from one."""
    triad = serving_triad()
    triad.isolate(PRIMARY)
    triad.advance(1.0)
    triad.heal()
    triad.advance(1.0)
    assert triad.node(PRIMARY)._replica.ballot.term == 3
    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, checkout("a"))
    late = AppendResponse(
        sender=TERTIARY, cluster="c1", term=1, sent_at=triad.clock(PRIMARY), accepted=True, op=50
    )
    triad._handle(PRIMARY, PeerReply(message=late))
    assert token not in triad.responses


def test_the_vote_for_the_successor_is_stored_before_the_transfer_is_sent() -> None:
    """E6: if the master restarts now, it cannot serve or vote in that term."""
    triad = serving_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance_until(lambda: triad.events_of("handed_over"))
    ballot = triad.hosts[SECONDARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 3
    assert ballot.voted_for == PRIMARY


def test_a_transfer_that_comes_again_after_its_term_does_not_make_a_master() -> None:
    """E6: no term has two masterships, because operations are numbered from one."""
    triad = serving_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance(0.5)
    assert triad.node(PRIMARY)._replica.ballot.term == 3
    triad.isolate(PRIMARY)
    triad.advance(FAILOVER_S)
    again = HandoverRequest(sender=SECONDARY, cluster="c1", term=3, lineage=())
    triad.node(PRIMARY).handle(PeerCall(token=1, message=again), triad.clock(PRIMARY))
    assert triad.node(PRIMARY)._replica.state is ReplicaState.FOLLOWING


def test_a_grant_that_the_winner_missed_comes_with_the_vote() -> None:
    """G2, E3: the grant was on the lost master and on the voter."""
    triad = serving_triad()
    triad.cut_link(PRIMARY, SECONDARY)
    token = triad.send_request(PRIMARY, checkout("a"))
    triad.advance_until(lambda: token in triad.responses)
    assert triad.responses[token].status == 201
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert held_ids(triad) == {"a"}


def test_a_handover_comes_to_an_end_under_constant_load() -> None:
    """E6: a master that hands over accepts no new request, and answers the accepted ones."""
    triad = serving_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    taken_on = []
    for number in range(300):
        token = triad.send_request(SECONDARY, Return(ids=(str(number),)))
        taken_on += [token] if token not in triad.responses else []
        triad.advance(0.001)
    assert triad.serving_roles() == [PRIMARY]
    assert taken_on
    assert {triad.responses[token].status for token in taken_on} == {200}


@pytest.mark.parametrize("earlier_s", [0.0, 0.02])
def test_without_a_previous_master_the_primarys_pair_serves(earlier_s: float) -> None:
    """T8: also if the secondary starts earlier. The tertiary reports that the primary runs."""
    triad = SimulatedFakeTriad(primary_is_master=False)
    triad.cut_link(PRIMARY, SECONDARY)
    triad.start(SECONDARY, TERTIARY)
    triad.advance(earlier_s)
    triad.start(PRIMARY)
    triad.advance(FAILOVER_S + 1.0)
    assert triad.serving_roles() == [PRIMARY]


def test_after_a_long_loss_of_all_links_the_primary_is_elected() -> None:
    """E1: the secondary lets it go first, counted from when they can communicate again."""
    triad = serving_triad(primary_is_master=False)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    for role in Role:
        triad.isolate(role)
    triad.advance(3.0)
    triad.heal()
    assert triad.advance_until_serving(0.3) is PRIMARY


def test_a_primary_that_starts_late_is_elected_when_its_wait_is_over() -> None:
    """E1, E2: a secondary with a retry hint does not ask when the primary becomes a candidate."""
    triad = SimulatedFakeTriad(primary_is_master=False)
    triad.isolate(TERTIARY)
    triad.start(SECONDARY)
    triad.advance(2 * FAILOVER_S)
    triad.start(PRIMARY)
    triad.advance(FAILOVER_S - 0.001)
    triad.pause(PRIMARY)
    triad.advance(0.02)
    triad.resume(PRIMARY)
    assert triad.advance_until_serving(1.0) is PRIMARY


def lines_of(triad: SimulatedFakeTriad, role: Role) -> list[str]:
    """Return the lines of this node's debug log."""
    return [text for _, by, text in triad.debug_lines if by is role]


def test_only_the_master_writes_a_log() -> None:
    """T6, T14: grants and connections. The next master continues, and the others write nothing."""
    triad = serving_triad()
    triad.send_request(PRIMARY, checkout("a"))
    triad.advance(0.5)
    began = ["Connected to lic2", "Connected to lic3", "CONNECTED, master is lic1"]
    assert [sorted(lines_of(triad, PRIMARY)[:2]), *lines_of(triad, PRIMARY)[2:]] == [
        began[:2],
        began[2],
        'OUT: "RISK" ann@pc7',
    ]
    assert lines_of(triad, SECONDARY) == lines_of(triad, TERTIARY) == []
    triad.crash(PRIMARY)
    triad.advance(2.0)
    assert lines_of(triad, SECONDARY)[:3] == [
        "Lost connection to lic1",
        "Connected to lic3",
        "CONNECTED, master is lic2",
    ]
    assert lines_of(triad, TERTIARY) == []


def test_a_disconnected_master_logs_the_lost_nodes_and_then_nothing() -> None:
    """T6, T14: after that it is not master, so it logs nothing."""
    triad = serving_triad(primary_is_master=False)
    triad.isolate(PRIMARY)
    before = len(lines_of(triad, PRIMARY))
    triad.advance(2.0)
    assert lines_of(triad, PRIMARY)[before:] == [
        "Lost connection to lic2",
        "Lost connection to lic3",
        "Lost quorum",
    ]
    triad.heal()
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]
    assert len(lines_of(triad, PRIMARY)) == before + 3


def test_a_master_that_was_frozen_past_its_lease_does_not_log_its_end() -> None:
    """T6: when it resumes, another node may be master and write the log."""
    triad = serving_triad(primary_is_master=False)
    before = len(lines_of(triad, PRIMARY))
    triad.pause(PRIMARY)
    triad.advance(2.0)
    triad.resume(PRIMARY)
    triad.advance(1.0)
    assert triad.serving_roles() == [SECONDARY]
    assert len(lines_of(triad, PRIMARY)) == before


def test_a_master_logs_each_connection_that_changes() -> None:
    """T14: one line for each loss and each return; none for a node that never connected."""
    triad = SimulatedFakeTriad()
    triad.start(PRIMARY)
    triad.start(SECONDARY)
    assert triad.advance_until_serving(5.0) is PRIMARY
    triad.advance(2.0)
    assert lines_of(triad, PRIMARY) == ["Connected to lic2", "CONNECTED, master is lic1"]
    triad.start(TERTIARY)
    triad.advance(0.5)
    triad.pause(TERTIARY)
    triad.advance(2.0)
    triad.resume(TERTIARY)
    triad.advance(0.5)
    assert lines_of(triad, PRIMARY)[2:] == [
        "Connected to lic3",
        "Lost connection to lic3",
        "Connected to lic3",
    ]


def test_a_hint_contains_the_term_of_its_master_even_if_relayed() -> None:
    """Protocol: clients follow a hint at once only if its term is new to them."""
    triad = serving_triad(primary_is_master=False)
    triad.isolate(PRIMARY)
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]
    triad.cut_links = {(PRIMARY, SECONDARY), (SECONDARY, PRIMARY)}
    triad.advance(0.5)
    refused = triad.responses[triad.send_request(PRIMARY, checkout("a"))]
    ballot = triad.hosts[PRIMARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 1
    assert triad.status(SECONDARY)["term"] == 2
    assert refused.status == 421
    assert refused.body["master"] == "secondary"
    assert refused.body["term"] == 2
    triad.isolate(PRIMARY)
    triad.advance(2.0)
    assert triad.status(PRIMARY)["term"] == 2  # it still knows what it knew before


@pytest.mark.parametrize("interval_s", [1.0, 2.0, 120.0])
def test_a_triad_with_another_heartbeat_interval_survives_its_master(interval_s: float) -> None:
    """T4, T10: E is three intervals for n = 1 and nearly four for n = 120."""
    triad = SimulatedFakeTriad()
    for host in triad.hosts.values():
        host.config = replace(host.config, heartbeat_interval_s=interval_s)
    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(1.0)
    silence_s = failover_s(0.1, interval_s)
    assert triad.status(TERTIARY)["failover_s"] == silence_s
    triad.crash(PRIMARY)
    triad.advance(silence_s - 0.11)
    assert triad.serving_roles() == []
    assert triad.advance_until_serving(0.11 + 0.2) is SECONDARY
    triad.start(PRIMARY)
    triad.advance(silence_s + 1.0)
    assert triad.serving_roles() == [PRIMARY]
