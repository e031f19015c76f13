"""Run the example programs that have a window: Qt offscreen, Qt and Tk on a virtual screen.

``make test-desktop`` installs Qt for them; without Qt or a screen they are skipped.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from ctypes.util import find_library
from functools import partial
from pathlib import Path

import pytest

from fakeserver import FakeTriad
from tests.children import ROOT, Child, wait_until
from tests.loops import has_module
from tools.markdown import blocks

needs_qt = pytest.mark.skipif(not has_module("PySide6"), reason="needs PySide6: make test-desktop")
needs_qt_asyncio = pytest.mark.skipif(
    not has_module("PySide6.QtAsyncio"), reason="needs PySide6-Addons: make test-desktop"
)

# Both programs print each state of their window, and press the buttons whose names they read.
WATCH = f"""
import os, sys, threading
sys.path.insert(0, {str(ROOT / "examples")!r})
seen, commands = [], []

def read():
    # Not sys.stdin, whose lock a daemon thread must not hold at the exit.
    while data := os.read(0, 100):
        commands.extend(data.decode().split())

def watch(words, can_edit, **buttons):
    lease = getattr(window, "lease", None)
    state = words, "writable" if can_edit else "read-only", lease and lease.master
    if seen[-1:] != [state]:
        seen.append(state)
        print(*state, sep=": ", flush=True)
    if commands:
        buttons[commands.pop(0)]()

threading.Thread(target=read, daemon=True).start()
"""

QT = f"""{WATCH}
import qt
from PySide6.QtCore import QTimer
from PySide6.QtWidgets import QApplication

application = QApplication(sys.argv)
qt.install_signal_handlers()
window = qt.Window(sys.argv[1])
window.show()

def look():
    can_edit = not window.text.isReadOnly()
    watch(window.says.text(), can_edit, cancel=window.cancel.click, close=window.close)

timer = QTimer(interval=5)
timer.timeout.connect(look)
timer.start()
sys.exit(application.exec())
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
        await client.borrow("RISK_IND80", for_s=1.0)
    async with client.checkout("RISK_IND80", offline="prefer"):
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

tk.palclient.install_signal_handlers()
root = tkinter.Tk()
window = tk.Window(root, sys.argv[1])

def look():
    root.after(5, look)
    can_edit = window.text["state"] == "normal"
    watch(window.says.get(), can_edit, cancel=window.cancel.invoke, close=root.destroy)

look()
root.mainloop()
"""


@pytest.fixture(scope="module")
def shared() -> Iterator[FakeTriad]:
    """Share a triad with one seat and short leases."""
    with FakeTriad(features={"RISK_IND80": 1}, ttl_s=3, in_process=True) as triad:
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
    if sys.platform != "linux" or not shutil.which("Xvfb"):
        pytest.skip("needs Xvfb on Linux")
    reader, writer = os.pipe()
    command = ["Xvfb", "-displayfd", str(writer), "-nolisten", "tcp", "-noreset"]
    server = subprocess.Popen(command, pass_fds=[writer], stderr=subprocess.DEVNULL)
    os.close(writer)
    try:
        with os.fdopen(reader) as numbers:
            yield {"DISPLAY": f":{numbers.readline().strip()}", "QT_QPA_PLATFORM": "xcb"}
    finally:
        server.terminate()
        server.wait()


Start = Callable[[], Child]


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
    return partial(Child, TK if kind == "Tk" else QT, triad.servername, environment=environment)


def freeze(triad: FakeTriad) -> None:
    """Freeze all nodes."""
    for node in triad.nodes:
        node.pause()


def close(child: Child) -> None:
    """Close the window, and see the program end without an error."""
    child.send_line("close")
    assert child.end() == 0
    assert "Error" not in child.complained


def test_a_window_survives_failover_and_loss(triad: FakeTriad, start: Start) -> None:
    """The text is read-only while the seat is lost, and writable again afterwards."""
    with start() as child:
        child.wait_for("Licensed: writable")
        triad.primary.kill()
        child.wait_for(f"Licensed: writable: {triad.secondary.endpoint}")
        assert "lost" not in " ".join(child.said)
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for("The license was lost: read-only")
        triad.heal()
        child.wait_for("Licensed: writable")


def test_a_start_can_be_cancelled_while_all_servers_are_frozen(
    triad: FakeTriad, start: Start
) -> None:
    """The window stays, without a license."""
    freeze(triad)
    with start() as child:
        child.wait_for("Waiting for a license")
        child.send_line("cancel")
        child.wait_for("Started without a license: read-only: read-only")
        close(child)


@pytest.mark.parametrize("state", ["Waiting for a license", "Licensed"])
def test_a_window_can_be_closed_while_all_servers_are_frozen(
    triad: FakeTriad, start: Start, state: str
) -> None:
    """The program does not wait for the timeout of its client."""
    if state != "Licensed":
        freeze(triad)
    with start() as child:
        child.wait_for(state)
        if state == "Licensed":
            freeze(triad)
        close(child)


@pytest.mark.parametrize("ending", ["close", "signal"])
def test_the_end_of_a_window_returns_the_seat(triad: FakeTriad, start: Start, ending: str) -> None:
    """The seat is free without its lease having expired."""
    with start() as child:
        child.wait_for("Licensed")
        if ending == "close":
            close(child)
        else:
            child.process.terminate()
            child.end()
    assert in_use(triad) == 0
    assert not triad.journal.named("expired")


@needs_qt
def test_the_test_on_the_page_passes(tmp_path: Path) -> None:
    """docs/howto/desktop.md, "Test it"."""
    (test,) = (block for block in blocks(ROOT / "docs/howto/desktop.md") if block.kind == "py")
    (tmp_path / "test_window.py").write_text(test.text, encoding="utf-8")
    shutil.copy(ROOT / "examples" / "qt.py", tmp_path)
    where = OFFSCREEN | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    with Child("pytest", "-q", str(tmp_path), module=True, environment=where) as child:
        assert child.end() == 0, child.said
        assert "1 passed" in child.said[-1]


@needs_qt_asyncio
def test_a_monitor_on_the_asyncio_loop_of_qt_sees_a_failover_and_a_loss(triad: FakeTriad) -> None:
    """Closing the window ends the loop with its tasks; the seat is returned all the same."""
    with Child(QT_ASYNCIO, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for("held")
        triad.primary.kill()
        triad.wait_for_master()
        for node in triad.nodes[1:]:
            node.pause()
        child.wait_for("lost")
        triad.heal()
        child.wait_for("held")
        child.send_line("close")
        assert child.end() == 0
        assert child.complained == ""
    assert in_use(triad) == 0


@needs_qt_asyncio
def test_a_monitor_can_close_a_client_of_asyncio(triad: FakeTriad) -> None:
    """``cancel`` blocks neither the window nor needs a coroutine."""
    with Child(QT_ASYNCIO, triad.servername, environment=OFFSCREEN) as child:
        child.wait_for("held")
        child.send_line("cancel")
        child.wait_for("returned")
        wait_until(lambda: in_use(triad) == 0, "the seat is returned while the window is open")
        child.send_line("close")
        assert child.end() == 0


@needs_qt_asyncio
def test_a_monitor_sees_the_end_of_a_borrowed_seat(triad: FakeTriad, tmp_path: Path) -> None:
    """No server tells it."""
    places = dict.fromkeys(["HOME", "XDG_STATE_HOME"], str(tmp_path))
    with Child(QT_ASYNCIO, triad.servername, "borrow", environment=OFFSCREEN | places) as child:
        child.wait_for("held")
        child.wait_for("lost")
        child.send_line("cancel")
        child.wait_for("returned")
