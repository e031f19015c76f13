"""Elections, failovers and handovers in a simulated triad (T4, T5, E1 to E3, E5, E6).

The triad raises SplitBrainError if two nodes serve at the same time, so every test also checks T7.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from fakeserver.consensus.states import ReplicaState
from fakeserver.model.events import PeerCall, PeerReply
from fakeserver.model.peer_messages import (
    AppendRequest,
    AppendResponse,
    HandoverRequest,
    Heartbeat,
    HeartbeatResponse,
    VoteRequest,
)
from palserver.model.requests import Checkout, Renew, Return, Usage
from palserver.model.roles import Role
from palserver.model.timing import failover_s
from tests.support.simulated.fake_triad import (
    FAILOVER_S,
    HOLDER,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    TTL_S,
    InMemoryTriad,
)

REPLICATION_S = 0.01


def make_checkout(checkout_id: str, count: int = 1) -> Checkout:
    return Checkout(id=checkout_id, feature="RISK", version="0", count=count, holder=HOLDER)


def start_triad(*, primary_is_master: bool = True) -> InMemoryTriad:
    """Return a triad with three running nodes and the primary as master."""
    triad = InMemoryTriad(primary_is_master=primary_is_master)
    triad.start(*Role)
    assert triad.advance_until_serving(0.1) is PRIMARY
    triad.advance(0.5)
    return triad


def held_checkout_ids(triad: InMemoryTriad) -> set[str]:
    """Return the IDs of the checkouts in the master's usage report."""
    master = triad.master()
    assert master is not None
    token = triad.send_request(master, Usage())
    triad.advance(REPLICATION_S)
    features = triad.responses[token].body["features"]
    assert isinstance(features, list)
    return {holder["id"] for holder in features[0]["holders"]}


@pytest.mark.parametrize("phase", range(5))
def test_secondary_takes_over_within_failover_time_of_crash(phase: int) -> None:
    """``phase`` varies when in the heartbeat interval the master crashes."""
    triad = start_triad()
    triad.advance(phase * 0.02)
    triad.crash(PRIMARY)
    crashed_at = triad.now

    assert triad.advance_until_serving(1.0) is SECONDARY
    # Allow 20 ms for the election's messages.
    assert triad.now - crashed_at < FAILOVER_S + 0.02
    _, _, serving_event = triad.events_of("serving")[-1]
    assert serving_event.facts["silent_s"] == pytest.approx(FAILOVER_S, abs=0.02)
    assert serving_event.facts["term"] == 2


def test_isolated_master_steps_down_before_successor_serves() -> None:
    triad = start_triad()
    triad.isolate(PRIMARY)
    triad.advance(FAILOVER_S + 0.1)

    assert triad.serving_roles() == [SECONDARY]
    stopped_at, _, _ = triad.events_of("deposed")[-1]
    serving_at, new_master, _ = triad.events_of("serving")[-1]
    assert new_master is SECONDARY
    assert stopped_at < serving_at


@pytest.mark.parametrize("phase", range(5))
def test_deposed_master_does_not_campaign_until_it_hears_peer(phase: int) -> None:
    """Its requests may still arrive, and would waste the votes that its successor needs."""
    triad = start_triad()
    triad.advance(phase * 0.02)
    elections = triad.events_of("stood")
    for peer in SECONDARY, TERTIARY:
        triad.cut_link(peer, PRIMARY, bidirectional=False)

    triad.advance_until(lambda: triad.master() is SECONDARY)
    assert {role for _, role, _ in triad.events_of("stood")[len(elections) :]} == {SECONDARY}
    triad.heal()
    triad.advance_until(lambda: triad.master() is PRIMARY)


def test_restarted_voter_does_not_elect_second_master() -> None:
    """The restarted tertiary no longer knows that it extended the primary's master lease.

    It must still deny the secondary its vote until that lease has expired.
    """
    triad = start_triad()
    # Cut the primary off from the secondary, and later from the tertiary while that restarts.
    triad.cut_link(PRIMARY, SECONDARY)
    triad.advance(FAILOVER_S - 0.02)
    triad.crash(TERTIARY)
    triad.cut_link(PRIMARY, TERTIARY)
    triad.start(TERTIARY)
    triad.advance(0.1)
    assert triad.serving_roles() == [PRIMARY]  # The lease is still valid.

    # The secondary takes over only after the primary's lease has expired.
    assert triad.advance_until_serving(1.0) is PRIMARY
    triad.advance(FAILOVER_S + 0.1)
    assert triad.serving_roles() == [SECONDARY]


