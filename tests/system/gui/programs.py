"""GUI applications that call ``acquire``, and a driver that operates them by keyboard.

A timer in each application prints a JSON snapshot of the dialog whenever it changes. The command
line argument is a JSON object: the arguments of ``acquire``, plus ``parent`` ("shown", "hidden" or
"none") and ``setup`` (code to run once the main window exists).

The application executes each line of its input, and exits at EOF. With ``port``, it uses a socket
instead of the standard streams, which an application without a console lacks.
"""

import json
import os
import platform
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

COMMON = """
import json, os, sys, threading
arguments = json.loads(sys.argv[1])
parent_kind = arguments.pop("parent", "shown")
commands = []
last_snapshot = None

receive = lambda: os.read(0, 4096)
if "port" in arguments:
    import socket
    connection = socket.create_connection(("127.0.0.1", arguments.pop("port")))
    receive = lambda: connection.recv(4096)
    print = lambda *values, **_: connection.sendall(" ".join(values).encode() + b"\\n")
    print("console", str(sys.stdout))

def read_commands():
    while data := receive():
        commands.append(data.decode())
    commands.append("")

reader = threading.Thread(target=read_commands, daemon=True)
reader.start()

def report_and_run_commands(**snapshot):
    global last_snapshot
    if snapshot != last_snapshot and snapshot["texts"]:
        print(json.dumps(snapshot), flush=True)
    last_snapshot = snapshot
    while commands:
        exec(commands.pop(0), globals())

def finish(lease):
    print(json.dumps({"result": lease and lease.feature, "windows": len(dialogs())}), flush=True)
    reader.join()
"""

TK_WATCHER = f"""{COMMON}
import tkinter as tk
from tkinter import ttk
from palclient.tk import acquire

root = tk.Tk()
root.geometry("900x600+0+0")
exec(arguments.pop("setup", ""))
if parent_kind != "shown":
    root.withdraw()
close_parent = root.destroy
clipboard = root.clipboard_get
destroyed = []
root.bind("<Destroy>", lambda event: event.widget is root and destroyed.append(True))

def dialogs():
    children = () if destroyed else root.children.values()
    return [widget for widget in children if isinstance(widget, tk.Toplevel)]

def walk(widget):
    if widget.winfo_viewable():
        yield widget
        for child in widget.children.values():
            yield from walk(child)

def text(widget):
    if isinstance(widget, ttk.Treeview):
        rows = widget.get_children()
        return " | ".join(str(widget.set(row, column)) for row in rows for column in "012")
    if isinstance(widget, ttk.Entry):
        return f"[{{widget.get()}}]"
    return str(widget["text"]) if isinstance(widget, tk.Label | ttk.Button) else ""

def has_default_button(widget):
    is_default = isinstance(widget, ttk.Button) and str(widget["default"]) == "active"
    return is_default or any(map(has_default_button, widget.children.values()))

def poll_dialogs():
    root.after(10, poll_dialogs)
    for dialog in dialogs():
        focus = str(root.tk.call("focus"))
        # On Windows, a new window has the focus itself until its widgets appear. Report no focus
        # until then, or the driver would mistake the initial focus for the result of its Tab.
        if focus == str(dialog) and has_default_button(dialog):
            focus = None
        widgets = list(walk(dialog))
        report_and_run_commands(
            title=dialog.title(),
            texts=list(filter(None, map(text, widgets))),
            focus=next((text(widget) for widget in widgets if str(widget) == focus), None),
            place=[
                dialog.winfo_rootx(), dialog.winfo_rooty(),
                dialog.winfo_width(), dialog.winfo_height(),
            ],
        )

poll_dialogs()
"""

TK = f"""{TK_WATCHER}
finish(acquire(None if parent_kind == "none" else root, **arguments))
"""

