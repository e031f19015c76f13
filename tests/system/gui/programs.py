"""Programs that call ``acquire``, and a user who works them with the keyboard alone.

A program prints what its widgets show whenever that changes, from a timer of its event loop. Its
argument is JSON: the arguments of ``acquire``, and ``parent``, which may be "shown", "hidden" or
"none". It executes each line of its input, and ends with the input. With ``port`` it talks
through a connection instead, as a program without a console must.
"""

import json
import os
import platform
import subprocess
from pathlib import Path

import pytest

from tests.support.processes.children import WAIT_TIMEOUT_S, PythonProcess, wait_until

COMMON = """
import json, os, sys, threading
arguments = json.loads(sys.argv[1])
parent_kind, lines, last = arguments.pop("parent", "shown"), [], None

hear = lambda: os.read(0, 4096)
if "port" in arguments:
    import socket
    link = socket.create_connection(("127.0.0.1", arguments.pop("port")))
    hear = lambda: link.recv(4096)
    print = lambda *words, **_: link.sendall(" ".join(words).encode() + b"\\n")
    print("console", str(sys.stdout))

def read():
    while data := hear():
        lines.append(data.decode())
    lines.append("")

reader = threading.Thread(target=read, daemon=True)
reader.start()

def tell(**shown):
    global last
    if shown != last and shown["texts"]:
        print(json.dumps(shown), flush=True)
    last = shown
    while lines:
        exec(lines.pop(0), globals())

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
close_parent, clipboard, destroyed = root.destroy, root.clipboard_get, []
root.bind("<Destroy>", lambda event: event.widget is root and destroyed.append(True))

def dialogs():
    children = () if destroyed else root.children.values()
    return [each for each in children if isinstance(each, tk.Toplevel)]

def walk(widget):
    if widget.winfo_viewable():
        yield widget
        for child in widget.children.values():
            yield from walk(child)

def text(widget):
    if isinstance(widget, ttk.Treeview):
        return " | ".join(str(widget.set(row, at)) for row in widget.get_children() for at in "012")
    if isinstance(widget, ttk.Entry):
        return f"[{{widget.get()}}]"
    return str(widget["text"]) if isinstance(widget, tk.Label | ttk.Button) else ""

def look():
    root.after(10, look)
    for top in dialogs():
        focus = str(root.tk.call("focus"))
        parts = list(walk(top))
        tell(
            title=top.title(),
            texts=list(filter(None, map(text, parts))),
            focus=next((text(each) for each in parts if str(each) == focus), None),
            place=[top.winfo_rootx(), top.winfo_rooty(), top.winfo_width(), top.winfo_height()],
        )

look()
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
close_parent, clipboard = window.close, application.clipboard().text

def dialogs():
    return [each for each in application.topLevelWidgets() if type(each) is QtWidgets.QDialog]

def text(widget):
    if isinstance(widget, QtWidgets.QTreeWidget):
        rows = map(widget.topLevelItem, range(widget.topLevelItemCount()))
        return " | ".join(row.text(at) for row in rows for at in range(3))
    if isinstance(widget, QtWidgets.QLineEdit):
        return f"[{{widget.text()}}]"
    if isinstance(widget, QtWidgets.QComboBox):
        return f"[{{widget.currentText()}}]"
    if isinstance(widget, QtWidgets.QLabel) and widget.text():
        assert widget.textFormat() == QtCore.Qt.TextFormat.PlainText
    return widget.text() if isinstance(widget, QtWidgets.QLabel | QtWidgets.QPushButton) else ""

def look():
    for top in dialogs():
        parts = [each for each in top.findChildren(QtWidgets.QWidget) if each.isVisible()]
        parts = [each for each in parts if each.window() is top]
        focus = application.focusWidget()
        tell(
            title=top.windowTitle(),
            texts=list(filter(None, map(text, parts))),
            focus=text(focus) if focus and focus.window() is top else None,
            place=[round(each * top.devicePixelRatio()) for each in top.geometry().getRect()],
        )

timer = QtCore.QTimer()
timer.timeout.connect(look)
timer.start(10)
"""

QT = f"""{QT_WATCHER}
def start():
    lease = acquire(None if parent_kind == "none" else window, **arguments)
    # The end of the dialog has not ended the application.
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

# The examples, which must be on the path. Their arguments are ``shop`` and ``key``.
# A link is opened on another thread. If it were printed, it could come before or after its page.
_SHOP = """
import activation, webbrowser
activation.activate.__defaults__ = activation.deactivate.__defaults__ = (arguments["shop"],)
opened = []
webbrowser.open = lambda link: opened.append(link) or True
"""
EXAMPLES = {
    "Tk": f"""{TK_WATCHER}{_SHOP}
import tk as example
tk.Tk = lambda: root
show = lambda: root.after(0, lambda: root.children["!menu"].children["!menu"].invoke(0))
end = root.destroy
def wait():
    root.after(10, wait)
    tell(texts=[]) if not dialogs() else None
