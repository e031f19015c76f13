"""What happens to seats when an application forks, receives a signal or is suspended.

Each application runs in a child process and prints its progress. Seats are counted on the server.
"""

from __future__ import annotations

import os
import re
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
    """A fake triad shared by this module's tests, each of which must release its seats."""
    with FakeTriad(features={"X": 40}, heartbeat_s=SLOW_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


# Since 3.12, Python warns about forking a multithreaded process.
IGNORE_FORK_WARNING = {"PYTHONWARNINGS": "ignore::DeprecationWarning"}


def seats_in_use(triad: FakeTriad) -> int:
    """Return the seats in use as reported by the master."""
    return int(triad.usage()["features"][0]["in_use"])


# --- fork -----------------------------------------------------------------------------------------

FORK_PROGRAM = """
import os, sys
from palclient import Client, LeaseForked, LeaseState
client = Client(sys.argv[1])
lease = client.checkout("X")
child = os.fork()
if child == 0:
    exit_code = 1
    try:
        assert (lease.state, lease.valid, lease.expires_in()) == (LeaseState.FOREIGN, False, 0.0)
        assert lease.wait_lost(5)
        try:
            lease.ensure_held()
        except LeaseForked as error:
            assert error.advice
        else:
            raise AssertionError("ensure_held did not raise LeaseForked")
        lease.checkin()
        del lease
        with client.checkout("X") as child_lease:
            assert child_lease.valid and client.usage()[0].in_use == 2
            print("child holds", child_lease.id, flush=True)
            sys.stdin.readline()
        client.close()
        exit_code = 0
    finally:
        os._exit(exit_code)
assert os.waitpid(child, 0)[1] == 0
assert lease.state is LeaseState.HELD and client.usage()[0].in_use == 1
lease.checkin()
print("parent is done", flush=True)
"""


def test_forked_child_does_not_inherit_lease_and_can_check_out(triad: FakeTriad) -> None:
    """The child asserts that the parent's lease is FOREIGN. Checking it in there has no effect."""
    with PythonProcess(
        FORK_PROGRAM, triad.servername, environment=IGNORE_FORK_WARNING
    ) as application:
        child_lease_id = application.wait_for_line("child holds").split()[-1]
        holders = triad.usage()["features"][0]["holders"]
        # The server lists the child's own seat besides the parent's, under separate PIDs.
        assert {holder["id"] for holder in holders} > {child_lease_id}
        assert len({holder["holder"]["pid"] for holder in holders}) == 2

        application.send_line()
        application.wait_for_line("parent is done")
        assert application.wait_for_exit() == 0
        assert application.stderr == ""
    assert seats_in_use(triad) == 0


FORK_WITH_LOCKS_HELD_PROGRAM = """
import os, signal, sys, threading, traceback
from palclient import checkout
from palclient.client.client import default_client
from palclient.client.default_clients import _default_mutex
lease = checkout("X", servers=sys.argv[1])
session = lease._session
locks_held, child_exited = threading.Event(), threading.Event()

def hold_locks():
    provider = default_client(servers=sys.argv[1])._provider
    events = session.pool.events
    with (
        provider.pool_ref.mutex.lock, _default_mutex.lock,
        events.condition_lock, session.leases.lock,
    ):
        locks_held.set()
        child_exited.wait()

thread = threading.Thread(target=hold_locks)
thread.start()
locks_held.wait()
child = os.fork()
if child == 0:
    exit_code = 1
    try:
        signal.alarm(10)  # kills a child that hangs
        descriptors = [os.path.join("/proc/self/fd", name) for name in os.listdir("/proc/self/fd")]
        targets = [os.readlink(path) for path in descriptors if os.path.lexists(path)]
        assert not [target for target in targets if target.startswith("socket:")]
        assert lease.wait_lost(1)
        lease.checkin()
        with checkout("X", servers=sys.argv[1]) as child_lease:
            child_lease.ensure_held()
        exit_code = 0
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(exit_code)
status = os.waitpid(child, 0)[1]
child_exited.set()
thread.join()
lease.ensure_held()
lease.checkin()
print("child ended with", status, flush=True)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="open descriptors are looked up in /proc")
def test_child_forked_while_locks_are_held_can_check_out(
    triad: FakeTriad,
) -> None:
    """Another thread holds palclient's locks. The child must use no inherited lock or socket."""
    with PythonProcess(
        FORK_WITH_LOCKS_HELD_PROGRAM, triad.servername, environment=IGNORE_FORK_WARNING
    ) as application:
        application.wait_for_line("child ended with")
        assert application.wait_for_exit() == 0
        assert application.stderr == ""
    assert application.stdout_lines == ["child ended with 0"]


PREFORK_PROGRAM = """
import os, sys, threading
from palclient import Client
servername, rounds = sys.argv[1], int(sys.argv[2])
client = Client(servername)
parent_lease = client.checkout("X")
stop = threading.Event()

def churn():
    while not stop.is_set():
        with client.checkout("X"):
            pass

# Let forks happen while locks are held and requests are pending.
threads = [threading.Thread(target=churn) for _ in range(3)]
for thread in threads:
    thread.start()
for _ in range(rounds):
    workers = []
    for _ in range(8):
        worker = os.fork()
        if worker == 0:
            exit_code = 1
            try:
                with client.checkout("X", timeout=10) as lease:
                    lease.ensure_held()
                client.close()
                exit_code = 0
            finally:
                os._exit(exit_code)
        workers.append(worker)
    statuses = [os.waitpid(worker, 0)[1] for worker in workers]
    assert statuses == [0] * 8, statuses
stop.set()
for thread in threads:
    thread.join()
parent_lease.ensure_held()
parent_lease.checkin()
print("in use", client.usage()[0].in_use, flush=True)
"""


@pytest.mark.parametrize(
    "rounds", [2, pytest.param(200, marks=[pytest.mark.slow, pytest.mark.timeout(300)])]
)
def test_prefork_workers_check_out_without_hanging(rounds: int, triad: FakeTriad) -> None:
    """Each round forks eight workers, while the parent's threads keep using the same client."""
    with PythonProcess(
        PREFORK_PROGRAM, triad.servername, str(rounds), environment=IGNORE_FORK_WARNING
    ) as application:
        assert application.wait_for_exit(timeout_s=WAIT_TIMEOUT_S + rounds) == 0, application.stderr
        assert application.stdout_lines == ["in use 0"]
        assert application.stderr == ""


WORKER_WITHOUT_CHECKIN_PROGRAM = """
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


def test_multiprocessing_worker_releases_seats_at_exit(triad: FakeTriad) -> None:
    """Such a worker skips ``atexit`` handlers, including those inherited from its parent."""
    with PythonProcess(
        WORKER_WITHOUT_CHECKIN_PROGRAM, triad.servername, environment=IGNORE_FORK_WARNING
    ) as application:
        application.wait_for_line("ended with 0")
        assert seats_in_use(triad) == 0
        application.send_line()
        assert application.wait_for_exit() == 0
        assert application.stderr == ""


FORK_DURING_CONNECT_PROGRAM = """
import os, socket, sys, threading
from palclient import Client

class SlowSocket(socket.socket):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        if threading.current_thread() is not threading.main_thread():
            socket_created.release()
            threading.Event().wait(0.1)

socket_created = threading.Semaphore(0)
socket.socket = SlowSocket
with Client(sys.argv[1]) as client:
    leases = []
    thread = threading.Thread(target=lambda: leases.append(client.checkout("X", timeout=60)))
    thread.start()
    # The checkout's connection and both ends of the renewal thread's wakeup socket pair.
    for _ in range(3):
        socket_created.acquire()
        child = os.fork()
        if child == 0:
            socket.socket = SlowSocket.__base__
            client.checkout("X", timeout=60).checkin()
            client.close()
            os._exit(0)
        print("child:", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
    thread.join()
    leases[0].ensure_held()
"""


WORKER_HOLDS_SEAT_PROGRAM = """
import multiprocessing, sys, threading
from tests.support.processes.children import hold_until_lost

context = multiprocessing.get_context(sys.argv[2])
context.Process(target=hold_until_lost, args=(sys.argv[1],)).start()
threading.Event().wait(60)
"""


@pytest.mark.parametrize("start_method", ["fork", "forkserver", "spawn"])
def test_worker_releases_seat_when_parent_is_killed(start_method: str) -> None:
    """A multiprocessing worker outlives a killed parent, and must not hold its seat forever."""
    with FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        with PythonProcess(WORKER_HOLDS_SEAT_PROGRAM, triad.servername, start_method) as parent:
            parent.wait_for_line("held")
            assert seats_in_use(triad) == 1
            parent.process.kill()
            wait_until(lambda: seats_in_use(triad) == 0, "the worker returns its seat")


CHECKOUT_AFTER_PARENT_EXIT_PROGRAM = """
import multiprocessing, os, sys, threading
from tests.support.processes.children import hold_until_lost, wait_until

def has_exited(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    return False

def work(servername, parent, lease_lost):
    wait_until(lambda: has_exited(parent), "the parent has ended")
    hold_until_lost(servername)
    lease_lost.set()

context = multiprocessing.get_context("fork")
lease_lost = context.Event()
context.Process(target=work, args=(sys.argv[1], os.getpid(), lease_lost)).start()
# This worker inherits the first one's parent sentinel, and keeps it from signaling the exit.
context.Process(target=lease_lost.wait, args=(60,)).start()
print("started", flush=True)
threading.Event().wait(60)
"""


def test_worker_releases_seat_checked_out_after_parent_was_killed() -> None:
    """Pool workers keep running queued tasks after their parent has died."""
    with FakeTriad(features={"F": 1}, in_process=True, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_for_master(WAIT_TIMEOUT_S)
        with PythonProcess(CHECKOUT_AFTER_PARENT_EXIT_PROGRAM, triad.servername) as parent:
            parent.wait_for_line("started")
            parent.process.kill()
            parent.process.wait(WAIT_TIMEOUT_S)
            parent.wait_for_line("held")
            wait_until(lambda: seats_in_use(triad) == 0, "the worker returns its seat")


@pytest.mark.skipif(sys.platform != "linux", reason="open descriptors are looked up in /proc")
def test_fork_during_socket_creation_lets_both_processes_check_out(
    triad: FakeTriad,
) -> None:
    """The child inherits a socket that is still connecting, and must leave it alone."""
    with PythonProcess(
        FORK_DURING_CONNECT_PROGRAM, triad.servername, environment=IGNORE_FORK_WARNING
    ) as application:
        assert application.wait_for_exit() == 0
        assert application.stderr == ""
    # The application forks three times, and prints each child's exit code.
    assert application.stdout_lines == ["child: 0"] * 3


# --- signals --------------------------------------------------------------------------------------

HOLD_TWO_SEATS_PROGRAM = f"""
import signal, sys, time
from palclient import Client, ClientClosed, install_signal_handlers

def application_handler(signum, frame):
    print("the application's own", signal.Signals(signum).name, flush=True)
    try:
        client.checkout("X")
    except ClientClosed:
        print("closed", flush=True)

mode = sys.argv[2]
if mode == "handler":
    signal.signal(signal.SIGTERM, application_handler)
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


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGHUP])
def test_fatal_signal_releases_all_seats_before_exit(
    signum: signal.Signals, triad: FakeTriad
) -> None:
    """With ``install_signal_handlers``, the process still dies from the original signal."""
    with PythonProcess(HOLD_TWO_SEATS_PROGRAM, triad.servername, "default") as application:
        application.wait_for_line("held")
        assert seats_in_use(triad) == 2
        application.process.send_signal(signum)
        assert application.wait_for_exit() == -signum
        assert application.stderr == ""
        assert seats_in_use(triad) == 0


def test_application_signal_handler_runs_after_seats_are_released(
    triad: FakeTriad,
) -> None:
    with PythonProcess(HOLD_TWO_SEATS_PROGRAM, triad.servername, "handler") as application:
        application.wait_for_line("held")
        application.process.send_signal(signal.SIGTERM)
        application.wait_for_line("the application's own SIGTERM")
        assert seats_in_use(triad) == 0
        # The handler's checkout raises ClientClosed instead of blocking.
        application.wait_for_line("closed")

        # The application survives a second signal too, and then prints its lease's state.
        application.process.send_signal(signal.SIGTERM)
        application.wait_for_line("the application's own SIGTERM")
        application.send_line()
        assert application.wait_for_line("goes on") == "goes on returned"
        assert application.wait_for_exit() == 0
        assert application.stderr == ""


def test_ignored_sighup_does_not_release_seats(triad: FakeTriad) -> None:
    """As under nohup, the application continues. It then prints its lease's state."""
    with PythonProcess(HOLD_TWO_SEATS_PROGRAM, triad.servername, "ignored") as application:
        application.wait_for_line("held")
        application.process.send_signal(signal.SIGHUP)
        application.send_line()
        assert application.wait_for_line("goes on") == "goes on held"
        assert application.wait_for_exit() == 0
        assert application.stderr == ""
    assert seats_in_use(triad) == 0


HOLD_LEASE_TABLE_LOCK_PROGRAM = """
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


def test_signal_while_lease_table_is_locked_releases_seats_afterwards(
    triad: FakeTriad,
) -> None:
    """The interrupted code holds a lock that the check-in needs, which risks a deadlock."""
    with PythonProcess(HOLD_LEASE_TABLE_LOCK_PROGRAM, triad.servername) as application:
        application.wait_for_line("held")
        application.process.send_signal(signal.SIGTERM)
        application.send_line()  # releases the lock
        application.wait_for_line("done")
        assert application.wait_for_exit() == -signal.SIGTERM
        assert application.stderr == ""
        assert seats_in_use(triad) == 0


def test_sigterm_terminates_process_when_server_is_unresponsive() -> None:
    """The signal handler's attempt to release the seats must time out."""
    master = StubMaster()
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(HOLD_TWO_SEATS_PROGRAM, f"{server.port}@127.0.0.1", "default") as application,
    ):
        application.wait_for_line("held")
        master.fault = faulty_servers.StubConnection.wait_for_disconnect
        application.process.send_signal(signal.SIGTERM)
        assert application.wait_for_exit() == -signal.SIGTERM


