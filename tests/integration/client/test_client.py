"""Test the synchronous client against three real servers and against faulty servers.

Includes processes that are interrupted or exit.

Seats are counted from outside, by what the servers say. Nothing here sleeps: each test waits for
what it wants to see, with a deadline.
"""

from __future__ import annotations

import re
import signal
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

POSIX = pytest.mark.skipif(
    sys.platform == "win32", reason="Windows has no signals that one process sends another"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Pool:
    """A pool as its master reports it: seats in use, queued checkouts and the ids with seats."""

    in_use: int
    queued: int
    ids: tuple[str, ...]
    pids: tuple[int, ...]


def pool(triad: FakeTriad, feature: str = "X") -> Pool:
    """Return the pool of ``feature`` as reported by the master."""
    (found,) = (one for one in triad.usage()["features"] if one["feature"] == feature)
    holders = found["holders"]
    return Pool(
        in_use=found["in_use"],
        queued=found["queued"],
        ids=tuple(holder["id"] for holder in holders),
        pids=tuple(holder["holder"]["pid"] for holder in holders),
    )


@pytest.fixture(scope="module")
def whole() -> Iterator[FakeTriad]:
    """Share a triad; each test returns its seats."""
    with FakeTriad(features={"X": 3, "LONELY": 1}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


@pytest.fixture
def ini(whole: FakeTriad, tmp_path: Path) -> Path:
    """Write an INI file that names the whole triad."""
    return whole.write_ini(tmp_path / "Palisade_NetworkClient.ini")


def at_the_same_time(
    function: Callable[[Argument], Result], arguments: Collection[Argument]
) -> list[Result]:
    """Run each argument on its own thread, since these tests mostly wait."""
    with ThreadPoolExecutor(len(arguments)) as threads:
        return list(threads.map(function, arguments))


@pytest.fixture
def lost_cause() -> Iterator[Callable[[str], Client]]:
    """Build clients of servers that never reply.

    Closing such a client takes 2 s; the tests do not wait for it.
    """
    clients: list[Client] = []

    def make(servername: str) -> Client:
        clients.append(Client(servername))
        return clients[-1]

    yield make
    for client in clients:
        session = client._provider.open()
        run(session.close_flow(0.0), session.transport)


# --- the main job ---------------------------------------------------------------------------------


def test_a_checkout_takes_one_seat_until_the_end_of_the_block(whole: FakeTriad, ini: Path) -> None:
    """API, first example; G3: the seat is counted once, under the lease's id."""
    with Client(ini=ini) as client, client.checkout("X") as lease:
        assert lease.state == LeaseState.HELD
        assert lease.valid is True
        assert lease.count == 1
        assert lease.feature == "X"
        assert 0 < lease.expires_in() < whole.ttl_s
        assert str(lease.master) == whole.primary.endpoint
        assert pool(whole).in_use == 1
        assert pool(whole).ids == (lease.id,)
        lease.checkin()
        assert lease.state is LeaseState.RETURNED
        assert pool(whole).in_use == 0
        lease.checkin()
        with pytest.raises(LeaseLost, match="it was returned"):
            lease.ensure_held()
    with pytest.raises(ClientClosed, match="closed"):
        client.checkout("X")


LOSSES: list[tuple[Callable[[FakeNode], None], Callable[[FakeNode], None]]] = [
    (FakeNode.kill, FakeNode.restart),
    (FakeNode.pause, FakeNode.resume),
]


def test_a_seat_is_counted_once_through_each_failover(
    tmp_path: Path,
) -> None:
    """T4, T5, G2, G3: the master changes four times, the seat never.

    The primary is killed, then frozen.
    """
    events: list[Event] = []
    with (
        FakeTriad(features={"X": 3}) as triad,
        Client(ini=triad.write_ini(tmp_path / "palclient.ini"), on_event=events.append) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        lease = client.checkout("X")
        first = lease.grant
        for lose, bring_back in LOSSES:
            lose(triad.primary)
            wait_until(
                lambda: lease.master is not None and str(lease.master) == triad.secondary.endpoint,
                "the client has found the secondary",
            )
            assert lease.valid is True
            assert pool(triad).in_use == 1
            assert pool(triad).ids == (lease.id,)
            bring_back(triad.primary)
            wait_until(lambda: triad.primary.is_master, "the primary is master again")
            wait_until(
                lambda: str(lease.master) == triad.primary.endpoint,
                "the client has found the primary",
            )
            assert lease.valid is True
            assert pool(triad).in_use == 1
            assert pool(triad).ids == (lease.id,)
        wait_until(lambda: client.counters.failovers >= 4, "the last change is reported")
        assert lease.grant.seq == first.seq
        lease.ensure_held()
        lease.checkin()
        assert pool(triad).in_use == 0
        wait_until(
            lambda: any(isinstance(event, Returned) for event in events),
            "the last event is delivered",
        )
    assert not [event for event in events if isinstance(event, Lost | Reacquired)]
    assert len([event for event in events if isinstance(event, MasterChanged)]) == 4


def test_a_checkout_during_a_failover_succeeds() -> None:
    """API: callers see no error during a failover if the timeout is at least E + 2 s."""
    with (
        FakeTriad(features={"X": 3}, heartbeat_s=FAST_HEARTBEAT_S) as triad,
        Client(triad.servername) as client,
    ):
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        triad.primary.kill()
        with client.checkout("X", timeout=8) as lease:
            assert str(lease.master) == triad.secondary.endpoint
            assert pool(triad).ids == (lease.id,)


# --- what is wrong with the configuration ---------------------------------------------------------

WRONG_INIS: list[tuple[str, str, type[ConfigError], tuple[int, int] | None, str]] = [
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
    "text,kind,place,advice", [row[1:] for row in WRONG_INIS], ids=[row[0] for row in WRONG_INIS]
)
def test_an_invalid_servername_is_reported_with_file_line_and_column(
    text: str, kind: type[ConfigError], place: tuple[int, int] | None, advice: str, tmp_path: Path
) -> None:
    """N1, N3, N6: no request is sent."""
    path = tmp_path / "Palisade_NetworkClient.ini"
    path.write_bytes(text.encode())
    with Client(ini=path) as client, pytest.raises(kind) as caught:
        client.checkout("X")
    error = caught.value
    assert error.path == str(path)
    assert str(path) in str(error)
    if place is not None:
        assert (error.line, error.column) == place
        assert f"line {place[0]}, column {place[1]}" in str(error)
    assert advice in str(error)


def test_a_missing_ini_is_named(tmp_path: Path) -> None:
    """I4: an explicitly given file is the only place searched."""
    with Client(ini=tmp_path / "none.ini") as client, pytest.raises(IniError) as caught:
        client.checkout("X")
    assert caught.value.path == str(tmp_path / "none.ini")
    assert "none.ini" in str(caught.value)


def test_without_configuration_the_error_lists_each_searched_place(tmp_path: Path) -> None:
    """I4: run in a child whose home folder is empty."""
    program = (
        "from palclient import checkout, ConfigError\ntry:\n    checkout('X')\nexcept ConfigError"
        " as error:\n    print(error)"
    )
    home = {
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
    with PythonProcess(program, environment=home) as child:
        assert child.wait_for_exit() == 0
    output = "\n".join(child.stdout_lines)
    assert "PALCLIENT_SERVERNAME" in output
    assert "Palisade_NetworkClient.ini" in output
    assert child.stderr == ""


IMPOSSIBLE: list[Callable[[Client], object]] = [
    lambda client: client.checkout("X", count=0),
    lambda client: client.checkout("X", timeout=-1),
    lambda client: client.checkout("X", timeout=float("nan")),
    lambda client: client.checkout("X", wait=-0.1),
    lambda client: client.checkout("X", reacquire="perhaps"),
    lambda client: client.checkout(""),
    lambda client: client.usage(timeout=-1),
    lambda client: client.status(timeout=-1),
]


@pytest.mark.parametrize("use", IMPOSSIBLE)
def test_invalid_arguments_are_refused_before_any_request(
    use: Callable[[Client], object],
) -> None:
    """API: invalid arguments raise a palclient exception without any request to a server."""
    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        with pytest.raises(ConfigError):
            use(client)
        assert server.requests == []


# --- what is wrong with the servers ---------------------------------------------------------------


def check_each_server_is_listed(
    error: NoServerReachable | NoQuorum | CheckoutTimeout, servername: str
) -> None:
    """Check that message and probes list each server and that the advice is actionable."""
    endpoints = servername.split(",")
    assert {str(probe.endpoint) for probe in error.probes} == set(endpoints)
    for endpoint in endpoints:
        assert re.search(rf"^  {re.escape(endpoint)}: \w", str(error), flags=re.MULTILINE)
    assert error.advice in str(error)
    assert error.retryable


def test_unreachable_servers_are_reported_before_the_deadline(tmp_path: Path) -> None:
    """The error lists each server with its outcome."""
    with ExitStack() as stack:
        ports = [stack.enter_context(faulty_servers.closed_port()) for _ in range(3)]
        servername = ",".join(f"{port}@127.0.0.1" for port in ports)
        path = tmp_path / "palclient.ini"
        path.write_text(f"[License]\nSERVERNAME={servername}\n", encoding="ascii")
        client = stack.enter_context(Client(ini=path))
        with pytest.raises(NoServerReachable) as caught:
            client.checkout("X", timeout=0.6)
        check_each_server_is_listed(caught.value, servername)
        assert caught.value.code == -15
        # A checkout does not wait until Windows reports a refusal. Wine reports it immediately.
        is_refusal_slow = CONNECTION_REFUSED_DELAY_S > 0 and not IS_WINE
        outcome = "timed out" if is_refusal_slow else "refused"
        assert {(each.outcome, each.answered) for each in caught.value.probes} == {(outcome, False)}
        assert ("too short for Windows" in str(caught.value)) == is_refusal_slow
        with pytest.raises(NoServerReachable):
            client.checkout("X", timeout=0)


def test_silent_servers_are_abandoned_at_the_deadline(lost_cause: Callable[[str], Client]) -> None:
    """Every wait has a deadline, with silent servers and with one that sends slowly."""
    with ExitStack() as stack:
        servers = [
            stack.enter_context(faulty_servers.StubServer(behave))
            for behave in (
                faulty_servers.never_responds,
                faulty_servers.sends_body_slowly,
                faulty_servers.never_responds,
            )
        ]
        servername = ",".join(f"{server.port}@127.0.0.1" for server in servers)
        with pytest.raises(NoServerReachable) as caught:
            lost_cause(servername).checkout("X", timeout=0.8)
        check_each_server_is_listed(caught.value, servername)


def test_a_single_node_does_not_serve_and_gives_the_reason(
    lost_cause: Callable[[str], Client],
) -> None:
    """T1, T9: a reachable node need not serve."""
    with FakeTriad(features={"X": 3}, start=("secondary",)) as triad:
        with pytest.raises(NoQuorum) as caught:
            lost_cause(triad.servername).checkout("X", timeout=0.8)
        check_each_server_is_listed(caught.value, triad.servername)
        assert caught.value.code == -97
        answered = {str(probe.endpoint) for probe in caught.value.probes if probe.answered}
        assert answered == {triad.secondary.endpoint}
        assert "two of the three servers" in caught.value.advice


def test_an_unreachable_master_that_others_report_is_a_timeout(
    lost_cause: Callable[[str], Client],
) -> None:
    """Errors: an unreachable serving master is a timeout; a triad without a master is not."""
    not_master = (
        '{"node":"n","role":"%s","cluster":"c","term":3,"master":"primary",'
        '"type":"urn:palclient:problem:not-master","status":421,"code":-23}'
    )

    def points_to_the_primary(visit: faulty_servers.StubConnection, role: str) -> None:
        while visit.read_request():
            visit.send(build_response(b"421 Misdirected Request", not_master % role))

    with (
        faulty_servers.StubServer(faulty_servers.never_responds) as primary,
        faulty_servers.StubServer(
            lambda visit: points_to_the_primary(visit, "secondary")
        ) as secondary,
        faulty_servers.StubServer(
            lambda visit: points_to_the_primary(visit, "tertiary")
        ) as tertiary,
    ):
        servername = ",".join(
            f"{server.port}@127.0.0.1" for server in (primary, secondary, tertiary)
        )
        with pytest.raises(CheckoutTimeout) as caught:
            lost_cause(servername).checkout("X", timeout=0.8)
        check_each_server_is_listed(caught.value, servername)
        assert isinstance(caught.value, TimeoutError)


def test_a_full_pool_and_an_unknown_feature_have_their_own_errors(
    whole: FakeTriad, ini: Path
) -> None:
    """G6; protocol, Problems: a denial by the master is final and has its own class and code."""
    with Client(ini=ini) as client, client.checkout("X", count=3):
        with pytest.raises(SeatsTaken) as taken:
            client.checkout("X")
        with pytest.raises(CheckoutDenied) as unknown:
            client.checkout("RISK_IND8")
        with pytest.raises(CheckoutDenied) as too_many:
            client.checkout("X", count=4)
    assert taken.value.in_use == 3
    assert taken.value.total == 3
    assert taken.value.code == -4
    assert taken.value.retryable is True
    assert unknown.value.code == -5
    assert unknown.value.reason == "feature-unknown"
    assert unknown.value.retryable is False
    assert too_many.value.code == -26
    assert too_many.value.reason == "too-many-asked"
    for error in (taken.value, unknown.value, too_many.value):
        assert whole.primary.endpoint in str(error)  # the node that refused
        assert error.advice in str(error)
    assert pool(whole).in_use == 0


def test_a_queued_checkout_gets_a_free_seat_or_times_out(whole: FakeTriad, ini: Path) -> None:
    """API: ``wait`` is the maximum time in the queue, in seconds."""
    with Client(ini=ini) as client, client.checkout("LONELY") as lease:
        with pytest.raises(SeatsTaken):
            client.checkout("LONELY", wait=0.3)
        giver = threading.Timer(0.1, lease.checkin)
        giver.start()
        with client.checkout("LONELY", wait=None) as next_one:
            assert pool(whole, "LONELY").ids == (next_one.id,)
        giver.join(WAIT_TIMEOUT_S)
    wait_until(lambda: pool(whole, "LONELY").queued == 0, "nobody stands in line any more")


# --- interrupted, dropped, ended ------------------------------------------------------------------

WAIT_IN_BODY = """
import sys
from palclient import checkout
with checkout("X", ini=sys.argv[1]):
    print("held", flush=True)
    sys.stdin.readline()
"""

WAIT_IN_LINE = """
import sys
from palclient import checkout
def show(event):
    print(type(event).__name__, flush=True)
checkout("LONELY", ini=sys.argv[1], wait=None, on_event=show)
"""

GO_ON_AFTER_CTRL_C = """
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


@POSIX
def test_ctrl_c_inside_the_with_block_returns_the_seat(whole: FakeTriad, ini: Path) -> None:
    """KeyboardInterrupt propagates; the seat is returned before exit."""
    with PythonProcess(WAIT_IN_BODY, str(ini)) as child:
        child.wait_for_line("held")
        assert pool(whole).pids == (child.pid,)
        child.process.send_signal(signal.SIGINT)
        assert child.wait_for_exit() == -signal.SIGINT
        assert pool(whole).in_use == 0
    assert "KeyboardInterrupt" in child.stderr
    assert "Warning" not in child.stderr


@POSIX
def test_ctrl_c_while_queued_leaves_the_queue(whole: FakeTriad, ini: Path) -> None:
    """An interrupted checkout leaves no seat taken, also later."""
    with (
        Client(ini=ini) as client,
        client.checkout("LONELY"),
        PythonProcess(WAIT_IN_LINE, str(ini)) as child,
    ):
        child.wait_for_line("Waiting")
        assert pool(whole, "LONELY").queued == 1
        child.process.send_signal(signal.SIGINT)
        assert child.wait_for_exit() == -signal.SIGINT
        assert pool(whole, "LONELY").queued == 0
    assert pool(whole, "LONELY").in_use == 0


class Messenger:
    """Relay between a client and a node that withholds the first reply to a checkout."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node
        self.has_withheld = threading.Event()

    def __call__(self, visit: faulty_servers.StubConnection) -> None:
        """Serve one connection of a ``faulty_servers.StubServer``."""
        while request := visit.read_request():
            answer = self._ask(request)
            if request.startswith(b"PUT") and not self.has_withheld.is_set():
                self.has_withheld.set()
                visit.wait_for_disconnect()
            visit.send(answer)

    def _ask(self, request: bytes) -> bytes:
        import socket

        with socket.create_connection(
            (self._node.host, self._node.port), timeout=WAIT_TIMEOUT_S
        ) as sock:
            sock.sendall(request)
            answer = b""
            while b"\r\n\r\n" not in answer or len(answer.partition(b"\r\n\r\n")[2]) < _length(
                answer
            ):
                piece = sock.recv(65536)
                assert piece, "the node has closed the connection"
                answer += piece
        return answer


def _length(answer: bytes) -> int:
    found = re.search(rb"content-length: (\d+)", answer, flags=re.IGNORECASE)
    assert found
    return int(found[1])


@POSIX
def test_ctrl_c_during_a_checkout_returns_a_seat_without_a_received_reply(whole: FakeTriad) -> None:
    """Exactly once: the client never sees the grant; the renewal thread returns the id."""
    messenger = Messenger(whole.primary)
    with (
        faulty_servers.StubServer(messenger) as server,
        PythonProcess(GO_ON_AFTER_CTRL_C, f"{server.port}@127.0.0.1") as child,
    ):
        child.wait_for_line("asking")
        assert messenger.has_withheld.wait(WAIT_TIMEOUT_S)
        assert pool(whole).pids == (child.pid,)
        child.process.send_signal(signal.SIGINT)
        child.wait_for_line("interrupted")
        wait_until(
            lambda: pool(whole).in_use == 0,
            "the seat is returned while the process runs",
            timeout_s=whole.ttl_s * 0.9,
        )
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


@contextmanager
def bad_triad(master: StubMaster) -> Iterator[tuple[faulty_servers.StubServer, str]]:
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


def drip(visit: faulty_servers.StubConnection) -> None:
    """Send an endless reply, one byte at a time."""
    visit.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4000000\r\n\r\n")
    while visit.pause_between_bytes():
        visit.send(b"x")


def send_invalid_reply(visit: faulty_servers.StubConnection) -> None:
    """Send valid JSON that is no reply of the protocol."""
    visit.send(build_response(b"200 OK", "[]"))


WEATHERS = (
    faulty_servers.StubConnection.wait_for_disconnect,
    drip,
    faulty_servers.StubConnection.reset,
    send_invalid_reply,
)

HOLD_THREE = """
import sys
from palclient import checkout
held = [checkout("X", servers=sys.argv[1], version=str(n)) for n in range(3)]
print("held", *(lease.id for lease in held), flush=True)
sys.stdin.readline()
"""


def test_interpreter_exit_returns_all_seats_in_one_request() -> None:
    """At exit, the exiting thread sends one batch of returns."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(
            HOLD_THREE, f"{server.port}@127.0.0.1", environment={"PYTHONWARNINGS": "always"}
        ) as child,
    ):
        ids = child.wait_for_line("held").split()[1:]
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    last = [request for request in server.requests if not request.startswith(b"PUT")]
    assert [request.split(b" ", 2)[:2] for request in last] == [[b"POST", b"/v1/returns"]]
    assert all(lease_id.encode() in last[0] for lease_id in ids)


THREAD_ASKS = """
import sys, threading
from palclient import Client
client = Client(sys.argv[1])
held = client.checkout("X")
threading.Thread(target=client.checkout, args=("Y",), daemon=True).start()
sys.stdin.readline()
"""

TASK_ASKS = """
import asyncio, sys
from palclient import AsyncClient
async def main():
    global held, task
    client = AsyncClient(sys.argv[1])
    held = await client.checkout("X")
    task = asyncio.create_task(client.checkout("Y"))
    await asyncio.to_thread(sys.stdin.readline)
asyncio.new_event_loop().run_until_complete(main())  # unlike asyncio.run, cancels no task
"""

# As in early versions of Python 3.12.
NO_THREAD_AT_EXIT = """
import atexit, threading
def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")
atexit.register(setattr, threading.Thread, "start", refuse)
"""

LOOP_ASKS = """
import asyncio, sys, threading
from palclient import AsyncClient
async def main():
    global held
    client = AsyncClient(sys.argv[1])
    held = await client.checkout("X")
    await client.checkout("Y")
threading.Thread(target=asyncio.run, args=(main(),), daemon=True).start()
sys.stdin.readline()
"""


@pytest.mark.parametrize(
    "program",
    [THREAD_ASKS, TASK_ASKS, TASK_ASKS + NO_THREAD_AT_EXIT, LOOP_ASKS],
    ids=["daemon thread", "task", "task, and no new thread", "loop of a daemon thread"],
)
def test_interpreter_exit_gives_up_pending_checkouts_in_the_same_request(program: str) -> None:
    """Exactly once: an abandoned checkout leaves no seat, even if its request is served later.

    At exit one batch of returns.
    """
    master = StubMaster()

    def grants_x_only(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            if b'"Y"' in request:
                claim_pending.set()
                visit.wait_for_disconnect()
                return
            visit.send(master.respond(request))

    claim_pending = threading.Event()
    with (
        faulty_servers.StubServer(grants_x_only) as server,
        PythonProcess(program, f"{server.port}@127.0.0.1") as child,
    ):
        assert claim_pending.wait(WAIT_TIMEOUT_S)
        asked = {request.split(b" ", 2)[1].rpartition(b"/")[2] for request in server.requests}
        assert len(asked) == 2
        child.send_line()
        assert child.wait_for_exit() == 0, child.stderr
    returns = [request for request in server.requests if not request.startswith(b"PUT")]
    assert [request.split(b" ", 2)[:2] for request in returns] == [[b"POST", b"/v1/returns"]]
    assert all(lease_id in returns[0] for lease_id in asked)


def test_the_seats_of_an_ended_program_are_free(whole: FakeTriad) -> None:
    """Seats are returned at exit, as counted by the servers."""
    with PythonProcess(HOLD_THREE, whole.servername) as child:
        child.wait_for_line("held")
        assert pool(whole).in_use == 3
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
        assert pool(whole).in_use == 0


def test_interpreter_exit_is_quiet_with_silent_nodes() -> None:
    """The process ends without output, though no return is confirmed."""

    def check(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        master = StubMaster()
        with bad_triad(master) as (_, servername), PythonProcess(HOLD_THREE, servername) as child:
            child.wait_for_line("held")
            master.fault = fault
            child.send_line()
            assert child.wait_for_exit() == 0
            assert child.stderr == ""

    weathers = (faulty_servers.StubConnection.wait_for_disconnect, drip)
    at_the_same_time(check, weathers)


def test_checkin_gives_up_without_a_reply() -> None:
    """API: ``checkin()`` returns; the event reports the return as unconfirmed.

    All faults are tested in parallel.
    """

    def check(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        master, events = StubMaster(), list[Event]()
        with (
            bad_triad(master) as (_, servername),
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
                "the return is reported as unconfirmed",
            )
            master.fault = None

    at_the_same_time(check, WEATHERS)


@pytest.mark.slow
def test_wait_lost_returns_at_once_when_a_checkin_starts() -> None:
    """API, ``wait_lost``: the lease counts as lost from the start of ``checkin``.

    The time that the servers take for the return does not matter.
    """
    master = StubMaster()
    with faulty_servers.StubServer(master) as server, Client(f"{server.port}@127.0.0.1") as client:
        lease = client.checkout("X")
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        heard: list[bool] = []
        waiter = threading.Thread(target=lambda: heard.append(lease.wait_lost(WAIT_TIMEOUT_S)))
        returner = threading.Thread(target=lease.checkin)
        waiter.start()
        returner.start()
        waiter.join(WAIT_TIMEOUT_S)
        assert heard == [True]
        assert returner.is_alive() is True
        returner.join(WAIT_TIMEOUT_S)
        master.fault = None


def test_wait_lost_looks_at_the_clock_again_while_a_seat_lasts_for_years(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Borrowed seats do: one wait takes 49 days at most on Windows, and omits the machine's sleep.

    No renewal thread reports their end.
    """
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        lease = client.checkout("X")
        lease._record.valid_until += 1e8
        waits: list[float] = []

        def wait(timeout_s: float) -> None:
            waits.append(timeout_s)
            if len(waits) == 2:
                lease.checkin(wait=False)

        monkeypatch.setattr(lease._session.pool.events.condition, "wait", wait)
        assert lease.wait_lost()
        assert waits == [min(MAX_WAIT_SLICE_S, MAX_WAIT_S)] * 2


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_another_renewal_thread_follows_one_that_an_error_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """``select`` fails for high descriptors; the next checkout has all leases renewed again."""
    others, wait = set(threading.enumerate()), flow_scheduler.SocketWaker.wait

    def fails(*arguments: object) -> None:
        if threading.current_thread() in others:  # those of earlier tests' default clients
            return wait(*arguments)
        raise ValueError("filedescriptor out of range in select()")

    with (
        faulty_servers.StubServer(StubMaster()) as server,
        Client(f"{server.port}@127.0.0.1") as client,
    ):
        with monkeypatch.context() as patch:
            patch.setattr(flow_scheduler.SocketWaker, "wait", fails)
            first = client.checkout("X")
            renewal_thread = first._session.renewal_thread
            wait_until(lambda: renewal_thread._scheduler is None, "the thread has ended")
        second = client.checkout("X")
        first._session.leases.make_all_due(monotonic())
        wait_until(lambda: client.counters.renewals >= 2, "both are renewed")
        first.checkin()
        second.checkin()


def test_an_unconfirmed_return_is_repeated_by_the_renewal_thread() -> None:
    """Exactly once: a return without a reply is repeated."""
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
        wait_until(lambda: pool(triad).in_use == 0, "the seat is returned")


def test_a_garbage_collected_lease_is_returned_with_a_warning(whole: FakeTriad) -> None:
    """API: a lease dropped without checkin is returned with a ResourceWarning."""
    with Client(whole.servername) as client:
        lease = client.checkout("X")
        with pytest.warns(ResourceWarning, match=r"X.*dropped without checkin"):
            del lease
        wait_until(lambda: pool(whole).in_use == 0, "the seat is returned")
        with client.checkout("X") as kept, warnings.catch_warnings():
            warnings.simplefilter("error")
            del kept  # the with block still refers to it


@pytest.mark.parametrize("is_refused", [False, True], ids=["granted", "refused"])
def test_closing_a_client_during_a_checkout_leaves_no_seat_taken(*, is_refused: bool) -> None:
    """Exactly once: closing stops the checkout with ClientClosed, and returns its id.

    A checkout that is stopped too late returns it once more.
    """
    master, gate = StubMaster(), threading.Event()

    def answers_late(visit: faulty_servers.StubConnection) -> None:
        while request := visit.read_request():
            is_late = request.startswith(b"PUT")
            if is_late:
                gate.wait(WAIT_TIMEOUT_S)
            visit.send(
                master.id_returned_response if is_late and is_refused else master.respond(request)
            )

    def take() -> None:
        with pytest.raises(ClientClosed):
            client.checkout("X")

    with faulty_servers.StubServer(answers_late) as server, ThreadPoolExecutor(1) as threads:
        client = Client(f"{server.port}@127.0.0.1")
        taking = threads.submit(take)
        assert server.request_received.wait(WAIT_TIMEOUT_S)
        client.close()
        gate.set()
        taking.result(WAIT_TIMEOUT_S)
        methods = [request.split(b" ", 1)[0] for request in server.requests]
        assert methods[:2] == [b"PUT", b"DELETE"]
        assert set(methods[2:]) <= {b"DELETE"}


# --- threads --------------------------------------------------------------------------------------


def threads_of_ours() -> set[threading.Thread]:
    """Return the threads of palclient."""
    return {thread for thread in threading.enumerate() if thread.name.startswith("palclient")}


def test_all_threads_of_a_client_end_when_it_is_closed(whole: FakeTriad) -> None:
    """Each thread has a name, an owner and a test that it ends."""
    others = threads_of_ours()
    with Client(whole.servername, on_event=lambda _: None) as client, client.checkout("X"):
        assert {thread.name for thread in threads_of_ours() - others} == {
            "palclient-call",
            "palclient-renewal",
            "palclient-events",
        }
    wait_until(lambda: not threads_of_ours() - others, "all threads have ended")


def test_renewals_continue_after_network_errors() -> None:
    """A successful renewal restores a lease that was suspect."""

    def check_recovery(fault: Callable[[faulty_servers.StubConnection], None]) -> None:
        master = StubMaster(ttl_s=b"1.5")
        with (
            faulty_servers.StubServer(master) as server,
            Client(f"{server.port}@127.0.0.1") as client,
            client.checkout("X") as lease,
        ):
            master.fault = fault
            wait_until(
                lambda: lease.state is LeaseState.SUSPECT,
                f"a due renewal is unconfirmed ({fault.__name__})",
            )
            assert lease.valid
            master.fault = None
            wait_until(
                lambda: lease.state is LeaseState.HELD,
                f"it is confirmed again ({fault.__name__})",
            )

    at_the_same_time(check_recovery, WEATHERS)


def test_a_lease_without_renewals_is_lost_in_time_and_reported() -> None:
    """``valid`` ends with the granted time; ``wait_lost`` needs no thread."""
    master = StubMaster(ttl_s=b"0.6")
    with (
        bad_triad(master) as (_, servername),
        Client(servername) as client,
        client.checkout("X", reacquire="never") as lease,
    ):
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        assert not lease.wait_lost(0.05)
        assert lease.wait_lost(WAIT_TIMEOUT_S)
        assert lease.state is LeaseState.LOST
        with pytest.raises(LeaseLost, match="not held") as caught:
            lease.ensure_held()
        assert caught.value.last_confirmed_s_ago > 0
        assert isinstance(caught.value, PalError)
        master.fault = None


WITHOUT_GLOBALS = """
import atexit, sys, threading
from palclient import checkout
from palclient.runtime.process_exit import close_all

lease = checkout("X", servers=sys.argv[1])
close_all()
atexit.unregister(close_all)
for thread in threading.enumerate()[1:]:  # at a real end, no other thread runs any more
    thread.join()
for name, module in list(sys.modules.items()):
    if name.startswith("palclient"):
        vars(module).update(dict.fromkeys(vars(module)))
del lease
"""


def test_a_lease_that_outlives_the_globals_of_its_module_ends_silently() -> None:
    """Some frozen programs clear the modules first at their end."""
    with (
        faulty_servers.StubServer(StubMaster()) as server,
        PythonProcess(WITHOUT_GLOBALS, f"{server.port}@127.0.0.1") as child,
    ):
        assert child.wait_for_exit() == 0
    assert child.stderr == ""
