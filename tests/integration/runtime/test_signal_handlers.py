"""Signal handlers of the application and of C libraries, and terminated pool workers."""

import signal
import sys

import pytest

from tests.support.processes.children import WAIT_FOR_STDIN_CODE, PythonProcess
from tests.support.processes.servers import ServerProcess

if sys.platform == "win32":
    pytest.skip("POSIX only: signals", allow_module_level=True)

pytestmark = pytest.mark.long


@pytest.fixture
def server(tmp_path):
    with ServerProcess(tmp_path) as server:
        server.write_license(F="permanent 8", G="permanent 1")
        yield server.start()


def start_application(source, server, *arguments):
    """Run ``source`` in a child process that is configured to use ``server``."""
    environment = {
        "PALCLIENT_SERVERNAME": server.servername,
        "PYTHONWARNINGS": "ignore::DeprecationWarning",  # forks in a multithreaded process
    }
    return PythonProcess(source, *arguments, environment=environment)


def seats_in_use(server):
    return server.pool()["in_use"]


CHECKIN_IN_HANDLER_PROGRAM = """
import httpx, logging, os, signal, socket, sys, threading, palclient
# Give the check-in enough time on a busy machine.
from palclient.runtime import reentry
reentry.HAND_OFF_S = 2.0

def stop(signum, frame):
    lease.checkin()
    signal.signal(signum, signal.SIG_DFL)
    os.kill(os.getpid(), signum)

def terminate():
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)

def log(level):
    class Handler(logging.Handler):
        def emit(self, record):
            if record.name == "root":
                terminate()

    logging.basicConfig(level=level, handlers=[Handler()])
    logging.info("working")

def request():
    silent = socket.create_server(("127.0.0.1", 0))
    threading.Timer(0.5, terminate).start()
    httpx.get(f"http://127.0.0.1:{silent.getsockname()[1]}", trust_env=False, verify=False)

def queue():
    with palclient.checkout("G"):
        threading.Timer(0.5, terminate).start()
        palclient.checkout("G", wait=30)

lease = palclient.checkout("F")
signal.signal(signal.SIGTERM, stop)
eval(sys.argv[1])
"""


@pytest.mark.parametrize(
    "interrupted_call", ["log('INFO')", "log('DEBUG')", "request()", "queue()"]
)
def test_checkin_in_signal_handler_releases_seat_before_returning(server, interrupted_call):
    """The child's SIGTERM handler calls ``checkin``, then immediately kills the process."""
    with start_application(CHECKIN_IN_HANDLER_PROGRAM, server, interrupted_call) as child:
        assert child.wait_for_exit() == -signal.SIGTERM
        assert child.stderr == ""
    assert seats_in_use(server) == 0


SURVIVE_SIGHUP_PROGRAM = f"""
import asyncio, signal, palclient

def reload(signum, frame):
    try:
        palclient.checkout("F")
    except palclient.ClientClosed as error:
        assert "after the handler has returned" in error.advice
        print("closed during the handler")

async def acheckout():
    return await palclient.acheckout("F")

signal.signal(signal.SIGHUP, reload)
palclient.install_signal_handlers()
loop = asyncio.new_event_loop()
for _ in range(3):
    leases = [palclient.checkout("F"), palclient.seat("F"), loop.run_until_complete(acheckout())]
    print("held")
    exec({WAIT_FOR_STDIN_CODE!r})
"""


def test_application_that_survives_signal_can_check_out_again(server):
    """The child handles SIGHUP itself, and checks out three seats after each line of input."""
    with start_application(SURVIVE_SIGHUP_PROGRAM, server) as child:
        for _ in range(2):
            child.wait_for_line("held")
            assert seats_in_use(server) == 3
            child.process.send_signal(signal.SIGHUP)
            child.wait_for_line("closed during the handler")
            assert seats_in_use(server) == 0
            child.send_line()
        child.wait_for_line("held")
        child.process.terminate()
        assert child.wait_for_exit() == -signal.SIGTERM
        assert child.stderr == ""
    assert seats_in_use(server) == 0


NATIVE_HANDLER_PROGRAM = """
import faulthandler, signal, sys, palclient
from palclient.runtime.signals import postpone_interruptions

signum = int(sys.argv[1])
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, print)
faulthandler.register(signum)  # installs a handler in C, as SDL and GLib do
palclient.install_signal_handlers()
with postpone_interruptions():  # as in the license dialog
    pass
signal.raise_signal(signum)
"""


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_install_signal_handlers_preserves_native_handler(signum):
    """The child registers a C handler that prints a traceback, and then signals itself."""
    with PythonProcess(NATIVE_HANDLER_PROGRAM, str(int(signum))) as child:
        assert child.wait_for_exit() == 0
        assert child.stdout_lines == []
    assert "most recent call first" in child.stderr


