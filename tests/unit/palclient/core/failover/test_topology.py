"""How observations change what a client knows of its triad."""

from __future__ import annotations

from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.failover.topology import (
    MIN_ROUND_TRIP_S,
    NodeFailed,
    NodeResponded,
    Observation,
    RollbackCandidate,
    Topology,
    TopologyTracker,
    apply_observation,
    is_current,
    make_observation,
    new_topology,
)
from palclient.core.flow import HttpRequest, PendingRequest
from palclient.core.usage_report import UsageReply
from palclient.core.wire.protocol import (
    CheckinReply,
    ErrorReply,
    GrantReply,
    QueuedReply,
    RenewReply,
    Reply,
)
from palclient.core.wire.status_request import StatusReply
from palclient.events import MasterChanged
from palclient.formats.servername import parse_servername
from palclient.models import ROLES, Endpoint, Grant, Role
from tests.support.simulated.manual_search import make_tracker
from tests.support.simulated.scripted_triad import CLUSTER_ID, TRIAD_SERVERNAME, make_node_info

INITIAL_TOPOLOGY = new_topology(parse_servername(TRIAD_SERVERNAME))
PRIMARY, SECONDARY, TERTIARY = range(3)


def response(
    node: int,
    term: int,
    *,
    is_master: bool | None,
    cluster: str = CLUSTER_ID,
    role: Role | None = None,
    port: int | None = None,
) -> NodeResponded:
    """Return the observation that the node at this index responded in this term.

    ``is_master`` is None if the response does not reveal whether the node is master.
    """
    return NodeResponded(
        node=node,
        port=port or 27000 + node,
        sender=make_node_info(term=term, cluster=cluster, role=role or ROLES[node]),
        is_master=is_master,
    )


def topology_after(*observations: Observation, start: Topology = INITIAL_TOPOLOGY) -> Topology:
    """Apply the observations to ``start``, and return the resulting topology."""
    topology = start
    for observation in observations:
        topology = apply_observation(topology, observation)
    return topology


def test_new_topology_has_roles_by_position_and_no_master() -> None:
    assert [node.role for node in INITIAL_TOPOLOGY.nodes] == list(ROLES)
    assert INITIAL_TOPOLOGY.master is None
    assert INITIAL_TOPOLOGY.term == 0
    assert INITIAL_TOPOLOGY.cluster is None
    assert [node.role for node in new_topology(parse_servername("27000@lic1")).nodes] == [None]


def test_master_with_highest_term_wins() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), response(SECONDARY, term=8, is_master=True)
    )
    assert topology.master == SECONDARY
    assert topology.term == 8
    assert topology_after(response(PRIMARY, term=7, is_master=True), start=topology) == topology


def test_higher_term_from_any_node_deposes_known_master() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), response(TERTIARY, term=8, is_master=False)
    )
    assert topology.master is None
    assert topology.term == 8
    assert topology_after(response(PRIMARY, term=7, is_master=True), start=topology).master is None


def test_master_is_cleared_when_it_reports_not_being_master() -> None:
    """It may report this in the same term, or in a lower one after losing its state."""
    topology = topology_after(response(PRIMARY, term=7, is_master=True))
    assert topology_after(response(PRIMARY, term=7, is_master=False), start=topology).master is None
    assert topology_after(response(PRIMARY, term=0, is_master=False), start=topology).master is None
    assert topology_after(response(PRIMARY, term=0, is_master=False), start=topology).term == 7
    # A standby's response, or one that does not reveal mastership, changes nothing.
    assert (
        topology_after(response(SECONDARY, term=7, is_master=False), start=topology).master
        == PRIMARY
    )
    assert (
        topology_after(response(PRIMARY, term=7, is_master=None), start=topology).master == PRIMARY
    )


def test_two_masters_in_same_term_are_rejected_until_higher_term() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), response(SECONDARY, term=7, is_master=True)
    )
    assert topology.master is None
    assert topology.disputed_term == 7
    assert topology_after(response(PRIMARY, term=7, is_master=True), start=topology).master is None
    assert (
        topology_after(response(PRIMARY, term=8, is_master=True), start=topology).master == PRIMARY
    )


