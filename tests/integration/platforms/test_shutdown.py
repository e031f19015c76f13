"""Ctrl-C, a closed console and logoff."""

import sys

import pytest

from fakeserver import FakeTriad
from tests.support.processes import windows_events as events
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.systems import windows_only

pytestmark = pytest.mark.real

HOLD = """
import hashlib, sys, threading, time, palclient
palclient.install_signal_handlers()
lease = palclient.checkout("X", servers=sys.argv[1], timeout=45)
locked = threading.Lock()
locked.acquire()
{before}
def announce(frame, line):
    while frame.f_lineno != line:
        time.sleep(0.01)
    time.sleep(0.2)  # a call of C blocks already, and most often a wait of Python does then
    print("ready")
try:
    threading.Thread(target=announce, args=(sys._getframe(), sys._getframe().f_lineno + 2)).start()
    while True:
        {wait}
except KeyboardInterrupt:
    print("interrupted", lease.valid)
"""


@pytest.fixture
def triad():
    """A triad whose seats and master outlast a test, also on a busy machine."""
    with FakeTriad(features={"X": 1}, ttl_s=600, heartbeat_s=5, in_process=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def in_use(triad):
    """Return the seats in use."""
    return triad.usage()["features"][0]["in_use"]


def wait_returned(triad):
    """Wait until the master has read what an ended program has sent. The ttl is much longer."""
    wait_until(lambda: in_use(triad) == 0, "the seat is returned")


def hold(triad, wait="locked.acquire()", before=""):
    """Start a program that holds the seat."""
    return PythonProcess(HOLD.format(wait=wait, before=before), triad.servername)


@pytest.mark.parametrize(
    "wait",
    [
        pytest.param("threading.Event().wait(2)", marks=windows_only),
        pytest.param("lease.wait_lost()", marks=windows_only),
        pytest.param("palclient.checkout('X', servers=sys.argv[1], wait=600)", marks=windows_only),
        "hashlib.pbkdf2_hmac('sha512', b'', b'', 1_500_000)",
    ],
)
@pytest.mark.long
def test_ctrl_c_raises_in_a_wait_and_in_a_call_of_c(triad, wait):
    """The seat is held until the program has ended in its own way."""
    with hold(triad, wait) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        assert child.wait_for_exit() == 0
        assert child.stdout_lines[-1] == "interrupted True"
        assert child.stderr == ""
    wait_returned(triad)


@windows_only
def test_ctrl_c_ends_an_idle_event_loop(triad):
    """The stand-in for Qt's ``exec`` never returns to Python."""
    before = "import ctypes, types; app = types.SimpleNamespace(exec=ctypes.windll.kernel32.Sleep)"
    before += "; sys.modules['PySide6'] = app"
    with hold(triad, "app.exec(-1)", before) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        assert child.wait_for_exit() != 0
    wait_returned(triad)


@windows_only
def test_ctrl_break_ends_a_wait_that_ctrl_c_cannot(triad):
    """Python for Windows does not interrupt the wait for a lock."""
    with hold(triad) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        events.send_console_event(child.pid, events.CTRL_BREAK)
        assert child.wait_for_exit() != 0
    wait_returned(triad)


@windows_only
@pytest.mark.parametrize("is_exec", [False, True])
@pytest.mark.parametrize("event", [events.CLOSE, events.SHUTDOWN, "logoff"])
def test_the_seat_is_returned_before_windows_ends_the_process(triad, event, is_exec):
    """Windows does so as soon as the handlers have returned. A cancelled logoff changes nothing."""
    command = ["--", sys.executable, "-c", "import sys; print('ready'); sys.stdin.read()"]
    own = ["exec", "X", "--servers", triad.servername, "--timeout", "45", *command]
    with (
        PythonProcess("palclient", *own, module=True) if is_exec else hold(triad) as child,
        child.process.stdin,
    ):
        child.wait_for_line("ready")
        events.log_off(child.pid, is_cancelled=True)
        assert in_use(triad) == 1
        if event == "logoff":
            events.log_off(child.pid)
        else:
            events.send_console_event(child.pid, event)
        child.process.kill()
    wait_returned(triad)