BLOCKED_IN_C_PROGRAM = """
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
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_signal_releases_seat_and_terminates_process_blocked_in_c(
    signum: signal.Signals, triad: FakeTriad
) -> None:
    """Qt's event loop runs no Python code while idle."""
    with PythonProcess(BLOCKED_IN_C_PROGRAM, triad.servername) as application:
        application.wait_for_line("held")
        assert seats_in_use(triad) == 1
        stat = Path(f"/proc/{application.process.pid}/stat")
        # State S means that the process is sleeping.
        wait_until(
            lambda: stat.read_text().rpartition(") ")[2].startswith("S"), "the blocking C call"
        )
        application.process.send_signal(signum)
        assert application.wait_for_exit() == -signum
        assert application.stderr == ""
        assert seats_in_use(triad) == 0


CATCH_CTRL_C_PROGRAM = """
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


ASYNC_CATCH_CTRL_C_PROGRAM = """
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


@pytest.mark.parametrize("source", [CATCH_CTRL_C_PROGRAM, ASYNC_CATCH_CTRL_C_PROGRAM])
def test_ctrl_c_still_raises_keyboard_interrupt(source: str, triad: FakeTriad) -> None:
    """``install_signal_handlers`` must not change Ctrl-C while Python code is running."""
    with PythonProcess(source, triad.servername) as application:
        application.wait_for_line("held")
        application.process.send_signal(signal.SIGINT)
        application.wait_for_line("interrupted")
        assert seats_in_use(triad) == 0
        application.send_line()
        assert application.wait_for_exit() == 0
        assert application.stderr == ""


