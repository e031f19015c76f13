"""The dialogs in applications frozen by PyInstaller, with no palclient-specific options."""

import json

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.servers import ServerProcess, new_checkout_id
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.programs import PROGRAMS, PYQT5, TOOLKITS, DialogDriver
from tests.system.packaging.frozen.freezing import build_with_pyinstaller

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

# PythonProcess starts Python, which then execs the frozen application.
EXEC_PROGRAM = "import os, sys; del os.environ['PYTHONPATH']; os.execv(sys.argv[1], sys.argv[1:])"


@pytest.mark.parametrize("toolkit", [*TOOLKITS, PYQT5])
def test_frozen_dialog_saves_servername_and_waits_for_seat(toolkit, tmp_path):
    require_gui("PyInstaller", "xdotool")
    require_gui("tkinter" if toolkit == "Tk" else toolkit)
    (tmp_path / "program.py").write_text(PROGRAMS[toolkit])
    executable = build_with_pyinstaller(tmp_path, "--onedir")
    with virtual_screen() as screen, ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 1")
        # The default holder, ann on pc7, occupies the only seat.
        server.start().checkout(checkout_id := new_checkout_id())
        xdg_directories = dict.fromkeys(
            ["XDG_CONFIG_HOME", "XDG_STATE_HOME"], str(tmp_path / "home")
        )
        arguments = json.dumps({"feature": "F"})

        with PythonProcess(
            EXEC_PROGRAM, str(executable), arguments, environment=screen | xdg_directories
        ) as child:
            dialog = DialogDriver(child, toolkit, screen)
            dialog.wait_for_text("Enter your license server")
            dialog.submit_text(server.servername)
            dialog.wait_for_text("ann | pc7", "number 1 of 1")
            server.checkin(checkout_id)
            assert dialog.wait_for_acquired_feature() == "F"
            child.process.stdin.close()
            assert child.wait_for_exit() == 0
        assert server.pool()["in_use"] == 0
        assert server.servername in (tmp_path / "home/palclient/palclient.ini").read_text()