def test_vote_is_persisted_across_restart() -> None:
    triad = start_triad()
    # In the failover, the tertiary votes for the secondary in term 2.
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.crash(TERTIARY)
    ballot = triad.hosts[TERTIARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 2
    assert ballot.voted_for == SECONDARY

    triad.start(TERTIARY)
    assert triad.node(TERTIARY)._replica.ballot.term == 2


def test_resumed_master_rejects_requests_received_while_paused() -> None:
    """Its master lease expired during the pause, so it must check the clock before serving."""
    triad = start_triad()
    initial_token = triad.send_request(PRIMARY, make_checkout("a"))
    triad.advance(REPLICATION_S)
    assert triad.responses[initial_token].status == 201

    triad.pause(PRIMARY)
    renewal_token = triad.send_request(PRIMARY, Renew(ids=("a",)))
    checkout_token = triad.send_request(PRIMARY, make_checkout("b"))
    triad.advance(FAILOVER_S + 0.1)
    assert triad.serving_roles() == [SECONDARY]

    triad.resume(PRIMARY)
    assert {triad.responses[token].status for token in (renewal_token, checkout_token)} <= {
        421,
        503,
    }
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]  # The secondary hands the master role back.


def test_restarted_primary_takes_over_with_all_seats() -> None:
    triad = start_triad()
    triad.send_request(PRIMARY, make_checkout("a"))
    triad.advance(REPLICATION_S)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    token = triad.send_request(SECONDARY, make_checkout("b"))
    triad.advance(REPLICATION_S)
    assert triad.responses[token].status == 201

    triad.start(PRIMARY)
    triad.advance(0.3)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 3
    assert held_checkout_ids(triad) == {"a", "b"}


def test_secondary_remains_master_if_primary_is_master_is_off() -> None:
    triad = start_triad(primary_is_master=False)
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance(3.0)
    assert triad.serving_roles() == [SECONDARY]
    assert triad.node(SECONDARY)._replica.ballot.term == 2


def test_graceful_stop_hands_over_faster_than_failover() -> None:
    triad = start_triad()
    triad.send_request(PRIMARY, make_checkout("a"))
    triad.advance(REPLICATION_S)
    triad.stop(PRIMARY)
    triad.advance(0.05)

    # An empty reason means a clean exit.
    assert triad.halt_reasons == {PRIMARY: ""}
    assert triad.serving_roles() == [SECONDARY]
    assert held_checkout_ids(triad) == {"a"}
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]


def test_master_without_successor_stops_immediately() -> None:
    """The secondary is down, and the tertiary can never be master."""
    triad = start_triad()
    triad.crash(SECONDARY)
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    triad.stop(PRIMARY)
    # An empty reason means a clean exit.
    assert triad.halt_reasons == {PRIMARY: ""}


def test_master_stops_even_if_successor_does_not_respond() -> None:
    """The secondary cannot acknowledge the last grant, so the handover times out."""
    triad = start_triad()
    triad.cut_link(SECONDARY, PRIMARY, bidirectional=False)
    triad.send_request(
        PRIMARY, Checkout(id="a", feature="RISK", version="0", count=1, holder=HOLDER)
    )
    triad.stop(PRIMARY)
    triad.advance(FAILOVER_S / 2 + 0.05)
    # An empty reason means a clean exit.
    assert triad.halt_reasons == {PRIMARY: ""}


@pytest.mark.parametrize("drop_count", [1, 2, 3, 4])
def test_handover_to_primary_survives_dropped_messages(drop_count: int) -> None:
    """The handover request is retried. If that fails too, an election follows."""
    triad = start_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance_until(lambda: triad.events_of("handed_over"))
    remaining_drops = drop_count

    def drop_first_messages() -> tuple[float, ...]:
        nonlocal remaining_drops
        remaining_drops -= 1
        # One delay per delivery, so an empty tuple drops the message.
        return () if remaining_drops >= 0 else (0.001,)

    triad.message_delays = drop_first_messages
    triad.advance(FAILOVER_S + 1.0)
    assert triad.serving_roles() == [PRIMARY]


