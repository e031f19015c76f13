"""Test what happens to seats when processes fork, get signals, stop and continue.

Seats are counted at the servers.

Each program runs as a child process and prints its state. No test sleeps.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.processes.children import (
    FAST_HEARTBEAT_S,
    SLOW_HEARTBEAT_S,
    WAIT_FOR_STDIN_CODE,
    WAIT_TIMEOUT_S,
    PythonProcess,
    wait_until,
)
from tests.support.stubs import faulty_servers
from tests.support.stubs.scripted_nodes import StubMaster

if sys.platform == "win32":
    pytest.skip("POSIX only: fork and signals", allow_module_level=True)

pytestmark = [pytest.mark.long, pytest.mark.real]


@pytest.fixture(scope="module")
def triad() -> Iterator[FakeTriad]:
    """Share a triad; each test returns its seats."""
    with FakeTriad(features={"X": 40}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


FORKING = {
    "PYTHONWARNINGS": "ignore::DeprecationWarning"
}  # since 3.12, Python warns of forks in multithreaded programs


def in_use(triad: FakeTriad) -> int:
    """Return the seats in use as reported by the master."""
    return int(triad.usage()["features"][0]["in_use"])


# --- fork -----------------------------------------------------------------------------------------

FORK = """
import os, sys
from palclient import Client, LeaseForked, LeaseState
client = Client(sys.argv[1])
lease = client.checkout("X")
child = os.fork()
if child == 0:
    code = 1
    try:
        assert (lease.state, lease.valid, lease.expires_in()) == (LeaseState.FOREIGN, False, 0.0)
        assert lease.wait_lost(5)
        try:
            lease.ensure_held()
        except LeaseForked as error:
            assert error.advice
        lease.checkin()
        del lease
        with client.checkout("X") as own:
            assert own.valid and client.usage()[0].in_use == 2
            print("child holds", own.id, flush=True)
            sys.stdin.readline()
        client.close()
        code = 0
    finally:
        os._exit(code)
assert os.waitpid(child, 0)[1] == 0
assert lease.state is LeaseState.HELD and client.usage()[0].in_use == 1
lease.checkin()
print("parent is done", flush=True)
"""


def test_a_forked_child_owns_no_lease_and_can_check_out(triad: FakeTriad) -> None:
    """Leases are FOREIGN in the child, and returning them is a no-op there.

    Parent and child do not affect each other.
    """
    with PythonProcess(FORK, triad.servername, environment=FORKING) as program:
        own = program.wait_for_line("child holds").split()[-1]
        holders = triad.usage()["features"][0]["holders"]
        assert {holder["id"] for holder in holders} > {own}
        assert len({holder["holder"]["pid"] for holder in holders}) == 2
        program.send_line()
        program.wait_for_line("parent is done")
        assert program.wait_for_exit() == 0
        assert program.stderr == ""
    assert in_use(triad) == 0


FORK_IN_THE_MIDDLE = """
import os, signal, sys, threading, traceback
from palclient import checkout
from palclient.client.client import default_client
from palclient.client.default_clients import _default_mutex
lease = checkout("X", servers=sys.argv[1])
session = lease._session
is_held, is_over = threading.Event(), threading.Event()

def hold():
    home = default_client(servers=sys.argv[1])._provider
    events = session.pool.events
    with home.pool_ref.mutex.lock, _default_mutex.lock, events.condition_lock, session.leases.lock:
        is_held.set()
        is_over.wait()

thread = threading.Thread(target=hold)
thread.start()
is_held.wait()
child = os.fork()
if child == 0:
    code = 1
    try:
        signal.alarm(10)  # ends a child that hangs
        descriptors = [os.path.join("/proc/self/fd", name) for name in os.listdir("/proc/self/fd")]
        targets = [os.readlink(one) for one in descriptors if os.path.lexists(one)]
        assert not [target for target in targets if target.startswith("socket:")]
        assert lease.wait_lost(1)
        lease.checkin()
        with checkout("X", servers=sys.argv[1]) as own:
            own.ensure_held()
        code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(code)
status = os.waitpid(child, 0)[1]
is_over.set()
thread.join()
lease.ensure_held()
lease.checkin()
print("child ended with", status, flush=True)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="open descriptors are looked up in /proc")
def test_a_child_forked_while_all_locks_are_held_works(
    triad: FakeTriad,
) -> None:
    """After fork, the child uses no lock and no socket of its parent."""
    with PythonProcess(FORK_IN_THE_MIDDLE, triad.servername, environment=FORKING) as program:
        program.wait_for_line("child ended with")
        assert program.wait_for_exit() == 0
        assert program.stderr == ""
    assert program.stdout_lines == ["child ended with 0"]


