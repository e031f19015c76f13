"""Test the client against triads in which one, two or all three servers are faulty.

The client must either succeed or raise the documented error, list every attempt in ``probes``, and
send few requests. See docs/reference/protocol.md.
"""

from __future__ import annotations

import re
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from palclient import (
    CheckoutTimeout,
    Client,
    LeaseState,
    Lost,
    NoQuorum,
    NoServerReachable,
    ProtocolError,
    RetryPolicy,
    TriadUnavailable,
)
from palclient.events import Event
from palclient.models import Probe, Role
from palclient.runtime.blocking_runner import run
from palclient.transport.default import DefaultTransport
from tests.support.default_ports import skip_if_default_port_is_taken
from tests.support.ports import closed_port
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.stubs import faulty_servers, scripted_nodes
from tests.support.stubs.faulty_servers import Behavior, StubServer
from tests.support.stubs.scripted_nodes import ScriptedNode

SHORT_TIMEOUT_S = 0.9  # for checkouts that must fail, but only after trying all three servers
MAX_REQUESTS_PER_NODE = 3  # per probe period; see core/failover/server_selection.py
MAX_REQUESTS_UNTIL_TIMEOUT = 2 * MAX_REQUESTS_PER_NODE  # SHORT_TIMEOUT_S spans two periods
needs_linux = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux drops the SYN of a full queue"
)
needs_loopback_range = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux has all of 127.0.0.0/8 on its loopback"
)


def servername_for(*ports: int) -> str:
    """Return a SERVERNAME setting that lists these loopback ports."""
    return ",".join(f"{port}@127.0.0.1" for port in ports)


@contextmanager
def stub_triad(*behaviors: Behavior) -> Iterator[tuple[tuple[StubServer, ...], str]]:
    """Start servers with these behaviors, primary first; yield them and their SERVERNAME."""
    with ExitStack() as stack:
        servers = tuple(stack.enter_context(StubServer(behavior)) for behavior in behaviors)
        yield servers, servername_for(*(server.port for server in servers))


def check_and_group_probes(error: TriadUnavailable, servername: str) -> dict[str, list[Probe]]:
    """Return the error's probes (request attempts), grouped by server.

    Also assert that every server has a probe and a line in the message, and that the error is
    retryable and includes its advice.
    """
    probes_by_server: dict[str, list[Probe]] = {endpoint: [] for endpoint in servername.split(",")}
    for probe in error.probes:
        assert probe.asked == "checkout"
        assert probe.began_s >= 0
        assert probe.took_s >= 0
        probes_by_server[str(probe.endpoint)].append(probe)
    for endpoint, probes in probes_by_server.items():
        assert probes, f"{endpoint} is not listed"
        outcomes = "|".join(re.escape(probe.outcome) for probe in probes)
        assert re.search(
            rf"^  {re.escape(endpoint)}: ({outcomes})",
            str(error),
            flags=re.MULTILINE,
        )
    assert error.advice in str(error)
    assert error.retryable
    return probes_by_server


def count_checkouts(server: StubServer) -> int:
    """Return the number of checkout requests that the server received."""
    return sum(request.startswith(b"PUT") for request in server.requests)


@pytest.fixture
def make_client() -> Iterator[Callable[[str], Client]]:
    """Yield a factory for clients, which are closed after the test without awaiting check-ins."""
    clients: list[Client] = []

    def make(servername: str) -> Client:
        clients.append(Client(servername))
        return clients[-1]

    yield make
    for client in clients:
        session = client._provider.close()
        assert session is not None
        run(session.close_flow(0.0), session.transport)


# --- invalid and missing responses ----------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureCase:
    """A faulty server behavior, and the outcome and detail text that its probe must have."""

    behavior: Behavior
    outcome: str
    detail: str = ""
    timeout_s: float = SHORT_TIMEOUT_S


def responds_with_json(body: object, status: int = 200) -> Behavior:
    """Return a stub server behavior that responds to every request with this JSON body."""

    def behavior(connection: faulty_servers.StubConnection) -> None:
        while connection.read_request():
            connection.send(scripted_nodes.json_response(status, body))

    return behavior


