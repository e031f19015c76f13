"""The dialog among the application's other windows, under a window manager."""

import os
import subprocess

import pytest

from tests.support.processes.children import wait_until
from tests.support.processes.virtual_screen import require_gui, screen_with_window_manager
from tests.system.gui.programs import PYQT5

pytestmark = pytest.mark.slow

# Each splash screen is red, and fills the screen.
TK_SPLASH = """
splash = {window}
splash.configure(background="#ff0000")
splash.geometry("1280x1024+0+0")
{style}
splash.update()
splash_x, hide_splash, is_splash_shown = splash.winfo_rootx, splash.withdraw, splash.winfo_viewable
"""
QT_SPLASH = """
QtGui = sys.modules[QtCore.__name__.replace("Core", "Gui")]
(picture := QtGui.QPixmap(1280, 1024)).fill(QtGui.QColor("#ff0000"))
splash = QtWidgets.QSplashScreen(picture, QtCore.Qt.WindowType.{flag})
splash.show()
splash_x, hide_splash, is_splash_shown = splash.x, splash.hide, splash.isVisible
"""
# Not a child of the root, so that the program does not take it for a dialog.
TOPLEVEL = "tk.Toplevel(tk.Frame(root))"
BORDERLESS = "splash.overrideredirect(True)"
SPLASHES = {
    "Tk": {
        "on top": TK_SPLASH.format(window=TOPLEVEL, style="splash.attributes('-topmost', True)"),
        "unmanaged": TK_SPLASH.format(window=TOPLEVEL, style=BORDERLESS),
        "parent": TK_SPLASH.format(window="root", style=BORDERLESS),
    },
    "Qt": {
        "on top": QT_SPLASH.format(flag="WindowStaysOnTopHint"),
        "unmanaged": QT_SPLASH.format(flag="X11BypassWindowManagerHint"),
        "parent": QT_SPLASH.format(flag="WindowStaysOnTopHint") + "window = splash",
    },
}
REPORT = """
def finish(_):
    print("splash", splash_x() >= 0, bool(is_splash_shown()), flush=True)
    reader.join()
"""


@pytest.fixture(scope="module")
def screen(tmp_path_factory):
    require_gui(None, "import")
    with screen_with_window_manager(tmp_path_factory.mktemp("openbox")) as environment:
        yield environment


@pytest.fixture
def splashes(toolkit):
    return SPLASHES["Tk" if toolkit == "Tk" else "Qt"]


def wait_until_visible(screen):
    """Wait until the dialog's blue icon is on the screen."""
    command = ["import", "-display", screen["DISPLAY"], "-window", "root", "-depth", "8", "rgb:-"]
    wait_until(lambda: b"\x1d\x70\xd6" * 9 in subprocess.check_output(command), "the dialog")


@pytest.mark.parametrize("kind", ["on top", "unmanaged", "parent"])
def test_a_splash_screen_does_not_hide_the_dialog(start, screen, splashes, kind):
    user = start(setup=splashes[kind] + REPORT)
    user.sees("Enter your license server")
    wait_until_visible(screen)
    user.presses("Escape")
    assert user.child.wait_for_line("splash") == "splash True True"


@pytest.mark.parametrize("kind", ["on top", "unmanaged"])
def test_a_splash_screen_may_come_and_go_while_the_dialog_is_open(start, screen, splashes, kind):
    user = start(setup=REPORT)
    user.sees("Enter your license server")
    user.child.send_line(f"exec({splashes[kind]!r}); print('shown', flush=True)")
    user.child.wait_for_line("shown")
    wait_until_visible(screen)
    user.child.send_line("hide_splash()")
    user.waits_for("bool(is_splash_shown())", "False")
    user.child.send_line("last = None")
    user.sees("Enter your license server")
    user.presses("Escape")
    assert user.child.wait_for_line("splash").endswith("False")


