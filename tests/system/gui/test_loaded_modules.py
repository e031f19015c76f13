"""``acquire`` on a trial loads no transport either."""

import pytest

from tests.support.loaded_modules import read_report, start

BEGINNINGS = {
    "Tk": "import tkinter; from palclient.tk import acquire; root = tkinter.Tk()",
    "Qt": """
earlier = set(sys.modules)
from {}.QtWidgets import QApplication
others = sys.modules.keys() - earlier  # PySide6 loads logging
from palclient.qt import acquire
application = QApplication([])
""",
}
ACQUIRE = """
product = palclient.Product(name="CAM", activate=lambda *_: "", renews=True)
report(acquire(None, "CAM", product=product, **arguments))
"""


@pytest.mark.parametrize("source", ["trial", "license"])
def test_acquire_loads_no_transport(toolkit, home, local_license, tmp_path, source):
    if source == "trial":
        local_license.write_trial("CAM", shipped=True)
    else:
        local_license.write("CAM")
    program = BEGINNINGS["Tk" if toolkit == "Tk" else "Qt"].format(toolkit) + ACQUIRE
    with start(program, local_license.arguments, tmp_path, **home) as child:
        assert read_report(child) == (True, set())