NODE_IDENTITY = {"node": "n", "role": "primary", "cluster": "c1", "term": 1}

FAILURE_CASES = {
    "silence after connect": FailureCase(
        behavior=faulty_servers.never_responds, outcome="timed out"
    ),
    "a slow body": FailureCase(behavior=faulty_servers.sends_body_slowly, outcome="timed out"),
    "a slow head": FailureCase(behavior=faulty_servers.sends_headers_slowly, outcome="timed out"),
    "endless interim responses": FailureCase(
        behavior=faulty_servers.sends_endless_100_continue, outcome="timed out"
    ),
    "hung up": FailureCase(
        behavior=faulty_servers.closes_without_response,
        outcome="cut short",
        detail="without an answer",
    ),
    "cut in the body": FailureCase(
        behavior=faulty_servers.truncates_body, outcome="cut short", detail="in the middle"
    ),
    "cut in the head": FailureCase(
        behavior=faulty_servers.truncates_headers, outcome="cut short", detail="in the middle"
    ),
    "reset": FailureCase(behavior=faulty_servers.resets_connection, outcome="reset"),
    "SSH": FailureCase(
        behavior=faulty_servers.sends_ssh_banner, outcome="not HTTP", detail="SSH-2.0"
    ),
    "TLS": FailureCase(behavior=faulty_servers.sends_tls_alert, outcome="not HTTP"),
    "endless headers": FailureCase(
        behavior=faulty_servers.sends_endless_headers, outcome="not HTTP", timeout_s=1.0
    ),
    "HTML with status 200": FailureCase(
        behavior=faulty_servers.sends_html_page, outcome="not ours", detail="<html>"
    ),
    "a redirect": FailureCase(behavior=faulty_servers.sends_redirect, outcome="not ours"),
    "a huge body, announced": FailureCase(
        behavior=faulty_servers.declares_oversized_body, outcome="not ours", detail="5000000"
    ),
    "a huge body, in chunks": FailureCase(
        behavior=faulty_servers.sends_endless_body,
        outcome="not ours",
        detail="more than",
        timeout_s=1.0,
    ),
    "JSON that is no object": FailureCase(
        behavior=responds_with_json([1, 2]),
        outcome="not ours",
        detail="must be an object, got an array",
    ),
    "JSON of another service": FailureCase(
        behavior=responds_with_json({"status": "UP"}),
        outcome="not ours",
        detail="node must be a string",
    ),
    "JSON of another service's error": FailureCase(
        behavior=responds_with_json({"error": "no route"}, 404), outcome="not ours"
    ),
    "a problem of another service": FailureCase(
        behavior=responds_with_json(NODE_IDENTITY | {"type": "about:blank"}, 500),
        outcome="not ours",
        detail="about:blank",
    ),
    "a grant without a seat": FailureCase(
        behavior=responds_with_json(NODE_IDENTITY | {"id": "x"}, 201),
        outcome="not ours",
        detail="id must be",
    ),
    "no content": FailureCase(behavior=responds_with_json(NODE_IDENTITY, 204), outcome="not ours"),
    "a length that is too small": FailureCase(
        behavior=ScriptedNode(
            role="primary", transform=scripted_nodes.with_wrong_content_length(-5)
        ),
        outcome="not ours",
        detail="must be JSON",
    ),
    "a length that is too large": FailureCase(
        behavior=ScriptedNode(
            role="primary", transform=scripted_nodes.with_wrong_content_length(5), keep_alive=False
        ),
        outcome="cut short",
    ),
    "a body that never arrives": FailureCase(
        behavior=ScriptedNode(
            role="primary", transform=scripted_nodes.with_wrong_content_length(5)
        ),
        outcome="timed out",
        detail="bytes received",
    ),
    "gzip": FailureCase(
        behavior=ScriptedNode(role="primary", transform=scripted_nodes.with_gzip_body),
        outcome="not ours",
        detail="must be JSON",
    ),
}


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize("failure", FAILURE_CASES.values(), ids=list(FAILURE_CASES))
def test_error_lists_failure_of_each_faulty_server(
    failure: FailureCase, make_client: Callable[[str], Client]
) -> None:
    """All three servers fail in the same way, and the checkout's error must say how for each.

    Each of the error's probes records one request attempt, and why it failed.
    """
    faulty_servers.skip_if_unsupported(failure.behavior)
    with stub_triad(failure.behavior, failure.behavior, failure.behavior) as (servers, servername):

        def error_lists_every_failure(timeout_s):
            """Run a failing checkout; return whether its error has the expected failure per server.

            Also assert that no attempt (probe) got a valid response or failed in another way.
            """
            client = make_client(servername)
            # Stop the background check-ins, which would inflate the servers' connection counts.
            client._provider.open().renewal_thread.stop()
            with pytest.raises(NoServerReachable) as caught:
                client.checkout("X", timeout=timeout_s)

            probes_per_server = check_and_group_probes(caught.value, servername).values()
            for probes in probes_per_server:
                # The deadline may end the last attempt early.
                assert {probe.outcome for probe in probes} - {"timed out"} <= {failure.outcome}
                assert not any(probe.answered for probe in probes)
            return all(
                any(
                    probe.outcome == failure.outcome and failure.detail in probe.detail
                    for probe in server_probes
                )
                for server_probes in probes_per_server
            )

        all_listed = error_lists_every_failure(failure.timeout_s)
        assert all(len(server.connections) <= MAX_REQUESTS_PER_NODE for server in servers)
        # Retry with a longer timeout, in case a busy machine delayed the first responses.
        assert all_listed or error_lists_every_failure(5.0)


