"""Test the in-process triad: it has the same faults and effects without child processes."""

from __future__ import annotations

import asyncio
import http.client
import socket
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeTriad, FakeTriadError
from fakeserver.backends import launcher
from fakeserver.http.ports import bind_socket
from fakeserver.runtime.clock import now_s
from palclient import Client
from palclient.platforms.loops import new_server_loop
from tests.support.event_loops import run_on_loop
from tests.support.fake_requests import (
    REQUEST_TIMEOUT_S,
    count_seats_in_use,
    refuses_connections,
    request_checkout,
)
from tests.support.processes.children import FAST_HEARTBEAT_S, SLOW_HEARTBEAT_S, wait_until

pytestmark = pytest.mark.real


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """Yield a serving in-process triad."""
    with FakeTriad(
        features={"X": 2}, in_process=True, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:  # no client renews here
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        yield triad


def threads() -> list[str]:
    """Return the threads of running nodes."""
    return [
        thread.name for thread in threading.enumerate() if thread.name.startswith("fakeserver ")
    ]


def test_a_seat_survives_the_kill_and_restart_of_its_master(triad: FakeTriad) -> None:
    """G2, T4, T5: same as with processes; the killed node's port refuses connections."""
    name = str(uuid.uuid4())
    assert request_checkout(triad.primary, name)[0] == 201
    triad.primary.kill()
    assert triad.primary.state == "down"
    assert triad.primary.pid is None
    assert refuses_connections(triad.primary)
    master = triad.wait_for_master(REQUEST_TIMEOUT_S)
    assert master is triad.secondary
    assert request_checkout(master, name)[0] == 200
    triad.primary.restart()
    wait_until(lambda: triad.primary.is_master, "the primary is master again")
    assert count_seats_in_use(triad) == 1


def test_a_frozen_node_accepts_connections_but_does_not_reply(triad: FakeTriad) -> None:
    """Like SIGSTOP; after the thaw, the node answers pending requests and no longer serves."""
    triad.primary.pause()
    assert triad.primary.state == "frozen"
    with socket.create_connection(
        (triad.primary.host, triad.primary.port), timeout=REQUEST_TIMEOUT_S
    ) as waiting:
        waiting.sendall(b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n")
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.secondary
        assert triad.primary.status(timeout=0.05) is None
        triad.primary.resume()
        waiting.settimeout(REQUEST_TIMEOUT_S)
        assert waiting.recv(100)[:13] in {b"HTTP/1.1 421 ", b"HTTP/1.1 503 "}


def test_a_frozen_node_can_be_killed_and_started_again(triad: FakeTriad) -> None:
    triad.tertiary.pause()
    triad.tertiary.kill()
    assert refuses_connections(triad.tertiary)
    triad.tertiary.restart()
    wait_until(lambda: triad.tertiary.state == "standby", "the tertiary follows")


def test_a_stopped_master_hands_over(triad: FakeTriad) -> None:
    """E6: the successor must be reachable in both directions, which takes one or two heartbeats."""
    serving = triad.journal.named("serving")[-1]
    wait_until(
        lambda: now_s() - serving.at_s > 3 * FAST_HEARTBEAT_S, "three heartbeats have passed"
    )
    triad.primary.stop()
    assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.secondary
    assert triad.journal.named("handed_over")


def test_faults_failpoints_and_a_reset(triad: FakeTriad) -> None:
    """Link faults, connection faults and a failpoint; a reset clears all and keeps the ports."""
    triad.partition("primary", "secondary")
    triad.tertiary.refuse()
    assert refuses_connections(triad.tertiary)
    triad.heal()
    triad.wait_until_serving(REQUEST_TIMEOUT_S)
    assert request_checkout(triad.primary, str(uuid.uuid4()))[0] == 201
    triad.primary.fail_at("after_persist_before_replicate")
    with pytest.raises((OSError, ValueError)):
        request_checkout(triad.primary, str(uuid.uuid4()))
    triad.primary.wait_down(REQUEST_TIMEOUT_S)
    triad.reset()
    assert triad.primary.is_master
    assert count_seats_in_use(triad) == 0


def test_a_client_is_served_through_a_failover(triad: FakeTriad, tmp_path: Path) -> None:
    """Run the client's failover guarantee within one process."""
    with (
        Client(ini=triad.write_ini(tmp_path / "palclient.ini")) as client,
        client.checkout("X") as lease,
    ):
        triad.primary.kill()
        triad.wait_for_master(REQUEST_TIMEOUT_S)
        lease._session.leases.make_all_due(0)
        wait_until(
            lambda: lease.term == triad.secondary.term, "the lease is renewed at the new master"
        )
        lease.ensure_held()
        assert count_seats_in_use(triad) == 1


def test_closing_leaves_no_thread_port_or_node(tmp_path: Path) -> None:
    """No thread, port or frozen node remains; a second triad reuses the stored state."""
    name = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 2}, in_process=True, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert len(threads()) == 1
        request_checkout(triad.primary, name)
        triad.secondary.pause()
    assert threads() == []
    assert all(refuses_connections(node) for node in triad.nodes)
    with FakeTriad(
        features={"X": 2}, in_process=True, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_for_master(REQUEST_TIMEOUT_S)
        assert triad.usage()["features"][0]["holders"][0]["id"] == name
        with (
            pytest.raises(FakeTriadError, match="is in use"),
            FakeTriad(features={"X": 2}, in_process=True, state_dir=tmp_path),
        ):
            pass
    assert threads() == []


def test_wait_until_serving_reports_whether_the_nodes_settled() -> None:
    """API, ``wait_until_serving``: reports whether the nodes settled before the timeout."""
    with FakeTriad(features={"X": 2}, in_process=True, start=("tertiary",)) as triad:
        launcher = triad._launcher
        assert launcher is not None
        assert not launcher.wait_settled(0.001)
        triad.primary.restart()
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert launcher.wait_settled(0.0)
        triad.primary.kill()
        (tertiary,) = [
            process for process in launcher.processes if process.settings.role == "tertiary"
        ]
        wait_until(lambda: triad.tertiary.state == "no_quorum", "it has no quorum")
        number = tertiary.send("settle", limit_s=REQUEST_TIMEOUT_S)
        triad.secondary.restart()
        assert tertiary.receive(number) == {"settled": True}


def test_replies_are_not_delayed_by_nagles_algorithm() -> None:
    """No 40 ms delay from Nagle's algorithm between nodes."""

    async def delays() -> bool:
        taken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def take(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            taken.set_result(
                not writer.get_extra_info("socket").getsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NODELAY
                )
            )
            writer.close()

        listener = bind_socket("127.0.0.1", 0)
        listener.listen()
        async with await asyncio.start_server(take, sock=listener):
            _, writer = await asyncio.open_connection(*listener.getsockname())
            writer.close()
            return await taken

    assert not run_on_loop(new_server_loop, delays())


@pytest.mark.parametrize("comes", ["before", "late"])
def test_a_command_sent_while_a_node_ends_completes(
    monkeypatch: pytest.MonkeyPatch, comes: str
) -> None:
    """The command always completes and leaves nothing behind.

    The command may be running when the node ends, or arrive after its event loop has closed.
    """
    on_the_way: list[Callable[[], object]] = []
    with FakeTriad(features={"X": 2}, in_process=True, start=("tertiary",)) as triad:
        process: Any = triad.tertiary._process
        with monkeypatch.context() as patch:
            if comes == "late":
                patch.setattr(process._scheduler, "enqueue", on_the_way.append)
            number = process.send(
                "settle", limit_s=REQUEST_TIMEOUT_S
            )  # a single node never settles
        triad.tertiary.kill()
        for each in on_the_way:
            process._scheduler.call_soon(each)
        with pytest.raises(FakeTriadError, match="has exited"):
            process.receive(number)


def test_a_command_runs_without_delay(triad: FakeTriad, monkeypatch: pytest.MonkeyPatch) -> None:
    """A command wakes the nodes and runs next, instead of waiting for a node's timer."""
    process: Any = triad.tertiary._process
    due_s: list[float] = []
    woken: list[int] = []
    wake = process._scheduler.wake
    is_woken = threading.Event()

    def note_and_wake() -> None:
        woken.append(len(due_s))
        is_woken.set()
        wake()

    # Else a node's timer could wake the thread between the command and the look at ``due_s``.
    process._scheduler.enqueue(lambda: is_woken.wait(REQUEST_TIMEOUT_S))
    monkeypatch.setattr(process._scheduler, "wake", note_and_wake)
    number = process.send("look", path="/v1/status")
    process._scheduler.enqueue(lambda: due_s.append(process._runner.scheduled_loop.next_step_s))
    assert process.receive(number)["body"]["role"] == "tertiary"
    assert woken[0] == 0
    assert due_s == [0.0]


def test_a_reset_without_a_serving_node_raises(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """API, ``reset``: returns once a node serves or raises on timeout; a later one may work."""
    with monkeypatch.context() as patch:
        patch.setattr(launcher, "SETTLE_TIMEOUT_S", 0.0)
        with pytest.raises(FakeTriadError, match="No master was elected within 0 s of a reset"):
            triad.reset()
    triad.reset()
    assert triad.primary.is_master


def test_a_closed_triad_starts_no_node_and_keeps_no_port() -> None:
    """All methods of a closed triad return at once."""
    with FakeTriad(features={"X": 2}, in_process=True, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
    for node in triad.nodes:
        with pytest.raises(FakeTriadError, match="is closed"):
            node.restart()
        node.kill()
        bind_socket(node.host, node.port).close()


@pytest.mark.parametrize("in_process", [True, False])
def test_inside_returns_the_reply_of_a_node_behind_faults(*, in_process: bool) -> None:
    """API, ``inside``: returns the reply a client would get, also while a fault blocks the network.

    A call that gets no reply does not block.
    """
    with FakeTriad(features={"X": 2}, in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        triad.primary.slow(0.001)  # without a fault, the request would use the network
        seen = triad.primary.inside("/nonsense")
        assert seen is not None
        assert seen["role"] == "primary"
        assert seen["status"] == 404
        assert seen["detail"] == "No resource exists at '/nonsense'."


@pytest.mark.parametrize("in_process", [True, False])
def test_an_invalid_folder_is_reported_before_any_node_starts(
    tmp_path: Path, *, in_process: bool
) -> None:
    """The error names the folder and the reason."""
    (tmp_path / "file").write_text("", encoding="ascii")
    with (
        pytest.raises(FakeTriadError, match=r"^Cannot create the state directory .*file.state: "),
        FakeTriad(features={"X": 2}, in_process=in_process, state_dir=tmp_path / "file" / "state"),
    ):
        pass


@pytest.mark.parametrize("seats", ["5", None, 0, 1.5, True, float("nan"), 10**400])
def test_seats_must_be_a_number(seats: Any) -> None:
    """API: ValueError for a number of seats that cannot be simulated."""
    with pytest.raises(ValueError, match=r"features\['X'\] must be a positive integer, got "):
        FakeTriad({"X": seats}, in_process=True)


@pytest.mark.parametrize("name", ["heartbeat_s", "ttl_s"])
@pytest.mark.parametrize("seconds", ["5", True, float("nan"), float("inf"), 10**400])
def test_times_must_be_numbers(name: str, seconds: Any) -> None:
    """A plain ValueError, before anything is started."""
    with pytest.raises(ValueError, match=f"^{name} must be a number"):
        FakeTriad({"X": 1}, in_process=True, **{name: seconds})


def asked_for_status(connection: http.client.HTTPConnection) -> None:
    """Send one status request and keep the connection open."""
    connection.request("GET", "/v1/status")
    assert connection.getresponse().read()


def test_a_cleared_fault_no_longer_slows_connections(triad: FakeTriad) -> None:
    """A cleared fault costs nothing, also for connections made before or during it."""
    before, meanwhile = (
        http.client.HTTPConnection(
            triad.primary.host, triad.primary.port, timeout=REQUEST_TIMEOUT_S
        )
        for _ in range(2)
    )
    with closing(before), closing(meanwhile):
        asked_for_status(before)
        triad.primary.slow(0.001)
        asked_for_status(meanwhile)
        triad.heal()
        process: Any = triad.primary._process
        server = process._runner.commands.injector._server
        assert len(server.connections) >= 2
    assert server.endpoint == process._runner.commands.driver
    assert server.send_hook is None
