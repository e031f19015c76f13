"""The search for the master among the IP addresses of a single host name."""

import pytest

from palclient.core.failover.address_search import MAX_SEARCHED_ADDRESSES, select_triad_addresses
from palclient.core.flow import FailureKind
from tests.support.simulated.manual_search import (
    ELECTING,
    GRANT,
    PRIMARY,
    SECONDARY,
    TERTIARY,
    SteppedMasterSearch,
    make_tracker,
    redirect_to,
)
from tests.support.simulated.scripted_triad import CLUSTER_ID, problem_body

IPV4 = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
IPV6 = ("2001:db8::1", "2001:db8::2", "2001:db8::3")
MANY_IPV4 = tuple(f"192.0.2.{number}" for number in range(1, MAX_SEARCHED_ADDRESSES + 3))


def start_search(cached_addresses=(), **topology_fields):
    """Start a checkout from one host name, whose addresses an earlier search may have cached."""
    tracker = make_tracker("27000@lic", **topology_fields)
    tracker.ip_addresses = cached_addresses
    return SteppedMasterSearch(tracker)


def requested_addresses(search):
    """Return the IP address of each request. An empty one lets the transport choose."""
    return tuple(request.ip_address for request in search.requests)


@pytest.mark.parametrize(
    "addresses, expected",
    [
        ((), ()),
        (IPV4 + IPV6, IPV4),
        ((IPV6[0], *IPV4, *IPV6[1:]), IPV6),
        (IPV4[:2] + IPV6, IPV4[:2] + IPV6),
        (MANY_IPV4[:4] + IPV6, MANY_IPV4[:4]),
        (MANY_IPV4, MANY_IPV4[:MAX_SEARCHED_ADDRESSES]),
    ],
)
def test_first_address_family_is_selected_if_it_has_three_addresses(addresses, expected):
    assert tuple(select_triad_addresses(addresses)) == expected


def test_redirect_tries_other_addresses_before_long_polling_standby():
    """One host name has three IP addresses, which the search treats as nodes 0 to 2.

    The first redirects. It gets a long poll only after the other two have been tried.
    """
    search = start_search()
    search.respond(PRIMARY, redirect_to("tertiary"), ip_addresses=IPV4)
    search.advance_to(1)

    # Attempts start 50 ms apart. None is an ordinary request, and "0" a long poll.
    assert [search.request_times(node) for node in range(3)] == [[0, 0.1], [0], [0.05]]
    assert [search.long_poll_terms(node) for node in range(3)] == [[None, "0"], [None], [None]]
    # The transport chose the first request's address.
    assert requested_addresses(search) == ("", IPV4[1], IPV4[2], IPV4[0])
    assert search.tracker.ip_addresses == IPV4


@pytest.mark.parametrize("body", [GRANT, problem_body("overloaded")])
def test_grant_or_overload_does_not_extend_search_to_other_addresses(body):
    search = start_search()
    search.respond(PRIMARY, body, ip_addresses=IPV4)
    search.run_to_deadline()
    assert not any(request.ip_address for request in search.requests)
    assert search.tracker.ip_addresses == ()


@pytest.mark.parametrize(
    "kind, addresses, expected",
    [
        (FailureKind.RESET, IPV4[:2] + IPV6, IPV4[:2]),
        (FailureKind.RESET, MANY_IPV4, MANY_IPV4[:MAX_SEARCHED_ADDRESSES]),
        (FailureKind.GATEWAY, IPV4, ()),
    ],
)
def test_broken_connection_extends_search_within_address_family(kind, addresses, expected):
    """A gateway error does not, since it shows that the name leads to a proxy."""
    search = start_search()
    search.fail(PRIMARY, kind, ip_addresses=addresses)
    search.run_to_deadline()
    assert {request.ip_address for request in search.requests if request.ip_address} == set(
        expected
    )


@pytest.mark.parametrize(
    "addresses, expected",
    [
        (IPV4[1:], IPV4[1:]),
        (IPV4[::-1] + IPV6, IPV4[::-1]),
        (IPV6, IPV6),
        (IPV6 + IPV4, ()),
        (IPV4[:1] + IPV6, ()),
        ((), ()),
    ],
)
def test_grant_caches_addresses_in_family_of_master(addresses, expected):
    """After a grant, the client caches the host name's addresses of the master's IP version.

    The first of ``addresses`` is the one that responded. Nothing is cached for a single address, or
    for IPv6 if the name also has IPv4 addresses.
    """
    search = start_search(cached_addresses=IPV4)
    search.fail(PRIMARY)
    search.respond(SECONDARY, GRANT, ip_addresses=addresses)
    assert search.tracker.ip_addresses == expected
    assert search.result.node == 0  # The index of SERVERNAME's only entry.


