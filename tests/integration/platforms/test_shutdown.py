"""Seats are released on Ctrl-C, console close, logoff and system shutdown."""

import sys

import pytest

from fakeserver import FakeTriad
from tests.support.processes import windows_events as events
from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until
from tests.support.systems import windows_only

pytestmark = pytest.mark.real

HOLD_SEAT_PROGRAM = """
import hashlib, sys, threading, time, palclient
palclient.install_signal_handlers()
lease = palclient.checkout("X", servers=sys.argv[1], timeout=45)
locked = threading.Lock()
locked.acquire()
{setup}
def announce(frame, line):
    while frame.f_lineno != line:
        time.sleep(0.01)
    time.sleep(0.2)  # a C call is already blocking; this gives a Python wait time to block too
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
    """A one-seat triad whose leases and master cannot time out, even on a busy machine."""
    with FakeTriad(features={"X": 1}, ttl_s=600, heartbeat_s=5, in_process=True) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        yield triad


def seats_in_use(triad):
    return triad.usage()["features"][0]["in_use"]


def wait_for_seat_release(triad):
    """Wait until the master has processed a check-in. The TTL is too long for an expiry."""
    wait_until(lambda: seats_in_use(triad) == 0, "the seat is returned")


def start_seat_holder(triad, wait="locked.acquire()", setup=""):
    """Start an application that checks out a seat, runs ``setup``, and blocks in ``wait``."""
    return PythonProcess(HOLD_SEAT_PROGRAM.format(wait=wait, setup=setup), triad.servername)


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
def test_ctrl_c_in_blocking_call_raises_and_keeps_seat_until_exit(triad, wait):
    with start_seat_holder(triad, wait) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        assert child.wait_for_exit() == 0
        # The child catches KeyboardInterrupt, and prints whether its lease is still valid.
        assert child.stdout_lines[-1] == "interrupted True"
        assert child.stderr == ""
    wait_for_seat_release(triad)


@windows_only
def test_ctrl_c_terminates_idle_qt_event_loop_and_releases_seat(triad):
    """``Sleep(INFINITE)`` imitates Qt's ``exec``, which never returns to Python while idle."""
    setup = "import ctypes, types; app = types.SimpleNamespace(exec=ctypes.windll.kernel32.Sleep)"
    setup += "; sys.modules['PySide6'] = app"
    with start_seat_holder(triad, "app.exec(-1)", setup) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        assert child.wait_for_exit() != 0
    wait_for_seat_release(triad)


@windows_only
def test_ctrl_break_terminates_process_blocked_on_lock_and_releases_seat(triad):
    """On Windows, Ctrl-C cannot interrupt ``Lock.acquire``."""
    with start_seat_holder(triad) as child:
        child.wait_for_line("ready")
        events.interrupt(child.process)
        events.send_console_event(child.pid, events.CTRL_BREAK)
        assert child.wait_for_exit() != 0
    wait_for_seat_release(triad)


@windows_only
@pytest.mark.parametrize("is_exec", [False, True])
@pytest.mark.parametrize("event", [events.CLOSE, events.SHUTDOWN, "logoff"])
def test_seat_is_released_on_console_close_shutdown_or_logoff(triad, event, is_exec):
    # The seat is held by `palclient exec` around this command, or by an application.
    command = ["--", sys.executable, "-c", "import sys; print('ready'); sys.stdin.read()"]
    exec_arguments = ["exec", "X", "--servers", triad.servername, "--timeout", "45", *command]
    with (
        PythonProcess("palclient", *exec_arguments, module=True)
        if is_exec
        else start_seat_holder(triad) as child,
        child.process.stdin,  # Closing it ends the command that outlives `exec`.
    ):
        child.wait_for_line("ready")
        # A cancelled logoff must not release the seat.
        events.log_off(child.pid, is_cancelled=True)
        assert seats_in_use(triad) == 1

        if event == "logoff":
            events.log_off(child.pid)
        else:
            events.send_console_event(child.pid, event)
        # Windows kills the process as soon as its handlers have returned.
        child.process.kill()
    wait_for_seat_release(triad)