def test_master_listed_under_two_names_is_not_split_brain() -> None:
    """The first and third entries both report the primary role. -1 means no term is disputed."""
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        response(TERTIARY, term=7, is_master=True, role=Role.PRIMARY),
    )
    assert topology.master == PRIMARY
    assert topology.disputed_term == -1

    # The first name becomes unreachable.
    topology = topology_after(
        NodeFailed(node=PRIMARY, term=7),
        response(TERTIARY, term=7, is_master=True, role=Role.PRIMARY),
        start=topology,
    )
    assert topology.master == TERTIARY
    assert topology.disputed_term == -1
    assert not topology.is_in_order


def test_second_master_in_same_term_is_disputed_after_first_fails() -> None:
    """A term has only one master, even if it stops responding. That master may come back."""
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), NodeFailed(node=PRIMARY, term=7)
    )
    assert (
        topology_after(response(SECONDARY, term=7, is_master=True), start=topology).disputed_term
        == 7
    )
    assert (
        topology_after(response(PRIMARY, term=7, is_master=True), start=topology).master == PRIMARY
    )


def test_late_failure_from_old_term_does_not_clear_new_master() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), response(SECONDARY, term=8, is_master=True)
    )
    assert topology_after(NodeFailed(node=PRIMARY, term=7), start=topology).master == SECONDARY
    reelected = topology_after(response(PRIMARY, term=9, is_master=True), start=topology)
    assert topology_after(NodeFailed(node=PRIMARY, term=7), start=reelected).master == PRIMARY
    assert topology_after(NodeFailed(node=PRIMARY, term=7), start=reelected).failed_term == 7


def test_master_failure_clears_master_and_records_highest_failed_term() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True), NodeFailed(node=PRIMARY, term=7)
    )
    assert topology.master is None
    assert topology.failed_term == 7
    assert topology.term == 7
    assert topology_after(NodeFailed(node=SECONDARY, term=3), start=topology).failed_term == 7


def test_failure_outside_master_role_leaves_topology_unchanged() -> None:
    """``term=None`` means that the node was not the known master when the request was sent."""
    topology = topology_after(response(PRIMARY, term=7, is_master=True))
    assert (
        topology_after(
            NodeFailed(node=SECONDARY, term=None),
            NodeFailed(node=PRIMARY, term=None),
            start=topology,
        )
        == topology
    )


def test_node_failure_clears_discovered_port_but_not_configured_port() -> None:
    """Without a configured port, a server may restart on any of the ten default ports."""
    portless = new_topology(parse_servername("@lic1"))
    assert len(portless.nodes[0].addresses) == 10

    discovered = topology_after(
        response(PRIMARY, term=7, is_master=True, port=27004), start=portless
    )
    assert discovered.nodes[0].addresses == (Endpoint(host="lic1", port=27004),)
    assert (
        len(
            topology_after(NodeFailed(node=PRIMARY, term=None), start=discovered).nodes[0].addresses
        )
        == 10
    )
    assert topology_after(NodeFailed(node=PRIMARY, term=None)).nodes[0].port == 27000


def test_single_node_of_other_cluster_is_flagged_and_ignored() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        response(SECONDARY, term=99, is_master=True, cluster="other"),
    )
    assert topology.cluster == CLUSTER_ID
    assert topology.master == PRIMARY
    assert topology.term == 7
    assert topology.generation == 0
    assert topology.nodes[SECONDARY].other_cluster == "other"
    assert (
        topology_after(response(SECONDARY, term=7, is_master=False), start=topology)
        .nodes[SECONDARY]
        .other_cluster
        is None
    )


def test_two_nodes_reporting_same_new_cluster_reset_topology() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        NodeFailed(node=PRIMARY, term=7),
        response(SECONDARY, term=3, is_master=False, cluster="new"),
    )
    replaced = topology_after(
        response(TERTIARY, term=3, is_master=True, cluster="new"), start=topology
    )
    assert replaced.cluster == "new"
    assert replaced.master == TERTIARY
    assert replaced.term == 3
    # The old master's failure is cleared, and the generation counts the replacement.
    assert replaced.failed_term == 0
    assert replaced.generation == 1
    assert all(node.other_cluster is None for node in replaced.nodes)