PRE_FORK = """
import os, sys, threading
from palclient import Client
servername, rounds = sys.argv[1], int(sys.argv[2])
client = Client(servername)
kept = client.checkout("X")
is_over = threading.Event()

def churn():
    while not is_over.is_set():
        with client.checkout("X"):
            pass

# Let forks happen while locks are held and requests are pending.
busy = [threading.Thread(target=churn) for _ in range(3)]
for thread in busy:
    thread.start()
for _ in range(rounds):
    workers = []
    for _ in range(8):
        worker = os.fork()
        if worker == 0:
            code = 1
            try:
                with client.checkout("X", timeout=10) as lease:
                    lease.ensure_held()
                client.close()
                code = 0
            finally:
                os._exit(code)
        workers.append(worker)
    ends = [os.waitpid(worker, 0)[1] for worker in workers]
    assert ends == [0] * 8, ends
is_over.set()
for thread in busy:
    thread.join()
kept.ensure_held()
kept.checkin()
print("in use", client.usage()[0].in_use, flush=True)
"""


@pytest.mark.parametrize(
    "rounds", [2, pytest.param(200, marks=[pytest.mark.slow, pytest.mark.timeout(300)])]
)
def test_a_server_of_eight_forked_workers_never_hangs(rounds: int, triad: FakeTriad) -> None:
    """A pre-fork server with eight workers, 200 rounds.

    Threads of the parent use the same client meanwhile.
    """
    with PythonProcess(PRE_FORK, triad.servername, str(rounds), environment=FORKING) as program:
        assert program.wait_for_exit(timeout_s=WAIT_TIMEOUT_S + rounds) == 0, program.stderr
        assert program.stdout_lines == ["in use 0"]
        assert program.stderr == ""


MULTIPROCESSING = """
import multiprocessing, sys
from palclient import checkout

def work(servername):
    globals()["forgotten"] = checkout("X", servers=servername)

if __name__ == "__main__":
    process = multiprocessing.get_context("fork").Process(target=work, args=(sys.argv[1],))
    process.start()
    process.join()
    print("ended with", process.exitcode, flush=True)
    sys.stdin.readline()
"""


def test_a_multiprocessing_child_returns_its_seats_at_exit(triad: FakeTriad) -> None:
    """Returns on exit.

    Such a process skips the interpreter's exit handlers, including those of its parent.
    """
    with PythonProcess(MULTIPROCESSING, triad.servername, environment=FORKING) as program:
        program.wait_for_line("ended with 0")
        assert in_use(triad) == 0
        program.send_line()
        assert program.wait_for_exit() == 0
        assert program.stderr == ""


SLOW_SOCKETS = """
import os, socket, sys, threading
from palclient import Client

class Slow(socket.socket):
    def __init__(self, *arguments, **more):
        super().__init__(*arguments, **more)
        if threading.current_thread() is not threading.main_thread():
            made.release()
            threading.Event().wait(0.1)

made = threading.Semaphore(0)
socket.socket = Slow
with Client(sys.argv[1]) as client:
    leases = []
    thread = threading.Thread(target=lambda: leases.append(client.checkout("X", timeout=60)))
    thread.start()
    # The checkout's connection and both ends of the renewal thread's wakeup socket pair.
    for _ in range(3):
        made.acquire()
        child = os.fork()
        if child == 0:
            socket.socket = Slow.__base__
            client.checkout("X", timeout=60).checkin()
            client.close()
            os._exit(0)
        print("child:", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
    thread.join()
    leases[0].ensure_held()
"""


ORPHANING = """
import multiprocessing, sys, threading
from tests.support.processes.children import hold_until_lost

context = multiprocessing.get_context(sys.argv[2])
context.Process(target=hold_until_lost, args=(sys.argv[1],)).start()
threading.Event().wait(60)
"""


@pytest.mark.parametrize(
    "method",
    [
        "fork",
        pytest.param("forkserver", marks=pytest.mark.slow),
        pytest.param("spawn", marks=pytest.mark.slow),
    ],
)
def test_the_worker_of_a_killed_parent_returns_its_seats(method: str) -> None:
    """Workers outlive a parent that is killed, and wait for work for ever."""
    with FakeTriad(features={"F": 1}, in_process=True) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        with PythonProcess(ORPHANING, triad.servername, method) as parent:
            parent.wait_for_line("held")
            assert in_use(triad) == 1
            parent.process.kill()
            wait_until(lambda: in_use(triad) == 0, "the worker returns its seat")


