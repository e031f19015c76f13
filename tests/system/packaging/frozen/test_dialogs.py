"""The dialogs in programs that PyInstaller has frozen, without options for palclient."""

import json

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.servers import ServerProcess, new_checkout_id
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.programs import PROGRAMS, PYQT5, TOOLKITS, User
from tests.system.packaging.frozen.freezing import by_pyinstaller

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

# Child starts Python, which is replaced by the frozen program.
LAUNCH = "import os, sys; del os.environ['PYTHONPATH']; os.execv(sys.argv[1], sys.argv[1:])"


@pytest.mark.parametrize("toolkit", [*TOOLKITS, PYQT5])
def test_a_frozen_dialog_saves_the_server_and_waits_for_a_seat(toolkit, tmp_path):
    require_gui("PyInstaller", "xdotool")
    require_gui("tkinter" if toolkit == "Tk" else toolkit)
    (tmp_path / "program.py").write_text(PROGRAMS[toolkit])
    program = by_pyinstaller(tmp_path, "--onedir")
    with virtual_screen() as screen, ServerProcess(tmp_path / "server") as server:
        server.write_license(F="permanent 1")
        server.start().checkout(taken := new_checkout_id())
        places = dict.fromkeys(["XDG_CONFIG_HOME", "XDG_STATE_HOME"], str(tmp_path / "home"))
        arguments = json.dumps({"feature": "F"})
        with PythonProcess(LAUNCH, str(program), arguments, environment=screen | places) as child:
            user = User(child, toolkit, screen)
            user.sees("Enter your license server")
            user.types(server.servername)
            user.sees("ann | pc7", "number 1 of 1")
            server.checkin(taken)
            assert user.gets() == "F"
            child.process.stdin.close()
            assert child.wait_for_exit() == 0
        assert server.pool()["in_use"] == 0
        assert server.servername in (tmp_path / "home/palclient/palclient.ini").read_text()
