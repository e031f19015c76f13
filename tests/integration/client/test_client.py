"""Test the synchronous client against a fake triad and against faulty servers.

Seat counts come from the servers, so they also reveal seats that the client has lost track of.
"""

from __future__ import annotations

import re
import signal
import socket
import sys
import threading
import warnings
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import pytest

from fakeserver import FakeNode, FakeTriad
from palclient import (
    CheckoutDenied,
    CheckoutTimeout,
    Client,
    ClientClosed,
    ConfigError,
    IniError,
    LeaseLost,
    LeaseState,
    Lost,
    MasterChanged,
    NoQuorum,
    NoServerReachable,
    PalError,
    Reacquired,
    Returned,
    SeatsTaken,
    ServerNameError,
)
from palclient.events import Event
from palclient.platforms import CONNECTION_REFUSED_DELAY_S, MAX_WAIT_S
from palclient.platforms.clock import monotonic
from palclient.runtime import flow_scheduler
from palclient.runtime.blocking_runner import run
from palclient.runtime.flow_scheduler import MAX_WAIT_SLICE_S
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.support.stubs.null_node import build_response
from tests.support.stubs.scripted_nodes import StubMaster
from tests.support.systems import IS_WINE

pytestmark = pytest.mark.real

Argument = TypeVar("Argument")
Result = TypeVar("Result")

needs_signals = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no signals that one process sends another"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolUsage:
    """A pool's seats in use, its queue length, and its holders' lease and process IDs."""

    in_use: int
    queued: int
    ids: tuple[str, ...]
    pids: tuple[int, ...]


def pool_usage(triad: FakeTriad, feature: str = "X") -> PoolUsage:
    """Return the usage of ``feature`` as reported by the master."""
    (pool,) = (entry for entry in triad.usage()["features"] if entry["feature"] == feature)
    holders = pool["holders"]
    return PoolUsage(
        in_use=pool["in_use"],
        queued=pool["queued"],
        ids=tuple(holder["id"] for holder in holders),
        pids=tuple(holder["holder"]["pid"] for holder in holders),
    )


