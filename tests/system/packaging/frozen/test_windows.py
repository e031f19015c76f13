"""The examples on Python for Windows, frozen without a console: ``make test-dialogs-windows``.

The test, the shop and the server run on Linux, and the program under Wine.
"""

import os
import shutil
import subprocess

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.support.processes.wine import WINE, run_in_wine, to_wine_path
from tests.system.gui.example_scenario import buy_license_and_borrow_seat, run_shop_and_server
from tests.system.gui.programs import EXAMPLES, DialogDriver

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(not os.environ.get("TEST_WINE"), reason="make test-dialogs-windows"),
]

# Like Explorer, `start` gives the application no standard streams. This relays the test's streams
# to the application's socket.
RELAY_PROGRAM = """
import json, os, socket, subprocess, sys, threading
with socket.create_server(("127.0.0.1", 0)) as listener:
    arguments = json.dumps(json.loads(sys.argv[3]) | {"port": listener.getsockname()[1]})
    program = subprocess.Popen([sys.argv[1], "start", "/wait", sys.argv[2], arguments])
    connection, _ = listener.accept()

def forward_stdin():
    while data := os.read(0, 4096):
        connection.sendall(data)

threading.Thread(target=forward_stdin, daemon=True).start()
try:
    while data := connection.recv(4096):
        os.write(1, data)
except ConnectionResetError:
    pass
sys.exit(program.wait())
"""
PRINT_CLIPBOARD_PROGRAM = "import tkinter; print(tkinter.Tk().clipboard_get())"


@pytest.fixture(scope="module", params=EXAMPLES)
def frozen_example(request, tmp_path_factory):
    """Freeze an example application under Wine; return its toolkit and output directory."""
    directory = tmp_path_factory.mktemp("frozen")
    for name in ("tk.py", "qt.py", "activation.py"):
        shutil.copy(ROOT / "examples" / name, directory)
    (directory / "sketch.py").write_text(EXAMPLES[request.param])
    run_in_wine(
        *("python", "-m", "PyInstaller", "--windowed", "--paths", to_wine_path(ROOT)),
        *(f"--{kind}path={to_wine_path(directory / kind)}" for kind in ("dist", "work", "spec")),
        to_wine_path(directory / "sketch.py"),
    )
    return request.param, directory / "dist/sketch"


@pytest.mark.parametrize("scale", [1, 2])
def test_frozen_example_goes_from_trial_through_purchase_to_borrowed_seat(
    frozen_example, scale, local_license, tmp_path
):
    """Click through the example's Windows executable under Wine, at a display scale of 1 or 2."""
    require_gui(None, "xdotool")
    toolkit, directory = frozen_example
    with virtual_screen(scale) as screen, run_shop_and_server(tmp_path, local_license) as services:
        (directory / "_internal/trial.lic").write_bytes(services.trial)
        shutil.copy(ROOT / "examples/sketch.png", directory / "_internal")
        (home := tmp_path / "home").mkdir()
        environment = {
            "DISPLAY": screen["DISPLAY"],
            "WINE_DPI": str(96 * scale),
            "NO_PROXY": "127.0.0.1",
            "WIN_PD_OVERRIDE_LOCAL_APPDATA": to_wine_path(home),
        }

        # Restart Wine on the virtual screen.
        run_in_wine("screen", environment=environment)
        relay_arguments = (str(WINE), to_wine_path(directory / "sketch.exe"), services.arguments())
        # Wine discards the clipboard when its last program exits.
        idle_program = subprocess.Popen(
            [WINE, "python", "-c", "import time; time.sleep(1800)"], env=os.environ | environment
        )

        try:
            with PythonProcess(RELAY_PROGRAM, *relay_arguments, environment=environment) as child:
                # A windowed executable has no stdout, so the relay forwards its I/O over a socket.
                assert child.wait_for_line("console") == "console None"
                buy_license_and_borrow_seat(
                    DialogDriver(child, toolkit, screen, f"Windows-{toolkit}-x{scale}"), services
                )
            # The details copied from the Help page stay on the clipboard after the exit.
            assert "Feature: SKETCH" in run_in_wine(
                "python", "-c", PRINT_CLIPBOARD_PROGRAM, environment=environment
            )
            assert services.server.servername in (home / "Sketch/palclient.ini").read_text()
        finally:
            run_in_wine("screen")  # terminates all Wine processes
            idle_program.wait(60)
