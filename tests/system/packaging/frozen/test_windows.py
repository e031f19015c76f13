"""The examples on Python for Windows, frozen without a console: ``make test-dialogs-windows``.

The test, the shop and the server run on Linux, and the program under Wine.
"""

import os
import shutil
import subprocess

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.journey import publisher, travel
from tests.system.gui.programs import EXAMPLES, User

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not os.environ.get("TEST_WINE"), reason="make test-dialogs-windows"),
]

WINE = ROOT / "tools/wine.sh"
# `start` gives the program no standard streams, as the Explorer does. This passes lines between the
# test and the program's connection.
RELAY = """
import json, os, socket, subprocess, sys, threading
with socket.create_server(("127.0.0.1", 0)) as listener:
    arguments = json.dumps(json.loads(sys.argv[3]) | {"port": listener.getsockname()[1]})
    program = subprocess.Popen([sys.argv[1], "start", "/wait", sys.argv[2], arguments])
    link, _ = listener.accept()

def pass_on():
    while data := os.read(0, 4096):
        link.sendall(data)

threading.Thread(target=pass_on, daemon=True).start()
try:
    while data := link.recv(4096):
        os.write(1, data)
except ConnectionResetError:
    pass
sys.exit(program.wait())
"""
PASTE = "import tkinter; print(tkinter.Tk().clipboard_get())"


def as_windows(path):
    return "Z:" + str(path).replace("/", "\\")


def wine(*arguments, environment=None):
    done = subprocess.run(
        [WINE, *arguments],
        env=os.environ | (environment or {}),
        capture_output=True,
        text=True,
        timeout=1500,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module", params=EXAMPLES)
def frozen(request, tmp_path_factory):
    """Return the toolkit, and the folder of its frozen example."""
    folder = tmp_path_factory.mktemp("frozen")
    for name in ("tk.py", "qt.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, folder)
    (folder / "sketch.py").write_text(EXAMPLES[request.param])
    wine(
        *("python", "-m", "PyInstaller", "--windowed", "--paths", as_windows(ROOT)),
        *(f"--{kind}path={as_windows(folder / kind)}" for kind in ("dist", "work", "spec")),
        as_windows(folder / "sketch.py"),
    )
    return request.param, folder / "dist/sketch"


@pytest.mark.parametrize("scale", [1, 2])
def test_from_the_trial_by_a_key_to_a_borrowed_seat(frozen, scale, local_license, tmp_path):
    require_gui(None, "xdotool")
    kind, folder = frozen
    with virtual_screen(scale) as screen, publisher(tmp_path, local_license) as world:
        (folder / "_internal/trial.lic").write_bytes(world.trial)
        shutil.copy(ROOT / "examples/sketch.png", folder / "_internal")
        (home := tmp_path / "home").mkdir()
        environment = {
            "DISPLAY": screen["DISPLAY"],
            "WINE_DPI": str(96 * scale),
            "NO_PROXY": "127.0.0.1",
            "WIN_PD_OVERRIDE_LOCAL_APPDATA": as_windows(home),
        }
        wine("screen", environment=environment)
        program = (str(WINE), as_windows(folder / "sketch.exe"), world.arguments())
        # Wine discards the clipboard when its last program exits.
        idle_program = subprocess.Popen(
            [WINE, "python", "-c", "import time; time.sleep(1800)"], env=os.environ | environment
        )
        try:
            with PythonProcess(RELAY, *program, environment=environment) as child:
                assert child.wait_for_line("console") == "console None"
                travel(User(child, kind, screen, f"Windows-{kind}-x{scale}"), world)
            # The program has ended, and support still gets the details.
            assert "Feature: SKETCH" in wine("python", "-c", PASTE, environment=environment)
            assert world.server.servername in (home / "Sketch/palclient.ini").read_text()
        finally:
            wine("screen")  # This ends all programs.
            idle_program.wait(60)
