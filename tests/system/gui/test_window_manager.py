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
# Not a child of the root, so that `dialogs()` does not list it.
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
PRINT_SPLASH_STATE_CODE = """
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
def splash_code(toolkit):
    """Return the toolkit's code for showing each kind of splash screen."""
    return SPLASHES["Tk" if toolkit == "Tk" else "Qt"]


def wait_until_dialog_visible(screen):
    """Wait until the dialog's blue icon is on the screen."""
    command = ["import", "-display", screen["DISPLAY"], "-window", "root", "-depth", "8", "rgb:-"]
    wait_until(lambda: b"\x1d\x70\xd6" * 9 in subprocess.check_output(command), "the dialog")


@pytest.mark.parametrize("kind", ["on top", "unmanaged", "parent"])
def test_splash_screen_does_not_cover_dialog(start_application, screen, splash_code, kind):
    dialog = start_application(setup=splash_code[kind] + PRINT_SPLASH_STATE_CODE)
    dialog.wait_for_text("Enter your license server")
    wait_until_dialog_visible(screen)
    dialog.press_keys("Escape")
    # Afterwards, the splash screen is on the screen and visible again.
    assert dialog.child.wait_for_line("splash") == "splash True True"


@pytest.mark.parametrize("kind", ["on top", "unmanaged"])
def test_splash_screen_can_appear_and_hide_while_dialog_is_open(
    start_application, screen, splash_code, kind
):
    dialog = start_application(setup=PRINT_SPLASH_STATE_CODE)
    dialog.wait_for_text("Enter your license server")
    dialog.child.send_line(f"exec({splash_code[kind]!r}); print('shown', flush=True)")
    dialog.child.wait_for_line("shown")
    wait_until_dialog_visible(screen)

    dialog.child.send_line("hide_splash()")
    dialog.wait_for_value("bool(is_splash_shown())", "False")
    dialog.child.send_line("last_snapshot = None")  # requests a new snapshot
    dialog.wait_for_text("Enter your license server")
    dialog.press_keys("Escape")
    # Closing the dialog must not make the splash screen visible again.
    assert dialog.child.wait_for_line("splash").endswith("False")


@pytest.mark.parametrize("toolkit", ["PySide6", PYQT5], indirect=True)
def test_splash_screen_on_macos_is_moved_off_screen_during_dialog(start_application, screen):
    on_macos = "QtWidgets.QApplication.platformName = lambda: 'cocoa'\n"
    dialog = start_application(
        setup=on_macos + QT_SPLASH.format(flag="SplashScreen") + PRINT_SPLASH_STATE_CODE
    )
    dialog.wait_for_text("Enter your license server")
    # The splash screen is now far to the left of the screen.
    dialog.wait_for_value("splash_x()", "-20000")
    wait_until_dialog_visible(screen)
    dialog.child.send_line("last_snapshot = None")  # requests a new snapshot
    dialog.wait_for_text("Enter your license server")
    dialog.press_keys("Escape")
    # Afterwards, the splash screen is on the screen and visible again.
    assert dialog.child.wait_for_line("splash") == "splash True True"


def test_typed_text_survives_ini_file_change(start_application, server, tmp_path):
    """The dialog reloads the INI file while the user types. Brackets mark the input field."""
    (ini := tmp_path / "client.ini").write_text("[License]\nSERVERNAME=a;b;c\n")
    dialog = start_application(ini=ini, timeout=0)
    dialog.wait_for_text("not semicolons")
    # Ctrl+A selects all text, so that "li" replaces it.
    dialog.press_keys("x", "y", "ctrl+a", "l", "i")
    dialog.wait_for_text("[li]")
    ini.write_text(f"[License]\nSERVERNAME={server.servername}\n")
    dialog.wait_for_text("settings have changed", "[li]")
    dialog.save_screenshot("changed-settings")
    dialog.press_keys("c")
    dialog.wait_for_text("[lic]")

    # The same applies on the "Change server" page.
    dialog.press_button("Try again")
    dialog.wait_for_text("cannot be reached", server.servername)
    dialog.press_button("Change server...")
    dialog.wait_for_text(f"[{server.servername}]")
    dialog.press_keys("z")
    dialog.wait_for_text("[z]")
    ini.write_text("[License]\nSERVERNAME=1@127.0.0.1\n")
    # Wait until the dialog has loaded the new server. Typing must then continue the text.
    page = "sys.modules['palclient.dialog.loop']._open_dialogs[0]._current_page"
    dialog.wait_for_value(f"{page}.field.text", "1@127.0.0.1")
    dialog.press_keys("z")
    dialog.wait_for_text("[zz]")


