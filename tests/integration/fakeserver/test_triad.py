"""Test the fake triad as three real processes through kills, freezes and stops.

Covers which node serves, what happens to a seat, and that no process is left behind.

No test sleeps; each waits for a condition with a deadline.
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
from tests.support.processes.children import FAST_HEARTBEAT_S, SLOW_HEARTBEAT_S, wait_until
from tests.support.processes.windows_events import is_running, request_shutdown
from tests.support.systems import needs_posix

pytestmark = [pytest.mark.long, pytest.mark.real]

ROOT = Path(__file__).resolve().parents[3]


def take_seat_somewhere(triad: FakeTriad, name: str) -> tuple[int, dict[str, Any]]:
    """Ask until a master answers: the secondary serves only until a slow primary has started."""
    for _ in range(10):
        status, body = request_checkout(triad.wait_for_master(REQUEST_TIMEOUT_S), name)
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
def whole() -> Iterator[FakeTriad]:
    """Share a triad."""
    with FakeTriad(features={"X": 5}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        yield triad


# --- a triad in good health -----------------------------------------------------------------------


def test_the_primary_of_a_new_triad_serves(whole: FakeTriad) -> None:
    """T2, T3: with all three nodes up, the primary is master and the others follow."""
    assert whole.wait_for_master(REQUEST_TIMEOUT_S) is whole.primary
    assert [node.state for node in whole.nodes] == ["master", "standby", "standby"]
    assert [node.is_master for node in whole.nodes] == [True, False, False]
    assert {node.term for node in whole.nodes} == {whole.primary.term}


def test_the_primary_serves_first_although_it_starts_slowly(monkeypatch) -> None:
    """Without a fork server each node starts an interpreter, which can outlast an election."""
    slow = "import sys, time\ntime.sleep(3 * (sys.argv[1] == 'primary'))\n"
    monkeypatch.setattr(launcher, "shared_fork_server", lambda: None)
    monkeypatch.setattr(subprocess_node, "BOOTSTRAP_CODE", slow + subprocess_node.BOOTSTRAP_CODE)
    with FakeTriad(heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert triad.journal.named("elected")[0].node == "primary"


def test_a_seat_is_checked_out_counted_and_returned(whole: FakeTriad) -> None:
    """G3: two checkouts with the same id take one seat."""
    name = str(uuid.uuid4())
    assert request_checkout(whole.primary, name)[0] == 201
    assert request_checkout(whole.primary, name)[0] == 200
    assert count_seats_in_use(whole) == 1
    assert request_node(whole.primary, "DELETE", f"/v1/checkouts/{name}")[1]["returned"] is True
    assert count_seats_in_use(whole) == 0


def test_a_standby_node_names_the_master(whole: FakeTriad) -> None:
    """T6; protocol: 421 with the master's role, at once even if parking is allowed."""
    status, problem = request_checkout(whole.tertiary, str(uuid.uuid4()))
    assert status == 421
    assert problem["type"] == "urn:palclient:problem:not-master"
    assert problem["master"] == "primary"


def test_the_triad_reports_its_configuration(whole: FakeTriad, tmp_path: Path) -> None:
    """API, fake triad: servername, write_ini, status, log_lines, journal."""
    assert whole.servername == ",".join(f"{node.port}@127.0.0.1" for node in whole.nodes)
    assert f"SERVERNAME={whole.servername}\n" in whole.write_ini(
        tmp_path / "palclient.ini"
    ).read_text(encoding="ascii")
    status = whole.status()
    assert {role: reply["role"] for role, reply in status.items()} == {
        role: role for role in ("primary", "secondary", "tertiary")
    }
    assert status["primary"]["triad"] == whole.servername.split(",")
    assert any("CONNECTED, master is 127.0.0.1" in line for line in whole.primary.log_lines())
    times = [entry.at_s for entry in whole.journal]
    assert times == sorted(times)
    assert {entry.node for entry in whole.journal.named("started")} == {
        "primary",
        "secondary",
        "tertiary",
    }