@pytest.mark.parametrize("failure", FAILURE_CASES.values(), ids=list(FAILURE_CASES))
def test_checkout_succeeds_with_two_faulty_servers(failure: FailureCase) -> None:
    master = ScriptedNode(role="secondary")
    with (
        stub_triad(failure.behavior, master, failure.behavior) as (servers, servername),
        Client(servername) as client,
    ):
        lease = client.checkout("X")
        assert lease.state is LeaseState.HELD
        assert lease.grant.role is Role.SECONDARY
        lease.checkin()
        # The failures must not cause a storm of retries.
        assert [len(server.connections) <= MAX_REQUESTS_PER_NODE for server in servers] == [
            True
        ] * 3
        assert count_checkouts(servers[1]) == 1


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "unreachable_port, outcome",
    [
        (faulty_servers.closed_port, "refused"),
        pytest.param(faulty_servers.blackholed_port, "timed out", marks=needs_linux),
    ],
    ids=["refused", "no SYN answer"],
)
def test_checkout_fails_with_three_unreachable_servers_but_not_with_two(
    unreachable_port: Callable[[], AbstractContextManager[int]],
    outcome: str,
    make_client: Callable[[str], Client],
) -> None:
    with unreachable_port() as first, unreachable_port() as second, unreachable_port() as third:
        servername = servername_for(first, second, third)
        with pytest.raises(NoServerReachable) as caught:
            make_client(servername).checkout("X", timeout=SHORT_TIMEOUT_S)
        for probes in check_and_group_probes(caught.value, servername).values():
            assert probes[0].outcome == outcome  # The deadline may end a later attempt early.
            assert not any(probe.answered for probe in probes)
            assert len(probes) <= MAX_REQUESTS_PER_NODE

        with (
            StubServer(ScriptedNode(role="tertiary")) as master,
            Client(servername_for(first, second, master.port)) as client,
        ):
            client.checkout("X").checkin()