NATIVE_WAIT_PROGRAM = """
import ctypes, os, signal, threading, palclient
signal.signal(signal.SIGINT, signal.default_int_handler)
palclient.install_signal_handlers()
assert signal.getsignal(signal.SIGINT) is signal.default_int_handler  # GLib and asyncio check this

def interrupt():
    threading.Event().wait(0.2)
    signal.raise_signal(signal.SIGINT)  # on this thread, so that the wait continues

threading.Thread(target=interrupt).start()
try:
    ctypes.CDLL(None).sleep(1)
except KeyboardInterrupt:
    print("saved")
"""


def test_ctrl_c_during_native_call_raises_keyboard_interrupt_afterwards():
    """The child prints "saved" from its ``except KeyboardInterrupt`` block."""
    with PythonProcess(NATIVE_WAIT_PROGRAM) as child:
        assert child.wait_for_exit() == 0
        assert child.stdout_lines == ["saved"]
        assert child.stderr == ""


TASKS = """
import ctypes, os, signal, threading, palclient

def solve(_=None):
    with palclient.seat("F") as lease:
        return os.getpid(), lease.id

def solve_in_thread(_):
    thread = threading.Thread(target=solve)
    thread.start()
    thread.join()
    return os.getpid(), None

def hold_gil():
    signal.alarm(120)  # so that a failing test leaves no process behind
    libc = ctypes.PyDLL(None)
    libc.write(1, b"busy\\n", 5)
    libc.sigwait(ctypes.create_string_buffer(128), ctypes.byref(ctypes.c_int()))  # never returns

def hold_seat():
    with palclient.seat("F"):
        print("busy")
        for _ in range(600):
            threading.Event().wait(0.05)

def exit_with_message(*_):
    print("own handler")
    os._exit(0)

def install_handler():
    signal.signal(signal.SIGTERM, exit_with_message)

def terminate_self():
    signal.raise_signal(signal.SIGTERM)
"""


@pytest.fixture
def start_pool(server, tmp_path):
    """Return a function that starts a script. It and its pool workers can import ``tasks``."""
    (tmp_path / "tasks.py").write_text(TASKS)
    imports = f"import multiprocessing, sys; sys.path.append({str(tmp_path)!r}); import tasks\n"
    return lambda source, *arguments: start_application(imports + source, server, *arguments)


POOL_MAP_PROGRAM = """
with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool:
    results = set(pool.map(getattr(tasks, sys.argv[2]), range(600), chunksize=1))
assert len(results) == len(dict(results)), "a worker has checked out twice"
"""


@pytest.mark.parametrize(
    "start_method, task",
    [("fork", "solve"), ("fork", "solve_in_thread"), ("forkserver", "solve"), ("spawn", "solve")],
)
def test_leaving_pool_block_releases_seats_of_idle_workers(server, start_pool, start_method, task):
    """``Pool.__exit__`` terminates workers that are keeping their seat for the next task."""
    with start_pool(POOL_MAP_PROGRAM, start_method, task) as child:
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert seats_in_use(server) == 0


BUSY_WORKER_PROGRAM = """
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(tasks.solve)
    pool.apply_async(tasks.hold_gil)
    sys.stdin.readline()
"""


def test_pool_terminates_worker_that_holds_gil(start_pool):
    """A Python SIGTERM handler could never run in this worker, so the pool would hang on exit."""
    with start_pool(BUSY_WORKER_PROGRAM) as child:
        child.wait_for_line("busy")
        child.send_line()  # leaves the `with Pool()` block
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


def test_terminated_busy_worker_releases_seat_through_inherited_handler(server, start_pool):
    """The parent installs the signal handlers, and then forks a multiprocessing pool.

    Closing the pool sends SIGTERM to a worker that is still running a task.
    """
    # Make that task hold a seat while it waits.
    source = "import palclient; palclient.install_signal_handlers()" + BUSY_WORKER_PROGRAM.replace(
        "hold_gil", "hold_seat"
    )
    with start_pool(source) as child:
        child.wait_for_line("busy")
        child.send_line()  # leaves the `with Pool()` block
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert seats_in_use(server) == 0


WORKER_HANDLER_PROGRAM = """
with multiprocessing.get_context("fork").Pool(1, tasks.install_handler) as pool:
    pool.apply(tasks.solve)
    pool.apply_async(tasks.terminate_self)
    sys.stdin.readline()
"""


def test_pool_worker_keeps_application_sigterm_handler(start_pool):
    """The worker installs a handler that prints "own handler", uses a seat, then signals itself."""
    with start_pool(WORKER_HANDLER_PROGRAM) as child:
        child.wait_for_line("own handler")
        child.send_line()
        assert child.wait_for_exit() == 0