@pytest.fixture(scope="module")
def shared_triad() -> Iterator[FakeTriad]:
    """Share one triad within the module. Each test must check in its seats."""
    with FakeTriad(features={"X": 3, "LONELY": 1}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def ini(shared_triad: FakeTriad, tmp_path: Path) -> Path:
    """Write a client INI file that lists the triad's three servers."""
    return shared_triad.write_ini(tmp_path / "Palisade_NetworkClient.ini")


def map_in_parallel(
    function: Callable[[Argument], Result], arguments: Collection[Argument]
) -> list[Result]:
    """Call ``function`` with each argument on its own thread, so that the waits overlap."""
    with ThreadPoolExecutor(len(arguments)) as executor:
        return list(executor.map(function, arguments))


@pytest.fixture
def make_client() -> Iterator[Callable[[str], Client]]:
    """Yield a factory for clients, which are closed after the test without waiting.

    A normal close would wait 2 s for unresponsive servers to confirm the check-ins.
    """
    clients: list[Client] = []

    def make(servername: str) -> Client:
        clients.append(Client(servername))
        return clients[-1]

    yield make
    for client in clients:
        session = client._provider.open()
        run(session.close_flow(0.0), session.transport)


# --- checkout and failover ------------------------------------------------------------------------


def test_checkout_holds_one_seat_until_checkin(shared_triad: FakeTriad, ini: Path) -> None:
    with Client(ini=ini) as client, client.checkout("X") as lease:
        assert lease.state == LeaseState.HELD
        assert lease.valid is True
        assert lease.count == 1
        assert lease.feature == "X"
        assert 0 < lease.expires_in() < shared_triad.ttl_s
        assert str(lease.master) == shared_triad.primary.endpoint
        assert pool_usage(shared_triad).in_use == 1
        assert pool_usage(shared_triad).ids == (lease.id,)

        lease.checkin()
        assert lease.state is LeaseState.RETURNED
        assert pool_usage(shared_triad).in_use == 0
        # A second check-in is a no-op.
        lease.checkin()
        with pytest.raises(LeaseLost, match="it was returned"):
            lease.ensure_held()
    with pytest.raises(ClientClosed, match="closed"):
        client.checkout("X")


FAULTS_AND_RECOVERIES: list[tuple[Callable[[FakeNode], None], Callable[[FakeNode], None]]] = [
    (FakeNode.kill, FakeNode.restart),
    (FakeNode.pause, FakeNode.resume),
]


def test_lease_keeps_exactly_one_seat_through_failovers(
    tmp_path: Path,
) -> None:
    """The primary is killed and restarted, then paused and resumed: four changes of master."""
    events: list[Event] = []
    with (
        FakeTriad(features={"X": 3}, heartbeat_s=FAST_HEARTBEAT_S) as triad,
        Client(ini=triad.write_ini(tmp_path / "palclient.ini"), on_event=events.append) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        lease = client.checkout("X")
        original_grant = lease.grant

        for fail_node, recover_node in FAULTS_AND_RECOVERIES:
            fail_node(triad.primary)
            wait_until(
                lambda: lease.master is not None and str(lease.master) == triad.secondary.endpoint,
                "the client has found the secondary",
            )
            assert lease.valid is True
            assert pool_usage(triad).in_use == 1
            assert pool_usage(triad).ids == (lease.id,)

            recover_node(triad.primary)
            wait_until(lambda: triad.primary.is_master, "the primary is master again")
            wait_until(
                lambda: str(lease.master) == triad.primary.endpoint,
                "the client has found the primary",
            )
            assert lease.valid is True
            assert pool_usage(triad).in_use == 1
            assert pool_usage(triad).ids == (lease.id,)

        wait_until(lambda: client.counters.failovers >= 4, "the last change is reported")
        # An unchanged sequence number shows that the seat was never checked out again.
        assert lease.grant.seq == original_grant.seq
        lease.ensure_held()
        lease.checkin()
        assert pool_usage(triad).in_use == 0
        wait_until(
            lambda: any(isinstance(event, Returned) for event in events),
            "the last event is delivered",
        )
    assert not [event for event in events if isinstance(event, Lost | Reacquired)]
    assert len([event for event in events if isinstance(event, MasterChanged)]) == 4


def test_checkout_during_failover_succeeds() -> None:
    """A checkout that starts just after the master dies waits for the new master.

    Its timeout (8 s here) must exceed the failover time by at least 2 s.
    """
    with (
        FakeTriad(features={"X": 3}, heartbeat_s=FAST_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.primary.kill()
        with client.checkout("X", timeout=8) as lease:
            assert str(lease.master) == triad.secondary.endpoint
            assert pool_usage(triad).ids == (lease.id,)


# --- invalid configuration ------------------------------------------------------------------------

# Case ID, INI text, error type, (line, column), and text that the message must contain.
INVALID_INI_CASES: list[tuple[str, str, type[ConfigError], tuple[int, int] | None, str]] = [
    ("no SERVERNAME", "[License]\nSERVER=27000@lic1\n", IniError, None, "SERVERNAME"),
    (
        "empty",
        "[License]\nSERVERNAME=\n",
        ServerNameError,
        (2, 12),
        "27000@lic1,27000@lic2,27000@lic3",
    ),
    (
        "semicolons",
        "[License]\nSERVERNAME=27000@lic1;27000@lic2;27000@lic3\n",
        ServerNameError,
        (2, 22),
        "SERVERNAME=27000@lic1,27000@lic2,27000@lic3",
    ),
    (
        "two entries",
        "[License]\r\n\r\nSERVERNAME = 27000@lic1,27000@lic2\r\n",
        ServerNameError,
        (3, 25),
        "three",
    ),
]


@pytest.mark.parametrize(
    "ini_text,error_type,position,advice",
    [row[1:] for row in INVALID_INI_CASES],
    ids=[row[0] for row in INVALID_INI_CASES],
)
def test_invalid_servername_error_names_file_line_and_column(
    ini_text: str,
    error_type: type[ConfigError],
    position: tuple[int, int] | None,
    advice: str,
    tmp_path: Path,
) -> None:
    path = tmp_path / "Palisade_NetworkClient.ini"
    path.write_bytes(ini_text.encode())

    with Client(ini=path) as client, pytest.raises(error_type) as caught:
        client.checkout("X")
    error = caught.value
    assert error.path == str(path)
    assert str(path) in str(error)
    if position is not None:
        assert (error.line, error.column) == position
        assert f"line {position[0]}, column {position[1]}" in str(error)
    assert advice in str(error)


def test_missing_ini_error_names_file(tmp_path: Path) -> None:
    with Client(ini=tmp_path / "none.ini") as client, pytest.raises(IniError) as caught:
        client.checkout("X")
    assert caught.value.path == str(tmp_path / "none.ini")
    assert "none.ini" in str(caught.value)


def test_missing_configuration_error_lists_searched_locations(tmp_path: Path) -> None:
    program = (
        "from palclient import checkout, ConfigError\ntry:\n    checkout('X')\nexcept ConfigError"
        " as error:\n    print(error)"
    )
    empty_home = {
        name: str(tmp_path)
        for name in (
            "HOME",
            "USERPROFILE",
            "APPDATA",
            "LOCALAPPDATA",
            "XDG_CONFIG_HOME",
            "XDG_CONFIG_DIRS",
        )
    }
    with PythonProcess(program, environment=empty_home) as child:
        assert child.wait_for_exit() == 0
    output = "\n".join(child.stdout_lines)
    assert "PALCLIENT_SERVERNAME" in output
    assert "Palisade_NetworkClient.ini" in output
    assert child.stderr == ""


INVALID_CALLS: list[Callable[[Client], object]] = [
    lambda client: client.checkout("X", count=0),
    lambda client: client.checkout("X", timeout=-1),
    lambda client: client.checkout("X", timeout=float("nan")),
    lambda client: client.checkout("X", wait=-0.1),
    lambda client: client.checkout("X", reacquire="perhaps"),
    lambda client: client.checkout(""),
    lambda client: client.usage(timeout=-1),
    lambda client: client.status(timeout=-1),
]


@pytest.mark.parametrize("invalid_call", INVALID_CALLS)
def test_invalid_argument_raises_before_any_request(
    invalid_call: Callable[[Client], object],
) -> None:
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        with pytest.raises(ConfigError):
            invalid_call(client)
        assert server.requests == []


# --- unavailable servers and denials --------------------------------------------------------------


def assert_error_lists_all_servers(
    error: NoServerReachable | NoQuorum | CheckoutTimeout, servername: str
) -> None:
    """Assert that the error has an attempt and a message line per server, and is retryable."""
    endpoints = servername.split(",")
    assert {str(probe.endpoint) for probe in error.probes} == set(endpoints)
    for endpoint in endpoints:
        assert re.search(rf"^  {re.escape(endpoint)}: \w", str(error), flags=re.MULTILINE)
    assert error.advice in str(error)
    assert error.retryable


@pytest.mark.long(each_python=True)
def test_unreachable_servers_are_listed_in_error(tmp_path: Path) -> None:
    with ExitStack() as stack:
        ports = [stack.enter_context(faulty_servers.closed_port()) for _ in range(3)]
        servername = ",".join(f"{port}@127.0.0.1" for port in ports)
        path = tmp_path / "palclient.ini"
        path.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
        client = stack.enter_context(Client(ini=path))
        with pytest.raises(NoServerReachable) as caught:
            client.checkout("X", timeout=2)
        assert_error_lists_all_servers(caught.value, servername)
        assert caught.value.code == -15  # FLEXnet: cannot connect to the server

        # A checkout does not wait until Windows reports a refusal. Wine reports it immediately.
        is_refusal_slow = CONNECTION_REFUSED_DELAY_S > 0 and not IS_WINE
        outcome = "timed out" if is_refusal_slow else "refused"
        assert {(probe.outcome, probe.answered) for probe in caught.value.probes} == {
            (outcome, False)
        }
        assert ("too short for Windows" in str(caught.value)) == is_refusal_slow

        # A zero timeout, which disables retries, raises the same error.
        with pytest.raises(NoServerReachable):
            client.checkout("X", timeout=0)


@pytest.mark.long(each_python=True)
def test_checkout_times_out_on_silent_and_slow_servers(
    make_client: Callable[[str], Client],
) -> None:
    with ExitStack() as stack:
        servers = [
            stack.enter_context(faulty_servers.StubServer(behavior))
            for behavior in (
                faulty_servers.never_responds,
                faulty_servers.sends_body_slowly,
                faulty_servers.never_responds,
            )
        ]
        servername = ",".join(f"{server.port}@127.0.0.1" for server in servers)
        with pytest.raises(NoServerReachable) as caught:
            make_client(servername).checkout("X", timeout=0.8)
        assert_error_lists_all_servers(caught.value, servername)


@pytest.mark.long(each_python=True)
def test_checkout_raises_no_quorum_when_only_one_node_runs(
    make_client: Callable[[str], Client],
) -> None:
    with FakeTriad(features={"X": 3}, start=("secondary",), heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        with pytest.raises(NoQuorum) as caught:
            make_client(triad.servername).checkout("X", timeout=3)
        assert_error_lists_all_servers(caught.value, triad.servername)
        assert caught.value.code == -97  # the FLEXnet error number
        responding_servers = {
            str(probe.endpoint) for probe in caught.value.probes if probe.answered
        }
        assert responding_servers == {triad.secondary.endpoint}
        assert "two of the three servers" in caught.value.advice


@pytest.mark.long(each_python=True)
def test_silent_master_named_by_standbys_raises_checkout_timeout(
    make_client: Callable[[str], Client],
) -> None:
    """The standbys say that the primary is the master, so this is a timeout, not a lost quorum."""
    not_master = (
        '{"node":"n","role":"%s","cluster":"c","term":3,"master":"primary",'
        '"type":"urn:palclient:problem:not-master","status":421,"code":-23}'
    )

    def respond_not_master(connection: faulty_servers.StubConnection, role: str) -> None:
        while connection.read_request():
            connection.send(build_response(b"421 Misdirected Request", not_master % role))

    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as primary,
        faulty_servers.StubServer(
            lambda connection: respond_not_master(connection, "secondary")
        ) as secondary,
        faulty_servers.StubServer(
            lambda connection: respond_not_master(connection, "tertiary")
        ) as tertiary,
    ):
        servername = ",".join(
            f"{server.port}@127.0.0.1" for server in (primary, secondary, tertiary)
        )
        with pytest.raises(CheckoutTimeout) as caught:
            make_client(servername).checkout("X", timeout=0.8)
        assert_error_lists_all_servers(caught.value, servername)
        assert isinstance(caught.value, TimeoutError)


def test_each_denial_has_its_own_error_details(shared_triad: FakeTriad, ini: Path) -> None:
    """The pool of X has three seats. The codes are FLEXnet error numbers."""
    with Client(ini=ini) as client, client.checkout("X", count=3):
        with pytest.raises(SeatsTaken) as pool_full:
            client.checkout("X")
        with pytest.raises(CheckoutDenied) as unknown_feature:
            client.checkout("RISK_IND8")
        with pytest.raises(CheckoutDenied) as count_too_high:
            client.checkout("X", count=4)

    assert pool_full.value.in_use == 3
    assert pool_full.value.total == 3
    assert pool_full.value.code == -4
    assert pool_full.value.retryable is True
    assert unknown_feature.value.code == -5
    assert unknown_feature.value.reason == "feature-unknown"
    assert unknown_feature.value.retryable is False
    assert count_too_high.value.code == -26
    assert count_too_high.value.reason == "too-many-asked"
    for error in (pool_full.value, unknown_feature.value, count_too_high.value):
        assert shared_triad.primary.endpoint in str(error)  # the node that denied the checkout
        assert error.advice in str(error)
    assert pool_usage(shared_triad).in_use == 0


def test_queued_checkout_times_out_or_gets_freed_seat(shared_triad: FakeTriad, ini: Path) -> None:
    """LONELY has one seat. ``wait`` is the maximum time in the queue; None means no limit."""
    with Client(ini=ini) as client, client.checkout("LONELY") as lease:
        with pytest.raises(SeatsTaken):
            client.checkout("LONELY", wait=0.3)
        checkin_timer = threading.Timer(0.1, lease.checkin)
        checkin_timer.start()
        with client.checkout("LONELY", wait=None) as next_lease:
            assert pool_usage(shared_triad, "LONELY").ids == (next_lease.id,)
        checkin_timer.join(WAIT_TIMEOUT_S)
    wait_until(lambda: pool_usage(shared_triad, "LONELY").queued == 0, "the queue is empty")


# --- interrupts, process exit and check-ins -------------------------------------------------------

HOLD_SEAT_PROGRAM = """
import sys
from palclient import checkout
with checkout("X", ini=sys.argv[1]):
    print("held", flush=True)
    sys.stdin.readline()
"""

QUEUED_CHECKOUT_PROGRAM = """
import sys
from palclient import checkout
def print_event(event):
    print(type(event).__name__, flush=True)
checkout("LONELY", ini=sys.argv[1], wait=None, on_event=print_event)
"""

CATCH_CTRL_C_PROGRAM = """
import sys
from palclient import Client
client = Client(sys.argv[1])
print("asking", flush=True)
try:
    client.checkout("X", timeout=60)
except KeyboardInterrupt:
    print("interrupted", flush=True)
sys.stdin.readline()
"""


@pytest.mark.long(each_python=True)
@needs_signals
def test_ctrl_c_inside_with_block_checks_in_seat(shared_triad: FakeTriad, ini: Path) -> None:
    with PythonProcess(HOLD_SEAT_PROGRAM, str(ini)) as child:
        child.wait_for_line("held")
        assert pool_usage(shared_triad).pids == (child.pid,)
        child.process.send_signal(signal.SIGINT)
        assert child.wait_for_exit() == -signal.SIGINT
        assert pool_usage(shared_triad).in_use == 0
    assert "KeyboardInterrupt" in child.stderr
    assert "Warning" not in child.stderr


@pytest.mark.long(each_python=True)
@needs_signals
def test_ctrl_c_while_queued_leaves_queue(shared_triad: FakeTriad, ini: Path) -> None:
    """LONELY has one seat, so the child queues. It must not get the seat after its exit."""
    with (
        Client(ini=ini) as client,
        client.checkout("LONELY"),
        PythonProcess(QUEUED_CHECKOUT_PROGRAM, str(ini)) as child,
    ):
        child.wait_for_line("Waiting")
        assert pool_usage(shared_triad, "LONELY").queued == 1

        child.process.send_signal(signal.SIGINT)
        assert child.wait_for_exit() == -signal.SIGINT
        assert pool_usage(shared_triad, "LONELY").queued == 0
    assert pool_usage(shared_triad, "LONELY").in_use == 0


class GrantDroppingProxy:
    """A stub server behavior that forwards requests to a node, but drops the first grant."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.grant_dropped = threading.Event()

    def __call__(self, connection: faulty_servers.StubConnection) -> None:
        """Relay requests to the node, but drop the response to the first checkout (PUT)."""
        while request := connection.read_request():
            response = self._forward(request)
            if request.startswith(b"PUT") and not self.grant_dropped.is_set():
                self.grant_dropped.set()
                connection.wait_for_disconnect()
            connection.send(response)

    def _forward(self, request: bytes) -> bytes:
        """Send a raw HTTP request to the node, and return its complete response."""
        with socket.create_connection(
            (self._node.host, self._node.port), timeout=WAIT_TIMEOUT_S
        ) as sock:
            sock.sendall(request)
            response = b""
            while not _is_complete_response(response):
                chunk = sock.recv(65536)
                assert chunk, "the node has closed the connection"
                response += chunk
        return response


def _is_complete_response(response: bytes) -> bool:
    """Return whether the headers and the whole body of an HTTP response have arrived."""
    head, separator, body = response.partition(b"\r\n\r\n")
    if not separator:
        return False
    content_length = re.search(rb"content-length: (\d+)", head, flags=re.IGNORECASE)
    assert content_length
    return len(body) >= int(content_length[1])


@pytest.mark.long(each_python=True)
@needs_signals
def test_ctrl_c_before_grant_arrives_checks_in_seat(shared_triad: FakeTriad) -> None:
    """The server grants the seat, but its response is lost. The child catches the Ctrl-C."""
    proxy = GrantDroppingProxy(shared_triad.primary)
    with (
        faulty_servers.StubServer(proxy) as server,
        PythonProcess(CATCH_CTRL_C_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        child.wait_for_line("asking")
        assert proxy.grant_dropped.wait(WAIT_TIMEOUT_S)
        assert pool_usage(shared_triad).pids == (child.pid,)

        child.process.send_signal(signal.SIGINT)
        child.wait_for_line("interrupted")
        # Wait less than the TTL, so that an expired lease cannot pass for a check-in.
        wait_until(
            lambda: pool_usage(shared_triad).in_use == 0,
            "the seat is returned while the process runs",
            timeout_s=shared_triad.ttl_s * 0.9,
        )
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


@contextmanager
def triad_with_silent_standbys(
    master: StubMaster,
) -> Iterator[tuple[faulty_servers.StubServer, str]]:
    """Yield the master's server and a SERVERNAME with it as primary and two silent servers."""
    with (
        faulty_servers.StubServer(master) as primary,
        faulty_servers.StubServer(faulty_servers.never_responds) as secondary,
        faulty_servers.StubServer(faulty_servers.never_responds) as tertiary,
    ):
        yield (
            primary,
            ",".join(f"{server.port}@127.0.0.1" for server in (primary, secondary, tertiary)),
        )


def send_response_slowly(connection: faulty_servers.StubConnection) -> None:
    """Send a 4 MB response one byte at a time."""
    connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n")
    while connection.pause_between_bytes():
        connection.send(b"x")


def send_invalid_response(connection: faulty_servers.StubConnection) -> None:
    """Send valid JSON that is not a license server response."""
    connection.send(build_response(b"200 OK", "[]"))


NETWORK_FAULTS = (
    faulty_servers.StubConnection.wait_for_disconnect,
    send_response_slowly,
    faulty_servers.StubConnection.reset,
    send_invalid_response,
)

HOLD_THREE_SEATS_PROGRAM = """
import sys
from palclient import checkout
leases = [checkout("X", servers=sys.argv[1], version=str(n)) for n in range(3)]
print("held", *(lease.id for lease in leases), flush=True)
sys.stdin.readline()
"""


def test_process_exit_checks_in_all_seats_in_one_request() -> None:
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(
            HOLD_THREE_SEATS_PROGRAM,
            f"{server.port}@127.0.0.1",
            environment={"PYTHONWARNINGS": "always"},
        ) as child,
    ):
        lease_ids = child.wait_for_line("held").split()[1:]

        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    checkin_requests = [request for request in server.requests if not request.startswith(b"PUT")]
    assert [request.split(b" ", 2)[:2] for request in checkin_requests] == [
        [b"POST", b"/v1/returns"]
    ]
    assert all(lease_id.encode() in checkin_requests[0] for lease_id in lease_ids)


THREAD_CHECKOUT_PROGRAM = """
import sys, threading
from palclient import Client
client = Client(sys.argv[1])
lease = client.checkout("X")
threading.Thread(target=client.checkout, args=("Y",), daemon=True).start()
sys.stdin.readline()
"""

TASK_CHECKOUT_PROGRAM = """
import asyncio, sys
from palclient import AsyncClient
async def main():
    global lease, task
    client = AsyncClient(sys.argv[1])
    lease = await client.checkout("X")
    task = asyncio.create_task(client.checkout("Y"))
    await asyncio.to_thread(sys.stdin.readline)
asyncio.new_event_loop().run_until_complete(main())  # unlike asyncio.run, cancels no task
"""

# As in early versions of Python 3.12.
FORBID_THREADS_AT_EXIT = """
import atexit, threading
def fail_to_start(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")
atexit.register(setattr, threading.Thread, "start", fail_to_start)
"""

LOOP_THREAD_CHECKOUT_PROGRAM = """
import asyncio, sys, threading
from palclient import AsyncClient
async def main():
    global lease
    client = AsyncClient(sys.argv[1])
    lease = await client.checkout("X")
    await client.checkout("Y")
threading.Thread(target=asyncio.run, args=(main(),), daemon=True).start()
sys.stdin.readline()
"""


@pytest.mark.long(each_python=True)
@pytest.mark.parametrize(
    "program",
    [
        THREAD_CHECKOUT_PROGRAM,
        TASK_CHECKOUT_PROGRAM,
        TASK_CHECKOUT_PROGRAM + FORBID_THREADS_AT_EXIT,
        LOOP_THREAD_CHECKOUT_PROGRAM,
    ],
    ids=["daemon thread", "task", "task, and no new thread", "loop of a daemon thread"],
)
def test_process_exit_checks_in_pending_checkout_along_with_held_seat(program: str) -> None:
    """The program holds X, and exits during its checkout of Y, which the server may still grant."""
    master = StubMaster()

    def ignore_checkout_of_y(connection: faulty_servers.StubConnection) -> None:
        while request := connection.read_request():
            if b'"Y"' in request:
                checkout_pending.set()
                connection.wait_for_disconnect()
                return
            connection.send(master.respond(request))

    checkout_pending = threading.Event()
    with (
        faulty_servers.StubServer(ignore_checkout_of_y) as server,
        PythonProcess(program, f"{server.port}@127.0.0.1") as child,
    ):
        assert checkout_pending.wait(WAIT_TIMEOUT_S)
        # Each request starts with "PUT /v1/checkouts/<id>".
        checkout_ids = {
            request.split(b" ", 2)[1].rpartition(b"/")[2] for request in server.requests
        }
        assert len(checkout_ids) == 2

        child.send_line()
        assert child.wait_for_exit() == 0, child.stderr
    checkin_requests = [request for request in server.requests if not request.startswith(b"PUT")]
    assert [request.split(b" ", 2)[:2] for request in checkin_requests] == [
        [b"POST", b"/v1/returns"]
    ]
    assert all(lease_id in checkin_requests[0] for lease_id in checkout_ids)


def test_process_exit_frees_seats_on_server(shared_triad: FakeTriad) -> None:
    with PythonProcess(HOLD_THREE_SEATS_PROGRAM, shared_triad.servername) as child:
        child.wait_for_line("held")
        assert pool_usage(shared_triad).in_use == 3
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
        assert pool_usage(shared_triad).in_use == 0


@pytest.mark.long(each_python=True)
def test_process_exits_cleanly_when_checkins_time_out() -> None:
    def assert_clean_exit(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        """Check that a process holding seats exits silently although ``fault`` stalls check-ins."""
        master = StubMaster()
        with (
            triad_with_silent_standbys(master) as (_, servername),
            PythonProcess(HOLD_THREE_SEATS_PROGRAM, servername) as child,
        ):
            child.wait_for_line("held")
            master.fault = fault
            child.send_line()  # Tell the program to exit.
            assert child.wait_for_exit() == 0
            assert child.stderr == ""

    faults = (faulty_servers.StubConnection.wait_for_disconnect, send_response_slowly)
    map_in_parallel(assert_clean_exit, faults)


@pytest.mark.long(each_python=True)
def test_checkin_during_network_fault_is_reported_as_unconfirmed() -> None:
    def assert_unconfirmed_checkin(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        master = StubMaster()
        events: list[Event] = []
        with (
            triad_with_silent_standbys(master) as (_, servername),
            Client(servername, on_event=events.append) as client,
        ):
            lease = client.checkout("X")
            master.fault = fault
            lease.checkin()
            assert lease.state == LeaseState.RETURNED
            assert lease.valid is False
            wait_until(
                lambda: any(
                    isinstance(event, Returned) and not event.confirmed for event in events
                ),
                "the check-in is reported as unconfirmed",
            )
            master.fault = None

    map_in_parallel(assert_unconfirmed_checkin, NETWORK_FAULTS)


@pytest.mark.long
def test_wait_lost_returns_before_server_confirms_checkin() -> None:
    """``wait_lost`` also returns when the lease is checked in, without waiting for the network."""
    master = StubMaster()
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        lease = client.checkout("X")
        # The master stops responding, so the check-in blocks.
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        wait_results: list[bool] = []
        waiter = threading.Thread(
            target=lambda: wait_results.append(lease.wait_lost(WAIT_TIMEOUT_S))
        )
        checkin_thread = threading.Thread(target=lease.checkin)

        waiter.start()
        checkin_thread.start()
        waiter.join(WAIT_TIMEOUT_S)
        assert wait_results == [True]
        assert checkin_thread.is_alive() is True
        checkin_thread.join(WAIT_TIMEOUT_S)
        master.fault = None


def test_wait_lost_splits_very_long_wait_into_slices(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A borrowed seat can last for years, and no renewal thread reports its expiry.

    On Windows, a single wait is limited to 49 days and does not count time spent suspended.
    """
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        lease = client.checkout("X")
        lease._record.valid_until += 1e8  # about three years
        timeouts: list[float] = []

        def fake_wait(timeout_s: float) -> None:
            timeouts.append(timeout_s)
            if len(timeouts) == 2:
                lease.checkin(wait=False)

        monkeypatch.setattr(lease._session.pool.events.condition, "wait", fake_wait)
        assert lease.wait_lost()
        assert timeouts == [min(MAX_WAIT_SLICE_S, MAX_WAIT_S)] * 2


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_next_checkout_restarts_crashed_renewal_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After the renewal thread crashes, a new checkout restarts it for old and new leases.

    The simulated crash is the error that ``select`` raises for a high file descriptor.
    """
    threads_before = set(threading.enumerate())
    real_wait = flow_scheduler.SocketWaker.wait
    crashed_threads = []

    def failing_wait(*arguments: object) -> None:
        # Spare the renewal threads left by earlier tests.
        if threading.current_thread() in threads_before:
            return real_wait(*arguments)
        crashed_threads.append(threading.current_thread())
        raise ValueError("filedescriptor out of range in select()")

    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        with monkeypatch.context() as patch:
            patch.setattr(flow_scheduler.SocketWaker, "wait", failing_wait)
            first = client.checkout("X")
            renewal_thread = first._session.renewal_thread
            wait_until(lambda: renewal_thread._scheduler is None, "the thread has crashed")
        for thread in crashed_threads:  # Otherwise, pytest can blame the next test for the crash.
            thread.join(WAIT_TIMEOUT_S)

        second = client.checkout("X")
        first._session.leases.make_all_due(monotonic())  # force a renewal
        wait_until(lambda: client.counters.renewals >= 2, "both are renewed")
        first.checkin()
        second.checkin()


@pytest.mark.long(each_python=True)
def test_unconfirmed_checkin_is_retried_when_servers_resume() -> None:
    with (
        FakeTriad(features={"X": 3}, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        lease = client.checkout("X")

        for node in triad.nodes:
            node.pause()
        lease.checkin()
        for node in triad.nodes:
            node.resume()

        triad.wait_for_master(WAIT_TIMEOUT_S)
        wait_until(lambda: pool_usage(triad).in_use == 0, "the seat is returned")


def test_garbage_collected_lease_warns_and_is_checked_in(shared_triad: FakeTriad) -> None:
    with Client(shared_triad.servername) as client:
        lease = client.checkout("X")
        with pytest.warns(ResourceWarning, match=r"X.*dropped without checkin"):
            del lease
        wait_until(lambda: pool_usage(shared_triad).in_use == 0, "the seat is returned")
        # A lease that is still in use must not warn.
        with client.checkout("X") as active_lease, warnings.catch_warnings():
            warnings.simplefilter("error")
            del active_lease  # the with block still refers to it


@pytest.mark.parametrize("is_refused", [False, True], ids=["granted", "refused"])
def test_close_during_checkout_raises_client_closed_and_sends_checkin(*, is_refused: bool) -> None:
    """Closing checks in the pending checkout's ID (DELETE), in case the server grants it.

    The grant or refusal arrives after the close. The checkout may then repeat the check-in.
    """
    master = StubMaster()
    may_respond = threading.Event()

    def delay_checkout_response(connection: faulty_servers.StubConnection) -> None:
        """Delay each checkout until ``may_respond`` is set, then grant or refuse it."""
        while request := connection.read_request():
            is_checkout = request.startswith(b"PUT")
            if is_checkout:
                may_respond.wait(WAIT_TIMEOUT_S)
            connection.send(
                master.id_returned_response
                if is_checkout and is_refused
                else master.respond(request)
            )

    def check_out() -> None:
        with pytest.raises(ClientClosed):
            client.checkout("X")

    with (
        faulty_servers.StubServer(delay_checkout_response) as server,
        ThreadPoolExecutor(1) as executor,
    ):
        client = Client(f"{server.port}@127.0.0.1")
        checkout_future = executor.submit(check_out)
        assert server.request_received.wait(WAIT_TIMEOUT_S)

        client.close()
        may_respond.set()
        checkout_future.result(WAIT_TIMEOUT_S)

        methods = [request.split(b" ", 1)[0] for request in server.requests]
        assert methods[:2] == [b"PUT", b"DELETE"]
        assert set(methods[2:]) <= {b"DELETE"}


# --- threads --------------------------------------------------------------------------------------


def palclient_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name.startswith("palclient")}


def test_close_stops_all_client_threads(shared_triad: FakeTriad) -> None:
    threads_before = palclient_threads()
    with Client(shared_triad.servername, on_event=lambda _: None) as client, client.checkout("X"):
        assert {thread.name for thread in palclient_threads() - threads_before} == {
            "palclient-call",
            "palclient-renewal",
            "palclient-events",
        }
    wait_until(lambda: not palclient_threads() - threads_before, "all threads have exited")


@pytest.mark.long(each_python=True)
def test_lease_is_suspect_during_network_fault_and_recovers() -> None:
    """A suspect lease is still valid, but its renewal is overdue."""

    def check_recovery(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        """Check that a lease stays valid while ``fault`` blocks renewals, then recovers."""
        master = StubMaster(ttl_s=b"1.5")
        with (
            faulty_servers.StubServer(master) as server,
            Client(f"{server.port}@127.0.0.1") as client,
            client.checkout("X") as lease,
        ):
            master.fault = fault
            wait_until(
                lambda: lease.state is LeaseState.SUSPECT,
                f"the renewal is overdue ({fault.__name__})",
            )
            assert lease.valid

            master.fault = None
            wait_until(
                lambda: lease.state is LeaseState.HELD,
                f"the lease is renewed ({fault.__name__})",
            )

    map_in_parallel(check_recovery, NETWORK_FAULTS)


@pytest.mark.long(each_python=True)
def test_lease_is_lost_when_ttl_expires_without_renewal() -> None:
    master = StubMaster(ttl_s=b"0.6")
    with (
        triad_with_silent_standbys(master) as (_, servername),
        Client(servername) as client,
        client.checkout("X", reacquire="never") as lease,
    ):
        # The master stops responding.
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        assert not lease.wait_lost(0.05)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        assert lease.state is LeaseState.LOST
        with pytest.raises(LeaseLost, match="not held") as caught:
            lease.ensure_held()
        assert caught.value.last_confirmed_s_ago > 0
        assert isinstance(caught.value, PalError)
        master.fault = None


CLEAR_MODULE_GLOBALS_PROGRAM = """
import atexit, sys, threading
from palclient import checkout
from palclient.runtime.process_exit import close_all

lease = checkout("X", servers=sys.argv[1])
close_all()
atexit.unregister(close_all)
for thread in threading.enumerate()[1:]:  # at a real exit, no other thread is running
    thread.join()
for name, module in list(sys.modules.items()):
    if name.startswith("palclient"):
        vars(module).update(dict.fromkeys(vars(module)))
del lease
"""


@pytest.mark.long(each_python=True)
def test_lease_finalizer_is_silent_after_module_globals_are_cleared() -> None:
    """Some frozen executables clear all modules at exit, before the last objects are finalized."""
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        PythonProcess(CLEAR_MODULE_GLOBALS_PROGRAM, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_exit() == 0
    assert child.stderr == ""