DOUBLE_CTRL_C_PROGRAM = """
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


def test_application_that_catches_double_ctrl_c_keeps_its_seat(triad: FakeTriad) -> None:
    """Python runs its handler only once for two signals that arrive during one C call.

    palclient must not conclude that the application is stuck, and terminate it.
    """
    with PythonProcess(DOUBLE_CTRL_C_PROGRAM, triad.servername) as application:
        # The program sends itself both signals, catches the interrupt, and prints its lease state.
        application.wait_for_line("held")
        assert application.wait_for_exit() == 0
        assert application.stderr == ""


TERMINATE_FORKED_CHILD_PROGRAM = """
import os, signal, sys, time
from palclient import Client, install_signal_handlers
install_signal_handlers()
lease = Client(sys.argv[1]).checkout("X")
child = os.fork()
if not child:
    # Not signal.pause(), which would sleep forever if the signal arrived just before it.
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
def test_sigterm_to_forked_child_does_not_release_parent_seat(triad: FakeTriad) -> None:
    """The child must not write its signals to the wakeup descriptor inherited from the parent."""
    with PythonProcess(
        TERMINATE_FORKED_CHILD_PROGRAM, triad.servername, environment=IGNORE_FORK_WARNING
    ) as application:
        application.wait_for_line("held")

        # Tell the application to terminate its forked child.
        application.send_line()
        assert application.wait_for_line("child ended") == f"child ended by {signal.SIGTERM}"

        # Tell it to print the state of its own lease, and then exit.
        application.send_line()
        application.wait_for_line("held")
        assert application.wait_for_exit() == 0
        assert application.stderr == ""
    assert seats_in_use(triad) == 0