QT_WATCHER = f"""{COMMON}
from BINDING import QtCore, QtWidgets
from palclient.qt import acquire

application = QtWidgets.QApplication([])
window = QtWidgets.QMainWindow()
window.setGeometry(0, 0, 900, 600)
window.setVisible(parent_kind == "shown")
exec(arguments.pop("setup", ""))
close_parent = window.close
clipboard = application.clipboard().text

def dialogs():
    return [widget for widget in application.topLevelWidgets() if type(widget) is QtWidgets.QDialog]

def text(widget):
    if isinstance(widget, QtWidgets.QTreeWidget):
        rows = map(widget.topLevelItem, range(widget.topLevelItemCount()))
        return " | ".join(row.text(column) for row in rows for column in range(3))
    if isinstance(widget, QtWidgets.QLineEdit):
        return f"[{{widget.text()}}]"
    if isinstance(widget, QtWidgets.QComboBox):
        return f"[{{widget.currentText()}}]"
    if isinstance(widget, QtWidgets.QLabel) and widget.text():
        assert widget.textFormat() == QtCore.Qt.TextFormat.PlainText
    return widget.text() if isinstance(widget, QtWidgets.QLabel | QtWidgets.QPushButton) else ""

def poll_dialogs():
    for dialog in dialogs():
        children = dialog.findChildren(QtWidgets.QWidget)
        widgets = [child for child in children if child.isVisible() and child.window() is dialog]
        focus = application.focusWidget()
        report_and_run_commands(
            title=dialog.windowTitle(),
            texts=list(filter(None, map(text, widgets))),
            focus=text(focus) if focus and focus.window() is dialog else None,
            place=[round(n * dialog.devicePixelRatio()) for n in dialog.geometry().getRect()],
        )

timer = QtCore.QTimer()
timer.timeout.connect(poll_dialogs)
timer.start(10)
"""

QT = f"""{QT_WATCHER}
def start():
    lease = acquire(None if parent_kind == "none" else window, **arguments)
    # This timer only fires if closing the dialog has not quit the application.
    QtCore.QTimer.singleShot(50, lambda: (finish(lease), application.quit()))

if parent_kind == "shown":
    finish(acquire(window, **arguments))
else:
    QtCore.QTimer.singleShot(0, start)
    application.exec()
"""

PROGRAMS = {
    "Tk": TK,
    "PySide6": QT.replace("BINDING", "PySide6"),
    "PyQt6": QT.replace("BINDING", "PyQt6"),
    "PyQt5": QT.replace("BINDING", "PyQt5"),
}
# PyQt5 differs little from PyQt6, so it only runs the tests that are marked `every_toolkit`.
TOOLKITS = ("Tk", "PySide6", "PyQt6")
PYQT5 = pytest.param(
    "PyQt5", marks=pytest.mark.skipif(platform.machine() != "x86_64", reason="PyQt5 has no wheel")
)
every_toolkit = pytest.mark.parametrize("toolkit", [*TOOLKITS, PYQT5], indirect=True)

# Wrappers for the examples, which must be importable. Their arguments are ``shop`` and ``key``.
# URLs are recorded instead of printed: another thread opens them, so the output order would vary.
_SHOP = """
import activation, webbrowser
activation.activate.__defaults__ = activation.deactivate.__defaults__ = (arguments["shop"],)
opened_urls = []
webbrowser.open = lambda url: opened_urls.append(url) or True
"""
EXAMPLES = {
    "Tk": f"""{TK_WATCHER}{_SHOP}
import tk as example
tk.Tk = lambda: root
def open_license_window():
    root.after(0, lambda: root.children["!menu"].children["!menu"].invoke(0))
quit_application = root.destroy
def poll_commands():
    root.after(10, poll_commands)
    report_and_run_commands(texts=[]) if not dialogs() else None
poll_commands()
example.main("", arguments["key"])
""",
    "PySide6": f"""{QT_WATCHER.replace("BINDING", "PySide6")}{_SHOP}
import qt
window.hide()
editor = qt.Editor()
editor.setGeometry(0, 0, 900, 600)
item = lambda: editor.findChild(QtWidgets.QMenuBar).findChildren(QtWidgets.QMenu)[-1].actions()[0]
open_license_window = lambda: QtCore.QTimer.singleShot(0, item().trigger)
quit_application = application.quit
timer.timeout.connect(lambda: dialogs() or report_and_run_commands(texts=[]))
if editor.start("", arguments["key"]):
    application.exec()
""",
}


