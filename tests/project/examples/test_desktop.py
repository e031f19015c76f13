"""Run the example programs that have a window: Qt offscreen, Qt and Tk on a virtual screen.

``make test-desktop`` installs Qt for them; without Qt or a screen they are skipped.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from ctypes.util import find_library
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.support.event_loops import has_module
from tests.support.processes.children import (
    ROOT,
    WAIT_TIMEOUT_S,
    PythonProcess,
    pytest_basetemp_option,
    wait_until,
)
from tests.support.processes.servers import ServerProcess
from tests.support.processes.virtual_screen import virtual_screen
from tools.markdown import blocks

needs_qt = pytest.mark.skipif(not has_module("PySide6"), reason="needs PySide6: make test-desktop")
needs_qt_asyncio = pytest.mark.skipif(
    not has_module("PySide6.QtAsyncio"), reason="needs PySide6-Addons: make test-desktop"
)

# The Qt and Tk programs print each state of their window, and run commands from stdin.
WINDOW_DRIVER = f"""
import os, sys, threading
sys.path.insert(0, {str(ROOT / "examples")!r})
states = []
commands = []
leases = []

def read_commands():
    # Not sys.stdin, whose lock a daemon thread must not hold at the exit.
    while data := os.read(0, 100):
        commands.extend(data.decode().split())

def watch(title, can_edit, **actions):
    state = title, "writable" if can_edit else "read-only", leases and leases[0].master
    if states[-1:] != [state]:
        states.append(state)
        print(*state, sep=": ", flush=True)
    if commands:
        actions[commands.pop(0)]()

def spy_on(example):
    acquire = example.acquire
    def record_lease(*args, **kwargs):
        leases.extend(filter(None, [lease := acquire(*args, **kwargs)]))
        return lease
    example.acquire = record_lease

threading.Thread(target=read_commands, daemon=True).start()
"""

QT_PROGRAM = f"""{WINDOW_DRIVER}
import qt
from PySide6.QtCore import QEvent, Qt, QTimer
from PySide6.QtGui import QKeyEvent

spy_on(qt)
application = qt.QApplication(sys.argv)
qt.install_signal_handlers()
editor = qt.Editor()

def press():
    application.sendEvent(editor.text, QKeyEvent(QEvent.KeyPress, Qt.Key_A, Qt.NoModifier, "a"))

def poll():
    watch(editor.windowTitle(), not editor.text.isReadOnly(), press=press, close=editor.close)

timer = QTimer(interval=5)
timer.timeout.connect(poll)
timer.start()
if editor.start(*sys.argv[1:]):
    application.exec()
"""

# Runs a LeaseMonitor on QtAsyncio. Prints its signals, and runs commands from stdin.
QT_ASYNCIO_PROGRAM = """
import asyncio, sys
from PySide6 import QtAsyncio
from PySide6.QtWidgets import QApplication, QMainWindow
from palclient import AsyncClient
from palclient.qt import LeaseMonitor

application = QApplication(sys.argv)
client = AsyncClient(sys.argv[1])
monitor = LeaseMonitor(client)
for name in ("held", "suspect", "recovered", "lost", "returned"):
    getattr(monitor, name).connect(lambda _, name=name: print(name, flush=True))

async def main():
    window = QMainWindow()
    window.show()
    if "borrow" in sys.argv:
        await client.borrow("SKETCH", for_s=1.0)
    async with client.checkout("SKETCH", offline="prefer"):
        while True:
            line = await asyncio.to_thread(sys.stdin.readline)
            if line.strip() == "cancel":
                monitor.cancel()
            elif line.strip() == "close":
                window.close()
                await asyncio.sleep(3600)  # Closing the last window stops the loop.

QtAsyncio.run(main())
"""

TK_PROGRAM = f"""{WINDOW_DRIVER}
import tkinter
import tk

spy_on(tk)
root = tkinter.Tk()
tkinter.Tk = lambda: root

def poll():
    root.after(5, poll)
    text = root.children["!text"]
    press = lambda: text.event_generate("<Button-1>")
    watch(root.title(), text["state"] == "normal", press=press, close=root.destroy)

