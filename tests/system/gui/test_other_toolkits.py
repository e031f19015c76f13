"""The guide's examples for toolkits that have no dialog of their own, such as wxPython."""

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.support.processes.virtual_screen import require_gui
from tests.system.gui.programs import DialogDriver
from tools.markdown import blocks

pytestmark = pytest.mark.slow

APPLICATION = """
import sys, tkinter
def run_the_application():
    print("running", lease.valid, tkinter._default_root)
def show_error(text):
    print("error:", text)
"""
# Prints "shown" once the example's dialog has the keyboard focus.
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


def find_example(snippet):
    """Return the desktop guide's startup example that contains ``snippet``."""
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    return next(text for text in examples if snippet in text and "run_the_application" in text)


def test_acquire_example_destroys_tk_root_before_application_starts(server, user_environment):
    """The guide's example for other toolkits uses the Tk dialog, and must leave no Tk root."""
    require_gui("tkinter", "xdotool")
    server.write_license(SKETCH="permanent 1")
    server.start()
    with PythonProcess(
        APPLICATION + WATCHER + find_example("acquire("), environment=user_environment
    ) as child:
        dialog = DialogDriver(child, "Tk", user_environment)
        child.wait_for_line("shown")
        # Type the server's address, using X keysym names for punctuation.
        dialog.press_keys(*({"@": "at", ".": "period"}.get(key, key) for key in server.servername))
        dialog.press_keys("Return")
        # The application prints `lease.valid` and `tkinter._default_root`.
        assert child.wait_for_line("running") == "running True None"
        assert child.wait_for_exit() == 0
    assert server.pool("SKETCH")["in_use"] == 0


@pytest.mark.parametrize(
    "expiry, exit_code, expected_text",
    [("permanent", 0, "running True"), ("1-jan-2020", 1, "has expired")],
)
def test_checkout_example_runs_application_or_shows_license_error(
    server, user_environment, expiry, exit_code, expected_text
):
    server.write_license(SKETCH=f"{expiry} 1")
    environment = user_environment | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(APPLICATION + find_example("checkout("), environment=environment) as child:
        assert child.wait_for_exit() == exit_code
    (line,) = child.stdout_lines
    assert expected_text in line
