"""The Tk dialog's relation to the application's window."""

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.virtual_screen import require_gui

pytestmark = pytest.mark.slow

# On a slow computer, the first page can be due before Tk has ever been idle.
PRINT_DIALOG_OWNER_PROGRAM = """
import tkinter
from palclient.dialog.views.tk.view import TkView
from palclient.tk import acquire

def report_owner(view, duration_ms):
    for dialog in root.winfo_children():
        print("owner:", dialog.transient())
    return not root.winfo_children()

TkView.run_events = report_owner
root = tkinter.Tk()
acquire(root, "F")
"""


def test_dialog_belongs_to_parent_that_is_not_mapped_yet(user_environment):
    """The dialog must be a transient of its parent, even if Tk has not yet shown that window."""
    require_gui("tkinter")
    with PythonProcess(PRINT_DIALOG_OWNER_PROGRAM, environment=user_environment) as child:
        # "." is Tk's name for the root window.
        assert child.wait_for_line("owner:") == "owner: ."