VALID_HTTP_VARIANTS: dict[str, ScriptedNode] = {
    "HTTP/1.0 with a length": ScriptedNode(
        role="primary", transform=scripted_nodes.as_http_1_0, keep_alive=False
    ),
    "HTTP/1.0 without a length": ScriptedNode(
        role="primary", transform=scripted_nodes.without_content_length, keep_alive=False
    ),
    "HTTP/1.0 that keeps the connection open": ScriptedNode(
        role="primary", transform=scripted_nodes.as_http_1_0
    ),
    "HTTP/1.1 that closes without notice": ScriptedNode(role="primary", keep_alive=False),
    "interim responses first": ScriptedNode(
        role="primary", transform=scripted_nodes.with_interim_responses
    ),
    "chunks": ScriptedNode(role="primary", transform=scripted_nodes.with_chunked_body),
    "a head of 8 kB": ScriptedNode(role="primary", transform=scripted_nodes.with_large_headers),
}


@pytest.mark.parametrize("node", VALID_HTTP_VARIANTS.values(), ids=list(VALID_HTTP_VARIANTS))
def test_unusual_but_valid_http_responses_need_no_retry(node: ScriptedNode) -> None:
    """Proxies may rewrite responses in any way that RFC 9110 and RFC 9112 allow."""
    with StubServer(node) as server, Client(servername_for(server.port)) as client:
        for _ in range(3):
            client.checkout("X").checkin()
        assert len(server.requests) == 6  # three checkouts and three check-ins


# --- errors, master hints and terms ---------------------------------------------------------------


def test_unsupported_protocol_version_raises_without_retry() -> None:
    node = ScriptedNode(role="primary", problem="unsupported-version")
    with (
        stub_triad(node, node, node) as (servers, servername),
        # After the default stagger of 50 ms, the client would also try the next node.
        Client(servername, retry=RetryPolicy(stagger_s=WAIT_TIMEOUT_S)) as client,
    ):
        with pytest.raises(ProtocolError, match="unsupported version") as caught:
            client.checkout("X")
        assert caught.value.code == -83  # the FLEXnet error number
        assert "client and server versions" in caught.value.advice
        assert sum(len(server.requests) for server in servers) == 1


@pytest.mark.long(each_python=True)
def test_overloaded_nodes_are_not_retried_before_retry_after(
    make_client: Callable[[str], Client],
) -> None:
    overloaded_nodes = [
        ScriptedNode(role=role, problem="overloaded", retry_after_s=60.0)
        for role in ("primary", "secondary", "tertiary")
    ]
    with stub_triad(*overloaded_nodes) as (servers, servername):
        with pytest.raises(NoQuorum) as caught:
            make_client(servername).checkout("X", timeout=SHORT_TIMEOUT_S)
        for probes in check_and_group_probes(caught.value, servername).values():
            assert [(probe.outcome, probe.answered) for probe in probes] == [("overloaded", True)]
        assert all(len(server.requests) == 1 for server in servers)


@pytest.mark.long(each_python=True)
def test_briefly_overloaded_master_is_retried_without_failover() -> None:
    master = ScriptedNode(role="primary")
    standbys = [
        ScriptedNode(role=role, problem="not-master", master="primary")
        for role in ("secondary", "tertiary")
    ]
    with stub_triad(master, *standbys) as (servers, servername), Client(servername) as client:
        # Find the master first. Then make it overloaded until it receives the next request.
        client.checkout("X").checkin()
        master.problem = "overloaded"
        master.retry_after_s = 0.1

        def recover() -> None:
            servers[0].request_received.wait(WAIT_TIMEOUT_S)
            master.problem = ""

        servers[0].request_received.clear()
        recovery = threading.Thread(target=recover)
        recovery.start()
        client.checkout("X").checkin()
        recovery.join(WAIT_TIMEOUT_S)

        # The first checkout, the rejected attempt and its retry.
        assert count_checkouts(servers[0]) <= 3
        assert [count_checkouts(server) for server in servers[1:]] == [0, 0]