def test_two_nodes_reporting_different_clusters_keep_known_cluster() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        response(SECONDARY, term=3, is_master=True, cluster="one"),
        response(TERTIARY, term=3, is_master=True, cluster="two"),
    )
    assert topology.cluster == CLUSTER_ID
    assert topology.generation == 0


def test_repeated_report_from_one_node_does_not_replace_cluster() -> None:
    """It takes two different nodes. ``generation`` counts the replacements."""
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        response(SECONDARY, term=3, is_master=True, cluster="one"),
        response(SECONDARY, term=3, is_master=True, cluster="one"),
    )
    assert topology.generation == 0


def test_single_server_reporting_new_cluster_resets_topology() -> None:
    topology = topology_after(
        response(PRIMARY, term=7, is_master=True),
        response(PRIMARY, term=1, is_master=True, cluster="new"),
        start=new_topology(parse_servername("27000@lic1")),
    )
    assert topology.cluster == "new"
    assert topology.master == 0
    assert topology.term == 1
    assert topology.generation == 1


def test_reported_roles_override_servername_order() -> None:
    """SERVERNAME may list the servers in another order than the license file."""
    swapped = topology_after(
        response(PRIMARY, term=7, is_master=False, role=Role.SECONDARY),
        response(SECONDARY, term=7, is_master=True, role=Role.PRIMARY),
    )
    assert swapped.index_of_role(Role.PRIMARY) == SECONDARY
    assert swapped.index_of_role(Role.SECONDARY) == PRIMARY
    assert swapped.index_of_role(None) is None


def test_role_shared_by_two_nodes_resolves_to_neither() -> None:
    """The first node reports the role that the second is assumed to have from its position."""
    assert (
        topology_after(
            response(PRIMARY, term=7, is_master=False, role=Role.SECONDARY)
        ).index_of_role(Role.SECONDARY)
        is None
    )


GRANT = Grant(
    id="a",
    feature="CAD",
    version="0",
    count=1,
    seq=1,
    ttl_s=1,
    renew_s=1,
    granted_at="",
    nonce="",
    node="",
    role=None,
    cluster="",
    term=7,
)
STATUS_REPLY = StatusReply(
    sender=make_node_info(),
    state="master",
    quorum=True,
    master=None,
    triad=(),
    primary_is_master=False,
    heartbeat_interval_s=0.0,
    failover_s=0.0,
    software="",
)


@pytest.mark.parametrize(
    "reply",
    [
        GrantReply(sender=make_node_info(), grant=GRANT),
        QueuedReply(sender=make_node_info(), position=1, of=1, poll_s=1.0),
        RenewReply(sender=make_node_info(), results={}, waited_s=0.0),
        CheckinReply(sender=make_node_info(), results={}),
        UsageReply(sender=make_node_info(), features=()),
        STATUS_REPLY,
        *(
            ErrorReply(sender=make_node_info(), name=name, status=409)
            for name in ("seats-taken", "feature-unknown", "id-returned", "a-denial-of-2031")
        ),
    ],
)
def test_reply_that_only_master_sends_marks_node_as_master(reply: Reply) -> None:
    assert reply.is_master is True
    request = PendingRequest(
        id=1,
        node=PRIMARY,
        endpoint=Endpoint(host="lic1", port=27000),
        request=HttpRequest(method="GET", target="/"),
        connect_deadline=0.0,
        response_deadline=0.0,
    )
    assert make_observation(request, reply) == response(PRIMARY, term=7, is_master=True)


@pytest.mark.parametrize("name", ["not-master", "no-quorum", "electing"])
def test_redirect_or_election_error_marks_node_as_not_master(name: str) -> None:
    assert ErrorReply(sender=make_node_info(), name=name, status=503).is_master is False


