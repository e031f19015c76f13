"""The desktop guide's examples open the modal license window once per loss."""

import os
import subprocess

import pytest

from tests.support.processes.children import ROOT, WAIT_TIMEOUT_S, PythonProcess
from tests.support.processes.virtual_screen import screen_with_window_manager
from tests.system.gui.programs import QT_WATCHER, TK_WATCHER, DialogDriver
from tools.markdown import blocks

pytestmark = pytest.mark.slow

TK_APPLICATION = """
from palclient.tk import show_license
lease = acquire(root, "F", ttl=6)
editor = tk.Text(root)
root.title("Editor")
is_editable = lambda: editor["state"] == "normal"
call_later = root.after
run = root.mainloop
"""
QT_APPLICATION = """
lease = acquire(window, "F", ttl=6)
editor = QtWidgets.QPlainTextEdit(window)
window.setWindowTitle("Editor")
is_editable = lambda: not editor.isReadOnly()
call_later = QtCore.QTimer.singleShot
run = application.exec
"""
# The watchers only execute the test's commands while a dialog is open.
MAIN_LOOP = """
from palclient import LeaseLost
def get_loss_cause():
    try:
        lease.ensure_held()
    except LeaseLost as error:
        return error.cause
def execute_commands():
    call_later(10, execute_commands)
    if not dialogs():
        report_and_run_commands(texts=[])
execute_commands()
print("running", flush=True)
run()
"""
OTHER_APPLICATION = "import tkinter; root = tkinter.Tk(); root.title('Mail'); root.mainloop()"


@pytest.fixture(scope="module")
def screen(tmp_path_factory):
    with screen_with_window_manager(tmp_path_factory.mktemp("openbox")) as environment:
        yield environment


def activate_window(title, environment):
    """Wait for the window with this title, and give it the keyboard."""
    search = ["xdotool", "search", "--sync", "--onlyvisible", "--name", f"^{title}$"]
    command = [*search, "windowactivate", "--sync"]
    subprocess.run(command, env=os.environ | environment, check=True, timeout=WAIT_TIMEOUT_S)


def find_example(text):
    """Return the desktop guide's first code block that contains ``text``."""
    examples = (block.text for block in blocks(ROOT / "docs/howto/desktop.md"))
    return next(example for example in examples if text in example)


def build_program(toolkit):
    """Return an application's source, built around the guide's example for handling a lost seat."""
    if toolkit == "Tk":
        return TK_WATCHER + TK_APPLICATION + find_example("watch_lease") + MAIN_LOOP
    watcher = QT_WATCHER.replace("BINDING", toolkit)
    return watcher + QT_APPLICATION + find_example("LeaseMonitor") + MAIN_LOOP


def remove_seat(server):
    """Revoke the only holder's seat with ``palserver remove``."""
    user_name = server.pool()["holders"][0]["holder"]["user"]
    assert server.run_command("remove", "F", user_name, "--force").returncode == 0


@pytest.mark.parametrize("toolkit", ["Tk", "PySide6"], indirect=True)
def test_license_window_opens_once_per_lost_seat(toolkit, server, user_environment):
    environment = user_environment | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(build_program(toolkit), "{}", environment=environment) as child:
        dialog = DialogDriver(child, toolkit, user_environment)
        child.wait_for_line("running")
        remove_seat(server)
        dialog.wait_for_text("has revoked", "Close this window, save your work")
        dialog.save_screenshot("revoked")
        dialog.press_keys("Escape")
        dialog.wait_for_value("len(dialogs())", 0)
        # The dismissed window stays closed, and the editor stays read-only.
        child.send_line("call_later(1000, lambda: print('open:', len(dialogs()), flush=True))")
        assert child.wait_for_line("open:") == "open: 0"
        dialog.wait_for_value("is_editable()", False)

        # After the seat is regained, a second loss opens the window again.
        child.send_line("lease.refresh()")
        dialog.wait_for_value("is_editable()", True)
        remove_seat(server)
        dialog.wait_for_text("has revoked")
        dialog.press_button("Try again")
        dialog.wait_for_value("is_editable()", True)


@pytest.mark.parametrize("toolkit", ["Tk", "PySide6"], indirect=True)
def test_license_window_waits_until_user_returns(toolkit, server, user_environment):
    environment = user_environment | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(build_program(toolkit), "{}", environment=environment) as child:
        dialog = DialogDriver(child, toolkit, user_environment)
        child.wait_for_line("running")
        activate_window("Editor", environment)
        with PythonProcess(OTHER_APPLICATION, environment=environment):
            activate_window("Mail", environment)
            remove_seat(server)
            dialog.wait_for_value("is_editable()", False)
            child.send_line("call_later(1000, lambda: print('open:', len(dialogs()), flush=True))")
            assert child.wait_for_line("open:") == "open: 0"

            dialog.press_keys("alt+Tab")
            dialog.wait_for_text("has revoked")


@pytest.mark.parametrize("toolkit", ["Tk", "PySide6"], indirect=True)
def test_message_box_reports_loss_if_window_cannot_be_imported(toolkit, server, user_environment):
    environment = user_environment | {"PALCLIENT_SERVERNAME": server.start().servername}
    with PythonProcess(build_program(toolkit), "{}", environment=environment) as child:
        dialog = DialogDriver(child, toolkit, user_environment)
        child.wait_for_line("running")
        child.send_line("sys.modules['palclient.dialog.controller.dialog_controller'] = None")
        activate_window("Editor", environment)
        # The cause is known one round trip after the loss, and a message box cannot be updated.
        with PythonProcess(OTHER_APPLICATION, environment=environment):
            activate_window("Mail", environment)
            remove_seat(server)
            dialog.wait_for_value("get_loss_cause()", "id-returned")
            dialog.press_keys("alt+Tab")
            activate_window("License", environment)
        message = "application.activeModalWidget().text()"
        if toolkit == "Tk":
            message = "root.tk.eval('.__tk__messagebox.msg cget -text')"
        dialog.wait_for_value(f"'has revoked' in {message}", True)
