"""``acquire`` only loads the transport and the dialog when it needs them."""

import json

import pytest

from tests.support.processes.loaded_modules import read_import_report, start_application
from tests.system.gui.programs import every_toolkit

TOOLKIT_SETUP = {
    "Tk": "import tkinter; from palclient.tk import acquire; root = tkinter.Tk()",
    "Qt": """
earlier = set(sys.modules)
from {}.QtWidgets import QApplication
ignored_modules = sys.modules.keys() - earlier  # PySide6 loads logging
from palclient.qt import acquire
application = QApplication([])
""",
}
ACQUIRE_CODE = """
product = palclient.Product(name="CAM", activate=lambda *_: "", renews=True)
report_imports(acquire(None, "CAM", product=product, **arguments))
"""


@pytest.mark.parametrize("source", ["trial", "license"])
def test_acquire_with_trial_or_node_locked_license_imports_no_transport(
    toolkit, user_environment, local_license, tmp_path, source
):
    if source == "trial":
        local_license.write_trial("CAM", shipped=True)
    else:
        local_license.write("CAM")
    program = TOOLKIT_SETUP["Tk" if toolkit == "Tk" else "Qt"].format(toolkit) + ACQUIRE_CODE
    with start_application(program, local_license.arguments, tmp_path, **user_environment) as child:
        # The report is (lease.is_local, unwanted modules).
        assert read_import_report(child) == (True, set())


ACQUIRE_WITHOUT_DIALOG_CODE = """
import palclient.dialog.startup
palclient.dialog.startup.QUIET_S = 60  # A busy machine may exceed the default of 0.5 s.
for product in (None, palclient.Product("CAM", activate=lambda *_: "", renews=True)):
    for feature, options in (("F", {"servers": arguments["servers"]}), ("CAM", arguments["local"])):
        assert acquire(None, feature, product=product, **options).valid
print("loaded", json.dumps(list(sys.modules)))
"""


@every_toolkit
def test_successful_acquire_imports_no_dialog_or_other_qt_binding(
    toolkit, user_environment, server, local_license, tmp_path
):
    local_license.write("CAM")
    arguments = {"servers": server.start().servername, "local": local_license.arguments}
    program = (
        TOOLKIT_SETUP["Tk" if toolkit == "Tk" else "Qt"].format(toolkit)
        + ACQUIRE_WITHOUT_DIALOG_CODE
    )
    with start_application(program, arguments, tmp_path, **user_environment) as child:
        loaded_modules = json.loads(child.wait_for_line("loaded").partition(" ")[2])
    for module in ("controller", "pages", "views.tk.window", "views.qt.window"):
        assert f"palclient.dialog.{module}" not in loaded_modules
    # Only the application's own Qt binding is loaded, and none with Tk.
    assert {"PySide6", "PyQt6", "PyQt5"}.intersection(loaded_modules) == {toolkit} - {"Tk"}
