"""``acquire`` only loads the transport and the dialog when it needs them."""

import json

import pytest

from tests.support.processes.loaded_modules import read_import_report, start_application
from tests.system.gui.programs import every_toolkit

BEGINNINGS = {
    "Tk": "import tkinter; from palclient.tk import acquire; root = tkinter.Tk()",
    "Qt": """
earlier = set(sys.modules)
from {}.QtWidgets import QApplication
ignored_modules = sys.modules.keys() - earlier  # PySide6 loads logging
from palclient.qt import acquire
application = QApplication([])
""",
}
ACQUIRE = """
product = palclient.Product(name="CAM", activate=lambda *_: "", renews=True)
report_imports(acquire(None, "CAM", product=product, **arguments))
"""


@pytest.mark.parametrize("source", ["trial", "license"])
def test_acquire_loads_no_transport(toolkit, home, local_license, tmp_path, source):
    if source == "trial":
        local_license.write_trial("CAM", shipped=True)
    else:
        local_license.write("CAM")
    program = BEGINNINGS["Tk" if toolkit == "Tk" else "Qt"].format(toolkit) + ACQUIRE
    with start_application(program, local_license.arguments, tmp_path, **home) as child:
        assert read_import_report(child) == (True, set())


WITHOUT_WINDOW = """
import palclient.dialog.startup
palclient.dialog.startup.QUIET_S = 60  # A busy machine may need more than the half second.
for product in (None, palclient.Product("CAM", activate=lambda *_: "", renews=True)):
    for feature, more in (("F", {"servers": arguments["servers"]}), ("CAM", arguments["local"])):
        assert acquire(None, feature, product=product, **more).valid
print("loaded", json.dumps(list(sys.modules)))
"""


@every_toolkit
def test_a_free_seat_or_a_valid_license_loads_no_window(
    toolkit, home, server, local_license, tmp_path
):
    local_license.write("CAM")
    arguments = {"servers": server.start().servername, "local": local_license.arguments}
    program = BEGINNINGS["Tk" if toolkit == "Tk" else "Qt"].format(toolkit) + WITHOUT_WINDOW
    with start_application(program, arguments, tmp_path, **home) as child:
        loaded = json.loads(child.wait_for_line("loaded").partition(" ")[2])
    for module in ("controller", "pages", "views.tk.window", "views.qt.window"):
        assert f"palclient.dialog.{module}" not in loaded
    assert {"PySide6", "PyQt6", "PyQt5"}.intersection(loaded) == {toolkit} - {"Tk"}