@pytest.mark.parametrize(
    "state, quorum",
    [("master", False), ("standby", True), ("no_quorum", False), ("dreaming", True)],
)
def test_status_is_not_master_without_master_state_and_quorum(state: str, *, quorum: bool) -> None:
    assert STATUS_REPLY._replace(state=state, quorum=quorum).is_master is False


@pytest.mark.parametrize(
    "name, status",
    [
        ("overloaded", 429),
        ("bad-request", 400),
        ("too-large", 413),
        ("unsupported-version", 400),
        ("novel", 500),
    ],
)
def test_generic_error_leaves_mastership_unknown(name: str, status: int) -> None:
    """A node sends these errors before it checks whether it is master."""
    assert ErrorReply(sender=make_node_info(), name=name, status=status).is_master is None


@pytest.mark.parametrize(
    "observations, expected",
    [
        ([response(PRIMARY, term=7, is_master=True)], True),
        ([response(PRIMARY, term=6, is_master=True)], True),
        ([response(PRIMARY, term=8, is_master=True)], False),
        (
            [
                response(PRIMARY, term=7, is_master=True),
                response(SECONDARY, term=7, is_master=True),
            ],
            False,
        ),
        ([response(PRIMARY, term=1, is_master=True, cluster="other")], False),
    ],
)
def test_reply_is_current_unless_outdated_disputed_or_from_other_cluster(
    observations: list[Observation], *, expected: bool
) -> None:
    """A denial from term 7 arrives after the client has seen the responses in ``observations``.

    It must not be trusted if they show a later term, two masters in term 7, or another cluster ID.
    """
    assert (
        is_current(
            topology_after(*observations),
            ErrorReply(sender=make_node_info(term=7), name="seats-taken", status=409),
        )
        is expected
    )


@pytest.mark.parametrize(
    "durations_s, expected_s",
    [
        ([0.002, 0.009], 0.0),
        ([0.6], 0.6),
        ([0.6, 0.4, 0.31], 0.6),
        ([0.3, 0.6], 0.6),
        ([0.6, 0.2], 0.2),
        ([0.6, 0.3], 0.6),
        ([0.6, 0.29], 0.29),
        ([0.6, MIN_ROUND_TRIP_S], 0.0),
        ([0.6, 0.001], 0.0),
        ([0.6, None], 0.6),
        ([4.0, 3.0], 1.0),
    ],
)
def test_round_trip_is_estimated_from_recent_responses(
    durations_s: list[float | None], expected_s: float
) -> None:
    """Very short durations count as 0. Long polls, whose duration is None, are ignored."""
    responses = [
        response(PRIMARY, term=7, is_master=True)._replace(took_s=took_s) for took_s in durations_s
    ]
    assert topology_after(*responses).round_trip_s == expected_s


def test_master_changed_is_emitted_once_per_term_after_first() -> None:
    events: list[MasterChanged] = []
    tracker = TopologyTracker(INITIAL_TOPOLOGY, nullcontext(), events.append)
    history: list[Observation] = [
        response(PRIMARY, term=7, is_master=True),
        response(PRIMARY, term=7, is_master=True),
        NodeFailed(node=PRIMARY, term=7),
        response(SECONDARY, term=8, is_master=True),
    ]
    for observation in history:
        tracker.update(observation)

    assert events == [
        MasterChanged(
            old=Endpoint(host="lic1", port=27000), new=Endpoint(host="lic2", port=27001), term=8
        )
    ]

    tracker.update(response(SECONDARY, term=9, is_master=True))
    assert events[-1].term == 9
    assert len(events) == 2


def test_master_recovering_in_same_term_emits_no_event() -> None:
    events: list[MasterChanged] = []
    tracker = TopologyTracker(INITIAL_TOPOLOGY, nullcontext(), events.append)
    history: list[Observation] = [
        response(PRIMARY, term=7, is_master=True),
        NodeFailed(node=PRIMARY, term=7),
        response(PRIMARY, term=7, is_master=True),
    ]
    for observation in history:
        tracker.update(observation)
    assert events == []


