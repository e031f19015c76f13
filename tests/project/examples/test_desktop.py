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
from tests.support.processes.children import ROOT, PythonProcess, pytest_basetemp_option, wait_until
from tests.support.processes.servers import ServerProcess
from tests.support.processes.virtual_screen import virtual_screen
from tools.markdown import blocks

needs_qt = pytest.mark.skipif(not has_module("PySide6"), reason="needs PySide6: make test-desktop")
needs_qt_asyncio = pytest.mark.skipif(
    not has_module("PySide6.QtAsyncio"), reason="needs PySide6-Addons: make test-desktop"
)

# Both programs print each state of their window, and do what they read.
WATCH = f"""
import os, sys, threading
sys.path.insert(0, {str(ROOT / "examples")!r})
seen, commands, leases = [], [], []

def read():
    # Not sys.stdin, whose lock a daemon thread must not hold at the exit.
    while data := os.read(0, 100):
        commands.extend(data.decode().split())

def watch(title, can_edit, **actions):
    state = title, "writable" if can_edit else "read-only", leases and leases[0].master
    if seen[-1:] != [state]:
        seen.append(state)
        print(*state, sep=": ", flush=True)
    if commands:
        actions[commands.pop(0)]()

def spy_on(example):
    acquire = example.acquire
    def noting(*arguments, **named):
        leases.extend(filter(None, [lease := acquire(*arguments, **named)]))
        return lease
    example.acquire = noting

threading.Thread(target=read, daemon=True).start()
"""

QT = f"""{WATCH}
import qt
from PySide6.QtCore import QEvent, Qt, QTimer
from PySide6.QtGui import QKeyEvent

spy_on(qt)
application = qt.QApplication(sys.argv)
qt.install_signal_handlers()
editor = qt.Editor()

def press():
    application.sendEvent(editor.text, QKeyEvent(QEvent.KeyPress, Qt.Key_A, Qt.NoModifier, "a"))

def look():
    watch(editor.windowTitle(), not editor.text.isReadOnly(), press=press, close=editor.close)

timer = QTimer(interval=5)
timer.timeout.connect(look)
timer.start()
if editor.start(*sys.argv[1:]):
    application.exec()
"""

# A monitor on Qt's own loop for asyncio: prints its signals, and does what it reads.
QT_ASYNCIO = """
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
                await asyncio.sleep(3600)  # for ever: the window was the last one

QtAsyncio.run(main())
"""

TK = f"""{WATCH}
import tkinter
import tk

spy_on(tk)
root = tkinter.Tk()
tkinter.Tk = lambda: root

def look():
    root.after(5, look)
    text = root.children["!text"]
    press = lambda: text.event_generate("<Button-1>")
    watch(root.title(), text["state"] == "normal", press=press, close=root.destroy)

root.after(5, look)
tk.main(*sys.argv[1:])
"""


@pytest.fixture(scope="module")
def shared() -> Iterator[FakeTriad]:
    """Share a triad with one seat and short leases."""
    with FakeTriad(features={"SKETCH": 1}, ttl_s=3, in_process=True, signed=True) as triad:
        yield triad


@pytest.fixture
def triad(shared: FakeTriad) -> FakeTriad:
    """Return the triad in its initial state."""
    shared.reset()
    shared.wait_until_serving()
    return shared


def in_use(triad: FakeTriad) -> int:
    """Return the seats in use."""
    return int(triad.usage()["features"][0]["in_use"])


OFFSCREEN = {"QT_QPA_PLATFORM": "offscreen"}


@pytest.fixture(scope="module")
def screen() -> Iterator[dict[str, str]]:
    """Yield the environment of a virtual screen."""
    with virtual_screen() as environment:
        yield environment


Start = Callable[..., PythonProcess]


@pytest.fixture(
    params=[
        pytest.param("Qt offscreen", marks=needs_qt),
        pytest.param("Qt", marks=needs_qt),
        pytest.param("Tk", marks=pytest.mark.slow),
    ]
)
def start(request: pytest.FixtureRequest, triad: FakeTriad) -> Start:
    """Return a function that starts one of the examples."""
    kind = request.param
    if kind == "Tk":
        pytest.importorskip("tkinter")
    if kind == "Qt" and not find_library("xcb-cursor"):
        pytest.skip("Qt needs libxcb-cursor for a screen")
    environment = OFFSCREEN if kind == "Qt offscreen" else request.getfixturevalue("screen")
    program, usual = TK if kind == "Tk" else QT, (triad.servername, *triad.publisher_keys)
    return lambda *arguments: PythonProcess(program, *(arguments or usual), environment=environment)


def freeze(triad: FakeTriad) -> None:
    """Freeze all nodes."""
    for node in triad.nodes:
        node.pause()


def close(child: PythonProcess) -> None:
    """Close the window, and see the program end without an error."""
    child.send_line("close")
    assert child.wait_for_exit() == 0
    assert "Error" not in child.stderr