def test_election_waits_for_lease_expiry_if_voter_lost_records() -> None:
    """Only the primary and the tertiary stored the grant, so its seats could be granted twice."""
    triad = start_triad()
    triad.isolate(SECONDARY)
    token = triad.send_request(PRIMARY, make_checkout("a", count=2))
    triad.advance(REPLICATION_S)
    assert triad.responses[token].status == 201
    granted_at = triad.now

    triad.crash(PRIMARY)
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.heal()
    triad.start(TERTIARY)

    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > granted_at + TTL_S  # The client's lease has expired.
    assert held_checkout_ids(triad) == set()


def test_lost_records_still_delay_election_after_second_restart() -> None:
    """A node that lost records must not vote until the leases in them have expired."""
    triad = start_triad()
    # The secondary will need the vote of the tertiary, which restarts with its records lost.
    triad.isolate(SECONDARY)
    triad.crash(PRIMARY)
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.start(TERTIARY)
    triad.advance(0.1)

    triad.crash(TERTIARY)
    # The first restart rewrote the log, which now looks complete. Only the ballot has the flag.
    tertiary.disk = replace(tertiary.disk, may_lack_records=False)
    triad.heal()
    triad.start(TERTIARY)
    restarted_at = triad.now

    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > restarted_at + TTL_S


def test_node_with_lost_records_votes_normally_after_catching_up() -> None:
    """Once the master has restored its records, it need not wait for leases to expire."""
    triad = start_triad()
    triad.crash(TERTIARY)
    tertiary = triad.hosts[TERTIARY]
    tertiary.disk = replace(tertiary.disk, records=(), lineage=(), may_lack_records=True)
    triad.start(TERTIARY)
    triad.advance(0.3)
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(FAILOVER_S + 0.02) is SECONDARY


def test_first_election_is_immediate_only_with_all_three_nodes() -> None:
    triad = InMemoryTriad()
    triad.start(*Role)
    # This raises unless there is a master within 20 ms.
    triad.advance_until_serving(0.02)

    pair = InMemoryTriad()
    pair.start(PRIMARY, TERTIARY)
    pair.advance_until_serving(FAILOVER_S + 0.05)
    assert pair.now > FAILOVER_S


def test_wiped_voter_and_new_primary_wait_for_old_master_to_step_down() -> None:
    """Two nodes with empty disks look like a new cluster, but the third may still be master."""
    triad = InMemoryTriad()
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


def test_election_waits_for_lease_expiry_if_voter_was_wiped() -> None:
    """Only the primary and the tertiary stored the grant, so its seats could be granted twice."""
    triad = start_triad()
    triad.isolate(SECONDARY)
    token = triad.send_request(PRIMARY, make_checkout("a", count=2))
    triad.advance(REPLICATION_S)
    assert triad.responses[token].status == 201
    granted_at = triad.now

    triad.crash(PRIMARY)
    triad.wipe_disk(TERTIARY)
    triad.heal()
    triad.start(TERTIARY)
    triad.advance_until_serving(TTL_S * 1.1)
    assert triad.now > granted_at + TTL_S


def test_reconnecting_node_does_not_depose_master() -> None:
    """The isolated node's failed elections must not increase the term."""
    triad = start_triad(primary_is_master=False)
    triad.isolate(SECONDARY)
    triad.advance(5.0)
    triad.heal()
    triad.advance(1.0)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 1
    assert not triad.events_of("deposed")