def test_standby_response_does_not_reorder_cached_addresses():
    search = start_search(cached_addresses=IPV4)
    search.fail(PRIMARY)
    search.respond(SECONDARY, ELECTING, ip_addresses=(IPV4[1], IPV4[0], IPV4[2]))
    assert search.tracker.ip_addresses == IPV4


def test_address_cache_is_cleared_when_every_address_is_unreachable():
    search = start_search(cached_addresses=IPV4[:2], master=PRIMARY)
    search.fail(PRIMARY)
    assert search.tracker.ip_addresses == IPV4[:2]

    search.fail(SECONDARY)
    assert search.tracker.ip_addresses == ()
    # The empty address lets the transport choose again.
    assert requested_addresses(search) == (IPV4[0], IPV4[1], "")


def test_pending_request_is_not_repeated_after_address_cache_changes():
    """A concurrent search reorders the cache while the first request is pending."""
    search = start_search(cached_addresses=IPV4, master=PRIMARY)
    search.tracker.ip_addresses = IPV4[::-1]
    search.run_to_deadline()
    assert requested_addresses(search) == (IPV4[0], IPV4[2], IPV4[1])


def test_failure_of_standby_address_does_not_clear_known_master():
    search = start_search(cached_addresses=IPV4, master=PRIMARY)
    search.advance_to(0.2)
    search.fail(SECONDARY)
    assert search.tracker.topology.master == PRIMARY


@pytest.mark.parametrize("cached_addresses", [(), IPV4])
def test_failed_retry_of_overloaded_master_clears_known_master(cached_addresses):
    search = start_search(cached_addresses, master=PRIMARY)
    search.respond(PRIMARY, problem_body("overloaded", retry_after_s=1))
    search.advance_to(1)
    search.fail(PRIMARY)
    assert search.tracker.topology.master is None


def test_redirect_is_followed_to_address_that_reported_named_role():
    """A redirect names a role, so the client must remember which IP address reported that role."""
    search = start_search(cached_addresses=IPV4)
    search.advance_to(0.2)
    # Two errors reveal the role, and would normally delay the next request by 0.5 s.
    for _ in range(2):
        search.respond(SECONDARY, problem_body("internal"))
    search.advance_to(0.3)
    search.respond(TERTIARY, redirect_to("secondary"))
    assert search.request_times(SECONDARY)[-1] == 0.3


@pytest.mark.parametrize(
    "addresses, named_role, expected_terms",
    [
        pytest.param(IPV4[:2], "primary", [None, "7"], id="no other address"),
        pytest.param(IPV6[:2], "primary", [None, "7"], id="no other IPv6 address"),
        pytest.param(IPV4[:2], None, [None, "0"], id="no master named"),
        pytest.param(IPV4, "primary", [None], id="untried address"),
        pytest.param((IPV6[0], IPV4[0]), "primary", [None], id="dual-stack standby"),
    ],
)
@pytest.mark.parametrize("is_refused", [True, False], ids=["refused", "slow"])
def test_named_master_counts_as_failed_if_no_other_address_responds(
    addresses, named_role, expected_terms, is_refused
):
    """A standby redirects to a master that no other IP address of the host name can reach.

    The client must then treat that master as failed, and send the standby a long poll for a term
    after "7". In ``expected_terms``, None is an ordinary request and "0" a long poll for any term.
    """
    search = start_search(cached_addresses=addresses)
    if is_refused:
        search.fail(PRIMARY)
    else:
        search.advance_to(0.06)
    search.respond(SECONDARY, redirect_to(named_role))
    assert search.long_poll_terms(SECONDARY) == expected_terms


@pytest.mark.parametrize(
    "addresses, second_role, is_dropped",
    [
        ((IPV4[0], IPV6[0]), "primary", True),
        ((IPV4[0], IPV6[0]), "secondary", False),
        ((IPV6[0], IPV4[0]), "primary", False),
        (IPV4[:2], "primary", False),
        (IPV6[:2], "primary", False),
    ],
)
def test_ipv6_address_is_dropped_if_same_server_responds_over_ipv4(
    addresses, second_role, is_dropped
):
    """Two addresses belong to the same server if they report the same role."""
    search = start_search()
    search.respond(node=0, body=ELECTING, role="primary", ip_addresses=addresses)
    search.respond(node=1, body=ELECTING, role=second_role)
    search.run_to_deadline()
    assert search.discarded_connections == ([1] if is_dropped else [])
    assert len(search.request_times(node=1)) == (1 if is_dropped else 2)