# --- suspend and resume ---------------------------------------------------------------------------

PRINT_EVENTS_PROGRAM = """
import sys
from palclient import Client
client = Client(sys.argv[1], on_event=lambda event: print(event, flush=True))
with client.checkout("X") as lease:
    print("held", flush=True)
    sys.stdin.readline()
    print(lease.state.value, flush=True)
"""


def test_resumed_process_renews_leases_on_new_connection() -> None:
    """After a suspension that delays a renewal by over 2 s, old connections may be dead."""
    master = StubMaster(ttl_s=b"9.0")
    with (
        faulty_servers.StubServer(master) as server,
        PythonProcess(PRINT_EVENTS_PROGRAM, f"{server.port}@127.0.0.1") as application,
    ):
        application.wait_for_line("held")
        # A suspension is only noticed while the renewal thread waits. Give the thread time to get
        # there, and try again if it was still busy.
        for _ in range(3):
            time.sleep(1)
            application.process.send_signal(signal.SIGSTOP)
            request_count = len(master.request_log)
            time.sleep(4.5)  # the renewal, due within 2 s, is then more than 2 s overdue
            application.process.send_signal(signal.SIGCONT)

            application.wait_for_line("Recovered(")  # the overdue renewal has succeeded
            if gaps := re.findall(r"Resumed\(gap_s=(.+)\)", "\n".join(application.stdout_lines)):
                break
        assert len(gaps) == 1
        assert float(gaps[0]) > 2
        # The status request that checks the TTL is due at the same time, and may arrive first.
        connection_number = next(
            number
            for number, _, target in master.request_log[request_count:]
            if target == "/v1/renewals"
        )
        assert connection_number > 0

        application.send_line()
        application.wait_for_line("held")
        assert application.wait_for_exit() == 0
        assert application.stderr == ""