wait()
example.main("", arguments["key"])
""",
    "PySide6": f"""{QT_WATCHER.replace("BINDING", "PySide6")}{_SHOP}
import qt
window.hide()
editor = qt.Editor()
editor.setGeometry(0, 0, 900, 600)
item = lambda: editor.findChild(QtWidgets.QMenuBar).findChildren(QtWidgets.QMenu)[-1].actions()[0]
show, end = lambda: QtCore.QTimer.singleShot(0, item().trigger), application.quit
timer.timeout.connect(lambda: dialogs() or tell(texts=[]))
if editor.start("", arguments["key"]):
    application.exec()
""",
}


class User:
    """Sits in front of a program."""

    def __init__(self, child: PythonProcess, toolkit, environment, name=None):
        self.child, self.toolkit, self._environment = child, toolkit, os.environ | environment
        self._name = name or toolkit
        # Without a window manager, Tk loses the keyboard when a window shrinks away from the mouse.
        self._run("xdotool", "mousemove", "9999", "9999")
        self.shown = {"texts": [], "focus": None}

    def _read(self):
        self.shown = json.loads(self.child.wait_for_line("{"))

    def sees(self, *words):
        """Wait until the dialog has the keyboard and shows all these words."""
        while self.shown["focus"] is None or not all(
            each in "\n".join(self.shown["texts"]) for each in words
        ):
            self._read()
            assert "result" not in self.shown, f"It ended before {words}: {self.child.stdout_lines}"

    def _run(self, *command):
        subprocess.run(command, env=self._environment, check=True, timeout=WAIT_TIMEOUT_S)

    def presses(self, *keys):
        """Press keys."""
        self._run("xdotool", "key", *keys)

    def types(self, text):
        """Type a text into the field, see it there, and press Enter."""
        self._run("xdotool", "type", "--", text)
        self.sees(f"[{text}]")
        self.presses("Return")

    def chooses(self, label):
        """Go to a button with Tab, and press the space bar."""
        self.moves_to(label)
        self.presses("space")

    def moves_to(self, label):
        """Go to a button with Tab."""
        for _ in range(15):
            if (before := self.shown["focus"]) == label:
                return
            self.presses("Tab")
            while self.shown["focus"] == before:
                self._read()
        raise AssertionError(f"Tab does not reach {label}: {self.child.stdout_lines}")

    def picks(self, path, meanwhile="pass"):
        """Run the code ``meanwhile``, and enter a path in the toolkit's file chooser."""
        search = ("search", "--sync", "--onlyvisible", "--name", "^Choose license file$")
        self._run("xdotool", *search, "windowfocus", "--sync")
        while self.shown["focus"] is not None:
            self._read()
        # The thread that reads this line runs meanwhile, and so does that of the renewals.
        self.child.send_line(f"{meanwhile}; print('alive', flush=True)")
        self.child.wait_for_line("alive")
        if self.toolkit == "Tk":
            self._run("xdotool", "type", "--", str(path))
        else:
            # On a busy machine, Qt may open a parent directory if the path is typed key by key.
            self.waits_for("isinstance(application.focusWidget(), QtWidgets.QLineEdit)", True)
            self.child.send_line(f"application.focusWidget().setText({str(path)!r})")
            self.waits_for("application.focusWidget().text()", path)
        self.presses("Return")

    def pastes(self):
        """Return the text on the clipboard."""
        self.child.send_line("print('pasted', json.dumps(clipboard()), flush=True)")
        return json.loads(self.child.wait_for_line("pasted").partition(" ")[2])

    def waits_for(self, expression, value):
        """Wait until an expression has this value in the program."""

        def has_it():
            self.child.send_line(f"print('value', str({expression}), flush=True)")
            return self.child.wait_for_line("value ") == f"value {value}"

        wait_until(has_it, f"{expression} is {value}")
        self.shown = {"texts": [], "focus": None}

    def gets(self):
        """Return the feature of the lease that ``acquire`` returned, or None."""
        ended = json.loads(self.child.wait_for_line('"result"'))
        assert ended["windows"] == 0
        return ended["result"]

    def photographs(self, name):
        """Save a picture of the dialog in the folder that PICTURES names, if that is set."""
        if folder := os.environ.get("PICTURES"):
            self._run("sleep", "0.7")
            self.child.send_line("print('now', json.dumps(last), flush=True)")
            # Waiting for this line skips those that told of changes meanwhile.
            self.shown = json.loads(self.child.wait_for_line("now {")[4:])
            x, y, width, height = self.shown["place"]
            path = Path(folder, f"{self._name}-{name}.png")
            self._run("import", "-window", "root", "-crop", f"{width}x{height}+{x}+{y}", path)


WITH_LOGO = """
import palclient, sys
from palclient.dialog.startup import InitialCheckout
product, begin = palclient.Product("Sketch", icon={path!r}), InitialCheckout.__init__
InitialCheckout.__init__ = lambda *given: begin(*given[:-1], product)
"""
