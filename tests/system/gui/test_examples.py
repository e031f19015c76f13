"""The examples as whole products, with the example shop and palserver."""

import shutil

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui, virtual_screen
from tests.system.gui.journey import publisher, travel
from tests.system.gui.programs import EXAMPLES, User

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scale", [1, 2])
@pytest.mark.parametrize("kind", EXAMPLES)
def test_from_the_trial_by_a_key_to_a_borrowed_seat(kind, scale, local_license, tmp_path):
    require_gui("tkinter" if kind == "Tk" else kind, "xdotool")
    folder = shutil.copytree(ROOT / "examples", tmp_path / "program")
    with virtual_screen(scale) as screen, publisher(tmp_path, local_license) as world:
        (folder / "trial.lic").write_bytes(world.trial)
        kinds = ("CONFIG_HOME", "CONFIG_DIRS", "STATE_HOME", "DATA_HOME")
        places = {f"XDG_{each}": str(tmp_path / each) for each in kinds}
        more = {"QT_SCALE_FACTOR": str(scale), "QT_FONT_DPI": "96", "NO_PROXY": "127.0.0.1"}
        program = f"import sys; sys.path.insert(0, {str(folder)!r})\n{EXAMPLES[kind]}"
        with PythonProcess(program, world.arguments(), environment=screen | places | more) as child:
            travel(User(child, kind, screen, f"{kind}-x{scale}"), world)


ON_WINDOWS = """
import ctypes, sys, tkinter, types
sys.path.insert(0, sys.argv[1])
import tk
tk.sys = types.SimpleNamespace(platform="win32")
ctypes.windll = types.SimpleNamespace(shcore=types.SimpleNamespace(SetProcessDpiAwareness=print))
tkinter.Tk = sys.exit
tk.main()
"""


def test_on_windows_the_tk_example_declares_its_awareness_of_scaling_before_its_window():
    require_gui("tkinter")
    with PythonProcess(ON_WINDOWS, str(ROOT / "examples")) as child:
        assert child.wait_for_line("1") == "1"
        assert child.wait_for_exit() == 0
    assert "SetProcessDpiAwareness(1)" in (ROOT / "docs/howto/desktop.md").read_text()
