"""The guide's examples for toolkits that have no dialog of their own, such as wxPython."""

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import User
from tools.markdown import blocks

pytestmark = pytest.mark.slow

APPLICATION = """
import sys, tkinter
def run_the_application():
    print("running", lease.valid, tkinter._default_root)
def show_error(text):
    print("error:", text)
"""
# Reports when the example's own Tk root shows the dialog and has the keyboard.
WATCHER = """
class Root(tkinter.Tk):
    def __init__(self):
        super().__init__()
        self.watch()
    def watch(self):
        if self.focus_get():
            print("shown")
        else:
            self.after(10, self.watch)
tkinter.Tk = Root
"""


def find_example(words):
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    return next(text for text in examples if words in text and "run_the_application" in text)


def test_the_tk_dialog_is_gone_before_the_application_starts(server, home):
    require_gui("tkinter", "xdotool")
    server.write_license(SKETCH="permanent 1")
    server.start()
    with PythonProcess(APPLICATION + WATCHER + find_example("acquire("), environment=home) as child:
        user = User(child, "Tk", home)
        child.wait_for_line("shown")
        user.presses(*({"@": "at", ".": "period"}.get(key, key) for key in server.servername))
        user.presses("Return")
        assert child.wait_for_line("running") == "running True None"
        assert child.wait_for_exit() == 0
    assert server.pool("SKETCH")["in_use"] == 0


@pytest.mark.parametrize(
    "expiry, code, words", [("permanent", 0, "running True"), ("1-jan-2020", 1, "has expired")]
)
def test_the_application_runs_or_shows_its_own_message(server, home, expiry, code, words):
    server.write_license(SKETCH=f"{expiry} 1")
    environment = home | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(APPLICATION + find_example("checkout("), environment=environment) as child:
        assert child.wait_for_exit() == code
    (line,) = child.stdout_lines
    assert words in line
