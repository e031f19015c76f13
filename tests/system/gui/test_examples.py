"""The example applications end to end, with the example shop and palserver."""

import shutil

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.example_scenario import buy_license_and_borrow_seat, run_shop_and_server
from tests.system.gui.programs import EXAMPLES, DialogDriver

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scale", [1, 2])
@pytest.mark.parametrize("toolkit_name", EXAMPLES)
def test_example_goes_from_trial_through_purchase_to_borrowed_seat(
    toolkit_name, scale, local_license, tmp_path
):
    """Click through the example application at a display scale of 1 or 2, with a real shop."""
    require_gui("tkinter" if toolkit_name == "Tk" else toolkit_name, "xdotool")
    directory = shutil.copytree(ROOT / "examples", tmp_path / "program")
    with virtual_screen(scale) as screen, run_shop_and_server(tmp_path, local_license) as services:
        (directory / "trial.lic").write_bytes(services.trial)

        # Isolate the application from this user's files and display settings.
        xdg_names = ("CONFIG_HOME", "CONFIG_DIRS", "STATE_HOME", "DATA_HOME")
        xdg_directories = {f"XDG_{name}": str(tmp_path / name) for name in xdg_names}
        settings = {"QT_SCALE_FACTOR": str(scale), "QT_FONT_DPI": "96", "NO_PROXY": "127.0.0.1"}

        program = f"import sys; sys.path.insert(0, {str(directory)!r})\n{EXAMPLES[toolkit_name]}"
        with PythonProcess(
            program, services.arguments(), environment=screen | xdg_directories | settings
        ) as child:
            buy_license_and_borrow_seat(
                DialogDriver(child, toolkit_name, screen, f"{toolkit_name}-x{scale}"), services
            )


TK_EXAMPLE_ON_WINDOWS_PROGRAM = """
import ctypes, sys, tkinter, types
sys.path.insert(0, sys.argv[1])
import tk
tk.sys = types.SimpleNamespace(platform="win32")
ctypes.windll = types.SimpleNamespace(shcore=types.SimpleNamespace(SetProcessDpiAwareness=print))
tkinter.Tk = sys.exit
tk.main()
"""


def test_tk_example_enables_dpi_awareness_before_creating_window():
    """On Windows, the example must call ``SetProcessDpiAwareness(1)`` first, as the guide shows.

    The child imitates Windows: that function prints its argument, and ``Tk()`` exits.
    """
    require_gui("tkinter")
    with PythonProcess(TK_EXAMPLE_ON_WINDOWS_PROGRAM, str(ROOT / "examples")) as child:
        assert child.wait_for_line("1") == "1"
        assert child.wait_for_exit() == 0
    assert "SetProcessDpiAwareness(1)" in (ROOT / "docs/howto/desktop.md").read_text()