@pytest.mark.long(each_python=True)
def test_circular_master_hints_cause_no_request_storm(
    make_client: Callable[[str], Client],
) -> None:
    """Each node says that the next one is the master."""
    hints = (("primary", "secondary"), ("secondary", "tertiary"), ("tertiary", "primary"))
    with stub_triad(
        *(ScriptedNode(role=role, problem="not-master", master=master) for role, master in hints)
    ) as (servers, servername):
        with pytest.raises(CheckoutTimeout) as caught:
            make_client(servername).checkout("X", timeout=SHORT_TIMEOUT_S)
        for probes in check_and_group_probes(caught.value, servername).values():
            # The deadline may end the last attempt early.
            outcomes = {(probe.outcome, probe.answered) for probe in probes}
            assert outcomes - {("timed out", False)} == {("not-master", True)}
        assert all(count_checkouts(server) <= MAX_REQUESTS_UNTIL_TIMEOUT for server in servers)


@pytest.mark.long(each_python=True)
def test_circular_master_hints_with_rising_terms_cause_no_request_storm(
    make_client: Callable[[str], Client],
) -> None:
    """A hint from a newer election term is followed immediately, so only the rate limit applies."""
    nodes = [
        ScriptedNode(role=role, problem="not-master", master=master)
        for role, master in (
            ("primary", "secondary"),
            ("secondary", "primary"),
            ("tertiary", "primary"),
        )
    ]

    def respond_with_higher_term(
        node: ScriptedNode, connection: faulty_servers.StubConnection
    ) -> None:
        while request := connection.read_request():
            for member in nodes:
                member.term += 1
            connection.send(node.respond(request))

    with stub_triad(
        *(
            lambda connection, node=node: respond_with_higher_term(node, connection)
            for node in nodes
        )
    ) as (
        servers,
        servername,
    ):
        with pytest.raises(CheckoutTimeout) as caught:
            make_client(servername).checkout("X", timeout=SHORT_TIMEOUT_S)
        check_and_group_probes(caught.value, servername)
        assert all(count_checkouts(server) <= MAX_REQUESTS_UNTIL_TIMEOUT for server in servers)


@pytest.mark.long(each_python=True)
def test_master_with_outdated_term_is_ignored() -> None:
    current = ScriptedNode(role="secondary", term=7)
    stale = ScriptedNode(role="primary", term=6)
    with (
        stub_triad(
            stale,
            current,
            ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=7),
        ) as (servers, servername),
        Client(servername) as client,
    ):
        # The client learns that the secondary is the master of term 7.
        stale.problem = "not-master"
        stale.master = "secondary"
        stale.term = 7
        client.checkout("X").checkin()

        # Now only the primary grants seats, as the master of term 6.
        stale.problem = ""
        stale.term = 6
        current.problem = "no-quorum"
        current.master = None
        requests_before = count_checkouts(servers[0])
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_TIMEOUT_S)
        assert ("stale master", True) in {
            (probe.outcome, probe.answered)
            for probe in check_and_group_probes(caught.value, servername)[
                servername_for(servers[0].port)
            ]
        }
        assert count_checkouts(servers[0]) - requests_before <= MAX_REQUESTS_UNTIL_TIMEOUT

        # The real master recovers.
        current.problem = ""
        with client.checkout("X") as lease:
            assert lease.term == 7
            assert lease.grant.role == Role.SECONDARY


@pytest.mark.long(each_python=True)
def test_two_masters_in_same_term_are_both_ignored_until_next_term() -> None:
    """Only one master can win an election term, so the client trusts neither of two claimants."""
    primary = ScriptedNode(role="primary", term=3)
    secondary = ScriptedNode(role="secondary", term=3)
    primary_is_silent = threading.Event()

    def serve_primary(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if primary_is_silent.is_set():
                connection.wait_for_disconnect()
                return
            connection.send(primary.respond(request))

    standby = ScriptedNode(role="tertiary", problem="no-quorum", term=3)
    with (
        stub_triad(serve_primary, secondary, standby) as (servers, servername),
        Client(servername) as client,
    ):
        client.checkout("X").checkin()

        # The client tries the secondary, which also claims to be the master of term 3.
        primary_is_silent.set()
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_TIMEOUT_S)
        assert {
            probe.outcome
            for probe in check_and_group_probes(caught.value, servername)[
                servername_for(servers[1].port)
            ]
        } - {"timed out"} == {"stale master"}

        primary_is_silent.clear()
        with pytest.raises(TriadUnavailable):  # the primary is now distrusted too
            client.checkout("X", timeout=SHORT_TIMEOUT_S)

        # A new election resolves the conflict.
        primary.term = 4
        with client.checkout("X") as lease:
            assert lease.term == 4
            assert lease.grant.role == Role.PRIMARY


