"""Qt crashes if a widget is created on any thread but that of the QApplication."""

import pytest

from tests.support.processes.children import PythonProcess
from tests.system.gui.programs import PYQT5

pytestmark = pytest.mark.parametrize("toolkit", ["PySide6", "PyQt6", PYQT5], indirect=True)

PROGRAM = """
import gc, importlib, os, sys
from concurrent.futures import ThreadPoolExecutor

worker = ThreadPoolExecutor(1)
threads = [lambda call: call(), lambda call: worker.submit(call).result()]
on_gui_thread, elsewhere = threads if sys.argv[2] == "main" else reversed(threads)
# PyQt6 hangs unless it is imported on the QApplication's thread.
widgets = on_gui_thread(lambda: importlib.import_module("BINDING.QtWidgets"))
application = on_gui_thread(lambda: widgets.QApplication([]))
application.thread = worker  # A common idiom, which hides the method.
window = on_gui_thread(widgets.QWidget)

from palclient import Product, qt
from palclient.dialog import startup

startup.QUIET_S = 0  # Every checkout counts as slow.
views = []
view_class = qt.QtView
qt.QtView = lambda *arguments: views.append(arguments) or view_class(*arguments)

product = Product("Sketch", activate=lambda *_: "", renews=True)
lease = elsewhere(lambda: qt.acquire(window, "F", servers=sys.argv[1], product=product))
assert lease.valid
assert elsewhere(lambda: qt.acquire(window, "OLD", servers=sys.argv[1])) is None
elsewhere(lambda: qt.show_license(window, lease))
assert views == []

gc.collect()
second_lease = on_gui_thread(lambda: qt.acquire(window, "F", servers=sys.argv[1]))
assert second_lease.valid
assert len(views) == 1
if sys.argv[2] != "main":
    os._exit(0)  # Python would destroy the QApplication on the wrong thread.
"""


@pytest.mark.parametrize("gui_thread", ["main", "worker"])
def test_dialogs_only_open_on_application_thread(toolkit, server, user_environment, gui_thread):
    program = PROGRAM.replace("BINDING", toolkit)
    arguments = server.start().servername, gui_thread
    with PythonProcess(program, *arguments, environment=user_environment) as child:
        assert child.wait_for_exit() == 0, child.stderr
    assert child.stderr.count("acquire() was called outside") == 1
    assert child.stderr.count("show_license() was called outside") == 1
    assert "no license for OLD" in child.stderr