@pytest.mark.parametrize("claims_to_lead", [True, False])
def test_messages_with_implausibly_high_term_are_ignored(*, claims_to_lead: bool) -> None:
    """Persisting the highest possible term would prevent all later elections."""
    triad = InMemoryTriad()
    triad.start(*Role)
    triad.advance_until_serving(1)
    triad.advance(0.5)

    # Send forged heartbeats and vote requests that mention term 2**53. A sender that claims to
    # lead also gives its own term, once as the current one and once as 2**53.
    for term in (1, 2**53):
        heartbeat = Heartbeat(
            sender=SECONDARY,
            cluster="c1",
            term=term if claims_to_lead else 1,
            sent_at=0.0,
            leading=claims_to_lead,
            master=SECONDARY,
            master_term=2**53,
            hears=(),
        )
        vote_request = VoteRequest(
            sender=SECONDARY, cluster="c1", term=1, asked_term=2**53, has_history=False
        )
        for message in (heartbeat, vote_request):
            triad._deliver_request(SECONDARY, start_count=1, to=TERTIARY, message=message)
    assert triad.node(TERTIARY)._replica.ballot.term == 1
    assert triad.status(TERTIARY)["term"] == 1

    # A later election still succeeds.
    triad.crash(PRIMARY)
    assert triad.advance_until_serving(5) is SECONDARY


def test_node_halts_only_if_both_peers_belong_to_other_cluster() -> None:
    """A single peer with another cluster ID may itself be the misconfigured one."""
    triad = InMemoryTriad()
    triad.start(*Role)
    triad.advance_until_serving(1)
    triad.advance(0.5)

    foreign_append = AppendRequest(
        sender=PRIMARY, cluster="c9", term=7, sent_at=0.0, base_op=0, op=1, records=(), lineage=()
    )
    triad._deliver_request(PRIMARY, start_count=1, to=TERTIARY, message=foreign_append)
    assert triad.halt_reasons == {}

    foreign_append = replace(foreign_append, sender=SECONDARY)
    triad._deliver_request(SECONDARY, start_count=1, to=TERTIARY, message=foreign_append)
    assert "cluster 'c9'" in triad.halt_reasons[TERTIARY]


def test_node_with_state_of_other_cluster_halts() -> None:
    """Its higher term must not depose the master: terms are only comparable within a cluster."""
    triad = start_triad()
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


def test_master_steps_down_on_higher_term_and_is_reelected() -> None:
    """A peer in a higher term cannot acknowledge operations of the old one."""
    triad = start_triad()
    response = HeartbeatResponse(
        sender=TERTIARY, cluster="c1", term=5, sent_at=0.0, accepted=False, op=0
    )
    triad._handle(PRIMARY, PeerReply(message=response))
    assert triad.serving_roles() == []

    triad.advance(0.1)
    assert triad.serving_roles() == [PRIMARY]
    assert triad.node(PRIMARY)._replica.ballot.term == 6


def test_acknowledgment_from_old_term_does_not_commit_checkout() -> None:
    """Operation numbers restart in each term, so an old acknowledgment can seem to cover it."""
    triad = start_triad()
    # A failover and a handover back to the primary lead to term 3.
    triad.isolate(PRIMARY)
    triad.advance(1.0)
    triad.heal()
    triad.advance(1.0)
    assert triad.node(PRIMARY)._replica.ballot.term == 3

    triad.isolate(PRIMARY)
    token = triad.send_request(PRIMARY, make_checkout("a"))
    stale_ack = AppendResponse(
        sender=TERTIARY, cluster="c1", term=1, sent_at=triad.clock(PRIMARY), accepted=True, op=50
    )
    triad._handle(PRIMARY, PeerReply(message=stale_ack))
    assert token not in triad.responses


