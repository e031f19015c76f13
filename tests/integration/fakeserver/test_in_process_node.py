"""An in-process triad supports the same operations and faults as one with child processes."""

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
from tests.support.ports import free_ports
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    wait_until,
)

pytestmark = pytest.mark.real


@pytest.fixture
def triad() -> Iterator[FakeTriad]:
    """Yield a serving in-process triad."""
    # The TTL is long because most of these tests do not renew their leases.
    with FakeTriad(
        features={"X": 2}, in_process=True, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        yield triad


def fakeserver_thread_names() -> list[str]:
    return [
        thread.name for thread in threading.enumerate() if thread.name.startswith("fakeserver ")
    ]


@pytest.mark.long(each_python=True)
def test_seat_survives_kill_and_restart_of_master(triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    assert request_checkout(triad.primary, checkout_id)[0] == 201

    triad.primary.kill()
    assert triad.primary.state == "down"
    assert triad.primary.pid is None
    assert refuses_connections(triad.primary)

    master = triad.wait_for_master(REQUEST_TIMEOUT_S)
    assert master is triad.secondary
    assert request_checkout(master, checkout_id)[0] == 200  # The checkout already exists.

    triad.primary.restart()
    wait_until(lambda: triad.primary.is_master, "the primary is master again")
    assert count_seats_in_use(triad) == 1


@pytest.mark.long(each_python=True)
def test_frozen_master_responds_only_after_resume_and_is_deposed(triad: FakeTriad) -> None:
    triad.primary.pause()
    assert triad.primary.state == "frozen"
    with socket.create_connection(
        (triad.primary.host, triad.primary.port), timeout=REQUEST_TIMEOUT_S
    ) as client:
        client.sendall(b"GET /v1/usage HTTP/1.1\r\nhost: [::1]\r\n\r\n")
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.secondary
        assert triad.primary.status(timeout=0.05) is None

        triad.primary.resume()
        client.settimeout(REQUEST_TIMEOUT_S)
        # Either "not master" or "no quorum".
        assert client.recv(100)[:13] in {b"HTTP/1.1 421 ", b"HTTP/1.1 503 "}


def test_frozen_node_can_be_killed_and_restarted(triad: FakeTriad) -> None:
    triad.tertiary.pause()
    triad.tertiary.kill()
    assert refuses_connections(triad.tertiary)
    triad.tertiary.restart()
    wait_until(lambda: triad.tertiary.state == "standby", "the tertiary follows")


@pytest.mark.long(each_python=True)
def test_stopped_master_hands_over_to_secondary(triad: FakeTriad) -> None:
    # A handover needs a link that heartbeats have confirmed in both directions.
    serving_entry = triad.journal.named("serving")[-1]
    wait_until(
        lambda: now_s() - serving_entry.at_s > 3 * FAST_HEARTBEAT_S, "three heartbeats have passed"
    )
    triad.primary.stop()
    assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.secondary
    assert triad.journal.named("handed_over")


def test_triad_recovers_from_network_faults_and_failpoint_crash(triad: FakeTriad) -> None:
    triad.partition("primary", "secondary")
    triad.tertiary.refuse()
    assert refuses_connections(triad.tertiary)

    triad.heal()
    triad.wait_until_serving(REQUEST_TIMEOUT_S)
    assert request_checkout(triad.primary, str(uuid.uuid4()))[0] == 201

    # The primary crashes during the next checkout. A reset restarts it and frees all seats.
    triad.primary.fail_at("after_persist_before_replicate")
    with pytest.raises((OSError, ValueError)):
        request_checkout(triad.primary, str(uuid.uuid4()))

    triad.primary.wait_down(REQUEST_TIMEOUT_S)
    triad.reset()
    assert triad.primary.is_master
    assert count_seats_in_use(triad) == 0


@pytest.mark.long(each_python=True)
def test_client_lease_is_renewed_by_new_master_after_failover(
    triad: FakeTriad, tmp_path: Path
) -> None:
    with (
        Client(ini=triad.write_ini(tmp_path / "palclient.ini")) as client,
        client.checkout("X") as lease,
    ):
        triad.primary.kill()
        triad.wait_for_master(REQUEST_TIMEOUT_S)
        lease._session.leases.make_all_due(0)  # Renew immediately.
        wait_until(
            lambda: lease.term == triad.secondary.term, "the lease is renewed at the new master"
        )
        lease.ensure_held()

        assert count_seats_in_use(triad) == 1


@pytest.mark.long(each_python=True)
def test_close_releases_thread_ports_and_state_directory(tmp_path: Path) -> None:
    checkout_id = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 2}, in_process=True, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert len(fakeserver_thread_names()) == 1

        # Store a checkout for the second triad to load. A frozen node must not block closing.
        request_checkout(triad.primary, checkout_id)
        triad.secondary.pause()

    assert fakeserver_thread_names() == []
    assert all(refuses_connections(node) for node in triad.nodes)

    # A second triad can now load the state, and locks out a third.
    with FakeTriad(
        features={"X": 2}, in_process=True, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        triad.wait_for_master(REQUEST_TIMEOUT_S)
        assert triad.usage()["features"][0]["holders"][0]["id"] == checkout_id
        with (
            pytest.raises(FakeTriadError, match="is in use"),
            FakeTriad(
                features={"X": 2}, in_process=True, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
            ),
        ):
            pass

    assert fakeserver_thread_names() == []


@pytest.mark.long(each_python=True)
def test_nodes_report_settled_only_once_master_is_elected() -> None:
    """A node is "settled" once it is master or standby. The "settle" command waits for that."""
    with FakeTriad(
        features={"X": 2}, in_process=True, start=("tertiary",), heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        launcher = triad._launcher
        assert launcher is not None
        assert not launcher.wait_settled(0.001)  # One node alone has no quorum.

        triad.primary.restart()
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert launcher.wait_settled(0.0)

        # A "settle" command sent without a quorum completes when the quorum returns.
        triad.primary.kill()
        (tertiary,) = [
            process for process in launcher.processes if process.settings.role == "tertiary"
        ]
        wait_until(lambda: triad.tertiary.state == "no_quorum", "it has no quorum")
        command_id = tertiary.send("settle", limit_s=REQUEST_TIMEOUT_S)
        triad.secondary.restart()
        assert tertiary.receive(command_id) == {"settled": True}


def test_accepted_connections_disable_nagle_algorithm() -> None:
    """Without TCP_NODELAY, Nagle's algorithm would delay messages between nodes by 40 ms."""

    async def is_nagle_enabled() -> bool:
        """Connect to a local listener, and return whether the accepted socket has Nagle on."""
        nagle_enabled: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

        async def on_connection(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            nagle_enabled.set_result(
                not writer.get_extra_info("socket").getsockopt(
                    socket.IPPROTO_TCP, socket.TCP_NODELAY
                )
            )
            writer.close()

        listener = bind_socket("127.0.0.1", 0)
        listener.listen()
        async with await asyncio.start_server(on_connection, sock=listener):
            _, writer = await asyncio.open_connection(*listener.getsockname())
            writer.close()
            return await nagle_enabled

    assert not run_on_loop(new_server_loop, is_nagle_enabled())


@pytest.mark.parametrize("arrival", ["before", "late"])
def test_command_racing_with_kill_raises_instead_of_hanging(
    monkeypatch: pytest.MonkeyPatch, arrival: str
) -> None:
    """The command is either running when the node is killed, or arrives late, after the kill."""
    delayed_callbacks: list[Callable[[], object]] = []
    with FakeTriad(features={"X": 2}, in_process=True, start=("tertiary",)) as triad:
        process: Any = triad.tertiary._process
        with monkeypatch.context() as patch:
            if arrival == "late":
                patch.setattr(process._scheduler, "enqueue", delayed_callbacks.append)
            # This waits for a master, which a single node can never elect.
            command_id = process.send("settle", limit_s=REQUEST_TIMEOUT_S)
        triad.tertiary.kill()
        for callback in delayed_callbacks:
            process._scheduler.call_soon(callback)
        with pytest.raises(FakeTriadError, match="has exited"):
            process.receive(command_id)


def test_command_wakes_scheduler_and_runs_immediately(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A command must not have to wait until one of the node's timers fires.

    The scheduler is the thread that runs the event loops of in-process nodes. Sending a command
    must wake it, and make the node's loop due immediately.
    """
    process: Any = triad.tertiary._process
    next_step_times: list[float] = []
    sample_counts_at_wake: list[int] = []
    real_wake = process._scheduler.wake
    is_woken = threading.Event()

    def record_and_wake() -> None:
        sample_counts_at_wake.append(len(next_step_times))
        is_woken.set()
        real_wake()

    # Block the scheduler until it is woken, so that no timer runs the command first.
    process._scheduler.enqueue(lambda: is_woken.wait(REQUEST_TIMEOUT_S))
    monkeypatch.setattr(process._scheduler, "wake", record_and_wake)
    # The "look" command performs a GET inside the node.
    command_id = process.send("look", path="/v1/status")

    # Sample when the node's loop is due to run, right after the command is delivered.
    process._scheduler.enqueue(
        lambda: next_step_times.append(process._runner.scheduled_loop.next_step_s)
    )

    assert process.receive(command_id)["body"]["role"] == "tertiary"
    assert sample_counts_at_wake[0] == 0  # Woken before the sample was taken.
    assert next_step_times == [0.0]  # Due immediately.


def test_reset_raises_on_election_timeout_and_can_be_retried(
    triad: FakeTriad, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(launcher, "SETTLE_TIMEOUT_S", 0.0)
        with pytest.raises(FakeTriadError, match="No master was elected within 0 s of a reset"):
            triad.reset()
    triad.reset()
    assert triad.primary.is_master


def test_closed_triad_rejects_restart_and_frees_ports() -> None:
    # The system could give a freed ephemeral port to another process.
    with FakeTriad(
        features={"X": 2}, ports=free_ports(3), in_process=True, heartbeat_s=SLOW_HEARTBEAT_S
    ) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
    for node in triad.nodes:
        with pytest.raises(FakeTriadError, match="is closed"):
            node.restart()
        # Killing a closed node is harmless, and its port can be bound again.
        node.kill()
        bind_socket(node.host, node.port).close()


@pytest.mark.parametrize("in_process", [True, False])
def test_inside_returns_error_body_for_unknown_path(*, in_process: bool) -> None:
    """``inside`` is a GET that bypasses faults. It must return what a client would get."""
    with FakeTriad(features={"X": 2}, in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        triad.primary.slow(0.001)  # without a fault, the request would use the network
        problem = triad.primary.inside("/nonsense")
        assert problem is not None

        assert problem["role"] == "primary"
        assert problem["status"] == 404
        assert problem["detail"] == "No resource exists at '/nonsense'."


@pytest.mark.parametrize("in_process", [True, False])
def test_uncreatable_state_directory_raises_with_its_path(
    tmp_path: Path, *, in_process: bool
) -> None:
    (tmp_path / "file").write_text("", encoding="ascii")
    with (
        pytest.raises(FakeTriadError, match=r"^Cannot create the state directory .*file.state: "),
        FakeTriad(features={"X": 2}, in_process=in_process, state_dir=tmp_path / "file" / "state"),
    ):
        pass


@pytest.mark.parametrize("seats", ["5", None, 0, 1.5, True, float("nan"), 10**400])
def test_seat_count_must_be_positive_integer(seats: Any) -> None:
    with pytest.raises(ValueError, match=r"features\['X'\] must be a positive integer, got "):
        FakeTriad({"X": seats}, in_process=True)


@pytest.mark.parametrize("name", ["heartbeat_s", "ttl_s"])
@pytest.mark.parametrize("seconds", ["5", True, float("nan"), float("inf"), 10**400])
def test_heartbeat_and_ttl_must_be_finite_numbers(name: str, seconds: Any) -> None:
    with pytest.raises(ValueError, match=f"^{name} must be a number"):
        FakeTriad({"X": 1}, in_process=True, **{name: seconds})


def request_status(connection: http.client.HTTPConnection) -> None:
    """Send one status request and keep the connection open."""
    connection.request("GET", "/v1/status")
    assert connection.getresponse().read()


def test_heal_removes_fault_hooks_from_http_server(triad: FakeTriad) -> None:
    """A healed fault must add no overhead, even to connections that are still open."""
    opened_before, opened_during = (
        http.client.HTTPConnection(
            triad.primary.host, triad.primary.port, timeout=REQUEST_TIMEOUT_S
        )
        for _ in range(2)
    )
    with closing(opened_before), closing(opened_during):
        request_status(opened_before)
        triad.primary.slow(0.001)
        request_status(opened_during)
        triad.heal()
        process: Any = triad.primary._process
        server = process._runner.commands.injector._server

        assert len(server.connections) >= 2
    # Requests go straight to the node's driver again, and responses straight to the socket.
    assert server.endpoint == process._runner.commands.driver
    assert server.send_hook is None