def test_cluster_replaced_callback_runs_when_two_nodes_report_new_id() -> None:
    events: list[str] = []
    tracker = TopologyTracker(
        INITIAL_TOPOLOGY, nullcontext(), on_cluster_replaced=lambda: events.append("replaced")
    )
    for observation in [
        response(PRIMARY, term=7, is_master=True),
        response(SECONDARY, term=1, is_master=False, cluster="new"),
        response(TERTIARY, term=1, is_master=False, cluster="new"),
    ]:
        tracker.update(observation)
    assert events == ["replaced"]


OBSERVATIONS = st.lists(
    st.one_of(
        st.builds(
            response,
            st.integers(0, 2),
            st.integers(0, 4),
            is_master=st.sampled_from([True, False, None]),
            cluster=st.sampled_from(["a", "b"]),
            role=st.sampled_from(ROLES),
            port=st.integers(1, 3),
        ),
        st.builds(NodeFailed, node=st.integers(0, 2), term=st.one_of(st.none(), st.integers(0, 4))),
    ),
    max_size=12,
)


@pytest.mark.long
@given(OBSERVATIONS)
def test_terms_never_decrease_and_disputed_master_is_never_used(
    observations: list[Observation],
) -> None:
    """Terms may restart only when the cluster is replaced, which increments ``generation``."""
    topology = INITIAL_TOPOLOGY
    for observation in observations:
        previous = topology
        topology = apply_observation(topology, observation)
        assert topology.generation - previous.generation in (0, 1)
        if topology.generation == previous.generation:
            assert topology.term >= previous.term
            assert topology.failed_term >= previous.failed_term
        assert topology.master is None or topology.term != topology.disputed_term
        # A known master is always the node that responded as master in this term.
        assert topology.master in (None, topology.last_master)


@pytest.mark.parametrize(
    "master, last_master, expected",
    [
        (None, None, (0, 1, 2)),
        (1, 1, (1, 0, 2)),
        (2, 2, (2, 0, 1)),
        (None, 0, (1, 2, 0)),
        (None, 1, (0, 2, 1)),
    ],
)
def test_known_master_is_tried_first_and_failed_master_last(master, last_master, expected):
    topology = INITIAL_TOPOLOGY._replace(master=master, last_master=last_master)
    assert topology.attempt_order == expected


@pytest.mark.parametrize(
    "servers, role, cluster, expected",
    [
        (TRIAD_SERVERNAME, Role.PRIMARY, CLUSTER_ID, True),
        (TRIAD_SERVERNAME, Role.TERTIARY, CLUSTER_ID, False),
        (TRIAD_SERVERNAME, Role.PRIMARY, "other", False),
        ("27000@lic1", Role.TERTIARY, CLUSTER_ID, True),
    ],
)
def test_triad_is_out_of_order_if_entry_has_wrong_role_or_cluster(servers, role, cluster, expected):
    """SERVERNAME's first entry must lead to the known cluster's primary, unless it is alone."""
    observation = response(PRIMARY, term=7, is_master=False, role=role, cluster=cluster)
    assert make_tracker(servers).update(observation).is_in_order is expected


@pytest.mark.parametrize("term", [0, 1, 2, 1000])
def test_first_master_is_accepted_in_any_term(term):
    assert topology_after(response(PRIMARY, term=term, is_master=True)).master == PRIMARY


def test_disputed_term_is_compared_by_value():
    """Large numbers parsed from different responses are equal, but not the same object."""
    claims = [response(node, term=int("1000"), is_master=True) for node in (0, 1, 0)]
    topology = topology_after(*claims)
    assert topology.master is None
    assert not is_current(topology, STATUS_REPLY._replace(sender=claims[0].sender))


@pytest.mark.parametrize("standby", [PRIMARY, TERTIARY])
def test_response_or_failure_of_standby_keeps_known_master(standby):
    tracker = make_tracker(master=SECONDARY, term=7)
    tracker.update(response(standby, term=7, is_master=False))
    tracker.update(NodeFailed(node=standby, term=7))
    assert tracker.topology.master == SECONDARY


def test_higher_term_reported_by_deposed_master_is_recorded():
    tracker = make_tracker(master=PRIMARY, term=7)
    assert tracker.update(response(PRIMARY, term=8, is_master=False)).term == 8