ORPHANED_EARLY = """
import multiprocessing, os, sys, threading
from tests.support.processes.children import hold_until_lost, wait_until

def has_ended(number):
    try:
        os.kill(number, 0)
    except ProcessLookupError:
        return True
    return False

def work(servername, parent, is_over):
    wait_until(lambda: has_ended(parent), "the parent has ended")
    hold_until_lost(servername)
    is_over.set()

context = multiprocessing.get_context("fork")
is_over = context.Event()
context.Process(target=work, args=(sys.argv[1], os.getpid(), is_over)).start()
# Inherits the sentinel of the first, which tells nothing while this one lives.
context.Process(target=is_over.wait, args=(60,)).start()
print("started", flush=True)
threading.Event().wait(60)
"""


def test_a_worker_that_checks_out_after_its_parent_was_killed_returns_its_seat() -> None:
    """A pool has tasks in its queue, which the workers still run."""
    with FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        with PythonProcess(ORPHANED_EARLY, triad.servername) as parent:
            parent.wait_for_line("started")
            parent.process.kill()
            parent.process.wait(WAIT_TIMEOUT_S)
            parent.wait_for_line("held")
            wait_until(lambda: in_use(triad) == 0, "the worker returns its seat")


@pytest.mark.skipif(sys.platform != "linux", reason="open descriptors are looked up in /proc")
def test_a_child_forked_during_socket_creation_and_its_parent_both_get_seats(
    triad: FakeTriad,
) -> None:
    """The child inherits a socket that is still connecting, and must leave it alone."""
    with PythonProcess(SLOW_SOCKETS, triad.servername, environment=FORKING) as program:
        assert program.wait_for_exit() == 0
        assert program.stderr == ""
    assert program.stdout_lines == ["child: 0"] * 3


# --- signals --------------------------------------------------------------------------------------

HOLD_AND_WAIT = f"""
import signal, sys, time
from palclient import Client, ClientClosed, install_signal_handlers

def before(number, frame):
    print("the application's own", signal.Signals(number).name, flush=True)
    try:
        client.checkout("X")
    except ClientClosed:
        print("closed", flush=True)

mode = sys.argv[2]
if mode == "handler":
    signal.signal(signal.SIGTERM, before)
if mode == "ignored":
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
install_signal_handlers()
install_signal_handlers()
client = Client(sys.argv[1])
leases = [client.checkout("X") for _ in range(2)]
print("held", flush=True)
{WAIT_FOR_STDIN_CODE}
print("goes on", leases[0].state.value, flush=True)
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_that_ends_the_process_returns_all_seats_first(
    number: signal.Signals, triad: FakeTriad
) -> None:
    """API: install_signal_handlers; the process still ends by the same signal."""
    with PythonProcess(HOLD_AND_WAIT, triad.servername, "default") as program:
        program.wait_for_line("held")
        assert in_use(triad) == 2
        program.process.send_signal(number)
        assert program.wait_for_exit() == -number
        assert program.stderr == ""
        assert in_use(triad) == 0


def test_the_applications_signal_handler_runs_after_the_seats_are_returned(
    triad: FakeTriad,
) -> None:
    """API: the previous handler then runs; its calls of a closed client raise, not block."""
    with PythonProcess(HOLD_AND_WAIT, triad.servername, "handler") as program:
        program.wait_for_line("held")
        program.process.send_signal(signal.SIGTERM)
        program.wait_for_line("the application's own SIGTERM")
        assert in_use(triad) == 0
        program.wait_for_line("closed")
        program.process.send_signal(signal.SIGTERM)
        program.wait_for_line("the application's own SIGTERM")
        program.send_line()
        assert program.wait_for_line("goes on") == "goes on returned"
        assert program.wait_for_exit() == 0
        assert program.stderr == ""


def test_a_signal_that_the_process_ignores_stays_ignored(triad: FakeTriad) -> None:
    """As under nohup, the program continues and keeps its seats."""
    with PythonProcess(HOLD_AND_WAIT, triad.servername, "ignored") as program:
        program.wait_for_line("held")
        program.process.send_signal(signal.SIGHUP)
        program.send_line()
        assert program.wait_for_line("goes on") == "goes on held"
        assert program.wait_for_exit() == 0
        assert program.stderr == ""
    assert in_use(triad) == 0


IN_THE_MIDDLE = """
import signal, sys
from palclient import Client, install_signal_handlers
install_signal_handlers()
client = Client(sys.argv[1])
client.checkout("X").checkin()
lease = client.checkout("X")
leases = client._provider.open().leases
with leases.lock:  # a signal may arrive while the client holds this lock
    print("held", flush=True)
    sys.stdin.readline()
    print("done", flush=True)