def test_dialog_names_corrupt_ini_file_and_continues_after_repair(
    start_application, server, tmp_path
):
    (ini := tmp_path / "client.ini").write_bytes(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR")
    dialog = start_application(ini=ini)
    dialog.wait_for_text("Check this file:", str(ini))
    dialog.save_screenshot("corrupt-file")
    assert "Change server..." not in dialog.snapshot["texts"]

    ini.write_text(f"[License]\nSERVERNAME={server.start().servername}\n")
    assert dialog.wait_for_acquired_feature() == "F"


# Each ``show_license`` call records how many dialogs are still open when it returns.
SHOW_LICENSE_CODE = """
show_license = sys.modules[acquire.__module__].show_license
returns = []
call_later = root.after if "root" in globals() else QtCore.QTimer.singleShot

def open_license_window():
    print("calling", flush=True)
    show_license(None, held_lease)
    returns.append(len(dialogs()))

def finish(lease):
    global held_lease
    held_lease = lease
    open_license_window()
    print("returns", returns, flush=True)
    reader.join()
"""


def test_repeated_show_license_restores_open_window_and_blocks(
    start_application, screen, local_license
):
    local_license.write_trial("F")
    dialog = start_application(**local_license.arguments, setup=SHOW_LICENSE_CODE, parent="hidden")
    dialog.wait_for_text("Trial of F")
    for _ in range(2):
        wait_until_dialog_visible(screen)
        search = ["search", "--sync", "--onlyvisible", "--name", "^License$"]
        subprocess.run(
            ["xdotool", *search, "windowminimize", "--sync"], env=os.environ | screen, check=True
        )
        is_minimized = "state() == 'iconic'" if dialog.toolkit == "Tk" else "isMinimized()"
        dialog.wait_for_value(f"dialogs()[0].{is_minimized}", "True")

        # Another call restores the minimized window. No second one opens, and no call returns.
        dialog.child.send_line("call_later(0, open_license_window)")
        dialog.child.wait_for_line("calling")
        wait_until_dialog_visible(screen)
        dialog.wait_for_value("(len(dialogs()), returns)", "(1, [])")
        dialog.child.send_line("last_snapshot = None")  # requests a new snapshot
        dialog.wait_for_text("Trial of F")

    dialog.press_button("Help")
    dialog.wait_for_text("Copy details")
    dialog.press_keys("Escape")
    dialog.wait_for_text("Trial of F")
    dialog.press_keys("Escape")
    # All three calls have returned, each with no dialog left open.
    assert dialog.child.wait_for_line("returns") == "returns [0, 0, 0]"


def test_repeated_show_license_does_not_block_open_file_chooser(
    start_application, local_license, tmp_path
):
    """A ``show_license`` call while the file chooser is open must not disable the chooser.

    A trial user must still be able to select the purchased license file.
    """
    license_file = local_license.write("F").rename(tmp_path / "bought.lic")
    local_license.write_trial("F")
    dialog = start_application(**local_license.arguments, setup=SHOW_LICENSE_CODE)
    dialog.wait_for_text("Trial of F")
    dialog.press_button("Enter a license...")
    dialog.wait_for_text("Choose license file...")
    dialog.press_button("Choose license file...")
    dialog.choose_file(license_file, run_first="open_license_window()")
    dialog.wait_for_text("Thank you")
