"""Detection of wrong servers in SERVERNAME, and of servers that cannot reach each other."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from palclient.core.failover.servername_check import (
    NOT_JOINED,
    MismatchKind,
    check_servername,
    check_topology,
    compare_configuration,
    compare_links,
    find_main_triad,
)
from palclient.core.failover.topology import new_topology
from palclient.formats.servername import parse_servername
from palclient.models import ROLES, Endpoint, NodeStatus, Role
from tests.support.simulated.manual_search import make_tracker

PRIMARY, SECONDARY, TERTIARY = ROLES
TRIAD = ("1@a", "2@b", "3@c")


def node_status(
    role: Role | None, cluster: str = "one", triad: tuple[str, ...] = TRIAD
) -> NodeStatus:
    """Return the status of a reachable standby with this role."""
    # As in a parsed response, equal values must not be the same object.
    cluster, *names = json.loads(json.dumps([cluster, *triad]))
    return NodeStatus(
        endpoint=Endpoint(host="x"), state="standby", role=role, cluster=cluster, triad=tuple(names)
    )


UNREACHABLE = NodeStatus(endpoint=Endpoint(host="x"), state="unreachable", detail="refused")
NOT_HTTP = replace(UNREACHABLE, outcome="not HTTP")
UNRESOLVED = replace(UNREACHABLE, outcome="name unknown")


@pytest.mark.parametrize(
    "servername, nodes, expected",
    [
        ("1@a,2@b,3@c", [node_status(PRIMARY), node_status(SECONDARY), node_status(TERTIARY)], []),
        (
            "1@A.corp,2@10.0.0.2,@c",
            [node_status(PRIMARY), node_status(SECONDARY), node_status(TERTIARY)],
            [],
        ),
        (
            "2@b,1@a,3@c",
            [node_status(SECONDARY), node_status(PRIMARY), node_status(TERTIARY)],
            [
                (
                    MismatchKind.WRONG_PLACE,
                    0,
                    "2@b is the secondary, but SERVERNAME lists it first",
                ),
                (MismatchKind.WRONG_PLACE, 1, "1@a is the primary, but SERVERNAME lists it second"),
            ],
        ),
        (
            "1@a,2@b,1@alias",
            [node_status(PRIMARY), node_status(SECONDARY), node_status(PRIMARY)],
            [
                (
                    MismatchKind.SAME_SERVER,
                    2,
                    "1@a and 1@alias are the same server; the triad's third server is 3@c",
                )
            ],
        ),
        (
            "1@a,1@alias,1@other",
            [node_status(PRIMARY), node_status(PRIMARY), node_status(PRIMARY)],
            [
                (
                    MismatchKind.SAME_SERVER,
                    1,
                    "1@a and 1@alias are the same server; the triad's second server is 2@b",
                ),
                (
                    MismatchKind.SAME_SERVER,
                    2,
                    "1@a and 1@other are the same server; the triad's third server is 3@c",
                ),
            ],
        ),
        (
            "1@10.0.0.1,2@b,3@10.0.0.3",
            [node_status(PRIMARY), node_status(SECONDARY), UNREACHABLE],
            [(MismatchKind.NO_ANSWER, 2, "3@10.0.0.3 does not answer")],
        ),
        (
            "1@a,2@b,3@c",
            [node_status(PRIMARY, "two", ("1@a",)), node_status(SECONDARY), node_status(TERTIARY)],
            [
                (
                    MismatchKind.OTHER_TRIAD,
                    0,
                    (
                        "1@a belongs to another triad or is still running standalone, although this"
                        " triad lists it as a member"
                    ),
                )
            ],
        ),
        # A new server whose ports for etcd are closed has the right license, but no cluster id yet.
        (
            "1@a,2@b,3@c",
            [
                node_status(PRIMARY),
                node_status(SECONDARY),
                replace(node_status(TERTIARY, "two"), state="no_quorum"),
            ],
            [(MismatchKind.OTHER_TRIAD, 2, "3@c has not joined this triad, and has no quorum")],
        ),
        # Two machines have lost their data. The survivor is not the one that must join.
        (
            "1@a,2@b,3@c",
            [
                replace(node_status(role, role.value), state="no_quorum", term=term)
                for role, term in zip(ROLES, (0, 0, 4), strict=True)
            ],
            [
                (MismatchKind.OTHER_TRIAD, 0, "1@a has not joined this triad, and has no quorum"),
                (MismatchKind.OTHER_TRIAD, 1, "2@b has not joined this triad, and has no quorum"),
            ],
        ),
        (
            "9@x,2@b,3@c",
            [
                replace(node_status(PRIMARY, "two", ("9@x", "8@y", "7@z")), state="no_quorum"),
                node_status(SECONDARY),
                node_status(TERTIARY),
            ],
            [
                (
                    MismatchKind.OTHER_TRIAD,
                    0,
                    "9@x belongs to another triad; the triad's first server is 1@a",
                )
            ],
        ),
        (
            "1@a,2@b,9@x",
            [node_status(PRIMARY), node_status(SECONDARY), UNREACHABLE],
            [
                (
                    MismatchKind.OTHER_NAME,
                    2,
                    (
                        "the triad's third server is 3@c, but SERVERNAME lists 9@x,"
                        " which does not answer"
                    ),
                )
            ],
        ),
        (
            "1@a,2@b,3@c.corp.example",
            [node_status(PRIMARY), node_status(SECONDARY), UNREACHABLE],
            [(MismatchKind.NO_ANSWER, 2, "3@c.corp.example does not answer")],
        ),
        # Two spellings of one address.
        (
            "1@a,2@b,3@[2001:db8:0::C]",
            [
                node_status(PRIMARY, triad=(*TRIAD[:2], "3@[2001:db8::c]")),
                node_status(SECONDARY),
                UNREACHABLE,
            ],
            [(MismatchKind.NO_ANSWER, 2, "3@[2001:db8:0::C] does not answer")],
        ),
        # An address may belong to any name, but not to one that cannot be resolved.
        (
            "1@a,2@b,3@x",
            [
                node_status(PRIMARY, triad=(*TRIAD[:2], "3@10.0.0.3")),
                node_status(SECONDARY),
                UNRESOLVED,
            ],
            [
                (
                    MismatchKind.OTHER_NAME,
                    2,
                    (
                        "the triad's third server is 3@10.0.0.3, but SERVERNAME lists 3@x,"
                        " which does"
                        " not answer"
                    ),
                )
            ],
        ),
        (
            "1@a,2@b,3@C",
            [node_status(PRIMARY), node_status(SECONDARY), UNRESOLVED],
            [(MismatchKind.NO_ANSWER, 2, "3@C does not answer")],
        ),
        (
            "1@a",
            [node_status(PRIMARY)],
            [
                (
                    MismatchKind.PART_OF_TRIAD,
                    0,
                    "1@a is one of three servers; SERVERNAME must list 1@a,2@b,3@c",
                )
            ],
        ),
        ("1@a", [node_status(None, triad=())], []),
        ("1@a", [UNREACHABLE], [(MismatchKind.NO_ANSWER, 0, "1@a does not answer")]),
        ("1@a", [NOT_HTTP], [(MismatchKind.NO_ANSWER, 0, "1@a sent an invalid response")]),
        ("1@a,2@b,3@c", [node_status(None), node_status(None), node_status(None)], []),
    ],
)
def test_servername_mismatches_are_found_from_node_statuses(
    servername: str, nodes: list[NodeStatus], expected: list[tuple[MismatchKind, int, str]]
) -> None:
    findings = check_servername(parse_servername(servername), nodes)
    assert [
        (finding.mismatch, finding.position, finding.message) for finding in findings
    ] == expected


def node_with_peers(role: Role, *peers: Role, state: str = "standby") -> NodeStatus:
    """Return the status of a node that reports it can reach ``peers``."""
    endpoint = Endpoint(host=role.value)
    return replace(node_status(role), endpoint=endpoint, state=state, hears=peers)


def test_each_broken_link_between_servers_is_reported_once() -> None:
    """The secondary and tertiary reach no peers. The link between them is not reported twice."""
    nodes = [
        node_with_peers(PRIMARY, SECONDARY, TERTIARY),
        node_with_peers(SECONDARY),
        node_with_peers(TERTIARY),
    ]
    assert [
        (finding.mismatch, finding.position, finding.message) for finding in compare_links(nodes)
    ] == [
        (
            MismatchKind.CUT_LINK,
            1,
            f"@secondary cannot reach @{peer}, although this computer can",
        )
        for peer in ("primary", "tertiary")
    ] + [
        (
            MismatchKind.CUT_LINK,
            2,
            "@tertiary cannot reach @primary, although this computer can",
        )
    ]


@pytest.mark.parametrize(
    "peer",
    [
        UNREACHABLE,
        node_with_peers(SECONDARY, PRIMARY, state="starting"),
        replace(node_with_peers(SECONDARY), cluster="two"),
        replace(node_with_peers(PRIMARY, TERTIARY), endpoint=Endpoint(host="x")),
    ],
    ids=["dead", "just started", "of another triad", "the same server"],
)
def test_no_broken_link_is_reported_for_inactive_or_wrong_peer(peer: NodeStatus) -> None:
    """The peer is down, starting, in another triad, or a duplicate: no network fault."""
    assert (
        compare_links(
            [node_with_peers(PRIMARY, TERTIARY), peer, node_with_peers(TERTIARY, PRIMARY)]
        )
        == ()
    )


def test_no_broken_link_is_reported_if_status_omits_peers() -> None:
    """Other server implementations may not report which peers they reach."""
    assert (
        compare_links([node_status(PRIMARY), node_status(SECONDARY), node_status(TERTIARY)]) == ()
    )


def test_single_server_license_is_reported_instead_of_broken_link():
    # The second server's license lists only itself. ``hears`` lists a node's reachable peers.
    standalone = replace(
        node_status(PRIMARY, triad=("2@b",)), state="master", master=PRIMARY, hears=()
    )
    primary = replace(node_status(PRIMARY), hears=(TERTIARY,))
    nodes = [primary, standalone, replace(node_status(TERTIARY), hears=(PRIMARY,))]
    findings = check_servername(parse_servername("1@a,2@b,3@c"), nodes)

    assert [finding.message for finding in findings] == [
        "2@b is running with a single-server license"
    ]
    assert compare_links(nodes) == ()


@pytest.mark.parametrize(
    "second_name, expected", [("1@a", [MismatchKind.SAME_SERVER]), ("2@b", [])]
)
def test_two_primaries_are_duplicates_only_if_they_report_same_name(second_name, expected):
    topology = new_topology(parse_servername("1@a,2@b,3@c"))
    first, second, third = topology.nodes
    nodes = (
        first._replace(name="1@a", role=PRIMARY),
        second._replace(name=second_name, role=PRIMARY),
        third,
    )
    assert [
        finding.mismatch for finding in check_topology(topology._replace(nodes=nodes))
    ] == expected


def mismatch_kinds(servername, nodes):
    """Check SERVERNAME against the nodes' statuses, and return the kind of each finding."""
    return [finding.mismatch for finding in check_servername(parse_servername(servername), nodes)]


