"""Opening a link from the dialog in the user's browser."""

import json
import os
import sys

import pytest

from tests.support.processes.children import PythonProcess
from tests.support.processes.scripts import write_python_executable

pytestmark = [pytest.mark.real, pytest.mark.usefixtures("dialog_environ")]

FROZEN_APPLICATION = """
import sys
from palclient.dialog.services.desktop import open_link
sys.frozen, sys._MEIPASS = True, "/opt/sketch/_internal"
print("opened", open_link("https://shop.example/buy?a=1&b=%s"), flush=True)
"""
STUB_BROWSER = """
import json, os, sys
json.dump([sys.argv[1:], dict(os.environ)], open(sys.argv[0] + ".json", "w"))
sys.exit({status})
"""


@pytest.mark.skipif(sys.platform != "linux", reason="the libraries of Linux")
@pytest.mark.parametrize("user_library_path, exit_code", [(None, 0), ("/home/ada/lib", 3)])
def test_frozen_application_opens_browser_without_bundled_library_paths(
    tmp_path, user_library_path, exit_code
):
    """PyInstaller points search paths at its bundle, whose libraries can break the browser.

    The bundle is /opt/sketch/_internal. The stub browser records its arguments and environment,
    then exits with ``exit_code``. PyInstaller saves the user's path in LD_LIBRARY_PATH_ORIG.
    """
    browser = tmp_path / "browser"
    write_python_executable(browser, STUB_BROWSER.format(status=exit_code))
    environment = {
        "BROWSER": str(browser),
        "PATH": str(tmp_path),  # hides any real browser
        "LD_LIBRARY_PATH": os.pathsep.join(
            filter(None, ("/opt/sketch/_internal", user_library_path))
        ),
        "QT_PLUGIN_PATH": "/opt/sketch/_internal/PySide6/Qt/plugins",
        "XDG_DATA_DIRS": "/opt/sketch/_internal/share:/opt/sketch/_internal2",
    } | ({"LD_LIBRARY_PATH_ORIG": user_library_path} if user_library_path else {})

    with PythonProcess(FROZEN_APPLICATION, environment=environment) as child:
        assert child.wait_for_line("opened") == f"opened {exit_code == 0}"

    arguments, browser_environment = json.loads(browser.with_suffix(".py.json").read_text())
    assert arguments == ["https://shop.example/buy?a=1&b=%s"]
    assert browser_environment.get("LD_LIBRARY_PATH") == user_library_path
    assert browser_environment.get("QT_PLUGIN_PATH") is None
    # _internal2 only shares a prefix with the bundle's path, so it stays.
    assert browser_environment["XDG_DATA_DIRS"] == "/opt/sketch/_internal2"