class DialogDriver:
    """Operates a child process's license dialog by keyboard, and reads what it displays.

    ``snapshot`` holds the dialog's last reported title, texts, focused widget and geometry. An
    input field's text appears in square brackets.
    """

    def __init__(self, child: PythonProcess, toolkit, environment, screenshot_prefix=None):
        self.child = child
        self.toolkit = toolkit
        self._environment = os.environ | environment
        self._screenshot_prefix = screenshot_prefix or toolkit
        # Move the mouse aside. Without a window manager, Tk loses the keyboard focus when a window
        # shrinks away from the pointer.
        self._run("xdotool", "mousemove", "9999", "9999")
        self.snapshot = {"texts": [], "focus": None}

    def _read_snapshot(self):
        """Wait for the application to print the dialog's next state, and store it."""
        self.snapshot = json.loads(self.child.wait_for_line("{"))

    def wait_for_text(self, *texts):
        """Wait until the dialog has the keyboard focus and displays all of ``texts``."""
        while self.snapshot["focus"] is None or not all(
            text in "\n".join(self.snapshot["texts"]) for text in texts
        ):
            self._read_snapshot()
            assert "result" not in self.snapshot, (
                f"Dialog closed before showing {texts}: {self.child.stdout_lines}"
            )

    def _run(self, *command):
        """Run a command, such as xdotool, on the application's virtual screen."""
        subprocess.run(command, env=self._environment, check=True, timeout=WAIT_TIMEOUT_S)

    def press_keys(self, *keys):
        """Send key presses, given as X keysym names, to the focused window."""
        self._run("xdotool", "key", *keys)

    def submit_text(self, text):
        """Type into the focused field, wait until the text appears, and press Enter."""
        self._run("xdotool", "type", "--", text)
        self.wait_for_text(f"[{text}]")
        self.press_keys("Return")

    def press_button(self, label):
        """Focus the button with this label, and activate it with the space bar."""
        self.focus_button(label)
        self.press_keys("space")

    def focus_button(self, label):
        """Press Tab until the button with this label has the focus."""
        for _ in range(15):
            if (previous_focus := self.snapshot["focus"]) == label:
                return
            self.press_keys("Tab")
            while self.snapshot["focus"] == previous_focus:
                self._read_snapshot()
        raise AssertionError(f"Tab does not reach {label}: {self.child.stdout_lines}")

    def choose_file(self, path, run_first="pass"):
        """Select ``path`` in the open file chooser, after the application has run ``run_first``."""
        search = ("search", "--sync", "--onlyvisible", "--name", "^Choose license file$")
        self._run("xdotool", *search, "windowfocus", "--sync")
        # Wait until the license dialog has lost the focus to the chooser.
        while self.snapshot["focus"] is not None:
            self._read_snapshot()
        # This also shows that the chooser does not block other threads, such as the one that reads
        # this command or the renewal thread.
        self.child.send_line(f"{run_first}; print('alive', flush=True)")
        self.child.wait_for_line("alive")
        if self.toolkit == "Tk":
            self._run("xdotool", "type", "--", str(path))
        else:
            # On a busy machine, Qt may open a parent directory if the path is typed key by key.
            self.wait_for_value("isinstance(application.focusWidget(), QtWidgets.QLineEdit)", True)
            self.child.send_line(f"application.focusWidget().setText({str(path)!r})")
            self.wait_for_value("application.focusWidget().text()", path)
        self.press_keys("Return")

    def read_clipboard(self):
        """Return the text on the clipboard."""
        self.child.send_line("print('pasted', json.dumps(clipboard()), flush=True)")
        return json.loads(self.child.wait_for_line("pasted").partition(" ")[2])

    def wait_for_value(self, expression, value):
        """Wait until ``expression``, evaluated in the application, prints as ``value``."""

        def has_value():
            self.child.send_line(f"print('value', str({expression}), flush=True)")
            return self.child.wait_for_line("value ") == f"value {value}"

        wait_until(has_value, f"{expression} is {value}")
        # Polling has skipped any snapshots printed in the meantime.
        self.snapshot = {"texts": [], "focus": None}

    def wait_for_acquired_feature(self):
        """Wait for ``acquire`` to close its dialog; return the lease's feature, or None."""
        report = json.loads(self.child.wait_for_line('"result"'))
        assert report["windows"] == 0
        return report["result"]

    def save_screenshot(self, name):
        """Save a screenshot if the PICTURES environment variable names a directory."""
        if directory := os.environ.get("PICTURES"):
            self._run("sleep", "0.7")
            self.child.send_line("print('now', json.dumps(last_snapshot), flush=True)")
            # Waiting for this line skips earlier snapshots.
            self.snapshot = json.loads(self.child.wait_for_line("now {")[4:])
            x, y, width, height = self.snapshot["place"]
            path = Path(directory, f"{self._screenshot_prefix}-{name}.png")
            self._run("import", "-window", "root", "-crop", f"{width}x{height}+{x}+{y}", path)


SET_LOGO_CODE = """
import palclient, sys
from palclient.dialog.startup import InitialCheckout
product = palclient.Product("Sketch", icon={path!r})
real_init = InitialCheckout.__init__
InitialCheckout.__init__ = lambda *arguments: real_init(*arguments[:-1], product)
"""


@contextmanager
def open_viewer(screen_context, toolkit, font_size):
    """Run ``page_viewer.py``, and yield a function that evaluates an expression in it."""
    arguments = ("tests.system.gui.page_viewer", toolkit, str(font_size))
    with (
        screen_context as screen,
        PythonProcess(*arguments, module=True, environment=screen) as child,
    ):

        def evaluate(expression):
            child.send_line(expression)
            return json.loads(child.wait_for_line("result ").removeprefix("result "))

        yield evaluate
