"""A fake triad of three real processes, through kills, freezes and graceful stops.

Covers which node is master, what happens to seats, and that no process leaks.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from fakeserver import FakeNode, FakeTriad, FakeTriadError, NotServing
from fakeserver.backends import launcher, subprocess_node
from fakeserver.model.events import SaveBallot
from fakeserver.runtime.storage import NodeStorage
from tests.support.fake_requests import (
    CHECKOUT_BODY,
    REQUEST_TIMEOUT_S,
    count_seats_in_use,
    refuses_connections,
    request_checkout,
    request_node,
)
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    bypass_launcher,
    wait_until,
)
from tests.support.processes.windows_events import is_running, request_shutdown
from tests.support.systems import needs_posix

pytestmark = [pytest.mark.long, pytest.mark.real]

ROOT = Path(__file__).resolve().parents[3]


def checkout_on_master(triad: FakeTriad, checkout_id: str) -> tuple[int, dict[str, Any]]:
    """Request a seat, retrying if the master changes, as it does when the primary starts late."""
    for _ in range(10):
        status, body = request_checkout(triad.wait_for_master(REQUEST_TIMEOUT_S), checkout_id)
        if status not in {421, 503}:
            break
    return status, body


def is_alive(pid: int) -> bool:
    """Return whether a process runs; a zombie does not."""
    if sys.platform == "win32":
        return is_running(pid)
    with suppress(FileNotFoundError):  # only Linux has /proc
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text(encoding="ascii")
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.fixture(scope="module")
def healthy_triad() -> Iterator[FakeTriad]:
    """Share one triad among the tests that stop no node."""
    with FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        yield triad


# --- normal operation -----------------------------------------------------------------------------


def test_primary_is_master_of_new_triad(healthy_triad: FakeTriad) -> None:
    assert healthy_triad.wait_for_master(REQUEST_TIMEOUT_S) is healthy_triad.primary
    assert [node.state for node in healthy_triad.nodes] == ["master", "standby", "standby"]
    assert [node.is_master for node in healthy_triad.nodes] == [True, False, False]
    assert {node.term for node in healthy_triad.nodes} == {healthy_triad.primary.term}


def test_primary_is_elected_first_even_if_it_starts_slowly(monkeypatch) -> None:
    """Without a fork server each node starts an interpreter, which can outlast an election."""
    delay_code = "import sys, time\ntime.sleep(3 * (sys.argv[1] == 'primary'))\n"
    monkeypatch.setattr(launcher, "shared_fork_server", lambda: None)
    monkeypatch.setattr(
        subprocess_node, "BOOTSTRAP_CODE", delay_code + subprocess_node.BOOTSTRAP_CODE
    )
    with FakeTriad(heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert triad.journal.named("elected")[0].node == "primary"


def test_repeated_checkout_uses_one_seat_and_checkin_frees_it(healthy_triad: FakeTriad) -> None:
    checkout_id = str(uuid.uuid4())
    assert request_checkout(healthy_triad.primary, checkout_id)[0] == 201
    assert request_checkout(healthy_triad.primary, checkout_id)[0] == 200
    assert count_seats_in_use(healthy_triad) == 1
    assert (
        request_node(healthy_triad.primary, "DELETE", f"/v1/checkouts/{checkout_id}")[1]["returned"]
        is True
    )
    assert count_seats_in_use(healthy_triad) == 0


def test_standby_rejects_checkout_and_names_master(healthy_triad: FakeTriad) -> None:
    status, problem = request_checkout(healthy_triad.tertiary, str(uuid.uuid4()))
    assert status == 421
    assert problem["type"] == "urn:palclient:problem:not-master"
    assert problem["master"] == "primary"


def test_servername_and_ini_file_list_all_nodes(healthy_triad: FakeTriad, tmp_path: Path) -> None:
    assert healthy_triad.servername == ",".join(
        f"{node.port}@127.0.0.1" for node in healthy_triad.nodes
    )
    ini = healthy_triad.write_ini(tmp_path / "palclient.ini")
    assert f"SERVERNAME={healthy_triad.servername}\n" in ini.read_text(encoding="ascii")


def test_status_reports_roles_and_triad_members(healthy_triad: FakeTriad) -> None:
    status = healthy_triad.status()
    assert {role: node_status["role"] for role, node_status in status.items()} == {
        role: role for role in ("primary", "secondary", "tertiary")
    }
    assert status["primary"]["triad"] == healthy_triad.servername.split(",")


def test_log_and_journal_record_startup(healthy_triad: FakeTriad) -> None:
    assert any(
        "CONNECTED, master is 127.0.0.1" in line for line in healthy_triad.primary.log_lines()
    )
    times = [entry.at_s for entry in healthy_triad.journal]
    assert times == sorted(times)
    assert {entry.node for entry in healthy_triad.journal.named("started")} == {
        "primary",
        "secondary",
        "tertiary",
    }


def test_queue_position_survives_failover() -> None:
    """The order in which the clients reach the new master must not matter."""
    holder_id, first_id, second_id = (str(uuid.uuid4()) for _ in range(3))

    def checkout_or_queue(node: FakeNode, checkout_id: str) -> tuple[int, dict[str, Any]]:
        return request_node(
            node,
            "PUT",
            f"/v1/checkouts/{checkout_id}",
            CHECKOUT_BODY | {"queue": True},
            **{"Prefer": "wait=10", "After-Term": str(term)},
        )

    with FakeTriad(features={"X": 1}, ttl_s=30, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        term = request_checkout(triad.primary, holder_id)[1]["term"]
        assert [
            checkout_or_queue(triad.primary, checkout_id)[1]["position"]
            for checkout_id in (first_id, second_id)
        ] == [1, 2]

        triad.primary.kill()
        assert checkout_or_queue(triad.secondary, second_id)[1]["position"] == 2

        # The freed seat goes to the first in the queue (201). The second keeps waiting (202).
        request_node(triad.secondary, "DELETE", f"/v1/checkouts/{holder_id}")
        assert [
            checkout_or_queue(triad.secondary, checkout_id)[0]
            for checkout_id in (second_id, first_id)
        ] == [202, 201]


def test_only_current_master_writes_debug_log_and_report(tmp_path: Path) -> None:
    """A seat is checked out on the primary and, after a failover, checked in on the secondary.

    Each node must record only its own time as master. The tertiary, always a standby, records
    nothing.
    """
    checkout_id = str(uuid.uuid4())
    with FakeTriad(features={"X": 1}, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        term = request_checkout(triad.primary, checkout_id)[1]["term"]
        assert triad.secondary.log_lines() == ()

        triad.primary.kill()
        request_checkout(triad.secondary, checkout_id, after_term=term)
        request_node(triad.secondary, "DELETE", f"/v1/checkouts/{checkout_id}")

        # The combined usage report has the checkout (OUT) and the check-in (IN) once each.
        lines = triad.report()
        assert [(line["role"], line["event"]) for line in lines] == [
            ("primary", "CONNECTED"),
            ("primary", "OUT"),
        ] + [("secondary", event) for event in ("CONNECTED", "IN")]
        assert [line["id"] for line in lines if "id" in line] == [checkout_id, checkout_id]
        assert triad.tertiary.report() == ()
        assert triad.tertiary.log_lines() == ()

        # The secondary's debug log starts at its election. Strip each line's time and vendor.
        messages = [line.split(" ", 2)[2] for line in triad.secondary.log_lines()]
        assert messages[0].startswith("TIMESTAMP ")
        assert messages[2:4] == ["Connected to 127.0.0.1", "CONNECTED, master is 127.0.0.1"]

        # The new master may still count the primary as alive, and then logs its loss later.
        lost_message = " Lost connection to 127.0.0.1"
        wait_until(
            lambda: any(
                log_line.endswith(lost_message) for log_line in triad.secondary.log_lines()
            ),
            lost_message,
        )

    # Its two report events were also written to disk.
    assert (
        len((tmp_path / "secondary" / "report.jsonl").read_text(encoding="utf-8").splitlines()) == 2
    )


@needs_posix("sessions")
def test_each_node_runs_in_its_own_session(healthy_triad: FakeTriad) -> None:
    """Ctrl-C must reach only the application, which may still need to check in its seats."""
    assert all(
        node.pid is not None and os.getsid(node.pid) == node.pid for node in healthy_triad.nodes
    )


# --- losing a node --------------------------------------------------------------------------------


def test_seat_survives_kill_and_restart_of_primary() -> None:
    checkout_id = str(uuid.uuid4())
    # The TTL is long because nothing renews the lease.
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        grant = request_checkout(triad.primary, checkout_id)[1]
        triad.primary.kill()
        assert triad.primary.state == "down"
        assert triad.primary.pid is None
        assert triad.primary.term is None
        assert refuses_connections(triad.primary)

        status, repeated_grant = request_checkout(
            triad.secondary, checkout_id, after_term=grant["term"]
        )
        assert status == 200
        assert repeated_grant["seq"] == grant["seq"]
        assert repeated_grant["role"] == "secondary"
        assert repeated_grant["term"] > grant["term"]
        assert count_seats_in_use(triad) == 1

        triad.primary.restart()
        wait_until(lambda: triad.primary.is_master, "the primary is master again")
        assert triad.wait_until_serving(REQUEST_TIMEOUT_S) is triad.primary
        assert request_checkout(triad.primary, checkout_id)[1]["seq"] == grant["seq"]
        assert count_seats_in_use(triad) == 1


def test_without_primary_is_master_secondary_stays_master_until_frozen() -> None:
    """With ``primary_is_master=False``, a returning primary does not take the master role back.

    It is elected only when the secondary fails, here by being suspended.
    """
    checkout_id = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 5},
        primary_is_master=False,
        start=("secondary", "tertiary"),
        heartbeat_s=FAST_HEARTBEAT_S,
    ) as triad:
        assert triad.primary.state == "down"
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.secondary

        triad.primary.restart()
        assert triad.wait_until_serving(REQUEST_TIMEOUT_S) is triad.secondary

        term = triad.secondary.term or 0
        triad.secondary.pause()
        assert triad.secondary.state == "frozen"
        assert request_checkout(triad.primary, checkout_id, after_term=term)[0] == 201
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.primary

        # On resuming, the old master must know immediately that it has been deposed.
        triad.secondary.resume()
        status = triad.secondary.status()
        assert status is not None
        assert status["state"] != "master"
        # 421 means "not the master".
        assert request_checkout(triad.secondary, checkout_id)[0] == 421
        assert triad.wait_until_serving(REQUEST_TIMEOUT_S) is triad.primary


def test_seat_survives_graceful_stop_and_lone_node_refuses_to_serve() -> None:
    """Stopping the master hands its seats to the secondary, which needs one peer for a quorum."""
    checkout_id = str(uuid.uuid4())
    # The TTL is long because nothing renews the lease.
    with FakeTriad(features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        grant = request_checkout(triad.primary, checkout_id)[1]
        triad.primary.stop()
        assert triad.primary.state == "down"
        # 200 instead of 201: the new master already has this checkout.
        assert request_checkout(triad.secondary, checkout_id, after_term=grant["term"])[0] == 200

        triad.tertiary.kill()
        wait_until(
            lambda: triad.secondary.state == "no_quorum",
            "the secondary loses its quorum",
        )
        with pytest.raises(
            NotServing, match=r"primary \(.*\) is down, secondary \(.*\) is no_quorum"
        ):
            triad.usage()
        with pytest.raises(NotServing, match=r"no master after 0 s"):
            triad.wait_for_master(0)


@pytest.mark.parametrize("in_process", [False, True], ids=["processes", "in_process"])
def test_stopping_node_is_always_reported_as_standby_or_down(in_process: bool) -> None:  # noqa: FBT001
    """Querying a standby while another thread stops it must not raise or show another state."""
    with (
        FakeTriad(in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        ThreadPoolExecutor(1) as pool,
    ):
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        stop_future = pool.submit(triad.tertiary.stop)
        observed_states = set[str]()
        while not stop_future.done():
            observed_states |= {triad.tertiary.state, triad.status()["tertiary"]["state"]}
            assert triad.tertiary.term in {1, None}
            triad.wait_until_serving(REQUEST_TIMEOUT_S)
        stop_future.result()

        assert observed_states <= {"standby", "down"}
        assert triad.tertiary.state == "down"


# --- state on disk --------------------------------------------------------------------------------


@pytest.mark.parametrize("in_process", [False, True])
def test_query_to_starting_node_returns_none_until_it_is_ready(in_process: bool) -> None:  # noqa: FBT001
    """A query must not mistake a starting node's ready message for its response.

    Both arrive on the control pipe. ``inside`` queries a node directly. ``looking_inside`` does
    too, but returns a function that reads the response later.
    """
    with FakeTriad(in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        primary = triad.primary
        primary.latency(0)  # With any fault active, queries use the control pipe instead of HTTP.
        receive_pending_status = primary.looking_inside("/v1/status")
        primary.kill()
        # Start the node again, without waiting until it is ready.
        primary._process.launch(primary.faults)

        assert receive_pending_status() is None
        # Only a subprocess is certain not to be ready yet.
        assert in_process or primary.inside("/v1/status") is None

        primary._process.wait_ready()
        assert primary.inside("/v1/status") is not None


def test_restarted_triad_restores_seats_cluster_id_and_term(tmp_path: Path) -> None:
    """Repeating a checkout after a full restart must return the saved grant, not a new one.

    It has status 200 instead of 201 and the same sequence number. The election term keeps
    increasing.
    """
    checkout_id = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        grant = checkout_on_master(triad, checkout_id)[1]

    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        status, repeated_grant = checkout_on_master(triad, checkout_id)
        assert status == 200
        assert repeated_grant["seq"] == grant["seq"]
        assert repeated_grant["cluster"] == grant["cluster"]
        assert repeated_grant["term"] > grant["term"]


def test_state_from_other_cluster_prevents_start(tmp_path: Path) -> None:
    for role, cluster in (("primary", "ours"), ("tertiary", "theirs")):
        NodeStorage(tmp_path / role, cluster=cluster, boot="b", fsync=False).save_ballot(
            SaveBallot(cluster=cluster, term=1, voted_for=None, incarnation=1)
        )
    triad = FakeTriad(features={"X": 5}, state_dir=tmp_path)
    with (
        pytest.raises(
            FakeTriadError,
            match=(
                r"^The state in \S+ belongs to cluster 'theirs', but this node is in cluster"
                r" 'ours'\.$"
            ),
        ),
        triad,
    ):
        pass

    assert [node.state for node in triad.nodes] == ["down"] * 3


def test_swapped_state_directories_prevent_start(tmp_path: Path) -> None:
    with FakeTriad(features={"X": 5}, state_dir=tmp_path, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
    (tmp_path / "primary").rename(tmp_path / "kept")
    (tmp_path / "secondary").rename(tmp_path / "primary")
    (tmp_path / "kept").rename(tmp_path / "secondary")
    swapped = FakeTriad(features={"X": 5}, state_dir=tmp_path)
    with (
        pytest.raises(
            FakeTriadError,
            match=(
                r"^The state in \S+ belongs to the secondary, but this node is the"
                r" primary\.$"
            ),
        ),
        swapped,
    ):
        pass


def test_port_in_use_prevents_start() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with (
            pytest.raises(FakeTriadError, match=rf"Cannot bind port {port} on 127\.0\.0\.1"),
            FakeTriad(ports=(0, port, 0)),
        ):
            pass


def test_second_instance_of_node_exits_with_one_line_bind_error(
    healthy_triad: FakeTriad, tmp_path: Path
) -> None:
    command = [
        sys.executable,
        "-m",
        "fakeserver",
        "--node",
        "primary",
        "--triad",
        healthy_triad.servername,
        "--state-dir",
        str(tmp_path),
    ]
    result = subprocess.run(
        command, capture_output=True, text=True, timeout=REQUEST_TIMEOUT_S, check=False
    )
    assert result.returncode == 2
    assert result.stdout == ""
    assert result.stderr.count("\n") == 1
    assert f"Cannot bind port {healthy_triad.primary.port} on 127.0.0.1" in result.stderr


@pytest.mark.parametrize(
    "arguments, message",
    [
        ({"ttl_s": 0.5}, "ttl_s=0.5 is too short"),
        ({"heartbeat_s": 0.0}, "heartbeat_s"),
        ({"ttl_s": float("nan")}, "ttl_s must be a number of seconds, got nan"),
        ({"features": {"X": 0}}, "features.* must be a positive integer"),
        ({"features": {"X": 10**12, "Y": 2}}, "1000000000002 seats"),
        ({"hosts": ("127.0.0.1", "127.0.0.1", "192.0.2.1")}, "Cannot listen on '192.0.2.1'"),
        ({"ports": (1, 2)}, "3 hosts and 3 ports"),
        ({"start": ("primary", "primary")}, "distinct roles"),
        ({"start": ("first",)}, "start must be a list of distinct roles"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_triad_arguments_raise_value_error(arguments: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        FakeTriad(**arguments)


def test_missing_dependency_error_gives_pip_command() -> None:
    # Without site-packages, the third-party dependency h11 cannot be imported.
    program = (
        "import sys; sys.path[:] = [p for p in sys.path if 'site-packages' not in p] +"
        f" [{str(ROOT)!r}]; from fakeserver import *; FakeTriad().__enter__()"
    )
    result = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program],
        capture_output=True,
        text=True,
        timeout=REQUEST_TIMEOUT_S,
        check=False,
    )
    assert "The fake triad requires h11" in result.stderr
    assert result.stderr.endswith("pip install h11\n")


# --- process cleanup ------------------------------------------------------------------------------

TRIAD_OWNER_PROGRAM = """
import sys
from fakeserver import FakeTriad
with FakeTriad(features={"X": 5}) as triad:
    triad.tertiary.pause()
    print(*[node.pid for node in triad.nodes], flush=True)
    sys.stdin.read()