root.after(5, poll)
tk.main(*sys.argv[1:])
"""


@pytest.fixture(scope="module")
def shared_triad() -> Iterator[FakeTriad]:
    """Share a triad with one seat and short leases."""
    with FakeTriad(features={"SKETCH": 1}, ttl_s=3, in_process=True, signed=True) as triad:
        yield triad


@pytest.fixture
def triad(shared_triad: FakeTriad) -> FakeTriad:
    """Return the triad in its initial state."""
    shared_triad.reset()
    shared_triad.wait_until_serving(WAIT_TIMEOUT_S)
    return shared_triad


def seats_in_use(triad: FakeTriad) -> int:
    return int(triad.usage()["features"][0]["in_use"])


OFFSCREEN = {"QT_QPA_PLATFORM": "offscreen"}


@pytest.fixture(scope="module")
def screen() -> Iterator[dict[str, str]]:
    """Yield the environment of a virtual screen."""
    with virtual_screen() as environment:
        yield environment


StartEditor = Callable[..., PythonProcess]


@pytest.fixture(
    params=[
        pytest.param("Qt offscreen", marks=needs_qt),
        pytest.param("Qt", marks=needs_qt),
        pytest.param("Tk", marks=pytest.mark.slow),
    ]
)
def start_editor(request: pytest.FixtureRequest, triad: FakeTriad) -> StartEditor:
    """Return a function that starts the Qt or Tk example editor, by default against the triad."""
    kind = request.param
    if kind == "Tk":
        pytest.importorskip("tkinter")
    if kind == "Qt" and not find_library("xcb-cursor"):
        pytest.skip("Qt needs libxcb-cursor for a screen")
    environment = OFFSCREEN if kind == "Qt offscreen" else request.getfixturevalue("screen")
    program = TK_PROGRAM if kind == "Tk" else QT_PROGRAM
    default_arguments = (triad.servername, *triad.publisher_keys)
    return lambda *arguments: PythonProcess(
        program, *(arguments or default_arguments), environment=environment
    )


def pause_all_nodes(triad: FakeTriad) -> None:
    for node in triad.nodes:
        node.pause()


def close_window(child: PythonProcess) -> None:
    """Close the window, and assert that the application exits cleanly."""
    child.send_line("close")
    assert child.wait_for_exit() == 0
    assert "Error" not in child.stderr


def test_editor_survives_failover_and_is_read_only_while_seat_is_lost(
    triad: FakeTriad, start_editor: StartEditor
) -> None:
    with start_editor() as child:
        child.wait_for_line("Sketch: writable")
        lines_before_failover = len(child.stdout_lines)
        triad.primary.kill()
        child.wait_for_line(f"Sketch: writable: {triad.secondary.endpoint}")
        assert "read-only" not in " ".join(child.stdout_lines[lines_before_failover:])
        # With the two remaining servers paused, the lease expires.
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for_line("Sketch (no license): read-only")
        triad.heal()
        child.wait_for_line("Sketch: writable")


def test_idle_editor_releases_seat_and_reclaims_it_on_input(
    start_editor: StartEditor, tmp_path: Path
) -> None:
    """The server's idle timeout is 2 s, and the editor reports each "press" as user activity."""
    with ServerProcess(tmp_path) as server:
        server.write_license(SKETCH="permanent 1")
        server.options_file.write_text("TIMEOUTALL 2\n")
        with start_editor(server.start().servername) as child:
            child.wait_for_line("Sketch: writable")
            # The idle timeout applies only after the first report of activity.
            child.send_line("press")
            child.wait_for_line("Sketch (no license): read-only")
            wait_until(lambda: server.pool("SKETCH")["in_use"] == 0, "the seat is free")
            child.send_line("press")
            child.wait_for_line("Sketch: writable")


@pytest.mark.parametrize("state", ["read-only", "writable"])
def test_editor_closes_while_all_servers_are_unresponsive(
    triad: FakeTriad, start_editor: StartEditor, state: str
) -> None:
    """Neither a pending checkout ("read-only") nor a check-in ("writable") may block the exit."""
    if state != "writable":
        pause_all_nodes(triad)
    with start_editor() as child:
        child.wait_for_line(state)
        if state == "writable":
            pause_all_nodes(triad)
        close_window(child)


@pytest.mark.parametrize("exit_by", ["close", "signal"])
def test_editor_checks_in_seat_on_close_or_sigterm(
    triad: FakeTriad, start_editor: StartEditor, exit_by: str
) -> None:
    with start_editor() as child:
        child.wait_for_line("writable")
        if exit_by == "close":
            close_window(child)
        else:
            child.process.terminate()
            child.wait_for_exit()
    assert seats_in_use(triad) == 0
    assert not triad.journal.named("expired")


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", "docs/howto/desktop.md"])
def test_first_documented_dialog_example_gets_seat(page, triad, screen):
    pytest.importorskip("tkinter")
    example = next(block.text for block in blocks(ROOT / page) if "acquire(" in block.text)
    # Print the lease's state instead of running the example's application.
    prelude = (
        "import tkinter\n"
        "tkinter.Tk.mainloop = run_the_application = lambda _: print(lease.state.name)\n"
    )
    environment = screen | {"PALCLIENT_SERVERNAME": triad.servername}
    with PythonProcess(prelude + example, environment=environment) as child:
        assert child.wait_for_exit() == 0, child.stderr
        assert child.stdout_lines == ["HELD"]
    assert seats_in_use(triad) == 0