sys.stdin.readline()
"""


@pytest.mark.slow
def test_a_signal_during_a_locked_section_returns_the_seats_afterwards(
    triad: FakeTriad,
) -> None:
    """The handler may interrupt the holder of the lock that a return needs.

    It must neither deadlock nor skip the return.
    """
    with PythonProcess(IN_THE_MIDDLE, triad.servername) as program:
        program.wait_for_line("held")
        program.process.send_signal(signal.SIGTERM)
        program.send_line()
        program.wait_for_line("done")
        assert program.wait_for_exit() == -signal.SIGTERM
        assert program.stderr == ""
        assert in_use(triad) == 0


def test_a_signal_ends_the_process_despite_silent_servers() -> None:
    """API: install_signal_handlers; returning the seats has a time limit."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(HOLD_AND_WAIT, f"{server.port}@127.0.0.1", "default") as program,
    ):
        program.wait_for_line("held")
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        program.process.send_signal(signal.SIGTERM)
        assert program.wait_for_exit() == -signal.SIGTERM


IDLE_IN_C = """
import ctypes, signal, sys, types
from palclient import Client, install_signal_handlers
app = sys.modules["PySide6"] = types.SimpleNamespace()  # a stand-in for Qt
install_signal_handlers()
lease = Client(sys.argv[1]).checkout("X")
mutex = ctypes.create_string_buffer(256)  # zeros are an unlocked pthread mutex
libc = ctypes.CDLL(None)
libc.pthread_mutex_lock(mutex)
app.exec = libc.pthread_mutex_lock
print("held", flush=True)
app.exec(mutex)  # blocks forever: no signal interrupts it, and no Python code runs
"""


@pytest.mark.skipif(sys.platform != "linux", reason="an uninterruptible wait as Linux has it")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_a_signal_ends_a_program_blocked_in_c_code(
    number: signal.Signals, triad: FakeTriad
) -> None:
    """Qt's event loop runs no Python code while idle."""
    with PythonProcess(IDLE_IN_C, triad.servername) as program:
        program.wait_for_line("held")
        assert in_use(triad) == 1
        stat = Path(f"/proc/{program.process.pid}/stat")
        wait_until(lambda: stat.read_text().rpartition(") ")[2].startswith("S"), "it waits in C")
        program.process.send_signal(number)
        assert program.wait_for_exit() == -number
        assert program.stderr == ""
        assert in_use(triad) == 0


INTERRUPTED = """
import sys, time
from palclient import Client, install_signal_handlers
install_signal_handlers()
try:
    with Client(sys.argv[1]).checkout("X"):
        print("held", flush=True)
        for _ in range(6000):
            time.sleep(0.01)
except KeyboardInterrupt:
    print("interrupted", flush=True)
    sys.stdin.readline()
"""


INTERRUPTED_TASK = """
import asyncio, sys
from palclient import acheckout, install_signal_handlers
install_signal_handlers()
async def main():
    async with acheckout("X", servers=sys.argv[1]):
        print("held", flush=True)
        for _ in range(6000):
            await asyncio.sleep(0.01)
try:
    asyncio.run(main())
except KeyboardInterrupt:
    print("interrupted", flush=True)
    sys.stdin.readline()
"""


@pytest.mark.parametrize("source", [INTERRUPTED, INTERRUPTED_TASK])
def test_ctrl_c_still_raises_keyboard_interrupt(source: str, triad: FakeTriad) -> None:
    """API: install_signal_handlers changes nothing where Python code runs."""
    with PythonProcess(source, triad.servername) as program:
        program.wait_for_line("held")
        program.process.send_signal(signal.SIGINT)
        program.wait_for_line("interrupted")
        assert in_use(triad) == 0
        program.send_line()
        assert program.wait_for_exit() == 0
        assert program.stderr == ""


INTERRUPTED_TWICE = """
import hashlib, os, signal, sys, threading
from palclient import Client, install_signal_handlers
install_signal_handlers()
lease = Client(sys.argv[1]).checkout("X")

def interrupt():
    for _ in range(2):
        threading.Event().wait(0.1)
        os.kill(os.getpid(), signal.SIGINT)

thread = threading.Thread(target=interrupt)
thread.start()
try:
    # One long call of C code: Python calls its handler once, for both signals.
    hashlib.pbkdf2_hmac("sha256", b"", b"", 2_000_000)
    thread.join()
except KeyboardInterrupt:
    # Idle for longer than the signal thread waits for a handler.
    threading.Event().wait(0.6)
    print(lease.state.value, flush=True)
"""


