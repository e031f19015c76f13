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


def start(source, server, *arguments):
    environment = {
        "PALCLIENT_SERVERNAME": server.servername,
        "PYTHONWARNINGS": "ignore::DeprecationWarning",  # forks in a multithreaded process
    }
    return PythonProcess(source, *arguments, environment=environment)


def in_use(server):
    return server.pool()["in_use"]


CHECKIN_AND_DIE = """
import httpx, logging, os, signal, socket, sys, threading, palclient
# A busy machine must not use up the wait.
from palclient.runtime import reentry
reentry.HAND_OFF_S = 2.0

def stop(number, frame):
    lease.checkin()
    signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)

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


@pytest.mark.parametrize("call", ["log('INFO')", "log('DEBUG')", "request()", "queue()"])
def test_checkin_in_a_handler_releases_the_seat_before_it_returns(server, call):
    with start(CHECKIN_AND_DIE, server, call) as child:
        assert child.wait_for_exit() == -signal.SIGTERM
        assert child.stderr == ""
    assert in_use(server) == 0


SURVIVOR = f"""
import asyncio, signal, palclient

def reload(number, frame):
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


def test_an_application_that_survives_a_signal_can_check_out_again(server):
    with start(SURVIVOR, server) as child:
        for _ in range(2):
            child.wait_for_line("held")
            assert in_use(server) == 3
            child.process.send_signal(signal.SIGHUP)
            child.wait_for_line("closed during the handler")
            assert in_use(server) == 0
            child.send_line()
        child.wait_for_line("held")
        child.process.terminate()
        assert child.wait_for_exit() == -signal.SIGTERM
        assert child.stderr == ""
    assert in_use(server) == 0


NATIVE_HANDLER = """
import faulthandler, signal, sys, palclient
from palclient.runtime.signals import postpone_interruptions

number = int(sys.argv[1])
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, print)
faulthandler.register(number)  # installs a handler in C, as SDL and GLib do
palclient.install_signal_handlers()
with postpone_interruptions():  # as in the license dialog
    pass
signal.raise_signal(number)
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_handler_installed_in_c_stays(number):
    with PythonProcess(NATIVE_HANDLER, str(int(number))) as child:
        assert child.wait_for_exit() == 0
        assert child.stdout_lines == []
    assert "most recent call first" in child.stderr


NATIVE_WAIT = """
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


def test_ctrl_c_lets_a_native_wait_finish():
    with PythonProcess(NATIVE_WAIT) as child:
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

def hold_the_gil():
    signal.alarm(120)  # so that a failing test leaves no process behind
    libc = ctypes.PyDLL(None)
    libc.write(1, b"busy\\n", 5)
    libc.sigwait(ctypes.create_string_buffer(128), ctypes.byref(ctypes.c_int()))  # never returns

def hold_a_seat():
    with palclient.seat("F"):
        print("busy")
        for _ in range(600):
            threading.Event().wait(0.05)

def exit_with_a_message(*_):
    print("own handler")
    os._exit(0)

def install_handler():
    signal.signal(signal.SIGTERM, exit_with_a_message)

def terminate_self():
    signal.raise_signal(signal.SIGTERM)
"""


@pytest.fixture
def start_pool(server, tmp_path):
    """Return a function that runs a script which can import `TASKS`, as its workers can."""
    (tmp_path / "tasks.py").write_text(TASKS)
    imports = f"import multiprocessing, sys; sys.path.append({str(tmp_path)!r}); import tasks\n"
    return lambda source, *arguments: start(imports + source, server, *arguments)


MAP = """
with multiprocessing.get_context(sys.argv[1]).Pool(3) as pool:
    results = set(pool.map(getattr(tasks, sys.argv[2]), range(600), chunksize=1))
assert len(results) == len(dict(results)), "a worker has checked out twice"
"""


@pytest.mark.parametrize(
    "method, task",
    [("fork", "solve"), ("fork", "solve_in_thread"), ("forkserver", "solve"), ("spawn", "solve")],
)
def test_no_seat_stays_in_use_after_a_pool_block(server, start_pool, method, task):
    with start_pool(MAP, method, task) as child:
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert in_use(server) == 0


BUSY = """
with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(tasks.solve)
    pool.apply_async(tasks.hold_the_gil)
    sys.stdin.readline()
"""


def test_terminate_ends_a_worker_that_holds_the_gil(start_pool):
    with start_pool(BUSY) as child:
        child.wait_for_line("busy")
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""


def test_a_busy_worker_keeps_the_handler_that_it_has_inherited(server, start_pool):
    source = "import palclient; palclient.install_signal_handlers()" + BUSY.replace(
        "hold_the_gil", "hold_a_seat"
    )
    with start_pool(source) as child:
        child.wait_for_line("busy")
        child.send_line()
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert in_use(server) == 0


OWN_HANDLER = """
with multiprocessing.get_context("fork").Pool(1, tasks.install_handler) as pool:
    pool.apply(tasks.solve)
    pool.apply_async(tasks.terminate_self)
    sys.stdin.readline()
"""


def test_a_worker_keeps_its_own_handler(start_pool):
    with start_pool(OWN_HANDLER) as child:
        child.wait_for_line("own handler")
        child.send_line()
        assert child.wait_for_exit() == 0