def test_master_persists_vote_for_successor_before_handover() -> None:
    """Otherwise it could serve or vote again in that term after a restart."""
    triad = start_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    # The secondary, now master of term 2, hands over to the restarted primary.
    triad.start(PRIMARY)
    triad.advance_until(lambda: triad.events_of("handed_over"))
    ballot = triad.hosts[SECONDARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 3
    assert ballot.voted_for == PRIMARY


def test_replayed_handover_does_not_reinstate_deposed_master() -> None:
    """Leading the same term twice would reuse its operation numbers."""
    triad = start_triad()
    # The primary regains the master role by a handover in term 3, then loses its quorum.
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    triad.advance(0.5)
    assert triad.node(PRIMARY)._replica.ballot.term == 3
    triad.isolate(PRIMARY)
    triad.advance(FAILOVER_S)

    replayed_handover = HandoverRequest(sender=SECONDARY, cluster="c1", term=3, lineage=())
    triad.node(PRIMARY).handle(PeerCall(token=1, message=replayed_handover), triad.clock(PRIMARY))
    assert triad.node(PRIMARY)._replica.state is ReplicaState.FOLLOWING


def test_new_master_recovers_missed_grant_from_voter() -> None:
    """Only the primary and the tertiary stored the grant, but the secondary wins the election."""
    triad = start_triad()
    triad.cut_link(PRIMARY, SECONDARY)
    token = triad.send_request(PRIMARY, make_checkout("a"))
    triad.advance_until(lambda: token in triad.responses)
    assert triad.responses[token].status == 201
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    assert held_checkout_ids(triad) == {"a"}


def test_handover_completes_under_constant_load() -> None:
    """While handing back to the primary, the secondary finishes only the requests it accepted."""
    triad = start_triad()
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)

    accepted_tokens = []
    for number in range(300):
        token = triad.send_request(SECONDARY, Return(ids=(str(number),)))
        # Only a rejected request gets an immediate response.
        if token not in triad.responses:
            accepted_tokens.append(token)
        triad.advance(0.001)

    assert triad.serving_roles() == [PRIMARY]
    assert accepted_tokens
    assert {triad.responses[token].status for token in accepted_tokens} == {200}


@pytest.mark.parametrize("head_start_s", [0.0, 0.02])
def test_primary_wins_first_election_without_link_to_secondary(head_start_s: float) -> None:
    """The secondary defers even if it starts first, since the tertiary reports a live primary."""
    triad = InMemoryTriad(primary_is_master=False)
    triad.cut_link(PRIMARY, SECONDARY)
    triad.start(SECONDARY, TERTIARY)
    triad.advance(head_start_s)
    triad.start(PRIMARY)
    triad.advance(FAILOVER_S + 1.0)
    assert triad.serving_roles() == [PRIMARY]


def test_primary_is_elected_after_full_partition_heals() -> None:
    """Although it was the last master, the secondary gives the primary a head start."""
    triad = start_triad(primary_is_master=False)
    # Make the secondary master, then cut all links until no node serves.
    triad.crash(PRIMARY)
    triad.advance_until_serving(1.0)
    triad.start(PRIMARY)
    for role in Role:
        triad.isolate(role)
    triad.advance(3.0)
    triad.heal()
    assert triad.advance_until_serving(0.3) is PRIMARY


def test_late_primary_is_elected_after_its_startup_delay() -> None:
    """The primary must win the first election, although the secondary started earlier.

    The secondary must not retry its own election just as the primary becomes eligible.
    """
    triad = InMemoryTriad(primary_is_master=False)
    triad.isolate(TERTIARY)
    triad.start(SECONDARY)
    triad.advance(2 * FAILOVER_S)
    triad.start(PRIMARY)
    # Stall the primary briefly at the end of its startup delay, which is one failover time.
    triad.advance(FAILOVER_S - 0.001)
    triad.pause(PRIMARY)
    triad.advance(0.02)
    triad.resume(PRIMARY)
    assert triad.advance_until_serving(1.0) is PRIMARY


def debug_log(triad: InMemoryTriad, role: Role) -> list[str]:
    return [text for _, writer, text in triad.debug_lines if writer is role]


def test_only_current_master_writes_debug_log() -> None:
    triad = start_triad()
    triad.send_request(PRIMARY, make_checkout("a"))
    triad.advance(0.5)
    primary_log = debug_log(triad, PRIMARY)
    assert sorted(primary_log[:2]) == ["Connected to lic2", "Connected to lic3"]
    assert primary_log[2:] == ["CONNECTED, master is lic1", 'OUT: "RISK" ann@pc7']
    assert debug_log(triad, SECONDARY) == debug_log(triad, TERTIARY) == []

    triad.crash(PRIMARY)
    triad.advance(2.0)
    assert debug_log(triad, SECONDARY)[:3] == [
        "Lost connection to lic1",
        "Connected to lic3",
        "CONNECTED, master is lic2",
    ]
    assert debug_log(triad, TERTIARY) == []


