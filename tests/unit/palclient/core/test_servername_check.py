"""Detection of wrong servers in SERVERNAME, and of servers that cannot reach each other."""

from __future__ import annotations

import pytest

from palclient.core.servername_check import (
    MismatchKind,
    check_servername,
    check_topology,
    compare_links,
)
from palclient.core.topology import new_topology
from palclient.formats.servername import parse_servername
from palclient.models import ROLES, Endpoint, NodeStatus, Role
from palclient.values import replace

PRIMARY, SECONDARY, TERTIARY = ROLES
TRIAD = ("1@a", "2@b", "3@c")


def node_status(
    role: Role | None, cluster: str = "one", triad: tuple[str, ...] = TRIAD
) -> NodeStatus:
    """Return the status of a reachable standby with this role."""
    return NodeStatus(
        endpoint=Endpoint(host="x"), state="standby", role=role, cluster=cluster, triad=triad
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
        replace(first, name="1@a", role=PRIMARY),
        replace(second, name=second_name, role=PRIMARY),
        third,
    )
    assert [
        finding.mismatch for finding in check_topology(replace(topology, nodes=nodes))
    ] == expected