def test_a_queue_position_survives_a_failover() -> None:
    """First come, first served, also at the next master.

    The order in which clients find that master does not matter.
    """
    holding, first, second = (str(uuid.uuid4()) for _ in range(3))

    def queue_up(node: FakeNode, name: str) -> tuple[int, dict[str, Any]]:
        return request_node(
            node,
            "PUT",
            f"/v1/checkouts/{name}",
            CHECKOUT_BODY | {"queue": True},
            **{"Prefer": "wait=10", "After-Term": str(term)},
        )

    with FakeTriad(features={"X": 1}, ttl_s=30, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        term = request_checkout(triad.primary, holding)[1]["term"]
        assert [queue_up(triad.primary, name)[1]["position"] for name in (first, second)] == [1, 2]
        triad.primary.kill()
        assert queue_up(triad.secondary, second)[1]["position"] == 2
        request_node(triad.secondary, "DELETE", f"/v1/checkouts/{holding}")
        assert [queue_up(triad.secondary, name)[0] for name in (second, first)] == [202, 201]


def test_the_new_master_continues_both_logs(tmp_path: Path) -> None:
    """T6, T14: only the master writes them; `report()` returns the triad's log in order."""
    name = str(uuid.uuid4())
    with FakeTriad(features={"X": 1}, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        term = request_checkout(triad.primary, name)[1]["term"]
        assert triad.secondary.log_lines() == ()
        triad.primary.kill()
        request_checkout(triad.secondary, name, after_term=term)
        request_node(triad.secondary, "DELETE", f"/v1/checkouts/{name}")
        lines = triad.report()
        assert [(line["role"], line["event"]) for line in lines] == [
            ("primary", "CONNECTED"),
            ("primary", "OUT"),
        ] + [("secondary", event) for event in ("CONNECTED", "IN")]
        assert [line["id"] for line in lines if "id" in line] == [name, name]
        assert triad.tertiary.report() == ()
        assert triad.tertiary.log_lines() == ()
        words = [line.split(" ", 2)[2] for line in triad.secondary.log_lines()]
        assert words[0].startswith("TIMESTAMP ")
        assert words[2:4] == ["Connected to 127.0.0.1", "CONNECTED, master is 127.0.0.1"]
        # The new master may still count the primary as alive, and then logs its loss later.
        lost = " Lost connection to 127.0.0.1"
        wait_until(lambda: any(e.endswith(lost) for e in triad.secondary.log_lines()), lost)
    assert (
        len((tmp_path / "secondary" / "report.jsonl").read_text(encoding="utf-8").splitlines()) == 2
    )


@needs_posix("sessions")
def test_nodes_are_detached_from_the_users_terminal(whole: FakeTriad) -> None:
    """Each node has its own session, so Ctrl-C reaches only the user's program.

    The program may still have to return its seats.
    """
    assert all(node.pid is not None and os.getsid(node.pid) == node.pid for node in whole.nodes)


# --- losing a node --------------------------------------------------------------------------------


def test_a_seat_survives_the_kill_and_restart_of_the_primary() -> None:
    """T4, T5, G2, G3: the secondary takes over with the same seat; then the primary resumes.

    The seat is counted exactly once throughout.
    """
    name = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:  # no client renews here, and the machine may be slow
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        granted = request_checkout(triad.primary, name)[1]
        triad.primary.kill()
        assert triad.primary.state == "down"
        assert triad.primary.pid is None
        assert triad.primary.term is None
        assert refuses_connections(triad.primary)
        status, held = request_checkout(triad.secondary, name, after_term=granted["term"])
        assert status == 200
        assert held["seq"] == granted["seq"]
        assert held["role"] == "secondary"
        assert held["term"] > granted["term"]
        assert count_seats_in_use(triad) == 1
        triad.primary.restart()
        wait_until(lambda: triad.primary.is_master, "the primary resumes (T5)")
        assert triad.wait_until_serving(REQUEST_TIMEOUT_S) is triad.primary
        assert request_checkout(triad.primary, name)[1]["seq"] == granted["seq"]
        assert count_seats_in_use(triad) == 1


def test_without_primary_is_master_the_first_master_serves_until_it_freezes() -> None:
    """T4, T5, T7, E5: without PRIMARY_IS_MASTER, a primary that starts later follows.

    After a freeze, a master detects at once that its lease has expired.
    """
    name = str(uuid.uuid4())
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
        assert request_checkout(triad.primary, name, after_term=term)[0] == 201
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.primary
        triad.secondary.resume()
        status = triad.secondary.status()
        assert status is not None
        assert status["state"] != "master"
        assert request_checkout(triad.secondary, name)[0] == 421
        assert triad.wait_until_serving(REQUEST_TIMEOUT_S) is triad.primary


def test_a_cleanly_stopped_master_hands_over() -> None:
    """E6: the seat survives the handover; the last remaining node does not serve (T1)."""
    name = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:  # no client renews here, and the machine may be slow
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        granted = request_checkout(triad.primary, name)[1]
        triad.primary.stop()
        assert triad.primary.state == "down"
        assert request_checkout(triad.secondary, name, after_term=granted["term"])[0] == 200
        triad.tertiary.kill()
        wait_until(
            lambda: triad.secondary.state == "no_quorum",
            "the secondary notices that it is alone (T1)",
        )
        with pytest.raises(
            NotServing, match=r"primary \(.*\) is down, secondary \(.*\) is no_quorum"
        ):
            triad.usage()
        with pytest.raises(NotServing, match=r"no master after 0 s"):
            triad.wait_for_master(0)


@pytest.mark.parametrize("in_process", [False, True], ids=["processes", "in_process"])
# A parametrized value.
def test_a_stopping_node_is_reported_as_standby_or_down(in_process: bool) -> None:  # noqa: FBT001
    """While a node stops, its state can be read at any instant."""
    with (
        FakeTriad(in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad,
        ThreadPoolExecutor(1) as pool,
    ):
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        stopping, seen = pool.submit(triad.tertiary.stop), set[str]()
        while not stopping.done():
            seen |= {triad.tertiary.state, triad.status()["tertiary"]["state"]}
            assert triad.tertiary.term in {1, None}
            triad.wait_until_serving(REQUEST_TIMEOUT_S)
        stopping.result()
        assert seen <= {"standby", "down"}
        assert triad.tertiary.state == "down"


# --- state on disk --------------------------------------------------------------------------------


@pytest.mark.parametrize("in_process", [False, True])
def test_a_node_that_starts_is_down_for_other_threads(in_process: bool) -> None:  # noqa: FBT001
    """Otherwise one that asks it would take the line by which the node reports that it is ready."""
    with FakeTriad(in_process=in_process, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        primary = triad.primary
        primary.latency(0)  # so that it is asked over the same pipe
        receive = primary.looking_inside("/v1/status")
        primary.kill()
        primary._process.launch(primary.faults)
        assert receive() is None
        assert in_process or primary.inside("/v1/status") is None
        primary._process.wait_ready()
        assert primary.inside("/v1/status") is not None


def test_a_triad_restores_its_state(tmp_path: Path) -> None:
    """E7: the term does not decrease, and a seat in use stays in use."""
    name = str(uuid.uuid4())
    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        first = take_seat_somewhere(triad, name)[1]
    with FakeTriad(
        features={"X": 5}, ttl_s=30.0, state_dir=tmp_path, heartbeat_s=FAST_HEARTBEAT_S
    ) as triad:
        status, again = take_seat_somewhere(triad, name)
        assert status == 200
        assert again["seq"] == first["seq"]
        assert again["cluster"] == first["cluster"]
        assert again["term"] > first["term"]


def test_the_state_of_another_cluster_is_refused_with_a_reason(tmp_path: Path) -> None:
    """The error gives the reason, and no node is left running."""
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


def test_swapped_folders_are_refused_with_a_reason(tmp_path: Path) -> None:
    """The state of another node of the same cluster."""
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


def test_a_port_in_use_is_reported() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with (
            pytest.raises(FakeTriadError, match=rf"Cannot bind port {port} on 127\.0\.0\.1"),
            FakeTriad(ports=(0, port, 0)),
        ):
            pass


def test_a_second_instance_of_a_node_reports_the_conflict_and_stops(
    whole: FakeTriad, tmp_path: Path
) -> None:
    """Exit code 2, one line on stderr, no traceback."""
    command = [
        sys.executable,
        "-m",
        "fakeserver",
        "--node",
        "primary",
        "--triad",
        whole.servername,
        "--state-dir",
        str(tmp_path),
    ]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=REQUEST_TIMEOUT_S, check=False
    )
    assert done.returncode == 2
    assert done.stdout == ""
    assert done.stderr.count("\n") == 1
    assert f"Cannot bind port {whole.primary.port} on 127.0.0.1" in done.stderr


@pytest.mark.parametrize(
    "wrong, said",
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
def test_invalid_triad_arguments_are_refused_before_any_node_starts(
    wrong: dict[str, Any], said: str
) -> None:
    """Nodes listen on loopback only."""
    with pytest.raises(ValueError, match=said):
        FakeTriad(**wrong)


def test_missing_packages_are_reported_with_the_extra_that_installs_them() -> None:
    """Bad input: a missing dependency is reported before any process starts."""
    program = (
        "import sys; sys.path[:] = [p for p in sys.path if 'site-packages' not in p] +"
        f" [{str(ROOT)!r}]; from fakeserver import *; FakeTriad().__enter__()"
    )
    done = subprocess.run(
        [sys.executable, "-I", "-S", "-c", program],
        capture_output=True,
        text=True,
        timeout=REQUEST_TIMEOUT_S,
        check=False,
    )
    assert "The fake triad requires h11" in done.stderr
    assert done.stderr.endswith("pip install h11\n")


# --- no process is left behind --------------------------------------------------------------------

PARENT = """
import sys
from fakeserver import FakeTriad
with FakeTriad(features={"X": 5}) as triad:
    triad.tertiary.pause()
    print(*[node.pid for node in triad.nodes], flush=True)
    sys.stdin.read()
"""


@pytest.mark.usefixtures("child_tmpdir")
def test_no_node_outlives_its_parent_even_if_frozen() -> None:
    """No process remains, whatever signal ends the parent."""
    with subprocess.Popen(
        [sys.executable, "-c", PARENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as parent:
        assert parent.stdout is not None
        pids = [int(pid) for pid in parent.stdout.readline().split()]
        assert len(pids) == 3
        assert all(is_alive(pid) for pid in pids)
        parent.kill()
        wait_until(lambda: not any(map(is_alive, pids)), "the nodes end")


def test_nodes_outlive_the_thread_that_started_them_but_not_the_triad() -> None:
    """Linux ends a child with the thread that started it; this must not happen to nodes.

    Closing the triad ends even a frozen node.
    """
    triad = FakeTriad(features={"X": 5})
    with ThreadPoolExecutor(1) as pool:
        pool.submit(triad.__enter__).result(REQUEST_TIMEOUT_S)
    try:
        assert triad.wait_for_master(REQUEST_TIMEOUT_S) is triad.primary
        pids = [node.pid for node in triad.nodes]
        triad.secondary.pause()
    finally:
        triad.close()
    assert [node.state for node in triad.nodes] == ["down"] * 3
    assert not any(is_alive(pid) for pid in pids if pid is not None)


def test_palclient_triad_prints_its_servername_and_ends_on_a_signal() -> None:
    """``python -m fakeserver``."""
    command = [sys.executable, "-m", "fakeserver", "--feature", "X=5"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as by_hand:
        assert by_hand.stdout is not None
        section, value = by_hand.stdout.readline(), by_hand.stdout.readline()
        port = int(value.removeprefix("SERVERNAME=").partition("@")[0])
        assert section == "[Network]\n"
        socket.create_connection(("127.0.0.1", port), timeout=REQUEST_TIMEOUT_S).close()
        request_shutdown(by_hand)
        assert by_hand.wait(REQUEST_TIMEOUT_S) == 0
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port), timeout=REQUEST_TIMEOUT_S)


def test_a_triad_without_replication_loses_its_grants_at_failover() -> None:
    """G5, E9: with real processes, the next master starts with an empty pool.

    The same seat is then granted to another client.
    """
    with FakeTriad(features={"X": 1}, grants="flexnet", heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(REQUEST_TIMEOUT_S)
        assert request_checkout(triad.primary, str(uuid.uuid4()))[0] == 201
        triad.primary.kill()
        master = triad.wait_for_master(REQUEST_TIMEOUT_S)
        assert count_seats_in_use(triad) == 0
        assert request_checkout(master, str(uuid.uuid4()))[0] == 201
    with pytest.raises(ValueError, match="grants must be one of replicated, flexnet"):
        FakeTriad(grants="generous")  # type: ignore[arg-type]