# --- closed descriptors ---------------------------------------------------------------------------

CLOSE_DESCRIPTORS_PROGRAM = """
import os, select, sys
from palclient import Client
if sys.argv[2] == "select":
    del select.poll
client = Client(sys.argv[1])
lease = client.checkout("X")

def wait_for_renewals(count):
    target = client.counters.renewals + count
    while client.counters.renewals < target:
        assert not lease.wait_lost(0.01)

# Right after a renewal, no thread is opening or closing a socket.
wait_for_renewals(1)
os.closerange(3, 256)
files = [os.open(os.devnull, os.O_RDONLY) for _ in range(16)]
wait_for_renewals(4)
lease.checkin()
client.close()
for file in files:
    os.fstat(file)
"""


@pytest.mark.parametrize("wait_function", ["poll", "select"])
def test_lease_survives_when_application_closes_all_descriptors(wait_function: str) -> None:
    """Daemons do this at startup.

    The child asserts that renewals continue, and that palclient does not close the new files that
    reuse the descriptor numbers.
    """
    with FakeTriad(features={"X": 1}, heartbeat_s=FAST_HEARTBEAT_S) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        with PythonProcess(
            CLOSE_DESCRIPTORS_PROGRAM, triad.servername, wait_function
        ) as application:
            assert application.wait_for_exit() == 0
            assert application.stderr == ""
        assert seats_in_use(triad) == 0