@pytest.mark.parametrize(
    "entry, reported_name, may_match",
    [
        ("3@c", "3@c.corp", True),
        ("@c", "3@c", True),
        ("3@c", "@c", True),
        ("27000@lic", "27000@lic", True),
        ("3@c", "3@10.0.0.3", True),
        ("3@[2001:db8::3]", "3@c", True),
        ("2@c", "3@c", False),
        ("4@c", "3@c", False),
        ("4@c.corp", "3@c", False),
        ("3@c", "3@cd", False),
        ("3@d", "3@c", False),
        ("3@10.0.0.4", "3@10.0.0.3", False),
    ],
)
@pytest.mark.parametrize("outcome", ["refused", "gateway error"])
def test_unreachable_entry_is_reported_as_wrong_name_only_if_it_cannot_match(
    entry, reported_name, may_match, outcome
):
    """SERVERNAME's third entry is unreachable, and its peers call that server ``reported_name``."""
    names = ("1@a", "2@b", reported_name)
    nodes = [node_status(role, triad=names) for role in (PRIMARY, SECONDARY)]
    nodes.append(replace(UNREACHABLE, outcome=outcome))
    expected = MismatchKind.NO_ANSWER if may_match else MismatchKind.OTHER_NAME
    assert mismatch_kinds(f"1@a,2@b,{entry}", nodes) == [expected]


