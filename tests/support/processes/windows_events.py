"""Simulate Windows events for a child process: Ctrl-C, a closed console and logoff."""

import ctypes
import signal
from contextlib import contextmanager

from tests.support.systems import IS_WINDOWS

# Console control events, as defined in wincon.h.
CTRL_C = 0
CTRL_BREAK = 1
CLOSE = 2
SHUTDOWN = 6

ENDSESSION_LOGOFF = 0x80000000
WAIT_TIMEOUT_MS = 45_000

if IS_WINDOWS:
    import win32api
    import win32con
    import win32event
    import win32file
    import win32gui
    import win32process


def interrupt(process):
    """Send Ctrl-C to a single process, on any platform."""
    if IS_WINDOWS:
        send_console_event(process.pid, CTRL_C)
    else:
        process.send_signal(signal.SIGINT)


def request_shutdown(process):
    """Request a graceful shutdown with SIGTERM, or with Ctrl-C on Windows."""
    if IS_WINDOWS:
        interrupt(process)
    else:
        process.terminate()


def is_running(pid):
    """Return whether a Windows process is running. ``os.kill(pid, 0)`` would send it Ctrl-C."""
    try:
        process = win32api.OpenProcess(win32con.SYNCHRONIZE, False, pid)
    except win32api.error:
        return False
    return win32event.WaitForSingleObject(process, 0) == win32event.WAIT_TIMEOUT


def send_console_event(pid, event):
    """Run a process's console control handlers on a new thread, as Windows does, and wait."""
    # System libraries have the same address in all processes.
    routine = ctypes.cast(ctypes.WinDLL("kernelbase").CtrlRoutine, ctypes.c_void_p).value
    process = win32api.OpenProcess(win32con.PROCESS_ALL_ACCESS, False, pid)
    thread, _ = win32process.CreateRemoteThread(process, None, 0, routine, event, 0)
    assert win32event.WaitForSingleObject(thread, WAIT_TIMEOUT_MS) == win32event.WAIT_OBJECT_0


def log_off(pid, *, is_cancelled=False):
    """Send the logoff messages to each window of a process, and wait until they are handled."""
    windows = []
    win32gui.EnumWindows(lambda window, _: windows.append(window), None)
    for window in windows:
        if win32process.GetWindowThreadProcessId(window)[1] == pid:
            assert win32gui.SendMessage(window, win32con.WM_QUERYENDSESSION, 0, ENDSESSION_LOGOFF)
            win32gui.SendMessage(
                window, win32con.WM_ENDSESSION, int(not is_cancelled), ENDSESSION_LOGOFF
            )


@contextmanager
def open_exclusively(path):
    """Open a file so that no other process can open it. Yield a function that closes it early."""
    handle = win32file.CreateFile(
        str(path), win32con.GENERIC_READ, 0, None, win32con.OPEN_EXISTING, 0, None
    )
    try:
        yield handle.Close
    finally:
        handle.Close()