"""


@pytest.mark.usefixtures("child_tmpdir")
def test_running_and_frozen_nodes_exit_when_parent_is_killed() -> None:
    """The program starts a triad, freezes one node, and prints the PIDs of all three."""
    with subprocess.Popen(
        [sys.executable, "-c", TRIAD_OWNER_PROGRAM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdout is not None
        pids = [int(pid) for pid in parent.stdout.readline().split()]
        assert len(pids) == 3
        assert all(is_alive(pid) for pid in pids)

        parent.kill()
        wait_until(lambda: not any(map(is_alive, pids)), "the nodes end")


def test_nodes_outlive_starting_thread_and_exit_on_close() -> None:
    """Linux sends the parent-death signal when the spawning thread exits, not its process."""
    triad = FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(triad.__enter__).result(REQUEST_TIMEOUT_S)
    try:
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.primary

        pids = [node.pid for node in triad.nodes]
        triad.secondary.pause()  # Even a frozen node must exit on close.
    finally:
        triad.close()

    assert [node.state for node in triad.nodes] == ["down"] * 3
    assert not any(is_alive(pid) for pid in pids if pid is not None)


def test_fakeserver_command_prints_servername_and_exits_on_signal() -> None:
    command = [sys.executable, "-m", "fakeserver", "--feature", "X=5"]
    with subprocess.Popen(**bypass_launcher(command), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        section = process.stdout.readline()
        servername_line = process.stdout.readline()
        port = int(servername_line.removeprefix("SERVERNAME=").partition("@")[0])
        assert section == "[License]\n"

        socket.create_connection(("127.0.0.1", port), timeout=REQUEST_TIMEOUT_S).close()
        request_shutdown(process)
        assert process.wait(REQUEST_TIMEOUT_S) == 0
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port), timeout=REQUEST_TIMEOUT_S)


def test_flexnet_mode_loses_grants_at_failover() -> None:
    """This mode does not replicate grants, so the new master grants the only seat again."""
    with FakeTriad(features={"X": 1}, grants="flexnet", heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert request_checkout(triad.primary, str(uuid.uuid4()))[0] == 201
        triad.primary.kill()
        master = triad.wait_for_master(REQUEST_TIMEOUT_S)
        assert count_seats_in_use(triad) == 0
        assert request_checkout(master, str(uuid.uuid4()))[0] == 201


def test_unknown_grants_mode_raises() -> None:
    with pytest.raises(ValueError, match="grants must be one of replicated, flexnet"):
        FakeTriad(grants="generous")  # type: ignore[arg-type]