@pytest.mark.long(each_python=True)
def test_single_master_of_another_cluster_is_ignored() -> None:
    foreign_node = ScriptedNode(role="primary", problem="not-master", master="secondary")
    master = ScriptedNode(role="secondary", term=2)
    with (
        stub_triad(
            foreign_node,
            master,
            ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=2),
        ) as (servers, servername),
        Client(servername) as client,
    ):
        # The client learns the cluster ID, which is "c1" by default.
        client.checkout("X").checkin()

        # Now only a node of another cluster grants seats, with a higher term.
        foreign_node.cluster = "c2"
        foreign_node.problem = ""
        foreign_node.term = 99
        master.problem = "no-quorum"
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_TIMEOUT_S)
        probes = check_and_group_probes(caught.value, servername)[servername_for(servers[0].port)]
        assert {(probe.outcome, probe.answered) for probe in probes} == {("another cluster", True)}
        assert "belongs to another triad" in probes[0].detail

        # The real master recovers.
        master.problem = ""
        with client.checkout("X") as lease:
            assert lease.grant.cluster == "c1"
            assert lease.term == 2


@pytest.mark.parametrize("problem", ["not-master", "no-quorum", "electing"])
def test_majority_cluster_wins_when_foreign_node_responds_first(
    problem: str,
) -> None:
    """The other two nodes belong to the default cluster, "c1"."""
    foreign_node = ScriptedNode(role="primary", cluster="c2", problem=problem, term=99)
    master = ScriptedNode(role="secondary", term=2)
    with stub_triad(
        foreign_node,
        master,
        ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=2),
    ) as (servers, servername):
        with Client(servername) as client, client.checkout("X") as lease:
            assert lease.grant.cluster == "c1"
            assert lease.term == 2
        assert all(count_checkouts(server) <= MAX_REQUESTS_PER_NODE for server in servers)


def test_cluster_replacement_invalidates_old_leases_but_allows_new_checkouts() -> None:
    nodes = [
        ScriptedNode(role="primary", term=9),
        *(
            ScriptedNode(role=role, problem="not-master", master="primary", term=9)
            for role in ("secondary", "tertiary")
        ),
    ]
    events: list[Event] = []
    with (
        stub_triad(*nodes) as (_, servername),
        Client(servername, on_event=events.append, reacquire="never") as client,
    ):
        old_lease = client.checkout("X")

        # All servers now report a new cluster ID, as after a reinstallation.
        for node in nodes:
            node.cluster = "c2"
            node.term = 1
        new_lease = client.checkout("X")
        assert new_lease.grant.cluster == "c2"
        assert new_lease.term == 1
        assert old_lease.state is LeaseState.LOST, "the client need not wait for a renewal"
        wait_until(
            lambda: any(isinstance(event, Lost) and "replaced" in event.reason for event in events),
            "the Lost event is delivered",
        )
        assert new_lease.state is LeaseState.HELD


def test_previous_cluster_is_accepted_again_with_lower_term() -> None:
    """When a cluster is replaced, the client must discard the highest term that it saw there."""
    nodes = [
        ScriptedNode(role="primary", term=9),
        *(
            ScriptedNode(role=role, problem="not-master", master="primary", term=9)
            for role in ("secondary", "tertiary")
        ),
    ]
    with stub_triad(*nodes) as (_, servername), Client(servername, reacquire="never") as client:
        for cluster, term in (("c1", 9), ("c2", 5), ("c1", 1)):
            for node in nodes:
                node.cluster = cluster
                node.term = term
            with client.checkout("X") as lease:
                assert lease.grant.cluster == cluster
                assert lease.term == term


