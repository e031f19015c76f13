"""Test a complete client against three servers of which one, two or all are faulty.

Each way in which a node can answer, or not answer, ends as the error tree says, or is survived;
with ``.probes`` telling all of it, and with few requests
(docs/reference/protocol.md, Who answers what; Problems).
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
    TriadUnavailable,
)
from palclient.events import Event
from palclient.models import Probe, Role
from palclient.runtime.blocking_runner import run
from palclient.transport.default import DefaultTransport
from tests.support.ports import closed_port
from tests.support.processes.children import WAIT_TIMEOUT_S, wait_until
from tests.support.stubs import faulty_servers, scripted_nodes
from tests.support.stubs.faulty_servers import Behavior, StubServer
from tests.support.stubs.scripted_nodes import ScriptedNode

SHORT_S = 0.2  # the deadline where no node serves
A_NODE = 3  # requests per node and probe period (core/server_selection.py, rule 4)
LINUX = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux drops the SYN of a full queue"
)
LINUX_ADDRESSES = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux has all of 127.0.0.0/8 on its loopback"
)


def name_of(*ports: int) -> str:
    """Build the SERVERNAME of these ports."""
    return ",".join(f"{port}@127.0.0.1" for port in ports)


@contextmanager
def triad_of(*behaviors: Behavior) -> Iterator[tuple[tuple[StubServer, ...], str]]:
    """Start servers with these behaviors, primary first; yield them and their SERVERNAME."""
    with ExitStack() as stack:
        servers = tuple(stack.enter_context(StubServer(behave)) for behave in behaviors)
        yield servers, name_of(*(server.port for server in servers))


def probes_by_server(error: TriadUnavailable, servername: str) -> dict[str, list[Probe]]:
    """Check that the error lists each server; return the probes by server.

    The message has a line for each server, the times are plausible, and there is advice.
    """
    found: dict[str, list[Probe]] = {endpoint: [] for endpoint in servername.split(",")}
    for probe in error.probes:
        assert probe.asked == "checkout"
        assert probe.began_s >= 0
        assert probe.took_s >= 0
        found[str(probe.endpoint)].append(probe)
    for endpoint, probes in found.items():
        assert probes, f"{endpoint} is not listed"
        outcomes = "|".join(re.escape(probe.outcome) for probe in probes)
        assert re.search(
            rf"^  {re.escape(endpoint)}: ({outcomes})",
            str(error),
            flags=re.MULTILINE,
        )
    assert error.advice in str(error)
    assert error.retryable
    return found


def puts(server: StubServer) -> int:
    """Return the number of checkout requests that the server received."""
    return sum(request.startswith(b"PUT") for request in server.requests)


@pytest.fixture
def new_client() -> Iterator[Callable[[str], Client]]:
    """Create clients whose triads never serve, and close them without waiting for give-ups."""
    clients: list[Client] = []

    def client_of(servername: str) -> Client:
        clients.append(Client(servername))
        return clients[-1]

    yield client_of
    for client in clients:
        session = client._provider.close()
        assert session is not None
        run(session.close_flow(0.0), session.transport)


# --- one kind of failure, at all three, or at two beside a good one -------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """A kind of failure: its outcome in ``.probes`` and words of its detail."""

    behave: Behavior
    outcome: str
    words: str = ""
    timeout_s: float = SHORT_S


def other_json(body: object, status: int = 200) -> Behavior:
    """Build a behavior that replies to every request with these bytes."""

    def behave(visit: faulty_servers.StubConnection) -> None:
        while visit.read_request():
            visit.send(scripted_nodes.json_response(status, body))

    return behave


ABOUT = {"node": "n", "role": "primary", "cluster": "c1", "term": 1}

FAILURES = {
    "silence after connect": Failure(behave=faulty_servers.never_responds, outcome="timed out"),
    "a slow body": Failure(behave=faulty_servers.sends_body_slowly, outcome="timed out"),
    "a slow head": Failure(behave=faulty_servers.sends_headers_slowly, outcome="timed out"),
    "endless interim responses": Failure(
        behave=faulty_servers.sends_endless_100_continue, outcome="timed out"
    ),
    "hung up": Failure(
        behave=faulty_servers.closes_without_response,
        outcome="cut short",
        words="without an answer",
    ),
    "cut in the body": Failure(
        behave=faulty_servers.truncates_body, outcome="cut short", words="in the middle"
    ),
    "cut in the head": Failure(
        behave=faulty_servers.truncates_headers, outcome="cut short", words="in the middle"
    ),
    "reset": Failure(behave=faulty_servers.resets_connection, outcome="reset"),
    "SSH": Failure(behave=faulty_servers.sends_ssh_banner, outcome="not HTTP", words="SSH-2.0"),
    "TLS": Failure(behave=faulty_servers.sends_tls_alert, outcome="not HTTP"),
    "endless headers": Failure(
        behave=faulty_servers.sends_endless_headers, outcome="not HTTP", timeout_s=1.0
    ),
    "HTML with status 200": Failure(
        behave=faulty_servers.sends_html_page, outcome="not ours", words="<html>"
    ),
    "a redirect": Failure(behave=faulty_servers.sends_redirect, outcome="not ours"),
    "a huge body, announced": Failure(
        behave=faulty_servers.declares_oversized_body, outcome="not ours", words="5000000"
    ),
    "a huge body, in chunks": Failure(
        behave=faulty_servers.sends_endless_body,
        outcome="not ours",
        words="more than",
        timeout_s=1.0,
    ),
    "JSON that is no object": Failure(
        behave=other_json([1, 2]), outcome="not ours", words="must be an object, got an array"
    ),
    "JSON of another service": Failure(
        behave=other_json({"status": "UP"}), outcome="not ours", words="node must be a string"
    ),
    "JSON of another service's error": Failure(
        behave=other_json({"error": "no route"}, 404), outcome="not ours"
    ),
    "a problem of another service": Failure(
        behave=other_json(ABOUT | {"type": "about:blank"}, 500),
        outcome="not ours",
        words="about:blank",
    ),
    "a grant without a seat": Failure(
        behave=other_json(ABOUT | {"id": "x"}, 201), outcome="not ours", words="id must be"
    ),
    "no content": Failure(behave=other_json(ABOUT, 204), outcome="not ours"),
    "a length that is too small": Failure(
        behave=ScriptedNode(role="primary", transform=scripted_nodes.with_wrong_content_length(-5)),
        outcome="not ours",
        words="must be JSON",
    ),
    "a length that is too large": Failure(
        behave=ScriptedNode(
            role="primary", transform=scripted_nodes.with_wrong_content_length(5), keep_alive=False
        ),
        outcome="cut short",
    ),
    "a body that never arrives": Failure(
        behave=ScriptedNode(role="primary", transform=scripted_nodes.with_wrong_content_length(5)),
        outcome="timed out",
        words="bytes received",
    ),
    "gzip": Failure(
        behave=ScriptedNode(role="primary", transform=scripted_nodes.with_gzip_body),
        outcome="not ours",
        words="must be JSON",
    ),
}


@pytest.mark.parametrize("failure", FAILURES.values(), ids=list(FAILURES))
def test_three_faulty_servers_are_each_listed_at_the_deadline(
    failure: Failure, new_client: Callable[[str], Client]
) -> None:
    """Protocol, Problems: after a failed attempt, ask the next node.

    If no node is left, the error lists each attempt with its reason.
    """
    faulty_servers.skip_if_unsupported(failure.behave)
    with triad_of(failure.behave, failure.behave, failure.behave) as (servers, servername):

        def is_each_listed(timeout_s):
            client = new_client(servername)
            # It would soon return what may have been granted, and those visits would be counted.
            client._provider.open().renewal_thread.stop()
            with pytest.raises(NoServerReachable) as caught:
                client.checkout("X", timeout=timeout_s)
            listed = probes_by_server(caught.value, servername).values()
            for probes in listed:
                # The deadline may end the last attempt early.
                assert {probe.outcome for probe in probes} - {"timed out"} <= {failure.outcome}
                assert not any(probe.answered for probe in probes)
            return all(
                any(one.outcome == failure.outcome and failure.words in one.detail for one in each)
                for each in listed
            )

        is_listed = is_each_listed(failure.timeout_s)
        assert all(len(server.connections) <= A_NODE for server in servers)
        # On a stalled machine the deadline may come before the first answer.
        assert is_listed or is_each_listed(5.0)


@pytest.mark.parametrize("failure", FAILURES.values(), ids=list(FAILURES))
def test_a_checkout_succeeds_with_two_faulty_servers(failure: Failure) -> None:
    """Protocol, Who answers what: a late or failed node does not block the others.

    The request is parked at the other nodes, and the working one completes it.
    """
    good = ScriptedNode(role="secondary")
    with (
        triad_of(failure.behave, good, failure.behave) as (servers, servername),
        Client(servername) as client,
    ):
        lease = client.checkout("X")
        assert lease.state is LeaseState.HELD
        assert lease.grant.role is Role.SECONDARY
        lease.checkin()
        assert [len(server.connections) <= A_NODE for server in servers] == [True] * 3
        assert puts(servers[1]) == 1


@pytest.mark.parametrize(
    "nobody, outcome",
    [
        (faulty_servers.closed_port, "refused"),
        pytest.param(faulty_servers.blackholed_port, "timed out", marks=LINUX),
    ],
    ids=["refused", "no SYN answer"],
)
def test_unreachable_servers_are_reported_and_a_third_serves(
    nobody: Callable[[], AbstractContextManager[int]],
    outcome: str,
    new_client: Callable[[str], Client],
) -> None:
    """Protocol, Problems: a request that was never sent may go to the next node at once."""
    with nobody() as first, nobody() as second, nobody() as third:
        servername = name_of(first, second, third)
        with pytest.raises(NoServerReachable) as caught:
            new_client(servername).checkout("X", timeout=SHORT_S)
        for probes in probes_by_server(caught.value, servername).values():
            assert {(probe.outcome, probe.answered) for probe in probes} == {(outcome, False)}
            assert len(probes) <= A_NODE
        with (
            StubServer(ScriptedNode(role="tertiary")) as good,
            Client(name_of(first, second, good.port)) as client,
        ):
            client.checkout("X").checkin()


DRESSES: dict[str, ScriptedNode] = {
    "HTTP/1.0 with a length": ScriptedNode(
        role="primary", transform=scripted_nodes.as_http_1_0, keep_alive=False
    ),
    "HTTP/1.0 without a length": ScriptedNode(
        role="primary", transform=scripted_nodes.without_content_length, keep_alive=False
    ),
    "HTTP/1.0 that keeps the connection all the same": ScriptedNode(
        role="primary", transform=scripted_nodes.as_http_1_0
    ),
    "HTTP/1.1 that hangs up without a word": ScriptedNode(role="primary", keep_alive=False),
    "an interim answer first": ScriptedNode(
        role="primary", transform=scripted_nodes.with_interim_responses
    ),
    "chunks": ScriptedNode(role="primary", transform=scripted_nodes.with_chunked_body),
    "a head of 8 kB": ScriptedNode(role="primary", transform=scripted_nodes.with_large_headers),
}


@pytest.mark.parametrize("node", DRESSES.values(), ids=list(DRESSES))
def test_any_valid_http_reply_of_a_master_is_accepted(node: ScriptedNode) -> None:
    """Protocol: accept any reply that RFC 9110 and RFC 9112 allow.

    Checkout and return are two requests, also through an intermediary.
    """
    with StubServer(node) as server, Client(name_of(server.port)) as client:
        for _ in range(3):
            client.checkout("X").checkin()
        assert len(server.requests) == 6


# --- what nodes say of each other -----------------------------------------------------------------


def test_an_unsupported_protocol_version_raises_at_once() -> None:
    """Protocol, Problems: unsupported-version raises ProtocolError; no other node is asked."""
    stranger = ScriptedNode(role="primary", problem="unsupported-version")
    with (
        triad_of(stranger, stranger, stranger) as (servers, servername),
        Client(servername) as client,
    ):
        with pytest.raises(ProtocolError, match="unsupported version") as caught:
            client.checkout("X")
        assert caught.value.code == -83
        assert "client and server versions" in caught.value.advice
        assert sum(len(server.requests) for server in servers) == 1


def test_an_overloaded_triad_is_asked_again_after_retry_after(
    new_client: Callable[[str], Client],
) -> None:
    """Protocol, Problems: after overloaded, wait ``retry_after_s`` and do not fail over."""
    busy = [
        ScriptedNode(role=role, problem="overloaded", retry_after_s=60.0)
        for role in ("primary", "secondary", "tertiary")
    ]
    with triad_of(*busy) as (servers, servername):
        with pytest.raises(NoQuorum) as caught:
            new_client(servername).checkout("X", timeout=SHORT_S)
        for probes in probes_by_server(caught.value, servername).values():
            assert [(probe.outcome, probe.answered) for probe in probes] == [("overloaded", True)]
        assert all(len(server.requests) == 1 for server in servers)


def test_a_briefly_overloaded_master_is_asked_again() -> None:
    """Protocol, Problems: wait ``retry_after_s``, then ask the same node again.

    A hint to that node is not followed before then.
    """
    master = ScriptedNode(role="primary")
    others = [
        ScriptedNode(role=role, problem="not-master", master="primary")
        for role in ("secondary", "tertiary")
    ]
    with triad_of(master, *others) as (servers, servername), Client(servername) as client:
        client.checkout("X").checkin()
        master.problem, master.retry_after_s = "overloaded", 0.1

        def recover() -> None:
            servers[0].request_received.wait(WAIT_TIMEOUT_S)
            master.problem = ""

        servers[0].request_received.clear()
        recovery = threading.Thread(target=recover)
        recovery.start()
        client.checkout("X").checkin()
        recovery.join(WAIT_TIMEOUT_S)
        assert puts(servers[0]) <= 3
        assert [puts(server) for server in servers[1:]] == [0, 0]


def test_circular_hints_are_followed_once_per_round(
    new_client: Callable[[str], Client],
) -> None:
    """Protocol, Who answers what: follow a hint with a new term at once.

    Each node is asked at most once per round because of hints.
    """
    circle = (("primary", "secondary"), ("secondary", "tertiary"), ("tertiary", "primary"))
    with triad_of(
        *(ScriptedNode(role=role, problem="not-master", master=master) for role, master in circle)
    ) as (servers, servername):
        with pytest.raises(CheckoutTimeout) as caught:
            new_client(servername).checkout("X", timeout=SHORT_S)
        for probes in probes_by_server(caught.value, servername).values():
            assert {(probe.outcome, probe.answered) for probe in probes} == {("not-master", True)}
        assert all(len(server.requests) <= A_NODE for server in servers)


def test_circular_hints_with_growing_terms_cause_no_request_storm(
    new_client: Callable[[str], Client],
) -> None:
    """core/server_selection.py, rule 4: ask a node at most three times per probe period."""
    circle = [
        ScriptedNode(role=role, problem="not-master", master=to)
        for role, to in (
            ("primary", "secondary"),
            ("secondary", "primary"),
            ("tertiary", "primary"),
        )
    ]

    def raises_terms(node: ScriptedNode, visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            for each in circle:
                each.term += 1
            visit.send(node.respond(request))

    with triad_of(*(lambda visit, node=node: raises_terms(node, visit) for node in circle)) as (
        servers,
        servername,
    ):
        with pytest.raises(CheckoutTimeout) as caught:
            new_client(servername).checkout("X", timeout=SHORT_S)
        probes_by_server(caught.value, servername)
        assert all(len(server.requests) <= A_NODE for server in servers)


def test_a_stale_master_is_ignored() -> None:
    """Protocol, Who answers what: ignore a master whose term is below the highest seen."""
    current, stale = ScriptedNode(role="secondary", term=7), ScriptedNode(role="primary", term=6)
    with (
        triad_of(
            stale,
            current,
            ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=7),
        ) as (servers, servername),
        Client(servername) as client,
    ):
        stale.problem, stale.master, stale.term = "not-master", "secondary", 7
        client.checkout("X").checkin()
        stale.problem, stale.term = "", 6
        current.problem, current.master = "no-quorum", None
        asked = len(servers[0].requests)
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_S)
        assert ("stale master", True) in {
            (probe.outcome, probe.answered)
            for probe in probes_by_server(caught.value, servername)[name_of(servers[0].port)]
        }
        assert len(servers[0].requests) - asked <= A_NODE
        current.problem = ""
        with client.checkout("X") as lease:
            assert lease.term == 7
            assert lease.grant.role == Role.SECONDARY


def test_two_masters_in_one_term_are_ignored_until_a_later_term() -> None:
    """Protocol, Who answers what: of two masters in one term, neither is used."""
    first, second = ScriptedNode(role="primary", term=3), ScriptedNode(role="secondary", term=3)
    silent = threading.Event()

    def stops_replying(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if silent.is_set():
                visit.wait_for_disconnect()
                return
            visit.send(first.respond(request))

    standby = ScriptedNode(role="tertiary", problem="no-quorum", term=3)
    with (
        triad_of(stops_replying, second, standby) as (servers, servername),
        Client(servername) as client,
    ):
        client.checkout("X").checkin()
        silent.set()
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_S)
        assert {
            probe.outcome
            for probe in probes_by_server(caught.value, servername)[name_of(servers[1].port)]
        } == {"stale master"}
        silent.clear()
        with pytest.raises(TriadUnavailable):  # the first one must also be ignored now
            client.checkout("X", timeout=SHORT_S)
        first.term = 4
        with client.checkout("X") as lease:
            assert lease.term == 4
            assert lease.grant.role == Role.PRIMARY


def test_a_node_of_another_cluster_is_skipped() -> None:
    """Protocol, Identity: terms are compared within a cluster; one node does not replace it."""
    stranger = ScriptedNode(role="primary", problem="not-master", master="secondary")
    own = ScriptedNode(role="secondary", term=2)
    with (
        triad_of(
            stranger,
            own,
            ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=2),
        ) as (servers, servername),
        Client(servername) as client,
    ):
        client.checkout("X").checkin()
        stranger.cluster, stranger.problem, stranger.term = "c2", "", 99
        own.problem = "no-quorum"
        with pytest.raises(TriadUnavailable) as caught:
            client.checkout("X", timeout=SHORT_S)
        probes = probes_by_server(caught.value, servername)[name_of(servers[0].port)]
        assert {(probe.outcome, probe.answered) for probe in probes} == {("another cluster", True)}
        assert "belongs to another triad" in probes[0].detail
        own.problem = ""
        with client.checkout("X") as lease:
            assert lease.grant.cluster == "c1"
            assert lease.term == 2


@pytest.mark.parametrize("problem", ["not-master", "no-quorum", "electing"])
def test_a_node_of_another_cluster_may_answer_first(
    problem: str,
) -> None:
    """Protocol, Identity: two nodes of the same cluster outweigh the first reply."""
    stranger = ScriptedNode(role="primary", cluster="c2", problem=problem, term=99)
    own = ScriptedNode(role="secondary", term=2)
    with triad_of(
        stranger,
        own,
        ScriptedNode(role="tertiary", problem="not-master", master="secondary", term=2),
    ) as (servers, servername):
        with Client(servername) as client, client.checkout("X") as lease:
            assert lease.grant.cluster == "c1"
            assert lease.term == 2
        assert all(puts(server) <= A_NODE for server in servers)


def test_leases_of_a_replaced_cluster_are_lost_and_the_new_one_serves() -> None:
    """Protocol, Identity: two nodes that report the same new cluster replace the old one.

    All knowledge is discarded, and leases of the old cluster are lost.
    """
    nodes = [
        ScriptedNode(role="primary", term=9),
        *(
            ScriptedNode(role=role, problem="not-master", master="primary", term=9)
            for role in ("secondary", "tertiary")
        ),
    ]
    events: list[Event] = []
    with (
        triad_of(*nodes) as (_, servername),
        Client(servername, on_event=events.append, reacquire="never") as client,
    ):
        old = client.checkout("X")
        for node in nodes:
            node.cluster, node.term = "c2", 1
        new = client.checkout("X")
        assert new.grant.cluster == "c2"
        assert new.term == 1
        assert old.state is LeaseState.LOST, "the client need not wait for a renewal"
        wait_until(
            lambda: any(isinstance(event, Lost) and "replaced" in event.reason for event in events),
            "the holder gets the reason",
        )
        assert new.state is LeaseState.HELD


def test_a_cluster_can_be_replaced_twice() -> None:
    """Protocol, Identity: no state of an earlier cluster remains, even if it returns.

    Its term may then be lower than before.
    """
    nodes = [
        ScriptedNode(role="primary", term=9),
        *(
            ScriptedNode(role=role, problem="not-master", master="primary", term=9)
            for role in ("secondary", "tertiary")
        ),
    ]
    with triad_of(*nodes) as (_, servername), Client(servername, reacquire="never") as client:
        for cluster, term in (("c1", 9), ("c2", 5), ("c1", 1)):
            for node in nodes:
                node.cluster, node.term = cluster, term
            with client.checkout("X") as lease:
                assert lease.grant.cluster == cluster
                assert lease.term == term


# --- slow, but there ------------------------------------------------------------------------------


def answers_after(node: ScriptedNode, delay_s: float) -> Behavior:
    """Delay each reply, but not the end of the test."""

    def behave(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if visit.server.stopping.wait(delay_s):
                return
            visit.send(node.respond(request))

    return behave


@pytest.mark.slow
def test_a_master_that_replies_after_2_s_is_usable() -> None:
    """The next attempt lasts longer, so a slow master can reply."""
    hint = [
        ScriptedNode(role=role, problem="not-master", master="primary")
        for role in ("secondary", "tertiary")
    ]
    with triad_of(answers_after(ScriptedNode(role="primary"), 2.0), *hint) as (servers, servername):
        with Client(servername) as client, client.checkout("X") as lease:
            assert lease.grant.role is Role.PRIMARY
        assert puts(servers[0]) <= 4


@pytest.mark.slow
def test_a_single_server_that_replies_after_2_s_is_usable() -> None:
    """The same, where no other node can confirm that it serves."""
    with StubServer(answers_after(ScriptedNode(role="primary"), 2.0)) as server:
        with (
            Client(name_of(server.port)) as client,
            client.checkout("X") as lease,
        ):
            assert lease.grant.role is Role.PRIMARY
        assert puts(server) <= 4


# --- where the nodes are --------------------------------------------------------------------------


def test_each_address_of_a_name_is_tried() -> None:
    """Only the last address of the name has a node; the next call starts there."""
    looked_up: list[str] = []

    def resolve(host: str, _flags: int) -> tuple[tuple[int, tuple[object, ...]], ...]:
        looked_up.append(host)
        return tuple(
            (socket.AF_INET, (address, 0)) for address in ("127.0.0.9", "127.0.0.8", "127.0.0.1")
        )

    with StubServer(ScriptedNode(role="primary")) as server:
        transport = DefaultTransport(resolve=resolve)
        with Client(f"{server.port}@lic1.corp.example") as client:
            client._provider.open().route._transport = transport
            with client.checkout("X") as lease:
                assert lease.valid
        assert set(looked_up) == {"lic1.corp.example"}
        assert len(server.requests) == 2


def test_an_ipv6_triad_works_and_is_shown_in_brackets(new_client: Callable[[str], Client]) -> None:
    """N2: an IPv6 address is written in brackets."""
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
        with closed_port("::1") as bound:  # it does not listen, so it refuses
            other = bound
            with pytest.raises(NoServerReachable) as caught:
                new_client(f"{other}@[::1]").checkout("X", timeout=SHORT_S)
            probes_by_server(caught.value, f"{other}@[::1]")


def server_on(host: str, port: int, behave: Behavior) -> StubServer:
    """Start a server on this port, or skip the test if the port is in use."""
    try:
        return StubServer(behave, host=host, port=port)
    except OSError as error:
        pytest.skip(f"{port}@{host} is not to be had here: {error}")


@LINUX_ADDRESSES
@pytest.mark.parametrize("port", [27000, 27004, 27009])
def test_a_server_without_a_port_is_searched_on_27000_to_27009(
    port: int,
) -> None:
    """N2, T13: ``@host`` uses one of the ports 27000 to 27009."""
    with (
        # The license file tests use these ports on the first three addresses.
        server_on("127.0.0.4", port, ScriptedNode(role="primary")) as server,
        Client("@127.0.0.4") as client,
    ):
        for _ in range(3):
            client.checkout("X").checkin()
        assert len(server.requests) == 6