def test_isolated_master_logs_lost_quorum_then_stops_logging() -> None:
    triad = start_triad(primary_is_master=False)
    triad.isolate(PRIMARY)
    initial_line_count = len(debug_log(triad, PRIMARY))
    triad.advance(2.0)
    assert debug_log(triad, PRIMARY)[initial_line_count:] == [
        "Lost connection to lic2",
        "Lost connection to lic3",
        "Lost quorum",
    ]

    triad.heal()
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]
    assert len(debug_log(triad, PRIMARY)) == initial_line_count + 3


def test_master_paused_beyond_its_lease_logs_nothing_on_resume() -> None:
    """Only the master writes the debug log, and another node has taken over by then."""
    triad = start_triad(primary_is_master=False)
    initial_line_count = len(debug_log(triad, PRIMARY))
    triad.pause(PRIMARY)
    triad.advance(2.0)
    triad.resume(PRIMARY)
    triad.advance(1.0)
    assert triad.serving_roles() == [SECONDARY]
    assert len(debug_log(triad, PRIMARY)) == initial_line_count


def test_master_logs_each_peer_connection_and_disconnection() -> None:
    triad = InMemoryTriad()
    triad.start(PRIMARY)
    triad.start(SECONDARY)
    assert triad.advance_until_serving(5.0) is PRIMARY
    triad.advance(2.0)
    # The tertiary, lic3, has never connected, so it is not logged as lost.
    assert debug_log(triad, PRIMARY) == ["Connected to lic2", "CONNECTED, master is lic1"]

    triad.start(TERTIARY)
    triad.advance(0.5)
    triad.pause(TERTIARY)
    triad.advance(2.0)
    triad.resume(TERTIARY)
    triad.advance(0.5)
    assert debug_log(triad, PRIMARY)[2:] == [
        "Connected to lic3",
        "Lost connection to lic3",
        "Connected to lic3",
    ]


def test_redirect_carries_term_of_indirectly_known_master() -> None:
    """Clients follow a redirect immediately only if its term is new to them."""
    triad = start_triad(primary_is_master=False)
    triad.isolate(PRIMARY)
    triad.advance(2.0)
    assert triad.serving_roles() == [SECONDARY]

    # The primary stays in term 1, and knows of the new master only through the tertiary.
    triad.cut_links = {(PRIMARY, SECONDARY), (SECONDARY, PRIMARY)}
    triad.advance(0.5)
    response = triad.responses[triad.send_request(PRIMARY, make_checkout("a"))]
    ballot = triad.hosts[PRIMARY].disk.ballot
    assert ballot is not None
    assert ballot.term == 1
    assert triad.status(SECONDARY)["term"] == 2
    assert response.status == 421
    assert response.body["master"] == "secondary"
    assert response.body["term"] == 2

    triad.isolate(PRIMARY)
    triad.advance(2.0)
    assert triad.status(PRIMARY)["term"] == 2  # The reported term never decreases.


@pytest.mark.parametrize("interval_s", [1.0, 2.0, 120.0])
def test_failover_time_follows_license_heartbeat_interval(interval_s: float) -> None:
    """The secondary takes over after the failover time that the license's interval implies.

    Whatever that interval is, the simulated heartbeats stay 0.1 s apart.
    """
    triad = InMemoryTriad()
    for host in triad.hosts.values():
        host.config = replace(host.config, heartbeat_interval_s=interval_s)
    triad.start(*Role)
    triad.advance_until_serving(0.1)
    triad.advance(1.0)
    expected_failover_s = failover_s(0.1, interval_s)
    assert triad.status(TERTIARY)["failover_s"] == expected_failover_s

    triad.crash(PRIMARY)
    # The last heartbeat was sent up to 0.1 s before the crash.
    triad.advance(expected_failover_s - 0.11)
    assert triad.serving_roles() == []
    assert triad.advance_until_serving(0.11 + 0.2) is SECONDARY

    triad.start(PRIMARY)
    triad.advance(expected_failover_s + 1.0)
    assert triad.serving_roles() == [PRIMARY]
