"""The fork server: a helper process from which all of an application's nodes are forked.

All triads of an application share it, and it exits with the application.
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

WAIT_TIMEOUT_S = 45.0
ROOT = Path(__file__).resolve().parents[3]


def parent_pid(pid: int | None) -> int:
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
    fork_server = shared_fork_server()
    assert fork_server is not None
    return fork_server


def test_all_nodes_are_children_of_one_single_threaded_fork_server() -> None:
    with FakeTriad() as first, FakeTriad() as second:
        server_pid = current_fork_server().pid
        assert {parent_pid(node.pid) for triad in (first, second) for node in triad.nodes} == {
            server_pid
        }
        assert parent_pid(server_pid) == os.getpid()
        assert len(list(Path(f"/proc/{server_pid}/task").iterdir())) == 1
    assert current_fork_server().pid == server_pid


def test_nodes_share_no_socket_or_pipe_with_fork_server() -> None:
    """A frozen node could otherwise keep a port in use or the fork server alive."""
    with FakeTriad() as triad:
        server_files = {
            link.readlink() for link in Path(f"/proc/{current_fork_server().pid}/fd").iterdir()
        }
        for node in triad.nodes:
            assert os.getsid(node.pid or 0) == node.pid  # It leads its own session.

            node_files = {link.readlink() for link in Path(f"/proc/{node.pid}/fd").iterdir()}
            assert not {
                file
                for file in node_files & server_files
                if file.name.startswith(("socket:", "pipe:"))
            }


TRIAD_OWNER_PROGRAM = """
import sys
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    triad.tertiary.pause()
    print(shared_fork_server().pid, *[node.pid for node in triad.nodes], flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("signal_number", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.usefixtures("child_tmpdir")
def test_fork_server_and_nodes_exit_when_owner_is_killed(signal_number: signal.Signals) -> None:
    """The program starts a triad, freezes one node, and prints the fork server and node PIDs."""
    with subprocess.Popen(
        [sys.executable, "-c", TRIAD_OWNER_PROGRAM],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdout is not None
        pids = [int(pid) for pid in parent.stdout.readline().split()]
        assert len(pids) == 4
        assert all(map(is_alive, pids))

        parent.send_signal(signal_number)
        wait_until(lambda: not any(map(is_alive, pids)), "fork server and nodes end")


FORKING_PROGRAM = """
import os, sys
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    server_pid = shared_fork_server().pid
    if not os.fork():
        with FakeTriad() as other:
            other.wait_until_serving(10)
            assert shared_fork_server().pid != server_pid
        sys.exit(0)
    assert os.wait()[1] == 0
    assert shared_fork_server().pid == server_pid
    triad.primary.kill()
    triad.primary.restart()
    triad.wait_until_serving(10)
    if not os.fork():
        os.read(0, 1)  # outlives its parent and holds copies of its descriptors
        os._exit(0)
    if sys.argv[1] == "killed":
        print(server_pid, flush=True)
        os.kill(os.getpid(), 9)
print(server_pid, flush=True)
"""


@pytest.mark.parametrize("exit_mode", ["killed", "by itself"])
@pytest.mark.usefixtures("child_tmpdir")
def test_fork_server_exits_with_owner_despite_surviving_forked_child(exit_mode: str) -> None:
    """A forked child inherits the owner's descriptors, but must not keep its fork server alive.

    The program forks a child that outlives it, prints its fork server's PID, and exits or is
    killed. Before that, it checks that a forked child starts a separate fork server.
    """
    with subprocess.Popen(
        [sys.executable, "-c", FORKING_PROGRAM, exit_mode],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as parent:
        assert parent.stdin is not None
        assert parent.stdout is not None
        server_pid = int(parent.stdout.readline())
        wait_until(lambda: not is_alive(server_pid), "the fork server ends")
        parent.stdin.close()  # Lets the surviving child exit.


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only the superuser may become another"
)
def test_fork_server_is_not_shared_across_user_ids() -> None:
    """One user's process cannot kill processes of another user."""
    pid = current_fork_server().pid
    with as_nobody():
        other = shared_fork_server()  # None if this user may not run this Python
        assert other is None or other.pid != pid
    assert current_fork_server().pid == pid


def test_killed_fork_server_takes_nodes_down_and_is_replaced() -> None:
    with FakeTriad() as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        pid = current_fork_server().pid
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not any(node.is_running for node in triad.nodes), "the nodes end")
        for node in triad.nodes:
            node.restart()
        triad.wait_until_serving(WAIT_TIMEOUT_S)

        assert {parent_pid(node.pid) for node in triad.nodes} == {current_fork_server().pid}
        assert current_fork_server().pid != pid


def test_forked_process_reports_exit_code_like_popen() -> None:
    """The fork server's process handle must be usable in place of a ``subprocess.Popen``.

    One node exits normally, and another is killed. Then the fork server itself is closed.
    """
    fork_server = ForkServer()
    with socket.socket() as listener, open(os.devnull, "wb") as stderr:
        node = fork_server.spawn(stderr.fileno(), listener.fileno())
        assert node.poll() is None

        with pytest.raises(subprocess.TimeoutExpired):
            node.wait(0.0)

        node.stdin.close()  # A node exits if stdin closes before it gets its settings.
        assert node.wait(WAIT_TIMEOUT_S) == 0
        assert node.poll() == 0

        killed_node = fork_server.spawn(stderr.fileno(), listener.fileno())
        killed_node.kill()
        assert killed_node.wait(WAIT_TIMEOUT_S) == KILLED_EXIT_CODE

        killed_node.send_signal(signal.SIGKILL)  # must send nothing: the process id may be reused
        # Waiting for it to be suspended must not hang: an exit also counts as a state change.
        assert killed_node.poll_state_change(os.WSTOPPED)

        # Reaping it twice fails, but only close() stops the fork server.
        with pytest.raises(ForkServerError):
            fork_server.request({"do": "reap", "pid": killed_node.pid})
        assert fork_server.is_alive is True

        fork_server.close()
        assert fork_server.is_alive is False

        with pytest.raises(ForkServerError):
            fork_server.spawn(stderr.fileno(), listener.fileno())

        for process in (node, killed_node):
            process.stdin.close()
            process.stdout.close()


def test_node_starts_as_direct_child_without_working_fork_server(tmp_path: Path) -> None:
    """Only Linux has a fork server, and even there it can fail."""
    closed_server = ForkServer()
    closed_server.close()
    for get_fork_server in (lambda: None, lambda: closed_server):
        port = ReservedPort("127.0.0.1", 0)
        spawner = SpawnerThread()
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
        node = SubprocessNode(
            settings, port, spawner=spawner, reaper=None, fork_server=get_fork_server
        )
        try:
            node.launch()
            node.wait_ready()
            assert parent_pid(node.pid) == os.getpid()

            # Suspending and resuming must work without the fork server too.
            node.pause()
            node.resume()
        finally:
            node.kill()
            spawner.close()
            port.close()


@contextmanager
def forked_node() -> Iterator[tuple[ForkServer, ForkedProcess]]:
    """Fork a node that waits for its settings; yield the fork server and the node."""
    fork_server = ForkServer()
    with ExitStack() as stack, socket.socket() as listener, open(os.devnull, "wb") as stderr:
        stack.callback(fork_server.close)
        node = fork_server.spawn(stderr.fileno(), listener.fileno())
        stack.enter_context(node.stdin)
        stack.enter_context(node.stdout)
        yield fork_server, node


def test_node_can_be_polled_while_another_thread_waits_for_it() -> None:
    """A test may read a triad's state while another thread stops a node."""
    with forked_node() as (_, node), ThreadPoolExecutor(1) as pool:
        wait_future = pool.submit(node.wait, WAIT_TIMEOUT_S)
        assert {node.poll() for _ in range(10_000)} == {None}
        node.stdin.close()
        assert wait_future.result(WAIT_TIMEOUT_S) == 0


def open_descriptors() -> set[int]:
    """Return the open descriptors of this process."""
    descriptors = set()
    for fd in range(1024):
        with suppress(OSError):
            os.fstat(fd)
            descriptors.add(fd)
    return descriptors


class SignalInterruptError(Exception):
    """Raised by the signal handler of the test."""


def test_interrupted_request_shuts_down_fork_server() -> None:
    """Ctrl-C or a test timeout can interrupt a request.

    If the fork server were reused, the next request would read the abandoned response.
    """

    def interrupt(*_: object) -> None:
        raise SignalInterruptError

    def signal_during_request(thread_id: int) -> None:
        wait_until(fork_server._lock.locked, "the request has begun")
        time.sleep(0.1)
        signal.pthread_kill(thread_id, signal.SIGUSR1)

    with forked_node() as (fork_server, node):
        previous_handler = signal.signal(signal.SIGUSR1, interrupt)
        os.kill(fork_server.pid, signal.SIGSTOP)  # it must not reply before the interrupt
        signal_thread = threading.Thread(
            target=signal_during_request, args=(threading.get_ident(),)
        )
        try:
            signal_thread.start()
            with pytest.raises(SignalInterruptError):
                fork_server.request({"do": "changed", "pid": node.pid, "flag": os.WSTOPPED})
        finally:
            signal_thread.join()
            signal.signal(signal.SIGUSR1, previous_handler)

        assert not fork_server.is_alive

        node.stdin.close()
        # The real exit code was lost with the fork server.
        assert node.wait(WAIT_TIMEOUT_S) == KILLED_EXIT_CODE


def test_spawn_failing_at_descriptor_limit_leaks_no_descriptors() -> None:
    import resource  # not on Windows

    with forked_node() as (fork_server, _), socket.socket() as listener:
        open_before = open_descriptors()
        free_fds = [fd for fd in range(1024) if fd not in open_before]
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)

        # Allow 0 to 4 more descriptors, so that spawn() fails at each of its steps.
        for available_count in range(5):
            resource.setrlimit(resource.RLIMIT_NOFILE, (free_fds[available_count], limits[1]))
            try:
                with pytest.raises(OSError, match="Too many open files"):
                    fork_server.spawn(2, listener.fileno())
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, limits)
            assert open_descriptors() == open_before