@pytest.mark.parametrize(
    "servername, reported_names, expected",
    [
        ("2@b.corp", TRIAD, [MismatchKind.PART_OF_TRIAD]),
        ("2@b", TRIAD[:2], [MismatchKind.PART_OF_TRIAD]),
        ("2@10.0.0.2", ("1@a", "2@10.0.0.2", "3@c"), [MismatchKind.PART_OF_TRIAD]),
        ("2@b", ("1@a", "2@10.0.0.2", "3@c"), [MismatchKind.ONE_ADDRESS]),
        ("2@10.0.0.2", TRIAD, [MismatchKind.ONE_ADDRESS]),
        ("2@balancer", TRIAD[:2], [MismatchKind.ONE_ADDRESS]),
        ("2@alias", ("2@b",), []),
        ("2@b", (), []),
    ],
)
def test_single_entry_is_reported_if_its_server_has_peers(servername, reported_names, expected):
    """SERVERNAME lists one server, but that server reports being part of a triad.

    The entry is either a member (PART_OF_TRIAD) or another address, such as a load balancer
    (ONE_ADDRESS).
    """
    assert mismatch_kinds(servername, [node_status(SECONDARY, triad=reported_names)]) == expected


@pytest.mark.parametrize(
    "first_names, second_names, state, term, expected",
    [
        (TRIAD, TRIAD, "no_quorum", 0, None),
        (TRIAD[:2], TRIAD[:2], "starting", 0, None),
        (TRIAD, TRIAD, "no_quorum", 4, NOT_JOINED),
        (TRIAD[:2], TRIAD[:2], "no_quorum", 4, NOT_JOINED),
        (TRIAD, TRIAD, "standby", 0, "standalone"),
        (TRIAD, ("0@x", "2@b", "3@c"), "no_quorum", 0, "standalone"),
        (("1@a", "9@x", "3@c"), TRIAD, "no_quorum", 0, "second server is 9@x"),
        (("1@a", "1@x", "3@c"), TRIAD, "no_quorum", 0, "second server is 1@x"),
        (("1@a",), ("1@a",), "no_quorum", 0, "another triad"),
        ((), (), "no_quorum", 0, "another triad"),
    ],
)
def test_different_cluster_id_is_explained_unless_triad_is_forming(
    first_names, second_names, state, term, expected
):
    """Two servers report different cluster IDs, which is normal only before the first election.

    ``expected`` is part of the message about the second server (position 1), or None if there is no
    message.
    """
    first = replace(node_status(PRIMARY, cluster="two", triad=first_names), state=state, term=term)
    second = replace(first, role=SECONDARY, cluster="one", triad=(*second_names,))
    findings = check_servername(parse_servername("1@a,2@b,3@c"), [first, second, UNREACHABLE])

    messages = {finding.position: finding.message for finding in findings}
    if expected is None:
        assert 1 not in messages
    else:
        assert expected in messages[1]


