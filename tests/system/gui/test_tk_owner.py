"""The Tk dialog's owner and keyboard focus while it opens."""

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


# Updates the dialog when its window is on the screen but its buttons are not yet.
REPLACE_BUTTONS_WHILE_OPENING_PROGRAM = """
import tkinter
from tkinter import ttk
from palclient.dialog.pages.model import ButtonAction, Page, PageKind
from palclient.dialog.views.tk.view import TkView

root = tkinter.Tk()
view = TkView(root)
view.draw("Title", Page(state=PageKind.REFUSED, heading="First", default=ButtonAction.CONNECT))
(dialog,) = root.winfo_children()
while not dialog.winfo_viewable():
    root.tk.dooneevent()
view.is_open()  # requests the keyboard focus for the Connect button

view.draw("Title", Page(state=PageKind.REFUSED, heading="Second", default=ButtonAction.RETRY))
for _ in range(1000):
    view.run_events(10)
    if isinstance(focused := root.focus_get(), ttk.Button):
        break
print("focus:", focused and focused["text"])
"""


def test_dialog_gets_focus_if_its_buttons_are_replaced_while_it_opens(user_environment):
    require_gui("tkinter")
    program = REPLACE_BUTTONS_WHILE_OPENING_PROGRAM
    with PythonProcess(program, environment=user_environment) as child:
        assert child.wait_for_line("focus:") == "focus: Try again"