def test_nodes_changed_callback_runs_only_for_new_node_details():
    """The first response reveals the node's name. The second changes only the term."""
    notifications = []
    tracker = TopologyTracker(
        INITIAL_TOPOLOGY, nullcontext(), on_nodes_changed=notifications.append
    )
    first_topology = tracker.update(response(PRIMARY, term=7, is_master=True))
    tracker.update(response(PRIMARY, term=8, is_master=True))
    assert notifications == [first_topology]


@pytest.mark.parametrize(
    "cluster, is_master, failed_nodes, expected",
    [
        ("new", True, [SECONDARY, TERTIARY], True),
        ("new", True, [SECONDARY], False),
        ("new", False, [SECONDARY, TERTIARY], False),
        (CLUSTER_ID, True, [SECONDARY, TERTIARY], False),
    ],
)
def test_cluster_is_superseded_if_only_master_of_new_cluster_responds(
    cluster, is_master, failed_nodes, expected
):
    """The known cluster is gone only if one node is a new cluster's master and the others fail."""
    tracker = make_tracker(cluster=CLUSTER_ID)
    tracker.update(response(PRIMARY, term=7, is_master=is_master, cluster=cluster))
    for node in failed_nodes:
        tracker.update(NodeFailed(node=node, term=None))
    assert tracker.is_superseded is expected


@pytest.mark.parametrize(
    "observation, expected",
    [
        (response(PRIMARY, term=4, is_master=False), True),
        (response(PRIMARY, term=3, is_master=True), True),
        (response(PRIMARY, term=3, is_master=False), False),
        (response(PRIMARY, term=2, is_master=True), False),
        (response(SECONDARY, term=3, is_master=True), False),
        (response(SECONDARY, term=3, is_master=True, cluster="0000"), True),
        (response(PRIMARY, term=4, is_master=True, cluster="ffff"), False),
        (response(TERTIARY, term=4, is_master=True, cluster="ffff"), False),
    ],
)
def test_suspected_rollback_is_refuted_by_conflicting_response(observation, expected):
    """The client suspects a restore from backup, with the secondary as master in term 3.

    A higher term, a second master in term 3, or another cluster ID at the secondary disproves that.
    """
    candidate = RollbackCandidate(SECONDARY, make_node_info(term=3, role=Role.SECONDARY))
    assert candidate.is_refuted_by(observation) is expected


def test_accepted_rollback_resets_master_and_terms():
    """After a confirmed restore to term 3, only that term and a new generation remain."""
    tracker = make_tracker(master=PRIMARY, term=7, failed_term=6, disputed_term=5, generation=3)
    tracker.accept_rollback(tracker.record_rejected_master(PRIMARY, make_node_info(term=3)))
    assert tracker.topology == make_tracker(term=3, generation=4).topology


@pytest.mark.parametrize("cluster", ["0000", "ffff"])
def test_rollback_of_other_cluster_is_ignored(cluster):
    tracker = make_tracker(term=7)
    candidate = tracker.record_rejected_master(PRIMARY, make_node_info(term=3, cluster=cluster))
    tracker.accept_rollback(candidate)
    assert tracker.topology.term == 7


@pytest.mark.parametrize("known_cluster, new_cluster", [("a", "b"), ("b", "a")])
def test_generation_increases_with_second_report_of_new_cluster(known_cluster, new_cluster):
    """``generation`` counts cluster replacements, each of which needs reports from two nodes."""
    tracker = make_tracker(cluster=known_cluster, term=7, generation=3)

    topology = tracker.update(response(PRIMARY, term=9, is_master=True, cluster=new_cluster))
    assert topology.generation == 3
    assert topology.term == 7

    topology = tracker.update(response(SECONDARY, term=9, is_master=False, cluster=new_cluster))
    assert topology.generation == 4


@pytest.mark.parametrize("cluster", ["0000", "ffff"])
def test_reply_from_other_cluster_is_not_current_despite_same_term(cluster):
    reply = STATUS_REPLY._replace(sender=make_node_info(term=7, cluster=cluster))
    assert not is_current(make_tracker(term=7).topology, reply)