@pytest.mark.parametrize(
    "peer_names, own_names, expected",
    [(TRIAD[:2], ("3@c",), [MismatchKind.OTHER_TRIAD]), (TRIAD, (), []), ((), ("3@c",), [])],
)
def test_server_listing_only_itself_is_reported_if_peers_list_more(peer_names, own_names, expected):
    """The third server lists only itself, while its peers list more: it is running standalone."""
    peers = [node_status(role, triad=peer_names) for role in (PRIMARY, SECONDARY)]
    assert (
        mismatch_kinds("1@a,2@b,3@c", [*peers, node_status(TERTIARY, triad=own_names)]) == expected
    )


@pytest.mark.parametrize(
    "first_fields, second_fields, expected_role",
    [
        ({}, {"cluster": "two"}, PRIMARY),
        ({"term": 4}, {"cluster": "two", "master": SECONDARY}, SECONDARY),
        ({}, {"master": SECONDARY}, SECONDARY),
        ({"triad": ("1@a",)}, {"triad": TRIAD[:2]}, SECONDARY),
        ({"triad": ("1@a",)}, {"triad": ()}, PRIMARY),
        ({"triad": ("1@a",)}, {"cluster": "two"}, PRIMARY),
        ({"triad": ("1@a",), "cluster": "two"}, {}, PRIMARY),
    ],
)
def test_main_triad_prefers_node_that_knows_master_and_lists_peers(
    first_fields, second_fields, expected_role
):
    """``find_main_triad`` picks the node that the others are compared with, when they disagree."""
    first = replace(node_status(PRIMARY), **first_fields)
    second = replace(node_status(SECONDARY), **second_fields)
    assert find_main_triad([first, second]).role is expected_role