def test_a_window_survives_failover_and_loss(triad: FakeTriad, start: Start) -> None:
    """The text is read-only while the seat is lost, and writable again afterwards."""
    with start() as child:
        child.wait_for_line("Sketch: writable")
        first = len(child.stdout_lines)
        triad.primary.kill()
        child.wait_for_line(f"Sketch: writable: {triad.secondary.endpoint}")
        assert "read-only" not in " ".join(child.stdout_lines[first:])
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for_line("Sketch (no license): read-only")
        triad.heal()
        child.wait_for_line("Sketch: writable")


def test_an_idle_window_gives_its_seat_back_until_the_next_key(
    start: Start, tmp_path: Path
) -> None:
    """The examples call ``touch``."""
    with ServerProcess(tmp_path) as server:
        server.write_license(SKETCH="permanent 1")
        server.options_file.write_text("TIMEOUTALL 2\n")
        with start(server.start().servername) as child:
            child.wait_for_line("Sketch: writable")
            child.send_line("press")
            child.wait_for_line("Sketch (no license): read-only")
            wait_until(lambda: server.pool("SKETCH")["in_use"] == 0, "the seat is free")
            child.send_line("press")
            child.wait_for_line("Sketch: writable")


@pytest.mark.parametrize("state", ["read-only", "writable"])
def test_a_window_can_be_closed_while_all_servers_are_frozen(
    triad: FakeTriad, start: Start, state: str
) -> None:
    """The program does not wait for the timeout of its client."""
    if state != "writable":
        freeze(triad)
    with start() as child:
        child.wait_for_line(state)
        if state == "writable":
            freeze(triad)
        close(child)


@pytest.mark.parametrize("ending", ["close", "signal"])
def test_the_end_of_a_window_returns_the_seat(triad: FakeTriad, start: Start, ending: str) -> None:
    """The seat is free without its lease having expired."""
    with start() as child:
        child.wait_for_line("writable")
        if ending == "close":
            close(child)
        else:
            child.process.terminate()
            child.wait_for_exit()
    assert in_use(triad) == 0
    assert not triad.journal.named("expired")


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", "docs/howto/desktop.md"])
def test_the_first_dialog_example_gets_a_seat(page, triad, screen):
    pytest.importorskip("tkinter")
    example = next(block.text for block in blocks(ROOT / page) if "acquire(" in block.text)
    prelude = (
        "import tkinter\n"
        "tkinter.Tk.mainloop = run_the_application = lambda _: print(lease.state.name)\n"
    )
    environment = screen | {"PALCLIENT_SERVERNAME": triad.servername}
    with PythonProcess(prelude + example, environment=environment) as child:
        assert child.wait_for_exit() == 0, child.stderr
        assert child.stdout_lines == ["HELD"]
    assert in_use(triad) == 0


@needs_qt
def test_the_test_on_the_page_passes(tmp_path: Path) -> None:
    """docs/howto/desktop.md, "Test the application"."""
    *_, test = (block for block in blocks(ROOT / "docs/howto/desktop.md") if block.kind == "py")
    (tmp_path / "test_window.py").write_text(test.text, encoding="utf-8")
    for name in ("qt.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, tmp_path)
    where = OFFSCREEN | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    arguments = ["-q", pytest_basetemp_option(tmp_path), str(tmp_path)]
    with PythonProcess("pytest", *arguments, module=True, environment=where) as child:
        assert child.wait_for_exit() == 0, child.stdout_lines
        assert "1 passed" in child.stdout_lines[-1]


@needs_qt_asyncio
def test_a_monitor_on_the_asyncio_loop_of_qt_sees_a_failover_and_a_loss(triad: FakeTriad) -> None:
    """Closing the window ends the loop with its tasks; the seat is returned all the same."""
    with PythonProcess(QT_ASYNCIO, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for_line("held")
        triad.primary.kill()
        triad.wait_for_master()
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for_line("lost")
        triad.heal()
        child.wait_for_line("held")
        child.send_line("close")
        assert child.wait_for_exit() == 0
        assert child.stderr == ""
    assert in_use(triad) == 0


@needs_qt_asyncio
def test_a_monitor_can_close_a_client_of_asyncio(triad: FakeTriad) -> None:
    """``cancel`` blocks neither the window nor needs a coroutine."""
    with PythonProcess(QT_ASYNCIO, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for_line("held")
        child.send_line("cancel")
        child.wait_for_line("returned")
        wait_until(lambda: in_use(triad) == 0, "the seat is returned while the window is open")
        child.send_line("close")
        assert child.wait_for_exit() == 0


@needs_qt_asyncio
def test_a_monitor_sees_the_end_of_a_borrowed_seat(triad: FakeTriad, tmp_path: Path) -> None:
    """No server tells it."""
    places = dict.fromkeys(["HOME", "XDG_STATE_HOME"], str(tmp_path))
    with PythonProcess(
        QT_ASYNCIO, triad.servername, "borrow", environment=OFFSCREEN | places
    ) as child:
        child.wait_for_line("held")
        child.wait_for_line("lost")
        child.send_line("cancel")
        child.wait_for_line("returned")
