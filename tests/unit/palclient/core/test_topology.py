"""How observations change what a client knows of its triad."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from palclient.core.flow import HttpRequest, PendingRequest
from palclient.core.protocol import (
    CheckinReply,
    ErrorReply,
    GrantReply,
    QueuedReply,
    RenewReply,
    Reply,
)
from palclient.core.reports import StatusReply, UsageReply
from palclient.core.topology import (
    NodeFailed,
    NodeResponded,
    Observation,
    Topology,
    TopologyTracker,
    apply_observation,
    is_current,
    make_observation,
    new_topology,
)
from palclient.events import MasterChanged
from palclient.formats.servername import parse_servername
from palclient.models import ROLES, Endpoint, Grant, Role
from tests.support.simulated.scripted_triad import CLUSTER_ID, TRIAD_SERVERNAME, make_node_info

TRIAD = new_topology(parse_servername(TRIAD_SERVERNAME))
P, S, T = range(3)


def says(
    node: int,
    term: int,
    *,
    is_master: bool | None,
    cluster: str = CLUSTER_ID,
    role: Role | None = None,
    port: int | None = None,
) -> NodeResponded:
    """Return the observation of an answer."""
    return NodeResponded(
        node=node,
        port=port or 27000 + node,
        sender=make_node_info(term=term, cluster=cluster, role=role or ROLES[node]),
        is_master=is_master,
    )


def after(*observations: Observation, of: Topology = TRIAD) -> Topology:
    """Return the topology after these observations."""
    for observation in observations:
        of = apply_observation(of, observation)
    return of


def test_at_first_only_the_roles_are_known() -> None:
    """Protocol, Identity: the n-th entry has the n-th role."""
    assert [node.role for node in TRIAD.nodes] == list(ROLES)
    assert TRIAD.master is None
    assert TRIAD.term == 0
    assert TRIAD.cluster is None
    assert [node.role for node in new_topology(parse_servername("27000@lic1")).nodes] == [None]


def test_the_node_that_served_in_the_highest_term_is_master() -> None:
    """Protocol, Identity."""
    known = after(says(P, 7, is_master=True), says(S, 8, is_master=True))
    assert known.master == S
    assert known.term == 8
    assert after(says(P, 7, is_master=True), of=known) == known


def test_a_higher_term_deposes_the_known_master() -> None:
    """Otherwise the node would not know that term."""
    known = after(says(P, 7, is_master=True), says(T, 8, is_master=False))
    assert known.master is None
    assert known.term == 8
    assert after(says(P, 7, is_master=True), of=known).master is None


def test_a_master_that_denies_it_is_not_master() -> None:
    """In the same term, or in a lower one after a restart without its state."""
    known = after(says(P, 7, is_master=True))
    assert after(says(P, 7, is_master=False), of=known).master is None
    assert after(says(P, 0, is_master=False), of=known).master is None
    assert after(says(P, 0, is_master=False), of=known).term == 7
    assert after(says(S, 7, is_master=False), of=known).master == P
    assert after(says(P, 7, is_master=None), of=known).master == P


def test_of_two_masters_in_one_term_neither_is_used_until_a_higher_term() -> None:
    """Protocol, Identity."""
    known = after(says(P, 7, is_master=True), says(S, 7, is_master=True))
    assert known.master is None
    assert known.disputed_term == 7
    assert after(says(P, 7, is_master=True), of=known).master is None
    assert after(says(P, 8, is_master=True), of=known).master == P


def test_two_names_of_one_master_are_no_dispute() -> None:
    """SERVERNAME may name a server twice; a triad has one server for each role."""
    known = after(says(P, 7, is_master=True), says(T, 7, is_master=True, role=Role.PRIMARY))
    assert known.master == P
    assert known.disputed_term == -1
    # By its first name it cannot be reached any more.
    known = after(
        NodeFailed(node=P, term=7), says(T, 7, is_master=True, role=Role.PRIMARY), of=known
    )
    assert known.master == T
    assert known.disputed_term == -1
    assert not known.is_in_order


def test_a_second_master_in_one_term_is_noticed_after_a_timeout_of_the_first() -> None:
    """A term has one master, even if it no longer answers; the same one may return."""
    known = after(says(P, 7, is_master=True), NodeFailed(node=P, term=7))
    assert after(says(S, 7, is_master=True), of=known).disputed_term == 7
    assert after(says(P, 7, is_master=True), of=known).master == P


def test_a_late_failure_does_not_count_against_the_successor() -> None:
    """The failure belongs to the term in which the call began."""
    known = after(says(P, 7, is_master=True), says(S, 8, is_master=True))
    assert after(NodeFailed(node=P, term=7), of=known).master == S
    returned = after(says(P, 9, is_master=True), of=known)
    assert after(NodeFailed(node=P, term=7), of=returned).master == P
    assert after(NodeFailed(node=P, term=7), of=returned).failed_term == 7


def test_a_master_that_does_not_answer_has_failed_with_its_term() -> None:
    """Protocol, Parking: After-Term is the highest term that the client has seen fail."""
    known = after(says(P, 7, is_master=True), NodeFailed(node=P, term=7))
    assert known.master is None
    assert known.failed_term == 7
    assert known.term == 7
    assert after(NodeFailed(node=S, term=3), of=known).failed_term == 7


def test_the_silence_of_a_node_that_was_not_master_proves_nothing() -> None:
    """A network error proves nothing about who serves."""
    known = after(says(P, 7, is_master=True))
    assert after(NodeFailed(node=S, term=None), NodeFailed(node=P, term=None), of=known) == known


def test_a_found_port_is_dropped_when_the_node_does_not_answer() -> None:
    """T13: a node takes the first free port at its start; a port in SERVERNAME is kept."""
    portless = new_topology(parse_servername("@lic1"))
    assert len(portless.nodes[0].addresses) == 10
    found = after(says(P, 7, is_master=True, port=27004), of=portless)
    assert found.nodes[0].addresses == (Endpoint(host="lic1", port=27004),)
    assert len(after(NodeFailed(node=P, term=None), of=found).nodes[0].addresses) == 10
    assert after(NodeFailed(node=P, term=None)).nodes[0].port == 27000


def test_a_single_node_of_another_cluster_is_ignored() -> None:
    """Protocol, Identity."""
    known = after(says(P, 7, is_master=True), says(S, 99, is_master=True, cluster="other"))
    assert known.cluster == CLUSTER_ID
    assert known.master == P
    assert known.term == 7
    assert known.generation == 0
    assert known.nodes[S].other_cluster == "other"
    assert after(says(S, 7, is_master=False), of=known).nodes[S].other_cluster is None


def test_two_nodes_of_one_other_cluster_replace_the_triad() -> None:
    """Protocol, Identity: all other knowledge is dropped."""
    known = after(
        says(P, 7, is_master=True),
        NodeFailed(node=P, term=7),
        says(S, 3, is_master=False, cluster="new"),
    )
    replaced = after(says(T, 3, is_master=True, cluster="new"), of=known)
    assert replaced.cluster == "new"
    assert replaced.master == T
    assert replaced.term == 3
    assert replaced.failed_term == 0
    assert replaced.generation == 1
    assert all(node.other_cluster is None for node in replaced.nodes)


def test_two_nodes_of_two_other_clusters_replace_nothing() -> None:
    """They must report the same other id."""
    known = after(
        says(P, 7, is_master=True),
        says(S, 3, is_master=True, cluster="one"),
        says(T, 3, is_master=True, cluster="two"),
    )
    assert known.cluster == CLUSTER_ID
    assert known.generation == 0


def test_a_node_that_answers_twice_counts_once() -> None:
    """Two different nodes must report it."""
    known = after(
        says(P, 7, is_master=True),
        says(S, 3, is_master=True, cluster="one"),
        says(S, 3, is_master=True, cluster="one"),
    )
    assert known.generation == 0


def test_a_single_server_can_report_another_cluster() -> None:
    """There is no second node."""
    known = after(
        says(P, 7, is_master=True),
        says(P, 1, is_master=True, cluster="new"),
        of=new_topology(parse_servername("27000@lic1")),
    )
    assert known.cluster == "new"
    assert known.master == 0
    assert known.term == 1
    assert known.generation == 1


def test_roles_come_from_the_answers_of_the_nodes() -> None:
    """Protocol: hints are roles, and SERVERNAME's order may differ from the license file's."""
    swapped = after(
        says(P, 7, is_master=False, role=Role.SECONDARY),
        says(S, 7, is_master=True, role=Role.PRIMARY),
    )
    assert swapped.index_of_role(Role.PRIMARY) == S
    assert swapped.index_of_role(Role.SECONDARY) == P
    assert swapped.index_of_role(None) is None


def test_a_role_that_two_nodes_claim_leads_to_neither() -> None:
    """A hint must not send a request to the wrong one."""
    assert (
        after(says(P, 7, is_master=False, role=Role.SECONDARY)).index_of_role(Role.SECONDARY)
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
STATUS = StatusReply(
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
        STATUS,
        *(
            ErrorReply(sender=make_node_info(), name=name, status=409)
            for name in ("seats-taken", "feature-unknown", "id-returned", "a-denial-of-2031")
        ),
    ],
)
def test_a_node_that_grants_or_denies_is_master(reply: Reply) -> None:
    """T6: other nodes do neither."""
    assert reply.is_master is True
    call = PendingRequest(
        id=1,
        node=P,
        endpoint=Endpoint(host="lic1", port=27000),
        request=HttpRequest(method="GET", target="/"),
        connect_deadline=0.0,
        response_deadline=0.0,
    )
    assert make_observation(call, reply) == says(P, 7, is_master=True)


@pytest.mark.parametrize("name", ["not-master", "no-quorum", "electing"])
def test_a_node_that_may_not_serve_is_not_master(name: str) -> None:
    """T9: reachable does not mean serving."""
    assert ErrorReply(sender=make_node_info(), name=name, status=503).is_master is False


@pytest.mark.parametrize(
    "state, quorum",
    [("master", False), ("standby", True), ("no_quorum", False), ("dreaming", True)],
)
def test_a_status_counts_as_serving_only_as_master_with_a_quorum(
    state: str, *, quorum: bool
) -> None:
    """Protocol, Status: an unknown state counts as not serving."""
    assert replace(STATUS, state=state, quorum=quorum).is_master is False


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
def test_problems_that_any_node_may_send_do_not_identify_the_master(name: str, status: int) -> None:
    """Protocol, Problems: they are sent before mastership is checked."""
    assert ErrorReply(sender=make_node_info(), name=name, status=status).is_master is None


@pytest.mark.parametrize(
    "observations, current",
    [
        ([says(P, 7, is_master=True)], True),
        ([says(P, 6, is_master=True)], True),
        ([says(P, 8, is_master=True)], False),
        ([says(P, 7, is_master=True), says(S, 7, is_master=True)], False),
        ([says(P, 1, is_master=True, cluster="other")], False),
    ],
)
def test_a_master_counts_only_in_the_current_undisputed_term_of_the_cluster(
    observations: list[Observation], *, current: bool
) -> None:
    """Protocol, Identity."""
    assert (
        is_current(
            after(*observations),
            ErrorReply(sender=make_node_info(term=7), name="seats-taken", status=409),
        )
        is current
    )


@pytest.mark.parametrize(
    "answers_s, expected_s",
    [
        ([0.002, 0.009], 0.0),
        ([0.6], 0.6),
        ([0.6, 0.4, 0.31], 0.6),
        ([0.3, 0.6], 0.6),
        ([0.6, 0.2], 0.2),
        ([0.6, 0.001], 0.0),
        ([0.6, None], 0.6),
        ([4.0, 3.0], 1.0),
    ],
)
def test_the_round_trip_is_measured_from_recent_answers(
    answers_s: list[float | None], expected_s: float
) -> None:
    """Short ones change no limit, and parked requests are not counted."""
    answers = [replace(says(P, 7, is_master=True), took_s=took_s) for took_s in answers_s]
    assert after(*answers).round_trip_s == expected_s


def test_a_change_of_master_is_reported_once() -> None:
    """api.md: MasterChanged(old, new, term); not for the first master."""
    reported: list[MasterChanged] = []
    knowledge = TopologyTracker(TRIAD, nullcontext(), reported.append)
    history: list[Observation] = [
        says(P, 7, is_master=True),
        says(P, 7, is_master=True),
        NodeFailed(node=P, term=7),
        says(S, 8, is_master=True),
    ]
    for observation in history:
        knowledge.update(observation)
    assert reported == [
        MasterChanged(
            old=Endpoint(host="lic1", port=27000), new=Endpoint(host="lic2", port=27001), term=8
        )
    ]
    knowledge.update(says(S, 9, is_master=True))
    assert reported[-1].term == 9
    assert len(reported) == 2


def test_a_master_that_returns_in_its_term_is_no_change() -> None:
    """It was only unreachable."""
    reported: list[MasterChanged] = []
    knowledge = TopologyTracker(TRIAD, nullcontext(), reported.append)
    history: list[Observation] = [
        says(P, 7, is_master=True),
        NodeFailed(node=P, term=7),
        says(P, 7, is_master=True),
    ]
    for observation in history:
        knowledge.update(observation)
    assert reported == []


def test_a_replaced_cluster_is_reported_at_once() -> None:
    """Protocol, Identity: the leases of the old cluster are lost at once."""
    reported: list[str] = []
    knowledge = TopologyTracker(
        TRIAD, nullcontext(), on_cluster_replaced=lambda: reported.append("replaced")
    )
    for observation in [
        says(P, 7, is_master=True),
        says(S, 1, is_master=False, cluster="new"),
        says(T, 1, is_master=False, cluster="new"),
    ]:
        knowledge.update(observation)
    assert reported == ["replaced"]


OBSERVATIONS = st.lists(
    st.one_of(
        st.builds(
            says,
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


@given(OBSERVATIONS)
def test_whatever_is_observed_terms_never_fall_within_a_cluster_and_no_disputed_master_is_used(
    observations: list[Observation],
) -> None:
    """Protocol, Identity, over arbitrary histories; ``apply_observation`` raises nothing."""
    known = TRIAD
    for observation in observations:
        before, known = known, apply_observation(known, observation)
        assert known.generation - before.generation in (0, 1)
        if known.generation == before.generation:
            assert known.term >= before.term
            assert known.failed_term >= before.failed_term
        assert known.master is None or known.term != known.disputed_term
        assert known.master in (None, known.last_master)