def nodes_with_license_versions(versions):
    """Return a triad's statuses, with roles as host names and one license digest per version."""
    return [
        replace(node_with_peers(role), configuration=(("licenses", f"digest-{version}"),))
        for role, version in zip(ROLES, versions, strict=True)
    ]


@pytest.mark.parametrize(
    "versions, expected",
    [
        ((1, 1, 1), []),
        ((1, 2, 2), ["@primary has different licenses than @secondary"]),
        ((2, 1, 1), ["@primary has different licenses than @secondary"]),
        ((1, 1, 2), ["@tertiary has different licenses than @primary"]),
    ],
)
def test_server_whose_licenses_differ_from_majority_is_reported(versions, expected):
    findings = compare_configuration(nodes_with_license_versions(versions))
    assert [finding.message for finding in findings] == expected


@pytest.mark.parametrize(
    "changes", [{"cluster": "another"}, {"cluster": "two"}, {"state": "unreachable"}]
)
def test_licenses_of_unreachable_or_foreign_server_are_not_compared(changes):
    first, second, third = nodes_with_license_versions((1, 1, 2))
    assert compare_configuration([first, second, replace(third, **changes)]) == ()


@pytest.mark.parametrize(
    "third_node_fields, term, unresolved_hosts, expected",
    [
        pytest.param({}, 1, [], [], id="no response"),
        pytest.param({}, 1, ["c"], [MismatchKind.OTHER_NAME], id="unresolved short name"),
        pytest.param(
            {"name": "3@c", "other_cluster": "two"},
            1,
            [],
            [MismatchKind.OTHER_TRIAD],
            id="other cluster",
        ),
        pytest.param(
            {"name": "3@c", "other_cluster": "two"}, 0, [], [], id="before first election"
        ),
    ],
)
def test_topology_check_reports_only_proven_mistakes(
    third_node_fields, term, unresolved_hosts, expected
):
    """A missing response proves nothing, nor does a cluster ID before the first election."""
    topology = make_tracker("1@a,2@b,3@c", term=term).topology
    first, second, third = topology.nodes
    nodes = (
        first._replace(name="1@a"),
        second._replace(name="2@b"),
        third._replace(**third_node_fields),
    )
    # The triad reports its third server as c.corp, whereas SERVERNAME has c.
    reported_names = ("1@a", "2@b", "3@c.corp")

    findings = check_topology(topology._replace(nodes=nodes), reported_names, unresolved_hosts)
    assert [finding.mismatch for finding in findings] == expected


def test_topology_check_reports_two_nodes_from_different_foreign_clusters():
    topology = make_tracker("1@a,2@b,3@c").topology
    nodes = tuple(
        node._replace(name=str(node.endpoint), other_cluster=cluster)
        for node, cluster in zip(topology.nodes, (None, "two", "three"), strict=True)
    )
    findings = check_topology(topology._replace(nodes=nodes))
    assert [finding.position for finding in findings] == [1, 2]


def test_broken_link_is_reported_even_if_status_omits_member_names():
    isolated_nodes = [replace(node_with_peers(role), triad=()) for role in (PRIMARY, SECONDARY)]
    [finding] = compare_links(isolated_nodes)
    assert finding.mismatch is MismatchKind.CUT_LINK


@pytest.mark.parametrize("part, exact_part", [("licenses", "entitlements"), ("options", "rules")])
@pytest.mark.parametrize(
    "digests, exact_digests, positions",
    [("111", "112", [2]), ("112", "111", []), ("111", "11-", []), ("112", "11-", [2])],
)
def test_exact_digests_count_only_if_all_servers_send_them(
    part, exact_part, digests, exact_digests, positions
):
    nodes = [
        NodeStatus(
            endpoint=Endpoint(host=host),
            state="standby",
            configuration=((part, digest), (exact_part, exact))[: 1 if exact == "-" else 2],
        )
        for host, digest, exact in zip("abc", digests, exact_digests, strict=True)
    ]
    assert [finding.position for finding in compare_configuration(nodes)] == positions