# --- slow servers ---------------------------------------------------------------------------------


def with_response_delay(node: ScriptedNode, delay_s: float) -> Behavior:
    """Return a behavior that delays each of the node's responses, until the server stops."""

    def behavior(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if connection.server.stopping.wait(delay_s):
                return
            connection.send(node.respond(request))

    return behavior


@pytest.mark.long
def test_checkout_succeeds_with_slow_master() -> None:
    """Each retry has a longer timeout, so a few attempts suffice for a delay of 2 s."""
    standbys = [
        ScriptedNode(role=role, problem="not-master", master="primary")
        for role in ("secondary", "tertiary")
    ]
    with stub_triad(with_response_delay(ScriptedNode(role="primary"), 2.0), *standbys) as (
        servers,
        servername,
    ):
        with Client(servername) as client, client.checkout("X") as lease:
            assert lease.grant.role is Role.PRIMARY
        assert count_checkouts(servers[0]) <= 4


@pytest.mark.long
def test_checkout_succeeds_with_slow_single_server() -> None:
    """Retry timeouts must also grow when no standby can confirm that the server is the master."""
    with StubServer(with_response_delay(ScriptedNode(role="primary"), 2.0)) as server:
        with (
            Client(servername_for(server.port)) as client,
            client.checkout("X") as lease,
        ):
            assert lease.grant.role is Role.PRIMARY
        assert count_checkouts(server) <= 4


# --- addresses and ports --------------------------------------------------------------------------


def test_checkout_tries_every_address_of_host() -> None:
    """The server listens only on the last address."""
    resolved_hosts: list[str] = []

    def resolve(host: str, _flags: int) -> tuple[tuple[int, tuple[object, ...]], ...]:
        resolved_hosts.append(host)
        return tuple(
            (socket.AF_INET, (address, 0)) for address in ("127.0.0.9", "127.0.0.8", "127.0.0.1")
        )

    with StubServer(ScriptedNode(role="primary")) as server:
        transport = DefaultTransport(resolve=resolve)
        with Client(f"{server.port}@lic1.corp.example") as client:
            client._provider.open().route._transport = transport
            with client.checkout("X") as lease:
                assert lease.valid
        assert set(resolved_hosts) == {"lic1.corp.example"}
        assert len(server.requests) == 2  # the checkout and the check-in


@pytest.mark.long(each_python=True)
def test_ipv6_address_is_bracketed_in_host_header_and_errors(
    make_client: Callable[[str], Client],
) -> None:
    try:
        server = StubServer(ScriptedNode(role="primary"), host="::1")
    except OSError as error:
        pytest.skip(f"this machine has no IPv6 loopback: {error}")
    with server:
        with (
            Client(f"{server.port}@[::1]") as client,
            client.checkout("X") as lease,
        ):
            assert lease.valid
        assert f"host: [::1]:{server.port}".encode() in server.requests[0].lower()

        with closed_port("::1") as port:
            with pytest.raises(NoServerReachable) as caught:
                make_client(f"{port}@[::1]").checkout("X", timeout=SHORT_TIMEOUT_S)
            # This asserts that the message names the server.
            check_and_group_probes(caught.value, f"{port}@[::1]")


@needs_loopback_range
@pytest.mark.parametrize("port", [27000, 27004, 27009])
def test_server_without_port_is_found_on_default_ports(
    port: int,
) -> None:
    """The SERVERNAME ``@host`` stands for the ports 27000 to 27009."""
    skip_if_default_port_is_taken("127.0.0.4")
    with (
        StubServer(ScriptedNode(role="primary"), host="127.0.0.4", port=port) as server,
        Client("@127.0.0.4") as client,
    ):
        for _ in range(3):
            client.checkout("X").checkin()
        assert len(server.requests) == 6  # three checkouts and three check-ins