@pytest.mark.parametrize("toolkit", ["PySide6", PYQT5], indirect=True)
def test_on_macos_a_plain_splash_screen_is_moved_away(start, screen):
    on_macos = "QtWidgets.QApplication.platformName = lambda: 'cocoa'\n"
    user = start(setup=on_macos + QT_SPLASH.format(flag="SplashScreen") + REPORT)
    user.sees("Enter your license server")
    user.waits_for("splash_x()", "-20000")
    wait_until_visible(screen)
    user.child.send_line("last = None")
    user.sees("Enter your license server")
    user.presses("Escape")
    assert user.child.wait_for_line("splash") == "splash True True"


def test_typed_text_survives_a_change_of_the_settings(start, server, tmp_path):
    (ini := tmp_path / "client.ini").write_text("[License]\nSERVERNAME=a;b;c\n")
    user = start(ini=ini, timeout=0)
    user.sees("not semicolons")
    user.presses("x", "y", "ctrl+a", "l", "i")
    user.sees("[li]")
    ini.write_text(f"[License]\nSERVERNAME={server.servername}\n")
    user.sees("settings have changed", "[li]")
    user.photographs("changed-settings")
    user.presses("c")
    user.sees("[lic]")
    user.chooses("Try again")
    user.sees("cannot be reached", server.servername)
    user.chooses("Change server...")
    user.sees(f"[{server.servername}]")
    user.presses("z")
    user.sees("[z]")
    ini.write_text("[License]\nSERVERNAME=1@127.0.0.1\n")
    page = "sys.modules['palclient.dialog.loop']._open_dialogs[0]._current_page"
    user.waits_for(f"{page}.server", "1@127.0.0.1")
    user.presses("z")
    user.sees("[zz]")


def test_a_corrupt_file_is_named_and_its_repair_is_noticed(start, server, tmp_path):
    (ini := tmp_path / "client.ini").write_bytes(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR")
    user = start(ini=ini)
    user.sees("Check this file:", str(ini))
    user.photographs("corrupt-file")
    assert "Change server..." not in user.shown["texts"]
    ini.write_text(f"[License]\nSERVERNAME={server.start().servername}\n")
    assert user.gets() == "F"


# Each call of ``show_license`` notes how many dialogs are left when it returns.
SHOW_LICENSE = """
show_license, returns = sys.modules[acquire.__module__].show_license, []
later = root.after if "root" in globals() else QtCore.QTimer.singleShot

def show():
    print("calling", flush=True)
    show_license(None, held)
    returns.append(len(dialogs()))

def finish(lease):
    global held
    held = lease
    show()
    print("returns", returns, flush=True)
    reader.join()
"""


def test_a_second_call_raises_the_open_window_and_waits_for_it(start, screen, local_license):
    local_license.write_trial("F")
    user = start(**local_license.arguments, setup=SHOW_LICENSE, parent="hidden")
    user.sees("Trial of F")
    for _ in range(2):
        wait_until_visible(screen)
        search = ["search", "--sync", "--onlyvisible", "--name", "^License$"]
        subprocess.run(
            ["xdotool", *search, "windowminimize", "--sync"], env=os.environ | screen, check=True
        )
        state = "state() == 'iconic'" if user.toolkit == "Tk" else "isMinimized()"
        user.waits_for(f"dialogs()[0].{state}", "True")
        user.child.send_line("later(0, show)")
        user.child.wait_for_line("calling")
        wait_until_visible(screen)
        user.waits_for("(len(dialogs()), returns)", "(1, [])")
        user.child.send_line("last = None")
        user.sees("Trial of F")
    user.chooses("Help")
    user.sees("Copy details")
    user.presses("Escape")
    user.sees("Trial of F")
    user.presses("Escape")
    assert user.child.wait_for_line("returns") == "returns [0, 0, 0]"


def test_a_second_call_does_not_block_the_file_chooser(start, local_license, tmp_path):
    bought = local_license.write("F").rename(tmp_path / "bought.lic")
    local_license.write_trial("F")
    user = start(**local_license.arguments, setup=SHOW_LICENSE)
    user.sees("Trial of F")
    user.chooses("Enter a license...")
    user.sees("Choose license file...")
    user.chooses("Choose license file...")
    user.picks(bought, meanwhile="show()")
    user.sees("Thank you")
