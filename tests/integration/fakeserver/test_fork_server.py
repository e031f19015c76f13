"""Test the fork server: the process from which all nodes of a program are forked.

There is one for all triads of a program. It is never the program itself, and ends with it.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from fakeserver.backends.fork_server import (
    KILLED_EXIT_CODE,
    ForkedProcess,
    ForkServer,
    ForkServerError,
    shared_fork_server,
)
from fakeserver.backends.parent_death import SpawnerThread
from fakeserver.backends.subprocess_node import SubprocessNode
from fakeserver.http.ports import ReservedPort
from fakeserver.model.config import NodeSettings
from fakeserver.model.timing import default_ttl_s
from tests.support.privileges import as_nobody
from tests.support.processes.children import wait_until

if shared_fork_server() is None:
    pytest.skip("needs fork and pidfd of Linux 5.3", allow_module_level=True)

pytestmark = [pytest.mark.long, pytest.mark.real]

LIMIT_S = 45.0
ROOT = Path(__file__).resolve().parents[3]


def parent_of(pid: int | None) -> int:
    """Return the parent of a process."""
    return int(Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[1])


def is_alive(pid: int) -> bool:
    """Return whether a process runs; a zombie does not."""
    try:
        return (
            Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]
            != "Z"
        )
    except (FileNotFoundError, ProcessLookupError):
        return False


def current_fork_server() -> ForkServer:
    """Return the fork server of this process."""
    found = shared_fork_server()
    assert found is not None
    return found


def test_all_nodes_are_children_of_one_single_threaded_fork_server() -> None:
    """The fork server is a single-threaded process."""
    with FakeTriad() as one, FakeTriad() as other:
        pid = current_fork_server().pid
        assert {parent_of(node.pid) for triad in (one, other) for node in triad.nodes} == {pid}
        assert parent_of(pid) == os.getpid()
        assert len(list(Path(f"/proc/{pid}/task").iterdir())) == 1
    assert current_fork_server().pid == pid


def test_a_node_inherits_no_descriptor_of_the_fork_server() -> None:
    """A frozen node could otherwise keep a port in use or the fork server alive."""
    with FakeTriad() as triad:
        control = {
            link.readlink() for link in Path(f"/proc/{current_fork_server().pid}/fd").iterdir()
        }
        for node in triad.nodes:
            assert os.getsid(node.pid or 0) == node.pid
            own = {link.readlink() for link in Path(f"/proc/{node.pid}/fd").iterdir()}
            assert not {
                each for each in own & control if each.name.startswith(("socket:", "pipe:"))
            }


PARENT = """
import sys
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    triad.tertiary.pause()
    print(shared_fork_server().pid, *[node.pid for node in triad.nodes], flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.usefixtures("child_tmpdir")
def test_fork_server_and_nodes_end_with_their_owner(number: signal.Signals) -> None:
    """Holds for each signal and for frozen nodes."""
    with subprocess.Popen(
        [sys.executable, "-c", PARENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as parent:
        assert parent.stdout is not None
        pids = [int(pid) for pid in parent.stdout.readline().split()]
        assert len(pids) == 4
        assert all(map(is_alive, pids))
        parent.send_signal(number)
        wait_until(lambda: not any(map(is_alive, pids)), "fork server and nodes end")


FORKING = """
import os, sys
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    mine = shared_fork_server().pid
    if not os.fork():
        with FakeTriad() as other:
            other.wait_until_serving(10)
            assert shared_fork_server().pid != mine
        sys.exit(0)
    assert os.wait()[1] == 0
    assert shared_fork_server().pid == mine
    triad.primary.kill()
    triad.primary.restart()
    triad.wait_until_serving(10)
    if not os.fork():
        os.read(0, 1)  # outlives its parent and holds copies of its descriptors
        os._exit(0)
    if sys.argv[1] == "killed":
        print(mine, flush=True)
        os.kill(os.getpid(), 9)
print(mine, flush=True)
"""


@pytest.mark.parametrize("end", ["killed", "by itself"])
@pytest.mark.usefixtures("child_tmpdir")
def test_a_forked_program_starts_its_own_fork_server(end: str) -> None:
    """Each fork server ends with its own program, not with a child of it."""
    with subprocess.Popen(
        [sys.executable, "-c", FORKING, end],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdin is not None
        assert parent.stdout is not None
        pid = int(parent.stdout.readline())
        wait_until(lambda: not is_alive(pid), "the fork server ends")
        parent.stdin.close()


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only the superuser may become another"
)
def test_another_user_id_gets_another_fork_server() -> None:
    """One user's process cannot kill processes of another user."""
    pid = current_fork_server().pid
    with as_nobody():
        other = shared_fork_server()  # None if this user may not run this Python
        assert other is None or other.pid != pid
    assert current_fork_server().pid == pid


def test_a_killed_fork_server_ends_its_nodes_and_is_replaced() -> None:
    """Restarted nodes come from the new fork server."""
    with FakeTriad() as triad:
        triad.wait_until_serving(LIMIT_S)
        pid = current_fork_server().pid
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(node.is_running for node in triad.nodes), "the nodes end")
        for node in triad.nodes:
            node.restart()
        triad.wait_until_serving(LIMIT_S)
        assert {parent_of(node.pid) for node in triad.nodes} == {current_fork_server().pid}
        assert current_fork_server().pid != pid


def test_the_exit_code_of_an_ended_node_is_available_to_each_caller() -> None:
    """Also with several callers."""
    own = ForkServer()
    with socket.socket() as listener, open(os.devnull, "wb") as stderr:
        node = own.spawn(stderr.fileno(), listener.fileno())
        assert node.poll() is None
        with pytest.raises(subprocess.TimeoutExpired):
            node.wait(0.0)
        node.stdin.close()  # without settings it ends
        assert node.wait(LIMIT_S) == 0
        assert node.poll() == 0
        killed = own.spawn(stderr.fileno(), listener.fileno())
        killed.kill()
        assert killed.wait(LIMIT_S) == KILLED_EXIT_CODE
        killed.send_signal(signal.SIGKILL)  # must send nothing: the process id may be reused
        assert killed.poll_state_change(os.WSTOPPED)
        with pytest.raises(ForkServerError):
            own.request({"do": "reap", "pid": killed.pid})
        lives = [own.is_alive]  # a failed request does not end it
        own.close()
        assert [*lives, own.is_alive] == [True, False]
        with pytest.raises(ForkServerError):
            own.spawn(stderr.fileno(), listener.fileno())
        for each in (node, killed):
            each.stdin.close()
            each.stdout.close()


def test_without_a_fork_server_a_node_is_started_directly(tmp_path: Path) -> None:
    """The case of every system but Linux, and of a fork server that fails."""
    gone = ForkServer()
    gone.close()
    for find in (lambda: None, lambda: gone):
        port, spawner = ReservedPort("127.0.0.1", 0), SpawnerThread()
        settings = NodeSettings(
            role="primary",
            triad=(port.address,) * 3,
            cluster="c",
            features={},
            heartbeat_s=0.1,
            ttl_s=default_ttl_s(0.1),
            primary_is_master=True,
            folder=str(tmp_path),
            fsync=False,
            software="test",
        )
        node = SubprocessNode(settings, port, spawner=spawner, reaper=None, fork_server=find)
        try:
            node.launch()
            node.wait_ready()
            assert parent_of(node.pid) == os.getpid()
            node.pause()
            node.resume()
        finally:
            node.kill()
            spawner.close()
            port.close()


@contextmanager
def forked_node() -> Iterator[tuple[ForkServer, ForkedProcess]]:
    """Fork a node that waits for its settings; yield the fork server and the node."""
    own = ForkServer()
    with ExitStack() as stack, socket.socket() as listener, open(os.devnull, "wb") as stderr:
        stack.callback(own.close)
        node = own.spawn(stderr.fileno(), listener.fileno())
        stack.enter_context(node.stdin)
        stack.enter_context(node.stdout)
        yield own, node


def test_one_thread_may_poll_a_node_while_another_waits_for_it() -> None:
    """A test may read a triad's state while another thread stops a node."""
    with forked_node() as (_, node), ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(node.wait, LIMIT_S)
        assert {node.poll() for _ in range(10_000)} == {None}
        node.stdin.close()
        assert waiting.result(LIMIT_S) == 0


def open_descriptors() -> set[int]:
    """Return the open descriptors of this process."""
    found = set()
    for number in range(1024):
        with suppress(OSError):
            os.fstat(number)
            found.add(number)
    return found


class Interrupted(Exception):
    """Raised by the signal handler of the test."""


def test_an_interrupted_request_does_not_affect_the_next_one() -> None:
    """Cover Ctrl-C and the alarm of a test's time limit.

    The next node comes from a new fork server and does not get the number of an abandoned node.
    """

    def interrupt(*_: object) -> None:
        raise Interrupted

    def signal_the_request(thread_id: int) -> None:
        wait_until(own._lock.locked, "the request has begun")
        time.sleep(0.1)
        signal.pthread_kill(thread_id, signal.SIGUSR1)

    with forked_node() as (own, node):
        before = signal.signal(signal.SIGUSR1, interrupt)
        os.kill(own.pid, signal.SIGSTOP)  # it must not reply before the interrupt
        timer = threading.Thread(target=signal_the_request, args=(threading.get_ident(),))
        try:
            timer.start()
            with pytest.raises(Interrupted):
                own.request({"do": "changed", "pid": node.pid, "flag": os.WSTOPPED})
        finally:
            timer.join()
            signal.signal(signal.SIGUSR1, before)
        assert not own.is_alive
        node.stdin.close()
        assert (
            node.wait(LIMIT_S) == KILLED_EXIT_CODE
        )  # the fork server that knew the exit code is gone


def test_a_fork_that_fails_without_descriptors_leaks_none() -> None:
    """No end of any pipe stays open."""
    import resource  # not on Windows

    with forked_node() as (own, _), socket.socket() as listener:
        before = open_descriptors()
        free = [number for number in range(1024) if number not in before]
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        for room in range(5):
            resource.setrlimit(resource.RLIMIT_NOFILE, (free[room], limits[1]))
            try:
                with pytest.raises(OSError, match="Too many open files"):
                    own.spawn(2, listener.fileno())
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            assert open_descriptors() == before


PROGRAM = """
import os, pathlib, signal, sys
{habit}
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    triad.wait_until_serving(10)
    mine = shared_fork_server().pid
    stats = [pathlib.Path(f"/proc/{{node.pid}}/stat").read_text() for node in triad.nodes]
    node = triad.tertiary._process._process
    os.kill(node.pid, signal.SIGTERM)
    code = node.wait(10)
print({{int(stat.rpartition(")")[2].split()[1]) for stat in stats}} == {{mine}}, code, flush=True)
"""


@pytest.mark.parametrize(
    "habit",
    [
        pytest.param("signal.signal(signal.SIGCHLD, signal.SIG_IGN)", id="ignores SIGCHLD"),
        pytest.param(
            "signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})",
            id="blocks signals",
        ),
        pytest.param(
            "sys.path[:] = [pathlib.Path('/x'), *(each for each in sys.path if each !="
            " os.getcwd())]",
            id="imports from its working directory",
        ),
        pytest.param(
            "import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (2048, 2048)); held ="
            " [os.dup(2) for _ in range(1100)]",
            id="has many files open",
        ),
        pytest.param(
            "os.close(0), os.close(1), os.dup2(2, 1)", id="has no stdin or stdout of its own"
        ),
    ],
)
def test_nodes_do_not_depend_on_the_process_state_of_their_owner(habit: str) -> None:
    """The fork server starts them, SIGTERM ends them, and their exit code is available."""
    program = PROGRAM.format(habit=habit)
    ran = subprocess.run(
        [sys.executable, "-W", "error", "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=LIMIT_S * 2,
        check=False,
    )
    assert (ran.stdout + ran.stderr).split() == ["True", "0"]


def test_a_command_to_a_dead_node_raises_no_broken_pipe() -> None:
    """A node may die at a failpoint just before it gets a command."""
    with FakeTriad() as triad:
        process, pid = triad.primary._process, triad.primary.pid
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not is_alive(pid), "the node ends")
        process.send("settle", limit_s=1)
        triad.primary.kill()
        triad.primary.restart()
        triad.wait_until_serving(LIMIT_S)


@pytest.mark.parametrize("missing", ["os.pidfd_open", "signal.pidfd_send_signal"])
def test_a_python_without_pidfds_runs_a_triad(missing):
    """It was built for an older Linux, as those of conda are."""
    program = f"""
import os, signal
del {missing}
from fakeserver import FakeTriad
from palclient import checkout
with FakeTriad(features={{"X": 1}}) as triad:
    triad.primary.kill()
    with checkout("X", servers=triad.servername, timeout={LIMIT_S}) as lease:
        print(lease.feature)
"""
    done = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=2 * LIMIT_S,
        check=False,
    )
    assert done.stdout == "X\n", done.stderr