def test_earlier_of_two_ipv6_addresses_of_same_server_is_kept():
    """Of two IPv6 addresses that lead to the same server, the one listed first stays in use."""
    search = start_search(cached_addresses=(IPV4[0], *IPV6[:2]))
    search.advance_to(0.2)
    # Nodes 1 and 2 are the IPv6 addresses. Both report the same role, node 2 first.
    for node in (2, 1, 1, 2):
        search.respond(node, ELECTING, role="secondary")
    assert search.discarded_connections == [2]


@pytest.mark.parametrize(
    "known_term, reported_term, failed_nodes, expected_cluster",
    [
        (7, 3, [], CLUSTER_ID),
        (7, 3, [SECONDARY], CLUSTER_ID),
        (7, 3, [SECONDARY, TERTIARY], "other"),
        (7, 0, [SECONDARY, TERTIARY], CLUSTER_ID),
        (0, 3, [], "other"),
    ],
)
def test_other_cluster_is_adopted_only_if_known_cluster_is_gone(
    known_term, reported_term, failed_nodes, expected_cluster
):
    """A grant from another cluster ID is accepted only once the other two addresses have failed.

    An ID in term 0 is provisional: it replaces no other, and is itself replaced immediately.
    """
    search = start_search(cached_addresses=IPV4, term=known_term)
    search.advance_to(0.2)
    for node in failed_nodes:
        search.fail(node)
    search.respond(PRIMARY, GRANT, cluster="other", term=reported_term)
    assert search.tracker.topology.cluster == expected_cluster


def test_other_cluster_is_adopted_from_address_that_failed_earlier():
    search = start_search(cached_addresses=IPV4, term=7)
    search.advance_to(0.2)
    # After all three addresses have failed, a fourth request lets the transport choose one.
    for node in range(4):
        search.fail(node)
    search.advance_to(3)  # The search has retried by now.
    search.respond(PRIMARY, GRANT, cluster="other", term=3)
    assert search.tracker.topology.cluster == "other"


@pytest.mark.parametrize("cluster", [CLUSTER_ID, "other"])
@pytest.mark.parametrize("response_count, expected_count", [(0, 0), (1, 1), (2, 1)])
def test_failure_counts_all_addresses_as_one_server(cluster, response_count, expected_count):
    """A failed search reports one server for one host name, however many addresses responded."""
    search = start_search(cached_addresses=IPV4)
    for node in range(response_count):
        search.respond(node, ELECTING, cluster=cluster)
    result = search.run_to_deadline()
    assert result.server_count == 1
    assert result.responding_nodes == expected_count


def test_slow_master_with_single_address_gets_no_duplicate_request():
    """A concurrent search clears the address cache while the first request is pending."""
    search = start_search(cached_addresses=IPV4, master=PRIMARY)
    search.tracker.ip_addresses = ()
    search.run_to_deadline()
    assert requested_addresses(search) == (IPV4[0],)


@pytest.mark.parametrize(
    "kind, has_valid_lease, expected_cluster",
    [
        (FailureKind.TIMED_OUT, True, CLUSTER_ID),
        (FailureKind.TIMED_OUT, False, "other"),
        (FailureKind.RESET, True, "other"),
    ],
)
def test_stalled_server_is_kept_while_lease_is_valid(kind, has_valid_lease, expected_cluster):
    tracker = make_tracker("27000@lic", master=PRIMARY)
    search = SteppedMasterSearch(tracker, has_valid_lease=lambda _: has_valid_lease)
    search.fail(PRIMARY, kind, ip_addresses=IPV4[:2])
    search.respond(SECONDARY, GRANT, cluster="other")
    assert tracker.topology.cluster == expected_cluster


def test_server_of_valid_lease_is_tried_after_transport_skips_it():
    tracker = make_tracker("27000@lic", master=PRIMARY)
    search = SteppedMasterSearch(tracker, has_valid_lease=lambda _: True)
    search.respond(node=0, body=GRANT, cluster="other", ip_addresses=(IPV4[1], IPV4[0]))
    search.respond(node=1, body=GRANT, ip_addresses=IPV4[:2])
    assert search.result.reply.sender.cluster == CLUSTER_ID
    assert tracker.topology.generation == 0