def test_a_program_that_handles_two_quick_interrupts_lives_on(triad: FakeTriad) -> None:
    """api, install_signal_handlers: only a program that runs no Python code is ended."""
    with PythonProcess(INTERRUPTED_TWICE, triad.servername) as program:
        program.wait_for_line("held")
        assert program.wait_for_exit() == 0
        assert program.stderr == ""


FORKED = """
import os, signal, sys, time
from palclient import Client, install_signal_handlers
install_signal_handlers()
lease = Client(sys.argv[1]).checkout("X")
child = os.fork()
if not child:
    # Not signal.pause(), which would sleep for ever after a signal that comes just before it.
    for _ in range(6000):
        time.sleep(0.01)
    os._exit(1)
print("held", flush=True)
sys.stdin.readline()
os.kill(child, signal.SIGTERM)
print("child ended by", -os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
sys.stdin.readline()
print(lease.state.value, flush=True)
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_a_signal_to_a_forked_child_does_not_affect_its_parent(triad: FakeTriad) -> None:
    """Only the parent may use the interpreter's wakeup descriptor for signals."""
    with PythonProcess(FORKED, triad.servername, environment=FORKING) as program:
        program.wait_for_line("held")
        program.send_line()
        assert program.wait_for_line("child ended") == f"child ended by {signal.SIGTERM}"
        program.send_line()
        program.wait_for_line("held")
        assert program.wait_for_exit() == 0
        assert program.stderr == ""
    assert in_use(triad) == 0


# --- stopped, and going on ------------------------------------------------------------------------

SAY_EVENTS = """
import sys
from palclient import Client
client = Client(sys.argv[1], on_event=lambda event: print(event, flush=True))
with client.checkout("X") as lease:
    print("held", flush=True)
    sys.stdin.readline()
    print(lease.state.value, flush=True)
"""


@pytest.mark.slow
def test_a_resumed_process_renews_its_leases_on_new_connections() -> None:
    """After a delay of more than 2 s, drop all connections and renew first."""
    master = StubMaster(ttl_s=b"9.0")
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(SAY_EVENTS, f"{server.port}@127.0.0.1") as program,
    ):
        program.wait_for_line("held")
        program.process.send_signal(signal.SIGSTOP)
        stopped_at, before = time.monotonic(), len(master.request_log)
        wait_until(
            lambda: time.monotonic() > stopped_at + 5.5,
            "the renewal (due within 3 s) is more than 2 s overdue",
        )
        program.process.send_signal(signal.SIGCONT)
        gap_s = float(program.wait_for_line("Resumed(gap_s=").partition("=")[2].rstrip(")"))
        assert gap_s > 2
        wait_until(lambda: len(master.request_log) > before, "something is asked")
        visit, _, target = master.request_log[before]
        assert target == "/v1/renewals"
        assert visit > 0
        program.wait_for_line("Recovered(")  # it was overdue until the reply arrived
        program.send_line()
        program.wait_for_line("held")
        assert program.wait_for_exit() == 0
        assert program.stderr == ""


# --- without its descriptors ----------------------------------------------------------------------

CLOSE_ALL = """
import os, select, sys
from palclient import Client
if sys.argv[2] == "select":
    del select.poll
client = Client(sys.argv[1])
lease = client.checkout("X")

def wait_for_renewals(number):
    until = client.counters.renewals + number
    while client.counters.renewals < until:
        assert not lease.wait_lost(0.01)

# Then no thread is just opening or closing a socket.
wait_for_renewals(1)
os.closerange(3, 256)
files = [os.open(os.devnull, os.O_RDONLY) for _ in range(16)]
wait_for_renewals(4)
lease.checkin()
client.close()
for file in files:
    os.fstat(file)
"""


@pytest.mark.parametrize("waiting", ["poll", "select"])
def test_a_lease_survives_that_the_program_closes_all_descriptors(waiting: str) -> None:
    """As programs do that become daemons.  The files that they open then are not closed."""
    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with PythonProcess(CLOSE_ALL, triad.servername, waiting) as program:
            assert program.wait_for_exit() == 0
            assert program.stderr == ""
        assert in_use(triad) == 0