@pytest.mark.slow
def test_documented_editions_example_gets_lesser_edition_and_add_on(screen):
    pytest.importorskip("tkinter")
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    example = next(text for text in examples if "export_pdf" in text)
    prelude = "import tkinter\nroot = tkinter.Tk()\nwrite_pdf = lambda: print('exported')\n"
    program = f"{prelude}{example}\nwith lease: print(lease.feature, is_pro); export_pdf()"
    with FakeTriad(features={"SKETCH_STD": 1, "SKETCH_PDF": 1}, ttl_s=5) as triad:
        triad.wait_until_serving(WAIT_TIMEOUT_S)
        environment = screen | {"PALCLIENT_SERVERNAME": triad.servername}
        with PythonProcess(program, environment=environment) as child:
            assert child.wait_for_exit() == 0, child.stderr
            assert child.stdout_lines == ["SKETCH_STD False", "exported"]


LOG_WINDOW_PRELUDE = """
import logging, threading, tkinter, palclient
logging.getLogger().setLevel(logging.INFO)
root = tkinter.Tk()
log_text = tkinter.Text(root)
"""
LOG_DURING_CALLBACK = """
def on_click():
    with palclient.checkout("SKETCH"):
        # A handler that calls Tk would block this thread until the callback returns.
        thread = threading.Thread(target=logging.getLogger("palclient").info, args=["stalled"])
        thread.start()
        thread.join()
    root.after(200, root.quit)
root.after(0, on_click)
root.mainloop()
print(log_text.get("1.0", "end"))
"""


@pytest.mark.slow
def test_documented_log_window_shows_record_logged_while_main_loop_is_busy(triad, screen):
    pytest.importorskip("tkinter")
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    example = next(text for text in examples if "show_records" in text)
    program = LOG_WINDOW_PRELUDE + example + LOG_DURING_CALLBACK
    environment = screen | {"PALCLIENT_SERVERNAME": triad.servername}
    with PythonProcess(program, environment=environment) as child:
        assert child.wait_for_exit() == 0, child.stderr
        assert "stalled" in child.stdout_lines


@needs_qt
def test_sample_test_in_desktop_guide_passes(tmp_path: Path) -> None:
    *_, test = (block for block in blocks(ROOT / "docs/howto/desktop.md") if block.kind == "py")
    (tmp_path / "test_window.py").write_text(test.text, encoding="utf-8")
    for name in ("qt.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, tmp_path)
    environment = OFFSCREEN | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    arguments = ["-q", pytest_basetemp_option(tmp_path), str(tmp_path)]
    with PythonProcess("pytest", *arguments, module=True, environment=environment) as child:
        assert child.wait_for_exit() == 0, child.stdout_lines
        assert "1 passed" in child.stdout_lines[-1]


@needs_qt_asyncio
def test_qt_asyncio_monitor_signals_lost_and_reclaimed_seat(triad: FakeTriad) -> None:
    """The child prints its monitor's Qt signals while the servers fail and recover."""
    with PythonProcess(QT_ASYNCIO_PROGRAM, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for_line("held")
        # Fail over, then pause the two remaining servers until the lease is lost.
        triad.primary.kill()
        triad.wait_for_master(WAIT_TIMEOUT_S)
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for_line("lost")
        triad.heal()
        child.wait_for_line("held")
        # Closing the window stops the loop and its tasks, but the seat must still be checked in.
        child.send_line("close")
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert seats_in_use(triad) == 0


@needs_qt_asyncio
def test_qt_monitor_cancel_checks_in_seat_of_async_client(triad: FakeTriad) -> None:
    """``cancel`` is not a coroutine, and must not block the window."""
    with PythonProcess(QT_ASYNCIO_PROGRAM, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for_line("held")
        child.send_line("cancel")
        child.wait_for_line("returned")
        wait_until(
            lambda: seats_in_use(triad) == 0, "the seat is returned while the window is open"
        )
        child.send_line("close")
        assert child.wait_for_exit() == 0


@needs_qt_asyncio
def test_qt_monitor_signals_lost_when_borrowed_seat_expires(
    triad: FakeTriad, tmp_path: Path
) -> None:
    """The child borrows a seat for one second. No server reports its expiry."""
    home_variables = dict.fromkeys(["HOME", "XDG_STATE_HOME"], str(tmp_path))
    with PythonProcess(
        QT_ASYNCIO_PROGRAM, triad.servername, "borrow", environment=OFFSCREEN | home_variables
    ) as child:
        child.wait_for_line("held")
        child.wait_for_line("lost")
        child.send_line("cancel")
        child.wait_for_line("returned")
