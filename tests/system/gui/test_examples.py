"""The example applications end to end, with the example shop and palserver."""

import shutil

import pytest

from tests.support.processes.children import ROOT, PythonProcess, wait_until
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.example_scenario import buy_license_and_borrow_seat, run_shop_and_server
from tests.system.gui.programs import EXAMPLES, DialogDriver
from tools.markdown import blocks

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


@pytest.mark.parametrize("toolkit", EXAMPLES, indirect=True)
def test_untouched_example_releases_seat_after_timeout(toolkit, server, user_environment):
    server.write_license(SKETCH="permanent 1")
    server.options_file.write_text("TIMEOUT SKETCH 1\n")
    server.start()
    path = ROOT / "examples" / ("tk.py" if toolkit == "Tk" else "qt.py")
    program = f"""
import runpy, sys, {"tkinter" if toolkit == "Tk" else "PySide6.QtWidgets"}
sys.path.insert(0, {str(path.parent)!r})
# If the dialog appeared, closing it would move the focus, which the Qt example counts as activity.
import palclient.dialog.startup
palclient.dialog.startup.QUIET_S = 60
import palclient.{path.stem} as dialog
acquire = dialog.acquire
dialog.acquire = lambda *args, **kwargs: acquire(*args, on_event=print, **kwargs)
runpy.run_path({str(path)!r}, run_name="__main__")
"""
    with PythonProcess(program, server.servername, environment=user_environment) as child:
        assert "idle" in child.wait_for_line("Lost(")
        wait_until(lambda: server.pool("SKETCH")["in_use"] == 0, "the seat is released")


def test_guide_activity_example_releases_untouched_seat(server, user_environment):
    require_gui("tkinter")
    server.options_file.write_text("TIMEOUT F 1\n")
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    example = next(text for text in examples if "bind_all" in text)
    program = f"""
import sys, tkinter, palclient
root = tkinter.Tk()
lease = palclient.checkout("F", servers=sys.argv[1], on_event=print)
{example}
root.mainloop()
"""
    with PythonProcess(program, server.start().servername, environment=user_environment) as child:
        assert "idle" in child.wait_for_line("Lost(")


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