UNUSUAL_OWNER_PROGRAM = """
import os, pathlib, signal, sys
{setup_code}
from fakeserver import FakeTriad
from fakeserver.backends.fork_server import shared_fork_server
with FakeTriad() as triad:
    triad.wait_until_serving(10)
    server_pid = shared_fork_server().pid
    stats = [pathlib.Path(f"/proc/{{node.pid}}/stat").read_text() for node in triad.nodes]
    node = triad.tertiary._process._process
    os.kill(node.pid, signal.SIGTERM)
    code = node.wait(10)
parent_pids = {{int(stat.rpartition(")")[2].split()[1]) for stat in stats}}
print(parent_pids == {{server_pid}}, code, flush=True)
"""


@pytest.mark.parametrize(
    "setup_code",
    [
        pytest.param("signal.signal(signal.SIGCHLD, signal.SIG_IGN)", id="ignores SIGCHLD"),
        pytest.param(
            "signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})",
            id="blocks signals",
        ),
        pytest.param(
            "sys.path[:] = [pathlib.Path('/x'), *(path for path in sys.path if path !="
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
def test_fork_server_works_despite_unusual_owner_process_state(setup_code: str) -> None:
    """Nodes must fork and exit cleanly whatever signal, path or descriptor state the owner has.

    The program sets that state with ``setup_code``, starts a triad, and sends SIGTERM to one node.
    """
    program = UNUSUAL_OWNER_PROGRAM.format(setup_code=setup_code)
    result = subprocess.run(
        [sys.executable, "-W", "error", "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=WAIT_TIMEOUT_S * 2,
        check=False,
    )
    # It prints whether all nodes came from the fork server, and that node's exit code.
    assert (result.stdout + result.stderr).split() == ["True", "0"]


def test_command_to_dead_node_does_not_raise_broken_pipe() -> None:
    """A node may die at a failpoint just before it gets a command."""
    with FakeTriad() as triad:
        process = triad.primary._process
        pid = triad.primary.pid
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not is_alive(pid), "the node ends")
        process.send("settle", limit_s=1)  # An arbitrary command, which must not raise.
        # The node can still be cleaned up and restarted.
        triad.primary.kill()
        triad.primary.restart()
        triad.wait_until_serving(WAIT_TIMEOUT_S)


@pytest.mark.parametrize("missing_function", ["os.pidfd_open", "signal.pidfd_send_signal"])
def test_triad_works_on_python_without_pidfd_support(missing_function):
    """Builds for older Linux versions, such as conda's, do not have these functions."""
    program = f"""
import os, signal
del {missing_function}
from fakeserver import FakeTriad
from palclient import checkout
with FakeTriad(features={{"X": 1}}) as triad:
    triad.primary.kill()
    with checkout("X", servers=triad.servername, timeout={WAIT_TIMEOUT_S}) as lease:
        print(lease.feature)
"""
    result = subprocess.run(
        [sys.executable, "-c", program],
        capture_output=True,
        text=True,
        timeout=2 * WAIT_TIMEOUT_S,
        check=False,
    )
    assert result.stdout == "X\n", result.stderr
