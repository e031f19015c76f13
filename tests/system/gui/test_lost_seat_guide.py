"""The desktop guide's examples open the modal license window once per loss."""

import pytest

from tests.support.processes.children import ROOT, PythonProcess
from tests.system.gui.programs import QT_WATCHER, TK_WATCHER, User
from tools.markdown import blocks

pytestmark = pytest.mark.slow

TK_APPLICATION = """
from palclient.tk import show_license
lease = acquire(root, "F", ttl=1)
editor = tk.Text(root)
is_editable = lambda: editor["state"] == "normal"
call_later = root.after
run = root.mainloop
"""
QT_APPLICATION = """
lease = acquire(window, "F", ttl=1)
editor = QtWidgets.QPlainTextEdit(window)
is_editable = lambda: not editor.isReadOnly()
call_later = QtCore.QTimer.singleShot
run = application.exec
"""
# The watchers only execute the test's commands while a dialog is open.
MAIN_LOOP = """
def execute_commands():
    call_later(10, execute_commands)
    if not dialogs():
        tell(texts=[])
execute_commands()
print("running", flush=True)
run()
"""


def find_example(text):
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    return next(example for example in examples if text in example)


def build_program(toolkit):
    if toolkit == "Tk":
        return TK_WATCHER + TK_APPLICATION + find_example("watch_lease") + MAIN_LOOP
    watcher = QT_WATCHER.replace("BINDING", toolkit)
    return watcher + QT_APPLICATION + find_example("LeaseMonitor") + MAIN_LOOP


def remove_seat(server):
    user_name = server.pool()["holders"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user_name, "--force").returncode == 0


@pytest.mark.parametrize("toolkit", ["Tk", "PySide6"], indirect=True)
def test_window_opens_once_per_loss(toolkit, server, home):
    environment = home | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(build_program(toolkit), "{}", environment=environment) as child:
        user = User(child, toolkit, home)
        child.wait_for_line("running")
        remove_seat(server)
        user.sees("has revoked", "Close this window, save your work")
        user.photographs("revoked")
        user.presses("Escape")
        user.waits_for("len(dialogs())", 0)
        child.send_line("call_later(1000, lambda: print('open:', len(dialogs()), flush=True))")
        assert child.wait_for_line("open:") == "open: 0"
        user.waits_for("is_editable()", False)

        child.send_line("lease.refresh()")
        user.waits_for("is_editable()", True)
        remove_seat(server)
        user.sees("has revoked")
        user.chooses("Try again")
        user.waits_for("is_editable()", True)
